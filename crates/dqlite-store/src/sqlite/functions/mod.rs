//! The SQL functions that every connection has beside SQLite's own.
//!
//! Names and results are those of Django's SQLite backend, or else of PostgreSQL. A scalar function
//! returns NULL if an argument is NULL, and an aggregate skips NULL.
//!
//! This file registers all of them, and has the hashes and random values. [`text`], [`regexp`],
//! [`aggregates`] and [`django`] have the others. All get their arguments through [`arguments`],
//! which also counts their memory for the session and lets an interrupt end them.

mod aggregates;
mod arguments;
mod django;
mod regexp;
mod search_thread;
#[cfg(test)]
mod tests;
mod text;

use std::fmt::Write as _;
use std::sync::LazyLock;

use rusqlite::functions::{Context, FunctionFlags, SqlFnOutput};
use rusqlite::types::ValueRef;
use rusqlite::{Connection, Result};
use sha2::Digest;
use uuid::Uuid;

pub(crate) use self::arguments::MAX_LENGTH_BYTES;
use self::arguments::{PART_BYTES, bytes, check_interrupt, integer, invalid, real};
use crate::concurrent::inputs::{Source, exchanged};
use crate::sqlite::limits;

/// These functions have no side effects, so schemas, views and triggers may use them.
const VOLATILE: FunctionFlags = FunctionFlags::SQLITE_UTF8.union(FunctionFlags::SQLITE_INNOCUOUS);
const PURE: FunctionFlags = VOLATILE.union(FunctionFlags::SQLITE_DETERMINISTIC);

/// The functions of SQLite and of the store.
static OWN_NAMES: LazyLock<Vec<String>> = LazyLock::new(|| names_where("true"));
/// The functions of the store that an index can use.
static DETERMINISTIC_NAMES: LazyLock<Vec<String>> = LazyLock::new(|| {
    let deterministic = FunctionFlags::SQLITE_DETERMINISTIC.bits();
    names_where(&format!("NOT builtin AND flags & {deterministic}"))
});

/// Adds the built-in functions to a connection.
pub fn add_functions(sqlite: &Connection) -> Result<()> {
    regexp::add(sqlite)?;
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

    sqlite.create_scalar_function("rand", 0, VOLATILE, |_| Ok(fraction()))?;
    let add_uuid = |name: &str, new: fn() -> String| {
        sqlite.create_scalar_function(name, 0, VOLATILE, move |_| Ok(new()))
    };
    add_uuid("uuid", || uuid4().to_string())?;
    add_uuid("uuid7", || uuid7().to_string())?;
    add_uuid("uuidv4", || uuid4().simple().to_string())?;
    add_uuid("uuidv7", || uuid7().simple().to_string())
}

/// Fills the lists of names. Call this before the first statement of a client: all sessions share
/// the lists, and within a statement, that client's limits could refuse the memory for them.
pub(crate) fn list_functions() {
    LazyLock::force(&OWN_NAMES);
    LazyLock::force(&DETERMINISTIC_NAMES);
}

/// Returns true for a function of SQLite or of the store, and false for one of an extension.
pub fn is_own_function(name: &str) -> bool {
    name.eq_ignore_ascii_case("declared_types") || find(&OWN_NAMES, name).is_some()
}

/// Finds the built-in function of this name, in any case, if an index can use the function.
pub fn built_in_function(name: &str) -> Option<&'static str> {
    find(&DETERMINISTIC_NAMES, name)
}

/// The functions of a connection without extensions that meet a condition.
fn names_where(condition: &str) -> Vec<String> {
    let names = || -> Result<Vec<String>> {
        let sqlite = Connection::open_in_memory()?;
        add_functions(&sqlite)?;

        let sql = format!("SELECT DISTINCT name FROM pragma_function_list WHERE {condition}");
        sqlite
            .prepare(&sql)?
            .query_map([], |row| row.get(0))?
            .collect()
    };
    names().expect("SQLite lists its functions")
}

fn find<'a>(names: &'a [String], name: &str) -> Option<&'a str> {
    let mut names = names.iter().map(String::as_str);
    names.find(|it| it.eq_ignore_ascii_case(name))
}

/// A random number from 0 to below 1.
fn fraction() -> f64 {
    let bits = u64::from_le_bytes(exchanged(Source::Random, fastrand::u64(..).to_le_bytes()));
    // With the exponent of 1 and 52 random bits below it, the number lies from 1 to below 2.
    f64::from_bits(1.0_f64.to_bits() | bits >> 12) - 1.0
}

fn uuid4() -> Uuid {
    Uuid::from_bytes(exchanged(Source::Uuid4, Uuid::new_v4().into_bytes()))
}

fn uuid7() -> Uuid {
    Uuid::from_bytes(exchanged(Source::Uuid7, Uuid::now_v7().into_bytes()))
}

/// Adds a function that an index may use. It is also called with NULL.
fn add_deterministic<T: SqlFnOutput>(
    sqlite: &Connection,
    name: &'static str,
    arguments: i32,
    function: impl Fn(&Context<'_>) -> Result<T> + Send + 'static,
) -> Result<()> {
    sqlite.create_scalar_function(name, arguments, PURE, move |call| {
        check_interrupt()?;
        if limits::is_disabled(name) {
            return Err(invalid(format_args!(
                "unknown function: {name}(); an index or a generated column of this database uses \
                 a client's own {name}(), so define that function on this connection"
            )));
        }
        function(call)
    })
}

/// Adds a deterministic function that is not called with NULL.
fn add_pure<T>(
    sqlite: &Connection,
    name: &'static str,
    arguments: i32,
    function: impl Fn(&Context<'_>) -> Result<T> + Send + 'static,
) -> Result<()>
where
    Option<T>: SqlFnOutput,
{
    add_deterministic(sqlite, name, arguments, move |call| {
        let has_null = (0..call.len()).any(|index| call.get_raw(index) == ValueRef::Null);
        if has_null {
            return Ok(None);
        }
        function(call).map(Some)
    })
}

/// The digest in lower-case hexadecimal digits.
fn hash<D: Digest>(call: &Context<'_>) -> Result<String> {
    let mut digest = D::new();
    for part in bytes(call, 0).chunks(PART_BYTES) {
        check_interrupt()?;
        digest.update(part);
    }

    let mut digits = String::new();
    for byte in digest.finalize() {
        write!(digits, "{byte:02x}").map_err(invalid)?;
    }
    Ok(digits)
}
