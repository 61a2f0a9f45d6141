//! Lets a follower apply transactions during a snapshot without reading the log of the database.
//!
//! *Engine*: a follower opens a connection for each transaction. It runs a PRAGMA there, for which
//! SQLite reads the whole log. A snapshot prevents checkpoints, so the log grows, and each commit
//! takes longer than the one before. Only a checkpoint and a restore need what SQLite has read. So
//! the PRAGMA is left out while a lock prevents checkpoints and no snapshot is being installed.
//!
//! The holder of that lock may be a reader that ends meanwhile. The engine would then abort in a
//! checkpoint on the new connection, so `sqlite3_wal_checkpoint_v2` leaves that to the next one.

use std::cell::Cell;
use std::ffi::{CStr, c_char, c_int};
use std::ptr;
use std::sync::OnceLock;

use libdqlite_sys::file_system::{BUSY, EXCLUSIVE_LOCK, EXCLUSIVE_UNLOCK, FileFunctions};
use libdqlite_sys::sqlite::{Db, FILE_POINTER, File, INTERRUPT, MISUSE, OK};
use libdqlite_sys::{Library, Sqlite};

use super::is_active;
use crate::engine::{follower_progress, raft_memory};

/// The exact text that the engine runs first. Its file system never syncs anyway.
pub(super) const TEXT: &CStr = c"PRAGMA synchronous=OFF";
/// The lock that a snapshot holds: that of SQLite's readers of the main file.
const MAIN_FILE_READERS: c_int = 3;
/// Far more than one request causes: by its client, its timeout and the end of its connection.
const MAX_INTERRUPTS: usize = 100;

type Checkpoint =
    unsafe extern "C" fn(*mut Db, *const c_char, c_int, *mut c_int, *mut c_int) -> c_int;

static REAL: OnceLock<Checkpoint> = OnceLock::new();

thread_local! {
    /// The connection that this thread opened last, if the PRAGMA was left out.
    static UNREAD: Cell<*mut Db> = const { Cell::new(ptr::null_mut()) };
}

/// Makes a checkpoint, unless the connection has not read its database.
///
/// *Engine*: it aborts if a checkpoint fails. The checkpoint after a commit runs on the writer's
/// connection, where an interrupt may have come too late for its statement. SQLite clears the
/// interrupt when it reports it, so the checkpoint is repeated.
///
/// # Safety
/// The same as for SQLite.
pub unsafe fn wal_checkpoint_v2(
    db: *mut Db,
    schema: *const c_char,
    mode: c_int,
    frames: *mut c_int,
    copied: *mut c_int,
) -> c_int {
    let Some(real) = REAL.get() else {
        return MISUSE;
    };
    // SAFETY: all arguments are passed on unchanged. Each result is null or a place for a number.
    unsafe {
        if db.is_null() || db != UNREAD.get() {
            let mut codes = (0..MAX_INTERRUPTS).map(|_| real(db, schema, mode, frames, copied));
            return codes.find(|code| *code != INTERRUPT).unwrap_or(INTERRUPT);
        }
        for result in [frames, copied].into_iter().filter_map(|it| it.as_mut()) {
            *result = 0;
        }
    }
    OK
}

/// Looks up SQLite's function in the loaded engine.
pub(super) fn install(library: &Library) {
    if let Some(address) = library.resolve("sqlite3_wal_checkpoint_v2") {
        // SAFETY: a documented function of SQLite with this signature. The library is never closed.
        REAL.get_or_init(|| unsafe { std::mem::transmute::<usize, Checkpoint>(address) });
    }
}

/// Returns true if [`TEXT`] is left out on this new connection.
///
/// # Safety
/// The connection is open, and only this thread uses it.
pub(super) unsafe fn skips_reading(real: &Sqlite, db: *mut Db) -> bool {
    // Nothing is stored while a snapshot is restored or installed.
    let follows = raft_memory::read().is_some_and(|raft| !raft.leads && raft.stored > 0);
    let skips = follows
        && follower_progress::is_known()
        && is_active("sqlite3_wal_checkpoint_v2")
        // SAFETY: the caller's connection.
        && unsafe { prevents_checkpoints(real, db) };
    UNREAD.set(if skips { db } else { ptr::null_mut() });
    skips
}

/// Returns true if another connection holds a lock that checkpoints need.
///
/// # Safety
/// As above.
unsafe fn prevents_checkpoints(real: &Sqlite, db: *mut Db) -> bool {
    let mut file: *mut File = ptr::null_mut();
    // SAFETY: the caller's connection, and a place for its file. A main file of the engine has the
    // methods of version 2, and its locks do not need a mapped index.
    unsafe {
        (real.file_control)(db, ptr::null(), FILE_POINTER, (&raw mut file).cast());
        if super::vfs::pages_of_main_file(file).is_none() {
            return false;
        }
        let lock = (*(*file).methods.cast::<FileFunctions>()).shm_lock;
        let code = lock(file, MAIN_FILE_READERS, 1, EXCLUSIVE_LOCK);
        if code == OK {
            lock(file, MAIN_FILE_READERS, 1, EXCLUSIVE_UNLOCK);
        }
        code == BUSY
    }
}
