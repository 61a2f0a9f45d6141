//! SQLite's update hook, which reports the rowid of each inserted row.
//!
//! The hook of `rusqlite` panics on names that are not UTF-8.

use std::ffi::{CStr, c_char, c_int, c_void};
use std::panic::{AssertUnwindSafe, catch_unwind};

use rusqlite::{Connection, ffi};

use super::{check, text};

const NAME: &CStr = c"dqlite-insert";

/// Gets the table and the rowid of each insert into the main database.
pub(crate) type InsertHook = Box<dyn Fn(&[u8], i64) + Send>;

/// Call this once for a connection.
pub(crate) fn set(connection: &Connection, hook: InsertHook) -> rusqlite::Result<()> {
    unsafe extern "C" fn free(hook: *mut c_void) {
        // SAFETY: SQLite passes the box below, once.
        drop(unsafe { Box::from_raw(hook.cast::<InsertHook>()) });
    }

    let hook = Box::into_raw(Box::new(hook)).cast();
    // SAFETY: the connection is open, and no call of SQLite is running on it. It owns the box, and
    // frees it when it closes.
    unsafe {
        let handle = connection.handle();
        let owned = ffi::sqlite3_set_clientdata(handle, NAME.as_ptr(), hook, Some(free));
        check(owned)?;
        ffi::sqlite3_update_hook(handle, Some(call), hook);
    }
    Ok(())
}

unsafe extern "C" fn call(
    hook: *mut c_void,
    operation: c_int,
    database: *const c_char,
    table: *const c_char,
    rowid: i64,
) {
    if operation != ffi::SQLITE_INSERT {
        return;
    }

    // SAFETY: SQLite passes texts that outlive the call, and the argument of `set`.
    let (database, table, hook) =
        unsafe { (text(database), text(table), &*hook.cast::<InsertHook>()) };
    if let (Some(b"main"), Some(table)) = (database, table) {
        // The hook cannot fail its statement.
        let _ = catch_unwind(AssertUnwindSafe(|| hook(table, rowid)));
    }
}
