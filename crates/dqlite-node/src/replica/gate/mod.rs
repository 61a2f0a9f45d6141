//! Drains a leader before it hands over: open transactions finish, and new ones wait.
//!
//! ```text
//! close the gate ─► wait for the open transactions ─► transfer ─► open the gate
//! ```
//!
//! The waiters then find that their leadership has ended, and their clients go to the successor.
//! After a failed transfer they go on here. Queries never wait, because an open transaction may
//! depend on a query of another connection.
//!
//! The gate holds nothing that has had an effect, and always opens: a [`ClosedGate`] opens it when
//! it is dropped, and each wait has a deadline.

pub(crate) mod state;

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use dqlite_store::{LockProbe, TimedWait};
use parking_lot::{Condvar, Mutex, MutexGuard};
use tokio::sync::Notify;

use self::state::{Admission, DRAIN_TIMEOUT, Drain, GateState};

/// A drain and a transfer take less, unless raft's thread hangs.
const WAIT_TIMEOUT: Duration = DRAIN_TIMEOUT.saturating_add(Duration::from_secs(9));
/// A waiter looks this often whether its request is cancelled.
const CANCEL_INTERVAL: Duration = Duration::from_millis(20);

#[derive(Debug, Default)]
pub(crate) struct Gate {
    state: Mutex<GateState>,
    /// A copy of [`GateState::is_closed`], for the holders of write locks.
    is_closed: AtomicBool,
    opened: Condvar,
    /// A holder of a pass has changed while the gate is closed.
    changed: Notify,
    drains: AtomicU64,
    expired_drains: AtomicU64,
}

/// Lets one transaction run, and makes drains wait for it.
pub(crate) struct Pass<'a> {
    gate: &'a Gate,
    number: u64,
    may_write: bool,
}

/// Keeps the gate closed.
pub(crate) struct ClosedGate<'a> {
    gate: &'a Gate,
    drain: Drain,
    drained: Instant,
}

impl Gate {
    /// Waits while the gate is closed. Returns `None` if the request is cancelled, if the node
    /// stops, and after the timeout.
    pub(crate) fn enter(&self, is_cancelled: impl Fn() -> bool) -> Option<Pass<'_>> {
        let begun = Instant::now();
        let (mut state, mut now) = (self.state.lock(), begun);
        loop {
            match state.enter(now) {
                Admission::Pass(number) => {
                    return Some(Pass {
                        gate: self,
                        number,
                        may_write: true,
                    });
                }
                Admission::Wait if now - begun < WAIT_TIMEOUT => {}
                Admission::Wait | Admission::Refused => return None,
            }

            // The look for a cancellation writes to the client's socket, and so may block.
            let has_timed_out = self
                .opened
                .wait_for(&mut state, CANCEL_INTERVAL)
                .timed_out();
            if has_timed_out && MutexGuard::unlocked(&mut state, &is_cancelled) {
                return None;
            }
            now = Instant::now();
        }
    }

    /// The last drain, while the gate is closed.
    pub(crate) fn running_drain(&self) -> Option<TimedWait> {
        if !self.is_closed.load(Ordering::Relaxed) {
            return None;
        }
        self.state.lock().last_drain()
    }

    /// Gives the next drains at most this time together.
    pub(crate) fn allow(&self, limit: Duration) {
        self.state.lock().allow(limit, Instant::now());
    }

    /// Closes the gate, and waits for the open transactions and their commits.
    pub(crate) async fn drain(&self) -> ClosedGate<'_> {
        let drain = self.change(|state| state.close(Instant::now()));
        // From here on, a dropped future opens the gate.
        let mut closed = ClosedGate {
            gate: self,
            drain,
            drained: drain.deadline,
        };
        self.drains.fetch_add(1, Ordering::Relaxed);

        if !self.wait_until_drained(drain).await {
            self.expired_drains.fetch_add(1, Ordering::Relaxed);
            tracing::warn!(
                "a transaction is still open after the drain, and is rolled back if it writes"
            );
        }

        closed.drained = Instant::now();
        closed
    }

    /// Refuses the waiters and all later requests.
    pub(crate) fn stop(&self) {
        self.change(GateState::stop);
    }

    /// The counters with their names in the status document.
    pub(crate) fn totals(&self) -> [(&'static str, u64); 2] {
        let totals = [
            ("drains", &self.drains),
            ("expired_drains", &self.expired_drains),
        ];
        totals.map(|(name, counter)| (name, counter.load(Ordering::Relaxed)))
    }

    /// Returns false if the drain has expired.
    async fn wait_until_drained(&self, drain: Drain) -> bool {
        loop {
            // In the other order, the last transaction could end unnoticed in between.
            let changed = self.changed.notified();
            let expiry = {
                let state = self.state.lock();
                if state.is_drained(drain) {
                    return true;
                }
                state.expiry(drain)
            };

            if Instant::now() >= expiry {
                return false;
            }
            let _elapsed = tokio::time::timeout_at(expiry.into(), changed).await;
        }
    }

    fn change<T>(&self, change: impl FnOnce(&mut GateState) -> T) -> T {
        let mut state = self.state.lock();
        let result = change(&mut state);
        self.is_closed.store(state.is_closed(), Ordering::Relaxed);
        self.opened.notify_all();
        result
    }

    fn change_holder(&self, change: impl FnOnce(&mut GateState)) {
        let mut state = self.state.lock();
        change(&mut state);
        if state.is_closed() {
            self.changed.notify_waiters();
        }
    }
}

impl Pass<'_> {
    /// Tells that the transaction has just got a yielding write lock.
    pub(crate) fn note_yielding_lock(&self, probe: LockProbe) {
        let change = |state: &mut GateState| state.note_yielding_lock(self.number, probe);
        self.gate.change_holder(change);
    }

    /// Tells whether the transaction has the write lock, or runs a statement that may take it.
    pub(crate) fn set_may_write(&mut self, may_write: bool) {
        if may_write != self.may_write {
            self.may_write = may_write;
            let change = |state: &mut GateState| state.set_may_write(self.number, may_write);
            self.gate.change_holder(change);
        }
    }
}

impl Drop for Pass<'_> {
    fn drop(&mut self) {
        self.gate.change_holder(|state| state.leave(self.number));
    }
}

impl Drop for ClosedGate<'_> {
    fn drop(&mut self) {
        let open = |state: &mut GateState| state.open(self.drain, self.drained, Instant::now());
        self.gate.change(open);
    }
}
