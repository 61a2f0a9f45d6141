//! Ends the waits of other threads.

use std::time::Duration;

use parking_lot::{Condvar, Mutex};

#[derive(Default)]
pub(super) struct Signal(Mutex<State>, Condvar);

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum State {
    #[default]
    Quiet,
    /// The next [`Signal::wait_or_wake`] returns at once.
    Woken,
    /// All waits have ended, for good.
    Raised,
}

impl Signal {
    pub(super) fn raise(&self) {
        *self.0.lock() = State::Raised;
        self.1.notify_all();
    }

    pub(super) fn wake(&self) {
        let mut state = self.0.lock();
        if *state == State::Quiet {
            *state = State::Woken;
            self.1.notify_all();
        }
    }

    pub(super) fn is_raised(&self) -> bool {
        *self.0.lock() == State::Raised
    }

    /// Returns true if the signal is raised.
    pub(super) fn wait(&self, timeout: Duration) -> bool {
        let mut state = self.0.lock();
        self.1
            .wait_while_for(&mut state, |it| *it != State::Raised, timeout);
        *state == State::Raised
    }

    /// Also ends after [`wake`](Self::wake), and then returns true.
    pub(super) fn wait_or_wake(&self, timeout: Duration) -> bool {
        let mut state = self.0.lock();
        self.1
            .wait_while_for(&mut state, |it| *it == State::Quiet, timeout);
        let is_woken = *state == State::Woken;
        if is_woken {
            *state = State::Quiet;
        }
        is_woken
    }
}
