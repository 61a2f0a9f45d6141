//! A connection with blocking calls.

use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::address::Address;
use crate::config::Config;
use crate::connection::shared::driver::{Driver, poll_ready};
use crate::connection::shared::{
    ConnectHook, ConnectionCore, ConnectionHandle, PreparedConnection, TransactionAttempts,
};
use crate::error::{Error, Result};
use crate::leader;
use crate::statement::batch::BatchResult;
use crate::statement::execution::{ExecResult, only_row, typed};
use crate::statement::params::Params;
use crate::transaction::batch::{Batch, QueryResult};
use crate::transaction::idempotency_token::Token;
use crate::transaction::retry_policy::Policy;
use crate::transaction_state::Behavior;
use crate::transport::exchange::Exchange;
use crate::transport::nonblocking::{self, Link, never};
use crate::types::from_row::FromRow;
use crate::types::row::Row;
use crate::types::value::FromValue;

mod generic_client;
mod rows;
mod transaction;

pub use generic_client::GenericClient;
pub(crate) use generic_client::{generic_client, sealed};
pub use rows::Rows;
pub use transaction::Transaction;

/// A connection to one database on the leader.
///
/// The session ends when the node stops leading or the network fails. Then
/// [`is_lost`](Self::is_lost) returns true, and [`reconnect`](Self::reconnect) makes the connection
/// usable again.
///
/// # Deadlines
///
/// Every call ends at its deadline: the configured `timeout`, or the time set with
/// [`within`](Self::within). Nodes of this project then end the statement and get 200 ms to report
/// its outcome; on other servers it continues to run. The error contains the outcome. The rest of
/// the reply is read before the next call, and an open transaction can only be rolled back.
///
/// # Prepared statements
///
/// A statement is prepared when its text is used for the second time. The session keeps the 64 most
/// recently used ones. Queries with `*` are never kept, because the engine reports the old columns
/// once after a schema change.
#[derive(Debug)]
pub struct Connection {
    core: ConnectionCore<Link>,
}

impl Connection {
    /// Finds the leader and opens the configured database, within `connect_timeout`.
    ///
    /// No statement was executed, whatever the error.
    pub fn open(config: &Config) -> Result<Self> {
        Ok(Self {
            core: poll_ready(ConnectionCore::open(config, None))?,
        })
    }

    /// Like [`open`](Self::open), and runs a function on each new session: now, and whenever the
    /// connection [reconnects](Self::reconnect), also by itself in
    /// [`with_transaction`](Self::with_transaction). So PRAGMAs and temporary tables hold on all of
    /// them.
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
        let hook = Arc::new(ConnectFunction(on_connect));
        Ok(Self {
            core: poll_ready(ConnectionCore::open(config, Some(hook)))?,
        })
    }

    /// Runs one statement and returns the number of changed rows. Result rows are discarded.
    ///
    /// A wrong number of parameters, or more than one statement, is an error of kind Usage; nothing
    /// is sent. After an error, [`Error::outcome`](crate::Error::outcome) tells whether the
    /// statement may have taken effect.
    pub fn execute(&mut self, sql: &str, params: impl Params) -> Result<ExecResult> {
        let plan = self.core.plan(sql, params)?;
        Ok(poll_ready(self.core.run(plan))?.done)
    }

    /// Runs one statement and returns its rows.
    pub fn query(&mut self, sql: &str, params: impl Params) -> Result<Vec<Row>> {
        let plan = self.core.plan(sql, params)?;
        Ok(poll_ready(self.core.run(plan))?.rows)
    }

    /// Runs one statement and returns its first row, or `None`.
    pub fn query_opt(&mut self, sql: &str, params: impl Params) -> Result<Option<Row>> {
        Ok(self.query(sql, params)?.into_iter().next())
    }

    /// Runs one statement and returns its first row. Without a row it returns an error of kind
    /// `NoRows`.
    pub fn query_one(&mut self, sql: &str, params: impl Params) -> Result<Row> {
        only_row(self.query_opt(sql, params)?)
    }

    /// Runs one statement and returns its rows as values of a type.
    pub fn query_as<T: FromRow>(&mut self, sql: &str, params: impl Params) -> Result<Vec<T>> {
        typed(&self.query(sql, params)?)
    }

    /// Runs one statement and returns its first row as a value of a type. Without a row it returns
    /// an error of kind `NoRows`.
    pub fn query_one_as<T: FromRow>(&mut self, sql: &str, params: impl Params) -> Result<T> {
        T::from_row(&self.query_one(sql, params)?)
    }

    /// Runs one statement and returns its first row as a value of a type, or `None`.
    pub fn query_opt_as<T: FromRow>(
        &mut self,
        sql: &str,
        params: impl Params,
    ) -> Result<Option<T>> {
        let row = self.query_opt(sql, params)?;
        row.as_ref().map(T::from_row).transpose()
    }

    /// Runs one statement and returns the first column of its first row. Without a row it returns
    /// an error of kind `NoRows`.
    pub fn query_scalar<T: FromValue>(&mut self, sql: &str, params: impl Params) -> Result<T> {
        self.query_one(sql, params)?.get(0)
    }

    /// Runs one statement and returns its rows as they arrive; see [`Rows`].
    pub fn query_stream(&mut self, sql: &str, params: impl Params) -> Result<Rows<'_>> {
        let plan = self.core.plan(sql, params)?.into_owned();
        Rows::start(&mut self.core, plan)
    }

    /// Runs a read that sees every write acknowledged before the call, even if the leader has
    /// changed. It costs one round of replication; see [`Consistency::Linearizable`].
    ///
    /// [`Consistency::Linearizable`]: crate::Consistency::Linearizable
    pub fn query_linearizable(&mut self, sql: &str, params: impl Params) -> Result<Vec<Row>> {
        let plan = self.core.plan_read(sql, params)?;
        poll_ready(self.core.query_linearizable(&plan))
    }

    /// Runs one INSERT, REPLACE, UPDATE or DELETE with many parameter sets, in a transaction of its
    /// own: all of them take effect, or none.
    ///
    /// Up to 512 executions are sent ahead. After an error [`Error::index`](crate::Error::index) is
    /// the index of the failed set. Nothing has taken effect unless the outcome is Unknown; then
    /// the message explains why.
    pub fn execute_many<I>(&mut self, sql: &str, sets: I) -> Result<BatchResult>
    where
        I: IntoIterator<Item: Params, IntoIter: Send>,
    {
        poll_ready(self.core.execute_many(sql, sets.into_iter()))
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
    /// # use dqlite_client::{Batch, Result, blocking::Connection};
    /// # fn example(connection: &mut Connection) -> Result<()> {
    /// let batch = Batch::new()
    ///     .statement("INSERT INTO orders (customer) VALUES (?)", ("Ada",))?
    ///     .statement("INSERT INTO lines VALUES (last_insert_rowid(), ?)", ("tea",))?;
    /// println!("order {:?}", connection.run_batch(&batch)?[0].last_insert_id);
    /// # Ok(()) }
    /// ```
    pub fn run_batch(&mut self, batch: &Batch) -> Result<Vec<QueryResult>> {
        poll_ready(self.core.run_batch(batch))
    }

    /// Runs the statements of a script one by one. If one fails, the earlier ones stay in effect;
    /// use [`Transaction::execute_batch`] to avoid that. [`Error::index`](crate::Error::index) is
    /// the index of the failed statement.
    pub fn execute_batch(&mut self, script: &str) -> Result<()> {
        poll_ready(self.core.execute_batch(script))
    }

    /// Begins a transaction that holds the write lock from the start.
    pub fn transaction(&mut self) -> Result<Transaction<'_>> {
        self.transaction_with(Behavior::Immediate)
    }

    /// Begins a transaction with this locking behavior.
    pub fn transaction_with(&mut self, behavior: Behavior) -> Result<Transaction<'_>> {
        Transaction::begin(ConnectionHandle::Borrowed(&mut self.core), behavior)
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
        let mut attempts = TransactionAttempts::new(policy, token)?;
        let mut core = self.core.with_deadline(&attempts);
        loop {
            if let Some(value) = poll_ready(core.begin_attempt(&mut attempts))? {
                return Ok(value);
            }
            let mut transaction = Transaction::of(ConnectionHandle::Borrowed(&mut core));
            let result = run(&mut transaction);
            transaction.detach();
            if let Some(result) = poll_ready(core.end_attempt(&mut attempts, result)) {
                return result;
            }
        }
    }

    /// Returns how old the answer to the next read may be: writes that were committed earlier are
    /// in it. `None` if the node does not know it, because it has lost the leader.
    pub fn staleness(&mut self) -> Result<Option<Duration>> {
        poll_ready(self.core.staleness())
    }

    /// Removes tokens that are older than `older_than`. Returns their number.
    pub fn forget_tokens(&mut self, older_than: Duration) -> Result<u64> {
        poll_ready(self.core.forget_tokens(older_than))
    }

    /// Sets the time limit of the next call.
    pub const fn within(&mut self, time: Duration) -> &mut Self {
        self.core.within(time);
        self
    }

    /// Returns true if the session has ended. Call [`reconnect`](Self::reconnect) to continue.
    pub fn is_lost(&self) -> bool {
        self.core.is_lost()
    }

    /// Finds the leader again and starts a new session. An open transaction is lost.
    pub fn reconnect(&mut self) -> Result<()> {
        poll_ready(self.core.reconnect())
    }

    /// The address of the server.
    pub fn address(&self) -> &str {
        self.core.driver.address().as_str()
    }
}

/// Functions for connection pools.
impl Connection {
    pub(crate) const fn new(core: ConnectionCore<Link>) -> Self {
        Self { core }
    }

    /// Returns true if the connection is open, idle and without a transaction. Sends nothing.
    pub(crate) fn is_fresh(&self) -> bool {
        self.core.is_fresh() && self.core.driver.is_idle()
    }

    /// Rolls back and discards what an earlier user left. After an error the connection must be
    /// closed.
    pub(crate) fn reset(&mut self, deadline: Instant) -> Result<()> {
        poll_ready(self.core.reset(deadline))
    }

    /// Checks that the server answers. After an error the connection must be closed.
    pub(crate) fn check(&mut self, deadline: Instant) -> Result<()> {
        poll_ready(self.core.check(deadline))
    }

    pub(crate) const fn core(&self) -> &ConnectionCore<Link> {
        &self.core
    }

    pub(crate) const fn core_mut(&mut self) -> &mut ConnectionCore<Link> {
        &mut self.core
    }

    /// The address of the server.
    pub(crate) const fn server(&self) -> &Address {
        self.core.driver.address()
    }
}

/// A function that prepares new sessions.
pub(crate) struct ConnectFunction<F>(pub(crate) F);

impl<F> ConnectHook<Link> for ConnectFunction<F>
where
    F: Fn(&mut Connection) -> Result<()> + Send + Sync,
{
    fn prepare(&self, core: ConnectionCore<Link>) -> PreparedConnection<'_, Link> {
        Box::pin(async move {
            let mut connection = Connection { core };
            (self.0)(&mut connection)?;
            Ok(connection.core)
        })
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
