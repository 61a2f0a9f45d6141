//! BEGIN, COMMIT, ROLLBACK and savepoints.

use std::time::Instant;

use dqlite_proto::outcome::Effect;
use dqlite_proto::transaction_status::{PROBE, proves_open};
use dqlite_proto::{Outcome, Retry};

use super::ConnectionCore;
use crate::clock;
use crate::connection::shared::driver::Driver;
use crate::decider::Call;
use crate::error::{Error, Result};
use crate::statement::execution::{Plan, RunningStatement, StatementResult};
use crate::statement::params::Params;
use crate::statement::transaction_state::{self as state, Behavior, TransactionState};

/// What a connection knows of the transaction that this crate has begun on its session.
#[derive(Debug, Default)]
pub(super) struct TransactionRecord {
    pub(super) state: TransactionState,
    /// The number of savepoints on the server.
    savepoints: u32,
    /// The number of savepoints that are still in use. The others are rolled back before the next
    /// statement.
    wanted_savepoints: u32,
    /// The last failed statement in this transaction.
    pub(super) last_error: Option<(Outcome, Retry)>,
    /// The error that has ended the transaction, or may have ended it. The caller can ignore an
    /// error, so the commit returns this one again. A dropped call leaves none.
    pub(super) first_error: Option<Error>,
    /// A ROLLBACK that was sent when its transaction was dropped. Its reply is still to be read.
    pub(super) sent_rollback: Option<RunningStatement<'static>>,
}

impl<D: Driver> ConnectionCore<D> {
    /// Begins a transaction.
    pub(crate) async fn begin(&mut self, behavior: Behavior) -> Result<()> {
        self.begin_with(behavior.sql()).await
    }

    /// Begins a transaction with this statement.
    pub(crate) async fn begin_with(&mut self, begin: &'static str) -> Result<()> {
        let deadline = self.deadline();
        self.roll_back_dropped(deadline).await?;
        let plan = self.internal_plan(begin, ())?;

        let mut attempts = Call::until(Some(deadline));
        loop {
            self.report_lost_objects()?;
            let before = self.transaction.state;
            let Err(error) = self.send_begin(plan.clone(), deadline).await else {
                return Ok(());
            };
            self.recover_statement(error, &plan, before, &mut attempts)
                .await?;
        }
    }

    async fn send_begin(&mut self, mut plan: Plan<'_>, deadline: Instant) -> Result<()> {
        self.confirm_before(&mut plan, deadline).await?;
        (self.transaction.last_error, self.rolls_back_if_dropped) = (None, false);
        self.transaction.first_error = None;
        let begun = self
            .send_as(plan, TransactionState::Dropped, deadline)
            .await;
        self.transaction.state = TransactionState::after_begin(begun.as_ref().err());
        (
            self.transaction.savepoints,
            self.transaction.wanted_savepoints,
        ) = (0, 0);
        begun.map(drop)
    }

    /// Commits the transaction.
    pub(crate) async fn commit(&mut self) -> Result<()> {
        let deadline = self.deadline();
        self.prepare_commit(deadline).await?;

        let plan = self.internal_plan("COMMIT", ())?;
        let call = Call::until(Some(deadline)).waiting_for_lock(deadline);
        self.send_until_done(plan, call, deadline).await?;
        self.clear_transaction();
        Ok(())
    }

    /// Finishes what dropped calls have left. Returns the error that has ended the transaction, if
    /// there is one.
    async fn prepare_commit(&mut self, deadline: Instant) -> Result<()> {
        let finished = self.roll_back_dropped(deadline).await;
        match &self.transaction.first_error {
            Some(error) if self.transaction.state.check().is_err() => {
                Err(error.for_commit(self.is_lost()))
            }
            _ => finished,
        }
    }

    /// Keeps the error of a statement for the commit, unless the transaction has survived it.
    pub(super) fn keep_for_commit(&mut self, error: &Error) {
        if self.transaction.state != TransactionState::Open {
            self.transaction.first_error = Some(error.duplicate());
        }
    }

    /// Rolls the transaction back.
    pub(crate) async fn rollback(&mut self) -> Result<()> {
        let deadline = self.deadline();
        self.roll_back(deadline).await
    }

    /// Creates a savepoint and returns its number.
    pub(crate) async fn save(&mut self) -> Result<u32> {
        let deadline = self.deadline();
        self.roll_back_dropped(deadline).await?;
        let number = self.transaction.savepoints + 1;
        self.run_internal(&state::savepoint(number), deadline)
            .await?;
        (
            self.transaction.savepoints,
            self.transaction.wanted_savepoints,
        ) = (number, number);
        Ok(number)
    }

    /// Releases a savepoint.
    pub(crate) async fn release(&mut self, number: u32) -> Result<()> {
        let deadline = self.deadline();
        self.prepare_commit(deadline).await?;
        self.run_internal(&state::release(number), deadline).await?;
        (
            self.transaction.savepoints,
            self.transaction.wanted_savepoints,
        ) = (number - 1, number - 1);
        Ok(())
    }

    /// Begins a call whose statements take effect together: a transaction, or a savepoint in the
    /// open transaction. Returns the number of the savepoint, or 0, for
    /// [`end_atomic`](Self::end_atomic).
    pub(super) async fn begin_atomic(
        &mut self,
        behavior: Behavior,
        deadline: Instant,
    ) -> Result<u32> {
        self.limit_next_call(deadline);
        if self.has_transaction() {
            return self.save().await;
        }
        self.begin(behavior).await?;
        self.rolls_back_if_dropped = true;
        Ok(0)
    }

    /// Keeps the changes of such a call if it has succeeded, and undoes them otherwise.
    pub(super) async fn end_atomic<T>(
        &mut self,
        number: u32,
        mut result: Result<T>,
        deadline: Instant,
    ) -> Result<T> {
        if result.is_ok() {
            self.limit_next_call(deadline);
            if number > 0 {
                return self.release(number).await.and(result);
            }
            result = self.commit().await.and(result);
        } else if number == 0 {
            // The time of the call may be used up, but the rollback is still needed. If the
            // rollback fails, the next statement repeats it.
            let _ = self.roll_back(clock::after(self.config.timeout)).await;
        }
        self.rolls_back_if_dropped &= number > 0;
        self.schedule_rollback(number);
        result
    }

    /// Rolls back to a savepoint.
    pub(crate) async fn roll_back_to(&mut self, number: u32) -> Result<()> {
        self.schedule_rollback(number);
        let deadline = self.deadline();
        self.roll_back_dropped(deadline).await
    }

    /// Undoes what was dropped: a savepoint before the next statement, the transaction (`number` is
    /// 0) at once.
    pub(crate) fn schedule_rollback(&mut self, number: u32) {
        if number == 0 {
            if self.transaction.state != TransactionState::None {
                self.transaction.state = TransactionState::Dropped;
                self.send_rollback();
            }
        } else {
            self.transaction.wanted_savepoints = self.transaction.wanted_savepoints.min(number - 1);
        }
    }

    /// Sends the ROLLBACK of a dropped transaction without waiting for its reply, because the
    /// transaction would otherwise hold the write lock until the next use of the connection.
    pub(super) fn send_rollback(&mut self) {
        let session = self.driver.session();
        // Only our nodes accept a request after a running statement.
        let is_possible = session.is_idle() || session.capabilities().interrupts();
        let is_needed = self.transaction.state == TransactionState::Dropped
            && self.transaction.sent_rollback.is_none();
        if !is_needed || !is_possible || session.is_lost() {
            return;
        }
        let Ok(plan) = self.internal_plan("ROLLBACK", ()) else {
            return;
        };
        let address = self.driver.address().to_string();
        // After an error the next statement sends it.
        let sent = plan.into_owned().start(self.driver.session_mut(), &address);
        self.transaction.sent_rollback = sent.ok();
        self.driver.flush();
    }

    /// Rolls back transactions and savepoints that were dropped, and checks a transaction that the
    /// server may have rolled back.
    pub(super) async fn roll_back_dropped(&mut self, deadline: Instant) -> Result<()> {
        if self.transaction.state == TransactionState::Dropped {
            tracing::debug!(target: "dqlite", "rolling back a transaction that was dropped");
            self.roll_back(deadline).await?;
        }
        if self.transaction.state == TransactionState::MaybeRolledBack {
            self.check_transaction(deadline).await?;
        }
        if self.transaction.savepoints > self.transaction.wanted_savepoints
            && !self.has_savepoints()
        {
            (
                self.transaction.savepoints,
                self.transaction.wanted_savepoints,
            ) = (0, 0);
        }
        if self.transaction.savepoints > self.transaction.wanted_savepoints
            && self.transaction.state.check().is_ok()
        {
            let number = self.transaction.wanted_savepoints + 1;
            for sql in state::undo(number) {
                self.run_internal(&sql, deadline).await?;
            }
            self.transaction.savepoints = self.transaction.wanted_savepoints;
        }
        Ok(())
    }

    /// Returns false if the savepoints have ended with a transaction that was begun with SQL.
    fn has_savepoints(&self) -> bool {
        let session = self.driver.session();
        let is_sound = !session.is_lost() && !session.transaction().is_aborted();
        self.transaction.state != TransactionState::None || (self.has_sql_transaction() && is_sound)
    }

    /// Returns true if the session is not lost, and no dropped call has left anything to do.
    #[cfg(feature = "tokio")]
    pub(crate) fn is_settled(&self) -> bool {
        self.transaction.state != TransactionState::Dropped
            && self.driver.session().is_idle()
            && !self.is_lost()
    }

    /// Finishes what dropped calls have left.
    #[cfg(feature = "tokio")]
    pub(crate) async fn finish_dropped(&mut self, deadline: Instant) -> Result<()> {
        self.roll_back_dropped(deadline).await?;
        self.read_abandoned_replies(deadline).await
    }

    /// Fails if the session with the leader is the current one, and has ended.
    pub(super) async fn read_abandoned_replies(&mut self, deadline: Instant) -> Result<()> {
        self.settle_near(deadline).await?;
        if self.is_near() {
            return Ok(());
        }
        self.driver.ready(deadline).await
    }

    /// Returns an error if the next statement could run outside of the transaction.
    async fn check_transaction(&mut self, deadline: Instant) -> Result<()> {
        if self.driver.session().aborts_transactions() {
            self.transaction.state = TransactionState::Open;
            self.transaction.first_error = None;
            return Ok(());
        }

        let plan = self.internal_plan(PROBE, ())?;
        let meanwhile = self.state_if_dropped(Effect::Write);
        self.transaction.state = match self.send_as(plan, meanwhile, deadline).await {
            Ok(_) => TransactionState::Aborted,
            Err(error) if error.failure().is_some_and(|it| proves_open(&it.message)) => {
                self.transaction.first_error = None;
                TransactionState::Open
            }
            Err(error) => {
                self.transaction.last_error = Some((error.outcome(), error.retry()));
                return Err(error);
            }
        };
        self.transaction.state.check()
    }

    /// Rolls the transaction back.
    pub(super) async fn roll_back(&mut self, deadline: Instant) -> Result<()> {
        let sent = if let Some(mut running) = self.transaction.sent_rollback.take() {
            self.driver.run(&mut running, deadline).await
        } else {
            let plan = self.internal_plan("ROLLBACK", ())?;
            self.send_as(plan, TransactionState::Dropped, deadline)
                .await
        };
        // The loss of the session also ends the transaction.
        if let Err(error) = sent
            && !state::is_rolled_back(&error)
            && !self.driver.session().is_lost()
        {
            self.transaction.state = TransactionState::Dropped;
            return Err(error);
        }

        if self.driver.session().is_lost() {
            self.close_near();
        }
        if self.is_lost() {
            self.decider.end_transaction();
        }
        self.clear_transaction();
        Ok(())
    }

    /// Sends a statement that begins or ends a transaction. If the call is dropped, the state
    /// becomes `state_if_dropped`.
    async fn send_as(
        &mut self,
        plan: Plan<'_>,
        state_if_dropped: TransactionState,
        deadline: Instant,
    ) -> Result<StatementResult> {
        self.transaction.state = state_if_dropped;
        let result = match self.start(plan, deadline).await {
            Ok(Some(mut running)) => self.driver.run(&mut running, deadline).await,
            Ok(None) => Ok(StatementResult::default()),
            Err(error) => Err(error),
        };
        if self.is_lost() {
            self.config.forget(self.leader().address());
        }
        result
    }

    /// Plans an internal statement.
    pub(super) fn internal_plan<'s>(&self, sql: &'s str, params: impl Params) -> Result<Plan<'s>> {
        let state = if sql == "ROLLBACK" {
            TransactionState::None
        } else {
            self.transaction.state
        };
        Plan::new(sql, params, state, self.driver.session().class())
    }

    pub(super) const fn clear_transaction(&mut self) {
        self.transaction.state = TransactionState::None;
        (
            self.transaction.savepoints,
            self.transaction.wanted_savepoints,
        ) = (0, 0);
    }
}
