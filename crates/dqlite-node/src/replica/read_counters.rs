//! Counts the reads that this node answers, for monitoring.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use serde_json::{Value, json};

use crate::time::micros;

#[derive(Debug, Default)]
pub(crate) struct ReadCounters {
    /// The queries without a write, by the level of their session.
    pub(crate) leader: AtomicU64,
    pub(crate) local: AtomicU64,
    pub(crate) fresh: AtomicU64,
    /// The waits of fresh reads for the leader's confirmation, and their time.
    waits: AtomicU64,
    wait_us: AtomicU64,
    /// The statements of fresh sessions that this node has left to the leader for lack of that.
    pub(crate) refusals: AtomicU64,
}

impl ReadCounters {
    pub(crate) fn add_wait(&self, time: Duration) {
        self.waits.fetch_add(1, Ordering::Relaxed);
        self.wait_us.fetch_add(micros(time), Ordering::Relaxed);
    }

    /// The part `reads` of the status document.
    pub(crate) fn to_json(&self) -> Value {
        let count = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        json!({
            "leader": count(&self.leader),
            "local": count(&self.local),
            "fresh": count(&self.fresh),
            "waits": count(&self.waits),
            "wait_us": count(&self.wait_us),
            "refusals": count(&self.refusals),
        })
    }
}
