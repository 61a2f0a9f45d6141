//! `sqlite3_step`: runs a writing statement to its end if the engine does not want its rows.
//!
//! libdqlite 1.18.7 calls `sqlite3_step` once for an EXEC. A statement that writes and returns
//! rows, such as INSERT with RETURNING, then stays unfinished: the client gets an error, and every
//! later writer of the database gets BUSY. Here the rows are skipped.
//!
//! EXEC and QUERY both ask for the number of parameters to bind them. Only QUERY asks for the
//! number of columns before it steps:
//!
//! ```text
//! EXEC:  bind_parameter_count ─────────────────► step
//! QUERY: bind_parameter_count ─► column_count ─► step, step ... column_count ─► step, step ...
//! ```
//!
//! All of this happens on one thread of the engine without interruption. Statements that SQLite
//! runs itself during a step or in `sqlite3_exec` do not count.

use std::cell::Cell;
use std::ffi::{CStr, c_char, c_int, c_void};
use std::ptr;

use libdqlite_sys::Stmt;
use libdqlite_sys::sqlite::{Db, ExecCallback, INTERRUPT, MISUSE, OK, ROW};

use super::interrupt::ExecStart;
use super::original::sqlite;
use super::{
    client_session, follower_open, group_commit, growth_limit, interrupt, partial_commit,
    quick_check,
};

thread_local! {
    /// The statement whose parameters were bound last, unless it turned out to be a QUERY.
    static EXECUTED: Cell<*mut Stmt> = const { Cell::new(ptr::null_mut()) };
    /// Number of nested SQLite calls on this thread.
    static DEPTH: Cell<u32> = const { Cell::new(0) };
}

/// This thread is inside a SQLite call while this value exists.
struct SqliteCallGuard;

impl SqliteCallGuard {
    fn enter() -> Self {
        DEPTH.set(DEPTH.get().wrapping_add(1));
        Self
    }
}

impl Drop for SqliteCallGuard {
    fn drop(&mut self) {
        DEPTH.set(DEPTH.get().wrapping_sub(1));
    }
}

/// Returns true inside a SQLite call of this thread.
pub(super) fn is_nested() -> bool {
    DEPTH.get() > 0
}

/// Returns true inside a SQLite call that SQLite makes itself.
pub(super) fn is_nested_twice() -> bool {
    DEPTH.get() > 1
}

/// The number of parameters of a statement.
///
/// # Safety
/// The same as for SQLite: a live statement, or null.
pub unsafe fn bind_parameter_count(statement: *mut Stmt) -> c_int {
    let Some(real) = sqlite() else { return 0 };
    if DEPTH.get() == 0 {
        EXECUTED.set(statement);
    }
    // SAFETY: all arguments are passed on unchanged.
    unsafe { (real.bind_parameter_count)(statement) }
}

/// The number of columns of a result.
///
/// # Safety
/// The same as for SQLite: a live statement, or null.
pub unsafe fn column_count(statement: *mut Stmt) -> c_int {
    let Some(real) = sqlite() else { return 0 };
    if DEPTH.get() == 0 {
        EXECUTED.set(ptr::null_mut());
        // SAFETY: the caller's statement.
        if !statement.is_null() && unsafe { interrupt::is_aborted(statement) } {
            return -1;
        }
    }
    // SAFETY: all arguments are passed on unchanged.
    unsafe { (real.column_count)(statement) }
}

/// Steps to the next row that the engine wants, or to the end.
///
/// # Safety
/// The same as for SQLite: a live statement, used by this thread.
pub unsafe fn step(statement: *mut Stmt) -> c_int {
    let Some(real) = sqlite() else { return MISUSE };
    // SAFETY: the caller's statement.
    unsafe {
        let is_engines = DEPTH.get() == 0 && !statement.is_null();
        let is_exec = is_engines && EXECUTED.replace(ptr::null_mut()) == statement;
        let mut group = None;
        if is_exec {
            match interrupt::start(statement) {
                ExecStart::Normal => {}
                ExecStart::Cancelled => return INTERRUPT,
                ExecStart::Group(queue) => group = Some(queue),
            }
        }
        if is_engines {
            partial_commit::forget_failure();
            interrupt::before_step(statement);
        }
        let writes = is_engines && (real.stmt_readonly)(statement) == 0;
        if writes {
            growth_limit::before_write(interrupt::connection_of(statement).cast());
        }
        let skips = is_exec && writes;
        let _inside = SqliteCallGuard::enter();
        if let Some(queue) = group {
            return group_commit::run(real, statement, &queue);
        }
        loop {
            let code = (real.step)(statement);
            if !skips || code != ROW {
                if writes && code != ROW {
                    client_session::after_write(real, statement);
                }
                return code;
            }
        }
    }
}

/// Runs statements. None of them is an EXEC; two of the engine's own are treated specially.
///
/// # Safety
/// The same as for SQLite.
pub unsafe fn exec(
    db: *mut Db,
    sql: *const c_char,
    callback: Option<ExecCallback>,
    arg: *mut c_void,
    message: *mut *mut c_char,
) -> c_int {
    let Some(real) = sqlite() else { return MISUSE };
    let is_outermost = DEPTH.get() == 0;
    let _inside = SqliteCallGuard::enter();
    // SAFETY: the caller's arguments. `sql` is a text or null.
    unsafe {
        let text = (is_outermost && !sql.is_null()).then(|| CStr::from_ptr(sql));
        if text == Some(follower_open::TEXT) && follower_open::skips_reading(real, db) {
            return OK;
        }
        match callback.filter(|_| text == Some(quick_check::TEXT)) {
            Some(callback) => quick_check::run(real, db, callback, arg, message),
            None => (real.exec)(db, sql, callback, arg, message),
        }
    }
}
