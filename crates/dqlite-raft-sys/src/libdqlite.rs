//! The structures and functions of raft, as libdqlite 1.18 has them on 64-bit Linux.
//!
//! Debian installs no header for them. Only the fields that are used have names.

#![expect(
    missing_docs,
    reason = "the names are those of libdqlite, which documents them"
)]

use std::ffi::{c_char, c_int, c_uint, c_void};

pub const RAFT_MALFORMED: c_int = 6;
pub const RAFT_NOTLEADER: c_int = 7;
pub const RAFT_LEADERSHIPLOST: c_int = 8;
pub const RAFT_CANTCHANGE: c_int = 11;
pub const RAFT_CANCELED: c_int = 13;
pub const RAFT_NOCONNECTION: c_int = 16;
pub const RAFT_IOERR: c_int = 18;

pub const RAFT_UNAVAILABLE: u16 = 0;
pub const RAFT_FOLLOWER: u16 = 1;
pub const RAFT_CANDIDATE: u16 = 2;
pub const RAFT_LEADER: u16 = 3;

pub const RAFT_VOTER: c_int = 1;

pub const RAFT_COMMAND: u16 = 1;

pub const RAFT_IO_APPEND_ENTRIES: u16 = 1;
pub const RAFT_IO_APPEND_ENTRIES_RESULT: u16 = 2;
pub const RAFT_IO_REQUEST_VOTE: u16 = 3;
pub const RAFT_IO_REQUEST_VOTE_RESULT: u16 = 4;
pub const RAFT_IO_INSTALL_SNAPSHOT: u16 = 5;
pub const RAFT_IO_TIMEOUT_NOW: u16 = 6;

/// Later versions add functions that only the server of libdqlite uses.
pub const RAFT_IO_VERSION: c_int = 1;
pub const RAFT_ERRMSG_BUF_SIZE: usize = 256;

/// A function that is never called.
type Unused = *const c_void;

/// Takes a request of `raft_io` back, with its result.
pub type raft_io_cb = unsafe extern "C" fn(*mut c_void, c_int);
pub type raft_io_close_cb = unsafe extern "C" fn(*mut raft_io);
pub type raft_io_recv_cb = unsafe extern "C" fn(*mut raft_io, *mut raft_message);
pub type raft_io_tick_cb = unsafe extern "C" fn(*mut raft_io);
pub type raft_io_snapshot_get_cb = unsafe extern "C" fn(*mut c_void, *mut raft_snapshot, c_int);
pub type raft_request_cb = unsafe extern "C" fn(*mut raft_request, c_int);

#[repr(C)]
#[derive(Clone, Copy)]
pub struct raft_buffer {
    pub base: *mut u8,
    pub len: usize,
}

#[repr(C)]
pub struct raft_server {
    pub id: u64,
    pub address: *const c_char,
    pub role: c_int,
}

#[repr(C)]
#[derive(Clone, Copy)]
pub struct raft_configuration {
    pub servers: *mut raft_server,
    pub n: c_uint,
}

#[repr(C)]
#[derive(Clone, Copy)]
pub struct raft_entry {
    pub term: u64,
    pub kind: u16,
    pub is_local: bool,
    pub buf: raft_buffer,
    pub batch: *mut c_void,
}

#[repr(C)]
#[derive(Clone, Copy)]
pub struct raft_append_entries {
    pub version: c_int,
    pub term: u64,
    pub prev_log_index: u64,
    pub prev_log_term: u64,
    pub leader_commit: u64,
    pub entries: *mut raft_entry,
    pub n_entries: c_uint,
}

#[repr(C)]
#[derive(Clone, Copy)]
pub struct raft_append_entries_result {
    pub version: c_int,
    pub term: u64,
    pub rejected: u64,
    pub last_log_index: u64,
    pub features: u64,
}

#[repr(C)]
#[derive(Clone, Copy)]
pub struct raft_install_snapshot {
    pub version: c_int,
    pub term: u64,
    pub last_index: u64,
    pub last_term: u64,
    pub conf: raft_configuration,
    pub conf_index: u64,
    pub data: raft_buffer,
    pub result: c_int,
}

#[repr(C)]
#[derive(Clone, Copy)]
pub struct raft_request_vote {
    pub version: c_int,
    pub term: u64,
    pub candidate_id: u64,
    pub last_log_index: u64,
    pub last_log_term: u64,
    pub disrupt_leader: bool,
    pub pre_vote: bool,
}

#[repr(C)]
#[derive(Clone, Copy)]
pub struct raft_request_vote_result {
    pub version: c_int,
    pub term: u64,
    pub vote_granted: bool,
    pub pre_vote: bool,
}

#[repr(C)]
#[derive(Clone, Copy)]
pub struct raft_timeout_now {
    pub version: c_int,
    pub term: u64,
    pub last_log_index: u64,
    pub last_log_term: u64,
}

/// `install_snapshot` is the largest of all kinds.
#[repr(C)]
#[derive(Clone, Copy)]
pub union raft_message_body {
    pub append_entries: raft_append_entries,
    pub append_entries_result: raft_append_entries_result,
    pub request_vote: raft_request_vote,
    pub request_vote_result: raft_request_vote_result,
    pub install_snapshot: raft_install_snapshot,
    pub timeout_now: raft_timeout_now,
}

#[repr(C)]
#[derive(Clone, Copy)]
pub struct raft_message {
    pub kind: u16,
    pub server_id: u64,
    pub server_address: *const c_char,
    pub body: raft_message_body,
}

#[repr(C)]
#[derive(Clone, Copy)]
pub struct raft_snapshot {
    pub index: u64,
    pub term: u64,
    pub configuration: raft_configuration,
    pub configuration_index: u64,
    pub bufs: *mut raft_buffer,
    pub n_bufs: c_uint,
}

/// Only the beginning. Raft traces the name in a request as soon as it has passed that on.
#[repr(C)]
#[derive(Default)]
pub struct sm {
    pub rc: c_int,
    pub state: c_int,
    pub name: [c_char; 8],
}

/// Only the beginning. Raft allocates it.
#[repr(C)]
pub struct raft_io_append {
    pub data: *mut c_void,
    pub sm: sm,
}

/// Room for a `raft_apply`, `raft_barrier`, `raft_change` or `raft_transfer`.
#[repr(C)]
pub struct raft_request {
    pub data: *mut c_void,
    pub private: [u64; 47],
}

#[repr(C)]
#[derive(Clone, Copy)]
pub struct raft_io {
    pub version: c_int,
    pub data: *mut raft,
    pub implementation: *mut c_void,
    pub errmsg: [c_char; RAFT_ERRMSG_BUF_SIZE],
    pub init: unsafe extern "C" fn(*mut Self, u64, *const c_char) -> c_int,
    pub close: unsafe extern "C" fn(*mut Self, raft_io_close_cb),
    /// Returns term, vote, snapshot, the index of the first entry, the entries and their number.
    pub load: unsafe extern "C" fn(
        *mut Self,
        *mut u64,
        *mut u64,
        *mut *mut raft_snapshot,
        *mut u64,
        *mut *mut raft_entry,
        *mut usize,
    ) -> c_int,
    pub start: unsafe extern "C" fn(*mut Self, c_uint, raft_io_tick_cb, raft_io_recv_cb) -> c_int,
    pub bootstrap: Unused,
    pub recover: Unused,
    pub set_term: unsafe extern "C" fn(*mut Self, u64) -> c_int,
    pub set_vote: unsafe extern "C" fn(*mut Self, u64) -> c_int,
    pub send:
        unsafe extern "C" fn(*mut Self, *mut c_void, *const raft_message, raft_io_cb) -> c_int,
    pub append: unsafe extern "C" fn(
        *mut Self,
        *mut raft_io_append,
        *const raft_entry,
        c_uint,
        raft_io_cb,
    ) -> c_int,
    /// Takes the request, and frees it later.
    pub truncate: unsafe extern "C" fn(*mut Self, *mut sm, u64) -> c_int,
    pub snapshot_put: unsafe extern "C" fn(
        *mut Self,
        c_uint,
        *mut c_void,
        *const raft_snapshot,
        raft_io_cb,
    ) -> c_int,
    pub snapshot_get:
        unsafe extern "C" fn(*mut Self, *mut c_void, raft_io_snapshot_get_cb) -> c_int,
    pub time: unsafe extern "C" fn(*mut Self) -> u64,
    pub random: unsafe extern "C" fn(*mut Self, c_int, c_int) -> c_int,
}

#[repr(C)]
pub struct raft_fsm {
    pub version: c_int,
    pub data: *mut c_void,
    pub apply: unsafe extern "C" fn(*mut Self, *const raft_buffer) -> c_int,
    pub snapshot: unsafe extern "C" fn(*mut Self, *mut *mut raft_buffer, *mut c_uint) -> c_int,
    pub restore: unsafe extern "C" fn(*mut Self, *mut raft_buffer) -> c_int,
    pub snapshot_finalize: Unused,
    pub snapshot_async: Unused,
}

#[repr(C)]
pub struct raft {
    pub data: *mut c_void,
    pub tracer: *mut c_void,
    pub io: *mut raft_io,
    pub fsm: *mut raft_fsm,
    pub id: u64,
    pub address: *const c_char,
    pub current_term: u64,
    pub voted_for: u64,
    pub log: *mut c_void,
    pub configuration: raft_configuration,
    pub configuration_last_snapshot: raft_configuration,
    pub configuration_committed_index: u64,
    pub configuration_uncommitted_index: u64,
    pub election_timeout: c_uint,
    pub heartbeat_timeout: c_uint,
    pub install_snapshot_timeout: c_uint,
    pub commit_index: u64,
    pub last_applied: u64,
    pub last_stored: u64,
    pub state: u16,
    pub private: [u64; 128],
}

#[repr(C)]
pub struct raft_heap {
    pub data: *mut c_void,
    pub malloc: unsafe extern "C" fn(*mut c_void, usize) -> *mut c_void,
    pub free: *const c_void,
    pub calloc: *const c_void,
    pub realloc: *const c_void,
    pub aligned_alloc: *const c_void,
    pub aligned_free: *const c_void,
}

unsafe extern "C" {
    pub fn raft_heap_get() -> *const raft_heap;
    pub fn raft_heap_set(heap: *mut raft_heap);
    pub fn raft_malloc(size: usize) -> *mut c_void;
    pub fn raft_free(block: *mut c_void);
    pub fn raft_strerror(code: c_int) -> *const c_char;

    pub fn raft_configuration_add(
        configuration: *mut raft_configuration,
        id: u64,
        address: *const c_char,
        role: c_int,
    ) -> c_int;
    pub fn raft_configuration_close(configuration: *mut raft_configuration);

    pub fn raft_init(
        raft: *mut raft,
        io: *mut raft_io,
        fsm: *mut raft_fsm,
        id: u64,
        address: *const c_char,
    ) -> c_int;
    pub fn raft_start(raft: *mut raft) -> c_int;
    pub fn raft_close(raft: *mut raft, done: unsafe extern "C" fn(*mut raft));
    pub fn raft_register_state_cb(raft: *mut raft, call: unsafe extern "C" fn(*mut raft, u16, u16));

    pub fn raft_set_election_timeout(raft: *mut raft, milliseconds: c_uint);
    pub fn raft_set_heartbeat_timeout(raft: *mut raft, milliseconds: c_uint);
    pub fn raft_set_install_snapshot_timeout(raft: *mut raft, milliseconds: c_uint);
    pub fn raft_set_max_catch_up_round_duration(raft: *mut raft, milliseconds: c_uint);
    pub fn raft_set_max_catch_up_rounds(raft: *mut raft, rounds: c_uint);
    pub fn raft_set_pre_vote(raft: *mut raft, on: bool);
    pub fn raft_set_snapshot_threshold(raft: *mut raft, entries: c_uint);
    pub fn raft_set_snapshot_trailing(raft: *mut raft, entries: c_uint);

    pub fn raft_errmsg(raft: *mut raft) -> *const c_char;
    pub fn raft_state(raft: *mut raft) -> c_int;
    pub fn raft_leader(raft: *mut raft, id: *mut u64, address: *mut *const c_char);
    pub fn raft_commit_index(raft: *const raft) -> u64;
    pub fn raft_last_applied(raft: *mut raft) -> u64;
    pub fn raft_last_index(raft: *mut raft) -> u64;

    pub fn raft_apply(
        raft: *mut raft,
        request: *mut raft_request,
        entries: *const raft_buffer,
        count: c_uint,
        done: raft_request_cb,
    ) -> c_int;
    pub fn raft_barrier(
        raft: *mut raft,
        request: *mut raft_request,
        done: raft_request_cb,
    ) -> c_int;
    pub fn raft_add(
        raft: *mut raft,
        request: *mut raft_request,
        id: u64,
        address: *const c_char,
        done: raft_request_cb,
    ) -> c_int;
    pub fn raft_assign(
        raft: *mut raft,
        request: *mut raft_request,
        id: u64,
        role: c_int,
        done: raft_request_cb,
    ) -> c_int;
    pub fn raft_remove(
        raft: *mut raft,
        request: *mut raft_request,
        id: u64,
        done: raft_request_cb,
    ) -> c_int;
    pub fn raft_transfer(
        raft: *mut raft,
        request: *mut raft_request,
        id: u64,
        done: unsafe extern "C" fn(*mut raft_request),
    ) -> c_int;
}

// These functions are not in raft's header, so any release may change them. Only
// `dqlite-raft/src/libdqlite/private.rs` calls them, and the self-test beside it checks each.
unsafe extern "C" {
    pub fn logTermOf(log: *mut c_void, index: u64) -> u64;
    pub fn membershipFetchLastCommittedConfiguration(
        raft: *mut raft,
        configuration: *mut raft_configuration,
    ) -> c_int;
    pub fn electionTimerExpired(raft: *mut raft) -> bool;
    pub fn electionResetTimer(raft: *mut raft);
    pub fn convertToFollower(raft: *mut raft);
    pub fn convertToCandidate(raft: *mut raft, disrupts_leader: bool) -> c_int;
    pub fn progressMatchIndex(raft: *mut raft, position: c_uint) -> u64;
    pub fn progressRebuildArray(raft: *mut raft, members: *const raft_configuration) -> c_int;
    pub fn uvDecodeMessage(
        kind: u16,
        header: *const raft_buffer,
        into: *mut raft_message,
        data_bytes: *mut usize,
    ) -> c_int;
}
