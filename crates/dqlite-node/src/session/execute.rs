//! Runs one statement, from its parameters to the end of its commit.

use std::cell::RefCell;

use dqlite_proto::{Code, Failure, ParamsRef, Response, ValueRef, sql};
use dqlite_store::rusqlite::{self, Statement, types};
use dqlite_store::{Access, Connection};

use super::failures::{self, bad_parameters, failure};
use super::rows::RowsWriter;
use crate::channel::{Cancellation, Channel};
use crate::replica::Replica;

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
    is_read_only: bool,
    max_reply_bytes: usize,
    buffer: RefCell<Vec<u8>>,
}

impl<'a> Executor<'a> {
    pub(super) fn new(
        (replica, channel, connection): (&'a Replica, &'a Channel, &'a Connection),
        access: Access,
        max_reply_bytes: usize,
    ) -> Self {
        let is_read_only = matches!(access, Access::ReadOnly);
        Self {
            replica,
            channel,
            connection,
            is_read_only,
            max_reply_bytes,
            buffer: RefCell::default(),
        }
    }

    pub(super) fn in_transaction(&self) -> bool {
        !self.connection.sqlite().is_autocommit()
    }

    /// The reply to a statement without rows.
    pub(super) fn result(&self) -> Response {
        let sqlite = self.connection.sqlite();
        Response::Result {
            last_insert_id: sqlite.last_insert_rowid(),
            rows_affected: sqlite.changes(),
        }
    }

    /// Prepares a text of one statement; `None` if it has none.
    pub(super) fn prepare(&self, sql: &str) -> Result<Option<Statement<'a>>, Failure> {
        let prepared = match self.connection.sqlite().prepare(sql) {
            Ok(statement) if self.is_read_only && !statement.readonly() => {
                Err(failures::read_only())
            }
            // SQLite names the answer of the store's file system after its value.
            Ok(statement) if is_journal_mode(sql, &statement) => {
                return self.prepare("SELECT 'wal' AS journal_mode");
            }
            Ok(statement) => Ok(Some(statement)),
            Err(rusqlite::Error::Empty) => Ok(None),
            Err(error) => Err(failures::of_sqlite(error)),
        };
        // SQLite cannot tell whether a statement that it has not understood would write.
        self.finish(prepared, true)
    }

    /// Runs a statement. If this returns an error other than a lost leadership, the statement has
    /// committed nothing.
    pub(super) fn run(
        &self,
        statement: &mut Statement<'_>,
        params: ParamsRef<'_>,
        mut output: Output<'_>,
    ) -> Result<(), Failure> {
        let mut buffer = self.buffer.borrow_mut();
        let mut stepped = match self.channel.cancellation() {
            Some(why) => Err(failures::cancelled(why)),
            None if statement.readonly() => Ok(()),
            None => failures::check_disks(self.replica),
        }
        .and_then(|()| bind(statement, params, &output))
        .and_then(|()| self.step(statement, &mut output, &mut buffer));
        // `PRAGMA optimize` reads before it asks for the write lock. Now it has the lock.
        if stepped
            .as_ref()
            .is_err_and(|it| it.code == Code::BUSY_SNAPSHOT)
            && self.will_commit()
        {
            buffer.clear();
            stepped = self.step(statement, &mut output, &mut buffer);
        }
        statement.clear_bindings();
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
        // It is too short for an interrupt.
        let rolled_back = self.connection.sqlite().execute_batch("ROLLBACK");
        let finished = self.connection.finish_statement(rolled_back.is_ok());
        finished.map_err(|error| failures::of_store(error, self.replica))?;
        rolled_back.map_err(failures::of_sqlite)
    }

    fn step(
        &self,
        statement: &mut Statement<'_>,
        output: &mut Output<'_>,
        buffer: &mut Vec<u8>,
    ) -> Result<(), Failure> {
        match output {
            Output::None => self.step_without_rows(statement),
            Output::Client => self.step_with_rows(statement, buffer, None),
            Output::Message(message, most) => self.step_with_rows(statement, message, Some(*most)),
        }
    }

    fn step_without_rows(&self, statement: &mut Statement<'_>) -> Result<(), Failure> {
        let may_write = !statement.readonly();
        let mut rows = statement.raw_query();
        while rows.next().map_err(failures::of_sqlite)?.is_some() {
            if !may_write && !self.will_commit() {
                return Err(failure(
                    Code::ERROR,
                    "rows yielded when none expected for EXEC request",
                ));
            }
        }
        Ok(())
    }

    /// Encodes the rows. Full messages are sent at once, unless `one_message` is their limit, or
    /// the client must not see them before a commit.
    fn step_with_rows(
        &self,
        statement: &mut Statement<'_>,
        buffer: &mut Vec<u8>,
        one_message: Option<usize>,
    ) -> Result<(), Failure> {
        let mut writer = RowsWriter::new(buffer, one_message.unwrap_or(self.max_reply_bytes));
        let mut rows = statement.raw_query();
        while let Some(row) = rows.next().map_err(failures::of_sqlite)? {
            if one_message.is_none() && writer.is_message_full() {
                writer.end_part();
                if !self.will_commit() {
                    let sent = writer.drain(|messages| self.channel.send(messages));
                    sent.map_err(|_| failures::cancelled(Cancellation::ClientGone))?;
                }
            }
            writer.push(row)?;
        }
        drop(rows);
        writer.end(statement);
        Ok(())
    }

    /// Returns true if the running statement writes, and is a transaction of its own.
    fn will_commit(&self) -> bool {
        self.connection.is_writing() && !self.in_transaction()
    }

    /// Ends a statement in the store, and explains its failure.
    fn finish<T>(&self, result: Result<T, Failure>, may_write: bool) -> Result<T, Failure> {
        let finished = self.connection.finish_statement(result.is_ok());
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
            (Code::AUTH, _) if self.is_read_only => Err(failures::read_only()),
            _ => Err(failure),
        }
    }
}

fn is_journal_mode(sql: &str, statement: &Statement<'_>) -> bool {
    let pragma = || sql::statements(sql).next()?.pragma;
    statement.column_count() == 1 && pragma().is_some_and(|pragma| pragma.is("journal_mode"))
}

/// Missing values stay NULL. Surplus values are ignored, except by a query.
fn bind(
    statement: &mut Statement<'_>,
    params: ParamsRef<'_>,
    output: &Output<'_>,
) -> Result<(), Failure> {
    let count = statement.parameter_count();
    if params.len() > count && matches!(output, Output::Client) {
        return Err(bad_parameters());
    }
    for (number, value) in (1..=count).zip(params.values()) {
        let value = match value {
            ValueRef::Null => types::ValueRef::Null,
            ValueRef::Integer(value) => types::ValueRef::Integer(value),
            ValueRef::Boolean(value) => types::ValueRef::Integer((value != 0).into()),
            ValueRef::Float(value) => types::ValueRef::Real(value),
            ValueRef::Text(text) | ValueRef::Iso8601(text) => types::ValueRef::Text(text),
            ValueRef::Blob(blob) => types::ValueRef::Blob(blob),
            ValueRef::UnixTime(_) => return Err(bad_parameters()),
        };
        let bound = statement.raw_bind_parameter(number, value);
        bound.map_err(|_| bad_parameters())?;
    }
    Ok(())
}
