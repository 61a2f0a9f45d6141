//! The write lock of a transaction before its first write.
//!
//! ```text
//!                 a writer has waited for long
//! yielding lock ────────────────────────────────► no lock ◄── BEGIN
//!       │ first write, or the request for the lock   │ the same, if its reads have not changed
//!       └──────────────────► firm lock ◄─────────────┘
//! ```
//!
//! Both are [`Transaction::Deferred`], and record their reads for an [`upgrade`](super::upgrade).
//! So the session need not learn that it has lost a yielding lock.

use dqlite_proto::sql::locking;
use dqlite_proto::{Failure, ParamsRef};
use dqlite_store::Access;
use dqlite_store::rusqlite::Statement;

use super::step::Call;
use super::{Executor, Output};
use crate::session::failures;
use crate::session::transaction::Transaction;
use crate::session::verbs::{Write, is_lock_request};

impl Executor<'_> {
    /// Call this before the BEGIN of a yielding transaction, so that a timeout leaves none open.
    pub(super) fn take_yielding_lock(&self) -> Result<(), Failure> {
        // A transaction that cannot write has nothing to wait for.
        if self.is_marked.get() && self.is_query_only() {
            return Ok(());
        }

        let locked = self.connection.lock_yielding();
        locked.map_err(|error| failures::of_store(error, self.replica))?;

        if let Some(probe) = self.connection.lock_probe()
            && let Some(pass) = &*self.pass.borrow()
        {
            pass.note_yielding_lock(probe);
        }
        Ok(())
    }

    /// Runs a statement of a transaction that has only read.
    pub(super) fn run_deferred(
        &self,
        transaction: &mut Transaction,
        statement: &mut Statement<'_>,
        call: &mut Call<'_, '_>,
    ) -> Result<(), Failure> {
        // The number of columns spares each query the lexer.
        let asks_for_lock = (statement.column_count() == 0 && is_lock_request(call.sql))
            || locking::may_lock_rows(call.sql);

        // A client that may only read has no write for which it would need the lock.
        if asks_for_lock && self.connection.access() == Access::ReadWrite {
            self.lock_as_first_write(transaction)?;
        }
        self.run_recorded(transaction, statement, call)
    }

    /// Takes the write lock, and fails where a first write would: if the reads have changed.
    fn lock_as_first_write(&self, transaction: &mut Transaction) -> Result<(), Failure> {
        // Inside a transaction, this statement begins to write and then fails. SQLite has no other
        // statement that takes the lock and changes nothing, not even the result of `changes()`.
        let sql = "BEGIN IMMEDIATE";
        let mut no_rows = Vec::new();
        let mut call = Call::new(
            sql,
            Write::Lock,
            ParamsRef::NONE,
            Output::None,
            &mut no_rows,
        );
        let begun = self.functions.without_calls(|| {
            let prepared = self.connection.sqlite().prepare(sql);
            let mut statement = prepared.map_err(failures::of_sqlite)?;
            self.run_ordinary(transaction, &mut statement, &mut call)
        });

        match begun {
            Err(failure) if !self.has_written() => Err(failure),
            _ => {
                *transaction = Transaction::Locked;
                Ok(())
            }
        }
    }
}
