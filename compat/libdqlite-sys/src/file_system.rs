//! The whole interface between SQLite and a file system (VFS), for those who call one or write one.

use std::ffi::{c_char, c_int, c_void};

use crate::sqlite::{File, FileSize, FileTruncate, FileWrite, ShmMap, Vfs};

/// All methods of a file in version 2 of the interface. Files of version 1 end before `shm_map`.
#[repr(C)]
pub struct FileFunctions {
    /// 1 or 2.
    pub version: c_int,
    /// Closes the file.
    pub close: FileAction,
    /// Reads bytes: the place for them, their number, and the offset.
    pub read: unsafe extern "C" fn(*mut File, *mut c_void, c_int, i64) -> c_int,
    /// Writes bytes.
    pub write: FileWrite,
    /// Cuts the file to a size.
    pub truncate: FileTruncate,
    /// Writes everything to the disk.
    pub sync: FileCommand,
    /// Returns the size.
    pub size: FileSize,
    /// Takes a lock of this level.
    pub lock: FileCommand,
    /// Goes back to this level.
    pub unlock: FileCommand,
    /// Tells whether anyone is about to write.
    pub check_reserved_lock: unsafe extern "C" fn(*mut File, *mut c_int) -> c_int,
    /// Runs a command of `sqlite3_file_control`.
    pub control: unsafe extern "C" fn(*mut File, c_int, *mut c_void) -> c_int,
    /// The size of a sector.
    pub sector_size: FileAction,
    /// What a write may destroy.
    pub device_characteristics: FileAction,
    /// Maps a region of the log's index.
    pub shm_map: ShmMap,
    /// Locks or unlocks the index: the first slot, their number, and what to do.
    pub shm_lock: unsafe extern "C" fn(*mut File, c_int, c_int, c_int) -> c_int,
    /// A memory barrier.
    pub shm_barrier: unsafe extern "C" fn(*mut File),
    /// Ends the use of the index.
    pub shm_unmap: FileCommand,
}

/// A method without an argument.
pub type FileAction = unsafe extern "C" fn(*mut File) -> c_int;

/// A method with a number.
pub type FileCommand = unsafe extern "C" fn(*mut File, c_int) -> c_int;

/// A whole file system in version 2 of the interface.
#[repr(C)]
pub struct FileSystem {
    /// The beginning, up to the function that opens files.
    pub head: Vfs,
    /// Deletes a file.
    pub delete: unsafe extern "C" fn(*mut Vfs, *const c_char, c_int) -> c_int,
    /// Tells whether a file exists.
    pub access: unsafe extern "C" fn(*mut Vfs, *const c_char, c_int, *mut c_int) -> c_int,
    /// Completes a name: the name, the size of the place for the result, and the place.
    pub full_name: unsafe extern "C" fn(*mut Vfs, *const c_char, c_int, *mut c_char) -> c_int,
    /// Four functions for extensions, then randomness, sleep, time, last error, time as an integer.
    pub others: [*const c_void; 9],
}

/// `SQLITE_BUSY`.
pub const BUSY: c_int = 5;
/// `SQLITE_READONLY`.
pub const READ_ONLY: c_int = 8;
/// `SQLITE_NOTFOUND`: an unknown command of `control`.
pub const NOT_FOUND: c_int = 12;
/// `SQLITE_CANTOPEN`.
pub const CANNOT_OPEN: c_int = 14;
/// `SQLITE_IOERR_READ`.
pub const READ_FAILED: c_int = 266;
/// `SQLITE_IOERR_SHORT_READ`: the file ends before.
pub const SHORT_READ: c_int = 522;
/// `SQLITE_OPEN_READONLY`.
pub const OPEN_READ_ONLY: c_int = 0x1;
/// `SQLITE_OPEN_READWRITE`.
pub const OPEN_READ_WRITE: c_int = 0x2;
/// `SQLITE_OPEN_EXRESCODE`: results are extended codes.
pub const OPEN_EXTENDED_CODES: c_int = 0x0200_0000;
/// `SQLITE_OPEN_NOMUTEX`: one thread at a time uses the connection.
pub const OPEN_NO_MUTEX: c_int = 0x8000;
/// `SQLITE_SHM_LOCK | SQLITE_SHM_SHARED`.
pub const SHARED_LOCK: c_int = 2 | 4;
/// `SQLITE_SHM_UNLOCK | SQLITE_SHM_SHARED`.
pub const SHARED_UNLOCK: c_int = 1 | 4;
/// `SQLITE_SHM_LOCK | SQLITE_SHM_EXCLUSIVE`.
pub const EXCLUSIVE_LOCK: c_int = 2 | 8;
/// `SQLITE_SHM_UNLOCK | SQLITE_SHM_EXCLUSIVE`.
pub const EXCLUSIVE_UNLOCK: c_int = 1 | 8;
