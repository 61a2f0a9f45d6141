//! Row locks: the level READ COMMITTED, and what all other writers do beside it.
//!
//! Such a transaction has the write lock only while one of its statements writes. In between it is
//! *parked*: it has a log of its rows, and locks on them. SQLite knows nothing of that.
//!
//! # Invariants
//!
//! 1. Pages are a cache of the log. Only the holder of the write lock commits, and only pages that
//!    continue the tip. [`replay`] makes them anew if another writer has committed.
//! 2. No commit changes a row or takes a key that another transaction has locked. So a log applies
//!    to each later state.
//! 3. Whoever keeps the write lock between requests has the *whole lock*: no holder of rows can go
//!    on. The store gives no other lock unless it is asked for a turn.
//! 4. No result leaves before its statement has its locks.
//! 5. A replay meets the logged rows. Any difference rolls the transaction back, and is counted.
//!
//! | writer | runs in | if another holder has a row that it needs |
//! | --- | --- | --- |
//! | a transaction with row locks | [`parking`] | the statement waits, and runs again |
//! | a statement outside a transaction | [`alone`] | the same |
//! | a batch, or the second run of a concurrent transaction | [`one_turn`] | all of it does |
//! | a former holder with the whole lock | [`one_turn`] | it has a deadlock |
//!
//! Any other writer has waited until there is no holder. The first two also need the [`probe`].

mod alone;
mod one_turn;
mod parking;
mod probe;
mod replay;

use std::cell::{Cell, RefCell};
use std::sync::Arc;
use std::time::Instant;

use dqlite_proto::Failure;
use dqlite_store::rusqlite::{self, Statement};
use dqlite_store::{
    Connection, Counts, LockMark, LockOwner, Obstacle, ObstacleKind, RowLock, RowLocks, Turn,
};

use self::one_turn::Scope;
use super::step::Call;
use super::{Executor, Output};
use crate::session::failures;
use crate::session::history::Observed;
use crate::session::locking::changes::{Change, Keys};
use crate::session::locking::footprint::{Footprint, Footprints};
use crate::session::locking::queries::Queries;
use crate::session::locking::watcher::{Effects, Watcher};
use crate::status::counters::{RowLockCounters, WholeLockReason, add};

/// What an executor keeps for row locks.
pub(super) struct Locking<'a> {
    watcher: Watcher<'a>,
    footprints: RefCell<Footprints>,
    queries: RefCell<Queries<'a>>,
    scope: Cell<Scope>,
    counters: &'a RowLockCounters,
}

/// What a statement can read from its session. Neither a replay nor an attempt that is undone may
/// change it.
#[derive(Clone, Copy)]
struct SessionCounters {
    last_insert_rowid: i64,
    counts: Counts,
}

impl<'a> Locking<'a> {
    pub(super) fn new(connection: &'a Connection, counters: &'a RowLockCounters) -> Self {
        Self {
            watcher: Watcher::new(connection),
            footprints: RefCell::default(),
            queries: RefCell::new(Queries::new(connection.sqlite())),
            scope: Cell::default(),
            counters,
        }
    }
}

impl Executor<'_> {
    /// Call this when a statement may run other triggers, or call other functions.
    pub(in crate::session) fn forget_footprints(&self) {
        self.locking.footprints.take();
    }

    /// Returns true if the open transaction keeps row locks.
    pub(super) fn holds_rows(&self) -> bool {
        self.connection.row_locks().is_some_and(|it| it.is_holder())
    }

    fn row_locks(&self) -> &Arc<RowLocks> {
        let locks = self.connection.row_locks();
        locks.expect("only a connection that may write gets here")
    }

    /// Returns true if the session has what no log repeats, or needs no write lock for a write.
    fn is_special_session(&self) -> bool {
        self.has_temporary_objects()
            || self.functions.has_authorizer()
            || self.http.mode.get().skips_foreign_keys
    }

    /// Returns true if SQLite will refuse a write, or if the node's queries would end a deferral.
    fn has_special_setting(&self) -> bool {
        (self.is_marked.get() || self.http.is_used)
            && (self.is_query_only() || self.defers_foreign_keys())
    }

    /// Call this once the session has read the schema of the tip.
    fn footprint(&self, sql: &str) -> Result<Arc<Footprint>, Failure> {
        let mut footprints = self.locking.footprints.borrow_mut();
        if let Some(footprint) = footprints.get(sql, self.feed.schema_changes()) {
            return Ok(footprint);
        }

        let is_of_client = |name: &str| self.functions.is_defined(name);
        self.on_own_behalf(|| {
            self.locking.watcher.set_hook()?;
            footprints.add(self.connection.sqlite(), sql, &is_of_client)
        })
    }

    /// Steps a statement in a transaction, and keeps its rows from the client.
    fn step_held(
        &self,
        statement: &mut Statement<'_>,
        call: &mut Call<'_, '_>,
    ) -> Result<Observed, Failure> {
        let output = match &mut call.output {
            Output::Json(out) => Output::HeldJson(out),
            Output::Client => Output::Held,
            _ => return self.run_with_feed(statement, call),
        };
        let mut held = Call::new(call.sql, call.write, call.params, output, call.buffer);
        self.run_with_feed(statement, &mut held)
    }

    /// The locks of a statement that has just run, without those of parents.
    fn locks_of(&self, effects: &Effects) -> Result<Vec<RowLock>, Failure> {
        let mut locks = effects.asked.clone();
        self.with_queries(|queries| {
            let mut changes = effects.changes.iter();
            changes.try_for_each(|it| it.add_locks(queries, &mut locks))
        })?;
        Ok(locks)
    }

    fn add_parent_locks<'c>(
        &self,
        changes: impl IntoIterator<Item = &'c Change>,
        keys: Keys,
        locks: &mut Vec<RowLock>,
    ) -> Result<(), Failure> {
        self.with_queries(|queries| {
            let mut changes = changes.into_iter();
            changes.try_for_each(|it| it.add_parent_locks(keys, queries, locks))
        })
    }

    fn with_queries<T>(
        &self,
        work: impl FnOnce(&mut Queries<'_>) -> rusqlite::Result<T>,
    ) -> Result<T, Failure> {
        self.on_own_behalf(|| work(&mut self.locking.queries.borrow_mut()))
    }

    fn take_turn(&self, turn: Turn, since: Instant) -> Result<(), Failure> {
        let taken = self.connection.take_turn(turn, since);
        taken.map_err(|error| failures::of_store(error, self.replica))
    }

    fn take_whole_lock(&self, since: Instant) -> Result<(), Failure> {
        self.row_locks().release_provisional();
        let taken = self.connection.take_whole_lock(since);
        taken.map_err(|error| failures::of_store(error, self.replica))
    }

    /// Waits for the row for which the session has queued, without the write lock.
    fn wait_in_queue(&self, since: Instant) -> Result<(), Failure> {
        let waited = self.connection.wait_for_row(since);
        waited.map_err(|error| failures::of_store(error, self.replica))
    }

    /// Waits for one row, and keeps no other lock meanwhile. So no deadlock can arise, unless the
    /// session is a holder.
    fn wait_without_locks(&self, lock: RowLock, since: Instant) -> Result<(), Failure> {
        let queued = self.row_locks().queue(&[lock], since);
        assert!(queued.is_ok(), "nobody waits for a session without locks");
        self.wait_in_queue(since)
    }

    /// The failure of `NOWAIT`.
    fn refuse_wait(&self, owner: LockOwner) -> Failure {
        let kind = ObstacleKind::Row;
        self.connection.set_obstacle(Obstacle { owner, kind });
        failures::row_is_locked()
    }

    /// Rolls back a transaction that cannot go on before the other one, which waits for it.
    fn end_by_deadlock(&self, owner: LockOwner) -> Failure {
        add(&self.locking.counters.deadlocks, 1);
        let kind = ObstacleKind::Deadlock;
        self.connection.set_obstacle(Obstacle { owner, kind });

        // The rollback waits for commits in flight, and the other side need not.
        self.row_locks().release_after(LockMark::default());
        self.roll_back().err().unwrap_or_else(failures::deadlock)
    }

    fn count_whole_lock(&self, reason: WholeLockReason) {
        self.locking.counters.count_whole_lock(reason);
    }

    fn session_counters(&self) -> SessionCounters {
        SessionCounters {
            last_insert_rowid: self.connection.sqlite().last_insert_rowid(),
            counts: self.feed.counts(),
        }
    }

    fn restore(&self, counters: SessionCounters) {
        let connection = self.connection;
        connection.set_last_insert_rowid(counters.last_insert_rowid);
        (connection.change_counts()).set(connection.sqlite(), counters.counts);
    }
}
