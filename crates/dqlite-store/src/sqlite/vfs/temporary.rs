//! The methods of temporary files. They pass SQLite's calls on to an [`OverflowFile`].
//!
//! SQLite calls them only with a file from [`open`] that it has not closed, and from one thread at
//! a time. The SAFETY comments call this *an open file*.

use std::ffi::{c_int, c_void};
use std::io::{self, ErrorKind};
use std::slice;

use rusqlite::ffi::{self, sqlite3_file};

use super::file as main_file;
use crate::sqlite::limits::memory;
use crate::sqlite::limits::overflow_file::OverflowFile;
use crate::sqlite::limits::temporary_file::TemporaryFile;

static METHODS: ffi::sqlite3_io_methods = ffi::sqlite3_io_methods {
    iVersion: 1,
    xClose: Some(close),
    xRead: Some(read),
    xWrite: Some(write),
    xTruncate: Some(truncate),
    xFileSize: Some(size),
    xLock: Some(lock),
    xUnlock: Some(lock),
    xFileControl: Some(control),
    xFetch: None,
    xUnfetch: None,
    // The other methods ignore their file.
    ..main_file::METHODS
};

#[repr(C)]
struct File {
    base: sqlite3_file,
    content: Box<OverflowFile>,
}

/// # Safety
/// `file` is SQLite's memory for a new file, with the size and the alignment of a main file.
pub(super) unsafe fn open(file: *mut sqlite3_file, flags: c_int) -> c_int {
    const { assert!(size_of::<File>() <= size_of::<main_file::File>()) };

    // The b-tree of DISTINCT, IN, or ORDER BY with LIMIT has a cache of 2 MiB, which no setting
    // changes. Beyond it, nearly each row costs the write and the read of a page. SQLite opens the
    // file to make room in that cache. If the file is busy, SQLite lets the cache grow by one page,
    // and tries again at the next.
    if flags & ffi::SQLITE_OPEN_TRANSIENT_DB != 0 && memory::borrow() {
        return ffi::SQLITE_BUSY;
    }

    // SQLite opens the journal of statements and savepoints at 64 KiB, which many small
    // transactions reach. It opens other files only when its own cache is full.
    let content = if flags & ffi::SQLITE_OPEN_SUBJOURNAL != 0 {
        OverflowFile::default()
    } else if let Some(file) = TemporaryFile::create() {
        OverflowFile::File(file)
    } else {
        return ffi::SQLITE_CANTOPEN;
    };
    let content = Box::new(content);

    let base = sqlite3_file {
        pMethods: &raw const METHODS,
    };
    // SAFETY: as the caller promises.
    unsafe { file.cast::<File>().write(File { base, content }) };
    ffi::SQLITE_OK
}

/// # Safety
/// `file` is an open file, and the reference ends with SQLite's call.
unsafe fn content<'a>(file: *mut sqlite3_file) -> &'a mut OverflowFile {
    // SAFETY: as the caller promises.
    unsafe { &mut (*file.cast::<File>()).content }
}

fn code(result: io::Result<()>) -> c_int {
    match result.map_err(|it| it.kind()) {
        Ok(()) => ffi::SQLITE_OK,
        Err(ErrorKind::UnexpectedEof) => ffi::SQLITE_IOERR_SHORT_READ,
        Err(ErrorKind::StorageFull | ErrorKind::QuotaExceeded) => ffi::SQLITE_FULL,
        Err(ErrorKind::OutOfMemory) => ffi::SQLITE_IOERR_NOMEM,
        Err(_) => ffi::SQLITE_IOERR,
    }
}

unsafe extern "C" fn close(file: *mut sqlite3_file) -> c_int {
    // SAFETY: an open file, which SQLite does not use again.
    unsafe { file.cast::<File>().drop_in_place() };
    ffi::SQLITE_OK
}

unsafe extern "C" fn read(
    file: *mut sqlite3_file,
    output: *mut c_void,
    bytes: c_int,
    offset: i64,
) -> c_int {
    let bytes = bytes.cast_unsigned() as usize;
    // SAFETY: an open file, and a buffer of this length. Zeros initialize the buffer, and are what
    // SQLite requires past the end of the file.
    unsafe {
        output.cast::<u8>().write_bytes(0, bytes);
        let output = slice::from_raw_parts_mut(output.cast(), bytes);
        code(content(file).read(output, offset.cast_unsigned()))
    }
}

unsafe extern "C" fn write(
    file: *mut sqlite3_file,
    input: *const c_void,
    bytes: c_int,
    offset: i64,
) -> c_int {
    // SAFETY: an open file, and a buffer of this length. Its bytes are only copied.
    unsafe {
        let input = slice::from_raw_parts(input.cast(), bytes.cast_unsigned() as usize);
        code(content(file).write(input, offset.cast_unsigned()))
    }
}

unsafe extern "C" fn truncate(file: *mut sqlite3_file, bytes: i64) -> c_int {
    // SAFETY: an open file.
    code(unsafe { content(file) }.truncate(bytes.cast_unsigned()))
}

unsafe extern "C" fn size(file: *mut sqlite3_file, bytes: *mut i64) -> c_int {
    // SAFETY: an open file, and a place for the answer.
    unsafe { bytes.write(content(file).bytes().cast_signed()) };
    ffi::SQLITE_OK
}

/// No other connection can open the file.
extern "C" fn lock(_: *mut sqlite3_file, _: c_int) -> c_int {
    ffi::SQLITE_OK
}

extern "C" fn control(_: *mut sqlite3_file, _: c_int, _: *mut c_void) -> c_int {
    ffi::SQLITE_NOTFOUND
}
