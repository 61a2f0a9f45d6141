//! The C functions in the tables `raft_io` and `raft_fsm`. Each converts its arguments, and calls
//! the owner's [`Callbacks`].
//!
//! All functions rely on the same facts, which their proofs call *raft's contract*: only raft calls
//! them, and only within [`Consensus::call`](super::Consensus::call). Raft passes a table that this
//! file has made for the same type `C`, and arguments that are valid during the call.

use std::ffi::{c_char, c_int, c_uint, c_void};
use std::ptr;

use dqlite_log::Position;
use dqlite_log::snapshot::Description;
use dqlite_raft_sys as sys;

use super::callbacks::{Callbacks, RaftState};
use super::{RunningCall, Stage, memory};
use crate::status::Peer;

/// The table through which raft does all its input and output. Raft points `data` to itself.
pub(super) fn io_table<C: Callbacks>() -> sys::raft_io {
    sys::raft_io {
        version: sys::RAFT_IO_VERSION,
        data: ptr::null_mut(),
        implementation: ptr::null_mut(),
        errmsg: [0; sys::RAFT_ERRMSG_BUF_SIZE],
        init,
        close: close::<C>,
        load: load::<C>,
        start: start::<C>,
        bootstrap: ptr::null(),
        recover: ptr::null(),
        set_term: set_term::<C>,
        set_vote: set_vote::<C>,
        send: send::<C>,
        append: append::<C>,
        truncate: truncate::<C>,
        snapshot_put: snapshot_put::<C>,
        snapshot_get: snapshot_get::<C>,
        time: time::<C>,
        random: random::<C>,
    }
}

/// The table through which this raft uses the state machine.
pub(super) fn state_machine_table<C: Callbacks>(raft: *mut sys::raft) -> sys::raft_fsm {
    sys::raft_fsm {
        version: 1,
        data: raft.cast(),
        apply: apply::<C>,
        snapshot,
        restore: restore::<C>,
        snapshot_finalize: ptr::null(),
        snapshot_async: ptr::null(),
    }
}

pub(super) unsafe extern "C" fn state_changed<C: Callbacks>(
    raft: *mut sys::raft,
    old: u16,
    new: u16,
) {
    // SAFETY: raft's contract.
    let call = unsafe { RunningCall::<C>::of(raft) };
    let (old, new) = (RaftState::from_number(old), RaftState::from_number(new));
    call.owner.state_changed(old, new);
}

const extern "C" fn init(_: *mut sys::raft_io, _: u64, _: *const c_char) -> c_int {
    0
}

/// Raft passes the function that frees it. The drop of `Consensus` calls that function.
unsafe extern "C" fn close<C>(io: *mut sys::raft_io, free: sys::raft_io_close_cb) {
    // SAFETY: raft's contract.
    let call = unsafe { RunningCall::<C>::of((*io).data) };
    call.consensus.stage.set(Stage::Closed { free });
}

unsafe extern "C" fn load<C>(
    io: *mut sys::raft_io,
    term: *mut u64,
    vote: *mut u64,
    snapshot: *mut *mut sys::raft_snapshot,
    first_index: *mut u64,
    entries: *mut *mut sys::raft_entry,
    count: *mut usize,
) -> c_int {
    // SAFETY: raft's contract.
    let call = unsafe { RunningCall::<C>::of((*io).data) };
    let Stage::Loading(log) = call.consensus.stage.replace(Stage::Loaded) else {
        unreachable!("raft loads its log once");
    };

    // SAFETY: raft passes places for all results. It frees the snapshot and the entries.
    unsafe {
        *term = log.term;
        *vote = log.vote;
        *snapshot = log.snapshot;
        *first_index = log.first_index;
        *entries = log.entries;
        *count = log.count;
    }
    0
}

unsafe extern "C" fn start<C: Callbacks>(
    io: *mut sys::raft_io,
    _tick_ms: c_uint,
    tick: sys::raft_io_tick_cb,
    receive: sys::raft_io_recv_cb,
) -> c_int {
    // SAFETY: raft's contract.
    let call = unsafe { RunningCall::<C>::of((*io).data) };
    call.consensus.stage.set(Stage::Started { tick, receive });
    call.owner.log_loaded();
    0
}

unsafe extern "C" fn set_term<C: Callbacks>(io: *mut sys::raft_io, term: u64) -> c_int {
    // SAFETY: raft's contract.
    let call = unsafe { RunningCall::<C>::of((*io).data) };
    let is_stored = call.owner.store_term(term);
    if is_stored { 0 } else { sys::RAFT_IOERR }
}

unsafe extern "C" fn set_vote<C: Callbacks>(io: *mut sys::raft_io, candidate: u64) -> c_int {
    // SAFETY: raft's contract.
    let call = unsafe { RunningCall::<C>::of((*io).data) };
    let is_stored = call.owner.store_vote(candidate);
    if is_stored { 0 } else { sys::RAFT_IOERR }
}

unsafe extern "C" fn send<C: Callbacks>(
    io: *mut sys::raft_io,
    request: *mut c_void,
    message: *const sys::raft_message,
    sent: sys::raft_io_cb,
) -> c_int {
    // SAFETY: raft's contract.
    unsafe {
        let call = RunningCall::<C>::of((*io).data);
        let recipient = Peer {
            id: (*message).server_id,
            address: memory::string((*message).server_address),
        };
        let message = call.consensus.lender.lend_message(request, message, sent);
        call.owner.send(recipient, message);
    }
    0
}

unsafe extern "C" fn append<C: Callbacks>(
    io: *mut sys::raft_io,
    request: *mut sys::raft_io_append,
    entries: *const sys::raft_entry,
    count: c_uint,
    stored: sys::raft_io_cb,
) -> c_int {
    // SAFETY: raft's contract.
    unsafe {
        let call = RunningCall::<C>::of((*io).data);
        // Raft traces this part of the request after the call, but leaves it to us to fill.
        (*request).sm = sys::sm::default();

        // Raft does not pass an index. The entries are the end of its log.
        let first_index = call.consensus.last_index() + 1 - u64::from(count);
        let entries = memory::items(entries, count as usize);
        let lender = &call.consensus.lender;
        let append = lender.lend_append(request.cast(), first_index, entries, stored);
        call.owner.append(append);
    }
    0
}

unsafe extern "C" fn truncate<C: Callbacks>(
    io: *mut sys::raft_io,
    request: *mut sys::sm,
    index: u64,
) -> c_int {
    // SAFETY: raft's contract. Raft gives the request away, but traces it once more after this
    // call. So only the request of the truncation before can be freed now.
    unsafe {
        let call = RunningCall::<C>::of((*io).data);
        request.write(sys::sm::default());
        sys::raft_free(call.consensus.truncation.replace(request).cast());
        call.owner.truncate(index);
    }
    0
}

unsafe extern "C" fn snapshot_put<C: Callbacks>(
    io: *mut sys::raft_io,
    _trailing: c_uint,
    request: *mut c_void,
    snapshot: *const sys::raft_snapshot,
    stored: sys::raft_io_cb,
) -> c_int {
    // SAFETY: raft's contract.
    unsafe {
        let call = RunningCall::<C>::of((*io).data);
        let sys::raft_snapshot { term, index, .. } = *snapshot;
        let description = Description {
            last: Position { term, index },
            members: memory::members((*snapshot).configuration),
            members_index: (*snapshot).configuration_index,
        };
        let request = call.consensus.lender.lend_snapshot_write(request, stored);
        call.owner.write_snapshot(description, request);
    }
    0
}

unsafe extern "C" fn snapshot_get<C: Callbacks>(
    io: *mut sys::raft_io,
    request: *mut c_void,
    got: sys::raft_io_snapshot_get_cb,
) -> c_int {
    // SAFETY: raft's contract.
    unsafe {
        let call = RunningCall::<C>::of((*io).data);
        let request = call.consensus.lender.lend_snapshot_read(request, got);
        call.owner.read_snapshot(request);
    }
    0
}

unsafe extern "C" fn time<C: Callbacks>(io: *mut sys::raft_io) -> u64 {
    // SAFETY: raft's contract.
    let call = unsafe { RunningCall::<C>::of((*io).data) };
    call.owner.now_ms()
}

unsafe extern "C" fn random<C: Callbacks>(
    io: *mut sys::raft_io,
    least: c_int,
    most: c_int,
) -> c_int {
    // SAFETY: raft's contract.
    let call = unsafe { RunningCall::<C>::of((*io).data) };
    // Raft doubles the election timeout for `most`, which overflows for a huge one.
    call.owner.random(least..=most.max(least))
}

unsafe extern "C" fn apply<C: Callbacks>(
    fsm: *mut sys::raft_fsm,
    entry: *const sys::raft_buffer,
) -> c_int {
    // SAFETY: raft's contract. The entry stays in raft's log, which no callback can change.
    let is_applied = unsafe {
        let call = RunningCall::<C>::of((*fsm).data.cast());
        call.owner.apply(memory::items((*entry).base, (*entry).len))
    };
    if is_applied { 0 } else { sys::RAFT_MALFORMED }
}

/// The data of a snapshot never passes through raft. Raft calls `snapshot_put` next, before it
/// applies another entry, and the owner takes the state there.
unsafe extern "C" fn snapshot(
    _: *mut sys::raft_fsm,
    buffers: *mut *mut sys::raft_buffer,
    count: *mut c_uint,
) -> c_int {
    // SAFETY: raft passes places for both results.
    unsafe {
        *buffers = ptr::null_mut();
        *count = 0;
    }
    0
}

unsafe extern "C" fn restore<C: Callbacks>(
    fsm: *mut sys::raft_fsm,
    _empty: *mut sys::raft_buffer,
) -> c_int {
    // SAFETY: raft's contract.
    let call = unsafe { RunningCall::<C>::of((*fsm).data.cast()) };
    call.owner.restore_snapshot();
    0
}
