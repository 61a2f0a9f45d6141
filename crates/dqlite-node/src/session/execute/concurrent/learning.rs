//! Tells the node how the concurrent transactions of one session begin and end.
//!
//! [`statement_conflicts`](super::statement_conflicts) decides from that which
//! transactions take the write lock at their start. A group is the first statement after the token,
//! without its values, and needs at least eight conflicts. Each node learns for itself and for each
//! database.
//!
//! A transaction stops waiting for its learned lock if one holder keeps the lock for 250 ms. If
//! that is a learned lock too, the holder loses it. While the lock changes hands, the wait can last
//! for `busy_timeout`, or a quarter of `statement_timeout`.

use std::cell::Cell;
use std::collections::HashMap;
use std::hash::{BuildHasher as _, RandomState};
use std::time::Instant;

use dqlite_store::LockOutcome;
use parking_lot::Mutex;

use super::statement_conflicts::{Ending, Record, Start};
use crate::status::normalized_sql::normalized;

/// A full table forgets the group that was used least recently.
const MAX_GROUPS: usize = 1000;

/// The records of all groups of a node. Only a group with recent conflicts has an entry.
#[derive(Debug, Default)]
pub(in crate::session) struct LearnedLocks {
    hasher: RandomState,
    entries: Mutex<HashMap<Group, Entry>>,
}

/// The hash of a database and a first statement. Two groups with equal hashes share a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Group(u64);

#[derive(Debug)]
struct Entry {
    record: Record,
    last_use: Instant,
}

/// The part of one session.
pub(in crate::session) struct Learning<'a> {
    table: &'a LearnedLocks,
    database: Box<str>,
    stage: Cell<Stage>,
}

#[derive(Clone, Copy, Default)]
enum Stage {
    /// The session has no transaction that could teach anything.
    #[default]
    Idle,
    /// The transaction has no statement yet, except for its BEGIN, its token and savepoints.
    Begun,
    /// The transaction has run its first statement.
    Started(Group, Start),
}

impl LearnedLocks {
    fn group(&self, database: &str, sql: &str) -> Group {
        Group(self.hasher.hash_one((database, normalized(sql))))
    }

    fn begin(&self, group: Group, now: Instant) -> Start {
        let mut entries = self.entries.lock();
        let Some(entry) = entries.get_mut(&group) else {
            return Start::Optimistic;
        };

        entry.last_use = now;
        entry.record.begin(now)
    }

    fn end(&self, group: Group, start: Start, ending: Ending, now: Instant) {
        let mut entries = self.entries.lock();
        let mut record = match entries.remove(&group) {
            Some(entry) => entry.record,
            None => Record::default(),
        };

        record.end(start, ending, now);
        if record == Record::default() {
            return;
        }

        if entries.len() >= MAX_GROUPS
            && let Some((&oldest, _)) = entries.iter().min_by_key(|(_, it)| it.last_use)
        {
            entries.remove(&oldest);
        }
        let last_use = now;
        entries.insert(group, Entry { record, last_use });
    }
}

impl<'a> Learning<'a> {
    pub(in crate::session) fn new(table: &'a LearnedLocks, database: &str) -> Self {
        Self {
            table,
            database: database.into(),
            stage: Cell::default(),
        }
    }

    /// Call this after `BEGIN CONCURRENT`.
    pub(super) fn begin_transaction(&self) {
        self.stage.set(Stage::Begun);
    }

    /// Call this before each statement. Returns true if it is the first one, and should run under
    /// the write lock.
    pub(super) fn advises_lock(&self, sql: &str) -> bool {
        if !matches!(self.stage.get(), Stage::Begun) {
            return false;
        }

        let group = self.table.group(&self.database, sql);
        let start = self.table.begin(group, Instant::now());
        self.stage.set(Stage::Started(group, start));
        start == Start::Locked
    }

    /// Call this when the transaction has ended, or has got the lock for good. Only the first call
    /// counts.
    pub(in crate::session::execute) fn end_transaction(&self, ending: Ending) {
        if let Stage::Started(group, start) = self.stage.take() {
            self.table.end(group, start, ending, Instant::now());
        }
    }
}

/// The ending of a transaction without a conflict, by the outcome of its learned lock.
pub(in crate::session::execute) const fn ending_without_conflict(
    outcome: Option<LockOutcome>,
) -> Ending {
    match outcome {
        None | Some(LockOutcome::Used) => Ending::NoConflict,
        Some(LockOutcome::Unused) => Ending::UnusedLock,
        Some(LockOutcome::Preempted) => Ending::PreemptedLock,
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn full_table_forgets_the_groups_that_are_not_in_use() {
        let (table, mut now) = (LearnedLocks::default(), Instant::now());
        let (busy, unused) = (table.group("a", "SELECT 1"), table.group("b", "SELECT 1"));
        for group in [busy, unused].repeat(8) {
            table.end(group, Start::Optimistic, Ending::Conflict, now);
        }

        for number in 0..2 * MAX_GROUPS {
            now += Duration::from_micros(1);
            assert_ne!(table.begin(busy, now), Start::Optimistic);

            let other = table.group("a", &format!("SELECT c{number}"));
            table.end(other, Start::Optimistic, Ending::Conflict, now);
        }

        assert_eq!(table.entries.lock().len(), MAX_GROUPS);
        assert_eq!(table.begin(unused, now), Start::Optimistic);
    }

    #[test]
    fn group_without_conflicts_has_no_entry() {
        let (table, now) = (LearnedLocks::default(), Instant::now());
        let group = table.group("a", "SELECT 1");

        table.end(group, Start::Optimistic, Ending::NoConflict, now);
        assert!(table.entries.lock().is_empty());
    }
}
