//! The table `raft_io`, through which raft does all its input and output.
//!
//! Each function only converts its arguments, and calls the driver. Raft passes this table, valid
//! arguments, and requests that stay valid until their callback runs. The driver calls each
//! callback once, and never from within the function that has got it.

use std::ffi::{c_char, c_int, c_uint, c_void};
use std::ptr;
use std::sync::atomic::AtomicPtr;

use dqlite_log::message::Message;
use dqlite_log::snapshot::Description;
use dqlite_log::{Entry, Position};
use dqlite_raft_sys as sys;

use super::incoming_snapshot::Incoming;
use super::write_queue::{Append, Request};
use super::{Driver, Phase};
use crate::libdqlite::memory::{self, Buffer, Configuration};
use crate::libdqlite::messages;
use crate::status::Peer;

pub(super) fn table(driver: &Driver) -> sys::raft_io {
    sys::raft_io {
        version: sys::RAFT_IO_VERSION,
        data: ptr::null_mut(),
        implementation: driver.as_data(),
        errmsg: [0; sys::RAFT_ERRMSG_BUF_SIZE],
        init,
        close,
        load,
        start,
        bootstrap: ptr::null(),
        recover: ptr::null(),
        set_term,
        set_vote,
        send,
        append,
        truncate,
        snapshot_put,
        snapshot_get,
        time,
        random,
    }
}

impl Driver {
    /// Lets raft look at its clock.
    ///
    /// After a failure, raft may still step down, but it must not begin an election. Raft would
    /// abort if a snapshot had failed to replace its log.
    pub(crate) fn tick(&self) {
        if self.phase.get() == Phase::Running || self.is_elected() {
            self.restart_expired_election();
            // SAFETY: raft's own function and table, outside of its callbacks.
            unsafe { self.library.entry_points().0(self.library.io.as_ptr()) };
        }
    }

    /// Gives raft a message. Call this only outside of raft's callbacks.
    pub(super) fn deliver(&self, sender: &Peer, message: &Message<'_>) {
        // Raft asserts that the sender of a message has an id.
        if let (1.., Ok(address)) = (sender.id, memory::c_string(sender.address.as_str())) {
            let mut raw = messages::build(sender.id, &address, message);
            // SAFETY: raft's own function and table. What the message borrows outlives the call.
            unsafe { self.library.entry_points().1(self.library.io.as_ptr(), &raw mut raw) };
        }
    }

    /// # Safety
    /// `io` is the table of a driver, and the caller runs within a call of that driver to raft.
    unsafe fn of<'a>(io: *mut sys::raft_io) -> &'a Self {
        // SAFETY: the caller's promise. The driver outlives raft.
        unsafe { &*(*io).implementation.cast::<Self>() }
    }
}

const extern "C" fn init(_: *mut sys::raft_io, _: u64, _: *const c_char) -> c_int {
    0
}

unsafe extern "C" fn close(io: *mut sys::raft_io, free_raft: sys::raft_io_close_cb) {
    // SAFETY: raft passes this table.
    unsafe { Driver::of(io) }
        .library
        .free_raft
        .set(Some(free_raft));
}

unsafe extern "C" fn load(
    io: *mut sys::raft_io,
    term: *mut u64,
    vote: *mut u64,
    snapshot: *mut *mut sys::raft_snapshot,
    first_index: *mut u64,
    entries: *mut *mut sys::raft_entry,
    count: *mut usize,
) -> c_int {
    let raw =
        |it: Entry| messages::raw_entry(&it, Buffer::of(&it.data).into_raw(), ptr::null_mut());
    // SAFETY: raft passes this table, and places for all results. It frees them.
    unsafe {
        let driver = Driver::of(io);
        let mut loaded = driver.loaded.take().expect("raft starts once");
        (*term, *vote) = (loaded.metadata.term(), loaded.metadata.vote());
        *first_index = loaded.first_index();
        *snapshot = loaded.snapshot.take().map_or(ptr::null_mut(), |it| {
            driver
                .incoming
                .replace(Incoming::Installing(it.name.last.index, it.state));
            raw_snapshot(&it.description)
        });
        let list: Vec<_> = loaded.into_entries().map(raw).collect();
        (*entries, *count) = (memory::give(&list), list.len());
    }
    0
}

/// A snapshot without data, for raft to free.
fn raw_snapshot(description: &Description) -> *mut sys::raft_snapshot {
    memory::give(&[sys::raft_snapshot {
        index: description.last.index,
        term: description.last.term,
        configuration: Configuration::of(&description.members).into_raw(),
        configuration_index: description.members_index,
        bufs: memory::give(&[Buffer::EMPTY.into_raw()]),
        n_bufs: 1,
    }])
}

/// Raft has loaded the log, and has applied no entry yet.
unsafe extern "C" fn start(
    io: *mut sys::raft_io,
    _tick_ms: c_uint,
    tick: sys::raft_io_tick_cb,
    receive: sys::raft_io_recv_cb,
) -> c_int {
    // SAFETY: raft passes this table.
    let driver = unsafe { Driver::of(io) };
    driver.library.entry_points.set(Some((tick, receive)));
    driver.snapshot_loaded();
    0
}

unsafe extern "C" fn set_term(io: *mut sys::raft_io, term: u64) -> c_int {
    // SAFETY: raft passes this table.
    let is_stored = unsafe { Driver::of(io) }.store_vote(term, 0);
    if is_stored { 0 } else { sys::RAFT_IOERR }
}

unsafe extern "C" fn set_vote(io: *mut sys::raft_io, id: u64) -> c_int {
    // SAFETY: raft passes this table.
    let driver = unsafe { Driver::of(io) };
    let is_stored = driver.store_vote(driver.metadata.get().term(), id);
    if is_stored { 0 } else { sys::RAFT_IOERR }
}

unsafe extern "C" fn send(
    io: *mut sys::raft_io,
    request: *mut c_void,
    message: *const sys::raft_message,
    sent: sys::raft_io_cb,
) -> c_int {
    // SAFETY: see the module's comment. Raft keeps the entries until `sent` runs, and the driver
    // drops its slices of them before that.
    unsafe {
        let (id, address) = (
            (*message).server_id,
            memory::string((*message).server_address),
        );
        // The message moves between threads with the driver, and a plain pointer is not `Send`.
        let request = AtomicPtr::new(request);
        let done = Box::new(move |_: &Driver| sent(request.into_inner(), 0));
        Driver::of(io).send(Peer { id, address }, messages::read(message), done);
    }
    0
}

unsafe extern "C" fn append(
    io: *mut sys::raft_io,
    request: *mut sys::raft_io_append,
    entries: *const sys::raft_entry,
    count: c_uint,
    stored: sys::raft_io_cb,
) -> c_int {
    // SAFETY: see the module's comment. Raft keeps the entries until `stored` runs, which is after
    // the end of their write.
    unsafe {
        (*request).sm = sys::sm::default();
        let driver = Driver::of(io);
        driver.write_queue.push(Request::Append(Append {
            first_index: driver.last_index() + 1 - u64::from(count),
            entries: messages::entries(entries, count),
            report: Box::new(move |code| stored(request.cast(), code)),
        }));
    }
    0
}

unsafe extern "C" fn truncate(io: *mut sys::raft_io, request: *mut sys::sm, index: u64) -> c_int {
    // SAFETY: raft passes this table, and gives the request away. It reads the request once more
    // before it returns to the driver.
    let driver = unsafe {
        request.write(sys::sm::default());
        let driver = Driver::of(io);
        driver.defer(move |_| sys::raft_free(request.cast()));
        driver
    };
    assert!(
        index > driver.read(|raft| raft.commit_index),
        "committed entry {index} is removed"
    );
    assert!(
        !driver.write_queue.has_appends(),
        "entry {index} is removed during an append"
    );
    driver.write_queue.push(Request::Truncate(index));
    0
}

unsafe extern "C" fn snapshot_put(
    io: *mut sys::raft_io,
    _trailing: c_uint,
    request: *mut c_void,
    snapshot: *const sys::raft_snapshot,
    stored: sys::raft_io_cb,
) -> c_int {
    // SAFETY: see the module's comment.
    unsafe {
        let sys::raft_snapshot { term, index, .. } = *snapshot;
        let description = Description {
            last: Position { term, index },
            members: memory::members((*snapshot).configuration),
            members_index: (*snapshot).configuration_index,
        };
        Driver::of(io).write_snapshot(description, Box::new(move |code| stored(request, code)));
    }
    0
}

/// The snapshot is empty, because only `send` learns who needs it.
unsafe extern "C" fn snapshot_get(
    io: *mut sys::raft_io,
    request: *mut c_void,
    got: sys::raft_io_snapshot_get_cb,
) -> c_int {
    // SAFETY: see the module's comment. Raft frees the snapshot.
    unsafe {
        Driver::of(io).defer(move |_| got(request, raw_snapshot(&Description::default()), 0));
    }
    0
}

unsafe extern "C" fn time(io: *mut sys::raft_io) -> u64 {
    // SAFETY: raft passes this table.
    unsafe { Driver::of(io) }.time_ms()
}

unsafe extern "C" fn random(io: *mut sys::raft_io, least: c_int, most: c_int) -> c_int {
    // SAFETY: raft passes this table.
    unsafe { Driver::of(io) }
        .random
        .borrow_mut()
        .i32(least..=most.max(least))
}
