//! Runs a write outside a transaction, beside transactions that lock rows.
//!
//! The statement runs as usual, and SQLite commits it. But the store publishes it only at its end.
//! Before that, its rows are compared with the locks of the holders. If one is held, the commit is
//! discarded, and the statement waits and runs again. Without holders it collects nothing.

use std::sync::Arc;
use std::time::Instant;

use dqlite_proto::Failure;
use dqlite_proto::sql::locking;
use dqlite_store::rusqlite::Statement;
use dqlite_store::{Counted, Error, RowLock, Turn};

use super::probe::{Probe, is_duplicate};
use crate::session::execute::Executor;
use crate::session::execute::step::Call;
use crate::session::failures::{self, is_about_data};
use crate::session::locking::changes::Keys;
use crate::session::locking::footprint::Footprint;
use crate::session::locking::log::MAX_LOG_BYTES;
use crate::session::verbs::{Write, is_select};
use crate::status::counters::WholeLockReason;

/// What follows an attempt.
enum Next {
    /// Its result counts.
    End(Result<(), Failure>),
    /// The statement waits for the first held one of these locks, and runs again.
    Wait(Vec<RowLock>),
    /// The statement has met a duplicate. It runs again in the same turn, after a probe.
    Probe,
    WholeLock(WholeLockReason),
}

impl Executor<'_> {
    /// Returns true for a statement that need not wait for all holders. In a database without row
    /// locks, each statement keeps its shorter way.
    pub(in crate::session::execute) fn may_run_beside_holders(&self, call: &Call<'_, '_>) -> bool {
        let are_in_use = (self.connection.row_locks()).is_some_and(|it| it.are_in_use());
        if call.write.counts_rows() {
            return are_in_use && !self.is_special_session() && !self.has_special_setting();
        }
        are_in_use
            && call.write == Write::Nothing
            && locking::may_lock_rows(call.sql)
            && is_select(call.sql)
    }

    pub(in crate::session::execute) fn run_beside_holders(
        &self,
        statement: &mut Statement<'_>,
        call: &mut Call<'_, '_>,
    ) -> Result<(), Failure> {
        let result = self.run_until_free(statement, call);
        self.row_locks().release_provisional();
        result
    }

    fn run_until_free(
        &self,
        statement: &mut Statement<'_>,
        call: &mut Call<'_, '_>,
    ) -> Result<(), Failure> {
        let (before, since) = (self.session_counters(), Instant::now());
        let mut has_met_duplicate = false;
        loop {
            self.take_turn(Turn::Commit, since)?;
            if !self.row_locks().has_other_holders() {
                return self.run_with_feed(statement, call).map(drop);
            }

            let next = self.attempt_alone(statement, call, has_met_duplicate);
            if let Ok(Next::End(result)) = next {
                return result;
            }
            self.connection.discard_rows();
            self.restore(before);

            match next? {
                Next::Wait(locks) => self.wait_alone(&locks, since)?,
                Next::WholeLock(reason) => {
                    self.take_whole_lock(since)?;
                    self.count_whole_lock(reason);
                }
                Next::Probe => has_met_duplicate = true,
                Next::End(_) => unreachable!("the loop has ended"),
            }
        }
    }

    fn attempt_alone(
        &self,
        statement: &mut Statement<'_>,
        call: &mut Call<'_, '_>,
        has_met_duplicate: bool,
    ) -> Result<Next, Failure> {
        self.read_schema_of_tip()?;
        let footprint = self.footprint(call.sql)?;
        if footprint.is_opaque() {
            return Ok(Next::WholeLock(WholeLockReason::Table));
        }

        let must_probe = footprint.may_ignore || has_met_duplicate;
        if must_probe && self.has_rows_to_probe(&footprint) {
            match self.probe_alone(&footprint, statement, call)? {
                Probe::NeedsWholeLock => return Ok(Next::WholeLock(WholeLockReason::Probe)),
                Probe::Met(locks) if !locks.is_empty() => return Ok(Next::Wait(locks)),
                Probe::Met(_) => {}
            }
        }

        // The rows of a statement that will commit are held back anyway.
        let step = || self.run_with_feed(statement, call).map(drop);
        let (result, effects) = self
            .locking
            .watcher
            .collect(&footprint, MAX_LOG_BYTES, step);
        if result.as_ref().is_err_and(|it| !is_about_data(it)) {
            return Ok(Next::End(result));
        }
        if let Some(reason) = effects.gap {
            return Ok(Next::WholeLock(reason));
        }

        // `OR FAIL` commits the rows before its failure.
        let mut locks = self.locks_of(&effects)?;
        if self.connection.has_unpublished_writes() {
            self.add_parent_locks(&effects.changes, Keys::All, &mut locks)?;
        }
        match self.row_locks().first_conflict(&locks, Counted::All) {
            Some((place, holder)) if !effects.may_wait && place < effects.asked.len() => {
                Err(self.refuse_wait(holder))
            }
            Some(_) => Ok(Next::Wait(locks)),
            None if !must_probe && is_duplicate(&result) && self.has_rows_to_probe(&footprint) => {
                Ok(Next::Probe)
            }
            None => Ok(Next::End(result)),
        }
    }

    /// Probes in a transaction of the node's own.
    fn probe_alone(
        &self,
        footprint: &Arc<Footprint>,
        statement: &mut Statement<'_>,
        call: &Call<'_, '_>,
    ) -> Result<Probe, Failure> {
        let begin = &mut || self.begin_again();
        let probe = begin().and_then(|()| self.probe(footprint, statement, call, begin));

        // `roll_back` would pass the write lock on. If this fails, the client has a transaction of
        // which it knows nothing, with rows that it has never written.
        if self.in_transaction() {
            let roll_back = || self.connection.sqlite().execute_batch("ROLLBACK");
            let rolled_back = self.functions.without_calls(roll_back);
            rolled_back.map_err(|error| Failure::ending_session(error.to_string()))?;
        }
        probe
    }

    /// A statement without effects need not fail for a deadlock. It gives up its place instead.
    fn wait_alone(&self, locks: &[RowLock], since: Instant) -> Result<(), Failure> {
        if self.row_locks().queue(locks, since).is_ok() {
            return self.wait_in_queue(since);
        }
        match self.row_locks().first_conflict(locks, Counted::All) {
            Some((place, _)) => self.wait_without_locks(locks[place], since),
            None => Ok(()),
        }
    }

    /// Lets the feed read a new schema before the statement, as it does after a refused write.
    fn read_schema_of_tip(&self) -> Result<(), Failure> {
        if self.connection.knows_schema_of_tip() {
            return Ok(());
        }
        self.feed.run(&self.functions, "", || {
            if self.connection.admit_schema() {
                Ok(())
            } else {
                Err(failures::of_store(Error::Busy, self.replica))
            }
        })
    }
}
