//! Code that both pools share: the locked state, and guards for what a caller holds. Each guard
//! returns its resource when it is dropped, so that no path leaks a connection.

use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::task::{Poll, Waker};
use std::time::{Duration, Instant};

use super::Options;
use crate::address::Address;
use crate::clock;
use crate::config::Config;
use crate::connection::shared::driver::Driver;
use crate::connection::shared::{ConnectHook, ConnectionCore};
use crate::discovery::cache::ConnectionValidity;
use crate::error::{Error, ErrorKind, Result};
use crate::pool::state::{AcquireStep, Grant, PendingActions, PoolState, Slot, WaiterId};
use crate::pool::status::Status;
use dqlite_proto::{Outcome, Retry};

/// The time limits for checking and for cleaning up a connection.
pub(super) const CHECK_TIMEOUT: Duration = Duration::from_secs(1);
pub(super) const RESET_TIMEOUT: Duration = Duration::from_secs(5);
/// The interval of the maintenance.
pub(super) const MAINTENANCE_INTERVAL: Duration = Duration::from_millis(500);

/// A connection in a pool.
pub(crate) trait PooledConnection: Send + 'static {
    /// The transport.
    type Driver: Driver + 'static;

    fn new(core: ConnectionCore<Self::Driver>) -> Self;

    /// The address of the server.
    fn server(&self) -> &Address;

    /// Returns true if the connection is open, idle and without a transaction.
    fn is_reusable(&self) -> bool;
}

/// A pool without I/O.
pub(super) struct PoolCore<C: PooledConnection> {
    pub(super) config: Config,
    pub(super) options: Options,
    connect_hook: OnceLock<Arc<dyn ConnectHook<C::Driver>>>,
    state: Mutex<PoolState<C>>,
}

/// The next action of a caller that got its turn.
pub(super) enum Turn<C: PooledConnection> {
    Ready(Checkout<C>),
    Check(Checkout<C>),
    Open(OpenPermit<C>),
}

/// The result of asking for a connection.
pub(super) enum AcquireResult<C: PooledConnection> {
    Granted(Turn<C>),
    Wait(Waiter<C>),
}

impl<C: PooledConnection> PoolCore<C> {
    pub(super) fn new(config: &Config, options: Options) -> Result<Arc<Self>> {
        let options = options.check()?;
        Ok(Arc::new(Self {
            config: config.clone(),
            state: Mutex::new(PoolState::new(options.limits)),
            options,
            connect_hook: OnceLock::new(),
        }))
    }

    /// Sets the function that prepares new connections, unless there is one.
    pub(super) fn set_connect_hook(&self, hook: Arc<dyn ConnectHook<C::Driver>>) {
        let _ = self.connect_hook.set(hook);
    }

    /// Opens a connection that must be ready within the configured time and by `deadline`.
    pub(super) async fn open(&self, deadline: Option<Instant>) -> Result<C> {
        let limit = clock::after(self.config.connect_timeout);
        let deadline = deadline.map_or(limit, |deadline| deadline.min(limit));
        let hook = self.connect_hook.get().cloned();
        let core = ConnectionCore::open_until(&self.config, hook, deadline).await?;
        Ok(C::new(core))
    }

    /// Asks for a connection.
    pub(super) fn acquire(self: &Arc<Self>, waker: &Waker) -> Result<AcquireResult<C>> {
        let (ask, actions) = self
            .state()
            .ask(waker, clock::now(), |slot| self.validity_of(slot));
        drop(actions.run());

        match ask {
            AcquireStep::Granted(grant) => Ok(AcquireResult::Granted(self.turn(grant))),
            AcquireStep::Wait(waiter_id) => Ok(AcquireResult::Wait(Waiter {
                core: Arc::clone(self),
                waiter_id,
            })),
            AcquireStep::Full => Err(self.refusal(|status| {
                format!(
                    "{} callers are already waiting for a connection",
                    status.waiting
                )
            })),
            AcquireStep::Closed => Err(Self::closed()),
        }
    }

    /// The error if no connection became free in time.
    pub(super) fn timed_out(&self, waited: Duration) -> Error {
        self.refusal(|status| {
            format!(
                "no connection became free within {:.1} s: {} in use, {} being opened, {} waiting",
                waited.as_secs_f64(),
                status.lent,
                status.opening,
                status.waiting
            )
        })
    }

    pub(super) fn status(&self) -> Status {
        self.state().status()
    }

    /// A connection did not answer. Closes the idle connections to the same server.
    pub(super) fn retire(&self, server: &Address) {
        self.config.forget(server);
        let actions = self
            .state()
            .retire(|slot| slot.connection.server() == server);
        drop(actions.run());
    }

    /// Closes idle connections that their server has closed.
    pub(super) fn close_dead(&self) {
        let actions = self.state().retire(|slot| !slot.connection.is_reusable());
        drop(actions.run());
    }

    /// Closes old and idle connections. Returns a permit for each missing one.
    pub(super) fn run_maintenance(self: &Arc<Self>) -> Vec<OpenPermit<C>> {
        let (missing, actions) = self
            .state()
            .run_maintenance(clock::now(), |slot| self.validity_of(slot));
        drop(actions.run());
        (0..missing)
            .map(|_| OpenPermit::new(Arc::clone(self)))
            .collect()
    }

    pub(super) fn close_idle(&self) {
        let actions = self.state().close_idle();
        drop(actions.run());
    }

    pub(super) fn drained(&self, waker: &Waker) -> Poll<()> {
        self.state().drained(waker)
    }

    /// The error if connections of a closed pool are still in use.
    pub(super) fn not_drained(&self) -> Error {
        self.refusal(|status| {
            format!(
                "the pool is closed, but {} connections are still in use",
                status.lent + status.opening
            )
        })
    }

    fn closed() -> Error {
        Error::usage("the pool is closed")
    }

    fn refusal(&self, text: impl Fn(Status) -> String) -> Error {
        Error::new(ErrorKind::Pool, text(self.status())).with_outcome(Outcome::NotSent, Retry::Here)
    }

    fn turn(self: &Arc<Self>, grant: Grant<C>) -> Turn<C> {
        let core = Arc::clone(self);
        match grant {
            Grant::Lend(slot) => Turn::Ready(Checkout {
                core,
                slot: Some(slot),
            }),
            Grant::Check(slot) => Turn::Check(Checkout {
                core,
                slot: Some(slot),
            }),
            Grant::Open => Turn::Open(OpenPermit::new(core)),
        }
    }

    fn validity_of(&self, slot: &Slot<C>) -> ConnectionValidity {
        self.config
            .leader_cache
            .validity(slot.connection.server(), slot.epoch)
    }

    fn slot(&self, connection: C) -> Slot<C> {
        let now = clock::now();
        let epoch = self.config.leader_cache.epoch_of(connection.server());
        let jittered = self.options.limits.varied_lifetime(fastrand::f64());
        // A very long lifetime means never.
        let expires = now.checked_add(jittered);
        let expires = expires.unwrap_or_else(|| now + Duration::from_hours(1 << 20));
        Slot::new(connection, epoch, now, expires)
    }

    fn run(&self, act: impl FnOnce(&mut PoolState<C>, Instant) -> PendingActions<C>) {
        let actions = act(&mut self.state(), clock::now());
        // Connections are closed without holding the lock.
        drop(actions.run());
    }

    fn state(&self) -> MutexGuard<'_, PoolState<C>> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A waiting caller. Dropping it leaves the queue.
pub(super) struct Waiter<C: PooledConnection> {
    core: Arc<PoolCore<C>>,
    waiter_id: WaiterId,
}

impl<C: PooledConnection> Waiter<C> {
    /// Returns `Ready` when it is the caller's turn.
    pub(super) fn poll(&self, waker: &Waker) -> Poll<Result<Turn<C>>> {
        let granted = self.core.state().poll(self.waiter_id, waker);
        granted.map(|grant| {
            let grant = grant.ok_or_else(PoolCore::<C>::closed)?;
            Ok(self.core.turn(grant))
        })
    }
}

impl<C: PooledConnection> Drop for Waiter<C> {
    fn drop(&mut self) {
        let core = &self.core;
        core.run(|state, now| state.cancel(self.waiter_id, now, |slot| core.validity_of(slot)));
    }
}

/// A permit to open a connection. Dropping it passes the permit on.
pub(super) struct OpenPermit<C: PooledConnection> {
    /// `None` after use.
    core: Option<Arc<PoolCore<C>>>,
}

impl<C: PooledConnection> OpenPermit<C> {
    const fn new(core: Arc<PoolCore<C>>) -> Self {
        Self { core: Some(core) }
    }

    /// Hands the new connection to the caller.
    pub(super) fn opened(mut self, connection: C) -> Checkout<C> {
        let core = self.core.take().expect("leave is used once");
        let slot = core.slot(connection);
        core.state().opened();
        Checkout {
            core,
            slot: Some(slot),
        }
    }

    /// Adds the new connection to the idle ones.
    pub(super) fn add_idle(mut self, connection: C) {
        if let Some(core) = self.core.take() {
            let slot = core.slot(connection);
            core.run(|state, now| state.add_idle(slot, now, |slot| core.validity_of(slot)));
        }
    }
}

impl<C: PooledConnection> Drop for OpenPermit<C> {
    fn drop(&mut self) {
        if let Some(core) = self.core.take() {
            core.run(|state, now| state.not_opened(now, |slot| core.validity_of(slot)));
        }
    }
}

/// A connection in use. Dropping it closes the connection and frees its place.
pub(super) struct Checkout<C: PooledConnection> {
    core: Arc<PoolCore<C>>,
    /// `None` after the connection was returned or replaced.
    slot: Option<Slot<C>>,
}

impl<C: PooledConnection> Checkout<C> {
    pub(super) fn connection(&self) -> &C {
        &self.slot.as_ref().expect(HELD).connection
    }

    pub(super) fn connection_mut(&mut self) -> &mut C {
        &mut self.slot.as_mut().expect(HELD).connection
    }

    pub(super) const fn core(&self) -> &Arc<PoolCore<C>> {
        &self.core
    }

    /// The server has answered a check, so it is the leader as far as is known.
    pub(super) fn confirm_leader(&mut self) {
        let leader_cache = &self.core.config.leader_cache;
        let server = self.connection().server();
        if leader_cache.leader().is_none() {
            leader_cache.set_leader(server);
        }
        let epoch = leader_cache.epoch_of(server);
        self.slot.as_mut().expect(HELD).epoch = epoch;
    }

    /// Returns a clean connection to the pool.
    pub(super) fn give_back(mut self) {
        if let Some(slot) = self.slot.take() {
            let core = &self.core;
            core.run(|state, now| state.give_back(slot, now, |slot| core.validity_of(slot)));
        }
    }

    /// Closes the connection. Returns a permit to open another one.
    pub(super) fn replace(mut self) -> OpenPermit<C> {
        drop(self.slot.take());
        self.core.state().reopen();
        OpenPermit::new(Arc::clone(&self.core))
    }
}

/// The connection is taken out only by methods that consume the checkout.
const HELD: &str = "a checkout holds its connection until it ends";

impl<C: PooledConnection> Drop for Checkout<C> {
    fn drop(&mut self) {
        if let Some(slot) = self.slot.take() {
            drop(slot);
            let core = &self.core;
            core.run(|state, now| state.lost(now, |slot| core.validity_of(slot)));
        }
    }
}
