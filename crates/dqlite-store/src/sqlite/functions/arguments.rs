//! Converts the arguments of functions, and checks the length of their results.

use std::borrow::Cow;
use std::ffi::c_int;
use std::fmt::Display;

use rusqlite::functions::Context;
use rusqlite::types::ValueRef;
use rusqlite::{Error, Result, ffi};

use crate::sqlite::limits;
use crate::sqlite::limits::memory::Charge;

/// The largest value or row. A message between nodes is limited to 500 MiB.
pub(crate) const MAX_LENGTH_BYTES: i32 = 480 << 20;

/// The number of bytes of its argument after which a function checks for an interrupt.
pub(super) const PART_BYTES: usize = 256 << 10;

/// The bytes of a text or blob, or the digits of a number.
pub(super) fn bytes<'a>(call: &'a Context<'_>, index: usize) -> Cow<'a, [u8]> {
    match call.get_raw(index) {
        ValueRef::Null => Cow::default(),
        ValueRef::Integer(number) => number.to_string().into_bytes().into(),
        ValueRef::Real(number) => format!("{number:?}").into_bytes().into(),
        ValueRef::Text(bytes) | ValueRef::Blob(bytes) => bytes.into(),
    }
}

pub(super) fn text<'a>(call: &'a Context<'_>, index: usize) -> Result<Cow<'a, str>> {
    let text = match bytes(call, index) {
        Cow::Borrowed(bytes) => str::from_utf8(bytes).ok().map(Cow::from),
        Cow::Owned(bytes) => String::from_utf8(bytes).ok().map(Cow::from),
    };
    text.ok_or_else(|| wrong_type(index, "UTF-8"))
}

pub(super) fn integer(call: &Context<'_>, index: usize) -> Result<i64> {
    if let ValueRef::Integer(number) = call.get_raw(index) {
        return Ok(number);
    }

    let text = text(call, index)?;
    let digits = text.trim().trim_end_matches(".0");
    digits.parse().map_err(|_| wrong_type(index, "an integer"))
}

pub(super) fn real(call: &Context<'_>, index: usize) -> Result<f64> {
    if let ValueRef::Integer(_) | ValueRef::Real(_) = call.get_raw(index) {
        return call.get(index);
    }

    let text = text(call, index)?;
    text.trim()
        .parse()
        .map_err(|_| wrong_type(index, "a number"))
}

/// Call this before a result is allocated. SQLite checks its length only afterwards.
pub(super) fn reserve_result(charge: &mut Charge, bytes: usize) -> Result<()> {
    if i32::try_from(bytes).is_ok_and(|bytes| bytes <= MAX_LENGTH_BYTES) {
        // SQLite copies the result.
        resize(charge, 2 * bytes)
    } else {
        Err(failure(ffi::SQLITE_TOOBIG, "string or blob too big"))
    }
}

/// Counts memory of a function for the session.
pub(super) fn charge(bytes: usize) -> Result<Charge> {
    let mut charge = Charge::default();
    resize(&mut charge, bytes)?;
    Ok(charge)
}

fn resize(charge: &mut Charge, bytes: usize) -> Result<()> {
    if charge.resize(bytes) {
        Ok(())
    } else {
        Err(with_code(ffi::SQLITE_NOMEM))
    }
}

/// A function calls this between the parts of its work.
pub(super) fn check_interrupt() -> Result<()> {
    if limits::must_end() {
        Err(with_code(ffi::SQLITE_INTERRUPT))
    } else {
        Ok(())
    }
}

/// SQLite keeps the code of a function's error only if the error has no text.
fn with_code(code: c_int) -> Error {
    Error::SqliteFailure(ffi::Error::new(code), None)
}

pub(super) fn invalid(why: impl Display) -> Error {
    failure(ffi::SQLITE_ERROR, why)
}

fn failure(code: c_int, why: impl Display) -> Error {
    Error::SqliteFailure(ffi::Error::new(code), Some(why.to_string()))
}

fn wrong_type(index: usize, expected: &str) -> Error {
    let position = index + 1;
    invalid(format_args!(
        "argument {position} of a function is not {expected}"
    ))
}
