//! The functions by which a query locks its rows. SQLite has no `FOR UPDATE`.
//!
//! ```sql
//! SELECT c1 FROM (
//!     SELECT name AS c1, id AS k0 FROM job
//!     WHERE NOT dqlite_is_locked('update', 'job', 'id', id)  -- only for SKIP LOCKED
//!     ORDER BY id LIMIT 1 OFFSET 0
//! ) WHERE dqlite_lock('update', 'job', 'id', k0)
//! ```
//!
//! `OFFSET` keeps SQLite from merging the two queries, so only the returned rows are locked.
//!
//! The first argument is the mode: `update`, `no key update`, `share` or `key share`. The table
//! follows, and then the name and the value of each column of its primary key. A key of NULLs locks
//! nothing, as in an outer join. If the columns are not the primary key of a table, the transaction
//! takes the write lock until its end.

use super::{Token, Tokens};

/// Locks a row, and returns true. The statement waits for the holder, and then runs again.
pub const LOCK: &str = "dqlite_lock";
/// The same, but the statement fails with `SQLITE_LOCKED` instead of waiting.
pub const LOCK_NOWAIT: &str = "dqlite_lock_nowait";
/// Returns true if [`LOCK`] would wait for this row.
pub const IS_LOCKED: &str = "dqlite_is_locked";

/// Returns false if the statement surely locks no rows. The names must be in lower case.
pub fn may_lock_rows(text: &str) -> bool {
    // The search is much cheaper than the lexer.
    let is_function = |it: Token<'_>| it.is(LOCK) || it.is(LOCK_NOWAIT);
    text.contains(LOCK) && Tokens::new(text.as_bytes()).any(is_function)
}
