//! Keeps SQLite's work for a session within the limits of its client.

use dqlite_proto::Failure;
use dqlite_store::{Access, Violation, rusqlite};

use super::Executor;
use crate::session::failures;
use crate::session::verbs::may_free_memory;

impl Executor<'_> {
    /// Prepares or steps a statement of the client, within its limits. Also returns true if the
    /// statement has called a function of the client.
    pub(super) fn within_limits<T>(
        &self,
        may_write: bool,
        work: impl FnOnce() -> Result<T, Failure>,
    ) -> (Result<T, Failure>, bool) {
        let explain = |violation, reported| match violation {
            // The client of a fresh session then sends the statement to the leader.
            Violation::Forbidden(_) if self.connection.access() == Access::Fresh => {
                failures::read_only()
            }
            _ => failures::of_violation(violation, reported),
        };
        let limited = || self.connection.limit(may_write, work, explain);
        self.functions.watch(may_write, limited)
    }

    /// Lets a statement that may free memory run although the session has none left.
    pub(super) fn with_reserve_for<T>(&self, sql: &str, work: impl FnOnce() -> T) -> T {
        if may_free_memory(sql) {
            self.connection.with_memory_reserve(work)
        } else {
            work()
        }
    }

    /// Prepares or runs what the client has not asked for, within the limits of its statements.
    pub(super) fn on_own_behalf<T>(
        &self,
        work: impl FnOnce() -> rusqlite::Result<T>,
    ) -> Result<T, Failure> {
        let work = || work().map_err(failures::of_sqlite);
        self.functions
            .without_calls(|| self.within_limits(false, work))
            .0
    }
}
