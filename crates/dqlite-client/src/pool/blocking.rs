//! Blocking pools: what differs from the asynchronous [mode](crate::mode).

#[path = "api/mod.rs"]
mod api;

use std::task::{Poll, Waker};
use std::thread::park_timeout;
use std::time::Instant;

use crate::connection::blocking::{
    ChangeFeed, Connection, Transaction, Watch, connect_hook, generic_client,
};
use crate::discovery::cache::single_flight::Unpark;
use crate::error::{Error, Result};
use crate::mode::blocking::{self as mode, complete, output};
use crate::statement::many::BatchResult;
use crate::statement::methods::statement_methods;
use crate::statement::params::Params;
use crate::transaction::idempotency_token::Token;

pub use api::{Guard, Pool, RetryingPool};

impl Pool {
    /// Runs a function on each new session of the pool, for example to set PRAGMAs; see
    /// [`Connection::open_with`]. Call this once, before the first use of the pool; later calls
    /// have no effect.
    ///
    /// ```no_run
    /// # use dqlite_client::{Config, Result, blocking::Pool, pool::Options};
    /// # fn example(config: &Config) -> Result<()> {
    /// let pool = Pool::new(config, Options::default())?.on_connect(|connection| {
    ///     connection.execute("PRAGMA foreign_keys = OFF", ()).map(drop)
    /// });
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn on_connect<F>(self, hook: F) -> Self
    where
        F: Fn(&mut Connection) -> Result<()> + Send + Sync + 'static,
    {
        self.0.core.set_connect_hook(connect_hook(hook));
        self
    }

    /// Like [`Connection::execute_many`], on any connection.
    pub fn execute_many<I>(&self, sql: &str, sets: I) -> Result<BatchResult>
    where
        I: IntoIterator<Item: Params, IntoIter: Send>,
    {
        self.get()?.execute_many(sql, sets)
    }

    /// Like [`Connection::with_transaction`], on any connection.
    pub fn with_transaction<T, E: From<Error>>(
        &self,
        run: impl FnMut(&mut Transaction<'_>) -> Result<T, E>,
    ) -> Result<T, E> {
        self.get()?.with_transaction(run)
    }

    /// Like [`Connection::with_transaction_once`], on any connection.
    pub fn with_transaction_once<T, E: From<Error>>(
        &self,
        token: &Token,
        run: impl FnMut(&mut Transaction<'_>) -> Result<T, E>,
    ) -> Result<T, E> {
        self.get()?.with_transaction_once(token, run)
    }

    /// Leaves the parameters to the connection, which encodes them.
    #[expect(
        clippy::unused_self,
        clippy::unnecessary_wraps,
        reason = "`statement_methods` calls it"
    )]
    const fn plan<'s, P>(&self, sql: &'s str, params: P) -> Result<(&'s str, P)> {
        Ok((sql, params))
    }
}

generic_client!(Guard, Connection);

/// Polls each time this thread is woken. Returns `None` after the deadline.
async fn wait<T>(deadline: Instant, mut poll: impl FnMut(&Waker) -> Poll<T>) -> Option<T> {
    let waker = Unpark::waker();
    loop {
        if let Poll::Ready(answer) = poll(&waker) {
            return Some(answer);
        }
        let left = deadline.saturating_duration_since(Instant::now());
        if left.is_zero() {
            return None;
        }
        park_timeout(left);
    }
}
