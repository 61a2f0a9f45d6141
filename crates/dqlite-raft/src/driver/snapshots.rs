//! Connects raft to the state machine: applies entries, and takes, writes and restores snapshots.
//!
//! The data of a snapshot never passes through raft. Its buffers are empty.

use std::cell::{Cell, RefCell};
use std::ffi::{c_int, c_uint};
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{io, ptr};

use dqlite_log::snapshot::Description;
use dqlite_raft_sys as sys;

use super::incoming_snapshot::Incoming;
use super::snapshot_job::SnapshotJob;
use super::write_queue::{Report, Request};
use super::{Driver, Phase};
use crate::compaction::{AppliedLog, Compaction, UNWANTED_ENTRY_BYTES};
use crate::error::Error;
use crate::libdqlite::memory;

/// How often the state machine is asked for the limits of the log.
const LIMITS_INTERVAL: Duration = Duration::from_millis(500);
/// The pause after a snapshot that could not be written.
const RETRY_DELAY: Duration = Duration::from_secs(1);

pub(super) struct Snapshots {
    log: RefCell<AppliedLog>,
    limits: Cell<Compaction>,
    limits_read: Cell<Instant>,
    writing: RefCell<Option<Writing>>,
    /// The snapshot of this node, from the closing of the segment until a thread takes it.
    pub(super) job: Cell<Option<SnapshotJob>>,
    /// When the snapshot that is being written is tried again, because the log is full.
    retry_at: Cell<Option<Instant>>,
    failed_at: Cell<Option<Instant>>,
    /// Why the state machine has refused an entry or a snapshot.
    pub(super) failure: RefCell<Option<Error>>,
}

impl Snapshots {
    pub(super) fn new(limits: Compaction, now: Instant) -> Self {
        Self {
            log: RefCell::default(),
            limits: Cell::new(limits),
            limits_read: Cell::new(now),
            writing: RefCell::default(),
            job: Cell::new(None),
            retry_at: Cell::new(None),
            failed_at: Cell::new(None),
            failure: RefCell::default(),
        }
    }

    pub(super) fn is_writing(&self) -> bool {
        self.writing.borrow().is_some()
    }

    /// The index of the newest snapshot, which may not be complete yet.
    pub(super) fn newest(&self) -> u64 {
        let writing = self.writing.borrow().as_ref().map(Writing::index);
        writing.unwrap_or_else(|| self.log.borrow().snapshot())
    }

    /// Returns the request of a closed raft.
    pub(super) fn cancel(&self) {
        if let Some(writing) = self.writing.take() {
            (writing.report)(sys::RAFT_CANCELED);
        }
    }
}

/// The snapshot that is being written.
struct Writing {
    job: SnapshotJob,
    /// The size of the entries that the snapshot replaces.
    replaced_bytes: u64,
    /// The number of entries that stay in memory. `None` if the snapshot replaces the log.
    trailing: Option<u32>,
    report: Report,
}

impl Writing {
    const fn index(&self) -> u64 {
        self.job.description.last.index
    }
}

impl Driver {
    /// A snapshot to write beside the log. The caller reports the end with `Call::SnapshotWritten`.
    pub(crate) fn take_snapshot_job(&self) -> Option<SnapshotJob> {
        self.snapshots.job.take()
    }

    /// Call this when raft has installed the newest snapshot of the directory.
    pub(super) fn snapshot_loaded(&self) {
        self.snapshots
            .log
            .replace(AppliedLog::after(self.read(|raft| raft.last_applied)));
        // The limits depend on the size of the data.
        self.snapshots.limits.set(self.machine.compaction());
    }

    /// Lets raft take a snapshot after the next entry if one is due.
    pub(super) fn schedule_snapshot(&self) {
        let Snapshots {
            limits,
            limits_read,
            ..
        } = &self.snapshots;
        let now = self.host.instant();
        if now - limits_read.get() >= LIMITS_INTERVAL {
            limits.set(self.machine.compaction());
            limits_read.set(now);
        }
        self.set_threshold(self.read(|raft| raft.last_applied) + 1);
        if self.waits_for_entry() {
            self.want_entry();
        }
        if self.snapshots.retry_at.get().is_some_and(|at| now >= at) {
            self.snapshots.retry_at.set(None);
            let writing = self.snapshots.writing.borrow();
            self.snapshots
                .job
                .set(writing.as_ref().map(|it| it.job.clone()));
        }
    }

    /// Returns true while new entries must wait for the snapshot that is being written.
    pub(super) fn is_paused(&self) -> bool {
        let Snapshots { log, writing, .. } = &self.snapshots;
        writing.borrow().as_ref().is_some_and(|it| {
            let later_bytes = log.borrow().backlog_bytes() - it.replaced_bytes;
            later_bytes >= self.pause_bytes() || self.is_log_full()
        })
    }

    pub(super) const fn pause_bytes(&self) -> u64 {
        self.snapshots.limits.get().pause_bytes
    }

    pub(super) fn is_log_full(&self) -> bool {
        self.shared.disk_writes.lock().is_log_full
    }

    /// Returns true if the log takes too much memory, and only an entry is missing for a snapshot.
    pub(super) fn waits_for_entry(&self) -> bool {
        self.snapshots
            .log
            .borrow()
            .is_too_large(self.snapshots.limits.get())
            && self.may_take_snapshot()
    }

    pub(super) fn has_pending_snapshot(&self) -> bool {
        // The log is full while snapshots fail.
        (self.snapshots.is_writing() && !self.is_log_full()) || self.waits_for_entry()
    }

    fn may_take_snapshot(&self) -> bool {
        let has_failed = self
            .snapshots
            .failed_at
            .get()
            .is_some_and(|at| self.host.instant() - at < RETRY_DELAY);
        !has_failed && !self.snapshots.is_writing() && !self.is_receiving_snapshot()
    }

    fn set_threshold(&self, applied: u64) {
        let is_due = self
            .snapshots
            .log
            .borrow()
            .is_snapshot_due(applied, self.snapshots.limits.get());
        let threshold = if is_due && self.may_take_snapshot() {
            1
        } else {
            u32::MAX
        };
        // SAFETY: an initialized raft, on its thread. The call only stores the number.
        unsafe { sys::raft_set_snapshot_threshold(self.raft(), threshold) };
    }

    /// Raises a number of entries behind `index` for members that catch up, while memory lasts.
    /// Without room they need another snapshot, which is better than refusing writes.
    fn with_needed_log(&self, index: u64, trailing: u32) -> u32 {
        let needed = (self.log_needed_after())
            .filter(|_| self.host.has_spare_memory())
            .map_or(0, |after| index.saturating_sub(after) + 1);
        trailing.max(u32::try_from(needed).unwrap_or(u32::MAX))
    }

    /// Call this before the state machine shows the entries up to `index`.
    fn publish_commit(&self, index: u64) {
        self.shared
            .update(|status| status.committed = status.committed.max(index));
    }

    /// Queues the write of the leader's snapshot, or of the present state.
    pub(super) fn write_snapshot(&self, description: Description, report: Report) {
        let (Snapshots { log, limits, .. }, index) = (&self.snapshots, description.last.index);
        let (data, trailing) =
            if let Incoming::Installing(announced, data) = &*self.incoming.borrow() {
                assert_eq!(*announced, index, "raft installs another snapshot");
                assert!(
                    index > self.read(|raft| raft.commit_index),
                    "a snapshot reverts commits"
                );
                (Arc::clone(data), None)
            } else {
                assert_eq!(
                    self.read(|raft| raft.last_applied),
                    index,
                    "the state is of another entry"
                );
                (
                    self.machine.snapshot(),
                    Some(log.borrow().trailing(index, limits.get())),
                )
            };
        let job = SnapshotJob {
            directory: Arc::clone(&self.directory),
            host: Arc::clone(&self.host),
            description,
            data,
            time_ms: self.time_ms(),
            compress: self.config.compress_snapshots,
            first_kept: trailing.map_or(index, |it| (index + 1).saturating_sub(it.disk.into())),
        };
        let writing = Writing {
            job: job.clone(),
            replaced_bytes: log.borrow().backlog_bytes(),
            trailing: trailing.map(|it| it.memory),
            report,
        };
        assert!(
            self.snapshots.writing.replace(Some(writing)).is_none(),
            "two snapshots at once"
        );
        self.write_queue.push(match trailing {
            Some(_) => Request::Snapshot(job),
            None => Request::Install(job),
        });
    }

    pub(super) fn snapshot_written(&self, result: &io::Result<()>) {
        let Snapshots {
            log,
            limits,
            writing,
            ..
        } = &self.snapshots;
        let written = writing.take().expect("a snapshot is being written");
        limits.set(self.machine.compaction());
        let is_log_full =
            result.is_err() && log.borrow().backlog_bytes() / 2 >= limits.get().pause_bytes;
        let mut writes = self.shared.disk_writes.lock();
        writes.failed_snapshot_bytes = result.is_err().then(|| written.job.data.unstored_bytes());
        writes.is_log_full = is_log_full;
        drop(writes);
        if let Err(reason) = result {
            tracing::error!("{reason}");
            if is_log_full {
                // Raft begins a snapshot only after an entry, and the log takes no more of those.
                self.snapshots
                    .retry_at
                    .set(Some(self.host.instant() + RETRY_DELAY));
                return drop(writing.replace(Some(written)));
            }
            self.snapshots.failed_at.set(Some(self.host.instant()));
            return (written.report)(sys::RAFT_IOERR);
        }
        if let Some(trailing) = written.trailing {
            let kept = self.with_needed_log(written.index(), trailing);
            log.borrow_mut().compact(written.index(), kept);
            // SAFETY: an initialized raft. The call only stores the number.
            unsafe { sys::raft_set_snapshot_trailing(self.raft(), kept) };
        }
        (written.report)(0);
    }
}

/// The table through which raft uses the state machine.
pub(super) fn state_machine(driver: &Driver) -> sys::raft_fsm {
    sys::raft_fsm {
        version: 1,
        data: driver.as_data(),
        apply,
        snapshot,
        restore,
        snapshot_finalize: ptr::null(),
        snapshot_async: ptr::null(),
    }
}

unsafe extern "C" fn apply(fsm: *mut sys::raft_fsm, entry: *const sys::raft_buffer) -> c_int {
    // SAFETY: raft passes our table, and an entry of its log.
    let (driver, entry) = unsafe {
        (
            &*(*fsm).data.cast::<Driver>(),
            memory::items((*entry).base, (*entry).len),
        )
    };
    if driver.phase.get() == Phase::Failed {
        return sys::RAFT_MALFORMED;
    }
    let (index, committed) = driver.read(|raft| (raft.last_applied + 1, raft.commit_index));
    assert!(index <= committed, "entry {index} is not committed");
    driver.publish_commit(committed);
    if let Err(reason) = driver.machine.apply(entry) {
        driver.fail(Error::Damaged(format!(
            "entry {index} of the log: {reason}"
        )));
        return sys::RAFT_MALFORMED;
    }
    let bytes = if driver.machine.is_portable(entry) {
        entry.len() as u64
    } else {
        UNWANTED_ENTRY_BYTES
    };
    driver.snapshots.log.borrow_mut().push(index, bytes);
    driver.set_threshold(index);
    0
}

/// Raft calls `raft_io.snapshot_put` next, before it applies another entry.
unsafe extern "C" fn snapshot(
    _: *mut sys::raft_fsm,
    buffers: *mut *mut sys::raft_buffer,
    count: *mut c_uint,
) -> c_int {
    // SAFETY: raft passes places for both results.
    unsafe { (*buffers, *count) = (ptr::null_mut(), 0) };
    0
}

unsafe extern "C" fn restore(fsm: *mut sys::raft_fsm, _empty: *mut sys::raft_buffer) -> c_int {
    // SAFETY: raft passes our table.
    let driver = unsafe { &*(*fsm).data.cast::<Driver>() };
    let Incoming::Installing(index, snapshot) = driver.incoming.take() else {
        unreachable!("raft restores only the snapshots that the driver gives it");
    };
    assert!(
        !driver.leadership.is_established(),
        "a snapshot replaces the state of a leader"
    );
    driver.publish_commit(index);
    snapshot.install();
    driver.snapshots.log.replace(AppliedLog::after(index));
    0
}
