//! `execute_many`: one statement with many parameter sets.

use std::time::Instant;

use dqlite_proto::outcome::Effect;

use super::{ConnectionCore, PendingStatement, RollbackOutcome};
use crate::circuit_breaker::Fingerprint;
use crate::clock;
use crate::connection::shared::driver::Driver;
use crate::error::{Error, Result};
use crate::statement::batch::{BatchError, BatchExecution, BatchResult};
use crate::statement::params::Params;
use crate::transaction_state::{self as state, Behavior, TransactionState};

impl<D: Driver> ConnectionCore<D> {
    /// Runs all executions or none: in a transaction of its own, or in a savepoint.
    pub(crate) async fn execute_many<I>(&mut self, sql: &str, sets: I) -> Result<BatchResult>
    where
        I: Iterator<Item: Params> + Send,
    {
        let deadline = self.deadline();
        self.roll_back_dropped(deadline).await?;
        self.state.check()?;
        if self.state == TransactionState::None {
            self.run_sets_in_transaction(sql, sets, deadline).await
        } else {
            self.run_sets_in_savepoint(sql, sets, deadline).await
        }
    }

    async fn run_sets_in_transaction<I>(
        &mut self,
        sql: &str,
        sets: I,
        deadline: Instant,
    ) -> Result<BatchResult>
    where
        I: Iterator<Item: Params> + Send,
    {
        self.limit_next_call(deadline);
        self.begin(Behavior::Immediate).await?;
        self.rolls_back_if_dropped = true;
        let result = self.run_sets(sql, sets, deadline).await;
        let result = match result {
            Ok(many) => {
                self.limit_next_call(deadline);
                self.commit().await.map(|()| many)
            }
            Err(batch_error) => {
                // The time of the call may be used up, but the rollback is still needed.
                let limit = clock::after(self.config.timeout);
                Err(match self.roll_back(limit).await {
                    Ok(RollbackOutcome::RolledBack) => batch_error.error,
                    Ok(RollbackOutcome::AlreadyEnded) => batch_error.applied(),
                    Ok(RollbackOutcome::SessionLost) | Err(_) => batch_error.in_doubt(),
                })
            }
        };
        self.rolls_back_if_dropped = false;
        self.schedule_rollback(0);
        result
    }

    async fn run_sets_in_savepoint<I>(
        &mut self,
        sql: &str,
        sets: I,
        deadline: Instant,
    ) -> Result<BatchResult>
    where
        I: Iterator<Item: Params> + Send,
    {
        self.limit_next_call(deadline);
        let number = self.save().await?;
        match self.run_sets(sql, sets, deadline).await {
            Ok(many) => {
                self.limit_next_call(deadline);
                self.release(number).await.map(|()| many)
            }
            Err(batch_error) => {
                let error = self.undo_batch(number, batch_error).await;
                self.schedule_rollback(number);
                Err(error)
            }
        }
    }

    /// Finds out which executions remain after a failure in a savepoint.
    async fn undo_batch(&mut self, number: u32, batch_error: BatchError) -> Error {
        if !batch_error.may_leave_traces() {
            return batch_error.error;
        }
        let limit = clock::after(self.config.timeout);
        let [undo, _] = state::undo(number);
        match self.send_in_any_state(&undo, limit).await {
            Ok(()) => batch_error.error,
            // The server has already rolled back the whole transaction.
            Err(error) if state::is_rolled_back(&error) => {
                self.state = TransactionState::MustRollBack;
                batch_error.applied()
            }
            Err(_) => batch_error.in_doubt(),
        }
    }

    async fn run_sets<I>(
        &mut self,
        sql: &str,
        sets: I,
        deadline: Instant,
    ) -> Result<BatchResult, BatchError>
    where
        I: Iterator<Item: Params> + Send,
    {
        let address = self.driver.address().to_string();
        let session = self.driver.session();
        let batch = BatchExecution::new(sql, sets, session, &mut self.cache, address);
        let mut batch = batch.map_err(BatchError::alone)?;
        let statement = Fingerprint::of(sql, 0);
        self.check_breaker(Some(statement))
            .map_err(BatchError::alone)?;
        self.driver
            .ready(deadline)
            .await
            .map_err(BatchError::alone)?;
        self.forget_lost_statements();
        let call = PendingStatement {
            before: self.state,
            effect: Effect::Write,
            rolls_back: batch.rolls_back(),
            statement: Some(statement),
        };
        self.state = self.state_if_dropped(Effect::Write);
        self.last_row_id = None;
        let result = match batch.start(self.driver.session_mut()) {
            Ok(Some(many)) => Ok(many),
            Ok(None) => self.driver.run(&mut batch, deadline).await,
            Err(error) => Err(error),
        };
        if let Some(id) = batch.prepared() {
            self.keep(id, sql);
        }
        self.settle(call, result.as_ref().err());
        result.map_err(|error| batch.batch_error(error))
    }

    /// Limits the next step to the remaining time of the call.
    pub(super) fn limit_next_call(&mut self, deadline: Instant) {
        self.within = Some(deadline.saturating_duration_since(clock::now()));
    }
}
