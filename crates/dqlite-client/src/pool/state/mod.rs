//! The state of a connection pool. No I/O, no clock.
//!
//! ```text
//!            ask                       give_back
//!   idle ──────────► in use or checked ─────────► idle, or to the first waiting caller
//!     │               ▲        │ lost
//!     │ too old       │        ▼
//!     ▼               │     free place ──► to the first waiting caller
//!   closed  opening ──┘
//! ```
//!
//! Idle connections, those in use and those being opened together never exceed the maximum. A new
//! caller queues behind the waiting ones. The pools of the Python package use this state, too.

use std::collections::VecDeque;
use std::task::{Poll, Waker};
use std::time::{Duration, Instant};

use super::status::Status;

pub use crate::discovery::cache::ConnectionValidity;

/// The limits of a pool.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PoolLimits {
    /// The minimum number of connections.
    pub min: usize,
    /// The maximum number of connections.
    pub max: usize,
    /// The maximum number of waiting callers.
    pub waiting_max: usize,
    /// Connections above `min` are closed after this idle time.
    pub idle_timeout: Duration,
    /// The maximum age of a connection. Each one is replaced up to a tenth earlier.
    pub lifetime: Duration,
    /// A connection is checked before use after this idle time.
    pub check_after: Duration,
}

impl PoolLimits {
    /// The lifetime of one connection, so that not all end together. `random` is from 0 to 1.
    pub fn varied_lifetime(&self, random: f64) -> Duration {
        self.lifetime.mul_f64(1.0 - 0.1 * random)
    }
}

/// A connection with its age.
#[derive(Debug)]
pub struct Slot<C> {
    /// The connection.
    pub connection: C,
    /// The epoch in which its server was known to be the leader.
    pub epoch: Option<u64>,
    /// The time at which it is replaced.
    pub expires: Instant,
    /// The time at which it was returned.
    idle_since: Instant,
}

impl<C> Slot<C> {
    /// A connection that is idle from `now` on.
    pub const fn new(connection: C, epoch: Option<u64>, now: Instant, expires: Instant) -> Self {
        Self {
            connection,
            epoch,
            expires,
            idle_since: now,
        }
    }
}

/// The result for a caller that got its turn.
#[derive(Debug)]
pub enum Grant<C> {
    /// A connection that can be used at once.
    Lend(Slot<C>),
    /// A connection that must be checked first.
    Check(Slot<C>),
    /// A permit to open a connection.
    Open,
}

/// The result of asking for a connection.
#[derive(Debug)]
pub enum AcquireStep<C> {
    /// The caller got its turn.
    Granted(Grant<C>),
    /// The caller is queued; call [`PoolState::poll`] with this id.
    Wait(WaiterId),
    /// The queue is full.
    Full,
    /// The pool is closed.
    Closed,
}

/// The id of a waiting caller.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WaiterId(pub u64);

/// Actions for the caller to perform without the lock: connections to close, callers to wake.
#[derive(Debug)]
#[must_use]
pub struct PendingActions<C> {
    /// The connections to close.
    pub close: Vec<C>,
    wake: Vec<Waker>,
}

impl<C> PendingActions<C> {
    const fn none() -> Self {
        Self {
            close: Vec::new(),
            wake: Vec::new(),
        }
    }

    /// Wakes the callers and returns the connections to close.
    pub fn run(self) -> Vec<C> {
        self.wake.into_iter().for_each(Waker::wake);
        self.close
    }
}

/// The state of a pool; `C` is the connection type.
#[derive(Debug)]
pub struct PoolState<C> {
    limits: PoolLimits,
    /// The most recently returned connection is last, and used first.
    idle: Vec<Slot<C>>,
    lent: usize,
    opening: usize,
    waiters: VecDeque<(WaiterId, Waker)>,
    granted: Vec<(WaiterId, Grant<C>)>,
    draining: Vec<Waker>,
    next_ticket: u64,
    totals: Status,
}

/// Returns the validity of a connection. The pool uses the leader cache for it.
pub trait CheckValidity<C>: Fn(&Slot<C>) -> ConnectionValidity {}
impl<C, F: Fn(&Slot<C>) -> ConnectionValidity> CheckValidity<C> for F {}

impl<C> PoolState<C> {
    /// An empty pool.
    pub fn new(limits: PoolLimits) -> Self {
        Self {
            limits,
            idle: Vec::new(),
            lent: 0,
            opening: 0,
            waiters: VecDeque::new(),
            granted: Vec::new(),
            draining: Vec::new(),
            next_ticket: 0,
            totals: Status::default(),
        }
    }

    /// Asks for a connection. Queues the caller if necessary; the waker is called when it is its
    /// turn.
    pub fn ask(
        &mut self,
        waker: &Waker,
        now: Instant,
        validity_of: impl CheckValidity<C>,
    ) -> (AcquireStep<C>, PendingActions<C>) {
        let mut actions = PendingActions::none();
        if self.totals.is_closed {
            return (AcquireStep::Closed, actions);
        }
        let free = self.waiters.is_empty();
        if free && let Some(grant) = self.available(now, &validity_of, &mut actions) {
            return (AcquireStep::Granted(grant), actions);
        }
        if self.waiters.len() >= self.limits.waiting_max {
            return (AcquireStep::Full, actions);
        }
        let waiter_id = WaiterId(self.next_ticket);
        self.next_ticket += 1;
        self.waiters.push_back((waiter_id, waker.clone()));
        (AcquireStep::Wait(waiter_id), actions)
    }

    /// Returns the result for a waiting caller; `None` if the pool was closed. An id is valid for
    /// one result.
    pub fn poll(&mut self, waiter_id: WaiterId, waker: &Waker) -> Poll<Option<Grant<C>>> {
        if let Some(at) = self.granted.iter().position(|(of, _)| *of == waiter_id) {
            return Poll::Ready(Some(self.granted.swap_remove(at).1));
        }
        match self.waiters.iter_mut().find(|(of, _)| *of == waiter_id) {
            Some((_, known)) => {
                known.clone_from(waker);
                Poll::Pending
            }
            None => Poll::Ready(None),
        }
    }

    /// Removes a waiting caller. A result that it already has goes to the next one.
    pub fn cancel(
        &mut self,
        waiter_id: WaiterId,
        now: Instant,
        validity_of: impl CheckValidity<C>,
    ) -> PendingActions<C> {
        self.waiters.retain(|(of, _)| *of != waiter_id);
        let granted = self.granted.iter().position(|(of, _)| *of == waiter_id);
        match granted.map(|at| self.granted.swap_remove(at).1) {
            None => PendingActions::none(),
            Some(Grant::Open) => self.not_opened(now, validity_of),
            Some(Grant::Lend(slot) | Grant::Check(slot)) => self.give_back(slot, now, validity_of),
        }
    }

    /// Takes a connection back.
    pub fn give_back(
        &mut self,
        mut slot: Slot<C>,
        now: Instant,
        validity_of: impl CheckValidity<C>,
    ) -> PendingActions<C> {
        let mut actions = PendingActions::none();
        self.lent -= 1;
        slot.idle_since = now;
        if self.totals.is_closed || slot.expires <= now || self.size() >= self.limits.max {
            self.close(slot, &mut actions);
        } else {
            self.idle.push(slot);
        }
        self.serve(now, &validity_of, &mut actions);
        actions
    }

    /// A connection in use was closed.
    pub fn lost(&mut self, now: Instant, validity_of: impl CheckValidity<C>) -> PendingActions<C> {
        self.lent -= 1;
        self.totals.closed_total += 1;
        let mut actions = PendingActions::none();
        self.serve(now, &validity_of, &mut actions);
        actions
    }

    /// A connection in use was closed, and the same caller opens another one.
    pub const fn reopen(&mut self) {
        self.lent -= 1;
        self.opening += 1;
        self.totals.closed_total += 1;
        self.totals.lent_total -= 1;
    }

    /// A caller has opened a connection and uses it.
    pub const fn opened(&mut self) {
        self.opening -= 1;
        self.lent += 1;
        self.totals.opened_total += 1;
        self.totals.lent_total += 1;
    }

    /// Adds a connection that the maintenance has opened.
    pub fn add_idle(
        &mut self,
        slot: Slot<C>,
        now: Instant,
        validity_of: impl CheckValidity<C>,
    ) -> PendingActions<C> {
        self.opening -= 1;
        self.lent += 1;
        self.totals.opened_total += 1;
        self.give_back(slot, now, validity_of)
    }

    /// A permit to open a connection was dropped, or opening failed.
    pub fn not_opened(
        &mut self,
        now: Instant,
        validity_of: impl CheckValidity<C>,
    ) -> PendingActions<C> {
        self.opening -= 1;
        let mut actions = PendingActions::none();
        self.serve(now, &validity_of, &mut actions);
        actions
    }

    /// Closes the idle connections for which `useless` returns true.
    pub fn retire(&mut self, useless: impl Fn(&Slot<C>) -> bool) -> PendingActions<C> {
        let mut actions = PendingActions::none();
        let (gone, kept) = std::mem::take(&mut self.idle)
            .into_iter()
            .partition(useless);
        self.idle = kept;
        for slot in Vec::into_iter(gone) {
            self.totals.retired_total += 1;
            self.close(slot, &mut actions);
        }
        actions
    }

    /// Closes connections that are too old, idle for too long, or invalid. Returns the number of
    /// connections to open; each has a reserved place.
    pub fn run_maintenance(
        &mut self,
        now: Instant,
        validity_of: impl CheckValidity<C>,
    ) -> (usize, PendingActions<C>) {
        let actions = self.close_unused(now, validity_of);
        (self.reserve_missing(), actions)
    }

    /// Closes connections that are too old, idle for too long, or invalid.
    pub fn close_unused(
        &mut self,
        now: Instant,
        validity_of: impl CheckValidity<C>,
    ) -> PendingActions<C> {
        let mut actions = self.retire(|slot| validity_of(slot) == ConnectionValidity::Invalid);
        let mut spare = self.size().saturating_sub(self.limits.min);
        // The first ones have been idle longest.
        for slot in std::mem::take(&mut self.idle) {
            let rested = now.saturating_duration_since(slot.idle_since);
            let surplus = spare > 0 && rested >= self.limits.idle_timeout;
            if slot.expires <= now || surplus {
                spare = spare.saturating_sub(1);
                self.close(slot, &mut actions);
            } else {
                self.idle.push(slot);
            }
        }
        self.serve(now, &validity_of, &mut actions);
        actions
    }

    /// Reserves the places that are missing up to the minimum, and returns their number.
    pub const fn reserve_missing(&mut self) -> usize {
        let missing = if self.totals.is_closed {
            0
        } else {
            self.limits.min.saturating_sub(self.size())
        };
        self.opening += missing;
        missing
    }

    /// Changes the limits. A connection in use that is too many is closed at its return.
    pub fn set_limits(
        &mut self,
        limits: PoolLimits,
        now: Instant,
        validity_of: impl CheckValidity<C>,
    ) -> PendingActions<C> {
        self.limits = limits;
        let mut actions = PendingActions::none();
        while self.size() > limits.max && !self.idle.is_empty() {
            let slot = self.idle.remove(0);
            self.close(slot, &mut actions);
        }
        self.serve(now, &validity_of, &mut actions);
        actions
    }

    /// The limits in force.
    pub const fn limits(&self) -> &PoolLimits {
        &self.limits
    }

    /// Closes the pool: wakes the waiting callers and closes the idle connections.
    pub fn close_idle(&mut self) -> PendingActions<C> {
        self.totals.is_closed = true;
        let mut actions = PendingActions::none();
        for slot in std::mem::take(&mut self.idle) {
            self.close(slot, &mut actions);
        }
        let waiters = std::mem::take(&mut self.waiters);
        actions
            .wake
            .extend(waiters.into_iter().map(|(_, waker)| waker));
        self.wake_drained(&mut actions);
        actions
    }

    /// Returns `Ready` when all connections of a closed pool were returned.
    pub fn drained(&mut self, waker: &Waker) -> Poll<()> {
        if self.is_drained() {
            return Poll::Ready(());
        }
        self.draining.push(waker.clone());
        Poll::Pending
    }

    /// The sizes and counters.
    pub fn status(&self) -> Status {
        Status {
            size: self.size(),
            idle: self.idle.len(),
            lent: self.lent,
            opening: self.opening,
            waiting: self.waiters.len(),
            ..self.totals
        }
    }
}

impl<C> PoolState<C> {
    const fn size(&self) -> usize {
        self.idle.len() + self.lent + self.opening
    }

    /// Takes an idle connection, or a permit to open one.
    fn available(
        &mut self,
        now: Instant,
        validity_of: &impl CheckValidity<C>,
        actions: &mut PendingActions<C>,
    ) -> Option<Grant<C>> {
        while let Some(slot) = self.idle.pop() {
            let validity = validity_of(&slot);
            if validity == ConnectionValidity::Invalid || slot.expires <= now {
                self.totals.retired_total += u64::from(validity == ConnectionValidity::Invalid);
                self.close(slot, actions);
                continue;
            }

            self.lent += 1;
            self.totals.lent_total += 1;
            let rested = now.saturating_duration_since(slot.idle_since);
            if validity == ConnectionValidity::MustCheck || rested >= self.limits.check_after {
                return Some(Grant::Check(slot));
            }
            return Some(Grant::Lend(slot));
        }

        (self.size() < self.limits.max).then(|| {
            self.opening += 1;
            Grant::Open
        })
    }

    /// Gives free connections to waiting callers.
    fn serve(
        &mut self,
        now: Instant,
        validity_of: &impl CheckValidity<C>,
        actions: &mut PendingActions<C>,
    ) {
        while !self.waiters.is_empty()
            && let Some(grant) = self.available(now, validity_of, actions)
            && let Some((waiter_id, waker)) = self.waiters.pop_front()
        {
            self.granted.push((waiter_id, grant));
            actions.wake.push(waker);
        }
        self.wake_drained(actions);
    }

    fn close(&mut self, slot: Slot<C>, actions: &mut PendingActions<C>) {
        self.totals.closed_total += 1;
        actions.close.push(slot.connection);
    }

    const fn is_drained(&self) -> bool {
        self.totals.is_closed && self.size() == 0
    }

    fn wake_drained(&mut self, actions: &mut PendingActions<C>) {
        if self.is_drained() {
            actions.wake.append(&mut self.draining);
        }
    }
}

#[cfg(test)]
mod tests;
