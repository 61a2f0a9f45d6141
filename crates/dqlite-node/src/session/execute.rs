//! Runs one statement, from its parameters to the end of its commit.

use std::cell::{Cell, RefCell};
use std::sync::Arc;
use std::time::SystemTime;

use dqlite_proto::{Code, Failure, ParamsRef, Response, sql};
use dqlite_store::rusqlite::{self, Statement, StatementStatus, TransactionState};
use dqlite_store::{Access, Connection};

use super::bind::bind;
use super::failures::{self, failure};
use super::feed::Feed;
use super::functions::Functions;
use super::replay::{Observed, Replay};
use super::rows::{RowFormat, encode_rows};
use super::transaction::Transaction;
use super::upgrade::upgrade;
use super::vacuum;
use crate::channel::{Cancellation, Channel};
use crate::replica::Replica;
use crate::status::statement_totals::Call;

/// A larger buffer for rows is freed after its statement.
const KEPT_BYTES: usize = 8 << 10;

/// Where the rows of a statement go.
pub(super) enum Output<'a> {
    /// There must be none, unless the statement writes.
    None,
    Client,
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
    /// Present while a transaction is open that has not written.
    replay: RefCell<Option<Replay>>,
    /// The rows that statements have returned since the last figures.
    returned_rows: Cell<u64>,
    /// The total of changes at the last figures.
    counted_changes: Cell<u64>,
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
            replay: RefCell::default(),
            returned_rows: Cell::new(0),
            counted_changes: Cell::new(0),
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
    pub(super) fn take_figures(&self, has_failed: bool) -> Call {
        let changes = self.feed.counts().total;
        let changed_rows = changes.saturating_sub(self.counted_changes.replace(changes));
        let returned_rows = self.returned_rows.take();
        Call {
            has_failed,
            rows: if returned_rows > 0 {
                returned_rows
            } else {
                changed_rows
            },
            lock_wait: self.channel.take_lock_wait(),
        }
    }

    /// Prepares a text of one statement; `None` if it has none.
    pub(super) fn prepare(&self, sql: &str) -> Result<Option<Statement<'a>>, Failure> {
        // A PRAGMA acts when it is prepared.
        self.admit(sql)?;
        if mentions_data_version(sql) {
            self.connection.keep_data_version();
        }
        let prepare = || match self.connection.sqlite().prepare(&self.functions.mark(sql)?) {
            Err(rusqlite::Error::Empty) => Ok(None),
            prepared => prepared.map(Some).map_err(failures::of_sqlite),
        };
        let prepared = match self.guard(false, prepare).0 {
            Ok(Some(statement)) if self.is_local() && !statement.readonly() => {
                Err(failures::read_only())
            }
            prepared => prepared,
        };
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
        if prepared.is_err()
            && let Some(replay) = &mut *self.replay.borrow_mut()
        {
            replay.record(sql, ParamsRef::NONE, Observed::NotRepeatable);
        }
        // SQLite cannot tell whether a statement that it has not understood would write.
        self.finish(prepared, true)
            .inspect_err(|_| self.transaction.failed(sql, self.in_transaction()))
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
        mut output: Output<'_>,
    ) -> Result<(), Failure> {
        let (mut buffer, is_query) = (self.buffer.borrow_mut(), matches!(output, Output::Client));
        let may_write = !statement.readonly();
        if may_write && always_writes(sql) {
            self.connection.expect_write();
        }
        let mut step =
            |statement: &mut _| self.step_with_feed(statement, sql, &mut output, &mut buffer);
        let mut stepped = match self.channel.cancellation() {
            Some(why) => Err(failures::cancelled(why)),
            None if !may_write => Ok(()),
            None => failures::check_disks(self.replica),
        }
        .and_then(|()| bind(statement, params, is_query))
        .and_then(|()| step(statement));
        if stepped
            .as_ref()
            .is_err_and(|it| it.code == Code::BUSY_SNAPSHOT)
        {
            stepped = self.move_to_tip(statement).and_then(|()| step(statement));
        }
        statement.clear_bindings();
        let stepped = self.record(sql, params, stepped);
        let finished = self.finish(stepped, !statement.readonly());
        if finished.is_ok() && !buffer.is_empty() {
            // A broken connection shows at the next request.
            let _ = self.channel.send(&buffer);
        }
        buffer.clear();
        buffer.shrink_to(KEPT_BYTES);
        finished
    }

    /// Ends the open transaction, if there is one, whatever the client has asked for meanwhile.
    pub(super) fn roll_back(&self) -> Result<(), Failure> {
        if !self.in_transaction() {
            return Ok(());
        }
        self.replay.take();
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
        sql: &str,
        output: &mut Output<'_>,
        buffer: &mut Vec<u8>,
    ) -> Result<Observed, Failure> {
        let may_write = !statement.readonly();
        let vacuum = || vacuum::apply_auto_vacuum(self.connection.sqlite(), sql);
        let stepped = self.feed.run(&self.functions, sql, || {
            match self.guard(may_write, || self.step((statement, sql), output, buffer)) {
                // An upgrade cannot repeat the query, because a function may have effects.
                (Ok(Observed::Rows { .. }), true) => Ok(Observed::NotRepeatable),
                (Ok(Observed::Nothing), _) if !may_write => {
                    self.functions
                        .without_calls(vacuum)
                        .map_err(failures::of_sqlite)?;
                    Ok(Observed::Nothing)
                }
                (stepped, _) => stepped,
            }
        });
        let needs_trim = match &stepped {
            Ok(_) => may_write && !always_writes(sql),
            Err(failure) => failure.code == Code::FULL,
        };
        if needs_trim {
            self.functions
                .without_calls(|| self.connection.trim_temporary_database());
        }
        stepped
    }

    fn step(
        &self,
        (statement, sql): (&mut Statement<'_>, &str),
        output: &mut Output<'_>,
        buffer: &mut Vec<u8>,
    ) -> Result<Observed, Failure> {
        buffer.clear();
        if !statement.readonly() && vacuum::run_if_large(self.replica, self.connection, sql)? {
            // The statement itself has no rows, so an empty one gives the same reply.
            let empty = self.connection.sqlite().prepare("PRAGMA shrink_memory");
            return self.step(
                (&mut empty.map_err(failures::of_sqlite)?, ""),
                output,
                buffer,
            );
        }
        match output {
            Output::None => self.step_without_rows(statement, sql)?,
            Output::Message(message, max_bytes) => {
                let format = RowFormat {
                    max_bytes: *max_bytes,
                    ..self.format
                };
                let rows = encode_rows(statement, message, format, |_| Ok(()))?;
                self.returned_rows.update(|it| it + rows);
            }
            Output::Client => return self.step_for_client(statement, buffer),
        }
        Ok(Observed::without_digest(statement.column_count()))
    }

    fn step_without_rows(&self, statement: &mut Statement<'_>, sql: &str) -> Result<(), Failure> {
        let may_write = !statement.readonly();
        let mut rows = statement.raw_query();
        while rows.next().map_err(failures::of_sqlite)?.is_some() {
            // Programs run `PRAGMA journal_mode = WAL` without asking for its row.
            if !may_write && !self.will_commit() && sql::pragma_substitute(sql).is_none() {
                return Err(failure(
                    Code::ERROR,
                    "rows yielded when none expected for EXEC request",
                ));
            }
        }
        Ok(())
    }

    /// Sends full messages at once, unless the client must not see them before a commit.
    fn step_for_client(
        &self,
        statement: &mut Statement<'_>,
        buffer: &mut Vec<u8>,
    ) -> Result<Observed, Failure> {
        let mut digest = self.replay.borrow().as_ref().map(Replay::new_digest);
        let instructions = statement.get_status(StatementStatus::VmStep);
        let rows = encode_rows(statement, buffer, self.format, |writer| {
            writer.end_part();
            if self.will_commit() {
                return Ok(());
            }
            let sent = writer.drain(|messages| {
                if let Some(digest) = &mut digest {
                    digest.add(messages);
                }
                self.channel.send(messages)
            });
            sent.map_err(|_| failures::cancelled(Cancellation::ClientGone))
        })?;
        self.returned_rows.update(|it| it + rows);
        let Some(mut digest) = digest.filter(|_| statement.column_count() > 0) else {
            return Ok(Observed::without_digest(statement.column_count()));
        };
        digest.add(buffer);
        let instructions = statement
            .get_status(StatementStatus::VmStep)
            .wrapping_sub(instructions);
        Ok(Observed::Rows {
            digest,
            instructions: instructions.cast_unsigned(),
        })
    }

    /// Prepares the second attempt of a statement that has not seen the newest state.
    fn move_to_tip(&self, statement: &Statement<'_>) -> Result<(), Failure> {
        // `PRAGMA optimize` reads before it asks for the write lock. Now it has the lock.
        if self.will_commit() {
            return Ok(());
        }
        let replay = self.replay.borrow();
        // A query that writes may have sent rows already.
        let replay = replay.as_ref().filter(|_| !statement.readonly());
        let upgraded = replay.map_or(Err(dqlite_store::Error::BusySnapshot), |replay| {
            upgrade(self.connection, &self.functions, replay, self.format)
        });
        upgraded.map_err(|error| failures::of_store(error, self.replica))
    }

    /// Adds a statement to the replay of its transaction.
    fn record(
        &self,
        sql: &str,
        params: ParamsRef<'_>,
        stepped: Result<Observed, Failure>,
    ) -> Result<(), Failure> {
        let (observed, result) = match stepped {
            Ok(observed) => (observed, Ok(())),
            Err(failure) => (Observed::NotRepeatable, Err(failure)),
        };
        let is_locked = |it: &Failure| [Code::BUSY, Code::BUSY_SNAPSHOT].contains(&it.code);
        let mut replay = self.replay.borrow_mut();
        if !self.in_transaction() || self.has_written() {
            *replay = None;
        } else if !result.as_ref().is_err_and(is_locked) {
            replay
                .get_or_insert_with(Replay::new)
                .record(sql, params, observed);
        }
        result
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

/// Other statements that are not read-only may need no write lock, such as `DROP TABLE IF EXISTS`.
fn always_writes(sql: &str) -> bool {
    let verbs = ["insert", "begin", "update", "delete", "replace", "with"];
    let first = sql::Tokens::new(sql.as_bytes()).next();
    first.is_some_and(|first| verbs.iter().any(|verb| first.is(verb)))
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
