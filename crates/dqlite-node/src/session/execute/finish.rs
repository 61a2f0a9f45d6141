//! Ends a statement in the store, with its commit or a rollback, and explains its failure.

use dqlite_proto::{Code, Failure};
use dqlite_store::{Access, Error};

use super::Executor;
use crate::session::{failures, rows};

impl Executor<'_> {
    /// Ends a statement in the store, which waits for its commit, and explains its failure.
    pub(super) fn finish<T>(
        &self,
        result: Result<T, Failure>,
        may_write: bool,
    ) -> Result<T, Failure> {
        let keeps_changes = match &result {
            Ok(_) => true,
            // After a violated constraint, SQLite commits only what `OR FAIL` keeps.
            Err(failure) => failure.code.primary() == Code::CONSTRAINT,
        };

        // The store's error comes first. SQLite knows only that a call on its file has failed,
        // while the store knows why, and whether the commit may have happened.
        if let Err(error) = self.connection.finish_statement(keeps_changes) {
            return Err(self.explain_store_error(error, result.is_ok()));
        }
        let failure = match result {
            Ok(value) => return Ok(value),
            Err(failure) => failure,
        };

        // An interrupt during the wait for the write lock shows as `SQLITE_BUSY`.
        match (failure.code, self.channel.cancellation()) {
            (Code::INTERRUPT | Code::BUSY, Some(why)) => {
                // A cancelled write always ends its transaction. SQLite itself rolls back only if
                // the statement has begun to run, and the client cannot know whether it has.
                if may_write {
                    self.roll_back()?;
                }
                Err(failures::cancelled(why))
            }
            (Code::INTERRUPT | Code::BUSY, None) if self.connection.has_lost_leadership() => {
                Err(failures::not_leader())
            }
            // The write has made all its changes before its first row. A client that caught the
            // error would commit them.
            (Code::FULL | Code::TOOBIG, _) if may_write && rows::is_lack_of_room(&failure) => {
                self.roll_back()?;
                Err(failure)
            }
            (Code::AUTH, _) if self.is_local() => Err(failures::read_only()),
            (Code::READONLY, _) if self.connection.access() == Access::LeaderReadOnly => {
                Err(failures::read_only_credential())
            }
            _ => Err(failure),
        }
    }

    fn explain_store_error(&self, error: Error, has_succeeded_in_sqlite: bool) -> Failure {
        let failure = match (&error, self.channel.cancellation()) {
            (Error::Interrupted, Some(why)) => failures::cancelled(why),
            _ => failures::of_store(error, self.replica),
        };

        // A large commit can fail after SQLite has committed the temporary tables. A client that
        // went on with those would see a part of its transaction.
        let is_refusal = [Code::FULL, Code::INTERRUPT, Code::IOERR].contains(&failure.code);
        let has_written = || self.connection.may_have_written_outside_main();
        if is_refusal && has_succeeded_in_sqlite && self.functions.without_calls(has_written) {
            return Failure::ending_session(failure.message);
        }
        failure
    }

    /// Ends SQLite's transaction, if there is one, whatever the client has asked for meanwhile.
    pub(super) fn roll_back(&self) -> Result<(), Failure> {
        if !self.in_transaction() {
            return Ok(());
        }

        // ROLLBACK ends before the interrupt check runs.
        let roll_back = || self.connection.sqlite().execute_batch("ROLLBACK");
        let rolled_back = self.functions.without_calls(roll_back);

        // Only the end of a statement passes the write lock on, so it also follows a failure.
        let finished = self.connection.finish_statement(rolled_back.is_ok());
        finished.map_err(|error| failures::of_store(error, self.replica))?;
        rolled_back.map_err(failures::of_sqlite)
    }
}
