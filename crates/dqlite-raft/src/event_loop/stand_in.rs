//! Decides when a second thread runs the event loop, because raft's thread waits for the disk.
//!
//! Heartbeats, the lease and commits by the other voters must go on while a write is slow. But a
//! wake-up for each write would cost as much as a fast write itself. So the stand-in only looks
//! once in a while, and sleeps without a timer while nothing is written.

use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};

/// No write keeps the event loop waiting for longer.
const TAKEOVER_DELAY: Duration = Duration::from_millis(5);

#[derive(Default)]
pub(super) struct StandIn {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum State {
    /// Nothing was written since the stand-in last looked, so it has no timer.
    #[default]
    Idle,
    /// A write is running. The stand-in takes over at this time.
    Writing(Instant),
    /// The last write has ended, and the stand-in has not looked since.
    Written,
    /// The stand-in has seen the end of the last write, and looks once more.
    Pausing,
    Dismissed,
}

impl StandIn {
    /// Runs a write on raft's thread. For a slow one, the stand-in takes over at once.
    pub(super) fn during<T>(&self, is_slow: bool, write: impl FnOnce() -> T) -> T {
        let delay = if is_slow {
            Duration::ZERO
        } else {
            TAKEOVER_DELAY
        };
        let writing = State::Writing(Instant::now() + delay);
        let before = std::mem::replace(&mut *self.state.lock(), writing);

        // In all states but `Idle`, the timer of the stand-in ends in time for a delayed takeover.
        if is_slow || before == State::Idle {
            self.changed.notify_one();
        }

        let result = write();
        *self.state.lock() = State::Written;
        result
    }

    pub(super) fn dismiss(&self) {
        *self.state.lock() = State::Dismissed;
        self.changed.notify_one();
    }

    pub(super) fn is_needed(&self) -> bool {
        matches!(*self.state.lock(), State::Writing(takeover) if takeover <= Instant::now())
    }

    /// Returns false when the stand-in is dismissed.
    pub(super) fn wait_until_needed(&self) -> bool {
        let mut state = self.state.lock();
        loop {
            match *state {
                State::Dismissed => return false,
                State::Writing(takeover) if takeover <= Instant::now() => return true,
                State::Writing(takeover) => {
                    self.changed.wait_until(&mut state, takeover);
                }
                State::Written => {
                    *state = State::Pausing;
                    self.changed.wait_for(&mut state, TAKEOVER_DELAY);
                }
                State::Pausing | State::Idle => {
                    *state = State::Idle;
                    self.changed.wait(&mut state);
                }
            }
        }
    }
}
