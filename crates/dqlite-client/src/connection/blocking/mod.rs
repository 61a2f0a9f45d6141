//! Blocking connections: what differs from the asynchronous [mode](crate::mode).

#[path = "../api/mod.rs"]
mod api;
mod generic_client;

use std::future::ready;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::address::Address;
use crate::config::Config;
use crate::connection::shared::driver::Driver;
use crate::connection::shared::{ConnectHook, ConnectionCore};
use crate::error::{Error, Result};
use crate::function::Functions;
use crate::leader;
use crate::mode::blocking::{self as mode, Link, complete};
use crate::transaction::idempotency_token::Token;
use crate::transaction::retry_policy::Policy;
use crate::transport::exchange::Exchange;
use crate::transport::nonblocking::{self, never};
use crate::types::row::Row;

pub use api::{ChangeFeed, Connection, Rows, Transaction, Watch};
pub use generic_client::GenericClient;
pub(crate) use generic_client::{generic_client, sealed};

impl Connection {
    /// Finds the leader and opens the configured database, within `connect_timeout`.
    ///
    /// No statement was executed, whatever the error.
    pub fn open(config: &Config) -> Result<Self> {
        let core = complete(ConnectionCore::open(config, None))?;
        Ok(Self { core })
    }

    /// Like [`open`](Self::open), and runs a function on each new session: now, and whenever the
    /// connection reconnects. So its temporary tables and attached databases exist on all of them.
    ///
    /// The function shares `connect_timeout`. If it returns an error, the session is closed and the
    /// caller gets the error.
    ///
    /// ```no_run
    /// # use dqlite_client::{Config, Result, blocking::Connection};
    /// # fn example(config: &Config) -> Result<()> {
    /// let connection = Connection::open_with(config, |connection| {
    ///     connection.execute("PRAGMA foreign_keys = OFF", ()).map(drop)
    /// })?;
    /// # Ok(()) }
    /// ```
    pub fn open_with<F>(config: &Config, on_connect: F) -> Result<Self>
    where
        F: Fn(&mut Self) -> Result<()> + Send + Sync + 'static,
    {
        let core = complete(ConnectionCore::open(config, Some(connect_hook(on_connect))))?;
        Ok(Self { core })
    }

    /// Runs a function in a transaction and commits it. Repeats it if that is safe: nothing was
    /// sent, the leader changed, or the database was locked.
    ///
    /// The function may run several times, so it should change only the database. If it returns an
    /// error, the transaction is rolled back and the error is returned. An error of kind
    /// `CommitUnknown` means that the COMMIT got no reply, and that no leader can tell its outcome;
    /// [`with_transaction_once`](Self::with_transaction_once) resolves this case. The limits are
    /// those of [`Policy::default`].
    ///
    /// ```no_run
    /// # use dqlite_client::{blocking::Connection, Result};
    /// # fn example(connection: &mut Connection) -> Result<()> {
    /// let left: i64 = connection.with_transaction(|tx| {
    ///     tx.execute("UPDATE stock SET n = n - 1 WHERE id = ?", (7,))?;
    ///     tx.query_one("SELECT n FROM stock WHERE id = ?", (7,))?.get(0)
    /// })?;
    /// # Ok(()) }
    /// ```
    pub fn with_transaction<T, E: From<Error>>(
        &mut self,
        run: impl FnMut(&mut Transaction<'_>) -> Result<T, E>,
    ) -> Result<T, E> {
        self.with_transaction_as(&Policy::default(), None, run)
    }

    /// Like [`with_transaction`](Self::with_transaction), but exactly once. The token is stored in
    /// the same transaction, so that an unanswered COMMIT can be checked. See
    /// [`token`](crate::token) for how long tokens are kept.
    ///
    /// An error of kind `AlreadyApplied` means that an earlier call with this token took effect.
    pub fn with_transaction_once<T, E: From<Error>>(
        &mut self,
        token: &Token,
        run: impl FnMut(&mut Transaction<'_>) -> Result<T, E>,
    ) -> Result<T, E> {
        self.with_transaction_as(&Policy::default(), Some(token), run)
    }

    /// Like [`with_transaction`](Self::with_transaction), with a retry policy and an optional
    /// token.
    pub fn with_transaction_as<T, E: From<Error>>(
        &mut self,
        policy: &Policy,
        token: Option<&Token>,
        mut run: impl FnMut(&mut Transaction<'_>) -> Result<T, E>,
    ) -> Result<T, E> {
        let attempts = Transaction::repeat(self.handle(), policy, token, |tx| ready(run(tx)));
        complete(attempts)
    }
}

/// Wraps a function that prepares new sessions.
pub(crate) fn connect_hook<F>(function: F) -> Arc<dyn ConnectHook<Link>>
where
    F: Fn(&mut Connection) -> Result<()> + Send + Sync + 'static,
{
    let function = move |connection: &mut Connection| ready(function(connection));
    Arc::new(api::ConnectFunction(function))
}

impl Iterator for Rows<'_> {
    type Item = Result<Row>;

    #[inline]
    fn next(&mut self) -> Option<Result<Row>> {
        let ready = self.take_ready().map(Ok);
        ready.or_else(|| complete(self.next_row()).transpose())
    }
}

impl Driver for Link {
    async fn dial(config: &Config, deadline: Instant) -> Result<Self> {
        leader::blocking::dial(config, deadline, &mut never)
    }

    fn session(&self) -> &dqlite_proto::Session {
        self.session()
    }

    fn session_mut(&mut self) -> &mut dqlite_proto::Session {
        self.session_mut()
    }

    fn use_functions(&mut self, functions: Arc<Functions>) {
        self.use_functions(functions);
    }

    fn address(&self) -> &Address {
        self.address()
    }

    async fn ready(&mut self, deadline: Instant) -> Result<()> {
        nonblocking::ready(self, deadline, &mut never)
    }

    async fn run<X>(&mut self, exchange: &mut X, deadline: Instant) -> Result<X::Output>
    where
        X: Exchange<Output: Send> + Send,
    {
        nonblocking::run(self, exchange, deadline, &mut never)
    }

    fn is_idle(&self) -> bool {
        nonblocking::is_idle(self)
    }

    fn abandon(&mut self) {
        nonblocking::abandon(self);
    }

    fn flush(&mut self) {
        // The next call reports an error.
        let _ = Self::flush(self);
    }

    async fn sleep(time: Duration) {
        std::thread::sleep(time);
    }
}
