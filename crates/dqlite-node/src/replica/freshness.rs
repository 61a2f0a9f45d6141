//! Knows how old the databases of this node may be. The module `freshness` keeps it up to date.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use dqlite_raft::boot_time;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

use crate::time::micros;

/// The time after the last request at which the questions end.
const INTEREST: Duration = Duration::from_secs(5);

/// How old the databases of this node may be.
#[derive(Debug, Default)]
pub(crate) struct Freshness {
    /// All that was committed before is applied here. In microseconds since the boot; 0: unknown.
    confirmed: AtomicU64,
    /// When somebody last wanted to know.
    wanted: AtomicU64,
    pub(crate) ask: Notify,
    pub(crate) answered: Notify,
    is_stopping: AtomicBool,
}

impl Freshness {
    /// The age; `None` if it is unknown.
    pub(crate) fn age(&self) -> Option<Duration> {
        let now = boot_time();
        let wanted = self.wanted.swap(micros(now), Ordering::Relaxed);
        if wanted == 0 || now.saturating_sub(Duration::from_micros(wanted)) > INTEREST / 2 {
            // Perhaps nobody is asked at the moment.
            self.ask.notify_one();
        }
        let confirmed = self.confirmed.load(Ordering::Acquire);
        (confirmed > 0).then(|| now.saturating_sub(Duration::from_micros(confirmed)))
    }

    /// Returns true as soon as the databases are at most this old, or false at the deadline.
    pub(crate) async fn wait(&self, max_age: Duration, deadline: Instant) -> bool {
        loop {
            let answered = self.answered.notified();
            if self.age().is_some_and(|age| age <= max_age) {
                return true;
            }
            self.ask.notify_one();
            if timeout_at(deadline, answered).await.is_err() {
                return false;
            }
        }
    }

    pub(crate) fn is_wanted(&self) -> bool {
        let wanted = Duration::from_micros(self.wanted.load(Ordering::Relaxed));
        !wanted.is_zero() && boot_time().saturating_sub(wanted) < INTEREST
    }

    /// Sends all later reads at the level `fresh` to the leader. A transaction that has its state
    /// goes on, and the stop waits for it.
    pub(crate) fn stop(&self) {
        self.is_stopping.store(true, Ordering::SeqCst);
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.is_stopping.load(Ordering::SeqCst)
    }

    pub(crate) fn confirm(&self, at: Duration) {
        self.confirmed.fetch_max(micros(at), Ordering::AcqRel);
    }
}
