//! Async connection pool.

use std::fmt;
use std::future::poll_fn;
use std::ops::{Deref, DerefMut};
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::{Duration, Instant};

use tokio::runtime::Handle;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout_at};

use super::{Options, Status};
use crate::address::Address;
use crate::clock;
use crate::config::Config;
use crate::connection::shared::{ConnectionCore, ConnectionHandle, OwnedConnection};
use crate::connection::tokio::{
    ConnectFunction, Connection, Transaction, TransactionFuture, generic_client, run_transaction,
};
use crate::error::{Error, Result};
use crate::pool::shared::{
    AcquireResult, CHECK_TIMEOUT, Checkout, MAINTENANCE_INTERVAL, OpenPermit, PoolCore,
    PooledConnection, RESET_TIMEOUT, Turn,
};
use crate::statement::batch::BatchResult;
use crate::statement::execution::ExecResult;
use crate::statement::params::{EncodedParams, Params};
use crate::transaction::batch::{Batch, QueryResult};
use crate::transaction::idempotency_token::Token;
use crate::transaction::retry_policy::Policy;
use crate::transaction_state::Behavior;
use crate::transport::tokio::TokioLink;
use crate::types::from_row::FromRow;
use crate::types::row::Row;
use crate::types::value::FromValue;

/// A pool of connections to one database, for many tasks. See the [module page](super).
///
/// Clones share the connections. Dropping the last clone closes the idle ones.
#[derive(Clone)]
pub struct Pool(Arc<Inner>);

struct Inner {
    core: Arc<PoolCore<Connection>>,
    maintenance: Mutex<Option<JoinHandle<()>>>,
}

impl Pool {
    /// Creates a pool. No connection is opened before the first use, and no runtime is needed yet.
    pub fn new(config: &Config, options: Options) -> Result<Self> {
        Ok(Self(Arc::new(Inner {
            core: PoolCore::new(config, options)?,
            maintenance: Mutex::new(None),
        })))
    }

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
        let hook = Arc::new(ConnectFunction(hook));
        self.0.core.set_connect_hook(hook);
        self
    }

    /// Returns a connection, within the pool's `acquire_timeout`.
    ///
    /// An error of kind Pool means that all connections are in use; other errors, that none could
    /// be opened. No statement was executed, whatever the error.
    pub async fn get(&self) -> Result<Guard> {
        self.get_within(self.acquire_timeout()).await
    }

    /// Like [`get`](Self::get), with another time limit.
    pub async fn get_within(&self, timeout: Duration) -> Result<Guard> {
        self.start_maintenance();
        let core = &self.0.core;
        let deadline = clock::after(timeout);
        let turn = match poll_once(|cx| core.acquire(cx)).await? {
            AcquireResult::Granted(turn) => turn,
            AcquireResult::Wait(waiter) => {
                let turn = poll_fn(|cx| waiter.poll(cx.waker()));
                match timeout_at(deadline.into(), turn).await {
                    Ok(turn) => turn?,
                    Err(_) => return Err(core.timed_out(timeout)),
                }
            }
        };
        let checkout = match turn {
            Turn::Ready(checkout) => fresh(checkout),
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
        Ok(Guard(Some(checkout)))
    }

    /// Returns a connection if one is idle and needs no check.
    pub async fn try_get(&self) -> Result<Option<Guard>> {
        self.start_maintenance();
        let acquire = poll_once(|cx| self.0.core.acquire(cx)).await?;
        let checkout = match acquire {
            AcquireResult::Granted(Turn::Ready(checkout)) => fresh(checkout).ok(),
            // Other results are passed to the next caller.
            _ => None,
        };
        Ok(checkout.map(|checkout| Guard(Some(checkout))))
    }

    /// Like [`Connection::execute`], on any connection.
    pub fn execute(
        &self,
        sql: &str,
        params: impl Params,
    ) -> impl Future<Output = Result<ExecResult>> + Send {
        let params = EncodedParams::of(sql, params);
        async move {
            let params = params?;
            self.get().await?.execute(sql, params).await
        }
    }

    /// Like [`Connection::query`], on any connection.
    pub fn query(
        &self,
        sql: &str,
        params: impl Params,
    ) -> impl Future<Output = Result<Vec<Row>>> + Send {
        let params = EncodedParams::of(sql, params);
        async move {
            let params = params?;
            self.get().await?.query(sql, params).await
        }
    }

    /// Like [`Connection::query_opt`], on any connection.
    pub fn query_opt(
        &self,
        sql: &str,
        params: impl Params,
    ) -> impl Future<Output = Result<Option<Row>>> + Send {
        let params = EncodedParams::of(sql, params);
        async move {
            let params = params?;
            self.get().await?.query_opt(sql, params).await
        }
    }

    /// Like [`Connection::query_one`], on any connection.
    pub fn query_one(
        &self,
        sql: &str,
        params: impl Params,
    ) -> impl Future<Output = Result<Row>> + Send {
        let params = EncodedParams::of(sql, params);
        async move {
            let params = params?;
            self.get().await?.query_one(sql, params).await
        }
    }

    /// Like [`Connection::query_as`], on any connection.
    pub fn query_as<T: FromRow>(
        &self,
        sql: &str,
        params: impl Params,
    ) -> impl Future<Output = Result<Vec<T>>> + Send {
        let params = EncodedParams::of(sql, params);
        async move {
            let params = params?;
            self.get().await?.query_as(sql, params).await
        }
    }

    /// Like [`Connection::query_one_as`], on any connection.
    pub fn query_one_as<T: FromRow>(
        &self,
        sql: &str,
        params: impl Params,
    ) -> impl Future<Output = Result<T>> + Send {
        let params = EncodedParams::of(sql, params);
        async move {
            let params = params?;
            self.get().await?.query_one_as(sql, params).await
        }
    }

    /// Like [`Connection::query_opt_as`], on any connection.
    pub fn query_opt_as<T: FromRow>(
        &self,
        sql: &str,
        params: impl Params,
    ) -> impl Future<Output = Result<Option<T>>> + Send {
        let params = EncodedParams::of(sql, params);
        async move {
            let params = params?;
            self.get().await?.query_opt_as(sql, params).await
        }
    }

    /// Like [`Connection::query_scalar`], on any connection.
    pub fn query_scalar<T: FromValue>(
        &self,
        sql: &str,
        params: impl Params,
    ) -> impl Future<Output = Result<T>> + Send {
        let params = EncodedParams::of(sql, params);
        async move {
            let params = params?;
            self.get().await?.query_scalar(sql, params).await
        }
    }

    /// Like [`Connection::query_linearizable`], on any connection.
    pub fn query_linearizable(
        &self,
        sql: &str,
        params: impl Params,
    ) -> impl Future<Output = Result<Vec<Row>>> + Send {
        let params = EncodedParams::of(sql, params);
        async move {
            let params = params?;
            self.get().await?.query_linearizable(sql, params).await
        }
    }

    /// Like [`Connection::run_batch`], on any connection.
    pub async fn run_batch(&self, batch: &Batch) -> Result<Vec<QueryResult>> {
        self.get().await?.run_batch(batch).await
    }

    /// Like [`Connection::execute_many`], on any connection.
    pub async fn execute_many<I>(&self, sql: &str, sets: I) -> Result<BatchResult>
    where
        I: IntoIterator<Item: Params, IntoIter: Send> + Send,
    {
        self.get().await?.execute_many(sql, sets).await
    }

    /// Like [`Connection::execute_batch`], on any connection.
    pub async fn execute_batch(&self, script: &str) -> Result<()> {
        self.get().await?.execute_batch(script).await
    }

    /// Begins a transaction that holds the write lock from the start. Its connection returns to the
    /// pool when the transaction ends.
    ///
    /// ```no_run
    /// # async fn example(pool: &dqlite_client::Pool) -> dqlite_client::Result<()> {
    /// let mut transaction = pool.begin().await?;
    /// transaction.execute("DELETE FROM t", ()).await?;
    /// transaction.commit().await
    /// # }
    /// ```
    pub async fn begin(&self) -> Result<Transaction<'static>> {
        self.begin_with(Behavior::Immediate).await
    }

    /// Like [`begin`](Self::begin), with this locking behavior.
    pub async fn begin_with(&self, behavior: Behavior) -> Result<Transaction<'static>> {
        let connection = ConnectionHandle::Owned(Box::new(self.get().await?));
        Transaction::begin(connection, behavior).await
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
        let connection = ConnectionHandle::Owned(Box::new(self.get().await?));
        run_transaction(Transaction::of(connection), policy, token, run).await
    }

    /// The time limit for getting a connection.
    pub(super) fn acquire_timeout(&self) -> Duration {
        self.0.core.options.acquire_timeout
    }

    /// The current state and the counters of the pool.
    pub fn status(&self) -> Status {
        self.0.core.status()
    }

    /// Closes the pool: waiting callers get an error, and the call waits until all connections are
    /// returned. After `timeout` it returns an error of kind Pool. Connections in use continue to
    /// work and are closed when they are returned.
    pub async fn close(&self, timeout: Duration) -> Result<()> {
        let core = &self.0.core;
        core.close_idle();
        let deadline = clock::after(timeout);
        let drained = poll_fn(|cx| core.drained(cx.waker()));
        match timeout_at(deadline.into(), drained).await {
            Ok(()) => Ok(()),
            Err(_) => Err(core.not_drained()),
        }
    }

    /// Starts the maintenance task, again if its runtime has ended.
    fn start_maintenance(&self) {
        let mut maintenance = self
            .0
            .maintenance
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        if maintenance.as_ref().is_none_or(JoinHandle::is_finished) {
            let core = Arc::downgrade(&self.0.core);
            *maintenance = Some(tokio::spawn(run_maintenance(core)));
        }
    }
}

impl Drop for Inner {
    fn drop(&mut self) {
        let maintenance = self.maintenance.get_mut();
        if let Some(maintenance) = maintenance.unwrap_or_else(PoisonError::into_inner) {
            maintenance.abort();
        }
        // Connections in use are closed when they are returned.
        self.core.close_idle();
    }
}

impl fmt::Debug for Pool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Pool").field(&self.status()).finish()
    }
}

/// A connection from a [`Pool`]. Dropping it returns the connection.
///
/// If a transaction or a reply is unfinished, a task cleans the connection up first. Without a
/// runtime the connection is closed.
pub struct Guard(Option<Checkout<Connection>>);

impl Guard {
    fn checkout(&self) -> &Checkout<Connection> {
        self.0.as_ref().expect(HELD)
    }
}

/// Only `drop` takes the connection out of the guard.
const HELD: &str = "a guard holds its connection until it is dropped";

impl Deref for Guard {
    type Target = Connection;

    fn deref(&self) -> &Connection {
        self.checkout().connection()
    }
}

impl DerefMut for Guard {
    fn deref_mut(&mut self) -> &mut Connection {
        self.0.as_mut().expect(HELD).connection_mut()
    }
}

impl fmt::Debug for Guard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Guard").field(&**self).finish()
    }
}

impl Drop for Guard {
    fn drop(&mut self) {
        let Some(mut checkout) = self.0.take() else {
            return;
        };
        if checkout.connection().is_fresh() {
            checkout.give_back();
        } else if !checkout.connection().is_lost()
            && let Ok(runtime) = Handle::try_current()
        {
            runtime.spawn(async move {
                let deadline = clock::now() + RESET_TIMEOUT;
                if checkout.connection_mut().reset(deadline).await.is_ok() {
                    checkout.give_back();
                }
            });
        }
    }
}

impl OwnedConnection<TokioLink> for Guard {
    fn core(&self) -> &ConnectionCore<TokioLink> {
        (**self).core()
    }

    fn core_mut(&mut self) -> &mut ConnectionCore<TokioLink> {
        (**self).core_mut()
    }
}

generic_client!(Guard, Connection);

impl PooledConnection for Connection {
    type Driver = TokioLink;

    fn new(core: ConnectionCore<TokioLink>) -> Self {
        Self::new(core)
    }

    fn server(&self) -> &Address {
        Self::server(self)
    }

    fn is_fresh(&self) -> bool {
        Self::is_fresh(self)
    }
}

/// Calls a function with the waker of the current task.
async fn poll_once<T>(ask: impl Fn(&std::task::Waker) -> T) -> T {
    poll_fn(|cx| std::task::Poll::Ready(ask(cx.waker()))).await
}

/// Returns the connection unless the server has closed it.
fn fresh(checkout: Checkout<Connection>) -> Result<Checkout<Connection>, OpenPermit<Connection>> {
    if checkout.connection().is_fresh() {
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
    let mut checkout = fresh(checkout)?;
    let until = deadline.min(clock::now() + CHECK_TIMEOUT);
    if checkout.connection_mut().check(until).await.is_ok() {
        checkout.confirm_leader();
        return Ok(checkout);
    }
    checkout.core().retire(checkout.connection().server());
    Err(checkout.replace())
}

/// Maintains the pool until it is dropped.
async fn run_maintenance(core: Weak<PoolCore<Connection>>) {
    loop {
        let Some(pool) = core.upgrade() else {
            return;
        };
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
        sleep(MAINTENANCE_INTERVAL).await;
    }
}
