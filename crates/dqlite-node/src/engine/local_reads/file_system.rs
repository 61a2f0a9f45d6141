//! A file system for SQLite whose files are states of the engine's databases.
//!
//! A file exists as long as its connection. It cannot be written. Temporary files, as for a large
//! sort, are those of SQLite's own file system.

use std::cell::Cell;
use std::ffi::{CStr, c_char, c_int, c_void};
use std::ptr;
use std::slice;
use std::sync::OnceLock;

use libdqlite_sys::file_system::{
    BUSY, CANNOT_OPEN, FileFunctions, FileSystem, NOT_FOUND, OPEN_READ_ONLY, READ_FAILED,
    READ_ONLY, SHORT_READ,
};
use libdqlite_sys::sqlite::{File, OK, OPEN_MAIN_DB, Sqlite, Vfs};

use super::view::{DatabaseView, ReadBytes};

/// The name under which SQLite knows this file system.
pub(super) const NAME: &CStr = c"node-reads";

/// At least the size of [`ViewFile`].
const FILE_BYTES: c_int = 64;
const _: () = assert!(size_of::<ViewFile>() <= 64);

thread_local! {
    /// The view that the next file on this thread reads.
    static NEXT: Cell<*mut DatabaseView> = const { Cell::new(ptr::null_mut()) };
}

#[repr(C)]
struct ViewFile {
    base: File,
    view: *mut DatabaseView,
}

/// Registers the file system, once. Returns false if SQLite refuses it.
pub(super) fn register(sqlite: &Sqlite) -> bool {
    static REGISTERED: OnceLock<bool> = OnceLock::new();
    *REGISTERED.get_or_init(|| {
        // SAFETY: the name of SQLite's own file system, which has at least version 2. Its functions
        // for randomness, sleep and time do not use the file system that they are called with. The
        // copy is never freed.
        unsafe {
            let unix = (sqlite.vfs_find)(c"unix".as_ptr()).cast::<FileSystem>();
            if unix.is_null() || (*unix).head.version < 2 {
                return false;
            }
            let mut ours = Box::new(unix.read());
            ours.head.version = 2;
            ours.head.file_bytes = ours.head.file_bytes.max(FILE_BYTES);
            ours.head.next = ptr::null_mut();
            ours.head.name = NAME.as_ptr();
            ours.head.data = unix.cast();
            ours.head.open = open;
            ours.delete = delete;
            ours.access = access;
            ours.full_name = full_name;
            (sqlite.vfs_register)(Box::into_raw(ours).cast(), 0) == OK
        }
    })
}

/// Runs `open`, which opens one connection on [`NAME`]. Its file reads `view`, which must outlive
/// the connection.
pub(super) fn with_view<R>(view: *mut DatabaseView, open: impl FnOnce() -> R) -> R {
    NEXT.set(view);
    let result = open();
    NEXT.set(ptr::null_mut());
    result
}

static FUNCTIONS: FileFunctions = FileFunctions {
    version: 1,
    close,
    read,
    write,
    truncate,
    sync,
    size,
    lock,
    unlock,
    check_reserved_lock,
    control,
    sector_size,
    device_characteristics: sector_size,
    shm_map,
    shm_lock,
    shm_barrier,
    shm_unmap: sync,
};

unsafe extern "C" fn open(
    ours: *mut Vfs,
    name: *const c_char,
    file: *mut File,
    flags: c_int,
    flags_out: *mut c_int,
) -> c_int {
    if name.is_null() {
        // SAFETY: the private data is SQLite's own file system, whose files fit into ours.
        return unsafe {
            let unix = (*ours).data.cast::<Vfs>();
            ((*unix).open)(unix, name, file, flags, flags_out)
        };
    }
    let view = NEXT.take();
    // SAFETY: SQLite gives as much memory as `file_bytes` says, and a place for the flags or null.
    unsafe {
        if view.is_null() || flags & OPEN_MAIN_DB == 0 {
            (*file).methods = ptr::null();
            return CANNOT_OPEN;
        }
        let methods = (&raw const FUNCTIONS).cast();
        file.cast::<ViewFile>().write(ViewFile {
            base: File { methods },
            view,
        });
        if !flags_out.is_null() {
            flags_out.write(flags | OPEN_READ_ONLY);
        }
    }
    OK
}

/// # Safety
/// `file` was opened by [`open`], and its connection is in use by this thread only.
unsafe fn view<'a>(file: *mut File) -> &'a mut DatabaseView {
    // SAFETY: the state outlives the connection, and nobody else uses it meanwhile.
    unsafe { &mut *(*file.cast::<ViewFile>()).view }
}

unsafe extern "C" fn close(file: *mut File) -> c_int {
    // SAFETY: SQLite's open file.
    unsafe { view(file) }.end();
    OK
}

unsafe extern "C" fn read(
    file: *mut File,
    bytes: *mut c_void,
    length: c_int,
    offset: i64,
) -> c_int {
    // SAFETY: SQLite's open file, and memory of this length.
    unsafe {
        let bytes = slice::from_raw_parts_mut(bytes.cast::<u8>(), length.unsigned_abs() as usize);
        let read = view(file).read(bytes, offset);
        if read == ReadBytes::Done {
            return OK;
        }
        bytes.fill(0);
        if read != ReadBytes::Missing {
            return READ_FAILED;
        }
    }
    SHORT_READ
}

unsafe extern "C" fn size(file: *mut File, bytes: *mut i64) -> c_int {
    // SAFETY: SQLite's open file, and a place for the size.
    unsafe { bytes.write(view(file).size()) }
    OK
}

/// SQLite takes the first lock at the beginning of a transaction. Higher ones are for writers.
unsafe extern "C" fn lock(file: *mut File, level: c_int) -> c_int {
    // SAFETY: SQLite's open file.
    if level == 1 && unsafe { view(file) }.begin() {
        OK
    } else {
        BUSY
    }
}

unsafe extern "C" fn unlock(file: *mut File, level: c_int) -> c_int {
    if level == 0 {
        // SAFETY: SQLite's open file.
        unsafe { view(file) }.end();
    }
    OK
}

unsafe extern "C" fn write(_: *mut File, _: *const c_void, _: c_int, _: i64) -> c_int {
    READ_ONLY
}

unsafe extern "C" fn truncate(_: *mut File, _: i64) -> c_int {
    READ_ONLY
}

unsafe extern "C" fn sync(_: *mut File, _: c_int) -> c_int {
    OK
}

unsafe extern "C" fn check_reserved_lock(_: *mut File, taken: *mut c_int) -> c_int {
    // SAFETY: SQLite passes a place for the result.
    unsafe { taken.write(0) }
    OK
}

unsafe extern "C" fn control(_: *mut File, _: c_int, _: *mut c_void) -> c_int {
    NOT_FOUND
}

unsafe extern "C" fn sector_size(_: *mut File) -> c_int {
    0
}

unsafe extern "C" fn shm_map(
    _: *mut File,
    _: c_int,
    _: c_int,
    _: c_int,
    _: *mut *mut c_void,
) -> c_int {
    READ_ONLY
}

unsafe extern "C" fn shm_lock(_: *mut File, _: c_int, _: c_int, _: c_int) -> c_int {
    READ_ONLY
}

unsafe extern "C" fn shm_barrier(_: *mut File) {}

unsafe extern "C" fn delete(_: *mut Vfs, _: *const c_char, _: c_int) -> c_int {
    OK
}

/// There is neither a journal nor a log.
unsafe extern "C" fn access(_: *mut Vfs, _: *const c_char, _: c_int, exists: *mut c_int) -> c_int {
    // SAFETY: SQLite passes a place for the result.
    unsafe { exists.write(0) }
    OK
}

/// Every file has the same name, because it is found by its thread.
unsafe extern "C" fn full_name(
    _: *mut Vfs,
    _: *const c_char,
    length: c_int,
    full: *mut c_char,
) -> c_int {
    let name = NAME.to_bytes_with_nul();
    if usize::try_from(length).is_ok_and(|length| length >= name.len()) {
        // SAFETY: SQLite passes a place of this length.
        unsafe { full.copy_from_nonoverlapping(name.as_ptr().cast(), name.len()) };
        return OK;
    }
    CANNOT_OPEN
}
