//! A statement from its first request to its last reply.

use dqlite_proto::outcome::{self, Call, Effect};
use dqlite_proto::{AnyRequest, Event, ParamsRef, Request, Response, RowsFrame, Session, Ticket};

use super::plan::{Plan, Route};
use super::{ExecResult, StatementResult};
use crate::consistency::Consistency;
use crate::error::{Error, Loss, Result};
use crate::transport::exchange::{Exchange, unexpected};
use crate::types::row::{Pages, Row};

impl<'s> Plan<'s> {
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

const fn run(rows: bool, statement: u32, params: ParamsRef<'_>) -> Request<'_> {
    if rows {
        Request::Query { statement, params }
    } else {
        Request::Exec { statement, params }
    }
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

    fn done(&self, last_insert_id: i64, rows_affected: u64) -> ExecResult {
        let (rows, last_insert_id) = self.plan.kind.own_numbers(rows_affected, last_insert_id);
        ExecResult {
            last_insert_id,
            rows_affected: rows.unwrap_or_default(),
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
