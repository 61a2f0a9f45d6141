//! Counts the reads that this node answers, for monitoring.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use dqlite_control::status::Reads;
use dqlite_raft::{Raft, boot_time};

use crate::time::micros;

#[derive(Debug, Default)]
pub(crate) struct ReadCounters {
    /// The queries without a write, by the level of their session.
    pub(crate) leader: AtomicU64,
    pub(crate) local: AtomicU64,
    pub(crate) fresh: AtomicU64,
    /// The fresh reads that this follower has got while it had no permit.
    pub(crate) without_permit: AtomicU64,
    /// The waits of fresh reads for the leader's answer or for entries in doubt, and their time.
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
    pub(crate) fn describe(&self, raft: &Raft) -> Reads {
        let permits = raft.permit_statistics();
        let count = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        Reads {
            leader: count(&self.leader),
            local: count(&self.local),
            fresh: count(&self.fresh),
            without_permit: count(&self.without_permit),
            waits: count(&self.waits),
            wait_us: count(&self.wait_us),
            refusals: count(&self.refusals),
            has_permit: raft.status().permit_at(boot_time()).is_some(),
            permit_holder_count: permits.holders.len(),
            permit_holders: permits.holders,
            commit_waits: permits.commit_waits,
            commit_wait_us: micros(permits.commit_wait_time),
        }
    }
}
