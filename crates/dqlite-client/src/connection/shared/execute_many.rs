//! `execute_many`: one statement with many parameter sets.

use std::time::Instant;

use dqlite_proto::outcome::Effect;

use super::{ConnectionCore, PendingStatement};
use crate::circuit_breaker::Fingerprint;
use crate::clock;
use crate::connection::shared::driver::Driver;
use crate::error::Result;
use crate::statement::batch::{BatchExecution, BatchResult};
use crate::statement::params::Params;
use crate::transaction_state::{Behavior, TransactionState};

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
            Err(error) => {
                // The time of the call may be used up, but the rollback is still needed. If it
                // fails, the next statement repeats it.
                let _ = self.roll_back(clock::after(self.config.timeout)).await;
                Err(error)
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
            Err(error) => {
                self.schedule_rollback(number);
                Err(error)
            }
        }
    }

    async fn run_sets<I>(&mut self, sql: &str, sets: I, deadline: Instant) -> Result<BatchResult>
    where
        I: Iterator<Item: Params> + Send,
    {
        let address = self.driver.address().to_string();
        let session = self.driver.session();
        let mut batch = BatchExecution::new(sql, sets, session, &mut self.cache, address)?;
        let statement = Fingerprint::of(sql, 0);
        self.check_breaker(Some(statement))?;
        self.driver.ready(deadline).await?;
        self.forget_lost_statements();
        let call = PendingStatement {
            before: self.state,
            effect: Effect::Write,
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
        result.map_err(|error| batch.first_error(error))
    }

    /// Limits the next step to the remaining time of the call.
    pub(super) fn limit_next_call(&mut self, deadline: Instant) {
        self.within = Some(deadline.saturating_duration_since(clock::now()));
    }
}
