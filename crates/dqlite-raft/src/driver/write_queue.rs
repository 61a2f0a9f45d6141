//! Gives libdqlite one change of the log at a time. Appends that wait share the next write.
//!
//! *Engine*: it has a queue of its own, which is not safe.
//!
//! | if | libdqlite |
//! |---|---|
//! | a write fails while an append waits for a new segment | aborts |
//! | a write fails while an append has the next segment | gives that segment wrong indexes |
//! | a truncation comes while it writes a snapshot | forgets the truncation |

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::ffi::{c_int, c_uint, c_void};

use dqlite_raft_sys as sys;

use super::{Deferred, Driver, Phase};
use crate::error::Error;
use crate::{memory, segment_file};

/// Appends share a write up to this size, so that it fits into a segment.
const BATCH_BYTES: u64 = 4 << 20;
/// A segment has a header of this size for each entry.
const ENTRY_HEADER_BYTES: u64 = 16;

#[derive(Default)]
pub(super) struct WriteQueue {
    writes: RefCell<VecDeque<Write>>,
    /// The number and size of the appends at the front that libdqlite is writing.
    running: Cell<Option<(usize, u64)>>,
    /// Their entries.
    batch: RefCell<Vec<sys::raft_entry>>,
}

pub(super) enum Write {
    Append(Append),
    /// Raft's request, and the first entry to remove.
    Truncate(*mut c_void, u64),
    /// The call begins to write a snapshot of this node. Appends continue beside it.
    Snapshot(Deferred),
    /// The same for a snapshot that replaces the log. Raft appends nothing until it is written.
    Install(Deferred),
}

/// A request of raft. It and its entries are valid until `finish`.
pub(super) struct Append {
    first_index: u64,
    entries: *const [sys::raft_entry],
    bytes: u64,
    request: *mut sys::raft_io_append,
    raft_data: *mut c_void,
    raft_done: sys::raft_io_append_cb,
}

impl Append {
    fn finish(self, code: c_int) {
        // SAFETY: raft's own request and function, which is called once.
        unsafe {
            (*self.request).data = self.raft_data;
            (self.raft_done)(self.request, code);
        }
    }
}

impl WriteQueue {
    /// The write begins before the event loop sleeps, or when its turn comes.
    pub(super) fn push(&self, write: Write) {
        self.writes.borrow_mut().push_back(write);
    }

    /// Fills the batch from the appends at the front. Returns their number and size.
    fn fill_batch(&self) -> (usize, u64) {
        let (writes, mut batch) = (self.writes.borrow(), self.batch.borrow_mut());
        let (mut count, mut bytes) = (0, 0);
        batch.clear();
        while let Some(Write::Append(append)) = writes.get(count)
            && (count == 0 || bytes + append.bytes <= BATCH_BYTES)
        {
            // SAFETY: the entries of an append that has not finished.
            batch.extend_from_slice(unsafe { &*append.entries });
            (count, bytes) = (count + 1, bytes + append.bytes);
        }
        (count, bytes)
    }

    fn take_first_append(&self) -> Option<Append> {
        let mut writes = self.writes.borrow_mut();
        let position = (writes.iter()).position(|it| matches!(it, Write::Append(_)))?;
        match writes.remove(position)? {
            Write::Append(append) => Some(append),
            _ => None,
        }
    }

    fn has_snapshot(&self) -> bool {
        let is_snapshot = |it: &Write| matches!(it, Write::Snapshot(_) | Write::Install(_));
        self.writes.borrow().iter().any(is_snapshot)
    }
}

impl Driver {
    /// Begins the writes whose turn has come.
    pub(super) fn start_writes(&self) {
        let queue = &self.write_queue;
        while queue.running.get().is_none() && self.phase.get() == Phase::Running {
            let is_snapshot_running = self.snapshots.is_writing() && !queue.has_snapshot();
            let is_due =
                |it: &mut Write| !(matches!(it, Write::Truncate(..)) && is_snapshot_running);
            let Some(write) = queue.writes.borrow_mut().pop_front_if(is_due) else {
                return;
            };
            match write {
                Write::Append(append) => self.start_append(append),
                Write::Truncate(request, index) => self.start_truncation(request, index),
                Write::Snapshot(start) | Write::Install(start) => start(self),
            }
        }
    }

    /// Returns all requests to raft when libdqlite has closed.
    pub(super) fn cancel_writes(&self) {
        for write in self.write_queue.writes.take() {
            match write {
                // A closed raft tells nobody. After an error it would remove committed entries.
                Write::Append(append) => append.finish(0),
                // SAFETY: raft has given the request away.
                Write::Truncate(request, _) => unsafe { sys::raft_free(request) },
                Write::Snapshot(start) | Write::Install(start) => start(self),
            }
        }
        self.run_deferred();
    }

    fn start_append(&self, first: Append) {
        let (queue, request) = (&self.write_queue, first.request);
        queue.writes.borrow_mut().push_front(Write::Append(first));
        let (count, bytes) = queue.fill_batch();
        queue.running.set(Some((count, bytes)));
        self.begin_write(bytes);
        segment_file::record_append(bytes);
        let (io, batch) = (self.library.io.as_ptr(), queue.batch.borrow());
        let entries = c_uint::try_from(batch.len()).expect("the size of a batch is limited");
        // SAFETY: request and batch stay until `appended`, which is never called from within. Only
        // raft's own function reads `data`.
        let code = unsafe {
            (*request).data = self.as_data();
            (self.library.original().append)(io, request, batch.as_ptr(), entries, appended)
        };
        if let Err(reason) = memory::result(code) {
            // Libdqlite may keep the write in its queue, and would never begin another.
            self.fail(write_error(&reason));
            self.end_append(code);
        }
    }

    fn end_append(&self, code: c_int) {
        let queue = &self.write_queue;
        let Some((count, bytes)) = queue.running.get() else {
            return;
        };
        self.end_write(bytes, code);
        let appends = std::iter::from_fn(|| queue.take_first_append());
        match memory::result(code) {
            Ok(()) => appends.take(count).for_each(|it| it.finish(code)),
            // The later ones would leave a gap.
            Err(_) if self.can_undo_appends() => appends.for_each(|it| it.finish(code)),
            Err(reason) => self.fail(write_error(&reason)),
        }
        // Only now: libdqlite is not ready for a write that these callbacks ask for.
        queue.running.set(None);
    }

    /// Raft removes the entries of a failed append from its log. That is wrong if followers have
    /// committed them, if they have changed the members, or if they are replaced already.
    fn can_undo_appends(&self) -> bool {
        let in_effect =
            self.read(|raft| raft.commit_index.max(raft.configuration_uncommitted_index));
        let can_undo = |write: &Write| match write {
            Write::Append(append) => append.first_index > in_effect,
            Write::Snapshot(_) => true,
            Write::Truncate(..) | Write::Install(_) => false,
        };
        self.phase.get() == Phase::Running && self.write_queue.writes.borrow().iter().all(can_undo)
    }

    fn start_truncation(&self, request: *mut c_void, index: u64) {
        let io = self.library.io.as_ptr();
        // SAFETY: raft's own arguments. All entries before this request are stored.
        let code = unsafe { (self.library.original().truncate)(io, request, index) };
        if let Err(reason) = memory::result(code) {
            self.fail(write_error(&reason));
        }
    }
}

fn write_error(reason: &Error) -> Error {
    Error::Other(format!("write to the disk: {reason}"))
}

/// `raft_io.append`
pub(super) unsafe extern "C" fn append(
    io: *mut sys::raft_io,
    request: *mut sys::raft_io_append,
    entries: *const sys::raft_entry,
    count: c_uint,
    raft_done: sys::raft_io_append_cb,
) -> c_int {
    // SAFETY: raft passes its table, so many entries, and a request.
    let (driver, entries, raft_data) = unsafe {
        (*request).sm = sys::sm::default();
        let entries = memory::items(entries, count as usize);
        (Driver::of_io(io), entries, (*request).data)
    };
    let size = |entry: &sys::raft_entry| ENTRY_HEADER_BYTES + entry.buf.len as u64;
    driver.write_queue.push(Write::Append(Append {
        first_index: driver.last_index() + 1 - u64::from(count),
        entries,
        bytes: entries.iter().map(size).sum(),
        request,
        raft_data,
        raft_done,
    }));
    // A leader writes while it sends.
    driver.start_writes();
    0
}

/// `raft_io.truncate`
pub(super) unsafe extern "C" fn truncate(
    io: *mut sys::raft_io,
    request: *mut c_void,
    index: u64,
) -> c_int {
    // SAFETY: raft passes its table, and the memory of a request.
    let driver = unsafe {
        request.cast::<sys::sm>().write(sys::sm::default());
        Driver::of_io(io)
    };
    driver.write_queue.push(Write::Truncate(request, index));
    0
}

unsafe extern "C" fn appended(request: *mut sys::raft_io_append, code: c_int) {
    // SAFETY: `start_append` has stored the driver. It outlives all writes, because closing raft
    // waits for them.
    unsafe { &*(*request).data.cast::<Driver>() }.end_append(code);
}
