//! The function `declared_types(sql)`, for clients that convert values by the types of columns.
//!
//! Rows on the wire have no declared types. The result has the first word of each column's type,
//! with a blank between two. It is NULL if the text is no valid query or change of rows.

use std::ffi::{CStr, CString};
use std::marker::PhantomData;
use std::ptr;

use rusqlite::functions::FunctionFlags;
use rusqlite::{Connection, Result, ffi};

/// Other statements have no such columns, and a PRAGMA acts when it is prepared.
const VERBS: [&str; 6] = ["delete", "insert", "replace", "select", "update", "with"];

pub(super) fn add(connection: &Connection) -> Result<()> {
    let flags = FunctionFlags::SQLITE_UTF8 | FunctionFlags::SQLITE_DIRECTONLY;
    connection.create_scalar_function("declared_types", 1, flags, |call| {
        // SAFETY: the reference ends with this call, and never leaves the connection's thread.
        let connection = unsafe { call.get_connection() }?;
        Ok(declared_types(&connection, &call.get::<String>(0)?))
    })
}

fn declared_types(connection: &Connection, sql: &str) -> Option<String> {
    let mut words = sql.trim_start().split(|c: char| !c.is_ascii_alphabetic());
    let verb = words.next()?;
    if !VERBS.iter().any(|known| known.eq_ignore_ascii_case(verb)) {
        return None;
    }

    let statement = Prepared::first_of(connection, &CString::new(sql).ok()?)?;
    Some(statement.declared_types().join(" "))
}

/// `rusqlite` would prepare all statements of a text, by recursion.
struct Prepared<'c>(ptr::NonNull<ffi::sqlite3_stmt>, PhantomData<&'c Connection>);

impl<'c> Prepared<'c> {
    fn first_of(connection: &'c Connection, sql: &CStr) -> Option<Self> {
        let (mut statement, no_tail) = (ptr::null_mut(), ptr::null_mut());
        // SAFETY: the connection is open and the text ends with NUL. A failure stores null.
        unsafe {
            let handle = connection.handle();
            ffi::sqlite3_prepare_v2(handle, sql.as_ptr(), -1, &raw mut statement, no_tail);
        }
        ptr::NonNull::new(statement).map(|statement| Self(statement, PhantomData))
    }

    fn declared_types(&self) -> Vec<String> {
        // SAFETY: the statement lives.
        let columns = unsafe { ffi::sqlite3_column_count(self.0.as_ptr()) };

        let first_word = |column| {
            // SAFETY: the column exists. Its type is null or a C string, and is copied at once.
            let declared = unsafe {
                let declared = ffi::sqlite3_column_decltype(self.0.as_ptr(), column);
                (!declared.is_null()).then(|| CStr::from_ptr(declared).to_string_lossy())
            }?;
            declared.split([' ', '(']).next().map(str::to_owned)
        };

        let words = (0..columns).map(first_word);
        words.map(Option::unwrap_or_default).collect()
    }
}

impl Drop for Prepared<'_> {
    fn drop(&mut self) {
        // SAFETY: nothing else has the statement.
        unsafe { ffi::sqlite3_finalize(self.0.as_ptr()) };
    }
}
