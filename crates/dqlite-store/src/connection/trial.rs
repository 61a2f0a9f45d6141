//! Runs a query while entries are in doubt; see [`crate::doubt`].

use std::time::Duration;

use super::Connection;
use crate::doubt::{Doubts, Trial};
use crate::sqlite::limits;
use crate::sqlite::view::trial::Shown;
use crate::sync::lock;

impl Connection {
    /// Looks at the entries of this database after the index `applied`, up to `received`.
    pub fn doubts(&self, applied: u64, received: u64) -> Doubts {
        if received <= applied {
            return Doubts::None;
        }
        lock(&self.view).doubts(applied, received)
    }

    /// Returns the result of a query if no entry of the trial changes that result.
    ///
    /// `run` steps and resets the query, and returns `None` if the query fails. It must show
    /// nothing to a client. No transaction is open, and the query is no PRAGMA.
    pub fn try_query<T: PartialEq>(
        &self,
        trial: &Trial,
        mut run: impl FnMut() -> Option<T>,
    ) -> Option<T> {
        assert!(self.sqlite.is_autocommit(), "a transaction has its state");
        let result = self.run_on(Shown::Applied(trial.applied.clone()), &mut run)?;

        // Each preview counts. Say entry 8 sets a flag, and entry 9 clears it. Another client may
        // have seen the flag, and this one must not miss it while only entry 8 is committed.
        for position in 0..trial.entry_count() {
            // The read pages include those of earlier previews, in which a row may have moved.
            if !lock(&self.view).has_read_any(trial.changed_pages(position)) {
                continue;
            }

            let preview = Shown::Preview(trial.preview(position)?);
            if self.run_on(preview, &mut run)? != result {
                return None;
            }
        }
        Some(result)
    }

    /// Interrupts the statements of `work` after this time.
    pub fn with_timeout<T>(&self, timeout: Duration, work: impl FnOnce() -> T) -> T {
        limits::with_timeout(timeout, work)
    }

    fn run_on<T>(&self, shown: Shown, run: impl FnOnce() -> Option<T>) -> Option<T> {
        lock(&self.view).show(Some(shown));
        let result = run();
        lock(&self.view).show(None);

        // A run that has failed must leave SQLite no lock, and so no preview.
        if result.is_none() {
            self.release_after_failure();
        }
        self.finish_statement(result.is_some()).ok()?;
        result
    }
}
