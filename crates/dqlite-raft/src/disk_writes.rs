//! How raft's writes to the disk are getting on. PURE.

use std::time::{Duration, Instant};

/// The writes of entries, of the term and of the vote. Any thread can read this, also while raft's
/// own waits for the disk.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DiskWrites {
    /// What raft is waiting for.
    pub pending: Option<PendingWrite>,
    /// Set from a failed write until entries are stored again.
    pub failure: Option<WriteFailure>,
    /// The size of the last snapshot, if it could not be written.
    pub failed_snapshot_bytes: Option<u64>,
    /// Why the leader's snapshot has not fit on the disk, until this node has caught up.
    pub refused_snapshot: Option<String>,
    /// True while snapshots fail, and the log has no room for more entries.
    pub is_log_full: bool,
    /// While this node leads: the voters that cannot write or have a full log, if no majority is
    /// left without them.
    pub blocking_voters: Vec<String>,
    /// The size of all writes since the start.
    pub total_bytes: u64,
    /// The number of small writes since the start. Each ends with a sync.
    pub syncs: u64,
    /// The time of these writes.
    pub sync_time: Duration,
    queued_writes: u64,
    queued_bytes: u64,
}

/// The writes that the disk is working on. Later ones wait for them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PendingWrite {
    /// When they began, or when the write before them ended.
    pub since: Instant,
    /// The size of the entries.
    pub bytes: u64,
}

/// A write that has failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WriteFailure {
    /// When it failed.
    pub at: Instant,
    /// The size of the write.
    pub bytes: u64,
    /// True if the disk or the quota is full.
    pub lacks_space: bool,
    /// The operation, the file and the reason.
    pub reason: String,
}

/// What the host thinks of the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskFitness {
    /// The disk has no problem.
    Sound,
    /// The disk is almost full, or has stalled lately. Other voters get a head start in elections.
    Doubtful,
    /// Writes fail. The node does not stand for election, and asks the leader for no entries.
    Unwritable,
}

impl DiskWrites {
    /// The size of the writes that have ended since the start.
    pub const fn ended_bytes(&self) -> u64 {
        self.total_bytes - self.queued_bytes
    }

    pub(crate) fn add_sync(&mut self, time: Duration) {
        self.syncs += 1;
        self.sync_time += time;
    }

    pub(crate) fn begin(&mut self, bytes: u64, since: Instant) {
        self.total_bytes += bytes;
        self.queued_writes += 1;
        self.queued_bytes += bytes;
        self.pending.get_or_insert(PendingWrite { since, bytes });
    }

    pub(crate) fn end(&mut self, bytes: u64, now: Instant) {
        assert!(self.queued_writes > 0, "a write ends that has not begun");
        self.queued_writes -= 1;
        self.queued_bytes -= bytes;

        // The disk has made progress, so the wait for the other writes counts from now.
        self.pending = None;
        if self.queued_writes > 0 {
            self.pending = Some(PendingWrite {
                since: now,
                bytes: self.queued_bytes,
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_end_of_a_write_is_progress() {
        let (mut writes, start) = (DiskWrites::default(), Instant::now());
        let after = |seconds| start + Duration::from_secs(seconds);
        let pending = |since, bytes| Some(PendingWrite { since, bytes });
        writes.begin(8, start);
        writes.begin(16, after(1));
        writes.begin(32, after(2));
        assert_eq!(writes.pending, pending(start, 8));
        writes.end(8, after(3));
        assert_eq!(writes.pending, pending(after(3), 48));
        writes.end(16, after(4));
        writes.end(32, after(4));
        assert_eq!(writes.pending, None);
    }
}
