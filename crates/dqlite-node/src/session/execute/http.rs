//! Applies what a request of SQL over HTTP demands for its statement.

use std::cell::Cell;

use dqlite_http::Mode;
use dqlite_proto::{Code, Failure};

use super::Executor;
use crate::channel::Channel;
use crate::session::failures;

/// What an executor knows of SQL over HTTP.
pub(in crate::session) struct Http {
    /// True if the client of the session uses HTTP.
    pub(super) is_used: bool,
    /// What the request demands for the running statement.
    pub(in crate::session) mode: Cell<Mode>,
}

impl Http {
    pub(super) fn new(channel: &Channel) -> Self {
        Self {
            is_used: channel.serves_http(),
            mode: Cell::default(),
        }
    }
}

impl Executor<'_> {
    /// Prepares or steps the client's statement, without foreign keys if its request says so.
    ///
    /// This must not span the whole request. A `DROP TABLE` in a concurrent transaction first runs
    /// the earlier statements again, and a DELETE among them must still cascade.
    pub(super) fn with_requested_foreign_keys<T>(&self, work: impl FnOnce() -> T) -> T {
        if self.http.mode.get().skips_foreign_keys {
            self.connection.without_foreign_keys(work)
        } else {
            work()
        }
    }

    /// Runs the client's statement under `PRAGMA query_only`, if its request says so.
    ///
    /// Only SQLite knows whether a statement writes: `SELECT optimize(t) FROM t` does. The setting
    /// lasts for one statement, so the client's own PRAGMA cannot switch it off.
    pub(super) fn with_requested_read_only(
        &self,
        run: impl FnOnce() -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        if !self.http.mode.get().is_read_only {
            return run();
        }

        // The PRAGMA acts when it is prepared. Its step would make SQLite prepare all statements of
        // the session again.
        let sqlite = self.connection.sqlite();
        let apply = |pragma| sqlite.prepare(pragma).map(drop);
        let was_on = sqlite.query_row("PRAGMA query_only", [], |row| row.get::<_, bool>(0));
        let was_on = was_on.map_err(failures::of_sqlite)?;
        apply("PRAGMA query_only = ON").map_err(failures::of_sqlite)?;

        let result = run();

        // The session must not go on with a setting that its client has not made.
        if !was_on && let Err(error) = apply("PRAGMA query_only = OFF") {
            return Err(Failure::ending_session(error.to_string()));
        }
        match result {
            Err(failure) if failure.code == Code::READONLY => {
                Err(failures::read_only_transaction())
            }
            result => result,
        }
    }
}
