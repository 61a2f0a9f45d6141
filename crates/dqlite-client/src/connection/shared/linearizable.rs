//! The consistency level `linearizable`: a majority confirms the leader before it answers.
//!
//! Our nodes get a barrier in front of the statement. Servers without barriers get a fence: a write
//! that only the leader can commit.

use std::time::Instant;

use dqlite_proto::outcome::Effect;
use dqlite_proto::{Outcome, Retry, fence};

use super::retry::DeadlineGuard;
use super::{ConnectionCore, log_result};
use crate::clock;
use crate::connection::shared::driver::Driver;
use crate::consistency::Consistency;
use crate::decider::Call;
use crate::error::{Error, ErrorKind, Result};
use crate::statement::execution::Plan;
use crate::statement::params::Params;
use crate::statement::transaction_state::TransactionState;
use crate::transaction::retry_policy::{AttemptError, Policy, RetryState};
use crate::types::row::Row;

impl<D: Driver> ConnectionCore<D> {
    /// Plans a statement that must not write.
    pub(crate) fn plan_read(&self, sql: &str, params: impl Params) -> Result<Plan<'static>> {
        // A dropped transaction is rolled back before the next statement.
        if !matches!(
            self.transaction.state,
            TransactionState::None | TransactionState::Dropped
        ) {
            let text = "a linearizable read needs its own transaction, but one is open";
            return Err(Error::usage(text));
        }
        self.plan_repeatable(sql, params, "a linearizable read")
    }

    /// Plans a statement that is `what`, and may be repeated because it does not write.
    pub(crate) fn plan_repeatable(
        &self,
        sql: &str,
        params: impl Params,
        what: &str,
    ) -> Result<Plan<'static>> {
        let class = self.driver.session().class();
        let plan = Plan::new(sql, params, TransactionState::None, class)?;
        if plan.effect() != Effect::Read {
            return Err(Error::usage(format!("{what} cannot write")));
        }
        Ok(plan.into_owned())
    }

    /// Returns rows that were current at some time during the call, even if the leader changed.
    pub(crate) async fn query_linearizable(&mut self, read: &Plan<'static>) -> Result<Vec<Row>> {
        self.query_with_retries(read, Consistency::Linearizable)
            .await
    }

    /// Runs a read, if necessary on a new session. `level` is that of the session, or higher.
    pub(crate) async fn query_with_retries(
        &mut self,
        read: &Plan<'static>,
        level: Consistency,
    ) -> Result<Vec<Row>> {
        let timeout = self.within.take().unwrap_or(self.config.timeout);
        let policy = Policy::default().with_timeout(timeout);
        let mut retries = RetryState::new(&policy, clock::now(), fastrand::u64(..));
        self.limit = Some(retries.deadline());
        let core = DeadlineGuard(self);
        loop {
            let error = match core.0.try_query(read, level).await {
                Ok(rows) => return Ok(rows),
                Err(error) => error,
            };
            match retries.after(AttemptError::of(&error), clock::now()) {
                Some(pause) => D::sleep(pause).await,
                None => return Err(error),
            }
        }
    }

    async fn try_query(&mut self, read: &Plan<'static>, level: Consistency) -> Result<Vec<Row>> {
        if self.is_lost() {
            self.resume().await?;
        }
        self.report_lost_objects()?;
        let deadline = self.deadline();
        self.roll_back_dropped(deadline).await?;
        let mut read = read.clone();
        if level == Consistency::Linearizable {
            self.confirm(&mut read, deadline).await?;
        }

        let started = clock::now();
        let mut result = self.send(read.clone(), deadline).await;
        if self.is_near()
            && let Err(error) = result
        {
            let (before, mut call) = (TransactionState::None, Call::until(Some(deadline)));
            result = match self
                .recover_statement(error, &read, before, &mut call)
                .await
            {
                Ok(_) => self.send(read, deadline).await,
                Err(error) => Err(error),
            };
        }
        log_result(&result, started);
        Ok(result?.rows)
    }

    /// Lets a majority confirm the leader before a statement, if the configuration asks for that. A
    /// transaction is confirmed once, before its BEGIN.
    pub(super) async fn confirm_before(
        &mut self,
        plan: &mut Plan<'_>,
        deadline: Instant,
    ) -> Result<()> {
        let is_linearizable = self.config.consistency() == Consistency::Linearizable;
        if !is_linearizable || self.transaction.state != TransactionState::None {
            return Ok(());
        }
        if self.driver.session().has_barriers() || plan.needs_fence() {
            self.confirm(plan, deadline).await?;
        }
        Ok(())
    }

    async fn confirm(&mut self, plan: &mut Plan<'_>, deadline: Instant) -> Result<()> {
        if self.driver.session().has_barriers() {
            plan.add_barrier();
            return Ok(());
        }
        self.write_fence(deadline).await
    }

    async fn write_fence(&mut self, deadline: Instant) -> Result<()> {
        let confirmed = match self.send_internal(fence::WRITE, deadline).await {
            Err(error) if error.is_no_table() => {
                match self.send_internal(fence::CREATE, deadline).await {
                    Ok(()) => self.send_internal(fence::WRITE, deadline).await,
                    failed => failed,
                }
            }
            done => done,
        };
        // The read was not sent, and it does not matter whether this write took effect.
        confirmed.map_err(|error| match (error.outcome(), error.kind()) {
            (Outcome::Unknown, ErrorKind::Timeout) => {
                error.with_outcome(Outcome::Refused, Retry::No)
            }
            (Outcome::Unknown, _) => error.with_outcome(Outcome::Refused, Retry::Elsewhere),
            _ => error,
        })
    }
}
