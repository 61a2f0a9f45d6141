//! `sqlite3_vfs_register`: changes some methods of the files on the engine's file system.
//!
//! * libdqlite 1.18.7 asserts that the regions of the log's index are mapped one after the other.
//!   But the first read of a connection maps the region where the log ends. This is the second
//!   region once the log has more than about 8000 frames, and then the process aborts. So all
//!   regions before the requested one are mapped first.
//! * A reader fails with "database is locked" while the WAL index is rebuilt, see [`shm_lock`].
//! * libdqlite 1.18.7 loses the page with which a database grows past 5 GiB, see [`is_dropped`].
//! * Followers make checkpoints earlier, see [`checkpoint_threshold`].
//! * The size of transactions is limited, see [`transaction_limit`].
//! * Readers of the engine's memory learn of pages before they change, see
//!   [`local_reads`].

use std::ffi::{CStr, c_char, c_int, c_void};
use std::ptr;
use std::sync::OnceLock;
use std::thread;
use std::time::{Duration, Instant};

use libdqlite_sys::file_system::{BUSY, EXCLUSIVE_LOCK, FileFunctions, SHARED_LOCK};
use libdqlite_sys::sqlite::{File, MISUSE, OK, OPEN_MAIN_DB, OPEN_WAL, Vfs, VfsOpen};

use super::original::sqlite;
use super::transaction_limit;
use crate::engine::checkpoint_threshold;
use crate::engine::local_reads::{self, DatabasePages, PAGE_BYTES};

/// The names of the engine's file systems are this prefix and a number.
const PREFIX: &[u8] = b"dqlite-";
/// The version of the interface that has shared memory, and nothing newer.
const VERSION: c_int = 2;
const GIB: i64 = 1 << 30;
/// The two locks of the WAL index that its recovery holds.
const CHECKPOINT_LOCK: c_int = 1;
const RECOVERY_LOCK: c_int = 2;
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(10);
const RECOVERY_POLL: Duration = Duration::from_micros(100);

static OPEN: OnceLock<VfsOpen> = OnceLock::new();
static METHOD_PAIR: OnceLock<MethodPair> = OnceLock::new();
/// The size of the engine's files. Behind it, each file has a pointer to its [`DatabasePages`].
static FILE_BYTES: OnceLock<usize> = OnceLock::new();

struct MethodPair {
    ours: FileFunctions,
    theirs: &'static FileFunctions,
}

/// Registers a file system. One of the engine's opens its databases through `open`.
///
/// # Safety
/// The same as for SQLite: `vfs` stays at its address until it is unregistered.
pub unsafe fn vfs_register(vfs: *mut Vfs, is_default: c_int) -> c_int {
    let Some(real) = sqlite() else { return MISUSE };
    // SAFETY: the caller's file system, which is not in use yet. Its name is a text.
    unsafe {
        if let Some(vfs) = vfs.as_mut().filter(|vfs| !vfs.name.is_null()) {
            // A second open function would come from a second engine, but at most one is loaded.
            if CStr::from_ptr(vfs.name).to_bytes().starts_with(PREFIX)
                && ptr::fn_addr_eq(*OPEN.get_or_init(|| vfs.open), vfs.open)
                && let Ok(bytes) = usize::try_from(vfs.file_bytes)
            {
                let bytes = *FILE_BYTES.get_or_init(|| bytes.next_multiple_of(POINTER));
                vfs.file_bytes = c_int::try_from(bytes + POINTER).unwrap_or(vfs.file_bytes);
                vfs.open = open;
                local_reads::open();
            }
        }
        (real.vfs_register)(vfs, is_default)
    }
}

const POINTER: usize = size_of::<*const DatabasePages>();

unsafe extern "C" fn open(
    vfs: *mut Vfs,
    name: *const c_char,
    file: *mut File,
    flags: c_int,
    flags_out: *mut c_int,
) -> c_int {
    let Some(theirs) = OPEN.get() else {
        return MISUSE;
    };
    // SAFETY: the arguments are SQLite's. An open file has constant methods; those of the main file
    // are of version 2.
    unsafe {
        let code = theirs(vfs, name, file, flags, flags_out);
        if code != OK || flags & (OPEN_MAIN_DB | OPEN_WAL) == 0 {
            return code;
        }
        if flags & OPEN_WAL != 0 {
            set_pages(file, local_reads::log_opened(name));
            transaction_limit::limit(file);
            return code;
        }
        checkpoint_threshold::update();
        set_pages(file, local_reads::database_opened(vfs, *theirs, name));
        let methods = (*file).methods.cast::<FileFunctions>();
        if let Some(methods) = methods.as_ref().filter(|m| m.version >= VERSION) {
            let known = METHOD_PAIR.get_or_init(|| MethodPair {
                ours: FileFunctions {
                    version: VERSION,
                    close,
                    write,
                    truncate,
                    shm_map,
                    shm_lock,
                    ..*methods
                },
                theirs: methods,
            });
            // The engine recognises its files by their read function, which the copy contains too.
            if ptr::eq(known.theirs, methods) {
                (*file).methods = (&raw const known.ours).cast();
            }
        }
        code
    }
}

/// # Safety
/// `file` was opened by the engine's file system, which [`vfs_register`] has changed.
unsafe fn pages_place(file: *mut File) -> Option<*mut Option<&'static DatabasePages>> {
    let bytes = *FILE_BYTES.get()?;
    // SAFETY: there is a place for a pointer behind each file, aligned like the file.
    Some(unsafe { file.byte_add(bytes).cast() })
}

/// # Safety
/// As above.
unsafe fn set_pages(file: *mut File, pages: Option<&'static DatabasePages>) {
    // SAFETY: as promised by the caller.
    unsafe {
        if let Some(place) = pages_place(file) {
            place.write(pages);
        }
    }
}

/// The pages of the database to which a file belongs, if they can be read.
///
/// # Safety
/// As above, and the file is open.
pub(super) unsafe fn pages_of(file: *mut File) -> Option<&'static DatabasePages> {
    // SAFETY: as promised by the caller. The place is written when a file is opened.
    unsafe { pages_place(file).and_then(|place| place.read()) }
}

/// The same for any file of SQLite; `None` unless it is a main file of the engine.
///
/// # Safety
/// `file` is null or the file of an open connection.
pub(super) unsafe fn pages_of_main_file(file: *mut File) -> Option<&'static DatabasePages> {
    let ours = &METHOD_PAIR.get()?.ours;
    // SAFETY: the caller's file. Only `open` gives these methods to a file.
    unsafe {
        let is_main = ptr::eq(file.as_ref()?.methods.cast(), ours);
        if is_main { pages_of(file) } else { None }
    }
}

unsafe extern "C" fn close(file: *mut File) -> c_int {
    let Some(methods) = METHOD_PAIR.get() else {
        return MISUSE;
    };
    // SAFETY: SQLite's open file.
    unsafe {
        let close = || (methods.theirs.close)(file);
        match pages_of(file) {
            Some(pages) => pages.close_file(close),
            None => close(),
        }
    }
}

unsafe extern "C" fn write(
    file: *mut File,
    bytes: *const c_void,
    count: c_int,
    offset: i64,
) -> c_int {
    let Some(methods) = METHOD_PAIR.get() else {
        return MISUSE;
    };
    // SAFETY: SQLite's arguments.
    unsafe {
        let write_once = || (methods.theirs.write)(file, bytes, count, offset);
        let write = || match write_once() {
            OK if is_dropped(offset) => write_once(),
            code => code,
        };
        match (pages_of(file), u32::try_from(offset / PAGE_BYTES + 1)) {
            (Some(pages), Ok(number)) => pages.write_main(number, write),
            _ => write(),
        }
    }
}

/// Returns true if the engine drops the first write of the page at this offset.
///
/// *Engine*: SQLite never writes the page at 1 GiB, so the engine puts a placeholder there when the
/// file grows. It computes the offset in 32 bits, and so does the same every 4 GiB later, where the
/// placeholder replaces a real page. A second write fills the placeholder.
const fn is_dropped(offset: i64) -> bool {
    offset > GIB && offset % (4 * GIB) == GIB
}

unsafe extern "C" fn truncate(file: *mut File, size: i64) -> c_int {
    let Some(methods) = METHOD_PAIR.get() else {
        return MISUSE;
    };
    // SAFETY: SQLite's arguments.
    unsafe {
        let truncate = || (methods.theirs.truncate)(file, size);
        match (pages_of(file), u32::try_from(size / PAGE_BYTES)) {
            (Some(pages), Ok(size)) => pages.truncate_main(size, truncate),
            _ => truncate(),
        }
    }
}

unsafe extern "C" fn shm_map(
    file: *mut File,
    region: c_int,
    bytes: c_int,
    extend: c_int,
    address: *mut *mut c_void,
) -> c_int {
    let Some(methods) = METHOD_PAIR.get() else {
        return MISUSE;
    };
    for before in 0..region {
        let mut mapped = ptr::null_mut();
        // SAFETY: SQLite's arguments except for the number of the region, which is of the same
        // index.
        let code =
            unsafe { (methods.theirs.shm_map)(file, before, bytes, extend, &raw mut mapped) };
        if code != OK {
            return code;
        }
        if mapped.is_null() {
            // The index ends before this region, so there is nothing to map.
            // SAFETY: SQLite passes a place for the address.
            unsafe { address.write(ptr::null_mut()) };
            return OK;
        }
    }
    // SAFETY: SQLite's arguments.
    unsafe { (methods.theirs.shm_map)(file, region, bytes, extend, address) }
}

/// Lets a reader wait for the end of a recovery of the WAL index.
///
/// SQLite asks for the shared recovery lock only after it has found the header of the index
/// invalid. If it does not get the lock, it reports `SQLITE_BUSY_RECOVERY` to the busy handler.
/// *Engine*: it sets none, and it fails a statement itself if the checkpoint lock is taken. The
/// holder of these locks is another thread that waits for nothing.
unsafe extern "C" fn shm_lock(file: *mut File, first: c_int, count: c_int, flags: c_int) -> c_int {
    let Some(methods) = METHOD_PAIR.get() else {
        return MISUSE;
    };
    // SAFETY: SQLite's arguments.
    let lock = || unsafe { (methods.theirs.shm_lock)(file, first, count, flags) };
    let probes = [
        (RECOVERY_LOCK, 1, SHARED_LOCK),
        (CHECKPOINT_LOCK, 1, EXCLUSIVE_LOCK),
    ];
    if !probes.contains(&(first, count, flags)) {
        return lock();
    }
    let deadline = Instant::now() + RECOVERY_TIMEOUT;
    loop {
        match lock() {
            BUSY if Instant::now() < deadline => thread::sleep(RECOVERY_POLL),
            code => return code,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_page_in_four_gibibytes_is_written_twice() {
        let offsets = (0..10 * GIB / PAGE_BYTES).map(|page| page * PAGE_BYTES);
        let dropped: Vec<i64> = offsets.filter(|offset| is_dropped(*offset)).collect();
        assert_eq!(dropped, [5 * GIB, 9 * GIB]);
    }
}
