//! Notices when `DROP TABLE` changes a row of another table.
//!
//! With foreign keys, SQLite deletes the rows of a table before it drops the table. The preupdate
//! hook shows each of these rows first, and then what the actions of the keys do about it. So the
//! first table that changes is the dropped one, in whichever schema.

use std::cell::OnceCell;
use std::ffi::{c_char, c_int, c_void};
use std::ptr;

use rusqlite::{Connection, ffi};

use super::{preupdate, text};

/// A drop that has changed a row of another table.
#[derive(Debug)]
pub struct Cascade {
    /// The table of the statement.
    pub dropped: String,
    /// The first other table that has changed.
    pub changed: String,
}

/// What the hooks have seen.
#[derive(Default)]
struct Seen {
    /// The schema and the name.
    dropped: OnceCell<(Vec<u8>, Vec<u8>)>,
    cascade: OnceCell<Cascade>,
}

/// Removes the hooks, also after a panic.
struct Installed {
    handle: *mut ffi::sqlite3,
    /// The argument of the hook of [`preupdate`]; null without one.
    former_hook: *mut c_void,
    trigger_depth: c_int,
}

/// Lets `step` run a drop. After a cascade, the statement fails instead of committing. In a
/// transaction it may succeed, and the caller must undo it.
///
/// The hook of [`preupdate`] sees nothing meanwhile, and `step` must not set it.
pub(crate) fn run<T>(connection: &Connection, step: impl FnOnce() -> T) -> (T, Option<Cascade>) {
    let seen = Seen::default();
    let argument = ptr::from_ref(&seen).cast_mut().cast();

    // SAFETY: the connection is open, and no call of SQLite is running on it. `installed` removes
    // the hooks before `seen` ends. The connection has no other commit hook.
    let installed = unsafe {
        let handle = connection.handle();
        ffi::sqlite3_commit_hook(handle, Some(refuses_commit), argument);
        Installed {
            handle,
            former_hook: ffi::sqlite3_preupdate_hook(handle, Some(note_change), argument),
            trigger_depth: ffi::sqlite3_limit(handle, ffi::SQLITE_LIMIT_TRIGGER_DEPTH, -1),
        }
    };
    let result = step();
    drop(installed);

    (result, seen.cascade.into_inner())
}

impl Drop for Installed {
    fn drop(&mut self) {
        let (handle, former) = (self.handle, self.former_hook);

        // SAFETY: `run` still borrows the connection, which still owns the former hook.
        unsafe {
            ffi::sqlite3_limit(handle, ffi::SQLITE_LIMIT_TRIGGER_DEPTH, self.trigger_depth);
            ffi::sqlite3_commit_hook(handle, None, ptr::null_mut());
            if former.is_null() {
                ffi::sqlite3_preupdate_hook(handle, None, former);
            } else {
                ffi::sqlite3_preupdate_hook(handle, Some(preupdate::call), former);
            }
        }
    }
}

impl Seen {
    fn note(&self, schema: &[u8], table: &[u8]) {
        // A drop also removes the statistics and the sequence of its table.
        if table.starts_with(b"sqlite_") {
            return;
        }

        let first = || (schema.to_owned(), table.to_owned());
        let (dropped_schema, dropped) = self.dropped.get_or_init(first);
        if dropped_schema != schema || dropped != table {
            self.cascade.get_or_init(|| Cascade {
                dropped: String::from_utf8_lossy(dropped).into_owned(),
                changed: String::from_utf8_lossy(table).into_owned(),
            });
        }
    }
}

unsafe extern "C" fn note_change(
    seen: *mut c_void,
    handle: *mut ffi::sqlite3,
    _operation: c_int,
    schema: *const c_char,
    table: *const c_char,
    _old_rowid: i64,
    _new_rowid: i64,
) {
    // SAFETY: SQLite passes texts that outlive the call, and the argument of `run`.
    let (schema, table, seen) = unsafe { (text(schema), text(table), &*seen.cast::<Seen>()) };
    seen.note(schema.unwrap_or_default(), table.unwrap_or_default());

    // The rest of the cascade could take minutes under the write lock, or fill the disk. SQLite
    // runs the action of a key as a trigger, so the next action now fails the statement. An
    // interrupt would roll back the whole transaction.
    if seen.cascade.get().is_some() {
        // SAFETY: the connection is open.
        unsafe { ffi::sqlite3_limit(handle, ffi::SQLITE_LIMIT_TRIGGER_DEPTH, 0) };
    }
}

unsafe extern "C" fn refuses_commit(seen: *mut c_void) -> c_int {
    // SAFETY: SQLite passes the argument of `run`.
    let seen = unsafe { &*seen.cast::<Seen>() };
    c_int::from(seen.cascade.get().is_some())
}
