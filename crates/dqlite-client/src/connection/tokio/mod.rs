//! Connections with tokio: what differs from the blocking [mode](crate::mode).

#[expect(clippy::duplicate_mod, reason = "each mode compiles it")]
#[path = "../api/mod.rs"]
mod api;
mod generic_client;
#[cfg(feature = "stream")]
mod stream;

use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::address::Address;
use crate::config::Config;
use crate::connection::shared::driver::Driver;
use crate::connection::shared::{ConnectHook, ConnectionCore};
use crate::error::{Error, Result};
use crate::function::Functions;
use crate::leader;
use crate::mode::tokio::{self as mode, Link, TransactionFuture};
use crate::transaction::idempotency_token::Token;
use crate::transaction::retry_policy::Policy;
use crate::transport::exchange::Exchange;
use crate::types::row::Row;

pub use api::{ChangeFeed, Connection, Rows, Transaction, Watch};
pub use generic_client::GenericClient;
pub(crate) use generic_client::{generic_client, sealed};
#[cfg(feature = "stream")]
pub use stream::{RowStream, WatchStream};

/// Finds the leader and opens the configured database, within `connect_timeout`.
///
/// No statement was executed, whatever the error. The search runs in tasks that end with this
/// future.
pub async fn connect(config: &Config) -> Result<Connection> {
    let core = ConnectionCore::open(config, None).await?;
    Ok(Connection { core })
}

/// Like [`connect`], and runs a function on each new session: now, and whenever the connection
/// reconnects. So its temporary tables and attached databases exist on all of them.
///
/// The function shares `connect_timeout`. If it returns an error, the session is closed and the
/// caller gets the error.
///
/// ```no_run
/// # use dqlite_client::{Config, Result, connect_with};
/// # async fn example(config: &Config) -> Result<()> {
/// let mut connection = connect_with(config, |connection| Box::pin(async {
///     connection.execute("PRAGMA foreign_keys = OFF", ()).await.map(drop)
/// })).await?;
/// # Ok(()) }
/// ```
pub async fn connect_with<F>(config: &Config, on_connect: F) -> Result<Connection>
where
    F: for<'c> Fn(&'c mut Connection) -> TransactionFuture<'c, ()> + Send + Sync + 'static,
{
    let core = ConnectionCore::open(config, Some(connect_hook(on_connect))).await?;
    Ok(Connection { core })
}

/// Wraps a function that prepares new sessions.
pub(crate) fn connect_hook<F>(function: F) -> Arc<dyn ConnectHook<Link>>
where
    F: for<'c> Fn(&'c mut Connection) -> TransactionFuture<'c, ()> + Send + Sync + 'static,
{
    Arc::new(api::ConnectFunction(function))
}

impl Connection {
    /// Lets a notification end the running call as its timeout would. The caller then learns the
    /// outcome, which a dropped future loses.
    #[doc(hidden)]
    pub fn set_early_deadline(&mut self, signal: Option<Arc<tokio::sync::Notify>>) {
        self.core.driver.set_early_deadline(signal);
    }

    /// Sets the `connect_timeout` of later sessions.
    #[doc(hidden)]
    pub const fn set_connect_timeout(&mut self, timeout: Duration) {
        self.core.config.connect_timeout = timeout;
    }

    /// Replaces a lost session now, as the next statement would. A transaction is lost.
    #[doc(hidden)]
    pub async fn resume(&mut self) -> Result<()> {
        self.core.resume().await
    }

    /// Closes the session as if it were lost. The next one inherits its settings.
    #[doc(hidden)]
    pub fn end_session(&mut self) {
        self.core.driver.session_mut().lose();
        self.core.driver.close_stream();
    }

    /// Returns true if a transaction is open that was begun with SQL.
    #[doc(hidden)]
    pub fn has_sql_transaction(&self) -> bool {
        self.core.has_sql_transaction()
    }

    /// How long a call has waited for this session after the loss of the one before.
    #[doc(hidden)]
    pub const fn last_gap(&self) -> Duration {
        self.core.last_gap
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
    /// # use dqlite_client::{Connection, Result};
    /// # async fn example(connection: &mut Connection) -> Result<()> {
    /// let left: i64 = connection
    ///     .with_transaction(|tx| Box::pin(async {
    ///         tx.execute("UPDATE stock SET n = n - 1 WHERE id = ?", (7,)).await?;
    ///         tx.query_one("SELECT n FROM stock WHERE id = ?", (7,)).await?.get(0)
    ///     }))
    ///     .await?;
    /// # Ok(()) }
    /// ```
    pub async fn with_transaction<'env, T, E: From<Error>>(
        &'env mut self,
        run: impl for<'t> FnMut(&'t mut Transaction<'env>) -> TransactionFuture<'t, T, E>,
    ) -> Result<T, E> {
        self.with_transaction_as(&Policy::default(), None, run)
            .await
    }

    /// Like [`with_transaction`](Self::with_transaction), but exactly once. The token is stored in
    /// the same transaction, so that an unanswered COMMIT can be checked. See
    /// [`token`](crate::token) for how long tokens are kept.
    ///
    /// An error of kind `AlreadyApplied` means that an earlier call with this token took effect.
    ///
    /// ```no_run
    /// # use dqlite_client::Token;
    /// # use dqlite_client::{Connection, Result};
    /// # async fn example(connection: &mut Connection) -> Result<()> {
    /// connection
    ///     .with_transaction_once(&Token::from("order 4711"), |tx| Box::pin(async {
    ///         tx.execute("UPDATE stock SET n = n - 1 WHERE id = ?", (7,)).await
    ///     }))
    ///     .await?;
    /// # Ok(()) }
    /// ```
    pub async fn with_transaction_once<'env, T, E: From<Error>>(
        &'env mut self,
        token: &Token,
        run: impl for<'t> FnMut(&'t mut Transaction<'env>) -> TransactionFuture<'t, T, E>,
    ) -> Result<T, E> {
        self.with_transaction_as(&Policy::default(), Some(token), run)
            .await
    }

    /// Like [`with_transaction`](Self::with_transaction), with a retry policy and an optional
    /// token.
    pub async fn with_transaction_as<'env, T, E: From<Error>>(
        &'env mut self,
        policy: &Policy,
        token: Option<&Token>,
        run: impl for<'t> FnMut(&'t mut Transaction<'env>) -> TransactionFuture<'t, T, E>,
    ) -> Result<T, E> {
        Transaction::repeat(self.handle(), policy, token, run).await
    }
}

impl Rows<'_> {
    /// Returns the next row; `None` after the last one and after an error. Dropping this future
    /// ends the query.
    pub async fn next(&mut self) -> Result<Option<Row>> {
        self.next_row().await
    }
}

impl Driver for Link {
    async fn dial(config: &Config, deadline: Instant) -> Result<Self> {
        leader::tokio::dial(config, deadline).await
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
        self.ready(deadline).await
    }

    async fn run<X>(&mut self, exchange: &mut X, deadline: Instant) -> Result<X::Output>
    where
        X: Exchange<Output: Send> + Send,
    {
        self.run(exchange, deadline).await
    }

    fn is_idle(&self) -> bool {
        self.is_idle()
    }

    fn abandon(&mut self) {
        self.abandon();
    }

    fn flush(&mut self) {
        self.flush();
    }

    async fn ended_early(&self) {
        self.ended_early().await;
    }

    fn take_early_deadline(&mut self, former: &mut Self) {
        self.set_early_deadline(former.early_deadline.take());
    }

    async fn sleep(time: Duration) {
        tokio::time::sleep(time).await;
    }
}
