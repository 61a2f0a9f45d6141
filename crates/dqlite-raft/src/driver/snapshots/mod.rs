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
//! then begins one itself, and does not tell raft; see `snapshot_without_entry`. The host can ask
//! for such a snapshot, too.
//!
//! The leader's snapshot comes from `incoming_snapshot.rs`. It replaces the log, so the write queue
//! writes it, and raft then calls `install_snapshot`.

mod apply;
mod schedule;
mod write;

use std::cell::{Cell, RefCell};
use std::time::Instant;

use super::snapshot_job::SnapshotJob;
use crate::compaction::{AppliedLog, Compaction, Cost, UnappliedLog};
use crate::libdqlite::SnapshotWrite;
use crate::offer_cost::Changes;

pub(super) struct Snapshots {
    log: RefCell<AppliedLog>,
    unapplied: RefCell<UnappliedLog>,
    changes: Cell<Changes>,
    limits: Cell<Compaction>,
    limits_read: Cell<Instant>,
    pending: RefCell<Option<PendingSnapshot>>,
    /// True if the log of the start has made a snapshot due, until one is written. A crash may have
    /// ended that snapshot before. If it were spread again, a node that is killed every few seconds
    /// would never end one, and each start would take longer.
    is_overdue: Cell<bool>,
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
            is_overdue: Cell::new(false),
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

    /// Returns true if the entries after the snapshot that is being written reach this many halves
    /// of a pause.
    fn reaches_pause(&self, halves: u64) -> bool {
        let after = self.after_pending();
        after.is_some_and(|it| it.reaches_pause(halves, self.limits.get()))
    }

    /// The cost of the entries after the snapshot that is being written.
    fn after_pending(&self) -> Option<Cost> {
        let replaced = self.pending.borrow().as_ref()?.replaced;
        Some(self.since_snapshot().without(replaced))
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
