//! Runs a BATCH: a whole transaction that arrives as one request.

use dqlite_proto::batch::{self, StatementReply};
use dqlite_proto::encoding::WORD;
use dqlite_proto::sql::{self, StatementKind};
use dqlite_proto::{Code, Failure, ParamsRef, Response};

use super::execute::{Executor, Output};
use super::statements::Statements;

/// The rows of all statements must fit into this.
const MAX_ROW_BYTES: usize = 1 << 20;

pub(super) struct Batch<'a>(Vec<(&'a str, ParamsRef<'a>)>);

impl<'a> Batch<'a> {
    /// `None` unless the request has only single queries and statements that change rows, and at
    /// least one of the latter.
    pub(super) fn of(tuple: ParamsRef<'a>) -> Option<Self> {
        let (mut statements, mut writes) = (Vec::new(), false);
        for one in batch::statements(tuple)? {
            let mut all = sql::statements(one.sql);
            let kind = all.next().filter(|_| all.next().is_none())?.kind;
            if !kind.counts_rows() && !matches!(kind, StatementKind::Select | StatementKind::Values)
            {
                return None;
            }
            writes |= kind.counts_rows();
            statements.push((str::from_utf8(one.sql).ok()?, one.params));
        }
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
    /// transaction itself, and so learns which one it is.
    pub(super) fn run<'c>(
        &self,
        executor: &Executor<'c>,
        statements: &mut Statements<'c>,
    ) -> Result<Response, Failure> {
        let last_insert_id = executor.connection.sqlite().last_insert_rowid();
        let failure = match self.run_transaction(executor, statements) {
            Ok(replies) => return Ok(batch::reply(&replies)),
            Err(failure) => failure,
        };
        let is_final = [
            Code::NOT_LEADER,
            Code::LEADERSHIP_LOST,
            Code::BUSY,
            Code::INTERRUPT,
        ];
        let rolled_back = executor.roll_back();
        // The client has sent nothing else for this transaction.
        executor.transaction.end();
        if is_final.contains(&failure.code) {
            return Err(failure);
        }
        rolled_back?;
        executor.connection.set_last_insert_rowid(last_insert_id);
        Ok(Response::Empty)
    }

    fn run_transaction<'c>(
        &self,
        executor: &Executor<'c>,
        statements: &mut Statements<'c>,
    ) -> Result<Vec<StatementReply>, Failure> {
        let mut room = MAX_ROW_BYTES;
        let mut run = |sql: &str, params: ParamsRef<'_>| {
            let mut message = Vec::new();
            statements.with_first(executor, sql, |statement, _| {
                let has_rows = statement.0.column_count() > 0;
                let output = if has_rows {
                    Output::Message(&mut message, room)
                } else {
                    Output::None
                };
                executor.run(statement, params, output)
            })?;
            room = room.saturating_sub(message.len());
            let sqlite = executor.connection.sqlite();
            Ok(StatementReply {
                last_insert_id: sqlite.last_insert_rowid(),
                rows_affected: executor.rows_affected().cast_signed(),
                // The reply contains only the body of the message.
                rows: (!message.is_empty()).then(|| message.split_off(WORD).into()),
            })
        };
        run("BEGIN IMMEDIATE", ParamsRef::NONE)?;
        let replies = self.0.iter().map(|(sql, params)| run(sql, *params));
        let replies = replies.collect::<Result<_, Failure>>()?;
        run("COMMIT", ParamsRef::NONE)?;
        Ok(replies)
    }
}
