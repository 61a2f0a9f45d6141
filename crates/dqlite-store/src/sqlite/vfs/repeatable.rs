//! SQLite's clock, `random()` and `randomblob()`, with values that a second run can get again.

use std::ffi::{CStr, c_int};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::{SystemTime, UNIX_EPOCH};
use std::{ptr, slice};

use rusqlite::ffi::{self, sqlite3_context, sqlite3_value};
use rusqlite::{Connection, Result};

use super::check;
use crate::concurrent::inputs::{self, Source};

/// SQLite counts milliseconds since the first Julian day.
const UNIX_EPOCH_MS: i64 = 210_866_760_000_000;

type Function = unsafe extern "C" fn(*mut sqlite3_context, c_int, *mut *mut sqlite3_value);

/// Replaces the two functions. They use SQLite's generator and allocator, as its own do.
pub(super) fn add(connection: &Connection) -> Result<()> {
    let functions: [(&CStr, c_int, Function); 2] =
        [(c"random", 0, random), (c"randomblob", 1, random_blob)];
    let flags = ffi::SQLITE_UTF8 | ffi::SQLITE_INNOCUOUS;
    let no_data = ptr::null_mut();

    for (name, arguments, function) in functions {
        // SAFETY: the connection is open, and the function takes this number of arguments.
        check(unsafe {
            let (handle, name, scalar) = (connection.handle(), name.as_ptr(), Some(function));
            ffi::sqlite3_create_function_v2(
                handle, name, arguments, flags, no_data, scalar, None, None, None,
            )
        })?;
    }
    Ok(())
}

pub(super) unsafe extern "C" fn current_time(_: *mut ffi::sqlite3_vfs, time: *mut i64) -> c_int {
    let since_epoch = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default();
    let unix_ms = i64::try_from(since_epoch.as_millis()).unwrap_or(i64::MAX);

    let mut now = UNIX_EPOCH_MS.saturating_add(unix_ms).to_le_bytes();
    exchange(Source::Clock, &mut now);

    // SAFETY: SQLite passes a place for the answer.
    unsafe { time.write(i64::from_le_bytes(now)) };
    ffi::SQLITE_OK
}

unsafe extern "C" fn random(call: *mut sqlite3_context, _: c_int, _: *mut *mut sqlite3_value) {
    let mut bytes = [0; 8];
    // SAFETY: the buffer has this length.
    unsafe { ffi::sqlite3_randomness(8, bytes.as_mut_ptr().cast()) };
    exchange(Source::Random, &mut bytes);

    // `abs()` fails for the smallest integer.
    let number = i64::from_le_bytes(bytes).max(-i64::MAX);
    // SAFETY: SQLite passes the context of this call.
    unsafe { ffi::sqlite3_result_int64(call, number) };
}

unsafe extern "C" fn random_blob(
    call: *mut sqlite3_context,
    _: c_int,
    arguments: *mut *mut sqlite3_value,
) {
    // SAFETY: SQLite passes the context of this call and one argument. The block has `length`
    // bytes, which the generator initializes, and the result takes the block over.
    unsafe {
        let handle = ffi::sqlite3_context_db_handle(call);
        let limit = ffi::sqlite3_limit(handle, ffi::SQLITE_LIMIT_LENGTH, -1);
        let length = c_int::try_from(ffi::sqlite3_value_int64(*arguments).max(1));
        let Some(length) = length.ok().filter(|length| *length <= limit) else {
            return ffi::sqlite3_result_error_toobig(call);
        };

        let block = ffi::sqlite3_malloc(length);
        if block.is_null() {
            return ffi::sqlite3_result_error_nomem(call);
        }

        ffi::sqlite3_randomness(length, block);
        let bytes = slice::from_raw_parts_mut(block.cast(), length.unsigned_abs() as usize);
        exchange(Source::Random, bytes);
        ffi::sqlite3_result_blob(call, block, length, Some(ffi::sqlite3_free));
    }
}

/// After a panic the value stays the new one, which can only cause a conflict.
fn exchange(source: Source, value: &mut [u8]) {
    let _ = catch_unwind(AssertUnwindSafe(|| inputs::exchange(source, value)));
}
