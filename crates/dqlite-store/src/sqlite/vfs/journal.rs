//! The methods of the rollback journal. They pass SQLite's calls on to a [`Journal`].
//!
//! SQLite calls them only with a file from [`open`] that it has not closed, from one thread at a
//! time, and while the main file is open. The SAFETY comments call this *an open file*.

use std::ffi::{c_char, c_int, c_void};
use std::slice;

use rusqlite::ffi::{self, sqlite3_file};

use super::file::{self as main_file, code, with_view};
use crate::sqlite::journal::Journal;
use crate::sqlite::view::{Refusal, View};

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
    content: Box<Content>,
}

struct Content {
    main: *mut sqlite3_file,
    journal: Journal,
}

/// # Safety
/// `file` is SQLite's memory for a new file, with the size and the alignment of a main file. `name`
/// is the name with which SQLite opens a main journal.
pub(super) unsafe fn open(file: *mut sqlite3_file, name: *const c_char) -> c_int {
    const { assert!(size_of::<File>() <= size_of::<main_file::File>()) };

    let base = sqlite3_file {
        pMethods: &raw const METHODS,
    };
    // SAFETY: as the caller promises. Only a database with a name has a main journal, and this file
    // system opens each of those as a main file.
    unsafe {
        let content = Box::new(Content {
            main: ffi::sqlite3_database_file_object(name),
            journal: Journal::default(),
        });
        file.cast::<File>().write(File { base, content });
    }
    ffi::SQLITE_OK
}

/// Calls the journal with the view of its database. No panic leaves this call.
///
/// # Safety
/// `file` is an open file.
unsafe fn with_journal<T: Default>(
    file: *mut sqlite3_file,
    call: impl FnOnce(&mut Journal, &mut View) -> Result<T, Refusal>,
) -> Result<T, c_int> {
    // SAFETY: as the caller promises.
    unsafe {
        let Content { main, journal } = &mut *(*file.cast::<File>()).content;
        with_view(*main, |view| call(journal, view))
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
    let found = unsafe {
        output.cast::<u8>().write_bytes(0, bytes);
        let output = slice::from_raw_parts_mut(output.cast(), bytes);
        with_journal(file, |journal, view| {
            journal.read(view, output, offset.cast_unsigned())
        })
    };
    match found {
        Ok(true) => ffi::SQLITE_OK,
        Ok(false) => ffi::SQLITE_IOERR_SHORT_READ,
        Err(code) => code,
    }
}

unsafe extern "C" fn write(
    file: *mut sqlite3_file,
    input: *const c_void,
    bytes: c_int,
    offset: i64,
) -> c_int {
    // SAFETY: an open file, and a buffer of this length, which has a header, a number or a page.
    code(unsafe {
        let input = slice::from_raw_parts(input.cast(), bytes.cast_unsigned() as usize);
        with_journal(file, |journal, view| {
            journal.write(view, input, offset.cast_unsigned())
        })
    })
}

/// SQLite asks for the size only before it rolls a whole transaction back.
///
/// Writing gigabytes of old pages back would hold the write lock for minutes, although the view
/// discards the transaction anyway. So the call fails if the transaction has spilled. After an I/O
/// error in a rollback, SQLite empties its cache and releases its locks, which is all that is
/// needed. It does not report that error.
unsafe extern "C" fn size(file: *mut sqlite3_file, bytes: *mut i64) -> c_int {
    let size = |journal: &mut Journal, view: &mut View| {
        if view.has_spilled() {
            return Err(Refusal::Gone);
        }
        Ok(journal.bytes())
    };
    // SAFETY: an open file, and a place for the answer.
    code(unsafe { with_journal(file, size).map(|size| bytes.write(size.cast_signed())) })
}

/// In the journal mode DELETE, SQLite closes the journal instead.
extern "C" fn truncate(_: *mut sqlite3_file, _: i64) -> c_int {
    ffi::SQLITE_IOERR_TRUNCATE
}

extern "C" fn lock(_: *mut sqlite3_file, _: c_int) -> c_int {
    ffi::SQLITE_OK
}

extern "C" fn control(_: *mut sqlite3_file, _: c_int, _: *mut c_void) -> c_int {
    ffi::SQLITE_NOTFOUND
}
