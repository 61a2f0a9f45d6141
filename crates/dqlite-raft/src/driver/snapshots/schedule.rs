//! Finds out when a snapshot is due, and when entries must wait for one.

use std::time::Duration;

use crate::driver::{Driver, Phase};
use crate::status::{Congestion, Role};

/// How often the state machine is asked for the limits of the log.
const LIMITS_INTERVAL: Duration = Duration::from_millis(500);
/// A spread snapshot should be written when the later entries reach this part of a limit, as with
/// PostgreSQL's `checkpoint_completion_target`.
const COMPLETION_TARGET: f64 = 0.9;

impl Driver {
    /// Lets raft take a snapshot after the next entry if one is due.
    pub(in crate::driver) fn schedule_snapshot(&self) {
        let snapshots = &self.snapshots;
        let now = self.host.instant();
        if now - snapshots.limits_read.get() >= LIMITS_INTERVAL {
            snapshots.limits.set(self.machine.compaction());
            snapshots.limits_read.set(now);
        }

        // The next entry may be a barrier, which does not pass through `apply_entry`.
        self.update_snapshot_due(self.raft.last_applied() + 1);
        if self.waits_for_entry() {
            self.want_entry();
        }

        // The attempt would take the space that the host has measured for the leader's snapshot.
        let is_retry_due = snapshots.retry_time().is_some_and(|time| now >= time);
        if is_retry_due && !self.is_receiving_snapshot() {
            self.repeat_snapshot(now);
        }
    }

    /// Tells the thread that writes the snapshot how far it should be; see [`crate::spreading`].
    pub(in crate::driver) fn publish_due_part(&self) {
        let Some(after) = self.snapshots.after_pending() else {
            return;
        };

        // A stop, the leader's snapshot and an offer to a member each wait for the running one.
        let is_awaited =
            !self.is_running() || self.needs_snapshot() || !self.shared.offers.lock().is_empty();
        let is_late = self.snapshots.is_overdue.get() || self.has_failed_snapshot();
        let part = if is_awaited || is_late {
            1.0
        } else {
            let applied = self.raft.last_applied();
            let entries = applied.saturating_sub(self.snapshots.newest());
            after.used_part(entries, self.snapshots.limits.get()) / COMPLETION_TARGET
        };
        self.shared.due_part.set(part);
    }

    /// Returns true while new entries must wait for the snapshot that is being written. Writers
    /// that are faster than the disk would otherwise fill the memory with log.
    pub(in crate::driver) fn is_paused(&self) -> bool {
        self.snapshots.reaches_pause(2)
    }

    /// Tells a large writer to wait before it causes a pause, or outruns a member.
    pub(in crate::driver) fn congestion(&self) -> Option<Congestion> {
        if !self.leadership.is_established() {
            return None;
        }

        if self.snapshots.reaches_pause(1) {
            return Some(Congestion::Snapshot);
        }

        let max_lag_bytes = self.snapshots.limits.get().keep_bytes / 2;
        let log = self.snapshots.log.borrow();
        let lags = log.exceeds_after(self.slowest_progress()?, max_lag_bytes);
        lags.then_some(Congestion::Member)
    }

    /// The last entry that all members have that follow the log. Those with an offer do not.
    fn slowest_progress(&self) -> Option<u64> {
        let (members, followers) = (self.published.members(), self.followers.borrow());
        let (offers, now) = (self.shared.offers.lock(), self.host.instant());

        let following = members
            .iter()
            .filter(|it| it.role != Role::Spare && !offers.contains_key(&it.id));
        following
            .filter_map(|it| {
                followers
                    .get(&it.id)?
                    .progress(self.config.election_timeout, now)
            })
            .min()
    }

    pub(in crate::driver) const fn pause_bytes(&self) -> u64 {
        self.snapshots.limits.get().pause_bytes
    }

    /// Returns true if the log takes too much memory, and only an entry is missing for a snapshot.
    pub(in crate::driver) fn waits_for_entry(&self) -> bool {
        let limits = self.snapshots.limits.get();
        self.snapshots.log.borrow().is_too_large(limits) && self.may_take_snapshot()
    }

    /// Returns true if a snapshot will soon free memory.
    pub(in crate::driver) fn has_pending_snapshot(&self) -> bool {
        // A snapshot that has failed before will probably free nothing.
        (self.snapshots.is_writing() && !self.has_failed_snapshot()) || self.waits_for_entry()
    }

    /// Returns true from the failure of a snapshot until one succeeds, or is given up.
    pub(super) fn has_failed_snapshot(&self) -> bool {
        let writes = self.shared.disk_writes.lock();
        writes.failed_snapshot_bytes.is_some()
    }

    pub(in crate::driver) fn is_log_full(&self) -> bool {
        self.shared.disk_writes.lock().is_log_full
    }

    pub(super) fn may_take_snapshot(&self) -> bool {
        !self.snapshots.is_writing() && !self.is_receiving_snapshot()
    }

    /// Returns true if the log had this entry at the start.
    fn is_of_start(&self, index: u64) -> bool {
        // The only voter applies its log before the end of that log is noted.
        self.phase.get() == Phase::Starting || index <= self.published.restore_until.get()
    }

    /// Tells raft whether it takes a snapshot once it has applied the entry `applied`.
    pub(super) fn update_snapshot_due(&self, applied: u64) {
        let limits = self.snapshots.limits.get();
        let is_due = self.snapshots.log.borrow().is_snapshot_due(applied, limits);
        if is_due && self.is_of_start(applied) {
            self.snapshots.is_overdue.set(true);
        }
        self.raft
            .set_snapshot_due(is_due && self.may_take_snapshot());
    }
}
