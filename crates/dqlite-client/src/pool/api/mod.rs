//! Pools, in both [modes](crate::mode).

mod changes;
mod guard;
mod retrying;

use std::fmt;
use std::future::ready;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::task::Waker;
use std::time::{Duration, Instant};

use dqlite_proto::wait::Position;

use super::mode::{self, Background, Link, calls, complete, example, output};
use super::{ChangeFeed, Connection, Transaction, Watch, wait};
use crate::clock;
use crate::config::Config;
use crate::connection::shared::ConnectionHandle;
use crate::error::Result;
use crate::pool::shared::{
    AcquireResult, CHECK_TIMEOUT, Checkout, MAINTENANCE_INTERVAL, OpenPermit, PoolCore, Turn,
};
use crate::pool::{Options, Status};
use crate::statement::execution::StatementResult;
use crate::statement::methods::statement_methods;
use crate::statement::params::Params;
use crate::statement::transaction_state::Behavior;
use crate::transaction::batch::{Batch, QueryResult};
use crate::types::row::Row;

pub use guard::Guard;
pub use retrying::RetryingPool;

/// A pool of connections to one database, for many threads or tasks. See [`crate::pool`].
///
/// Clones share the connections. Dropping the last clone closes the idle ones. The methods that run
/// statements use any connection.
///
#[doc = example! {
    tokio:
    /// let pool = Pool::new(config, dqlite_client::pool::Options::default().with_max(4))?;
    /// pool.execute("DELETE FROM t", ()).await?;
    /// let mut transaction = pool.begin().await?;
    /// transaction.execute("INSERT INTO t (name) VALUES ('one')", ()).await?;
    /// transaction.commit().await?;
    blocking:
    /// let pool = Pool::new(config, dqlite_client::pool::Options::default().with_max(4))?;
    /// pool.execute("DELETE FROM t", ())?;
    /// let mut transaction = pool.begin()?;
    /// transaction.execute("INSERT INTO t (name) VALUES ('one')", ())?;
    /// transaction.commit()?;
}]
#[derive(Clone)]
pub struct Pool(pub(super) Arc<Inner>);

pub(super) struct Inner {
    pub(super) core: Arc<PoolCore<Connection>>,
    maintenance: Mutex<Option<Background>>,
}

impl Pool {
    /// Creates a pool. No connection is opened before the first use, and no runtime is needed yet.
    pub fn new(config: &Config, options: Options) -> Result<Self> {
        Ok(Self(Arc::new(Inner {
            core: PoolCore::new(config, options)?,
            maintenance: Mutex::new(None),
        })))
    }

    calls!(
        /// Returns a connection, within the pool's `acquire_timeout`.
        ///
        /// An error of kind Pool means that all connections are in use; other errors, that none
        /// could be opened. No statement was executed, whatever the error.
        pub async fn get(&self) -> Result<Guard> {
            self.acquire().await
        }

        /// Like [`get`](Self::get), with another timeout.
        pub async fn get_within(&self, timeout: Duration) -> Result<Guard> {
            self.acquire_within(timeout).await
        }

        /// Returns a connection if one is idle and needs no check.
        pub async fn try_get(&self) -> Result<Option<Guard>> {
            ready(self.try_acquire()).await
        }

        /// Like [`Connection::run_batch`], on any connection.
        pub async fn run_batch(&self, batch: &Batch) -> Result<Vec<QueryResult>> {
            self.acquire().await?.core.run_batch(batch).await
        }

        /// Like [`Connection::execute_batch`], on any connection.
        pub async fn execute_batch(&self, script: &str) -> Result<()> {
            self.acquire().await?.core.execute_batch(script).await
        }

        /// Begins a transaction that holds the write lock from the start. Its connection returns to
        /// the pool when the transaction ends.
        pub async fn begin(&self) -> Result<Transaction<'static>> {
            Transaction::begin(self.handle().await?, Behavior::Immediate.sql()).await
        }

        /// Like [`begin`](Self::begin), with this locking behavior.
        pub async fn begin_with(&self, behavior: Behavior) -> Result<Transaction<'static>> {
            Transaction::begin(self.handle().await?, behavior.sql()).await
        }

        /// Like [`Connection::concurrent_transaction`], on any connection.
        pub async fn begin_concurrent(&self) -> Result<Transaction<'static>> {
            Transaction::begin(self.handle().await?, dqlite_proto::sql::BEGIN_CONCURRENT).await
        }

        /// Like [`Connection::read_committed_transaction`], on any connection.
        pub async fn begin_read_committed(&self) -> Result<Transaction<'static>> {
            let begin = dqlite_proto::sql::BEGIN_READ_COMMITTED;
            Transaction::begin(self.handle().await?, begin).await
        }

        /// Like [`Connection::position`], for all connections of the pool.
        pub async fn position(&self) -> Result<Position> {
            self.acquire().await?.core.position().await
        }

        /// Like [`Connection::wait_for_position`], for all connections of the pool.
        pub async fn wait_for_position(&self, position: Position) -> Result<()> {
            self.acquire().await?.core.wait_for_position(position).await
        }

        /// Closes the pool: waiting callers get an error, and the call waits until all connections
        /// are returned. After `timeout` it returns an error of kind Pool. Connections in use
        /// continue to work and are closed when they are returned.
        pub async fn close(&self, timeout: Duration) -> Result<()> {
            let core = &self.0.core;
            core.close_idle();
            let drained = wait(clock::after(timeout), |waker| core.drained(waker)).await;
            drained.ok_or_else(|| core.not_drained())
        }
    );

    statement_methods!(pub, &);

    /// Like [`Connection::query_linearizable`], on any connection.
    pub fn query_linearizable(&self, sql: &str, params: impl Params) -> output!(Vec<Row>) {
        let plan = self.plan(sql, params);
        complete(async move {
            let (sql, params) = plan?;
            let core = &mut self.acquire().await?.core;
            let plan = core.plan_read(sql, params)?;
            core.query_linearizable(&plan).await
        })
    }

    /// Like [`Connection::watch`]. Its connection does not count as one of the pool.
    pub fn watch(&self, sql: &str, params: impl Params) -> output!(Watch) {
        let plan = self.plan(sql, params);
        complete(async move {
            let (sql, params) = plan?;
            let core = &mut self.acquire().await?.core;
            let query = core.plan_repeatable(sql, params, "a live query")?;
            Watch::start(core, query).await
        })
    }

    /// The current state and the counters of the pool.
    pub fn status(&self) -> Status {
        self.0.core.status()
    }

    async fn run(&self, (sql, params): (&str, impl Params)) -> Result<StatementResult> {
        let mut connection = self.acquire().await?;
        let plan = connection.plan(sql, params)?;
        connection.run(plan).await
    }

    /// Returns a connection for a transaction to own.
    pub(crate) async fn handle(&self) -> Result<ConnectionHandle<'static, Link>> {
        Ok(ConnectionHandle::Owned(Box::new(self.acquire().await?)))
    }

    pub(crate) fn config(&self) -> &Config {
        &self.0.core.config
    }

    fn acquire_timeout(&self) -> Duration {
        self.0.core.options.acquire_timeout
    }

    fn try_acquire(&self) -> Result<Option<Guard>> {
        self.start_maintenance()?;
        let checkout = match self.0.core.acquire(Waker::noop())? {
            AcquireResult::Granted(Turn::Ready(checkout)) => reusable(checkout).ok(),
            // Other results are passed to the next caller.
            _ => None,
        };
        Ok(checkout.map(Guard::lend))
    }

    fn acquire(&self) -> impl Future<Output = Result<Guard>> {
        self.acquire_within(self.acquire_timeout())
    }

    async fn acquire_within(&self, timeout: Duration) -> Result<Guard> {
        self.start_maintenance()?;
        let core = &self.0.core;
        let deadline = clock::after(timeout);

        // A waiter leaves its waker with its first poll.
        let turn = match core.acquire(Waker::noop())? {
            AcquireResult::Granted(turn) => turn,
            AcquireResult::Wait(waiter) => wait(deadline, |waker| waiter.poll(waker))
                .await
                .ok_or_else(|| core.timed_out(timeout))??,
        };

        let checkout = match turn {
            Turn::Ready(checkout) => reusable(checkout),
            Turn::Check(checkout) => checked(checkout, deadline).await,
            Turn::Open(permit) => Err(permit),
        };
        let checkout = match checkout {
            Ok(checkout) => checkout,
            Err(permit) => {
                // Boxed: the search for the leader would make every future of the pool large.
                permit.opened(Box::pin(core.open(Some(deadline))).await?)
            }
        };
        Ok(Guard::lend(checkout))
    }

    /// Starts the maintenance, again if its runtime has ended.
    fn start_maintenance(&self) -> Result<()> {
        let maintenance = self.0.maintenance.lock();
        let mut maintenance = maintenance.unwrap_or_else(PoisonError::into_inner);
        if maintenance.as_ref().is_none_or(Background::has_ended) {
            let core = Arc::downgrade(&self.0.core);
            *maintenance = Some(Background::start("dqlite-pool", run_maintenance(core))?);
        }
        Ok(())
    }
}

impl Drop for Inner {
    fn drop(&mut self) {
        // Connections in use are closed when they are returned.
        self.core.close_idle();
    }
}

impl fmt::Debug for Pool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Pool").field(&self.status()).finish()
    }
}

/// Returns the connection unless the server has closed it.
fn reusable(
    checkout: Checkout<Connection>,
) -> Result<Checkout<Connection>, OpenPermit<Connection>> {
    if checkout.connection().core.is_reusable() {
        return Ok(checkout);
    }
    checkout.core().close_dead();
    Err(checkout.replace())
}

/// Returns the connection if the server answers.
async fn checked(
    checkout: Checkout<Connection>,
    deadline: Instant,
) -> Result<Checkout<Connection>, OpenPermit<Connection>> {
    let mut checkout = reusable(checkout)?;
    let until = deadline.min(clock::now() + CHECK_TIMEOUT);
    if checkout.connection_mut().core.check(until).await.is_ok() {
        checkout.confirm_leader();
        return Ok(checkout);
    }
    checkout
        .core()
        .retire(checkout.connection().core.leader().address());
    Err(checkout.replace())
}

/// Maintains the pool until it is dropped.
async fn run_maintenance(core: Weak<PoolCore<Connection>>) {
    while let Some(pool) = core.upgrade() {
        for permit in pool.run_maintenance() {
            match pool.open(None).await {
                Ok(connection) => permit.add_idle(connection),
                Err(error) => {
                    tracing::debug!(target: "dqlite", %error, "a pool cannot open a connection");
                    break;
                }
            }
        }
        drop(pool);
        Background::pause(MAINTENANCE_INTERVAL).await;
    }
}
