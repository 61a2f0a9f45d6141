//! `uv_fs_open`: keeps a leader from loading a snapshot that it cannot send.
//!
//! *Engine*: if a member lacks entries that the log no longer has, the leader unpacks its newest
//! snapshot into memory and sends it as one message. That doubles the leader's memory, even if the
//! member drops the message because of its size. Here such a snapshot cannot be opened. The leader
//! goes on sending heartbeats, and tries again after 30 s. Meanwhile `catch_up` tells the member to
//! copy the files.

use std::collections::BTreeSet;
use std::ffi::{CStr, OsStr, c_char, c_int, c_void};
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

use libdqlite_sys::Library;
use nix::libc;

use crate::engine::follower_progress;
use crate::memory_budget::{Need, has_room};
use crate::peer::promotion::MAX_MESSAGE_MIB;
use crate::storage::snapshot_file::unpacked_bytes;

type FileOpen = unsafe extern "C" fn(
    *mut c_void,
    *mut c_void,
    *const c_char,
    c_int,
    c_int,
    *const c_void,
) -> c_int;

static REAL: OnceLock<FileOpen> = OnceLock::new();
/// Until then the engine reads a snapshot to restore it.
static HAS_STARTED: AtomicBool = AtomicBool::new(false);
static IS_WITHHELD: AtomicBool = AtomicBool::new(false);

/// Opens a file, unless it is a snapshot that cannot be sent.
///
/// # Safety
/// The same as for libuv.
pub unsafe fn uv_fs_open(
    event_loop: *mut c_void,
    request: *mut c_void,
    path: *const c_char,
    flags: c_int,
    mode: c_int,
    callback: *const c_void,
) -> c_int {
    let Some(real) = REAL.get() else {
        return -libc::EINVAL;
    };
    let reads = flags == libc::O_RDONLY && callback.is_null() && !path.is_null();
    // SAFETY: the caller's path is a text, and all arguments are passed on unchanged. *Engine*: it
    // does not look at the request after an error.
    unsafe {
        if reads && withholds(CStr::from_ptr(path)) {
            return -libc::EFBIG;
        }
        real(event_loop, request, path, flags, mode, callback)
    }
}

/// The ids of the members that waited in vain for a snapshot since the last call.
pub(crate) fn take_outdated_members() -> BTreeSet<u64> {
    let mut waiting = follower_progress::take_waiting_for_snapshot();
    if !IS_WITHHELD.load(Ordering::Relaxed) {
        waiting.clear();
    }
    waiting
}

/// Call this before the engine starts, and when it has started.
pub(in crate::engine) fn set_started(has_started: bool) {
    HAS_STARTED.store(has_started, Ordering::Relaxed);
}

/// Looks up libuv's function in the loaded engine.
pub(super) fn install(library: &Library) {
    if let Some(address) = library.resolve("uv_fs_open") {
        // SAFETY: a documented function of libuv with this signature. The library is never closed.
        REAL.get_or_init(|| unsafe { std::mem::transmute::<usize, FileOpen>(address) });
    }
}

/// With another engine the member is not known, and only the message tells it to copy the files.
fn withholds(path: &CStr) -> bool {
    if !HAS_STARTED.load(Ordering::Relaxed) || !follower_progress::is_known() {
        return false;
    }
    let Some(bytes) = unpacked_bytes(Path::new(OsStr::from_bytes(path.to_bytes()))) else {
        return false;
    };
    let withholds = bytes > MAX_MESSAGE_MIB << 20 || !has_room(bytes, Need::Growth);
    IS_WITHHELD.store(withholds, Ordering::Relaxed);
    withholds
}
