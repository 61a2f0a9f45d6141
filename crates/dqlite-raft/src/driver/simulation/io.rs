//! A `raft_io` that only records what raft asks for. The simulation decides when it happens.
//!
//! As in libdqlite, term and vote are stored at once, and all other writes end in their order.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::ffi::{c_char, c_int, c_uint, c_void};
use std::ops::RangeInclusive;
use std::ptr;

use dqlite_raft_sys as sys;

use super::disk::{Disk, Entry, StoredSnapshot, Write};
use super::message::{Message, copy_entries, raw_entries, raw_members};
use crate::driver::{Driver, offers, time};
use crate::memory::{self, Buffer};
use crate::replacements::SnapshotJob;

/// Tells raft that a request has ended, with this code.
pub(super) type Callback = Box<dyn FnOnce(c_int)>;

/// Draws one of raft's random timeouts, in milliseconds.
pub type Random = Box<dyn FnMut(RangeInclusive<i32>) -> i32>;

pub(super) struct Io {
    pub(super) disk: RefCell<Disk>,
    pub(super) writes: RefCell<VecDeque<(Write, Callback)>>,
    pub(super) outbox: RefCell<Vec<(Message, Callback)>>,
    pub(super) entries: Cell<Option<(sys::raft_io_tick_cb, sys::raft_io_recv_cb)>>,
    pub(super) closed: Cell<Option<sys::raft_io_close_cb>>,
    random: RefCell<Random>,
}

impl Io {
    pub(super) fn new(disk: Disk, random: Random) -> Self {
        Self {
            disk: RefCell::new(disk),
            writes: RefCell::default(),
            outbox: RefCell::default(),
            entries: Cell::new(None),
            closed: Cell::new(None),
            random: RefCell::new(random),
        }
    }

    /// The table. This must stay in place while raft uses it.
    pub(super) fn table(&self) -> sys::raft_io {
        sys::raft_io {
            version: sys::RAFT_IO_VERSION,
            data: ptr::null_mut(),
            implementation: ptr::from_ref(self).cast_mut().cast(),
            errmsg: [0; sys::RAFT_ERRMSG_BUF_SIZE],
            init,
            close,
            load,
            start,
            bootstrap,
            recover: ptr::null(),
            set_term,
            set_vote,
            send,
            append,
            truncate,
            snapshot_put,
            snapshot_get: offers::get,
            time,
            random,
            async_work: ptr::null(),
            timer_start: ptr::null(),
            timer_stop: ptr::null(),
        }
    }

    /// # Safety
    /// `table` is the one from [`Self::table`].
    unsafe fn of<'a>(table: *mut sys::raft_io) -> &'a Self {
        // SAFETY: the caller's promise. This outlives raft.
        unsafe { &*(*table).implementation.cast::<Self>() }
    }

    fn queue(&self, write: Write, done: impl FnOnce(c_int) + 'static) -> c_int {
        let mut writes = self.writes.borrow_mut();
        assert!(
            writes.iter().all(|(pending, _)| write.may_follow(pending)),
            "libdqlite is not safe with both writes"
        );
        writes.push_back((write, Box::new(done)));
        0
    }
}

const unsafe extern "C" fn init(_: *mut sys::raft_io, _: u64, _: *const c_char) -> c_int {
    0
}

unsafe extern "C" fn close(table: *mut sys::raft_io, closed: sys::raft_io_close_cb) {
    // SAFETY: raft passes our table.
    unsafe { Io::of(table) }.closed.set(Some(closed));
}

unsafe extern "C" fn load(
    table: *mut sys::raft_io,
    term: *mut u64,
    vote: *mut u64,
    snapshot: *mut *mut sys::raft_snapshot,
    first_index: *mut u64,
    entries: *mut *mut sys::raft_entry,
    count: *mut usize,
) -> c_int {
    // SAFETY: raft passes our table, and places for all results. It frees them.
    unsafe {
        let disk = Io::of(table).disk.borrow();
        (*term, *vote) = (disk.term, disk.vote);
        *snapshot = disk.snapshot.as_ref().map_or(ptr::null_mut(), raw_snapshot);
        (*first_index, *count) = (disk.offset + 1, disk.entries.len());
        *entries = raw_entries(disk.entries.iter());
    }
    0
}

fn raw_snapshot(stored: &StoredSnapshot) -> *mut sys::raft_snapshot {
    let snapshot: *mut sys::raft_snapshot = memory::allocate(size_of::<sys::raft_snapshot>());
    let buffer: *mut sys::raft_buffer = memory::allocate(size_of::<sys::raft_buffer>());
    // SAFETY: new blocks of these sizes.
    unsafe {
        buffer.write(Buffer::copy_of(&stored.data).into_raw());
        snapshot.write(sys::raft_snapshot {
            index: stored.index,
            term: stored.term,
            configuration: raw_members(&stored.members),
            configuration_index: stored.members_index,
            bufs: buffer,
            n_bufs: 1,
        });
    }
    snapshot
}

unsafe extern "C" fn start(
    table: *mut sys::raft_io,
    _: c_uint,
    tick: sys::raft_io_tick_cb,
    receive: sys::raft_io_recv_cb,
) -> c_int {
    // SAFETY: raft passes our table.
    unsafe { Io::of(table) }.entries.set(Some((tick, receive)));
    0
}

unsafe extern "C" fn bootstrap(
    table: *mut sys::raft_io,
    members: *const sys::raft_configuration,
) -> c_int {
    // SAFETY: raft passes our table.
    let mut disk = unsafe { Io::of(table) }.disk.borrow_mut();
    if disk.term != 0 {
        return sys::RAFT_CANTBOOTSTRAP;
    }
    let mut encoded = Buffer::EMPTY.into_raw();
    // SAFETY: raft passes a valid list. The buffer is ours after the call.
    let encoded = unsafe {
        assert_eq!(sys::raft_configuration_encode(members, &raw mut encoded), 0);
        Buffer::from_raw(encoded)
    };
    disk.term = 1;
    disk.write(Write::Append(vec![Entry {
        term: 1,
        kind: sys::RAFT_CHANGE,
        data: encoded.bytes().into(),
    }]));
    0
}

unsafe extern "C" fn set_term(table: *mut sys::raft_io, term: u64) -> c_int {
    // SAFETY: raft passes our table.
    let mut disk = unsafe { Io::of(table) }.disk.borrow_mut();
    (disk.term, disk.vote) = (term, 0);
    0
}

unsafe extern "C" fn set_vote(table: *mut sys::raft_io, vote: u64) -> c_int {
    // SAFETY: raft passes our table.
    unsafe { Io::of(table) }.disk.borrow_mut().vote = vote;
    0
}

unsafe extern "C" fn send(
    table: *mut sys::raft_io,
    request: *mut sys::raft_io_send,
    message: *const sys::raft_message,
    sent: sys::raft_io_send_cb,
) -> c_int {
    // SAFETY: the driver passes our table, a valid message, and a request that stays until `sent`
    // is called, which is done once.
    unsafe {
        let message = Message::copy_of(Driver::of_io(table).config.own.clone(), &*message);
        let done = Box::new(move |code| sent(request, code));
        Io::of(table).outbox.borrow_mut().push((message, done));
    }
    0
}

unsafe extern "C" fn append(
    table: *mut sys::raft_io,
    request: *mut sys::raft_io_append,
    entries: *const sys::raft_entry,
    count: c_uint,
    stored: sys::raft_io_append_cb,
) -> c_int {
    // SAFETY: raft passes our table, so many entries, and a request that stays until `stored` is
    // called, which is done once.
    unsafe {
        let write = Write::Append(copy_entries(entries, count));
        Io::of(table).queue(write, move |code| stored(request, code))
    }
}

unsafe extern "C" fn truncate(table: *mut sys::raft_io, request: *mut c_void, index: u64) -> c_int {
    // SAFETY: raft passes our table, and a request that is ours when its call has returned.
    unsafe { Io::of(table).queue(Write::Truncate(index), move |_| sys::raft_free(request)) }
}

unsafe extern "C" fn snapshot_put(
    table: *mut sys::raft_io,
    kept: c_uint,
    request: *mut sys::raft_io_snapshot_put,
    snapshot: *const sys::raft_snapshot,
    stored: sys::raft_io_snapshot_put_cb,
) -> c_int {
    // SAFETY: the driver passes our table, a snapshot whose buffer points to its job, and a request
    // that stays until `stored` is called, which is done once.
    unsafe {
        let snapshot = &*snapshot;
        let job = &*(*snapshot.bufs).base.cast::<()>().cast::<SnapshotJob>();
        let snapshot = StoredSnapshot {
            index: snapshot.index,
            term: snapshot.term,
            members: memory::members(snapshot.configuration),
            members_index: snapshot.configuration_index,
            data: job.snapshot.parts().collect::<Vec<_>>().concat(),
        };
        let write = Write::Snapshot(snapshot, kept);
        Io::of(table).queue(write, move |code| stored(request, code))
    }
}

unsafe extern "C" fn random(table: *mut sys::raft_io, least: c_int, most: c_int) -> c_int {
    // SAFETY: raft passes our table.
    let io = unsafe { Io::of(table) };
    io.random.borrow_mut()(least..=most)
}
