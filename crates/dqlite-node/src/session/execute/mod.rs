//! Runs one statement, from its parameters to the end of its commit.
//!
//! Each layer wraps the next one:
//!
//! | function | adds |
//! | --- | --- |
//! | [`Executor::run`] | the [`Transaction`], the receipt, and the wait for the commit |
//! | `trial` | the runs of a fresh query while entries are in doubt |
//! | `admission` | the wait at the gate, while the node drains |
//! | `deferred`, or `concurrent` | the history, until the transaction has the write lock |
//! | `row_locks` | the locks and the log at READ COMMITTED; for others, the holders of rows |
//! | `run_ordinary` | a second attempt on the tip, after an `upgrade` |
//! | `run_with_feed` | the change feed, and the check of the schema |
//! | `skipping` | ids that no concurrent transaction has reserved |
//! | `step` | parameters, limits and rows |
//!
//! A statement on private pages, and a second run, skip `run_ordinary` and `run_with_feed`. They
//! call [`Feed::run`] themselves.
//!
//! The layers share `limits`, `http` for the demands of an HTTP request, and `finish` for the end
//! of a statement in the store.

mod admission;
mod concurrent;
mod counters;
mod deferred;
mod finish;
mod http;
mod json_rows;
mod limits;
mod prepare;
mod receipts;
mod row_locks;
mod step;
mod trial;
mod upgrade;

use std::cell::{Cell, RefCell};
use std::sync::Arc;
use std::time::SystemTime;

use dqlite_proto::fresh::DigestKey;
use dqlite_proto::sql::{self, StatementKind};
use dqlite_proto::transaction_status::{TransactionReport, WriteLock};
use dqlite_proto::{Code, Failure, ParamsRef, Response, TransactionStatus};
use dqlite_store::rusqlite::{self, Statement, TransactionState};
use dqlite_store::{Access, Connection, Inputs, Trial};

use self::counters::Counters;
use self::http::Http;
pub(super) use self::receipts::ExpectedReply;
use self::receipts::Receipts;
use self::row_locks::Locking;
use self::step::Call;
use super::abort::Reported;
use super::failures;
use super::feed::Feed;
use super::functions::Functions;
use super::history::{Observed, Reply, Run};
use super::open_tokens::SessionTokens;
use super::plans::Plans;
use super::rows::RowFormat;
use super::transaction::Transaction;
use super::vacuum;
use super::verbs::{
    Write, changes_triggers, for_sqlite, foreign_keys_at_once, is_about_token, is_inspection, kind,
};
use crate::channel::Channel;
use crate::replica::Replica;
use crate::replica::gate::Pass;
use crate::status::counters::RowLockCounters;
use crate::status::statement_totals::RequestStatistics;

/// A larger buffer for rows is freed after its statement.
const KEPT_BYTES: usize = 8 << 10;

/// Where the rows of a statement go.
pub(super) enum Output<'a> {
    /// There must be none, unless the statement writes.
    None,
    Client,
    /// To the client, but only when the statement has ended.
    Held,
    /// To the client, but only when no entry of the trial changes them.
    Trial(&'a Trial),
    /// Into the response of SQL over HTTP.
    Json(&'a mut dqlite_http::Output),
    /// The same, but no cursor sends them before the statement has ended.
    HeldJson(&'a mut dqlite_http::Output),
    /// Nowhere: the statement runs a second time, for the digest of its rows.
    Digest,
    /// Into one message, with this limit in bytes.
    Message(&'a mut Vec<u8>, usize),
}

/// A prepared statement, and the client's text of it.
pub(super) struct Prepared<'s, 'c> {
    pub(super) statement: &'s mut Statement<'c>,
    pub(super) sql: &'s str,
}

/// The result of trying a statement of a concurrent transaction without the write lock.
enum Attempt<T> {
    Done(T),
    /// The statement must run under the lock. The client has seen nothing of the attempt, and the
    /// rollback before the second run undoes the attempt.
    NeedsLock,
}

pub(super) struct Executor<'a> {
    pub(super) replica: &'a Replica,
    pub(super) channel: &'a Channel,
    pub(super) connection: &'a Connection,
    pub(super) functions: Functions<'a>,
    pub(super) http: Http,
    /// True once the authorizer has seen a statement of the client that may change the session.
    is_marked: Cell<bool>,
    /// Borrowed for the whole of a statement, and passed down to what may change it.
    transaction: RefCell<Transaction>,
    feed: Feed<'a>,
    plans: RefCell<Plans<'a>>,
    format: RowFormat,
    buffer: RefCell<Vec<u8>>,
    digest_key: Cell<DigestKey>,
    /// The digest of the last result that has needed one.
    last_digest: Cell<u64>,
    counters: Counters,
    tokens: RefCell<SessionTokens<'a>>,
    /// Present from the start of a transaction or a write until the end of its last request.
    pass: RefCell<Option<Pass<'a>>>,
    receipts: Receipts,
    locking: Locking<'a>,
}

impl<'a> Executor<'a> {
    pub(super) fn new(
        replica: &'a Replica,
        channel: &'a Arc<Channel>,
        connection: &'a Connection,
        max_reply_bytes: usize,
        tokens: SessionTokens<'a>,
        row_lock_counters: &'a RowLockCounters,
    ) -> Self {
        Self {
            replica,
            channel,
            connection,
            functions: Functions::new(channel, connection, max_reply_bytes),
            http: Http::new(channel),
            is_marked: Cell::new(false),
            transaction: RefCell::default(),
            feed: Feed::new(connection, SystemTime::now).with_memory_limit(replica.memory.limit()),
            plans: RefCell::default(),
            format: RowFormat {
                max_bytes: max_reply_bytes,
                has_sized_text: channel.has_sized_text(),
            },
            buffer: RefCell::default(),
            digest_key: Cell::new(DigestKey::random()),
            last_digest: Cell::new(0),
            counters: Counters::default(),
            tokens: RefCell::new(tokens),
            pass: RefCell::default(),
            receipts: Receipts::default(),
            locking: Locking::new(connection, row_lock_counters),
        }
    }

    pub(super) fn transaction_status(&self) -> TransactionStatus {
        self.transaction.borrow().status()
    }

    /// Ends a reply that has no rows.
    pub(super) fn reply(&self, response: &Response) {
        let transaction = self.transaction.borrow();
        let report = self.report_of(&transaction, transaction.status());
        self.channel.reply_with_report(response, report);
    }

    fn report_of(&self, transaction: &Transaction, status: TransactionStatus) -> TransactionReport {
        // Only the connection knows of the lock: a write to a temporary table takes none.
        let lock = match status {
            TransactionStatus::Open if self.connection.is_writing() => WriteLock::Held,
            TransactionStatus::Open => transaction.next_lock(),
            TransactionStatus::Idle | TransactionStatus::Aborted => WriteLock::AtFirstWrite,
        };
        TransactionReport { status, lock }
    }

    /// Returns true if the session may differ from a new one: by a setting, a temporary object or
    /// an attached database.
    pub(super) fn has_changed(&self) -> bool {
        self.is_marked.get() || !self.connection.has_foreign_keys()
    }

    /// Returns true if SQLite has an open transaction. An aborted transaction is not open.
    pub(super) fn in_transaction(&self) -> bool {
        !self.connection.sqlite().is_autocommit()
    }

    pub(super) fn is_local(&self) -> bool {
        matches!(self.connection.access(), Access::ReadOnly | Access::Fresh)
    }

    /// The reply to a statement without rows.
    pub(super) fn result(&self) -> Response {
        let (last_insert_id, rows_affected) = self.result_numbers();
        Response::Result {
            last_insert_id,
            rows_affected,
        }
    }

    /// The id of the last inserted row, and the number of changed rows. A number is unknown only
    /// after a statement that has not set it, and clients ignore it then.
    pub(super) fn result_numbers(&self) -> (i64, u64) {
        let counters = self.counters();
        (
            counters.last_insert_id.unwrap_or(0),
            counters.changes.unwrap_or(0),
        )
    }

    /// Frees the plans that must not outlast a request.
    pub(super) fn shrink_plans(&self) {
        self.plans.borrow_mut().shrink();
    }

    /// The statistics of the statements since the last call.
    pub(super) fn take_statistics(&self, has_failed: bool) -> RequestStatistics {
        let total_changes = self.feed.counts().total;
        let lock_wait = self.channel.take_lock_wait();
        self.counters.take(total_changes, lock_wait, has_failed)
    }

    /// Runs a statement. If this returns an error other than a lost leadership, the statement has
    /// committed nothing, except for the rows that `OR FAIL` keeps.
    pub(super) fn run(
        &self,
        prepared: Prepared<'_, '_>,
        params: ParamsRef<'_>,
        output: Output<'_>,
    ) -> Result<(), Failure> {
        let sql = prepared.sql;
        let transaction = &mut *self.transaction.borrow_mut();
        self.admit(transaction, sql)?;
        if transaction.end_aborted(sql)? && matches!(output, Output::None) {
            return Ok(());
        }

        let before = transaction.status();
        self.channel.check_takeover(sql)?;
        let renewal = self.channel.note_renewal(sql, params);
        let run = || self.run_admitted(transaction, prepared, params, output);
        let result = self.with_requested_read_only(|| self.with_reserve_for(sql, run));
        match (&result, renewal) {
            (Ok(()), _) => self.channel.note_guard(sql, params),
            (Err(failure), Some(renewal)) => renewal.note_failure(failure),
            (Err(_), None) => {}
        }

        transaction.end_statement(before, sql, result.as_ref().err(), self.in_transaction());
        if !transaction.is_optimistic() {
            self.tokens.borrow_mut().release();
        }
        result
    }

    /// Rolls back a transaction of which the client knows nothing, so that none stays aborted.
    pub(super) fn abandon_transaction(&self) -> Result<(), Failure> {
        self.transaction.replace(Transaction::Idle);
        self.roll_back()
    }

    /// Refuses a batch in an aborted transaction. Its BEGIN would end that transaction, and the
    /// batch would commit.
    pub(super) fn admit_batch(&self) -> Result<(), Failure> {
        match &mut *self.transaction.borrow_mut() {
            Transaction::Aborted(abort) => {
                let refusal = abort.refusal();
                abort.set_reported(Reported::ToStatement);
                Err(refusal)
            }
            _ => Ok(()),
        }
    }

    /// Refuses a statement of an aborted transaction, whose program then knows of the rollback.
    fn admit(&self, transaction: &mut Transaction, sql: &str) -> Result<(), Failure> {
        let checked = self.check_aborted(transaction, sql);
        if checked.is_err() {
            transaction.set_reported(Reported::ToStatement);
        }
        checked
    }

    /// Fails if an aborted transaction refuses this statement. A cancelled one fails as cancelled,
    /// unless the program has yet to learn the cause: a timeout or an administrator that ends a
    /// PREPARE also cancels the text behind it, and a client repeats a plain interrupt.
    fn check_aborted(&self, transaction: &Transaction, sql: &str) -> Result<(), Failure> {
        let Transaction::Aborted(abort) = transaction else {
            return Ok(());
        };
        if abort.admits(sql) {
            return Ok(());
        }

        match self.channel.cancellation() {
            Some(why) if abort.is_known() => Err(failures::cancelled(why)),
            _ => Err(abort.refusal()),
        }
    }

    fn run_admitted(
        &self,
        transaction: &mut Transaction,
        Prepared { statement, sql }: Prepared<'_, '_>,
        params: ParamsRef<'_>,
        output: Output<'_>,
    ) -> Result<(), Failure> {
        let may_write = !statement.readonly();
        let mut buffer = self.buffer.borrow_mut();
        let mut call = Call::new(sql, Write::of(sql, !may_write), params, output, &mut buffer);

        let mut stepped = match call.output {
            Output::Trial(trial) => self.run_in_doubt(trial, transaction, statement, &mut call),
            _ => self.run_past_gate(transaction, statement, &mut call),
        };
        if stepped.is_ok() && call.write == Write::NewRows && is_about_token(sql) {
            if transaction.is_optimistic() {
                self.tokens.borrow_mut().register(params);
            } else {
                self.tokens.borrow().invalidate(params);
            }
        }

        // A client takes a duplicate token or key for the proof of a commit, and rolls back. But
        // that commit may still be in flight, and a failover could lose it. Outside a
        // transaction, `finish` waits for that commit, and passes the write lock on first.
        let is_violation =
            (stepped.as_ref()).is_err_and(|it| it.code.primary() == Code::CONSTRAINT);
        if is_violation && self.in_transaction() && !self.connection.wait_for_seen_commits() {
            stepped = Err(failures::not_leader());
        }

        // A query or a change of rows leaves the objects as they are, unless it rolls back.
        let keeps_objects = call.write.counts_rows() || statement.column_count() > 0;
        if stepped.is_err() || !keeps_objects {
            self.count_temporary_objects();
        }
        self.complete_receipt(&stepped, &buffer);
        let finished = self.finish(stepped, may_write);

        // The last rows are sent only now. `INSERT ... RETURNING id` must not show its id before
        // the commit, which can still fail.
        if finished.is_ok() && !buffer.is_empty() {
            self.send_last_rows(transaction, &mut buffer);
        }
        buffer.clear();
        buffer.shrink_to(KEPT_BYTES);
        finished
    }

    /// `transaction` has not followed the end of the statement yet.
    fn send_last_rows(&self, transaction: &Transaction, messages: &mut [u8]) {
        self.report_state();
        if self.format.has_sized_text {
            let status = if self.in_transaction() {
                TransactionStatus::Open
            } else {
                TransactionStatus::Idle
            };
            self.report_of(transaction, status).add_to(messages);
        }

        // A broken connection shows at the next request.
        let _ = self.channel.send(messages);
    }

    /// Runs a statement as the state of the transaction demands.
    fn run_in(
        &self,
        transaction: &mut Transaction,
        statement: &mut Statement<'_>,
        call: &mut Call<'_, '_>,
    ) -> Result<(), Failure> {
        if let Some(why) = self.channel.cancellation() {
            return Err(failures::cancelled(why));
        }
        if !statement.readonly() {
            failures::check_disks(self.replica)?;
        }

        match transaction {
            Transaction::Idle | Transaction::Aborted(_) => {
                if self.begins_parking(call) {
                    return self.begin_parking(transaction);
                }
                if self.may_run_beside_holders(call) {
                    return self.run_beside_holders(statement, call);
                }

                if call.write == Write::Lock {
                    self.take_requested_turn()?;
                } else if call.write == Write::Nothing
                    && statement.column_count() == 0
                    && sql::is_begin_yielding(call.sql)
                {
                    self.take_yielding_lock()?;
                }
                self.run_recorded(transaction, statement, call)?;
                if self.in_transaction() && sql::is_begin_concurrent(call.sql) {
                    // A conflict in a prepare has ended the former transaction outside of `run`.
                    self.tokens.borrow_mut().release();
                    self.begin_concurrent(transaction);
                }
                Ok(())
            }
            Transaction::Deferred(_) => self.run_deferred(transaction, statement, call),
            Transaction::Concurrent(_) | Transaction::Unrepeatable { .. } => {
                self.run_concurrent(transaction, statement, call)
            }
            Transaction::Parking(_) => self.run_parking(transaction, statement, call),
            Transaction::Locked => self.run_locked(transaction, statement, call),
        }
    }

    /// Runs a statement, and keeps what an upgrade of its transaction will need.
    fn run_recorded(
        &self,
        transaction: &mut Transaction,
        statement: &mut Statement<'_>,
        call: &mut Call<'_, '_>,
    ) -> Result<(), Failure> {
        let stepped = self.run_ordinary(transaction, statement, call);
        self.record(transaction, call, stepped, Inputs::default())
    }

    /// Runs a statement that takes the write lock if it writes.
    fn run_ordinary(
        &self,
        transaction: &Transaction,
        statement: &mut Statement<'_>,
        call: &mut Call<'_, '_>,
    ) -> Result<Observed, Failure> {
        call.needs_digest = transaction.has_history();
        if call.write.always_locks() {
            self.connection.expect_write();
        }

        let counts = self.feed.counts();
        match self.run_with_feed(statement, call) {
            // Others have committed since the transaction has begun to read. One more attempt is
            // enough: the connection has the lock after the move, so the tip stays where it is.
            Err(failure) if failure.code == Code::BUSY_SNAPSHOT => {
                self.move_to_tip(transaction, statement)?;

                // The first attempt has reset `changes()`, which the statement may read.
                if call.write.counts_rows() {
                    let sqlite = self.connection.sqlite();
                    self.connection.change_counts().set(sqlite, counts);
                }
                self.run_with_feed(statement, call)
            }
            stepped => stepped,
        }
    }

    fn run_with_feed(
        &self,
        statement: &mut Statement<'_>,
        call: &mut Call<'_, '_>,
    ) -> Result<Observed, Failure> {
        let sql = call.sql;
        let may_write = !statement.readonly();
        let stepped = self.feed.run(&self.functions, sql, || {
            let observed = if call.write == Write::Other && vacuum::is_vacuum(sql) {
                self.with_temporary_files(|| self.step_under_lock(statement, call))?
            } else {
                self.with_requested_foreign_keys(|| self.step_under_lock(statement, call))?
            };
            if !may_write && observed.rows == Some(Reply::Nothing) {
                let vacuum = || vacuum::apply_auto_vacuum(self.connection.sqlite(), sql);
                let vacuumed = self.functions.without_calls(vacuum);
                vacuumed.map_err(failures::of_sqlite)?;

                // A concurrent transaction has taken the write lock for this PRAGMA. So none of its
                // writes runs a second time with the other setting.
                if let Some(are_on) = foreign_keys_at_once(sql) {
                    self.connection.set_foreign_keys(are_on);
                }

                // A plan lists the tables into which the triggers of its statement insert.
                if changes_triggers(sql) {
                    self.plans.borrow_mut().clear();
                    self.forget_footprints();
                }
            }
            Ok(observed)
        });

        // A CREATE may have made the file of the temporary tables, and a write may have filled it.
        let needs_trim = match &stepped {
            Ok(_) => call.write == Write::Other,
            Err(failure) => failure.code == Code::FULL,
        };
        if needs_trim {
            self.functions
                .without_calls(|| self.connection.trim_temporary_database());
        }
        stepped
    }

    /// Runs a VACUUM of large data with its copy in a file, whatever `PRAGMA temp_store` says.
    fn with_temporary_files<T>(
        &self,
        vacuum: impl FnOnce() -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let has_objects = || self.connection.has_objects_outside_main();
        if !self.replica.store.page_file().is_used() || self.functions.without_calls(has_objects) {
            return vacuum();
        }

        // The switch closes an open temporary database and resets the schemas. The prepared VACUUM
        // refers to neither, and reads the schema again.
        let sqlite = self.connection.sqlite();
        let switch = || vacuum::use_temporary_files(sqlite);
        let has_switched = self.functions.without_calls(switch) == Ok(true);
        let result = vacuum();
        if has_switched {
            // After a failure, the session only uses files where it has asked for memory.
            let _ = self.functions.without_calls(|| vacuum::use_memory(sqlite));
        }
        result
    }

    /// Moves a transaction without the write lock to its state after a statement. Returns the
    /// result of the statement.
    fn record(
        &self,
        transaction: &mut Transaction,
        call: &Call<'_, '_>,
        stepped: Result<Observed, Failure>,
        inputs: Inputs,
    ) -> Result<(), Failure> {
        // `Transaction::end_statement` decides between idle and aborted.
        if !self.in_transaction() {
            return stepped.map(drop);
        }
        if self.has_written() {
            *transaction = Transaction::Locked;
            return stepped.map(drop);
        }

        let run = Run {
            sql: for_sqlite(call.sql),
            ..call.run(&stepped, inputs)
        };
        let (rows, result) = match stepped {
            // A function may have effects, so a query that has called one must not run again.
            Ok(_) if call.has_called => (None, Ok(())),
            Ok(observed) => (observed.rows, Ok(())),
            // The client has learnt nothing about the data, and may try the write again.
            Err(failure) if [Code::BUSY, Code::BUSY_SNAPSHOT].contains(&failure.code) => {
                return Err(failure);
            }
            // An error can depend on the data, as an integer overflow in `sum()` does.
            Err(failure) => (None, Err(failure)),
        };

        let is_concurrent = matches!(transaction, Transaction::Concurrent(_));
        let kind = if is_concurrent && is_inspection(call.sql) {
            StatementKind::Select
        } else {
            kind(call.sql)
        };
        transaction.record_read(kind, run, rows);
        result
    }

    /// Returns true if SQLite refuses all writes of this session, and so the write lock.
    fn is_query_only(&self) -> bool {
        self.is_on("PRAGMA query_only")
    }

    fn defers_foreign_keys(&self) -> bool {
        self.is_on("PRAGMA defer_foreign_keys")
    }

    fn is_on(&self, pragma: &str) -> bool {
        let sqlite = self.connection.sqlite();
        let read = || sqlite.query_row(pragma, [], |row| row.get(0));
        self.functions.without_calls(read) == Ok(true)
    }

    /// Returns true if the running statement is cancelled, or the leadership has ended.
    fn is_interrupted(&self) -> bool {
        self.channel.cancellation().is_some() || self.connection.has_lost_leadership()
    }

    /// Returns true if the open transaction has begun to write to the database.
    fn has_written(&self) -> bool {
        let sqlite = self.connection.sqlite();
        let state = sqlite.transaction_state(Some(rusqlite::MAIN_DB));
        state.is_ok_and(|state| state == TransactionState::Write)
    }

    /// Returns true if the running statement writes, and is a transaction of its own.
    fn will_commit(&self) -> bool {
        self.connection.is_writing() && !self.in_transaction()
    }
}
