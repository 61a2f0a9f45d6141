//! Single statements that are repeated when that is safe.

use dqlite_proto::outcome::Effect;

use super::ConnectionCore;
use super::retry::{DeadlineGuard, TransactionAttempts};
use crate::clock;
use crate::connection::shared::driver::Driver;
use crate::error::Result;
use crate::statement::execution::StatementResult;
use crate::statement::params::EncodedParams;
use crate::transaction::idempotency_token::Token;
use crate::transaction::retry_policy::{AttemptError, Policy, RetryState};

impl<D: Driver> ConnectionCore<D> {
    /// Runs a statement within the limits of the policy, so that a leader change causes a delay but
    /// no error. Writes take effect exactly once.
    pub(crate) async fn run_repeatedly(
        &mut self,
        sql: &str,
        params: &EncodedParams,
        policy: &Policy,
    ) -> Result<StatementResult> {
        match self.internal_plan(sql, params.clone())?.effect() {
            Effect::Read => self.repeat_read(sql, params, policy).await,
            _ => self.write_once(sql, params, policy).await,
        }
    }

    async fn repeat_read(
        &mut self,
        sql: &str,
        params: &EncodedParams,
        policy: &Policy,
    ) -> Result<StatementResult> {
        let mut retries = RetryState::new(policy, clock::now(), fastrand::u64(..));
        self.limit = Some(retries.deadline());
        let core = DeadlineGuard(self);
        loop {
            let error = match core.0.plan_and_run(sql, params).await {
                Err(error) => error,
                result => return result,
            };
            let Some(pause) = retries.after(AttemptError::of(&error), clock::now()) else {
                return Err(error);
            };
            tracing::debug!(target: "dqlite", %error, "repeating a statement");
            D::sleep(pause).await;
        }
    }

    /// Runs a statement in a transaction with a token.
    async fn write_once(
        &mut self,
        sql: &str,
        params: &EncodedParams,
        policy: &Policy,
    ) -> Result<StatementResult> {
        let token = Token::random();
        let mut attempts = TransactionAttempts::new(policy, Some(&token))?;
        let mut core = self.with_deadline(&attempts);
        loop {
            if let Some(result) = core.begin_attempt(&mut attempts).await? {
                return Ok(result);
            }
            core.rolls_back_if_dropped = true;
            let result = core.plan_and_run(sql, params).await;
            if let Some(result) = core.end_attempt(&mut attempts, result).await {
                return result;
            }
        }
    }

    async fn plan_and_run(&mut self, sql: &str, params: &EncodedParams) -> Result<StatementResult> {
        let plan = self.plan(sql, params.clone())?;
        self.run(plan).await
    }
}
