//! Runs a BATCH: a whole transaction that arrives as one request.

use dqlite_proto::batch::{self, StatementReply};
use dqlite_proto::encoding::WORD;
use dqlite_proto::sql::{self, StatementKind};
use dqlite_proto::{Code, Failure, ParamsRef, Response};

use super::execute::{Executor, ExpectedReply, Output};
use super::statements::Statements;

/// The rows of all statements must fit into this.
const MAX_ROW_BYTES: usize = 1 << 20;

pub(super) struct Batch<'a>(Vec<(&'a str, ParamsRef<'a>)>);

impl<'a> Batch<'a> {
    /// `None` unless the request has only single queries and statements that change rows, and at
    /// least one of the latter.
    pub(super) fn of(tuple: ParamsRef<'a>) -> Option<Self> {
        use StatementKind::{Select, Values};

        let mut statements = Vec::new();
        let mut writes = false;
        for one in batch::statements(tuple)? {
            let mut all = sql::statements(one.sql);
            let (Some(first), None) = (all.next(), all.next()) else {
                return None;
            };

            // A COMMIT among the statements, for example, would end the transaction half-way.
            if first.kind.counts_rows() {
                writes = true;
            } else if !matches!(first.kind, Select | Values) {
                return None;
            }

            let text = str::from_utf8(one.sql).ok()?;
            statements.push((text, one.params));
        }

        // Queries alone need no write lock, and a batch would take it.
        writes.then_some(Self(statements))
    }

    pub(super) fn text(&self) -> String {
        self.0
            .iter()
            .map(|(sql, _)| *sql)
            .collect::<Vec<_>>()
            .join("; ")
    }

    /// Commits all statements or none. If one fails, the reply is empty: the client then runs the
    /// transaction itself, and so learns which one it is. A lost leadership, a busy lock, an
    /// interrupt and a failed rollback are errors instead.
    pub(super) fn run<'c>(
        &self,
        executor: &Executor<'c>,
        statements: &mut Statements<'c>,
    ) -> Result<Response, Failure> {
        let last_insert_id = executor.connection.sqlite().last_insert_rowid();
        let mut rolled_back = Ok(());
        let ran = executor.in_one_turn(|| {
            let ran = self.run_transaction(executor, statements);
            ran.inspect_err(|_| rolled_back = executor.abandon_transaction())
        });
        let failure = match ran {
            Ok(reply) => return Ok(reply),
            Err(failure) => failure,
        };

        // A second attempt would wait as long again, or could repeat a commit.
        let is_final = [
            Code::NOT_LEADER,
            Code::LEADERSHIP_LOST,
            Code::BUSY,
            Code::INTERRUPT,
        ];
        if is_final.contains(&failure.code) {
            return Err(failure);
        }
        rolled_back?;

        // The client's own run must not see the ids of rows that were rolled back.
        executor.connection.set_last_insert_rowid(last_insert_id);
        Ok(Response::Empty)
    }

    fn run_transaction<'c>(
        &self,
        executor: &Executor<'c>,
        statements: &mut Statements<'c>,
    ) -> Result<Response, Failure> {
        let mut room = MAX_ROW_BYTES;
        let mut run = |sql, params| run_statement(executor, statements, sql, params, &mut room);

        run("BEGIN IMMEDIATE", ParamsRef::NONE)?;
        let mut replies = Vec::with_capacity(self.0.len());
        for (sql, params) in &self.0 {
            replies.push(run(sql, *params)?);
        }

        let reply = batch::reply(&replies);
        executor.expect_reply(|| {
            let mut message = Vec::new();
            reply.encode(&mut message);
            ExpectedReply::Message(message)
        });
        run("COMMIT", ParamsRef::NONE)?;
        Ok(reply)
    }
}

/// Runs one statement of a batch. Its rows may take `room` bytes, and reduce that number.
fn run_statement<'c>(
    executor: &Executor<'c>,
    statements: &mut Statements<'c>,
    sql: &str,
    params: ParamsRef<'_>,
    room: &mut usize,
) -> Result<StatementReply, Failure> {
    let mut message = Vec::new();
    statements.with_first(executor, sql, |prepared, _| {
        let output = if prepared.statement.column_count() > 0 {
            Output::Message(&mut message, *room)
        } else {
            Output::None
        };
        executor.run(prepared, params, output)
    })?;
    *room = room.saturating_sub(message.len());

    // The reply contains only the body of the message.
    let rows = if message.is_empty() {
        None
    } else {
        Some(message.split_off(WORD).into())
    };
    let (last_insert_id, rows_affected) = executor.result_numbers();
    Ok(StatementReply {
        last_insert_id,
        rows_affected: rows_affected.cast_signed(),
        rows,
    })
}
