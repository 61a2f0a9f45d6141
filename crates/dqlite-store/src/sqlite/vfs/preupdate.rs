//! SQLite's preupdate hook, which shows each row before it is inserted, changed or deleted.
//!
//! The hook of `rusqlite` needs bindgen, and panics on names that are not UTF-8.

use std::ffi::{CStr, c_char, c_int, c_void};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::{ptr, slice};

use rusqlite::types::ValueRef;
use rusqlite::{Connection, ffi};

use super::{check, text};

const NAME: &CStr = c"dqlite-preupdate";

/// Sees the changes of rows in the main database. The hook must not use the connection. If the hook
/// panics, the statement is interrupted.
pub type PreupdateHook = Arc<dyn Fn(&Preupdate<'_>) + Send + Sync>;

/// SQLite has one hook for a connection, which these share.
#[derive(Clone, Copy)]
pub enum HookUser {
    /// The change feed.
    Feed,
    /// Row locks.
    RowLocks,
}

/// The hook of each [`HookUser`].
pub(crate) type Hooks = [Option<PreupdateHook>; 2];

/// The change of one row.
pub struct Preupdate<'a> {
    /// The name of the table.
    pub table: &'a [u8],
    /// The row before the change; `None` if it is inserted.
    pub old: Option<RowImage>,
    /// The row after the change; `None` if it is deleted.
    pub new: Option<RowImage>,
}

/// One version of a row. Hooks only borrow it.
pub struct RowImage {
    /// The rowid means nothing in a table `WITHOUT ROWID`.
    pub rowid: i64,
    handle: *mut ffi::sqlite3,
    read: unsafe extern "C" fn(*mut ffi::sqlite3, c_int, *mut *mut ffi::sqlite3_value) -> c_int,
}

impl RowImage {
    /// The value of a column that is stored. A whole number in a `REAL` column may be an integer.
    pub fn get(&self, column: c_int) -> rusqlite::Result<ValueRef<'_>> {
        let mut value = ptr::null_mut();
        // SAFETY: the image exists only during the hook's call, and so do its values.
        unsafe {
            check((self.read)(self.handle, column, &raw mut value))?;
            value_of(value).ok_or(rusqlite::Error::InvalidQuery)
        }
    }
}

/// Sets or removes the hooks. Statements that were prepared without one must be prepared again.
pub(crate) fn set_hooks(connection: &Connection, hooks: Hooks) -> rusqlite::Result<()> {
    unsafe extern "C" fn free(hook: *mut c_void) {
        // SAFETY: SQLite passes the box below, once.
        drop(unsafe { Box::from_raw(hook.cast::<Hooks>()) });
    }

    // SAFETY: the connection is open, and no call of SQLite is running on it. It owns the box, and
    // frees it when it closes or gets the next one, which no hook then points to.
    unsafe {
        let handle = connection.handle();
        ffi::sqlite3_preupdate_hook(handle, None, ptr::null_mut());
        if hooks.iter().all(Option::is_none) {
            return Ok(());
        }

        let hook = Box::into_raw(Box::new(hooks)).cast();
        let owned = ffi::sqlite3_set_clientdata(handle, NAME.as_ptr(), hook, Some(free));
        check(owned)?;
        ffi::sqlite3_preupdate_hook(handle, Some(call), hook);
    }
    Ok(())
}

pub(super) unsafe extern "C" fn call(
    hook: *mut c_void,
    handle: *mut ffi::sqlite3,
    operation: c_int,
    database: *const c_char,
    table: *const c_char,
    old_rowid: i64,
    new_rowid: i64,
) {
    // SAFETY: SQLite passes texts that outlive the call, and the argument of `set_hooks`.
    let (database, table, hooks) = unsafe { (text(database), text(table), &*hook.cast::<Hooks>()) };
    let (Some(b"main"), Some(table)) = (database, table) else {
        return;
    };

    let change = Preupdate {
        table,
        old: (operation != ffi::SQLITE_INSERT).then_some(RowImage {
            rowid: old_rowid,
            handle,
            read: ffi::sqlite3_preupdate_old,
        }),
        new: (operation != ffi::SQLITE_DELETE).then_some(RowImage {
            rowid: new_rowid,
            handle,
            read: ffi::sqlite3_preupdate_new,
        }),
    };

    // The hook has no way to return an error, and must not miss a change silently.
    let call_all = || hooks.iter().flatten().for_each(|hook| hook(&change));
    if catch_unwind(AssertUnwindSafe(call_all)).is_err() {
        // SAFETY: the connection is open.
        unsafe { ffi::sqlite3_interrupt(handle) };
    }
}

/// Returns `None` if SQLite has no memory for the value.
///
/// # Safety
/// `value` is null, or lives as long as the result.
unsafe fn value_of<'a>(value: *mut ffi::sqlite3_value) -> Option<ValueRef<'a>> {
    let value = ptr::NonNull::new(value)?.as_ptr();
    // SAFETY: as the caller promises. The length is asked for after the bytes, as SQLite requires.
    unsafe {
        let bytes = |start: *const u8| match usize::try_from(ffi::sqlite3_value_bytes(value)) {
            Ok(0) => Some(&[][..]),
            Ok(length) if !start.is_null() => Some(slice::from_raw_parts(start, length)),
            _ => None,
        };

        Some(match ffi::sqlite3_value_type(value) {
            ffi::SQLITE_INTEGER => ValueRef::Integer(ffi::sqlite3_value_int64(value)),
            ffi::SQLITE_FLOAT => ValueRef::Real(ffi::sqlite3_value_double(value)),
            ffi::SQLITE_TEXT => ValueRef::Text(bytes(ffi::sqlite3_value_text(value))?),
            ffi::SQLITE_BLOB => ValueRef::Blob(bytes(ffi::sqlite3_value_blob(value).cast())?),
            _ => ValueRef::Null,
        })
    }
}
