//! What a client's SQLite connection has that others lack: settings, temporary tables, and the
//! results of its last statement.
//!
//! With group commit, a statement may run on another connection, if the result is the same there.
//! The client's own connection then gets the same `last_insert_rowid()`. SQLite has no function to
//! set `changes()` and `total_changes()`, so the connection gets functions of these names that
//! include such statements.

use std::cell::Cell;
use std::ffi::{CStr, c_int, c_void};
use std::ptr::null_mut;

use dqlite_proto::sql;
use libdqlite_sys::sqlite::{
    ACTION_ATTACH, ACTION_FUNCTION, ACTION_PRAGMA, Call, Db, Function, UTF8,
};
use libdqlite_sys::{Sqlite, Stmt};

use super::group_commit::queue::RowChanges;
use super::interrupt::{Handle, connection_of, registry};
use super::original::sqlite;
use super::step;

/// Pragmas whose value has no effect on later writes of the connection.
const HARMLESS: [&str; 15] = [
    "application_id",
    "cache_size",
    "foreign_key_check",
    "foreign_key_list",
    "incremental_vacuum",
    "index_info",
    "index_list",
    "index_xinfo",
    "integrity_check",
    "optimize",
    "quick_check",
    "table_info",
    "table_list",
    "table_xinfo",
    "user_version",
];
/// The engine sets this on all connections.
const FOREIGN_KEYS: &str = "foreign_keys";
const ON: [&str; 4] = ["on", "yes", "true", "1"];
const COUNTS: [&str; 2] = ["changes", "total_changes"];
/// `SQLITE_INNOCUOUS`: triggers and views may call the function, as they may SQLite's own.
const INNOCUOUS: c_int = 0x0020_0000;

thread_local! {
    /// A statement that this thread has prepared reads `changes()` or `total_changes()`.
    static COUNTS_READ: Cell<bool> = const { Cell::new(false) };
}

/// The state of a client's connection as far as other connections lack it.
#[derive(Debug, Default)]
pub(super) struct ClientSession {
    /// It has settings or temporary objects.
    is_special: bool,
    /// The client's last statement, if that ran on another connection.
    last_elsewhere: Option<LastStatement>,
    /// Rows changed on other connections since this one was opened.
    rows_elsewhere: i64,
}

#[derive(Clone, Copy, Debug)]
struct LastStatement {
    /// The rows that it changed.
    rows: i32,
    /// SQLite's total of the client's own connection at that time. It differs as soon as a trigger
    /// has changed rows there, which `changes()` then reports.
    total_here: i32,
}

impl Handle {
    /// Returns true if a writing statement has the same result on another connection. Only call
    /// this while no statement runs.
    pub(crate) fn is_replaceable(&self) -> bool {
        self.look(|entry| {
            entry.connection.is_some() && !entry.session.is_special && !entry.in_transaction()
        })
    }

    /// Records the results of a statement that ran on another connection. Only call this while no
    /// statement runs.
    pub(crate) fn adopt(&self, changes: RowChanges) {
        self.change(|entry| {
            entry.session.rows_elsewhere += i64::from(changes.total_rows);
            if let (Some(connection), Some(real)) = (entry.connection, sqlite()) {
                // SAFETY: a connection is removed from its entry, under the lock that this thread
                // holds, before it is closed.
                let total_here = unsafe {
                    (real.set_last_insert_rowid)(connection as *mut Db, changes.last_insert_id);
                    (real.total_changes)(connection as *mut Db)
                };
                let rows = changes.rows;
                entry.session.last_elsewhere = Some(LastStatement { rows, total_here });
            }
        });
    }
}

/// The `last_insert_rowid()` of a client, none of whose statements runs; `None` if its connection
/// is closed.
pub(super) fn last_insert_id(real: &Sqlite, client: u64) -> Option<i64> {
    let registry = registry();
    let connection = registry.entry(client)?.connection?;
    // SAFETY: as above.
    Some(unsafe { (real.last_insert_rowid)(connection as *mut Db) })
}

/// Call this for each action that SQLite asks to authorize.
pub(super) fn observe(
    connection: usize,
    action: c_int,
    third: Option<&[u8]>,
    fourth: Option<&[u8]>,
    database: Option<&[u8]>,
) {
    if action == ACTION_FUNCTION {
        if is_any(fourth, &COUNTS) {
            COUNTS_READ.set(true);
        }
    } else if !step::is_nested()
        && is_special(action, third, fourth, database)
        && let Some(entry) = registry().entry_of(connection)
    {
        entry.session.is_special = true;
    }
}

/// Returns true if the action gives the connection something that others lack.
fn is_special(
    action: c_int,
    third: Option<&[u8]>,
    fourth: Option<&[u8]>,
    database: Option<&[u8]>,
) -> bool {
    match action {
        ACTION_ATTACH => true,
        ACTION_PRAGMA if is_any(third, &[FOREIGN_KEYS]) => fourth.is_some() && !is_any(fourth, &ON),
        ACTION_PRAGMA => fourth.is_some() && !is_any(third, &HARMLESS),
        _ => is_any(database, &["temp"]),
    }
}

fn is_any(text: Option<&[u8]>, names: &[&str]) -> bool {
    text.is_some_and(|text| {
        let mut names = names.iter();
        names.any(|name| text.eq_ignore_ascii_case(name.as_bytes()))
    })
}

/// Forgets which functions earlier statements read.
pub(super) fn forget_counts_read() {
    COUNTS_READ.set(false);
}

/// Returns true if a statement prepared since then reads `changes()` or `total_changes()`, also in
/// a trigger.
pub(super) fn has_read_counts() -> bool {
    COUNTS_READ.get()
}

/// Call this when a client's connection has run a writing statement itself.
///
/// # Safety
/// The statement is valid and used by this thread.
pub(super) unsafe fn after_write(real: &Sqlite, statement: *mut Stmt) {
    // SAFETY: the caller's statement, whose text lives as long.
    let (connection, text) = unsafe { (connection_of(statement), (real.sql)(statement)) };
    let mut registry = registry();
    let Some(entry) = registry.entry_of(connection.addr()) else {
        return;
    };
    if entry.session.last_elsewhere.is_none() || text.is_null() {
        return;
    }
    // SAFETY: as above.
    let text = unsafe { CStr::from_ptr(text) };
    let mut statements = sql::statements(text.to_bytes());
    if statements.any(|one| one.kind.counts_rows()) {
        entry.session.last_elsewhere = None;
    }
}

/// Replaces `changes()` and `total_changes()` of a client's connection.
///
/// # Safety
/// The connection is open, and only this thread uses it.
pub(super) unsafe fn define_counts(real: &Sqlite, db: *mut Db) {
    let functions: [(&CStr, Function); 2] =
        [(c"changes", changes), (c"total_changes", total_changes)];
    for (name, function) in functions {
        let (name, flags) = (name.as_ptr(), UTF8 | INNOCUOUS);
        // SAFETY: the caller's connection. The functions need no argument.
        unsafe {
            (real.create_function)(db, name, 0, flags, null_mut(), Some(function), None, None)
        };
    }
}

unsafe extern "C" fn changes(call: *mut Call, _: c_int, _: *mut *mut c_void) {
    let Some(real) = sqlite() else { return };
    // SAFETY: the call that SQLite makes, and its connection.
    unsafe {
        let db = (real.context_db_handle)(call);
        let last = (registry().entry_of(db.addr())).and_then(|entry| entry.session.last_elsewhere);
        let last = last.filter(|last| last.total_here == (real.total_changes)(db));
        let rows = last.map_or_else(|| (real.changes)(db), |last| last.rows);
        (real.result_int64)(call, rows.into());
    }
}

unsafe extern "C" fn total_changes(call: *mut Call, _: c_int, _: *mut *mut c_void) {
    let Some(real) = sqlite() else { return };
    // SAFETY: the call that SQLite makes, and its connection.
    unsafe {
        let db = (real.context_db_handle)(call);
        let elsewhere = (registry().entry_of(db.addr())).map_or(0, |it| it.session.rows_elsewhere);
        (real.result_int64)(call, i64::from((real.total_changes)(db)) + elsewhere);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CREATE_TABLE: c_int = 2;
    const CREATE_TEMP_TABLE: c_int = 4;

    #[test]
    fn only_lasting_differences_make_a_connection_special() {
        let pragma = |name: &str, value: Option<&str>| {
            let value = value.map(str::as_bytes);
            is_special(ACTION_PRAGMA, Some(name.as_bytes()), value, None)
        };
        assert!(pragma("recursive_triggers", Some("1")));
        assert!(pragma("Foreign_Keys", Some("off")));
        assert!(!pragma("foreign_keys", Some("ON")));
        assert!(!pragma("foreign_keys", None));
        assert!(!pragma("TABLE_INFO", Some("t")));
        assert!(is_special(ACTION_ATTACH, Some(b""), None, None));
        assert!(is_special(
            CREATE_TEMP_TABLE,
            Some(b"t"),
            None,
            Some(b"temp")
        ));
        assert!(!is_special(CREATE_TABLE, Some(b"t"), None, Some(b"main")));
    }
}
