//! Runs the statements of a transaction at the level READ COMMITTED.
//!
//! A write or a locking query has these steps:
//!
//! 1. Take a turn of the write lock. If the tip has moved, replay the log.
//! 2. Run the statement. Collect its rows, and hold its result back.
//! 3. Compute its locks, also if it has failed.
//! 4. If all are free, keep them, log the rows, and pass the write lock on.
//! 5. Otherwise pass the write lock on, wait for the first held one, and begin at 1.
//!
//! The replay also undoes the attempt, so no savepoint is needed. A lone writer never replays.
//!
//! What a log cannot repeat takes the whole lock, and the transaction is then an ordinary one.
//! [`WholeLockReason`] lists the cases.

use std::sync::Arc;
use std::time::Instant;

use dqlite_proto::sql::{self, StatementKind, locking};
use dqlite_proto::{Code, Failure};
use dqlite_store::rusqlite::Statement;
use dqlite_store::{Counted, RowLock, Turn};

use super::probe::{Probe, may_have_met_duplicate};
use crate::session::execute::Executor;
use crate::session::execute::step::Call;
use crate::session::failures::{self, failure, is_about_data};
use crate::session::locking::changes::{Change, Keys, are_plain, hide_computed_keys, is_plain_put};
use crate::session::locking::footprint::Footprint;
use crate::session::locking::log::{Entry, Log};
use crate::session::locking::watcher::Effects;
use crate::session::rows::is_lack_of_room;
use crate::session::transaction::Transaction;
use crate::session::verbs::{
    Write, is_inspection, is_lock_request, is_select, kind, savepoint_name, sets_busy_timeout,
};
use crate::status::counters::WholeLockReason;

/// What happens to a statement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Route {
    /// It changes or locks rows.
    Write,
    Query,
    /// It is a BEGIN, a COMMIT or a ROLLBACK, or is about a savepoint.
    Control(StatementKind),
    WholeLock(WholeLockReason),
}

/// How a statement has left the transaction.
enum Outcome {
    Parked,
    /// The pages have the statement, and the log has not. No other holder exists.
    KeepsLock(WholeLockReason),
    /// The statement must run under the whole lock. The client has seen nothing of an attempt.
    NeedsWholeLock(WholeLockReason),
}

/// The result of steps 2 and 3.
struct Attempt {
    /// A failure is about the data.
    result: Result<(), Failure>,
    /// The number of locks that a `NOWAIT` has asked for. They are the first ones.
    without_wait: usize,
    entry: Entry,
    /// Why the log cannot have the statement.
    unloggable: Option<WholeLockReason>,
}

/// PURE.
fn route(sql: &str, write: Write) -> Route {
    if write.counts_rows() {
        return Route::Write;
    }
    if write == Write::Nothing && is_select(sql) {
        let locks_rows = locking::may_lock_rows(sql);
        return if locks_rows {
            Route::Write
        } else {
            Route::Query
        };
    }

    match kind(sql) {
        kind if kind.controls_transaction() => Route::Control(kind),
        _ if is_lock_request(sql) => Route::WholeLock(WholeLockReason::Request),
        _ if is_inspection(sql) || sets_busy_timeout(sql) => Route::Query,
        _ => Route::WholeLock(WholeLockReason::Statement),
    }
}

impl Executor<'_> {
    /// Returns true if the statement begins a transaction with row locks. Otherwise such a BEGIN is
    /// an immediate one, and fails as that does.
    pub(in crate::session::execute) fn begins_parking(&self, call: &Call<'_, '_>) -> bool {
        call.write == Write::Lock
            && sql::is_begin_read_committed(call.sql)
            && self.connection.row_locks().is_some()
            && !self.has_special_setting()
    }

    pub(in crate::session::execute) fn begin_parking(
        &self,
        transaction: &mut Transaction,
    ) -> Result<(), Failure> {
        let log = Log::new(Arc::clone(self.row_locks()));
        self.open_without_rows(&log)?;
        self.connection.begin_parking();
        *transaction = Transaction::Parking(Box::new(log));
        Ok(())
    }

    pub(in crate::session::execute) fn run_parking(
        &self,
        transaction: &mut Transaction,
        statement: &mut Statement<'_>,
        call: &mut Call<'_, '_>,
    ) -> Result<(), Failure> {
        let Transaction::Parking(log) = transaction else {
            unreachable!("the caller has looked")
        };
        let since = Instant::now();

        let outcome = match route(call.sql, call.write) {
            Route::Write => self.write_rows(log, statement, call, since),
            Route::Query => self.query(log, statement, call, since),
            Route::Control(kind) => self.control(log, kind, statement, call, since),
            Route::WholeLock(reason) => Ok(Outcome::NeedsWholeLock(reason)),
        };
        let result = match outcome {
            Ok(Outcome::Parked) => Ok(()),
            Ok(Outcome::KeepsLock(reason)) => self.end_parking(transaction, reason, since),
            Ok(Outcome::NeedsWholeLock(reason)) => {
                let locked = self.end_parking(transaction, reason, since);
                locked.and_then(|()| self.run_locked(transaction, statement, call))
            }
            Err(failure) => Err(failure),
        };

        if !self.in_transaction() {
            // This frees the locks. A commit still has the write lock, so each waiter will see its
            // rows, and a hot row does not wait for raft. `end_statement` decides the next state.
            *transaction = Transaction::Locked;
        } else if matches!(transaction, Transaction::Parking(_)) {
            self.row_locks().release_provisional();
            self.connection.park();
        }
        result
    }

    /// Call this before a statement is prepared. A PRAGMA acts then, and could change a replay.
    pub(in crate::session::execute) fn prepare_parking(
        &self,
        transaction: &mut Transaction,
        sql: &str,
    ) -> Result<(), Failure> {
        if matches!(transaction, Transaction::Parking(_))
            && matches!(kind(sql), StatementKind::Pragma | StatementKind::Explain)
            && route(sql, Write::Nothing) == Route::WholeLock(WholeLockReason::Statement)
        {
            self.end_parking(transaction, WholeLockReason::Statement, Instant::now())?;
        }
        Ok(())
    }

    /// Takes the whole lock, and makes the transaction an ordinary one.
    fn end_parking(
        &self,
        transaction: &mut Transaction,
        reason: WholeLockReason,
        since: Instant,
    ) -> Result<(), Failure> {
        let Transaction::Parking(log) = transaction else {
            unreachable!("the caller has looked")
        };
        self.take_whole_lock(since)?;
        self.resume_on_tip(log)?;

        // The COMMIT will no longer know these rows.
        let parents = self.parents_for_commit(log)?;
        if let Some((_, holder)) = self.row_locks().first_conflict(&parents, Counted::Kept) {
            return Err(self.end_by_deadlock(holder));
        }
        self.note_inserts(log);

        // The write lock protects the rows from now on.
        self.connection.end_parking();
        *transaction = Transaction::Locked;
        self.count_whole_lock(reason);
        Ok(())
    }

    fn query(
        &self,
        log: &mut Log,
        statement: &mut Statement<'_>,
        call: &mut Call<'_, '_>,
        since: Instant,
    ) -> Result<Outcome, Failure> {
        if log.has_too_many_replays() {
            return Ok(Outcome::NeedsWholeLock(WholeLockReason::Replays));
        }
        self.show_all_commits(log, since)?;

        // The function of an extension can write from a query. The next replay would lose that.
        let changed_rows = self.connection.sqlite().total_changes();
        let stepped = self.run_with_feed(statement, call);
        if self.connection.sqlite().total_changes() != changed_rows {
            self.roll_back()?;
            return Err(failures::refused(
                "this query has written, which it may not at the level READ COMMITTED; the \
                 transaction was rolled back; run it in an immediate transaction",
            ));
        }
        stepped.map(|_| Outcome::Parked)
    }

    fn control(
        &self,
        log: &mut Log,
        kind: StatementKind,
        statement: &mut Statement<'_>,
        call: &mut Call<'_, '_>,
        since: Instant,
    ) -> Result<Outcome, Failure> {
        match kind {
            // SQLite would begin to write before it fails.
            StatementKind::Begin => {
                let text = "cannot start a transaction within a transaction";
                return Err(failure(Code::ERROR, text));
            }
            StatementKind::Commit if log.has_changes() => self.prepare_commit(log, since)?,
            // The pages may be outdated, or have the rows of a statement that was undone.
            StatementKind::Commit => self.open_without_rows(log)?,
            _ => {}
        }

        self.run_with_feed(statement, call)?;
        match kind {
            StatementKind::Savepoint => log.add_savepoint(savepoint_name(call.sql)),
            StatementKind::Release => log.release(&savepoint_name(call.sql)),
            StatementKind::RollbackTo => log.roll_back_to(&savepoint_name(call.sql)),
            _ => {}
        }
        Ok(Outcome::Parked)
    }

    /// Returns with the write lock, and with pages that may be committed.
    fn prepare_commit(&self, log: &mut Log, since: Instant) -> Result<(), Failure> {
        loop {
            self.take_turn(Turn::Commit, since)?;
            self.resume_on_tip(log)?;

            let parents = self.parents_for_commit(log)?;
            if !self.wait_if_held(&parents, since)? {
                self.note_inserts(log);
                return Ok(());
            }
        }
    }

    /// The locks of the deferred keys. A commit need not keep them, so only other holders matter.
    fn parents_for_commit(&self, log: &Log) -> Result<Vec<RowLock>, Failure> {
        let mut locks = Vec::new();
        if self.row_locks().has_other_holders() {
            self.add_parent_locks(log.changes_without_parents(), Keys::Deferred, &mut locks)?;
        }
        Ok(locks)
    }

    /// Keeps concurrent transactions from reserving the ids of the log after its commit.
    fn note_inserts(&self, log: &Log) {
        let rowids = self.connection.rowids().expect("the connection may write");
        for (table, id) in log.changes().filter_map(Change::new_rowid) {
            rowids.note_insert(table, id);
        }
    }

    fn write_rows(
        &self,
        log: &mut Log,
        statement: &mut Statement<'_>,
        call: &mut Call<'_, '_>,
        since: Instant,
    ) -> Result<Outcome, Failure> {
        if self.is_special_session() {
            return Ok(Outcome::NeedsWholeLock(WholeLockReason::Session));
        }
        if log.has_too_many_replays() {
            return Ok(Outcome::NeedsWholeLock(WholeLockReason::Replays));
        }

        let before = self.session_counters();
        let mut is_probed = false;
        loop {
            self.take_turn(Turn::Write, since)?;
            self.resume_on_tip(log)?;
            let footprint = self.footprint(call.sql)?;
            if let Some(reason) = footprint.unloggable {
                return Ok(Outcome::NeedsWholeLock(reason));
            }

            let attempt = self.attempt(log, &footprint, statement, call)?;
            if let Some(reason) = attempt.unloggable {
                if attempt.result.is_ok() && !self.row_locks().has_other_holders() {
                    log.has_stale_pages = false;
                    return Ok(Outcome::KeepsLock(reason));
                }
                self.restore(before);
                return Ok(Outcome::NeedsWholeLock(reason));
            }

            let locks = &attempt.entry.locks;
            if let Some((place, holder)) = self.row_locks().first_conflict(locks, Counted::All) {
                self.restore(before);
                if place < attempt.without_wait {
                    return Err(self.refuse_wait(holder));
                }
                self.wait_if_held(locks, since)?;
                is_probed = false;
                continue;
            }

            if !is_probed && may_have_met_duplicate(&footprint, &attempt.result) {
                let reset = &mut || self.replay_for_probe(log, before);
                match self.probe(&footprint, statement, call, reset)? {
                    Probe::Needless => {}
                    Probe::NeedsWholeLock => {
                        self.restore(before);
                        return Ok(Outcome::NeedsWholeLock(WholeLockReason::Probe));
                    }
                    Probe::Met(locks) => {
                        self.restore(before);
                        is_probed = !self.wait_if_held(&locks, since)?;
                        continue;
                    }
                }
            }

            // The pages of a failed statement stay stale, so even `OR FAIL` keeps no row.
            attempt.result?;
            let rowids = self.connection.rowids().expect("the connection may write");
            log.append(attempt.entry, rowids);
            log.has_stale_pages = false;
            return Ok(Outcome::Parked);
        }
    }

    /// Runs the statement on pages that continue the tip, and computes its locks.
    fn attempt(
        &self,
        log: &mut Log,
        footprint: &Arc<Footprint>,
        statement: &mut Statement<'_>,
        call: &mut Call<'_, '_>,
    ) -> Result<Attempt, Failure> {
        let had_violation = self.connection.has_deferred_violation();
        let step = || self.step_held(statement, call).map(drop);
        let (result, effects) = (self.locking.watcher).collect(footprint, log.room_bytes(), step);

        // `OR ROLLBACK` counts only once the statement has its locks.
        log.has_stale_pages =
            !effects.changes.is_empty() || effects.gap.is_some() || !self.in_transaction();
        let mut unloggable = match &result {
            Err(failure) if is_lack_of_room(failure) => Some(WholeLockReason::Result),
            Err(failure) if !is_about_data(failure) => return Err(failure.clone()),
            _ => why_unloggable(footprint, &effects),
        };

        // The replay of other statements counts no violations. It would commit an orphan.
        let is_plain = footprint.coordinates || are_plain(&effects.changes);
        if result.is_ok()
            && !is_plain
            && (had_violation || self.connection.has_deferred_violation())
        {
            unloggable = unloggable.or(Some(WholeLockReason::DeferredViolation));
        }
        if self
            .within_limits(false, || Ok(log.reserve_memory(effects.bytes)))
            .0
            != Ok(true)
        {
            unloggable = unloggable.or(Some(WholeLockReason::Size));
        }

        let mut locks = Vec::new();
        if unloggable.is_none() {
            locks = self.locks_of(&effects)?;
        }
        if unloggable.is_none() && result.is_ok() {
            self.add_parent_locks(&effects.changes, Keys::Immediate, &mut locks)?;

            // For the same reason, no commit of others may cause a violation up to here.
            if !is_plain {
                let changes = log.changes_without_parents().chain(&effects.changes);
                self.add_parent_locks(changes, Keys::Deferred, &mut locks)?;
            }
        }

        Ok(Attempt {
            result,
            without_wait: if effects.may_wait {
                0
            } else {
                effects.asked.len()
            },
            entry: Entry {
                changes: effects.changes,
                locks,
                is_plain,
                bytes: effects.bytes,
            },
            unloggable,
        })
    }

    /// Returns false if all locks are free. Otherwise waits for the first held one, and passes the
    /// write lock on for that.
    fn wait_if_held(&self, locks: &[RowLock], since: Instant) -> Result<bool, Failure> {
        if self
            .row_locks()
            .first_conflict(locks, Counted::All)
            .is_none()
        {
            return Ok(false);
        }
        match self.row_locks().queue(locks, since) {
            Ok(()) => self.wait_in_queue(since).map(|()| true),
            Err(obstacle) => Err(self.end_by_deadlock(obstacle.owner)),
        }
    }
}

/// PURE.
fn why_unloggable(footprint: &Footprint, effects: &Effects) -> Option<WholeLockReason> {
    if effects.gap.is_some() {
        effects.gap
    } else if footprint.coordinates && !is_plain_put(&effects.changes) {
        Some(WholeLockReason::Coordination)
    } else if hide_computed_keys(&effects.changes) {
        Some(WholeLockReason::Table)
    } else {
        None
    }
}
