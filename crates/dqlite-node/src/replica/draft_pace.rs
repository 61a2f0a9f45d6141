//! Slows a draft down, so that small commits and all members keep up with it.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

use dqlite_raft::{Congestion, Raft};
use dqlite_store::Interrupt;

const INTERRUPT_INTERVAL: Duration = Duration::from_millis(50);

pub(super) struct DraftPace {
    raft: Raft,
    /// The longest wait before one piece.
    timeout: Duration,
    /// True from a wait for a member that has timed out, until no member lags. Otherwise a member
    /// whose disk hangs would delay each piece by the timeout.
    has_given_up: AtomicBool,
}

impl DraftPace {
    pub(super) const fn new(raft: Raft, timeout: Duration) -> Self {
        Self {
            raft,
            timeout,
            has_given_up: AtomicBool::new(false),
        }
    }

    /// Waits until the next piece may be sent.
    pub(super) fn wait(&self, interrupt: &dyn Interrupt) {
        let deadline = Instant::now() + self.timeout;
        loop {
            let Some(congestion) = self.raft.status().congestion else {
                return self.has_given_up.store(false, Relaxed);
            };

            let now = Instant::now();
            if congestion == Congestion::Member {
                if now >= deadline {
                    self.has_given_up.store(true, Relaxed);
                }
                if self.has_given_up.load(Relaxed) {
                    return;
                }
            }
            if now >= deadline || interrupt.is_requested() {
                return;
            }

            self.raft.wait_for(now + INTERRUPT_INTERVAL, |status| {
                status.congestion != Some(congestion)
            });
        }
    }
}
