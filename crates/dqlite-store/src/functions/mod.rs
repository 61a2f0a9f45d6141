//! The SQL functions that every connection has beside SQLite's own.
//!
//! Names and results are those of Django's SQLite backend, or else of PostgreSQL. A scalar function
//! returns NULL if an argument is NULL, and an aggregate skips NULL.

mod aggregates;
mod arguments;
mod django;
mod regexp;
#[cfg(test)]
mod tests;
mod text;

use std::fmt::Write as _;

use rusqlite::functions::{Context, FunctionFlags, SqlFnOutput};
use rusqlite::types::ValueRef;
use rusqlite::{Connection, Result};
use sha2::Digest;
use uuid::Uuid;

pub(crate) use self::arguments::MAX_LENGTH_BYTES;
use self::arguments::{bytes, integer, real};

/// These functions have no side effects, so schemas, views and triggers may use them.
const VOLATILE: FunctionFlags = FunctionFlags::SQLITE_UTF8.union(FunctionFlags::SQLITE_INNOCUOUS);
const PURE: FunctionFlags = VOLATILE.union(FunctionFlags::SQLITE_DETERMINISTIC);

/// Adds the built-in functions to a connection. A long call fails once `must_end` returns true.
pub fn add_functions(
    sqlite: &Connection,
    must_end: impl Fn() -> bool + Clone + Send + 'static,
) -> Result<()> {
    regexp::add(sqlite, must_end)?;
    text::add(sqlite)?;
    aggregates::add(sqlite)?;
    django::add(sqlite)?;

    add_pure(sqlite, "md5", 1, hash::<md5::Md5>)?;
    add_pure(sqlite, "sha1", 1, hash::<sha1::Sha1>)?;
    add_pure(sqlite, "sha224", 1, hash::<sha2::Sha224>)?;
    add_pure(sqlite, "sha256", 1, hash::<sha2::Sha256>)?;
    add_pure(sqlite, "sha384", 1, hash::<sha2::Sha384>)?;
    add_pure(sqlite, "sha512", 1, hash::<sha2::Sha512>)?;

    add_pure(sqlite, "cot", 1, |call| Ok(real(call, 0)?.tan().recip()))?;
    add_pure(sqlite, "bitxor", 2, |call| {
        Ok(integer(call, 0)? ^ integer(call, 1)?)
    })?;

    sqlite.create_scalar_function("rand", 0, VOLATILE, |_| Ok(fastrand::f64()))?;
    let add_uuid = |name: &str, new: fn() -> String| {
        sqlite.create_scalar_function(name, 0, VOLATILE, move |_| Ok(new()))
    };
    add_uuid("uuid", || Uuid::new_v4().to_string())?;
    add_uuid("uuid7", || Uuid::now_v7().to_string())?;
    add_uuid("uuidv4", || Uuid::new_v4().simple().to_string())?;
    add_uuid("uuidv7", || Uuid::now_v7().simple().to_string())
}

/// Adds a deterministic function that is not called with NULL.
fn add_pure<T>(
    sqlite: &Connection,
    name: &str,
    arguments: i32,
    function: impl Fn(&Context<'_>) -> Result<T> + Send + 'static,
) -> Result<()>
where
    Option<T>: SqlFnOutput,
{
    sqlite.create_scalar_function(name, arguments, PURE, move |call| {
        let has_null = (0..call.len()).any(|index| call.get_raw(index) == ValueRef::Null);
        (!has_null).then(|| function(call)).transpose()
    })
}

/// The digest in lower-case hexadecimal digits.
fn hash<D: Digest>(call: &Context<'_>) -> Result<String> {
    let mut digits = String::new();
    for byte in D::digest(bytes(call, 0)) {
        write!(digits, "{byte:02x}").map_err(arguments::invalid)?;
    }
    Ok(digits)
}
