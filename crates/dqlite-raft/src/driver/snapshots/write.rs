//! Queues the write of a snapshot, repeats a failed one, and tells raft of the end.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use dqlite_log::snapshot::Description;
use dqlite_log::{Position, is_lack_of_space};

use super::{Attempt, PendingSnapshot};
use crate::driver::Driver;
use crate::driver::snapshot_job::SnapshotJob;
use crate::driver::write_queue::WriteRequest;
use crate::error::Error;
use crate::interface::Snapshot;
use crate::libdqlite::{SnapshotWrite, WriteResult};

/// The pause after a snapshot that has failed again lasts twice as long as the attempt, within
/// these limits. The first pause is the shortest.
const MIN_RETRY_DELAY: Duration = Duration::from_secs(1);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(30);

impl Driver {
    /// A snapshot to write beside the log. The caller reports the end with `Call::SnapshotWritten`.
    pub(crate) fn take_snapshot_job(&self) -> Option<SnapshotJob> {
        self.snapshots.job.take()
    }

    /// Queues the write of the leader's snapshot, or of the present state.
    ///
    /// Raft does not say which one it means. But no own snapshot is due while the leader's is on
    /// its way.
    pub(in crate::driver) fn queue_snapshot(
        &self,
        description: Description,
        request: SnapshotWrite,
    ) {
        assert!(!self.snapshots.is_writing(), "two snapshots at once");
        let index = description.last.index;
        let log = self.snapshots.log.borrow();

        let (job, trailing) = if let Some((announced, data)) = self.incoming.installing() {
            assert_eq!(announced, index, "raft installs another snapshot");
            assert!(
                index > self.raft.commit_index(),
                "a snapshot reverts commits"
            );

            let job = self.snapshot_job(description, data, index);
            self.write_queue.push(WriteRequest::Install(job.clone()));
            (job, None)
        } else {
            assert_eq!(
                self.raft.last_applied(),
                index,
                "the state is of another entry"
            );

            let trailing = log.trailing(index, self.snapshots.limits.get());
            (self.queue_present_state(description), Some(trailing.memory))
        };

        self.snapshots.pending.replace(Some(PendingSnapshot {
            index,
            attempt: Attempt::Running(job, self.host.instant()),
            replaced: log.since_snapshot(),
            trailing,
            request: Some(request),
        }));
    }

    /// Begins a snapshot if one is due, and only an entry is missing. Call this outside of raft's
    /// callbacks, when the leader's snapshot has not fit.
    ///
    /// A follower may have applied a drop, while its last snapshot still holds the space of that
    /// database. If the next entry is too large for the rest of the disk, neither that entry nor
    /// the leader's snapshot ever arrives.
    pub(in crate::driver) fn snapshot_without_entry(&self) {
        if self.waits_for_entry() {
            self.begin_snapshot();
        }
    }

    /// Begins a snapshot without raft, unless one is on its way or has all applied entries. Call
    /// this outside of raft's callbacks.
    pub(in crate::driver) fn begin_snapshot(&self) {
        let index = self.raft.last_applied();
        if !self.is_running() || !self.may_take_snapshot() || index <= self.snapshots.newest() {
            return;
        }
        let description = match self.describe_present_state() {
            Ok(description) => description,
            Err(reason) => return tracing::error!("take a snapshot: {reason}"),
        };

        // An entry may arrive after all, and raft must not ask for a second snapshot then.
        self.raft.set_snapshot_due(false);

        let (log, limits) = (self.snapshots.log.borrow(), self.snapshots.limits.get());
        let job = self.queue_present_state(description);
        self.snapshots.pending.replace(Some(PendingSnapshot {
            index,
            attempt: Attempt::Running(job, self.host.instant()),
            replaced: log.since_snapshot(),
            trailing: Some(log.trailing(index, limits).memory),
            request: None,
        }));
    }

    /// Tells raft and the host how the write of the pending snapshot has ended.
    pub(in crate::driver) fn snapshot_written(&self, result: &io::Result<()>) {
        let pending = self.snapshots.pending.take();
        let pending = pending.expect("a snapshot is being written");
        // The limits depend on the size of the data.
        self.snapshots.limits.set(self.machine.compaction());

        match result {
            Ok(()) => self.finish_snapshot(pending),
            Err(reason) => self.handle_failed_snapshot(pending, reason),
        }
    }

    /// Tells raft that the pending snapshot has failed, if it waits for its next attempt. The
    /// leader's snapshot can then take its place.
    pub(in crate::driver) fn give_up_failed_snapshot(&self) {
        if self.snapshots.retry_time().is_some()
            && let Some(pending) = self.snapshots.pending.take()
        {
            // Raft refuses the leader's snapshot if it has begun another one of its own.
            self.raft.set_snapshot_due(false);
            self.answer_raft(pending, WriteResult::Failed);
            self.publish_snapshot_result(None, false);
        }
    }

    /// Returns the request of a closed raft.
    pub(in crate::driver) fn cancel_snapshot(&self) {
        if let Some(pending) = self.snapshots.pending.take() {
            self.answer_raft(pending, WriteResult::Canceled);
        }
    }

    fn answer_raft(&self, pending: PendingSnapshot, result: WriteResult) {
        if let Some(request) = pending.request {
            self.raft.finish_snapshot(self, request, result);
        }
    }

    fn finish_snapshot(&self, pending: PendingSnapshot) {
        self.publish_snapshot_result(None, false);
        self.snapshots.is_overdue.set(false);

        // Raft reads the number of trailing entries only now, so it can include what members have
        // come to need during the write.
        if let Some(trailing) = pending.trailing {
            let index = pending.index;
            let kept = trailing.max(self.entries_needed_by_members(index));
            self.snapshots.log.borrow_mut().compact(index, kept);
            self.raft.set_trailing_entries(kept);
        }
        self.answer_raft(pending, WriteResult::Stored);
    }

    /// The log still has all entries, so the node goes on until the log takes too much memory.
    fn handle_failed_snapshot(&self, mut pending: PendingSnapshot, reason: &io::Error) {
        let Attempt::Running(job, began) = pending.attempt else {
            unreachable!("only a running job reports its end");
        };
        let (since_snapshot, limits) =
            (self.snapshots.since_snapshot(), self.snapshots.limits.get());

        // The first attempt was spread, so its time and the entries meanwhile say nothing about the
        // disk. Otherwise one passing error would refuse all writes for 20 s.
        let now = self.host.instant();
        let (took, log) = if self.has_failed_snapshot() {
            (now - began, since_snapshot)
        } else {
            (Duration::ZERO, pending.replaced)
        };
        let is_log_full = log.reaches_pause(4, limits);
        self.publish_snapshot_result(Some(job.data.unstored_bytes()), is_log_full);
        tracing::error!("{reason}");

        // The state of the job is dropped here. It could keep a database that is dropped next.
        let delay = (2 * took).clamp(MIN_RETRY_DELAY, MAX_RETRY_DELAY);
        pending.attempt = Attempt::Planned {
            time: now + delay,
            lacks_space: is_lack_of_space(reason),
        };
        pending.replaced = since_snapshot;
        self.snapshots.pending.replace(Some(pending));
    }

    /// Begins the next attempt of the pending snapshot, with the newest state. The former state may
    /// never fit, while a drop has made the newest one small.
    ///
    /// The file then has more entries than raft has asked for. That is safe, because raft never
    /// reads the file, and only keeps more of its log than it needs.
    pub(super) fn repeat_snapshot(&self, now: Instant) {
        let description = match self.describe_present_state() {
            Ok(description) => description,
            Err(reason) => return tracing::error!("repeat the snapshot: {reason}"),
        };
        let mut pending = self.snapshots.pending.borrow_mut();
        let pending = pending.as_mut().expect("a snapshot has failed");

        // The failed job has had the host's reserve already. The spare segments go only now: during
        // the pause, the log or another program would have taken their space.
        if let Attempt::Planned {
            lacks_space: true, ..
        } = pending.attempt
        {
            self.write_queue.push(WriteRequest::RemoveSpares);
        }

        let job = self.queue_present_state(description);
        pending.attempt = Attempt::Running(job, now);
        pending.replaced = self.snapshots.since_snapshot();
    }

    /// The place of the state machine's state in the log. Not for raft's callbacks: in the middle
    /// of a step, raft's indexes and the state may not agree yet.
    pub(in crate::driver) fn describe_present_state(&self) -> Result<Description, Error> {
        let index = self.raft.last_applied();
        let term = self.raft.term_of(index);

        Ok(Description {
            last: Position {
                term: term.expect("the log reaches the applied entry"),
                index,
            },
            members: self.raft.committed_members()?,
            members_index: self.raft.committed_members_index(),
        })
    }

    /// Queues a job that writes the state of the state machine, and returns that job.
    fn queue_present_state(&self, description: Description) -> SnapshotJob {
        let (index, limits) = (description.last.index, self.snapshots.limits.get());
        let trailing = self.snapshots.log.borrow().trailing(index, limits);
        let first_kept = (index + 1).saturating_sub(trailing.disk.into());

        let job = self.snapshot_job(description, self.machine.snapshot(), first_kept);
        self.write_queue.push(WriteRequest::Snapshot(job.clone()));
        job
    }

    fn publish_snapshot_result(&self, failed_bytes: Option<u64>, is_log_full: bool) {
        let mut writes = self.shared.disk_writes.lock();
        writes.failed_snapshot_bytes = failed_bytes;
        writes.is_log_full = is_log_full;
    }

    /// The number of entries up to `index` that stay for members that catch up, while memory lasts.
    /// Without room they need another snapshot, which is better than refusing writes.
    fn entries_needed_by_members(&self, index: u64) -> u32 {
        let Some(after) = self.log_needed_after() else {
            return 0;
        };
        if !self.host.has_spare_memory() {
            return 0;
        }

        // The entry `after` stays too, because the next message names its term.
        let needed = index.saturating_sub(after) + 1;
        u32::try_from(needed).unwrap_or(u32::MAX)
    }

    fn snapshot_job(
        &self,
        description: Description,
        data: Arc<dyn Snapshot>,
        first_kept: u64,
    ) -> SnapshotJob {
        SnapshotJob {
            directory: Arc::clone(&self.disk.directory),
            host: Arc::clone(&self.host),
            description,
            data,
            time_ms: self.time_ms(),
            compress: self.config.compress_snapshots,
            first_kept,
        }
    }
}
