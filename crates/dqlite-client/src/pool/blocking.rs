//! Blocking connection pool.

use std::fmt;
use std::ops::{Deref, DerefMut};
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::task::{Poll, Waker};
use std::thread::{self, JoinHandle, park_timeout};
use std::time::{Duration, Instant};

use super::{Options, Status};
use crate::address::Address;
use crate::clock;
use crate::config::Config;
use crate::connection::blocking::{ConnectFunction, Connection, Transaction, generic_client};
use crate::connection::shared::driver::poll_ready;
use crate::connection::shared::{ConnectionCore, ConnectionHandle, OwnedConnection};
use crate::discovery::cache::single_flight::Unpark;
use crate::error::{Error, Result};
use crate::pool::shared::{
    AcquireResult, CHECK_TIMEOUT, Checkout, MAINTENANCE_INTERVAL, OpenPermit, PoolCore,
    PooledConnection, RESET_TIMEOUT, Turn,
};
use crate::statement::batch::BatchResult;
use crate::statement::execution::ExecResult;
use crate::statement::params::Params;
use crate::transaction::batch::{Batch, QueryResult};
use crate::transaction::idempotency_token::Token;
use crate::transaction_state::Behavior;
use crate::transport::nonblocking::Link;
use crate::types::from_row::FromRow;
use crate::types::row::Row;
use crate::types::value::FromValue;

/// A pool of connections to one database, for many threads. See [`crate::pool`].
///
/// Clones share the connections. Dropping the last clone closes the idle ones.
///
/// ```no_run
/// use dqlite_client::{Config, blocking::Pool, pool::Options};
///
/// # fn main() -> dqlite_client::Result<()> {
/// let config = Config::parse("dqlite://h1:9001,h2:9001/app")?;
/// let pool = Pool::new(&config, Options::default().with_max(4))?;
/// let mut connection = pool.get()?;
/// connection.execute("DELETE FROM t", ())?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct Pool(Arc<Inner>);

struct Inner {
    core: Arc<PoolCore<Connection>>,
    maintenance: Mutex<Option<JoinHandle<()>>>,
}

impl Pool {
    /// Creates a pool. No connection is opened before the first use.
    pub fn new(config: &Config, options: Options) -> Result<Self> {
        Ok(Self(Arc::new(Inner {
            core: PoolCore::new(config, options)?,
            maintenance: Mutex::new(None),
        })))
    }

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
        let hook = Arc::new(ConnectFunction(hook));
        self.0.core.set_connect_hook(hook);
        self
    }

    /// Returns a connection, within the pool's `acquire_timeout`.
    ///
    /// An error of kind Pool means that all connections are in use; other errors, that none could
    /// be opened. No statement was executed, whatever the error.
    pub fn get(&self) -> Result<Guard> {
        self.get_within(self.acquire_timeout())
    }

    /// Like [`get`](Self::get), with another time limit.
    pub fn get_within(&self, timeout: Duration) -> Result<Guard> {
        self.start_maintenance()?;
        let core = &self.0.core;
        let waker = Unpark::waker();
        let deadline = clock::later(Instant::now(), timeout);
        let turn = match core.acquire(&waker)? {
            AcquireResult::Granted(turn) => turn,
            AcquireResult::Wait(waiter) => match wait(deadline, || waiter.poll(&waker)) {
                Some(turn) => turn?,
                None => return Err(core.timed_out(timeout)),
            },
        };
        let checkout = match turn {
            Turn::Ready(checkout) => fresh(checkout),
            Turn::Check(checkout) => checked(checkout, deadline),
            Turn::Open(permit) => Err(permit),
        };
        let checkout = match checkout {
            Ok(checkout) => checkout,
            Err(permit) => permit.opened(poll_ready(core.open(Some(deadline)))?),
        };
        Ok(Guard(Some(checkout)))
    }

    /// Returns a connection if one is idle and needs no check.
    pub fn try_get(&self) -> Result<Option<Guard>> {
        self.start_maintenance()?;
        let checkout = match self.0.core.acquire(Waker::noop())? {
            AcquireResult::Granted(Turn::Ready(checkout)) => fresh(checkout).ok(),
            // Other results are passed to the next caller.
            _ => None,
        };
        Ok(checkout.map(|checkout| Guard(Some(checkout))))
    }

    /// Like [`Connection::execute`], on any connection.
    pub fn execute(&self, sql: &str, params: impl Params) -> Result<ExecResult> {
        self.get()?.execute(sql, params)
    }

    /// Like [`Connection::query`], on any connection.
    pub fn query(&self, sql: &str, params: impl Params) -> Result<Vec<Row>> {
        self.get()?.query(sql, params)
    }

    /// Like [`Connection::query_opt`], on any connection.
    pub fn query_opt(&self, sql: &str, params: impl Params) -> Result<Option<Row>> {
        self.get()?.query_opt(sql, params)
    }

    /// Like [`Connection::query_one`], on any connection.
    pub fn query_one(&self, sql: &str, params: impl Params) -> Result<Row> {
        self.get()?.query_one(sql, params)
    }

    /// Like [`Connection::query_as`], on any connection.
    pub fn query_as<T: FromRow>(&self, sql: &str, params: impl Params) -> Result<Vec<T>> {
        self.get()?.query_as(sql, params)
    }

    /// Like [`Connection::query_one_as`], on any connection.
    pub fn query_one_as<T: FromRow>(&self, sql: &str, params: impl Params) -> Result<T> {
        self.get()?.query_one_as(sql, params)
    }

    /// Like [`Connection::query_opt_as`], on any connection.
    pub fn query_opt_as<T: FromRow>(&self, sql: &str, params: impl Params) -> Result<Option<T>> {
        self.get()?.query_opt_as(sql, params)
    }

    /// Like [`Connection::query_scalar`], on any connection.
    pub fn query_scalar<T: FromValue>(&self, sql: &str, params: impl Params) -> Result<T> {
        self.get()?.query_scalar(sql, params)
    }

    /// Like [`Connection::query_linearizable`], on any connection.
    pub fn query_linearizable(&self, sql: &str, params: impl Params) -> Result<Vec<Row>> {
        self.get()?.query_linearizable(sql, params)
    }

    /// Like [`Connection::run_batch`], on any connection.
    pub fn run_batch(&self, batch: &Batch) -> Result<Vec<QueryResult>> {
        self.get()?.run_batch(batch)
    }

    /// Like [`Connection::execute_many`], on any connection.
    pub fn execute_many<I>(&self, sql: &str, sets: I) -> Result<BatchResult>
    where
        I: IntoIterator<Item: Params, IntoIter: Send>,
    {
        self.get()?.execute_many(sql, sets)
    }

    /// Like [`Connection::execute_batch`], on any connection.
    pub fn execute_batch(&self, script: &str) -> Result<()> {
        self.get()?.execute_batch(script)
    }

    /// Begins a transaction that holds the write lock from the start. Its connection returns to the
    /// pool when the transaction ends.
    pub fn begin(&self) -> Result<Transaction<'static>> {
        self.begin_with(Behavior::Immediate)
    }

    /// Like [`begin`](Self::begin), with this locking behavior.
    pub fn begin_with(&self, behavior: Behavior) -> Result<Transaction<'static>> {
        let connection = ConnectionHandle::Owned(Box::new(self.get()?));
        Transaction::begin(connection, behavior)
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
    pub fn close(&self, timeout: Duration) -> Result<()> {
        let core = &self.0.core;
        core.close_idle();
        let waker = Unpark::waker();
        let deadline = clock::later(Instant::now(), timeout);
        wait(deadline, || core.drained(&waker)).ok_or_else(|| core.not_drained())
    }

    fn start_maintenance(&self) -> Result<()> {
        let mut maintenance = self
            .0
            .maintenance
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        if maintenance.is_none() {
            let core = Arc::downgrade(&self.0.core);
            let thread = thread::Builder::new().name("dqlite-pool".to_owned());
            let spawned = thread.spawn(move || run_maintenance(&core));
            *maintenance = Some(spawned.map_err(|error| {
                Error::usage(format!("the pool cannot start its thread: {error}"))
            })?);
        }
        Ok(())
    }
}

impl Drop for Inner {
    fn drop(&mut self) {
        // Connections in use are closed when they are returned.
        self.core.close_idle();
        let maintenance = self.maintenance.get_mut();
        if let Some(maintenance) = maintenance.unwrap_or_else(PoisonError::into_inner) {
            maintenance.thread().unpark();
        }
    }
}

impl fmt::Debug for Pool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Pool").field(&self.status()).finish()
    }
}

/// A connection from a [`Pool`]. Dropping it returns the connection.
///
/// If a transaction or a reply is unfinished, the dropping thread cleans the connection up first,
/// or closes it.
pub struct Guard(Option<Checkout<Connection>>);

/// Only `drop` takes the connection out of the guard.
const HELD: &str = "a guard holds its connection until it is dropped";

impl Deref for Guard {
    type Target = Connection;

    fn deref(&self) -> &Connection {
        self.0.as_ref().expect(HELD).connection()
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
        } else if !checkout.connection().is_lost() {
            let deadline = Instant::now() + RESET_TIMEOUT;
            if checkout.connection_mut().reset(deadline).is_ok() {
                checkout.give_back();
            }
        }
    }
}

impl OwnedConnection<Link> for Guard {
    fn core(&self) -> &ConnectionCore<Link> {
        (**self).core()
    }

    fn core_mut(&mut self) -> &mut ConnectionCore<Link> {
        (**self).core_mut()
    }
}

impl PooledConnection for Connection {
    type Driver = Link;

    fn new(core: ConnectionCore<Link>) -> Self {
        Self::new(core)
    }

    fn server(&self) -> &Address {
        Self::server(self)
    }

    fn is_fresh(&self) -> bool {
        Self::is_fresh(self)
    }
}

/// Polls each time this thread is woken. Returns `None` after the deadline.
fn wait<T>(deadline: Instant, mut poll: impl FnMut() -> Poll<T>) -> Option<T> {
    loop {
        if let Poll::Ready(answer) = poll() {
            return Some(answer);
        }
        let left = deadline.saturating_duration_since(Instant::now());
        if left.is_zero() {
            return None;
        }
        park_timeout(left);
    }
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
fn checked(
    checkout: Checkout<Connection>,
    deadline: Instant,
) -> Result<Checkout<Connection>, OpenPermit<Connection>> {
    let mut checkout = fresh(checkout)?;
    let until = deadline.min(Instant::now() + CHECK_TIMEOUT);
    if checkout.connection_mut().check(until).is_ok() {
        checkout.confirm_leader();
        return Ok(checkout);
    }
    checkout.core().retire(checkout.connection().server());
    Err(checkout.replace())
}

/// Maintains the pool until it is dropped.
fn run_maintenance(core: &Weak<PoolCore<Connection>>) {
    while let Some(pool) = core.upgrade() {
        for permit in pool.run_maintenance() {
            match poll_ready(pool.open(None)) {
                Ok(connection) => permit.add_idle(connection),
                Err(error) => {
                    tracing::debug!(target: "dqlite", %error, "a pool cannot open a connection");
                    break;
                }
            }
        }
        drop(pool);
        park_timeout(MAINTENANCE_INTERVAL);
    }
}

generic_client!(Guard, Connection);
