//! Runs one statement, from its parameters to the end of its commit.

mod concurrent;
mod rowids;
mod step;
mod upgrade;

use std::cell::{Cell, RefCell};
use std::hash::RandomState;
use std::sync::Arc;
use std::time::SystemTime;

use dqlite_proto::sql::{self, StatementKind};
use dqlite_proto::{Code, Failure, ParamsRef, Response, TransactionStatus};
use dqlite_store::rusqlite::{self, Statement, TransactionState};
use dqlite_store::{Access, Connection, Inputs};

use self::step::Call;
use self::upgrade::Unlocked;
use super::failures;
use super::feed::Feed;
use super::functions::Functions;
use super::history::{History, Observed, Reply, Run};
use super::plans::Plans;
use super::rows::RowFormat;
use super::transaction::Transaction;
use super::vacuum;
use super::verbs::{Write, kind};
use crate::channel::Channel;
use crate::replica::Replica;
use crate::status::statement_totals::{Conflict, Figures};

/// A larger buffer for rows is freed after its statement.
const KEPT_BYTES: usize = 8 << 10;

/// Where the rows of a statement go.
pub(super) enum Output<'a> {
    /// There must be none, unless the statement writes.
    None,
    Client,
    /// To the client, but only when the statement has ended.
    Held,
    /// Nowhere: the statement runs a second time, for the digest of its rows.
    Digest,
    /// Into one message of at most so many bytes.
    Message(&'a mut Vec<u8>, usize),
}

pub(super) struct Executor<'a> {
    pub(super) replica: &'a Replica,
    pub(super) channel: &'a Channel,
    pub(super) connection: &'a Connection,
    pub(super) functions: Functions<'a>,
    pub(super) transaction: Transaction,
    feed: Feed<'a>,
    format: RowFormat,
    buffer: RefCell<Vec<u8>>,
    unlocked: RefCell<Option<Unlocked>>,
    digest_key: RandomState,
    plans: RefCell<Plans<'a>>,
    /// The rows that statements have returned since the last figures.
    returned_rows: Cell<u64>,
    /// The total of changes at the last figures.
    counted_changes: Cell<u64>,
    /// What has happened to a concurrent transaction since the last figures.
    took_lock_early: Cell<bool>,
    conflict: Cell<Option<Conflict>>,
}

impl<'a> Executor<'a> {
    pub(super) fn new(
        replica: &'a Replica,
        channel: &'a Arc<Channel>,
        connection: &'a Connection,
        max_reply_bytes: usize,
    ) -> Self {
        Self {
            replica,
            channel,
            connection,
            functions: Functions::new(channel, connection, max_reply_bytes),
            transaction: Transaction::new(),
            feed: Feed::new(connection, SystemTime::now),
            format: RowFormat {
                max_bytes: max_reply_bytes,
                has_sized_text: channel.has_sized_text(),
            },
            buffer: RefCell::default(),
            unlocked: RefCell::default(),
            digest_key: RandomState::new(),
            plans: RefCell::default(),
            returned_rows: Cell::new(0),
            counted_changes: Cell::new(0),
            took_lock_early: Cell::new(false),
            conflict: Cell::new(None),
        }
    }

    pub(super) fn in_transaction(&self) -> bool {
        !self.connection.sqlite().is_autocommit()
    }

    pub(super) fn is_local(&self) -> bool {
        self.connection.access() == Access::ReadOnly
    }

    /// The reply to a statement without rows.
    pub(super) fn result(&self) -> Response {
        Response::Result {
            last_insert_id: self.connection.sqlite().last_insert_rowid(),
            rows_affected: self.rows_affected(),
        }
    }

    pub(super) fn rows_affected(&self) -> u64 {
        self.feed.counts().last
    }

    /// The figures of the statements since the last call.
    pub(super) fn take_figures(&self, has_failed: bool) -> Figures {
        let changes = self.feed.counts().total;
        let changed_rows = changes.saturating_sub(self.counted_changes.replace(changes));
        let returned_rows = self.returned_rows.take();
        Figures {
            has_failed,
            rows: if returned_rows > 0 {
                returned_rows
            } else {
                changed_rows
            },
            lock_wait: self.channel.take_lock_wait(),
            took_lock_early: self.took_lock_early.take(),
            conflict: self.conflict.take(),
        }
    }

    /// Prepares a text of one statement; `None` if it has none.
    pub(super) fn prepare(&self, sql: &str) -> Result<Option<Statement<'a>>, Failure> {
        // A PRAGMA acts when it is prepared.
        self.admit(sql)?;
        if mentions_data_version(sql) {
            self.connection.keep_data_version();
        }
        let acts_at_once = || matches!(kind(sql), StatementKind::Pragma | StatementKind::Explain);
        let left = (self.phase().is_some() && acts_at_once()).then(|| self.leave_history());
        let mut prepared = left.transpose().and_then(|_| self.prepare_admitted(sql));
        let needs_substitute = match &prepared {
            // SQLite names the answer of the store's file system after its value.
            Ok(statement) => statement
                .as_ref()
                .is_some_and(|it| is_journal_mode(sql, it)),
            Err(failure) => failure.code == Code::AUTH,
        };
        if needs_substitute && let Some(substitute) = sql::pragma_substitute(sql) {
            drop(prepared);
            return self.prepare(substitute);
        }
        if prepared.as_ref().is_err_and(|it| it.code != Code::BUSY) {
            match self.leave_history() {
                Ok(false) => {}
                Ok(true) => prepared = self.prepare_admitted(sql),
                Err(failure) => prepared = Err(failure),
            }
        }
        // SQLite cannot tell whether a statement that it has not understood would write.
        self.finish(prepared, true)
            .inspect_err(|_| self.transaction.failed(sql, self.in_transaction()))
    }

    fn prepare_admitted(&self, sql: &str) -> Result<Option<Statement<'a>>, Failure> {
        let sql = for_sqlite(sql);
        let prepare = || match self.connection.sqlite().prepare(&self.functions.mark(sql)?) {
            Err(rusqlite::Error::Empty) => Ok(None),
            prepared => prepared.map(Some).map_err(failures::of_sqlite),
        };
        match self.guard(false, prepare).0 {
            Ok(Some(statement)) if self.is_local() && !statement.readonly() => {
                Err(failures::read_only())
            }
            prepared => prepared,
        }
    }

    /// Runs a statement. If this returns an error other than a lost leadership, the statement has
    /// committed nothing, except for the rows that `OR FAIL` keeps.
    pub(super) fn run(
        &self,
        (statement, sql): (&mut Statement<'_>, &str),
        params: ParamsRef<'_>,
        output: Output<'_>,
    ) -> Result<(), Failure> {
        self.admit(sql)?;
        if self.transaction.end_aborted(sql)? && matches!(output, Output::None) {
            return Ok(());
        }
        self.channel.note_renewal(sql, params);
        self.run_admitted((statement, sql), params, output)
            .inspect(|()| self.channel.note_guard(sql, params))
            .inspect(|()| self.transaction.succeeded(self.in_transaction()))
            .inspect_err(|_| self.transaction.failed(sql, self.in_transaction()))
    }

    /// Refuses a statement of an aborted transaction. A cancelled one fails as cancelled.
    fn admit(&self, sql: &str) -> Result<(), Failure> {
        self.transaction.admit(sql).map_err(|aborted| {
            let cancellation = self.channel.cancellation();
            cancellation.map_or(aborted, failures::cancelled)
        })
    }

    fn run_admitted(
        &self,
        (statement, sql): (&mut Statement<'_>, &str),
        params: ParamsRef<'_>,
        output: Output<'_>,
    ) -> Result<(), Failure> {
        let mut buffer = self.buffer.borrow_mut();
        let mut call = Call {
            sql,
            write: Write::of(sql, statement.readonly()),
            params,
            output,
            buffer: &mut buffer,
            has_called: false,
        };
        let admitted = match self.channel.cancellation() {
            Some(why) => Err(failures::cancelled(why)),
            None if statement.readonly() => Ok(()),
            None => failures::check_disks(self.replica),
        };
        let stepped = admitted.and_then(|()| {
            if let Some(phase) = self.phase() {
                return self.run_concurrent(phase, statement, &mut call);
            }
            let stepped = self.run_ordinary(statement, &mut call);
            self.record(&call, stepped, Inputs::default())
        });
        if stepped.is_ok() && self.has_just_begun() && sql::is_begin_concurrent(sql) {
            self.begin_concurrent();
        }
        let finished = self.finish(stepped, !statement.readonly());
        if finished.is_ok() && !buffer.is_empty() {
            // A broken connection shows at the next request.
            let _ = self.channel.send(&buffer);
        }
        buffer.clear();
        buffer.shrink_to(KEPT_BYTES);
        finished
    }

    /// Runs a statement that takes the write lock if it writes.
    fn run_ordinary(
        &self,
        statement: &mut Statement<'_>,
        call: &mut Call<'_, '_>,
    ) -> Result<Observed, Failure> {
        if call.write.always_locks() {
            self.connection.expect_write();
        }
        match self.step_with_feed(statement, call) {
            Err(failure) if failure.code == Code::BUSY_SNAPSHOT => {
                self.move_to_tip(statement)?;
                self.step_with_feed(statement, call)
            }
            stepped => stepped,
        }
    }

    /// Ends the open transaction, if there is one, whatever the client has asked for meanwhile.
    pub(super) fn roll_back(&self) -> Result<(), Failure> {
        self.unlocked.take();
        if !self.in_transaction() {
            return Ok(());
        }
        // ROLLBACK ends before the interrupt check runs.
        let roll_back = || self.connection.sqlite().execute_batch("ROLLBACK");
        let rolled_back = self.functions.without_calls(roll_back);
        let finished = self.connection.finish_statement(rolled_back.is_ok());
        finished.map_err(|error| failures::of_store(error, self.replica))?;
        rolled_back.map_err(failures::of_sqlite)
    }

    /// Prepares or steps a statement of the client, within its limits. Also returns true if the
    /// statement has called a function of the client.
    fn guard<T>(
        &self,
        may_write: bool,
        work: impl FnOnce() -> Result<T, Failure>,
    ) -> (Result<T, Failure>, bool) {
        let limited = || {
            self.connection
                .limit(may_write, work, failures::of_violation)
        };
        self.functions.watch(may_write, limited)
    }

    fn step_with_feed(
        &self,
        statement: &mut Statement<'_>,
        call: &mut Call<'_, '_>,
    ) -> Result<Observed, Failure> {
        let (sql, may_write) = (call.sql, !statement.readonly());
        let vacuum = || vacuum::apply_auto_vacuum(self.connection.sqlite(), sql);
        let stepped = self.feed.run(&self.functions, sql, || {
            let observed = self.step_locked(statement, call)?;
            if !may_write && observed.rows == Some(Reply::Nothing) {
                (self.functions.without_calls(vacuum)).map_err(failures::of_sqlite)?;
            }
            Ok(observed)
        });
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

    /// Adds a statement to the history of a transaction that has not written.
    fn record(
        &self,
        call: &Call<'_, '_>,
        stepped: Result<Observed, Failure>,
        inputs: Inputs,
    ) -> Result<(), Failure> {
        let mut unlocked = self.unlocked.borrow_mut();
        if !self.in_transaction() || self.has_written() {
            *unlocked = None;
            return stepped.map(drop);
        }
        let run = Run {
            sql: for_sqlite(call.sql),
            ..call.run(&stepped, inputs)
        };
        let (rows, result) = match stepped {
            // A function may have effects, so a query that has called one must not run again.
            Ok(observed) => (observed.rows.filter(|_| !call.has_called), Ok(())),
            Err(failure) if [Code::BUSY, Code::BUSY_SNAPSHOT].contains(&failure.code) => {
                return Err(failure);
            }
            Err(failure) => (None, Err(failure)),
        };
        let deferred = || Unlocked {
            history: History::new(),
            concurrent: None,
        };
        let history = &mut unlocked.get_or_insert_with(deferred).history;
        history.record_read(kind(call.sql), run, rows);
        result
    }

    /// Returns true at the end of the statement that opens a transaction.
    fn has_just_begun(&self) -> bool {
        self.transaction.status() != TransactionStatus::Open && self.in_transaction()
    }

    /// Returns true if the open transaction has begun to write to the database.
    fn has_written(&self) -> bool {
        let state = self
            .connection
            .sqlite()
            .transaction_state(Some(rusqlite::MAIN_DB));
        state.is_ok_and(|state| state == TransactionState::Write)
    }

    /// Returns true if the running statement writes, and is a transaction of its own.
    fn will_commit(&self) -> bool {
        self.connection.is_writing() && !self.in_transaction()
    }

    /// Ends a statement in the store, and explains its failure.
    fn finish<T>(&self, result: Result<T, Failure>, may_write: bool) -> Result<T, Failure> {
        if !self.in_transaction() {
            self.unlocked.take();
        }
        // After a violated constraint, SQLite commits only what `OR FAIL` keeps.
        let is_constraint = |it: &Failure| it.code.primary() == Code::CONSTRAINT;
        let keeps_changes = result.as_ref().err().is_none_or(is_constraint);
        let finished = self.connection.finish_statement(keeps_changes);
        finished.map_err(|error| failures::of_store(error, self.replica))?;
        let failure = match result {
            Ok(value) => return Ok(value),
            Err(failure) => failure,
        };
        match (failure.code, self.channel.cancellation()) {
            (Code::INTERRUPT | Code::BUSY, Some(why)) => {
                // SQLite does this only if the statement has begun to run.
                if may_write {
                    self.roll_back()?;
                }
                Err(failures::cancelled(why))
            }
            (Code::INTERRUPT | Code::BUSY, None) if self.connection.is_over() => {
                Err(failures::not_leader())
            }
            (Code::AUTH, _) if self.is_local() => Err(failures::read_only()),
            (Code::READONLY, _) if self.connection.access() == Access::LeaderReadOnly => {
                Err(failures::read_only_credential())
            }
            _ => Err(failure),
        }
    }
}

/// For SQLite, a concurrent transaction is a deferred one.
fn for_sqlite(sql: &str) -> &str {
    if sql::is_begin_concurrent(sql) {
        "BEGIN"
    } else {
        sql
    }
}

fn is_journal_mode(sql: &str, statement: &Statement<'_>) -> bool {
    let pragma = || sql::statements(sql).next()?.pragma;
    statement.column_count() == 1 && pragma().is_some_and(|pragma| pragma.is("journal_mode"))
}

/// `data_version` can appear as a PRAGMA or as `pragma_data_version`. A false alarm costs little.
fn mentions_data_version(sql: &str) -> bool {
    const NAME: &[u8] = b"data_version";
    let mut parts = sql.as_bytes().windows(NAME.len());
    parts.any(|part| part.eq_ignore_ascii_case(NAME))
}
