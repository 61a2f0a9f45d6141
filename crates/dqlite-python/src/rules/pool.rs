//! The Rust client's pool state for Python: who gets which connection, and which ones are closed.
//!
//! Connections and waiting callers are numbers here, so that no Python code runs under the lock.
//! A Python connection outlives its sessions. Therefore it never expires or becomes invalid here.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::task::{Poll, Waker};
use std::time::{Duration, Instant};

use dqlite_client::internal::pool_state::{
    AcquireStep, ConnectionValidity, Grant, PoolLimits, PoolState, Slot, WaiterId,
};
use pyo3::prelude::*;

use crate::errors::ExceptionBuilder;
use crate::interpreter::wait::duration;
use crate::rules::retry::random_fraction;

/// The number of no connection: the caller has a place, and opens one.
const FREE_PLACE: u64 = 0;
const NEVER: Duration = Duration::from_hours(1 << 20);

/// The fields of `dqlite._core.pool_state.PoolLimits`.
type Limits = (f64, f64, f64, f64, f64);

/// The places of a pool; the stub has the documentation.
#[pyclass(frozen, module = "dqlite._native")]
pub(crate) struct Places(Mutex<PoolState<u64>>);

#[pymethods]
impl Places {
    #[new]
    fn new(limits: Limits) -> Self {
        Self(Mutex::new(PoolState::new(pool_limits(limits))))
    }

    #[getter]
    fn size(&self) -> usize {
        self.state().status().size
    }

    fn lifetime(&self) -> f64 {
        let limits = *self.state().limits();
        limits.varied_lifetime(random_fraction()).as_secs_f64()
    }

    fn ask(&self, py: Python<'_>) -> PyResult<(bool, u64)> {
        let mut state = self.state();
        match state.ask(Waker::noop(), Instant::now(), valid).0 {
            AcquireStep::Granted(grant) => Ok((true, accept(&mut state, &grant))),
            AcquireStep::Wait(WaiterId(ticket)) => Ok((false, ticket)),
            AcquireStep::Full | AcquireStep::Closed => {
                let waiting = state.status().waiting;
                drop(state);
                let text = format!("{waiting} callers wait for a connection of the pool already");
                let error = ExceptionBuilder::new(py, "PoolTimeoutError", text);
                Err(error.with("stage", "closed").error())
            }
        }
    }

    fn poll(&self, ticket: u64) -> Option<u64> {
        let mut state = self.state();
        match state.poll(WaiterId(ticket), Waker::noop()) {
            Poll::Ready(Some(grant)) => Some(accept(&mut state, &grant)),
            Poll::Ready(None) | Poll::Pending => None,
        }
    }

    fn cancel(&self, ticket: u64) -> Vec<u64> {
        let now = Instant::now();
        self.state().cancel(WaiterId(ticket), now, valid).run()
    }

    fn give_back(&self, connection: u64) -> Vec<u64> {
        let now = Instant::now();
        let slot = Slot::new(connection, None, now, now + NEVER);
        let given = self
            .lending()
            .map(|mut state| state.give_back(slot, now, valid));
        given.map_or_else(|| vec![connection], |actions| actions.close)
    }

    fn release(&self) {
        if let Some(mut state) = self.lending() {
            drop(state.lost(Instant::now(), valid));
        }
    }

    fn reserve_missing(&self) -> usize {
        let mut state = self.state();
        let missing = state.reserve_missing();
        (0..missing).for_each(|_| state.opened());
        missing
    }

    fn close_unused(&self, expired: Vec<u64>) -> Vec<u64> {
        let validity = move |slot: &Slot<u64>| {
            if expired.contains(&slot.connection) {
                ConnectionValidity::Invalid
            } else {
                ConnectionValidity::Valid
            }
        };
        self.state().close_unused(Instant::now(), validity).run()
    }

    fn resize(&self, limits: Limits) -> Vec<u64> {
        let limits = pool_limits(limits);
        self.state().set_limits(limits, Instant::now(), valid).run()
    }
}

impl Places {
    fn state(&self) -> MutexGuard<'_, PoolState<u64>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The state, if a place is taken. A pool that has started again may get an older one back.
    fn lending(&self) -> Option<MutexGuard<'_, PoolState<u64>>> {
        Some(self.state()).filter(|state| state.status().lent > 0)
    }
}

/// Returns the granted connection. A place counts as lent while its connection is being opened.
const fn accept(state: &mut PoolState<u64>, grant: &Grant<u64>) -> u64 {
    match grant {
        Grant::Lend(slot) | Grant::Check(slot) => slot.connection,
        Grant::Open => {
            state.opened();
            FREE_PLACE
        }
    }
}

const fn valid(_: &Slot<u64>) -> ConnectionValidity {
    ConnectionValidity::Valid
}

#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "the sizes are checked, and `math.inf` saturates"
)]
fn pool_limits((min, max, waiting, idle, lifetime): Limits) -> PoolLimits {
    PoolLimits {
        min: min as usize,
        max: max as usize,
        waiting_max: if waiting > 0.0 {
            waiting as usize
        } else {
            usize::MAX
        },
        idle_timeout: duration(idle),
        lifetime: duration(lifetime),
        check_after: NEVER,
    }
}
