//! `sqlite3_file_control` and `sqlite3_malloc64`: correct the list of pages for a snapshot or dump.
//!
//! *Engine*: if the log of a database is not empty, it allocates a list for as many pages as the
//! database has now. It fills the list from the main file and then from the log. This fails in two
//! cases:
//!
//! * The database has shrunk since the last checkpoint. The pages of the main file then overflow
//!   the list. Here the list gets room for them.
//! * The database has grown past 1 GiB since then. SQLite never writes the page there, so its entry
//!   stays undefined. Here such entries point to a page of zeros.
//!
//! The list is the engine's first allocation after it has asked for the file of the connection.
//! Another block of the same size may be taken for it; that one is only larger than necessary.

use std::cell::Cell;
use std::ffi::{c_char, c_int, c_void};
use std::ptr;

use libdqlite_sys::sqlite::{Db, FILE_POINTER, File, MISUSE, OK};

use super::original::sqlite;
use super::vfs::pages_of_main_file;
use crate::engine::local_reads::{DatabasePages, PAGE, PageCounts};

const ENTRY_BYTES: u64 = size_of::<*const u8>() as u64;

static ZERO_PAGE: [u8; PAGE] = [0; PAGE];

thread_local! {
    /// The sizes of the database whose file this thread has just asked for.
    static COUNTS: Cell<Option<PageCounts>> = const { Cell::new(None) };
}

/// Controls a file, and remembers the sizes of its database if the caller asks for the file.
///
/// # Safety
/// The same as for SQLite.
pub unsafe fn file_control(
    db: *mut Db,
    schema: *const c_char,
    operation: c_int,
    arg: *mut c_void,
) -> c_int {
    let Some(real) = sqlite() else { return MISUSE };
    // SAFETY: all arguments are passed on unchanged.
    let code = unsafe { (real.file_control)(db, schema, operation, arg) };
    if code == OK && operation == FILE_POINTER {
        // SAFETY: SQLite has stored the file of the caller's open connection there.
        let pages = unsafe { pages_of_main_file(arg.cast::<*mut File>().read()) };
        COUNTS.set(pages.and_then(DatabasePages::counts));
    }
    code
}

/// Allocates a block of SQLite. A list of pages gets enough room and no undefined entry.
pub fn malloc64(bytes: u64) -> *mut c_void {
    let Some(real) = sqlite() else {
        return ptr::null_mut();
    };
    let is_list = |counts: &PageCounts| u64::from(counts.with_log) * ENTRY_BYTES == bytes;
    let Some(PageCounts { main, with_log }) = COUNTS.take().filter(is_list) else {
        // SAFETY: any size is allowed.
        return unsafe { (real.malloc64)(bytes) };
    };
    // SAFETY: as above.
    let list = unsafe { (real.malloc64)(u64::from(main.max(with_log)) * ENTRY_BYTES) };
    if !list.is_null() {
        let entries = list.cast::<*const u8>();
        for index in main..with_log {
            // SAFETY: the new block is aligned and has this entry. The engine only reads the pages.
            unsafe { entries.add(index as usize).write(ZERO_PAGE.as_ptr()) };
        }
    }
    list
}
