//! Connects raft to the state machine: applies entries, and takes, writes and installs snapshots.
//!
//! The data of a snapshot never passes through raft. A snapshot of this node takes these steps:
//!
//! 1. `schedule_snapshot` or `apply_entry` finds that one is due by the [`Compaction`] limits.
//! 2. Raft asks for it after the next entry. `queue_snapshot` takes the state, which is immutable.
//! 3. The write queue closes the open segment, because only closed segments can be removed.
//! 4. Another thread runs the [`SnapshotJob`], while raft goes on.
//! 5. `snapshot_written` tells raft, which shortens its log in memory.
//!
//! Raft does not learn of a failure, because it begins a snapshot only after another entry, and a
//! full log takes none. The snapshot stays pending, and the job is repeated with the newest state.
//!
//! A follower with a full disk gets no entries, so raft never asks it for a snapshot. The driver
//! then begins one itself, and does not tell raft; see `snapshot_without_entry`.
//!
//! The leader's snapshot comes from `incoming_snapshot.rs`. It replaces the log, so the write queue
//! writes it, and raft then calls `install_snapshot`.

use std::cell::{Cell, RefCell};
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use dqlite_log::snapshot::Description;
use dqlite_log::{Entry, Position, is_lack_of_space};

use super::snapshot_job::SnapshotJob;
use super::write_queue::WriteRequest;
use super::{Driver, Phase};
use crate::compaction::{AppliedLog, Compaction, Cost, UnappliedLog};
use crate::error::Error;
use crate::interface::Snapshot;
use crate::libdqlite::{SnapshotWrite, WriteResult};
use crate::offer_cost::Changes;
use crate::status::{Congestion, Role};

/// How often the state machine is asked for the limits of the log.
const LIMITS_INTERVAL: Duration = Duration::from_millis(500);
/// The pause after a snapshot that could not be written lasts twice as long as the attempt, within
/// these limits.
const MIN_RETRY_DELAY: Duration = Duration::from_secs(1);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(30);

pub(super) struct Snapshots {
    log: RefCell<AppliedLog>,
    unapplied: RefCell<UnappliedLog>,
    changes: Cell<Changes>,
    limits: Cell<Compaction>,
    limits_read: Cell<Instant>,
    pending: RefCell<Option<PendingSnapshot>>,
    /// The snapshot of this node, from the closing of the segment until a thread takes it.
    pub(super) job: Cell<Option<SnapshotJob>>,
}

/// The snapshot that is being written.
struct PendingSnapshot {
    /// The last entry for which raft has asked. A repeated job may have later ones, too.
    index: u64,
    attempt: Attempt,
    /// The cost of the entries that the last attempt replaces.
    replaced: Cost,
    /// The number of entries that stay in memory. `None` if the snapshot replaces the log.
    trailing: Option<u32>,
    /// `None` if raft has not asked for the snapshot.
    request: Option<SnapshotWrite>,
}

enum Attempt {
    /// This job runs since then.
    Running(SnapshotJob, Instant),
    /// The last job has failed, and the next one begins at this time.
    Planned { time: Instant, lacks_space: bool },
}

impl Snapshots {
    pub(super) fn new(limits: Compaction, now: Instant) -> Self {
        Self {
            log: RefCell::default(),
            unapplied: RefCell::default(),
            changes: Cell::default(),
            limits: Cell::new(limits),
            limits_read: Cell::new(now),
            pending: RefCell::default(),
            job: Cell::new(None),
        }
    }

    pub(super) fn is_writing(&self) -> bool {
        self.pending.borrow().is_some()
    }

    /// Returns true while a snapshot is being written, and does not wait for its next attempt.
    pub(super) fn is_running(&self) -> bool {
        self.is_writing() && self.retry_time().is_none()
    }

    pub(super) const fn changes(&self) -> Changes {
        self.changes.get()
    }

    pub(super) fn since_snapshot(&self) -> Cost {
        self.log.borrow().since_snapshot()
    }

    /// Returns true if the entries behind the snapshot that is being written reach so many halves
    /// of a pause.
    fn reaches_pause(&self, halves: u64) -> bool {
        let Some(pending) = &*self.pending.borrow() else {
            return false;
        };
        let behind = self.since_snapshot().without(pending.replaced);
        behind.reaches_pause(halves, self.limits.get())
    }

    /// When the pending snapshot is tried again, if its last attempt has failed.
    fn retry_time(&self) -> Option<Instant> {
        match self.pending.borrow().as_ref()?.attempt {
            Attempt::Planned { time, .. } => Some(time),
            Attempt::Running(..) => None,
        }
    }

    /// The index of the newest snapshot, which may not be complete yet.
    pub(super) fn newest(&self) -> u64 {
        match &*self.pending.borrow() {
            Some(pending) => pending.index,
            None => self.log.borrow().snapshot(),
        }
    }
}

// The state machine. Raft's callbacks call these methods.
impl Driver {
    /// Applies the next committed entry. Returns false if the node has failed.
    pub(super) fn apply_entry(&self, entry: &[u8]) -> bool {
        // Raft does not stop after each error, and would offer the refused entry again.
        if self.phase.get() == Phase::Failed {
            return false;
        }
        let (index, committed) = (self.raft.last_applied() + 1, self.raft.commit_index());
        assert!(index <= committed, "entry {index} is not committed");

        self.publish_commit(committed);
        let expansion = match self.machine.apply(entry) {
            Ok(expansion) => expansion,
            Err(reason) => {
                let text = format!("entry {index} of the log: {reason}");
                self.fail(Error::Damaged(text));
                return false;
            }
        };

        // Raft decides on a snapshot before this step of it ends, so it must know now.
        let is_unwanted = !self.machine.is_portable(entry);
        let cost = Cost::of_entry(entry.len() as u64, expansion, is_unwanted);
        self.snapshots.log.borrow_mut().push(index, cost);
        self.snapshots.changes.update(|changes| Changes {
            bytes: changes.bytes + cost.backlog_bytes,
            references: changes.references + u64::from(is_unwanted),
        });
        self.update_snapshot_due(index);
        true
    }

    /// Call this for the entries that raft appends, from index `first` on.
    pub(super) fn count_unapplied(&self, first: u64, entries: &[Entry<&[u8]>]) {
        let mut unapplied = self.snapshots.unapplied.borrow_mut();
        for (index, entry) in (first..).zip(entries) {
            unapplied.push(index, self.size_for_follower(entry));
        }
    }

    /// See [`Status::backlog_bytes`](crate::Status::backlog_bytes).
    ///
    /// A follower acknowledges an entry before it learns of the commit. If that answer told the
    /// room without the entry, the leader would admit a second transaction for the same space.
    pub(super) fn backlog_bytes(&self) -> u64 {
        let mut unapplied = self.snapshots.unapplied.borrow_mut();
        unapplied.keep_only(self.raft.last_applied() + 1..=self.raft.last_index());

        let applied_bytes = self.snapshots.since_snapshot().backlog_bytes;
        if self.is_elected() {
            applied_bytes
        } else {
            applied_bytes + unapplied.bytes()
        }
    }

    /// Makes the snapshot of the start, or that of the leader, the state.
    pub(super) fn install_snapshot(&self) {
        let (index, snapshot) = self.incoming.end_install();
        assert!(
            !self.leadership.is_established(),
            "a snapshot replaces the state of a leader"
        );

        self.publish_commit(index);
        snapshot.install();
        self.snapshots.log.replace(AppliedLog::after(index));
    }

    /// Call this when raft has installed the newest snapshot of the directory.
    pub(super) fn snapshot_loaded(&self) {
        let applied = self.raft.last_applied();
        self.snapshots.log.replace(AppliedLog::after(applied));
        // The limits depend on the size of the data.
        self.snapshots.limits.set(self.machine.compaction());
    }
}

// When a snapshot is due, and when entries must wait for one.
impl Driver {
    /// Lets raft take a snapshot after the next entry if one is due.
    pub(super) fn schedule_snapshot(&self) {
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

    /// Returns true while new entries must wait for the snapshot that is being written. Writers
    /// that are faster than the disk would otherwise fill the memory with log.
    pub(super) fn is_paused(&self) -> bool {
        self.snapshots.reaches_pause(2)
    }

    /// Tells a large writer to wait before it causes a pause, or outruns a member.
    pub(super) fn congestion(&self) -> Option<Congestion> {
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

    pub(super) const fn pause_bytes(&self) -> u64 {
        self.snapshots.limits.get().pause_bytes
    }

    /// Returns true if the log takes too much memory, and only an entry is missing for a snapshot.
    pub(super) fn waits_for_entry(&self) -> bool {
        let limits = self.snapshots.limits.get();
        self.snapshots.log.borrow().is_too_large(limits) && self.may_take_snapshot()
    }

    /// Returns true if a snapshot will soon free memory.
    pub(super) fn has_pending_snapshot(&self) -> bool {
        // A snapshot that has failed before will probably free nothing.
        let is_failing = || {
            self.shared
                .disk_writes
                .lock()
                .failed_snapshot_bytes
                .is_some()
        };
        (self.snapshots.is_writing() && !is_failing()) || self.waits_for_entry()
    }

    pub(super) fn is_log_full(&self) -> bool {
        self.shared.disk_writes.lock().is_log_full
    }

    fn may_take_snapshot(&self) -> bool {
        !self.snapshots.is_writing() && !self.is_receiving_snapshot()
    }

    /// Tells raft whether it takes a snapshot once it has applied the entry `applied`.
    fn update_snapshot_due(&self, applied: u64) {
        let limits = self.snapshots.limits.get();
        let is_due = self.snapshots.log.borrow().is_snapshot_due(applied, limits);
        self.raft
            .set_snapshot_due(is_due && self.may_take_snapshot());
    }
}

// The writing of a snapshot.
impl Driver {
    /// A snapshot to write beside the log. The caller reports the end with `Call::SnapshotWritten`.
    pub(crate) fn take_snapshot_job(&self) -> Option<SnapshotJob> {
        self.snapshots.job.take()
    }

    /// Queues the write of the leader's snapshot, or of the present state.
    ///
    /// Raft does not say which one it means. But no own snapshot is due while the leader's is on
    /// its way.
    pub(super) fn queue_snapshot(&self, description: Description, request: SnapshotWrite) {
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
    pub(super) fn snapshot_without_entry(&self) {
        let index = self.raft.last_applied();
        if !self.waits_for_entry() || index <= self.snapshots.newest() {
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
    pub(super) fn snapshot_written(&self, result: &io::Result<()>) {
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
    pub(super) fn give_up_failed_snapshot(&self) {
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
    pub(super) fn cancel_snapshot(&self) {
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
        let is_log_full = since_snapshot.reaches_pause(4, limits);
        self.publish_snapshot_result(Some(job.data.unstored_bytes()), is_log_full);
        tracing::error!("{reason}");

        // The state of the job is dropped here. It could keep a database that is dropped next.
        let now = self.host.instant();
        let delay = (2 * (now - began)).clamp(MIN_RETRY_DELAY, MAX_RETRY_DELAY);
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
    fn repeat_snapshot(&self, now: Instant) {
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
    pub(super) fn describe_present_state(&self) -> Result<Description, Error> {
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
