//! Transactions that keep the write lock until their end, although other holders exist.
//!
//! They need no locks and no log. They only compare the rows of each statement with the locks of
//! the others. There are two kinds:
//!
//! * A batch, or the second run of a concurrent transaction, ends within its request. If a row is
//!   held, it is rolled back, waits, and runs again from its start. So it stays serializable.
//! * A former holder has got the whole lock because the other holders wait for it. They cannot end
//!   before it does, so a held row is a deadlock. If its changes cannot be compared, the others are
//!   rolled back instead. It would otherwise fail in each attempt, as long as writers queue.

use std::time::Instant;

use dqlite_proto::Failure;
use dqlite_proto::sql::locking;
use dqlite_store::rusqlite::Statement;
use dqlite_store::{Counted, LockOwner, RowLock, Turn};

use super::probe::is_duplicate;
use crate::session::execute::Executor;
use crate::session::execute::step::Call;
use crate::session::failures::{self, is_about_data};
use crate::session::locking::changes::Keys;
use crate::session::locking::footprint::Footprint;
use crate::session::locking::log::MAX_LOG_BYTES;
use crate::session::locking::watcher::Effects;
use crate::session::transaction::Transaction;
use crate::session::verbs::{Write, adds_no_rule};
use crate::status::counters::WholeLockReason;

/// After so many waits, a request takes the whole lock. Its rows may never be free at once.
const MAX_ROW_WAITS: usize = 3;

/// How the running request gets the write lock for a transaction.
#[derive(Clone, Copy, Default)]
pub(super) enum Scope {
    #[default]
    WholeLock,
    /// A turn is enough. The request has begun at this time.
    Turn(Instant),
    /// It has had its turn, and must run again.
    Refused(Setback),
}

/// Why a transaction cannot go on beside the holders.
#[derive(Clone, Copy)]
pub(super) enum Setback {
    Row(RowLock, LockOwner),
    /// Its rows cannot be compared.
    Unknown(WholeLockReason),
}

impl Executor<'_> {
    /// Lets `run` make a whole transaction without waiting for unrelated holders. `run` may be
    /// called again after a failure, and must leave no transaction open after one.
    pub(in crate::session) fn in_one_turn<T>(
        &self,
        mut run: impl FnMut() -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let are_in_use = (self.connection.row_locks()).is_some_and(|it| it.are_in_use());
        if !are_in_use || self.is_special_session() || self.has_special_setting() {
            return run();
        }

        let (before, since) = (self.session_counters(), Instant::now());
        let mut waits = 0;
        let reason = loop {
            self.locking.scope.set(Scope::Turn(since));
            let result = run();
            let scope = self.locking.scope.take();
            self.row_locks().release_provisional();

            let Scope::Refused(setback) = scope else {
                return result;
            };
            assert!(!self.in_transaction(), "a refused turn has a transaction");
            self.restore(before);
            match setback {
                Setback::Unknown(reason) => break reason,
                Setback::Row(..) if waits == MAX_ROW_WAITS => break WholeLockReason::Contention,
                Setback::Row(lock, _) => {
                    let waited = self.wait_without_locks(lock, since);
                    self.finish(waited, true)?;
                    waits += 1;
                }
            }
        };

        self.count_whole_lock(reason);
        run()
    }

    /// Call this before a transaction takes the write lock. It does nothing outside of
    /// [`Self::in_one_turn`], so the transaction then gets the whole lock.
    pub(in crate::session::execute) fn take_requested_turn(&self) -> Result<(), Failure> {
        match self.locking.scope.get() {
            Scope::Turn(since) => self.take_turn(Turn::Commit, since),
            Scope::WholeLock | Scope::Refused(_) => Ok(()),
        }
    }

    /// Runs the COMMIT after a second run. A turn must end with it, even if it fails.
    pub(in crate::session::execute) fn commit_in_turn(
        &self,
        statement: &mut Statement<'_>,
        call: &mut Call<'_, '_>,
    ) -> Result<(), Failure> {
        let committed = self.run_with_feed(statement, call).map(drop);

        // A violated deferred key leaves the transaction open, and the client may mend it.
        if self.is_in_turn() && self.in_transaction() && self.has_other_holders() {
            self.resolve(Setback::Unknown(WholeLockReason::DeferredViolation))?;
        }
        committed
    }

    /// Runs a statement of a transaction that has the write lock.
    pub(in crate::session::execute) fn run_locked(
        &self,
        transaction: &Transaction,
        statement: &mut Statement<'_>,
        call: &mut Call<'_, '_>,
    ) -> Result<(), Failure> {
        if !self.has_other_holders() {
            return self.run_ordinary(transaction, statement, call).map(drop);
        }

        let sql = call.sql;
        match call.write {
            Write::Other if !adds_no_rule(sql) => self.define_beside_holders(statement, call),
            Write::Nothing | Write::Other | Write::Lock if !locking::may_lock_rows(sql) => {
                self.run_with_feed(statement, call).map(drop)
            }
            _ => {
                // No stronger lock would let the statement send its rows as they come.
                call.max_held_bytes = usize::MAX;
                self.compare_with_holders(sql, || self.step_held(statement, call).map(drop))
            }
        }
    }

    /// Lets `step` run a write under the write lock, and rolls back if another holder has a row
    /// that it needs.
    pub(in crate::session::execute) fn compare_with_holders<T>(
        &self,
        sql: &str,
        step: impl FnOnce() -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        if !self.has_other_holders() {
            return step();
        }
        let footprint = self.footprint(sql)?;
        if footprint.is_opaque() {
            self.resolve(Setback::Unknown(WholeLockReason::Table))?;
            return step();
        }

        // After other failures, SQLite or `finish` undoes the statement.
        let (result, effects) = self
            .locking
            .watcher
            .collect(&footprint, MAX_LOG_BYTES, step);
        if !self.in_transaction() || result.as_ref().is_err_and(|it| !is_about_data(it)) {
            return result;
        }

        match self.find_setback(&footprint, &effects, &result) {
            Ok(None) => result,
            Ok(Some(setback)) => self.resolve(setback).and(result),
            // The client must not commit rows that nobody has compared.
            Err(failure) => self.roll_back().and(Err(failure)),
        }
    }

    fn find_setback<T>(
        &self,
        footprint: &Footprint,
        effects: &Effects,
        result: &Result<T, Failure>,
    ) -> Result<Option<Setback>, Failure> {
        let is_turn = self.is_in_turn();
        match effects.gap {
            // The whole lock is all that such a query can ask for.
            Some(WholeLockReason::LockingQuery) if !is_turn => {}
            Some(reason) => return Ok(Some(Setback::Unknown(reason))),
            None => {}
        }

        // Under the whole lock, the statements with provisional locks cannot run anyway.
        let mut locks = self.locks_of(effects)?;
        self.add_parent_locks(&effects.changes, Keys::All, &mut locks)?;
        let counted = if is_turn { Counted::All } else { Counted::Kept };
        if let Some((place, holder)) = self.row_locks().first_conflict(&locks, counted) {
            return Ok(Some(Setback::Row(locks[place], holder)));
        }

        // Under the whole lock, a duplicate may be reported without a wait. But an ignored one must
        // count: another holder may have deleted that row, and both would commit without it.
        let may_have_met_duplicate = footprint.may_ignore || (is_turn && is_duplicate(result));
        let needs_probe = may_have_met_duplicate && self.has_rows_to_probe(footprint);
        Ok(needs_probe.then_some(Setback::Unknown(WholeLockReason::Probe)))
    }

    /// The logs of the other holders may not fit a new schema.
    fn define_beside_holders(
        &self,
        statement: &mut Statement<'_>,
        call: &mut Call<'_, '_>,
    ) -> Result<(), Failure> {
        let before = self.read_schema_basis()?;
        let result = self.run_with_feed(statement, call).map(drop);

        if self.in_transaction() && self.read_schema_basis() != Ok(before) {
            self.resolve(Setback::Unknown(WholeLockReason::Statement))?;
        }
        result
    }

    /// Fails after a rollback of the own transaction, unless the other holders give way.
    fn resolve(&self, setback: Setback) -> Result<(), Failure> {
        match setback {
            _ if self.is_in_turn() => {
                self.roll_back()?;
                self.locking.scope.set(Scope::Refused(setback));
                // No client gets this failure.
                Err(failures::conflict(None))
            }
            Setback::Row(_, holder) => Err(self.end_by_deadlock(holder)),
            Setback::Unknown(_) => {
                self.row_locks().overrule_others();
                Ok(())
            }
        }
    }

    const fn is_in_turn(&self) -> bool {
        matches!(self.locking.scope.get(), Scope::Turn(_))
    }
}
