//! The execution of one statement: its requests, its possible effect and its result. No I/O.

use std::borrow::Cow;

use dqlite_proto::outcome::{self, Call, Effect};
use dqlite_proto::session::Progress;
use dqlite_proto::sql::{Statement, StatementKind, Tokens};
use dqlite_proto::{
    AnyRequest, Event, Outcome, ParamsRef, Request, Response, Retry, RowsFrame, ServerClass,
    Session, Ticket,
};

use crate::circuit_breaker::Fingerprint;
use crate::consistency::Consistency;
use crate::error::{Error, ErrorKind, Loss, Result};
use crate::statement::params::Params;
use crate::statement::parse::only_statement;
use crate::statement::prepared_cache::{Advice, Cache};
use crate::transaction_state::TransactionState;
use crate::transport::exchange::{Exchange, unexpected};
use crate::types::from_row::FromRow;
use crate::types::row::{Pages, Row};

/// The result of a statement.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ExecResult {
    /// The row id of the last inserted row; `None` if the statement inserted no row.
    ///
    /// After `ON CONFLICT .. DO UPDATE` it is `None`, too, if the server cannot tell an insertion
    /// from an update. Use `RETURNING` in such statements.
    pub last_insert_id: Option<i64>,
    /// The number of inserted, changed or deleted rows; 0 for other statements.
    pub rows_affected: u64,
}

/// The result of a statement and its rows.
#[derive(Debug, Default)]
pub(crate) struct StatementResult {
    pub(crate) done: ExecResult,
    /// The last row id of the connection, whichever statement set it.
    pub(crate) last_row_id: Option<i64>,
    pub(crate) rows: Vec<Row>,
}

impl StatementResult {
    /// The first row.
    pub(crate) fn first_row(self) -> Option<Row> {
        self.rows.into_iter().next()
    }

    /// The first row, or an error of kind `NoRows`.
    pub(crate) fn only_row(self) -> Result<Row> {
        only_row(self.first_row())
    }
}

/// A statement that is ready to be sent.
#[derive(Clone, Debug)]
pub(crate) struct Plan<'s> {
    sql: Cow<'s, str>,
    params: dqlite_proto::Params,
    route: Route,
    kind: StatementKind,
    call: Call,
    rolls_back: bool,
    /// True for `ON CONFLICT .. DO UPDATE`, which may update a row instead of inserting one.
    is_upsert: bool,
    is_cacheable: bool,
    /// `Linearizable` if a barrier precedes the first request.
    consistency: Consistency,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Route {
    /// `EXEC_SQL`.
    Exec,
    /// `QUERY_SQL`.
    Query,
    /// PREPARE, then EXEC or QUERY.
    Prepare { rows: bool, keep: bool },
    /// EXEC or QUERY of a prepared statement.
    Run { rows: bool, id: u32 },
    /// Several statements in one request.
    Batch,
}

impl<'s> Plan<'s> {
    /// Chooses the requests for a statement. Returns an error if it must not be sent.
    pub(crate) fn new(
        text: &'s str,
        params: impl Params,
        state: TransactionState,
        class: Option<ServerClass>,
    ) -> Result<Self> {
        state.check()?;
        let statement = only_statement(text)?;
        check_server_support(&statement, state, class.unwrap_or_default())?;
        let mut values = dqlite_proto::Params::new();
        params.write(&statement.parameters, &mut values)?;
        let optimizes = statement
            .pragma
            .is_some_and(|p| p.is("optimize") && !p.has_value);
        let route = match statement.returns_rows() {
            _ if optimizes => Route::Exec,
            // PREPARE reports the true reason of a failure, which matters for writes.
            true if statement.returning => Route::Prepare {
                rows: true,
                keep: false,
            },
            true => Route::Query,
            false => Route::Exec,
        };
        // The plain form blocks servers if it has work to do.
        let sql = if optimizes {
            "PRAGMA optimize=0x10002"
        } else {
            text
        };
        Ok(Self {
            sql: Cow::Borrowed(sql),
            params: values,
            route,
            kind: statement.kind,
            call: Call {
                // RELEASE of the outermost savepoint commits. Only transactions of this crate are
                // known here, so a savepoint without one counts as the outermost.
                effect: statement.effect(state != TransactionState::None),
                in_transaction: state == TransactionState::Open,
                one_query: route == Route::Query,
            },
            rolls_back: statement.or_rollback,
            is_upsert: statement.kind == StatementKind::Insert && is_upsert(text),
            is_cacheable: (statement.kind == StatementKind::Select || statement.kind.counts_rows())
                && statement.has_fixed_columns(),
            consistency: Consistency::Leader,
        })
    }

    /// Sends the statements of a transaction as one request; see [`dqlite_proto::batch`]. The
    /// outcome is that of a single write.
    pub(crate) const fn batch(text: String, statements: dqlite_proto::Params) -> Self {
        Self {
            sql: Cow::Owned(text),
            params: statements,
            route: Route::Batch,
            kind: StatementKind::Other,
            call: Call {
                effect: Effect::Write,
                in_transaction: false,
                one_query: false,
            },
            rolls_back: false,
            is_upsert: false,
            is_cacheable: false,
            consistency: Consistency::Leader,
        }
    }

    /// Uses a prepared statement if the text is used repeatedly.
    pub(crate) fn with(mut self, cache: &mut Cache) -> Self {
        if !self.is_cacheable {
            return self;
        }
        let rows = self.route != Route::Exec;
        self.route = match cache.advise(&self.sql) {
            Advice::Text => self.route,
            Advice::Prepare => Route::Prepare { rows, keep: true },
            Advice::Run(id) => Route::Run { rows, id },
        };
        self.call.one_query &= self.route == Route::Query;
        self
    }

    /// Sends a barrier in front of the first request. A PREPARE needs it, too: it reads the schema.
    pub(crate) const fn add_barrier(&mut self) {
        self.consistency = Consistency::Linearizable;
    }

    /// Copies the SQL text.
    pub(crate) fn into_owned(self) -> Plan<'static> {
        Plan {
            sql: Cow::Owned(self.sql.into_owned()),
            ..self
        }
    }

    /// The possible effect of the statement.
    pub(crate) const fn effect(&self) -> Effect {
        self.call.effect
    }

    /// The key for the circuit breaker; `None` for statements that cannot crash a server.
    pub(crate) fn fingerprint(&self) -> Option<Fingerprint> {
        let harmless = self.kind.controls_transaction();
        (!harmless).then(|| Fingerprint::of(&self.sql, self.params.len()))
    }

    /// Returns true if a conflict rolls the transaction back.
    pub(crate) const fn rolls_back(&self) -> bool {
        self.rolls_back
    }

    /// Returns true if the statement may update a row instead of inserting one.
    pub(crate) const fn is_upsert(&self) -> bool {
        self.is_upsert
    }

    /// The SQL text.
    pub(crate) fn sql(&self) -> &str {
        &self.sql
    }

    /// Returns true if it needs a fence at the consistency level `linearizable`.
    pub(crate) fn needs_fence(&self) -> bool {
        dqlite_proto::fence::is_needed(self.kind, self.effect(), &self.sql)
    }

    /// Returns true if the SQL of the caller begins a transaction or savepoint.
    pub(crate) const fn begins(&self) -> bool {
        matches!(self.kind, StatementKind::Begin | StatementKind::Savepoint)
    }

    /// Rejects SQL that would begin or end a transaction behind an open
    /// [`Transaction`](crate::Transaction).
    pub(crate) fn check_control(&self, state: TransactionState) -> Result<()> {
        let controls = matches!(
            self.kind,
            StatementKind::Begin | StatementKind::Commit | StatementKind::Rollback
        );
        if controls
            && matches!(
                state,
                TransactionState::Open
                    | TransactionState::MaybeRolledBack
                    | TransactionState::MaybeWroteOutside
            )
        {
            let text = "end this transaction with commit() or rollback(), not with SQL";
            return Err(Error::usage(text));
        }
        Ok(())
    }

    /// The error if the connection was already lost.
    pub(crate) fn not_sent(&self, error: Error) -> Error {
        error.after_loss(Progress::Unsent, self.call)
    }

    /// Queues the first request.
    pub(crate) fn start(
        self,
        session: &mut Session,
        address: &str,
    ) -> Result<RunningStatement<'s>> {
        let (sql, params) = (&*self.sql, self.params.as_ref());
        let request = match self.route {
            Route::Exec => AnyRequest::ExecSql { sql, params },
            Route::Query => AnyRequest::QuerySql { sql, params },
            Route::Prepare { .. } => AnyRequest::Prepare { sql },
            Route::Run { rows, id } => run(rows, id, params).to_any(),
            Route::Batch => AnyRequest::Batch { statements: params },
        };
        let ticket = match self.consistency {
            Consistency::Linearizable => session.queue_linearizable(&request),
            _ => session.queue_any(&request),
        }?;
        Ok(RunningStatement {
            preparing: matches!(self.route, Route::Prepare { .. }),
            prepared: None,
            kept: None,
            plan: self,
            ticket,
            address: address.to_owned(),
            last_row_id: None,
            rows: Pages::default(),
        })
    }
}

/// Returns true if the statement may update a row instead of inserting one.
pub(crate) fn is_upsert(text: &str) -> bool {
    let mut after_do = false;
    Tokens::new(text.as_bytes()).any(|token| {
        let found = after_do && token.is("UPDATE");
        after_do = token.is("DO");
        found
    })
}

const fn run(rows: bool, statement: u32, params: ParamsRef<'_>) -> Request<'_> {
    if rows {
        Request::Query { statement, params }
    } else {
        Request::Exec { statement, params }
    }
}

/// Converts rows to values of a type.
pub(crate) fn typed<T: FromRow>(rows: &[Row]) -> Result<Vec<T>> {
    rows.iter().map(T::from_row).collect()
}

/// Returns the row, or an error of kind `NoRows`.
pub(crate) fn only_row(row: Option<Row>) -> Result<Row> {
    row.ok_or_else(|| {
        let text = "the statement returned no row";
        Error::new(ErrorKind::NoRows, text).with_outcome(Outcome::Refused, Retry::No)
    })
}

/// Rejects statements that would damage a server of this class.
pub(crate) fn check_server_support(
    statement: &Statement<'_>,
    state: TransactionState,
    class: ServerClass,
) -> Result<()> {
    let early = matches!(class, ServerClass::A | ServerClass::B);
    if statement.returning && !class.has_returning() && !(early && state != TransactionState::None)
    {
        return Err(Error::usage(
            "RETURNING would damage this server, which is older than 1.18.2; \
             a column of that name must be quoted",
        ));
    }
    let pragma = |name| statement.pragma.is_some_and(|p| p.is(name) && p.has_value);
    let checkpoint = statement.pragma.is_some_and(|p| p.is("wal_checkpoint"));
    if early && (statement.kind == StatementKind::Attach || pragma("journal_mode") || checkpoint) {
        return Err(Error::usage(
            "this statement would damage this server, which is older than 1.15",
        ));
    }
    Ok(())
}

/// A statement that was queued or sent.
#[derive(Debug)]
pub(crate) struct RunningStatement<'s> {
    plan: Plan<'s>,
    preparing: bool,
    /// A prepared statement that must be finalized.
    prepared: Option<u32>,
    /// A prepared statement that stays in the cache.
    kept: Option<u32>,
    ticket: Ticket,
    address: String,
    last_row_id: Option<i64>,
    rows: Pages,
}

/// The progress after an event.
enum StatementStep {
    /// More events follow. Rows may have arrived.
    More,
    /// The statement has ended.
    End(ExecResult),
}

impl<'s> RunningStatement<'s> {
    /// The id and text of a statement for the cache, after its end.
    pub(crate) fn kept(&self) -> Option<(u32, &str)> {
        Some((self.kept?, &self.plan.sql))
    }

    /// Returns the rows as they arrive.
    pub(crate) const fn stream(self) -> StreamingStatement<'s> {
        StreamingStatement(self)
    }

    fn step(&mut self, session: &mut Session, event: Event) -> Result<StatementStep> {
        match event {
            Event::Reply {
                response:
                    Response::Result {
                        last_insert_id,
                        rows_affected,
                    },
                ..
            } => {
                self.last_row_id = Some(last_insert_id);
                Ok(StatementStep::End(self.done(last_insert_id, rows_affected)))
            }
            Event::Reply {
                response: Response::Stmt { id, .. },
                ..
            } if self.preparing => self.run(session, id).map(|()| StatementStep::More),
            Event::Reply {
                response: Response::Empty,
                ..
            } if self.plan.route == Route::Batch => Ok(StatementStep::End(ExecResult::default())),
            Event::Reply { .. } => Err(unexpected(&self.address)),
            Event::Rows { frame, done, .. } => {
                self.rows(&frame)?;
                if !done {
                    return Ok(StatementStep::More);
                }
                self.forget(session);
                let counts = self.plan.kind.counts_rows();
                Ok(StatementStep::End(ExecResult {
                    last_insert_id: None,
                    rows_affected: if counts { self.rows.seen() } else { 0 },
                }))
            }
            Event::Failed { failure, .. } => {
                self.forget(session);
                let verdict = outcome::of_failure(&failure, self.call());
                Err(Error::rejected(
                    &self.address,
                    failure,
                    verdict,
                    self.call(),
                ))
            }
        }
    }

    /// Executes the prepared statement and finalizes it right afterwards.
    fn run(&mut self, session: &mut Session, statement: u32) -> Result<()> {
        let Route::Prepare { rows, keep } = self.plan.route else {
            return Err(unexpected(&self.address));
        };
        if keep {
            self.kept = Some(statement);
        } else {
            self.prepared = Some(statement);
        }
        let queued = session.queue(&run(rows, statement, self.plan.params.as_ref()));
        self.forget(session);
        self.ticket = queued?;
        self.preparing = false;
        Ok(())
    }

    /// Queues the FINALIZE. If the send window is full, this happens after the statement has ended.
    fn forget(&mut self, session: &mut Session) {
        if let Some(statement) = self.prepared
            && let Ok(finalize) = session.queue(&Request::Finalize { statement })
        {
            session.abandon(finalize);
            self.prepared = None;
        }
    }

    fn rows(&mut self, frame: &RowsFrame) -> Result<()> {
        self.rows.read(frame).map_err(|error| {
            let kind = dqlite_proto::ResponseKind::ROWS;
            let error = dqlite_proto::ProtocolError::Malformed { kind, error };
            Error::lost(&self.address, Loss::Protocol(error))
        })
    }

    /// The server reports the last values of the connection, even if this statement did not set
    /// them.
    fn done(&self, last_insert_id: i64, rows_affected: u64) -> ExecResult {
        let kind = self.plan.kind;
        let inserted = kind.sets_last_insert_id() && rows_affected > 0;
        ExecResult {
            last_insert_id: inserted.then_some(last_insert_id),
            rows_affected: if kind.counts_rows() { rows_affected } else { 0 },
        }
    }

    const fn ticket(&self) -> Ticket {
        self.ticket
    }

    const fn call(&self) -> Call {
        if self.preparing {
            return Call {
                effect: Effect::Read,
                ..self.plan.call
            };
        }
        self.plan.call
    }
}

impl Exchange for RunningStatement<'_> {
    type Output = StatementResult;

    fn event(&mut self, session: &mut Session, event: Event) -> Result<Option<StatementResult>> {
        Ok(match self.step(session, event)? {
            StatementStep::More => None,
            StatementStep::End(done) => Some(StatementResult {
                done,
                last_row_id: self.last_row_id,
                rows: self.rows.take(),
            }),
        })
    }

    fn ticket(&self) -> Option<Ticket> {
        Some(self.ticket())
    }

    fn call(&self) -> Call {
        self.call()
    }

    fn stop(&mut self) -> bool {
        !self.preparing
    }
}

/// A statement whose rows are returned as they arrive. Reads only as much as necessary.
#[derive(Debug)]
pub(crate) struct StreamingStatement<'s>(RunningStatement<'s>);

impl<'s> StreamingStatement<'s> {
    /// The statement.
    pub(crate) const fn running(&self) -> &RunningStatement<'s> {
        &self.0
    }
}

/// Some rows of a statement, and its result after the last ones.
#[derive(Debug)]
pub(crate) struct Chunk {
    pub(crate) rows: Vec<Row>,
    pub(crate) end: Option<ExecResult>,
}

impl Exchange for StreamingStatement<'_> {
    type Output = Chunk;

    fn event(&mut self, session: &mut Session, event: Event) -> Result<Option<Chunk>> {
        let end = match self.0.step(session, event)? {
            StatementStep::More => None,
            StatementStep::End(done) => Some(done),
        };
        let rows = self.0.rows.take();
        let something = end.is_some() || !rows.is_empty();
        Ok(something.then_some(Chunk { rows, end }))
    }

    fn ticket(&self) -> Option<Ticket> {
        Some(self.0.ticket())
    }

    fn call(&self) -> Call {
        self.0.call()
    }

    fn stop(&mut self) -> bool {
        self.0.stop()
    }
}

#[cfg(test)]
mod tests;
