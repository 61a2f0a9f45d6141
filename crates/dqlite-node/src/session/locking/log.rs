//! What a transaction with row locks has done so far. Its pages are only a cache of this log.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use dqlite_store::{ChangedRow, Charge, LockMark, ReservedRowids, RowLock, RowLocks, RowidSupply};

use super::changes::Change;

/// The memory for the changes and the locks of a transaction.
pub(in crate::session) const MAX_LOG_BYTES: usize = 16 << 20;
/// So many rows may be replayed whatever that costs.
const FREE_REPLAYED_ROWS: usize = 50_000;

/// The locks of the transaction end with this value.
pub(in crate::session) struct Log {
    locks: Arc<RowLocks>,
    statements: Vec<Logged>,
    /// The outermost first.
    savepoints: Vec<Savepoint>,
    bytes: usize,
    charge: Charge,
    /// The number of statements whose deferred keys have locked their parents.
    with_locked_parents: usize,
    /// True if SQLite's pages may differ from the log, as after a statement that was undone.
    pub(in crate::session) has_stale_pages: bool,
    begun: Instant,
    replayed_rows: usize,
    replay_time: Duration,
}

/// The changes of one statement.
pub(in crate::session) struct Logged {
    pub(in crate::session) changes: Arc<[Change]>,
    /// See [`are_plain`](super::changes::are_plain).
    pub(in crate::session) is_plain: bool,
    /// Makes other inserts skip the ids of the new rows.
    _rowids: Vec<ReservedRowids>,
}

/// A statement that has succeeded, and whose locks are free.
pub(in crate::session) struct Entry {
    pub(in crate::session) changes: Vec<Change>,
    pub(in crate::session) locks: Vec<RowLock>,
    /// If not, the locks include the parents of all deferred keys, also of the earlier statements.
    pub(in crate::session) is_plain: bool,
    pub(in crate::session) bytes: usize,
}

/// What a replay does next.
pub(in crate::session) enum Step<'l> {
    Savepoint(&'l str),
    Statement(&'l Logged),
}

/// A name, and the state of the log before it.
struct Savepoint {
    name: String,
    statements: usize,
    bytes: usize,
    with_locked_parents: usize,
    locks: LockMark,
}

impl Log {
    pub(in crate::session) fn new(locks: Arc<RowLocks>) -> Self {
        Self {
            locks,
            statements: Vec::new(),
            savepoints: Vec::new(),
            bytes: 0,
            charge: Charge::NONE,
            with_locked_parents: 0,
            has_stale_pages: false,
            begun: Instant::now(),
            replayed_rows: 0,
            replay_time: Duration::ZERO,
        }
    }

    pub(in crate::session) const fn has_changes(&self) -> bool {
        !self.statements.is_empty()
    }

    pub(in crate::session) fn changes(&self) -> impl Iterator<Item = &Change> {
        self.statements.iter().flat_map(|it| it.changes.iter())
    }

    /// The changes whose deferred keys have not locked their parents yet.
    pub(in crate::session) fn changes_without_parents(&self) -> impl Iterator<Item = &Change> {
        let statements = &self.statements[self.with_locked_parents..];
        statements.iter().flat_map(|it| it.changes.iter())
    }

    /// The statements and the open savepoints, in their order.
    pub(in crate::session) fn steps(&self) -> Vec<Step<'_>> {
        let (mut steps, mut done) = (Vec::new(), 0);
        for savepoint in &self.savepoints {
            let before = &self.statements[done..savepoint.statements];
            steps.extend(before.iter().map(Step::Statement));
            steps.push(Step::Savepoint(&savepoint.name));
            done = savepoint.statements;
        }
        steps.extend(self.statements[done..].iter().map(Step::Statement));
        steps
    }

    pub(in crate::session) fn savepoints(&self) -> impl Iterator<Item = &str> {
        self.savepoints.iter().map(|it| it.name.as_str())
    }

    /// How much the next statement may add.
    pub(in crate::session) const fn room_bytes(&self) -> usize {
        MAX_LOG_BYTES.saturating_sub(self.bytes)
    }

    /// Returns false if the session may not have the memory for this much more.
    pub(in crate::session) fn reserve_memory(&mut self, more_bytes: usize) -> bool {
        self.charge.resize(self.bytes + more_bytes)
    }

    /// Keeps the locks and the changes of a statement. The connection has the write lock.
    pub(in crate::session) fn append(&mut self, entry: Entry, rowids: &RowidSupply) {
        let changed: Vec<ChangedRow> = entry.changes.iter().filter_map(Change::old_row).collect();
        self.locks.keep(&entry.locks, changed);
        self.bytes += entry.bytes;
        if entry.changes.is_empty() {
            return;
        }

        let mut new_ids: BTreeMap<&Arc<str>, Vec<i64>> = BTreeMap::new();
        for (table, id) in entry.changes.iter().filter_map(Change::new_rowid) {
            new_ids.entry(table).or_default().push(id);
        }
        let reserve = |(table, ids)| rowids.reserve_inserted(Arc::clone(table), ids);
        let reserved = new_ids.into_iter().map(reserve).collect();

        self.statements.push(Logged {
            changes: entry.changes.into(),
            is_plain: entry.is_plain,
            _rowids: reserved,
        });
        if !entry.is_plain {
            self.with_locked_parents = self.statements.len();
        }
    }

    pub(in crate::session) fn add_savepoint(&mut self, name: String) {
        self.savepoints.push(Savepoint {
            name,
            statements: self.statements.len(),
            bytes: self.bytes,
            with_locked_parents: self.with_locked_parents,
            locks: self.locks.mark(),
        });
    }

    /// Call this after SQLite has released a savepoint.
    pub(in crate::session) fn release(&mut self, name: &str) {
        self.savepoints.truncate(self.place_of(name));
    }

    /// Call this after SQLite has rolled back to a savepoint. This frees the later locks.
    pub(in crate::session) fn roll_back_to(&mut self, name: &str) {
        let place = self.place_of(name);
        self.savepoints.truncate(place + 1);

        let savepoint = &self.savepoints[place];
        self.statements.truncate(savepoint.statements);
        self.bytes = savepoint.bytes;
        self.with_locked_parents = savepoint.with_locked_parents;
        self.locks.release_after(savepoint.locks);
        self.charge.resize(self.bytes);
    }

    /// Counts a replay of the whole log, and returns the number of its rows.
    pub(in crate::session) fn count_replay(&mut self, time: Duration) -> usize {
        let rows = self.statements.iter().map(|it| it.changes.len()).sum();
        self.replayed_rows += rows;
        self.replay_time += time;
        rows
    }

    /// Returns true if the transaction should keep the write lock from now on.
    ///
    /// With a rival's commit before each statement, the cost of replays grows with the square of
    /// the statements. But a long import with many pauses must not stop all sales for the sake of
    /// a few replays. So they may take half of the transaction's time.
    pub(in crate::session) fn has_too_many_replays(&self) -> bool {
        self.replayed_rows > FREE_REPLAYED_ROWS && self.replay_time > self.begun.elapsed() / 2
    }

    fn place_of(&self, name: &str) -> usize {
        let mut savepoints = self.savepoints.iter();
        let place = savepoints.rposition(|it| it.name.eq_ignore_ascii_case(name));
        place.expect("the log has each savepoint that SQLite has")
    }
}

impl Drop for Log {
    fn drop(&mut self) {
        // The ids come first. A waiter would otherwise still skip them.
        self.statements.clear();
        self.locks.release_after(LockMark::default());
    }
}
