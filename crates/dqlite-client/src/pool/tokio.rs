//! Pools with tokio: what differs from the blocking [mode](crate::mode).

#[expect(clippy::duplicate_mod, reason = "each mode compiles it")]
#[path = "api/mod.rs"]
mod api;

use std::future::poll_fn;
use std::task::{Poll, Waker};
use std::time::Instant;

use tokio::time::timeout_at;

use crate::connection::tokio::{
    ChangeFeed, Connection, Transaction, Watch, connect_hook, generic_client,
};
use crate::error::{Error, Result};
use crate::mode::tokio::{self as mode, TransactionFuture, complete, output};
use crate::statement::many::BatchResult;
use crate::statement::methods::statement_methods;
use crate::statement::params::{EncodedParams, Params};
use crate::transaction::idempotency_token::Token;
use crate::transaction::retry_policy::Policy;

pub use api::{Guard, Pool, RetryingPool};

impl Pool {
    /// Runs a function on each new session of the pool, for example to set PRAGMAs; see
    /// [`connect_with`](crate::connect_with). Call this once, before the first use of the pool;
    /// later calls have no effect.
    ///
    /// ```no_run
    /// # use dqlite_client::{Config, Pool, Result, pool::Options};
    /// # fn example(config: &Config) -> Result<()> {
    /// let pool = Pool::new(config, Options::default())?.on_connect(|connection| Box::pin(async {
    ///     connection.execute("PRAGMA foreign_keys = OFF", ()).await.map(drop)
    /// }));
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn on_connect<F>(self, hook: F) -> Self
    where
        F: for<'c> Fn(&'c mut Connection) -> TransactionFuture<'c, ()> + Send + Sync + 'static,
    {
        self.0.core.set_connect_hook(connect_hook(hook));
        self
    }

    /// Like [`Connection::execute_many`], on any connection.
    pub async fn execute_many<I>(&self, sql: &str, sets: I) -> Result<BatchResult>
    where
        I: IntoIterator<Item: Params, IntoIter: Send> + Send,
    {
        self.get().await?.execute_many(sql, sets).await
    }

    /// Like [`Connection::with_transaction`], on any connection.
    pub async fn with_transaction<'env, T, E: From<Error>>(
        &'env self,
        run: impl for<'t> FnMut(&'t mut Transaction<'env>) -> TransactionFuture<'t, T, E>,
    ) -> Result<T, E> {
        self.with_transaction_as(&Policy::default(), None, run)
            .await
    }

    /// Like [`Connection::with_transaction_once`], on any connection.
    pub async fn with_transaction_once<'env, T, E: From<Error>>(
        &'env self,
        token: &Token,
        run: impl for<'t> FnMut(&'t mut Transaction<'env>) -> TransactionFuture<'t, T, E>,
    ) -> Result<T, E> {
        self.with_transaction_as(&Policy::default(), Some(token), run)
            .await
    }

    /// Like [`Connection::with_transaction_as`], on any connection.
    pub async fn with_transaction_as<'env, T, E: From<Error>>(
        &'env self,
        policy: &Policy,
        token: Option<&Token>,
        run: impl for<'t> FnMut(&'t mut Transaction<'env>) -> TransactionFuture<'t, T, E>,
    ) -> Result<T, E> {
        Transaction::repeat(self.handle().await?, policy, token, run).await
    }

    /// Encodes the parameters before the wait for a connection, so that they need not be `Send`.
    #[expect(clippy::unused_self, reason = "`statement_methods` calls it")]
    fn plan<'s>(&self, sql: &'s str, params: impl Params) -> Result<(&'s str, EncodedParams)> {
        Ok((sql, EncodedParams::of(sql, params)?))
    }
}

generic_client!(Guard, Connection);

/// Polls each time this task is woken. Returns `None` after the deadline.
async fn wait<T>(deadline: Instant, mut poll: impl FnMut(&Waker) -> Poll<T>) -> Option<T> {
    let result = poll_fn(|context| poll(context.waker()));
    timeout_at(deadline.into(), result).await.ok()
}
