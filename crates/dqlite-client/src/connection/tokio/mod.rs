//! Async connections with tokio.

use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::address::Address;
use crate::config::Config;
use crate::connection::shared::driver::Driver;
use crate::connection::shared::{
    ConnectHook, ConnectionCore, ConnectionHandle, PreparedConnection,
};
use crate::error::{Error, Result};
use crate::leader;
use crate::statement::batch::BatchResult;
use crate::statement::execution::{ExecResult, typed};
use crate::statement::params::Params;
use crate::transaction::batch::{Batch, QueryResult};
use crate::transaction::idempotency_token::Token;
use crate::transaction::retry_policy::Policy;
use crate::transaction_state::Behavior;
use crate::transport::exchange::Exchange;
use crate::transport::tokio::TokioLink;
use crate::types::from_row::FromRow;
use crate::types::row::Row;
use crate::types::value::FromValue;

mod generic_client;
mod rows;
#[cfg(feature = "stream")]
mod stream;
mod transaction;

pub use generic_client::GenericClient;
pub(crate) use generic_client::{generic_client, sealed};
pub use rows::Rows;
#[cfg(feature = "stream")]
pub use stream::RowStream;
pub use transaction::Transaction;
pub(crate) use transaction::run_transaction;

/// The future of a transaction function: `Box::pin(async { .. })`.
pub type TransactionFuture<'t, T, E = Error> =
    Pin<Box<dyn Future<Output = Result<T, E>> + Send + 't>>;

/// Finds the leader and opens the configured database, within `connect_timeout`.
///
/// No statement was executed, whatever the error. The search runs in tasks that end with this
/// future.
pub async fn connect(config: &Config) -> Result<Connection> {
    Ok(Connection {
        core: ConnectionCore::open(config, None).await?,
    })
}

/// Like [`connect`], and runs a function on each new session: now, and whenever the connection
/// [reconnects](Connection::reconnect), also by itself in
/// [`with_transaction`](Connection::with_transaction). So PRAGMAs and temporary tables hold on all
/// of them.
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
    let hook = Arc::new(ConnectFunction(on_connect));
    Ok(Connection {
        core: ConnectionCore::open(config, Some(hook)).await?,
    })
}

/// A function that prepares new sessions.
pub(crate) struct ConnectFunction<F>(pub(crate) F);

impl<F> ConnectHook<TokioLink> for ConnectFunction<F>
where
    F: for<'c> Fn(&'c mut Connection) -> TransactionFuture<'c, ()> + Send + Sync,
{
    fn prepare(&self, core: ConnectionCore<TokioLink>) -> PreparedConnection<'_, TokioLink> {
        Box::pin(async move {
            let mut connection = Connection { core };
            (self.0)(&mut connection).await?;
            Ok(connection.core)
        })
    }
}

/// A connection to one database on the leader.
///
/// The session ends when the node stops leading or the network fails. Then
/// [`is_lost`](Self::is_lost) returns true, and [`reconnect`](Self::reconnect) makes the connection
/// usable again.
///
/// # Deadlines and cancellation
///
/// Every call ends at its deadline: the configured `timeout`, or the time set with
/// [`within`](Self::within). Dropping the future cancels the call. In both cases nodes of this
/// project end the statement; on other servers it continues to run. At a deadline our nodes get 200
/// ms to report the outcome, which the error contains. The rest of the reply is read before the
/// next call. An open transaction in which a write was cancelled can only be rolled back.
///
/// # Prepared statements
///
/// A statement is prepared when its text is used for the second time. The session keeps the 64 most
/// recently used ones. Queries with `*` are never kept, because the engine reports the old columns
/// once after a schema change.
#[derive(Debug)]
pub struct Connection {
    core: ConnectionCore<TokioLink>,
}

impl Connection {
    /// Runs one statement and returns the number of changed rows. Result rows are discarded.
    ///
    /// A wrong number of parameters, or more than one statement, is an error of kind Usage; nothing
    /// is sent. After an error, [`Error::outcome`](crate::Error::outcome) tells whether the
    /// statement may have taken effect.
    ///
    /// ```no_run
    /// # use dqlite_client::{Connection, Result};
    /// # async fn example(connection: &mut Connection) -> Result<()> {
    /// let done = connection.execute("INSERT INTO t (name) VALUES (?)", ("one",)).await?;
    /// println!("row {:?}", done.last_insert_id);
    /// # Ok(()) }
    /// ```
    pub fn execute(
        &mut self,
        sql: &str,
        params: impl Params,
    ) -> impl Future<Output = Result<ExecResult>> + Send {
        // The parameters are encoded here, so they need not be `Send`.
        let plan = self.core.plan(sql, params);
        async move { Ok(self.core.run(plan?).await?.done) }
    }

    /// Runs one statement and returns its rows.
    pub fn query(
        &mut self,
        sql: &str,
        params: impl Params,
    ) -> impl Future<Output = Result<Vec<Row>>> + Send {
        let plan = self.core.plan(sql, params);
        async move { Ok(self.core.run(plan?).await?.rows) }
    }

    /// Runs one statement and returns its first row, or `None`.
    pub fn query_opt(
        &mut self,
        sql: &str,
        params: impl Params,
    ) -> impl Future<Output = Result<Option<Row>>> + Send {
        let plan = self.core.plan(sql, params);
        async move { Ok(self.core.run(plan?).await?.first_row()) }
    }

    /// Runs one statement and returns its first row. Without a row it returns an error of kind
    /// `NoRows`.
    pub fn query_one(
        &mut self,
        sql: &str,
        params: impl Params,
    ) -> impl Future<Output = Result<Row>> + Send {
        let plan = self.core.plan(sql, params);
        async move { self.core.run(plan?).await?.only_row() }
    }

    /// Runs one statement and returns its rows as values of a type.
    ///
    /// ```no_run
    /// # use dqlite_client::{Connection, Result};
    /// # async fn example(connection: &mut Connection) -> Result<()> {
    /// let people: Vec<(i64, String)> = connection.query_as("SELECT id, name FROM t", ()).await?;
    /// # Ok(()) }
    /// ```
    pub fn query_as<T: FromRow>(
        &mut self,
        sql: &str,
        params: impl Params,
    ) -> impl Future<Output = Result<Vec<T>>> + Send {
        let plan = self.core.plan(sql, params);
        async move { typed(&self.core.run(plan?).await?.rows) }
    }

    /// Runs one statement and returns its first row as a value of a type. Without a row it returns
    /// an error of kind `NoRows`.
    pub fn query_one_as<T: FromRow>(
        &mut self,
        sql: &str,
        params: impl Params,
    ) -> impl Future<Output = Result<T>> + Send {
        let plan = self.core.plan(sql, params);
        async move { T::from_row(&self.core.run(plan?).await?.only_row()?) }
    }

    /// Runs one statement and returns its first row as a value of a type, or `None`.
    pub fn query_opt_as<T: FromRow>(
        &mut self,
        sql: &str,
        params: impl Params,
    ) -> impl Future<Output = Result<Option<T>>> + Send {
        let plan = self.core.plan(sql, params);
        async move {
            let row = self.core.run(plan?).await?.first_row();
            row.as_ref().map(T::from_row).transpose()
        }
    }

    /// Runs one statement and returns the first column of its first row. Without a row it returns
    /// an error of kind `NoRows`.
    pub fn query_scalar<T: FromValue>(
        &mut self,
        sql: &str,
        params: impl Params,
    ) -> impl Future<Output = Result<T>> + Send {
        let plan = self.core.plan(sql, params);
        async move { self.core.run(plan?).await?.only_row()?.get(0) }
    }

    /// Runs one statement and returns its rows as they arrive; see [`Rows`].
    pub fn query_stream(
        &mut self,
        sql: &str,
        params: impl Params,
    ) -> impl Future<Output = Result<Rows<'_>>> + Send {
        let plan = self
            .core
            .plan(sql, params)
            .map(crate::statement::execution::Plan::into_owned);
        async move { Rows::start(&mut self.core, plan?).await }
    }

    /// Runs a read that sees every write acknowledged before the call, even if the leader has
    /// changed.
    ///
    /// A normal query reads the leader's memory. A leader that has been replaced but does not know
    /// it yet may return slightly old data. This function excludes that. It costs one round of
    /// replication; see [`Consistency::Linearizable`](crate::Consistency::Linearizable).
    pub fn query_linearizable(
        &mut self,
        sql: &str,
        params: impl Params,
    ) -> impl Future<Output = Result<Vec<Row>>> + Send {
        let plan = self.core.plan_read(sql, params);
        async move { self.core.query_linearizable(&plan?).await }
    }

    /// Runs one INSERT, REPLACE, UPDATE or DELETE with many parameter sets, in a transaction of its
    /// own: all of them take effect, or none.
    ///
    /// Up to 512 executions are sent ahead. After an error [`Error::index`](crate::Error::index) is
    /// the index of the failed set. Nothing has taken effect unless the outcome is Unknown; then
    /// the message explains why.
    ///
    /// ```no_run
    /// # use dqlite_client::{Connection, Result};
    /// # async fn example(connection: &mut Connection) -> Result<()> {
    /// let sets = (0..1000).map(|n| (n, format!("row {n}")));
    /// connection.execute_many("INSERT INTO t VALUES (?, ?)", sets).await?;
    /// # Ok(()) }
    /// ```
    pub async fn execute_many<I>(&mut self, sql: &str, sets: I) -> Result<BatchResult>
    where
        I: IntoIterator<Item: Params, IntoIter: Send>,
    {
        self.core.execute_many(sql, sets.into_iter()).await
    }

    /// Runs a transaction whose statements are known in advance, and returns the result of each:
    /// all of them take effect, or none.
    ///
    /// Our nodes get all statements at once, so that this takes one round trip, and commit them
    /// together with the writes of other clients. After an error,
    /// [`Error::index`](crate::Error::index) is the index of the failed statement, and the outcome
    /// is that of a single write.
    ///
    /// ```no_run
    /// # use dqlite_client::{Batch, Connection, Result};
    /// # async fn example(connection: &mut Connection) -> Result<()> {
    /// let batch = Batch::new()
    ///     .statement("INSERT INTO orders (customer) VALUES (?)", ("Ada",))?
    ///     .statement("INSERT INTO lines VALUES (last_insert_rowid(), ?)", ("tea",))?;
    /// let results = connection.run_batch(&batch).await?;
    /// println!("order {:?}", results[0].last_insert_id);
    /// # Ok(()) }
    /// ```
    pub async fn run_batch(&mut self, batch: &Batch) -> Result<Vec<QueryResult>> {
        self.core.run_batch(batch).await
    }

    /// Runs the statements of a script one by one. If one fails, the earlier ones stay in effect;
    /// use [`Transaction::execute_batch`] to avoid that. [`Error::index`](crate::Error::index) is
    /// the index of the failed statement.
    pub async fn execute_batch(&mut self, script: &str) -> Result<()> {
        self.core.execute_batch(script).await
    }

    /// Begins a transaction that holds the write lock from the start.
    pub async fn transaction(&mut self) -> Result<Transaction<'_>> {
        self.transaction_with(Behavior::Immediate).await
    }

    /// Begins a transaction with this locking behavior.
    pub async fn transaction_with(&mut self, behavior: Behavior) -> Result<Transaction<'_>> {
        Transaction::begin(ConnectionHandle::Borrowed(&mut self.core), behavior).await
    }

    /// Runs a function in a transaction and commits it. Repeats it if that is safe: nothing was
    /// sent, another node leads, or the database was locked.
    ///
    /// The function may run several times, so it should change only the database. If it returns an
    /// error, the transaction is rolled back and the error is returned. An error of kind
    /// `CommitUnknown` means that the COMMIT got no reply;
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
        let transaction = Transaction::of(ConnectionHandle::Borrowed(&mut self.core));
        run_transaction(transaction, policy, token, run).await
    }

    /// Returns how old the answer to the next read may be: writes that were committed earlier are
    /// in it. `None` if the node does not know it, because it has lost the leader.
    pub async fn staleness(&mut self) -> Result<Option<Duration>> {
        self.core.staleness().await
    }

    /// Removes tokens that are older than `older_than`. Returns their number.
    pub async fn forget_tokens(&mut self, older_than: Duration) -> Result<u64> {
        self.core.forget_tokens(older_than).await
    }

    /// Sets the time limit of the next call.
    ///
    /// ```no_run
    /// # use std::time::Duration;
    /// # use dqlite_client::{Connection, Result};
    /// # async fn example(connection: &mut Connection) -> Result<()> {
    /// let rows = connection.within(Duration::from_secs(1)).query("SELECT * FROM t", ()).await?;
    /// # Ok(()) }
    /// ```
    pub const fn within(&mut self, time: Duration) -> &mut Self {
        self.core.within(time);
        self
    }

    /// Returns true if the session has ended. Call [`reconnect`](Self::reconnect) to continue.
    pub fn is_lost(&self) -> bool {
        self.core.is_lost()
    }

    /// Finds the leader again and starts a new session. An open transaction is lost.
    pub async fn reconnect(&mut self) -> Result<()> {
        self.core.reconnect().await
    }

    /// The address of the server.
    pub fn address(&self) -> &str {
        self.core.driver.address().as_str()
    }
}

/// Functions for connection pools.
impl Connection {
    pub(crate) const fn new(core: ConnectionCore<TokioLink>) -> Self {
        Self { core }
    }

    /// Returns true if the connection is open, idle and without a transaction. Sends nothing.
    pub(crate) fn is_fresh(&self) -> bool {
        self.core.is_fresh() && self.core.driver.is_idle()
    }

    /// Rolls back and discards what an earlier user left. After an error the connection must be
    /// closed.
    pub(crate) async fn reset(&mut self, deadline: Instant) -> Result<()> {
        self.core.reset(deadline).await
    }

    /// Checks that the server answers. After an error the connection must be closed.
    pub(crate) async fn check(&mut self, deadline: Instant) -> Result<()> {
        self.core.check(deadline).await
    }

    pub(crate) const fn core(&self) -> &ConnectionCore<TokioLink> {
        &self.core
    }

    pub(crate) const fn core_mut(&mut self) -> &mut ConnectionCore<TokioLink> {
        &mut self.core
    }

    /// The address of the server.
    pub(crate) const fn server(&self) -> &Address {
        self.core.driver.address()
    }
}

impl Driver for TokioLink {
    async fn dial(config: &Config, deadline: Instant) -> Result<Self> {
        leader::tokio::dial(config, deadline).await
    }

    fn session(&self) -> &dqlite_proto::Session {
        self.session()
    }

    fn session_mut(&mut self) -> &mut dqlite_proto::Session {
        self.session_mut()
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

    async fn sleep(time: Duration) {
        tokio::time::sleep(time).await;
    }
}
