//! The entries that a follower's log has, and its databases lack.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};

use super::{Doubt, Doubts};
use crate::commit::database::Database;
use crate::sync::lock;

/// A follower that lags further keeps no more copies of entries, and its readers wait.
const MAX_ENTRIES: usize = 256;

/// What raft's thread has announced to the readers of a store.
#[derive(Default)]
pub struct Announced(Mutex<Unapplied>);

/// Each entry up to `log_end` is applied, unknown, in `entries`, or changes no database.
#[derive(Default)]
struct Unapplied {
    /// The entries up to this index may change anything.
    unknown_until: u64,
    /// By ascending index.
    entries: VecDeque<Arc<Doubt>>,
    log_end: u64,
}

/// Only raft's thread calls the public methods.
impl Announced {
    /// The log has got this entry, and has lost any later ones. The entry has passed
    /// [`check_entry`](crate::check_entry). Raft's own entries have no `command`.
    pub fn add(&self, index: u64, command: Option<&[u8]>) {
        let doubt = command.and_then(|entry| Doubt::of(index, entry));

        let mut log = lock(&self.0);
        if index > log.log_end + 1 || log.entries.len() >= MAX_ENTRIES {
            log.forget(index - 1);
        }
        log.truncate(index - 1);
        log.entries.extend(doubt.map(Arc::new));
        log.log_end = index;
    }

    /// The log now ends at this index, and any entry that is not applied may change anything.
    pub fn add_unknown(&self, log_end: u64) {
        lock(&self.0).forget(log_end);
    }

    /// Lets `apply` apply the entry at this index, which is then in doubt no more.
    pub fn resolve<T>(&self, index: u64, apply: impl FnOnce() -> T) -> T {
        // A reader must not get a state with the entry, and the entry too: its preview would apply
        // the entry twice. An entry without a preview can take long, and its readers only wait.
        let log = lock(&self.0);
        let first = log.entries.front().filter(|it| it.index == index);
        let has_preview = first.is_some_and(|it| it.changes.is_some());
        let kept_lock = has_preview.then_some(log);

        let result = apply();

        let mut log = kept_lock.unwrap_or_else(|| lock(&self.0));
        let applied = log.entries.pop_front_if(|it| it.index <= index);

        // A preview may have the last references to old pages, which are freed without the lock.
        drop(log);
        drop(applied);
        result
    }

    /// See [`Connection::doubts`](crate::Connection::doubts).
    pub(crate) fn doubts(&self, database: &Database, applied: u64, received: u64) -> Doubts {
        lock(&self.0).doubts(database, applied, received)
    }
}

impl std::fmt::Debug for Announced {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "Announced(up to {})", lock(&self.0).log_end)
    }
}

impl Unapplied {
    fn doubts(&self, database: &Database, applied: u64, received: u64) -> Doubts {
        // A failed write can shorten the log. The leader may still commit what it was told of.
        if received > self.log_end || self.unknown_until > applied {
            return Doubts::Wait(received);
        }

        let mut entries = Vec::new();
        for doubt in self.entries.iter().take_while(|it| it.index <= received) {
            if doubt.index > applied && doubt.database == database.name {
                entries.push(Arc::clone(doubt));
            }
        }
        Doubts::of(database.committed(), entries)
    }

    fn forget(&mut self, log_end: u64) {
        self.entries.clear();
        self.unknown_until = log_end;
        self.log_end = log_end;
    }

    fn truncate(&mut self, log_end: u64) {
        let kept = self.entries.partition_point(|it| it.index <= log_end);
        self.entries.truncate(kept);
        self.unknown_until = self.unknown_until.min(log_end);
    }
}
