//! Prepares a statement of the client.
//!
//! Preparing has effects. A PRAGMA acts when it is prepared, and an error tells the client
//! something about the schema. So preparing can change the state of the transaction.

use std::time::Instant;

use dqlite_proto::sql::{self, StatementKind};
use dqlite_proto::{Code, Failure, TransactionStatus};
use dqlite_store::rusqlite::{self, Statement};

use super::Executor;
use crate::session::abort::Reported;
use crate::session::failures;
use crate::session::history::{Reply, Run};
use crate::session::transaction::{Phase, Transaction};
use crate::session::verbs::{for_sqlite, is_inspection, is_lock_request, kind};

/// `Ok(None)` if the text has no statement.
type Preparation<'a> = Result<Option<Statement<'a>>, Failure>;

impl<'a> Executor<'a> {
    /// Prepares a text of one statement; `None` if it has none.
    pub(in crate::session) fn prepare(&self, sql: &str) -> Preparation<'a> {
        let transaction = &mut *self.transaction.borrow_mut();
        self.with_reserve_for(sql, || self.prepare_in(transaction, sql))
    }

    /// The same for a PREPARE request. Its client may drop the failure, so a failure that has
    /// aborted the transaction stays for the next statement.
    pub(in crate::session) fn prepare_ahead(&self, sql: &str) -> Preparation<'a> {
        let before = self.transaction_status();
        self.check_aborted(&self.transaction.borrow(), sql)?;

        let prepared = self.prepare(sql);
        if before == TransactionStatus::Open {
            let mut transaction = self.transaction.borrow_mut();
            transaction.set_reported(Reported::ToPrepare);
        }
        prepared
    }

    fn prepare_in(&self, transaction: &mut Transaction, sql: &str) -> Preparation<'a> {
        // An aborted transaction must refuse a PRAGMA before the PRAGMA acts.
        self.admit(transaction, sql)?;
        let before = transaction.status();
        if mentions_data_version(sql) {
            self.connection.keep_data_version();
        }

        let mut prepared = self.prepare_with_effects(transaction, sql);

        if needs_substitute(sql, &prepared)
            && let Some(substitute) = sql::pragma_substitute(sql)
        {
            drop(prepared);

            // A substitute has no effect, even if it is a PRAGMA with a value.
            let was_marked = self.is_marked.get();
            let prepared = self.prepare_in(transaction, substitute);
            self.is_marked.set(was_marked);
            return prepared;
        }

        // `SQLITE_BUSY` says nothing about the schema, and the lock has just been waited for.
        if let Err(failure) = prepared {
            prepared = if failure.code == Code::BUSY {
                Err(failure)
            } else {
                self.prepare_after_failure(transaction, sql, failure)
            };
        }

        // SQLite cannot tell whether a statement that it has not understood would write.
        let finished = self.finish(prepared, true);
        if let Err(failure) = &finished {
            transaction.end_statement(before, sql, Some(failure), self.in_transaction());
        }
        finished
    }

    /// A concurrent transaction leaves its history before a statement acts by being prepared.
    /// Otherwise `PRAGMA reverse_unordered_selects = ON` would change the second run of earlier
    /// queries. The request for the lock acts only when it runs.
    fn prepare_with_effects(&self, transaction: &mut Transaction, sql: &str) -> Preparation<'a> {
        if let Transaction::Concurrent(concurrent) = transaction
            && matches!(kind(sql), StatementKind::Pragma | StatementKind::Explain)
            && !is_lock_request(sql)
            && !(concurrent.phase == Phase::Reading && is_inspection(sql))
        {
            self.leave_history(transaction, sql)?;
        }
        self.prepare_parking(transaction, sql)?;
        self.prepare_in_sqlite(sql)
    }

    /// A failed prepare tells the client something. After "no such table", for example, another
    /// client may create that table. Before the first write, an invalid query becomes a step. If a
    /// concurrent transaction takes the lock instead, its client gets the result on the tip.
    fn prepare_after_failure(
        &self,
        transaction: &mut Transaction,
        sql: &str,
        mut failure: Failure,
    ) -> Preparation<'a> {
        if let Transaction::Concurrent(concurrent) = transaction
            && concurrent.phase == Phase::Reading
            && matches!(kind(sql), StatementKind::Select | StatementKind::Values)
            && failure.code == Code::ERROR
            && !self.functions.has_authorizer()
        {
            // The step fixes the state of the transaction. SQLite may have used an older schema
            // than that of this state.
            let run = Run::of_invalid(sql, self.read_schema_basis()?);
            failure = match self.prepare_in_sqlite(sql) {
                Ok(statement) => return Ok(statement),
                Err(failure) => failure,
            };

            let reply = Reply::Failure(failure.clone());
            if let Transaction::Concurrent(concurrent) = transaction
                && failure.code == Code::ERROR
                && concurrent.history.record_step(run, reply)
            {
                return Err(failure);
            }
        }

        // Another client may have created the table since the transaction's last statement.
        if let Transaction::Parking(log) = transaction
            && failure.code == Code::ERROR
        {
            self.show_all_commits(log, Instant::now())?;
            return self.prepare_in_sqlite(sql);
        }

        // The pages of a transaction must include the schema that has lacked the table.
        if self.has_near_transaction()
            && failure.code == Code::ERROR
            && !self.connection.has_read_state()
        {
            self.read_schema_basis()?;
            return self.prepare_in_sqlite(sql);
        }

        let has_moved_to_tip = self.leave_history(transaction, sql)?;
        if has_moved_to_tip {
            self.prepare_in_sqlite(sql)
        } else {
            Err(failure)
        }
    }

    fn prepare_in_sqlite(&self, sql: &str) -> Preparation<'a> {
        let (prepared, _) = self.within_limits(false, || {
            let marked = self.functions.mark(for_sqlite(sql))?;
            // With foreign keys, SQLite cannot even prepare the drop of a parent whose child has
            // lost another parent.
            let prepare = || self.connection.sqlite().prepare(&marked);
            let watched = || self.connection.watch_for_change(prepare);
            let (prepared, may_change) = self.with_requested_foreign_keys(watched);

            // A PRAGMA acts when it is prepared, so it counts even if it fails.
            if may_change {
                self.is_marked.set(true);
            }

            match prepared {
                Ok(statement) => Ok(Some(statement)),
                Err(rusqlite::Error::Empty) => Ok(None),
                Err(error) => Err(failures::of_sqlite(error)),
            }
        });

        match prepared {
            Ok(Some(statement)) if self.is_local() && !statement.readonly() => {
                Err(failures::read_only())
            }
            prepared => prepared,
        }
    }
}

/// Returns true if SQLite cannot give the answer that a program for a local file expects.
fn needs_substitute(sql: &str, prepared: &Preparation<'_>) -> bool {
    match prepared {
        // SQLite names the answer of the store's file system after its value.
        Ok(Some(statement)) => is_journal_mode(sql, statement),
        Ok(None) => false,
        // The store forbids the PRAGMAs that would change its files.
        Err(failure) => failure.code == Code::AUTH,
    }
}

fn is_journal_mode(sql: &str, statement: &Statement<'_>) -> bool {
    if statement.column_count() != 1 {
        return false;
    }
    let pragma = sql::statements(sql).next().and_then(|first| first.pragma);
    pragma.is_some_and(|pragma| pragma.is("journal_mode"))
}

/// `data_version` can appear as a PRAGMA or as `pragma_data_version`. A false alarm costs little.
fn mentions_data_version(sql: &str) -> bool {
    const NAME: &[u8] = b"data_version";
    let mut parts = sql.as_bytes().windows(NAME.len());
    parts.any(|part| part.eq_ignore_ascii_case(NAME))
}
