//! Connections, in both [modes](crate::mode).

mod changes;
mod functions;
mod rows;
mod transaction;
mod watch;

use std::time::Duration;

use super::mode::{self, Callback, Link, calls, complete, example, output};
use crate::connection::shared::{
    ConnectHook, ConnectionCore, ConnectionHandle, PreparedConnection,
};
use crate::error::{Error, Result};
use crate::statement::execution::{Plan, StatementResult};
use crate::statement::many::{BatchResult, Grouping};
use crate::statement::methods::statement_methods;
use crate::statement::params::Params;
use crate::statement::transaction_state::Behavior;
use crate::transaction::batch::{Batch, QueryResult};
use crate::types::row::Row;

pub use changes::ChangeFeed;
pub use rows::Rows;
pub use transaction::Transaction;
pub use watch::Watch;

/// A connection to one database on the leader.
///
#[doc = example! {
    tokio:
    /// let done = connection.execute("INSERT INTO t (name) VALUES (?)", ("one",)).await?;
    /// println!("row {:?}", done.last_insert_id);
    /// let people: Vec<(i64, String)> = connection.query_as("SELECT id, name FROM t", ()).await?;
    blocking:
    /// let done = connection.execute("INSERT INTO t (name) VALUES (?)", ("one",))?;
    /// println!("row {:?}", done.last_insert_id);
    /// let people: Vec<(i64, String)> = connection.query_as("SELECT id, name FROM t", ())?;
}]
///
/// # Failovers
///
/// The session ends when the node loses leadership or the network fails. Outside a transaction, a
/// call then goes on with a new session, within its own timeout and `connect_timeout`. That session
/// has the PRAGMAs and the `last_insert_rowid()` of the old one. If temporary tables or attached
/// databases were lost, the next statement fails once.
///
/// If the reply to a write or a commit was lost, the call asks the new leader for it. A write is
/// sent again only after proof that it had no effect. If no leader can tell, the outcome of the
/// error is `Unknown`.
///
/// A deferred transaction begins again if only its `BEGIN` has run. The statements of any other
/// transaction fail until the caller ends it, also if it was begun as SQL.
///
/// # Deadlines and cancellation
///
/// Every call ends at its deadline: the configured `timeout`, or the time set with
/// [`within`](Self::within). With tokio, dropping the future also cancels the call. In both cases
/// nodes of this project end the statement; on other servers it continues to run. At a deadline our
/// nodes get 200 ms to report the outcome, which the error contains. A commit gets 5 s, and a write
/// outside a transaction a tenth of the time that it has run, within these bounds. The rest of the
/// reply is read before the next call. An open transaction in which a write was cancelled can only
/// be rolled back.
///
/// # Prepared statements
///
/// A statement is prepared when its text is used for the second time. The session keeps the 64 most
/// recently used ones. Queries with `*` are never kept, because upstream servers report the old
/// columns once after a schema change.
#[derive(Debug)]
pub struct Connection {
    pub(crate) core: ConnectionCore<Link>,
}

impl Connection {
    statement_methods!(pub, &mut);

    /// Runs one statement and returns its rows as they arrive; see [`Rows`].
    pub fn query_stream(&mut self, sql: &str, params: impl Params) -> output!(Rows<'_>) {
        let plan = self.plan(sql, params).map(Plan::into_owned);
        complete(async move { Rows::start(&mut self.core, plan?).await })
    }

    /// Runs a read that sees every write acknowledged before the call, even if the leader has
    /// changed. It costs one round of replication; see
    /// [`Consistency::Linearizable`](crate::Consistency::Linearizable).
    pub fn query_linearizable(&mut self, sql: &str, params: impl Params) -> output!(Vec<Row>) {
        let plan = self.core.plan_read(sql, params);
        complete(async move { self.core.query_linearizable(&plan?).await })
    }

    calls!(
        /// Runs one INSERT, REPLACE, UPDATE or DELETE with many parameter sets, in a transaction of
        /// its own: all of them take effect, or none.
        ///
        /// Up to 512 executions are sent ahead. After an error
        /// [`Error::index`](crate::Error::index) is the index of the failed set. Nothing has taken
        /// effect unless the outcome is Unknown; then the message explains why. The sets are read
        /// only once, so a crash of the leader before the commit is an error.
        ///
        #[doc = example! {
            tokio:
            /// let sets = (0..1000).map(|n| (n, format!("row {n}")));
            /// connection.execute_many("INSERT INTO t VALUES (?, ?)", sets).await?;
            blocking:
            /// let sets = (0..1000).map(|n| (n, format!("row {n}")));
            /// connection.execute_many("INSERT INTO t VALUES (?, ?)", sets)?;
        }]
        pub async fn execute_many<I>(&mut self, sql: &str, sets: I) -> Result<BatchResult>
        where
            I: IntoIterator<Item: Params, IntoIter: Send>,
        {
            let sets = sets.into_iter();
            self.core.execute_many(sql, sets, Grouping::Never).await
        }

        /// Runs a transaction whose statements are known in advance, and returns the result of
        /// each: all of them take effect, or none.
        ///
        /// Our nodes get all statements at once, so that this takes one round trip, and commit them
        /// together with the writes of other clients. After an error,
        /// [`Error::index`](crate::Error::index) is the index of the failed statement, and the
        /// outcome is that of a single write.
        ///
        #[doc = example! {
            tokio:
            /// let batch = Batch::new()
            ///     .statement("INSERT INTO orders (customer) VALUES (?)", ("Ada",))?
            ///     .statement("INSERT INTO lines VALUES (last_insert_rowid(), ?)", ("tea",))?;
            /// println!("order {:?}", connection.run_batch(&batch).await?[0].last_insert_id);
            blocking:
            /// let batch = Batch::new()
            ///     .statement("INSERT INTO orders (customer) VALUES (?)", ("Ada",))?
            ///     .statement("INSERT INTO lines VALUES (last_insert_rowid(), ?)", ("tea",))?;
            /// println!("order {:?}", connection.run_batch(&batch)?[0].last_insert_id);
        }]
        pub async fn run_batch(&mut self, batch: &Batch) -> Result<Vec<QueryResult>> {
            self.core.run_batch(batch).await
        }

        /// Runs the statements of a script one by one. If one fails, the earlier ones stay in
        /// effect; use [`Transaction::execute_batch`] to avoid that.
        /// [`Error::index`](crate::Error::index) is the index of the failed statement.
        pub async fn execute_batch(&mut self, script: &str) -> Result<()> {
            self.core.execute_batch(script).await
        }

        /// Begins a transaction that holds the write lock from the start.
        pub async fn transaction(&mut self) -> Result<Transaction<'_>> {
            Transaction::begin(self.handle(), Behavior::Immediate.sql()).await
        }

        /// Begins a transaction with this locking behavior.
        pub async fn transaction_with(&mut self, behavior: Behavior) -> Result<Transaction<'_>> {
            Transaction::begin(self.handle(), behavior.sql()).await
        }

        /// Begins a transaction that writes without the write lock. The node runs its statements
        /// again at the commit, which fails with `BUSY_SNAPSHOT` if a result has changed. On
        /// upstream nodes, the transaction holds the lock from the start.
        pub async fn concurrent_transaction(&mut self) -> Result<Transaction<'_>> {
            Transaction::begin(self.handle(), dqlite_proto::sql::BEGIN_CONCURRENT).await
        }

        /// Begins a transaction that locks only the rows that it writes. Each statement sees the
        /// newest commits. A deadlock rolls it back with `BUSY_SNAPSHOT`. On upstream nodes and
        /// those of version 0.4.0, the transaction holds the write lock from the start.
        pub async fn read_committed_transaction(&mut self) -> Result<Transaction<'_>> {
            Transaction::begin(self.handle(), dqlite_proto::sql::BEGIN_READ_COMMITTED).await
        }

        /// Returns how old the answer to the next read may be: writes that were committed earlier
        /// are in it. `None` if the node does not know it, because it has lost the leader.
        pub async fn staleness(&mut self) -> Result<Option<Duration>> {
            self.core.staleness().await
        }

        /// Removes tokens that are older than `older_than`. Returns their number.
        pub async fn forget_tokens(&mut self, older_than: Duration) -> Result<u64> {
            self.core.forget_tokens(older_than).await
        }

        /// Finds the leader again and starts a session like that of a new connection. An open
        /// transaction, PRAGMAs and temporary tables are lost. A failover does not need this call.
        pub async fn reconnect(&mut self) -> Result<()> {
            self.core.reconnect().await
        }
    );

    /// Sets the timeout of the next call.
    ///
    #[doc = example! {
        tokio:
        /// connection.within(Duration::from_secs(1)).query("SELECT * FROM t", ()).await?;
        blocking:
        /// connection.within(Duration::from_secs(1)).query("SELECT * FROM t", ())?;
    }]
    pub const fn within(&mut self, time: Duration) -> &mut Self {
        self.core.within(time);
        self
    }

    /// Returns true if the session has ended. The next statement outside a transaction opens a new
    /// one, and so does [`reconnect`](Self::reconnect).
    pub fn is_lost(&self) -> bool {
        self.core.is_lost()
    }

    /// The address of the server.
    pub fn address(&self) -> &str {
        self.core.driver.address().as_str()
    }

    pub(crate) fn plan<'s>(&self, sql: &'s str, params: impl Params) -> Result<Plan<'s>> {
        self.core.plan(sql, params)
    }

    pub(crate) fn run(&mut self, plan: Plan<'_>) -> impl Future<Output = Result<StatementResult>> {
        self.core.run(plan)
    }

    pub(crate) const fn handle(&mut self) -> ConnectionHandle<'_, Link> {
        ConnectionHandle::Borrowed(&mut self.core)
    }
}

/// A function that prepares new sessions.
pub(super) struct ConnectFunction<F>(pub(super) F);

impl<F> ConnectHook<Link> for ConnectFunction<F>
where
    F: for<'c> Fn(&'c mut Connection) -> Callback<'c, (), Error> + Send + Sync,
{
    fn prepare(&self, core: ConnectionCore<Link>) -> PreparedConnection<'_, Link> {
        Box::pin(async move {
            let mut connection = Connection { core };
            (self.0)(&mut connection).await?;
            Ok(connection.core)
        })
    }
}
