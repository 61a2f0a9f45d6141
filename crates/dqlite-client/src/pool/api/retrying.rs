//! Single statements of a pool, repeated when that is safe.

use super::mode::{Link, complete, example, output};
use super::{Guard, Pool};
use crate::clock;
use crate::connection::shared::driver::Driver as _;
use crate::error::Result;
use crate::statement::execution::StatementResult;
use crate::statement::methods::statement_methods;
use crate::statement::params::{EncodedParams, Params};
use crate::transaction::retry_policy::{AttemptError, Policy, RetryState};

/// Runs single statements of a [`Pool`] with retries. Created by [`Pool::retrying`].
///
/// A connection follows a failover by itself. This also covers a locked database, an upstream
/// leader, and a connection that breaks while its leader stays.
///
/// Reads are repeated after a lost connection, a leader change or a locked database. Writes, also
/// those with `RETURNING`, run in a transaction with a random [`Token`](crate::Token), which makes
/// each of them take effect exactly once. This costs four round trips instead of one.
///
#[doc = example! {
    tokio:
    /// let count: i64 = pool.retrying().query_scalar("SELECT count(*) FROM t", ()).await?;
    /// pool.retrying().execute("INSERT INTO t (name) VALUES (?)", ("one",)).await?;
    blocking:
    /// let count: i64 = pool.retrying().query_scalar("SELECT count(*) FROM t", ())?;
    /// pool.retrying().execute("INSERT INTO t (name) VALUES (?)", ("one",))?;
}]
#[derive(Clone, Debug)]
pub struct RetryingPool<'p> {
    pool: &'p Pool,
    policy: Policy,
}

impl Pool {
    /// Runs single statements with retries; see [`RetryingPool`].
    pub fn retrying(&self) -> RetryingPool<'_> {
        RetryingPool {
            pool: self,
            policy: Policy::default(),
        }
    }
}

impl RetryingPool<'_> {
    /// Sets the number of attempts and their timeout.
    #[must_use]
    pub const fn with_policy(mut self, policy: Policy) -> Self {
        self.policy = policy;
        self
    }

    statement_methods!(pub,);

    #[expect(clippy::unused_self, reason = "`statement_methods` calls it")]
    fn plan<'s>(&self, sql: &'s str, params: impl Params) -> Result<(&'s str, EncodedParams)> {
        Ok((sql, EncodedParams::of(sql, params)?))
    }

    async fn run(self, (sql, params): (&str, EncodedParams)) -> Result<StatementResult> {
        // Boxed, because a search for the leader makes the future large.
        Box::pin(async move {
            let mut retries = RetryState::new(&self.policy, clock::now(), fastrand::u64(..));
            let mut connection = self.connection(&mut retries).await?;
            let time_left = retries.deadline().saturating_duration_since(clock::now());
            let policy = self.policy.with_timeout(time_left);
            connection.core.run_repeatedly(sql, &params, &policy).await
        })
        .await
    }

    async fn connection(&self, retries: &mut RetryState) -> Result<Guard> {
        loop {
            let time_left = retries.deadline().saturating_duration_since(clock::now());
            let timeout = time_left.min(self.pool.acquire_timeout());
            let error = match self.pool.acquire_within(timeout).await {
                Err(error) => error,
                connection => return connection,
            };
            let pause = retries.after(AttemptError::of(&error), clock::now());
            Link::sleep(pause.ok_or(error)?).await;
        }
    }
}
