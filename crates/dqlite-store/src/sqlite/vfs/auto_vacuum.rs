//! Bounds the free pages that one commit returns with `PRAGMA auto_vacuum = FULL`.
//!
//! SQLite fills each free page with a page from the end of the file, and the moved pages count for
//! the limits of the transaction. Without a bound, a large table could not be dropped. The later
//! commits return the other pages.

use std::ffi::{c_char, c_uint, c_void};
use std::ptr;

use rusqlite::{Connection, ffi};

use super::{check, text};

/// The journal of so many moved pages fits into the memory that each session has without a grant.
const MAX_PAGES: c_uint = 1024;

/// Call this once for a connection.
pub(crate) fn limit(connection: &Connection) -> rusqlite::Result<()> {
    // SAFETY: the connection is open, and the callback needs no argument.
    check(unsafe {
        ffi::sqlite3_autovacuum_pages(connection.handle(), Some(choose), ptr::null_mut(), None)
    })
}

unsafe extern "C" fn choose(
    _: *mut c_void,
    schema: *const c_char,
    _all_pages: c_uint,
    free_pages: c_uint,
    _page_bytes: c_uint,
) -> c_uint {
    // SAFETY: SQLite passes a text that outlives the call.
    match unsafe { text(schema) } {
        Some(b"main") => free_pages.min(MAX_PAGES),
        _ => free_pages,
    }
}
