//! Which statements readers may run.

use std::ffi::{CStr, c_char, c_int, c_void};

use libdqlite_sys::sqlite::{ACTION_FUNCTION, ACTION_PRAGMA, DENY, OK};

use crate::engine::hooks::is_denied;

/// `SQLITE_DELETE`, `SQLITE_INSERT` and `SQLITE_UPDATE`.
const ACTIONS_ON_ROWS: [c_int; 3] = [9, 18, 23];
/// `SQLITE_READ`: table, column.
const ACTION_READ: c_int = 20;
/// `SQLITE_SELECT`.
const ACTION_SELECT: c_int = 21;
/// `SQLITE_RECURSIVE`: a common table expression.
const ACTION_RECURSIVE: c_int = 33;

/// Functions that tell about the client's connection, or about the file.
const FUNCTIONS: [&str; 5] = [
    "changes",
    "last_insert_rowid",
    "load_extension",
    "sqlite_offset",
    "total_changes",
];
/// Tables that do the same.
const TABLES: [&str; 6] = [
    "bytecode",
    "dbstat",
    "sqlite_dbpage",
    "sqlite_memstat",
    "sqlite_stmt",
    "tables_used",
];

/// Functions whose time grows with the product of the sizes of their arguments, and those that
/// return NULL instead of an error if their result is too long for a short query.
const UNBOUNDED_FUNCTIONS: [&str; 10] = [
    "format",
    "instr",
    "json_patch",
    "jsonb_patch",
    "ltrim",
    "printf",
    "replace",
    "rtrim",
    "trim",
    "unhex",
];

/// Pragmas that only read, with or without an argument.
const PRAGMAS: [&str; 10] = [
    "foreign_key_check",
    "foreign_key_list",
    "index_info",
    "index_list",
    "index_xinfo",
    "integrity_check",
    "quick_check",
    "table_info",
    "table_list",
    "table_xinfo",
];
/// Pragmas that only read without an argument.
const SETTINGS: [&str; 15] = [
    "application_id",
    "auto_vacuum",
    "cache_size",
    "collation_list",
    "compile_options",
    "data_version",
    "database_list",
    "encoding",
    "foreign_keys",
    "freelist_count",
    "function_list",
    "page_count",
    "page_size",
    "schema_version",
    "user_version",
];

/// An authorizer of SQLite for queries that the engine can answer instead. It refuses all whose
/// result depends on more than the database.
pub(super) unsafe extern "C" fn authorize(
    _: *mut c_void,
    action: c_int,
    first: *const c_char,
    second: *const c_char,
    _: *const c_char,
    _: *const c_char,
) -> c_int {
    // SAFETY: SQLite passes texts or null.
    let (first, second) = unsafe { (text(first), text(second)) };
    let allowed = match action {
        ACTION_SELECT | ACTION_RECURSIVE => true,
        ACTION_READ => !is_one_of(first, &TABLES),
        ACTION_FUNCTION => {
            !is_one_of(second, &FUNCTIONS) && !is_one_of(second, &UNBOUNDED_FUNCTIONS)
        }
        _ => false,
    };
    if allowed && !is_denied(action, first, second, None) {
        OK
    } else {
        DENY
    }
}

/// An authorizer of SQLite for queries that only this node answers. It refuses all that change the
/// schema or the connection, or open a transaction. The caller refuses those that change rows:
/// virtual tables prepare such statements also when they are only read.
pub(super) unsafe extern "C" fn authorize_reads(
    _: *mut c_void,
    action: c_int,
    first: *const c_char,
    second: *const c_char,
    _: *const c_char,
    _: *const c_char,
) -> c_int {
    // SAFETY: SQLite passes texts or null.
    let (first, second) = unsafe { (text(first), text(second)) };
    let allowed = match action {
        ACTION_SELECT | ACTION_RECURSIVE | ACTION_READ | ACTION_FUNCTION => true,
        ACTION_PRAGMA => {
            is_one_of(first, &PRAGMAS) || second.is_none() && is_one_of(first, &SETTINGS)
        }
        _ => ACTIONS_ON_ROWS.contains(&action),
    };
    if allowed && !is_denied(action, first, second, None) {
        OK
    } else {
        DENY
    }
}

/// # Safety
/// `text` is null, or a text that lives as long as the result.
unsafe fn text<'a>(text: *const c_char) -> Option<&'a [u8]> {
    // SAFETY: as promised by the caller.
    (!text.is_null()).then(|| unsafe { CStr::from_ptr(text) }.to_bytes())
}

fn is_one_of(name: Option<&[u8]>, names: &[&str]) -> bool {
    name.is_some_and(|name| {
        names
            .iter()
            .any(|known| name.eq_ignore_ascii_case(known.as_bytes()))
    })
}
