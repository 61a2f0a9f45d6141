//! Connects raft to the state machine: applies entries, and takes, writes and restores snapshots.
//!
//! The data of a snapshot never passes through raft. Its buffers are empty, or hold a path.

use std::cell::{Cell, RefCell};
use std::ffi::{OsStr, c_int, c_uint};
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;
use std::ptr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use dqlite_raft_sys as sys;

use super::receive::Incoming;
use super::write_queue::Write;
use super::{Driver, Phase};
use crate::compaction::{AppliedLog, Compaction, Trailing, UNWANTED_ENTRY_BYTES};
use crate::error::Error;
use crate::interface::Snapshot;
use crate::memory::{self, Buffer};
use crate::replacements::SnapshotJob;
use crate::snapshot_load;

/// How often the state machine is asked for the limits of the log.
const LIMITS_INTERVAL: Duration = Duration::from_millis(500);
/// The pause after a snapshot that could not be written.
const RETRY_DELAY: Duration = Duration::from_secs(1);

pub(super) struct Snapshots {
    log: RefCell<AppliedLog>,
    limits: Cell<Compaction>,
    limits_read: Cell<Instant>,
    /// The index of the snapshot that is being written.
    writing: Cell<Option<u64>>,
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
            writing: Cell::new(None),
            failed_at: Cell::new(None),
            failure: RefCell::default(),
        }
    }

    pub(super) const fn is_writing(&self) -> bool {
        self.writing.get().is_some()
    }

    /// The index of the newest snapshot, which may not be complete yet.
    pub(super) fn newest(&self) -> u64 {
        let writing = self.writing.get();
        writing.unwrap_or_else(|| self.log.borrow().snapshot())
    }
}

/// A snapshot that libdqlite is writing. Its request comes first, so both have the same address.
#[repr(C)]
struct Put {
    request: sys::raft_io_snapshot_put,
    driver: *const Driver,
    snapshot: sys::raft_snapshot,
    buffer: sys::raft_buffer,
    job: SnapshotJob,
    /// `None` for a snapshot from the leader, which replaces the log.
    trailing: Option<Trailing>,
    raft_request: *mut sys::raft_io_snapshot_put,
    raft_done: sys::raft_io_snapshot_put_cb,
}

impl Driver {
    /// Call this when raft has installed the newest snapshot of the directory.
    pub(super) fn snapshot_loaded(&self) {
        self.snapshots
            .log
            .replace(AppliedLog::after(self.read(|raft| raft.last_applied)));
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
    }

    /// Returns true if the log takes too much memory, and only an entry is missing for a snapshot.
    pub(super) fn waits_for_entry(&self) -> bool {
        self.snapshots
            .log
            .borrow()
            .is_too_large(self.snapshots.limits.get())
            && self.may_take_snapshot()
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
            .filter(|_| self.host.has_room(0))
            .map_or(0, |after| index.saturating_sub(after) + 1);
        trailing.max(u32::try_from(needed).unwrap_or(u32::MAX))
    }

    /// Call this before the state machine shows the entries up to `index`.
    fn publish_commit(&self, index: u64) {
        self.shared
            .update(|status| status.committed = status.committed.max(index));
    }

    /// Reads the snapshot of a start. `loaded` is its path; a simulation has the data itself.
    fn read_loaded(&self, mut loaded: &[u8]) -> Result<Arc<dyn Snapshot>, Error> {
        if self.events.is_none() {
            let read = self.machine.read_snapshot(&mut loaded);
            return read.map_err(|reason| Error::Damaged(reason.to_string()));
        }
        let path = Path::new(OsStr::from_bytes(loaded));
        let read = snapshot_load::finish(path, &*self.machine);
        let name = path.file_name().unwrap_or_default().display();
        read.map_err(|reason| Error::Damaged(format!("{name}: {reason}")))
    }

    fn snapshot_written(&self, index: u64, trailing: Option<Trailing>, code: c_int) {
        match (trailing, memory::result(code)) {
            (Some(trailing), Ok(())) => {
                let kept = self.with_needed_log(index, trailing.memory);
                self.snapshots.log.borrow_mut().compact(index, kept);
                // SAFETY: an initialized raft, on its thread. The call only stores the number.
                unsafe { sys::raft_set_snapshot_trailing(self.raft(), kept) };
            }
            (Some(_), Err(_)) => self.snapshots.failed_at.set(Some(self.host.instant())),
            (None, Ok(())) => {}
            // Raft has dropped its log already, and would claim to have the snapshot.
            (None, Err(reason)) => {
                self.fail(Error::Other(format!(
                    "write the snapshot up to entry {index}: {reason}"
                )));
            }
        }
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

/// Raft calls [`put`] next, before it applies another entry.
unsafe extern "C" fn snapshot(
    _: *mut sys::raft_fsm,
    buffers: *mut *mut sys::raft_buffer,
    count: *mut c_uint,
) -> c_int {
    // SAFETY: raft passes places for both results.
    unsafe { (*buffers, *count) = (ptr::null_mut(), 0) };
    0
}

unsafe extern "C" fn restore(fsm: *mut sys::raft_fsm, data: *mut sys::raft_buffer) -> c_int {
    // SAFETY: raft passes our table, and a buffer that is ours if this succeeds.
    let (driver, loaded) = unsafe {
        (
            &*(*fsm).data.cast::<Driver>(),
            memory::items((*data).base, (*data).len),
        )
    };
    if let Incoming::Installing(index, snapshot) = driver.incoming.take() {
        driver.publish_commit(index);
        snapshot.install();
        driver.snapshots.log.replace(AppliedLog::after(index));
    } else if let Err(reason) = driver.read_loaded(loaded).map(|it| it.install()) {
        driver.fail(reason);
        return sys::RAFT_MALFORMED;
    }
    // SAFETY: as above.
    drop(unsafe { Buffer::from_raw(*data) });
    0
}

/// `raft_io.snapshot_put`
pub(super) unsafe extern "C" fn put(
    io: *mut sys::raft_io,
    _trailing: c_uint,
    raft_request: *mut sys::raft_io_snapshot_put,
    snapshot: *const sys::raft_snapshot,
    raft_done: sys::raft_io_snapshot_put_cb,
) -> c_int {
    // SAFETY: raft passes its table, and a snapshot whose members stay until `raft_done` is called.
    let (driver, snapshot) = unsafe { (Driver::of_io(io), *snapshot) };
    let (data, trailing) = if let Incoming::Installing(_, data) = &*driver.incoming.borrow() {
        (Arc::clone(data), None)
    } else {
        let limits = driver.snapshots.limits.get();
        let trailing = driver
            .snapshots
            .log
            .borrow()
            .trailing(snapshot.index, limits);
        (driver.machine.snapshot(), Some(trailing))
    };
    let (host, compress) = (Arc::clone(&driver.host), driver.config.compress_snapshots);
    let put = Box::new(Put {
        request: sys::raft_io_snapshot_put {
            data: ptr::null_mut(),
            cb: None,
        },
        driver,
        snapshot,
        buffer: Buffer::EMPTY.into_raw(),
        job: SnapshotJob {
            snapshot: data,
            host,
            compress,
        },
        trailing,
        raft_request,
        raft_done,
    });
    driver.snapshots.writing.set(Some(snapshot.index));
    let start = Box::new(|driver: &Driver| start_put(driver, put));
    driver.write_queue.push(match trailing {
        Some(_) => Write::Snapshot(start),
        None => Write::Install(start),
    });
    0
}

fn start_put(driver: &Driver, put: Box<Put>) {
    let on_disk = put.trailing.map_or(0, |trailing| trailing.disk);
    let (io, put) = (driver.library.io.as_ptr(), Box::into_raw(put));
    // SAFETY: the box stays in place until `written`, which is called once: by the original if it
    // accepts the request. Our replacement for writing the file finds the job through the buffer.
    unsafe {
        (*put).buffer.base = (&raw mut (*put).job).cast();
        ((*put).snapshot.bufs, (*put).snapshot.n_bufs) = (&raw mut (*put).buffer, 1);
        let original = driver.library.original().snapshot_put;
        let code = match driver.phase.get() {
            Phase::Closing => sys::RAFT_CANCELED,
            _ => original(io, on_disk, put.cast(), &raw const (*put).snapshot, written),
        };
        if code != 0 {
            driver.defer(move |_| written(put.cast(), code));
        }
    }
}

unsafe extern "C" fn written(request: *mut sys::raft_io_snapshot_put, code: c_int) {
    // SAFETY: the box from `put`, which comes back once, and raft's own request and function. The
    // driver outlives all writes, because closing raft waits for them.
    unsafe {
        let put = Box::from_raw(request.cast::<Put>());
        let driver = &*put.driver;
        driver.snapshots.writing.set(None);
        let failed_bytes = (code != 0).then(|| put.job.snapshot.size());
        driver.shared.disk_writes.lock().failed_snapshot_bytes = failed_bytes;
        driver.snapshot_written(put.snapshot.index, put.trailing, code);
        (put.raft_done)(put.raft_request, code);
    }
}
