//! A session of the node: one SQLite connection, and the thread that owns it.
//!
//! The node implements [`Session`]. Other threads reach a session only through its
//! [`Control`](crate::Control).

use std::time::Instant;

use dqlite_proto::session_state::Counters;
use dqlite_proto::{Failure, ParamsRef, TransactionStatus};

use crate::control::LockProbe;
use crate::output::Output;

/// A SQLite connection. Dropping it rolls its transaction back.
///
/// A handover waits from the first write of a request until [`Session::end_request`]. Otherwise it
/// could leave a script done in part.
pub trait Session {
    /// Runs one statement to the end of its commit, and gives its rows to the output.
    fn execute(&mut self, execution: &Execution<'_>, out: &mut Output) -> Result<(), Failure>;

    /// Prepares one statement with the present schema, and does not run it.
    fn describe(&mut self, sql: &str, mode: Mode) -> Result<Prepared, Failure>;

    /// Tells the session that no statement follows now.
    fn end_request(&mut self);

    /// The state after the last statement.
    fn state(&self) -> State;

    /// Replaces the counters that the former stream has left.
    fn set_counters(&mut self, counters: Counters);

    /// Returns true if the session runs no more statements: it was killed, or its client has left.
    fn has_ended(&self) -> bool;

    /// Returns true if the leadership or the database of the session is gone.
    fn is_outdated(&self) -> bool;

    /// Returns true if the node's options end a session that has been idle since then.
    fn has_timed_out(&self, idle_since: Instant) -> bool;

    /// `None` if the session cannot write.
    fn lock_probe(&self) -> Option<Box<dyn LockProbe>>;
}

/// One statement with its values.
#[derive(Clone, Copy, Debug)]
pub struct Execution<'a> {
    /// The text of exactly one statement.
    pub sql: &'a str,
    /// A value for each parameter.
    pub params: ParamsRef<'a>,
    /// False for a statement that has no columns.
    pub returns_rows: bool,
    /// How the statement differs from one of the wire protocol.
    pub mode: Mode,
}

/// What a stream demands for one statement.
#[derive(Clone, Copy, Debug, Default)]
pub struct Mode {
    /// The statement runs without foreign keys, even in a transaction.
    pub skips_foreign_keys: bool,
    /// The session refuses the statement if it writes.
    pub is_read_only: bool,
}

/// What SQLite knows of a prepared statement.
#[derive(Debug)]
pub struct Prepared {
    /// The name and the declared type of each column.
    pub columns: Vec<(String, Option<String>)>,
    /// False if the statement may write.
    pub is_read_only: bool,
}

/// What a session reports of itself.
#[derive(Clone, Copy, Debug)]
pub struct State {
    /// Whether a transaction is open.
    pub transaction: TransactionStatus,
    /// True if the session may differ from a new one: by a setting, a temporary object or an
    /// attached database. Such a session must not serve another stream.
    pub has_changed: bool,
    /// The results of `last_insert_rowid()`, `changes()` and `total_changes()`.
    pub counters: Counters,
}
