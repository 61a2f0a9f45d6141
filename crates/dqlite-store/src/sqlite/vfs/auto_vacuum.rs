//! Bounds the free pages that one commit returns with `PRAGMA auto_vacuum = FULL`.
//!
//! SQLite fills each free page with a page from the end of the file, and the moved pages count for
//! the limits of the transaction. Without a bound, a large table could not be dropped on a full
//! disk. The later commits return the other pages.

use std::ffi::{c_char, c_uint, c_void};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use rusqlite::{Connection, ffi};

use super::{check, text};
use crate::host::Host;
use crate::page::pool::PAGE_BYTES;

/// The number of moved pages with which a small delete stays a small transaction.
const MAX_PAGES: c_uint = 1024;
/// The moved pages take at most this part of the room on the disks. Otherwise a full disk would
/// refuse the delete of a single row, because of the pages that an earlier delete has freed.
const ROOM_PARTS: u64 = 4;

/// Call this once for a connection.
pub(crate) fn limit(connection: &Connection, host: Arc<dyn Host>) -> rusqlite::Result<()> {
    unsafe extern "C" fn free(host: *mut c_void) {
        // SAFETY: SQLite passes the box below, once.
        drop(unsafe { Box::from_raw(host.cast::<Arc<dyn Host>>()) });
    }

    let host = Box::into_raw(Box::new(host)).cast();
    // SAFETY: the connection is open. It owns the box, and frees it after the last callback.
    check(unsafe {
        ffi::sqlite3_autovacuum_pages(connection.handle(), Some(choose), host, Some(free))
    })
}

unsafe extern "C" fn choose(
    host: *mut c_void,
    schema: *const c_char,
    _all_pages: c_uint,
    free_pages: c_uint,
    _page_bytes: c_uint,
) -> c_uint {
    // SAFETY: SQLite passes a text that outlives the call.
    if unsafe { text(schema) } != Some(b"main") {
        return free_pages;
    }

    // SAFETY: this is the box from `limit`, which lives as long as the connection.
    let host = unsafe { &*host.cast::<Arc<dyn Host>>() };
    let room_bytes = catch_unwind(AssertUnwindSafe(|| host.transaction_room_bytes())).unwrap_or(0);
    let fitting_pages = c_uint::try_from(room_bytes / ROOM_PARTS / PAGE_BYTES as u64);
    free_pages
        .min(MAX_PAGES)
        .min(fitting_pages.unwrap_or(MAX_PAGES))
}
