//! A statement from its first request to its last reply.

use dqlite_proto::outcome::{self, Effect, RequestContext};
use dqlite_proto::session::Doubt;
use dqlite_proto::{Event, Request, Response, RowsFrame, Session, Ticket};

use super::plan::{Plan, Route};
use super::{ExecResult, StatementResult};
use crate::consistency::Consistency;
use crate::error::{Error, Loss, Result};
use crate::statement::parse::Form;
use crate::statement::prepared_cache::finalize;
use crate::transport::exchange::{Exchange, unexpected};
use crate::types::row::{Pages, Row};

impl<'s> Plan<'s> {
    /// Queues the first request.
    pub(crate) fn start(
        self,
        session: &mut Session,
        address: &str,
    ) -> Result<RunningStatement<'s>> {
        // Without the PREPARE, the statement only stays out of the cache.
        let mut for_cache = None;
        if self.route == Route::TextAndPrepare {
            for_cache = session.queue(&Request::Prepare { sql: self.sql() }).ok();
        }

        let request = match self.route {
            Route::Text | Route::TextAndPrepare => self.statement.request(None, &self.params),
            Route::Prepare { .. } => Request::Prepare { sql: self.sql() },
            Route::Run(id) => self.statement.request(Some(id), &self.params),
        };
        let ticket = match self.consistency {
            Consistency::Linearizable => session.queue_linearizable(&request),
            _ => session.queue(&request),
        }?;

        let preparing = matches!(self.route, Route::Prepare { .. });
        Ok(RunningStatement {
            preparing,
            for_cache,
            ..self.running(ticket, address)
        })
    }

    /// Asks for the outcome of this statement on an earlier session. The answer is its reply.
    pub(crate) fn ask(
        self,
        session: &mut Session,
        address: &str,
        doubt: &Doubt,
    ) -> Result<RunningStatement<'s>> {
        let ticket = session.queue_question(doubt)?;
        Ok(self.running(ticket, address))
    }

    fn running(self, ticket: Ticket, address: &str) -> RunningStatement<'s> {
        RunningStatement {
            preparing: false,
            for_cache: None,
            prepared: None,
            kept: None,
            plan: self,
            ticket,
            address: address.to_owned(),
            last_row_id: None,
            rows: Pages::default(),
        }
    }
}

/// A statement that was queued or sent.
#[derive(Debug)]
pub(crate) struct RunningStatement<'s> {
    plan: Plan<'s>,
    preparing: bool,
    /// The PREPARE in front of a text.
    for_cache: Option<Ticket>,
    /// A prepared statement that must be finalized.
    prepared: Option<u32>,
    /// A prepared statement that stays in the cache.
    kept: Option<u32>,
    ticket: Ticket,
    address: String,
    last_row_id: Option<i64>,
    rows: Pages,
}

impl<'s> RunningStatement<'s> {
    pub(crate) const fn plan(&self) -> &Plan<'s> {
        &self.plan
    }

    /// The id and text of a statement for the cache, after its end.
    pub(crate) fn kept(&self) -> Option<(u32, &str)> {
        Some((self.kept?, self.plan.sql()))
    }

    /// Returns the rows as they arrive.
    pub(crate) const fn stream(self) -> StreamingStatement<'s> {
        StreamingStatement(self)
    }

    /// Handles an event, which may add rows. Returns the result if the statement has ended.
    fn step(&mut self, session: &mut Session, event: Event) -> Result<Option<ExecResult>> {
        // The statement itself reports what is wrong with its text.
        if self.for_cache == Some(event.ticket()) {
            if let Event::Reply {
                response: Response::Stmt { id, .. },
                ..
            } = event
            {
                self.kept = Some(id);
            }
            return Ok(None);
        }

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
                Ok(Some(self.done(last_insert_id, rows_affected)))
            }
            Event::Reply {
                response: Response::Stmt { id, .. },
                ..
            } if self.preparing => self.run(session, id).map(|()| None),
            Event::Reply {
                response: Response::Empty,
                ..
            } if matches!(self.plan.statement.form, Form::Batch) => Ok(Some(ExecResult::default())),
            Event::Reply { .. } => Err(unexpected(&self.address)),
            Event::Rows { frame, done, .. } => {
                self.rows(&frame)?;
                if !done {
                    return Ok(None);
                }
                self.forget(session);
                let counts = self.plan.statement.kind.counts_rows();
                Ok(Some(ExecResult {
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
        let Route::Prepare { keep } = self.plan.route else {
            return Err(unexpected(&self.address));
        };
        if keep {
            self.kept = Some(statement);
        } else {
            self.prepared = Some(statement);
        }
        let plan = &self.plan;
        let queued = session.queue(&plan.statement.request(Some(statement), &plan.params));
        self.forget(session);
        self.ticket = queued?;
        self.preparing = false;
        Ok(())
    }

    /// Queues the FINALIZE. If the send window is full, this happens after the statement has ended.
    fn forget(&mut self, session: &mut Session) {
        self.prepared.take_if(|id| finalize(session, *id));
    }

    fn rows(&mut self, frame: &RowsFrame) -> Result<()> {
        self.rows.read(frame).map_err(|error| {
            let kind = dqlite_proto::ResponseKind::ROWS;
            let error = dqlite_proto::ProtocolError::Malformed { kind, error };
            Error::lost(&self.address, Loss::Protocol(error))
        })
    }

    fn done(&self, last_insert_id: i64, rows_affected: u64) -> ExecResult {
        let (rows, last_insert_id) = self
            .plan
            .statement
            .kind
            .own_numbers(rows_affected, last_insert_id);
        ExecResult {
            last_insert_id,
            rows_affected: rows.unwrap_or_default(),
        }
    }
}

impl Exchange for RunningStatement<'_> {
    type Output = StatementResult;

    fn event(&mut self, session: &mut Session, event: Event) -> Result<Option<StatementResult>> {
        Ok(self.step(session, event)?.map(|done| StatementResult {
            done,
            last_row_id: self.last_row_id,
            rows: self.rows.take(),
        }))
    }

    fn ticket(&self) -> Option<Ticket> {
        Some(self.ticket)
    }

    fn call(&self) -> RequestContext {
        let mut call = self.plan.call;
        if self.preparing {
            call.effect = Effect::Read;
        }
        call
    }

    fn stop(&mut self) -> bool {
        !self.preparing
    }
}

/// A statement whose rows are returned as they arrive. Reads only as much as necessary.
#[derive(Debug)]
pub(crate) struct StreamingStatement<'s>(RunningStatement<'s>);

impl<'s> StreamingStatement<'s> {
    /// Returns true if any row has arrived.
    pub(crate) fn has_rows(&self) -> bool {
        self.0.rows.seen() > 0
    }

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
        let end = self.0.step(session, event)?;
        let rows = self.0.rows.take();
        let something = end.is_some() || !rows.is_empty();
        Ok(something.then_some(Chunk { rows, end }))
    }

    fn ticket(&self) -> Option<Ticket> {
        self.0.ticket()
    }

    fn call(&self) -> RequestContext {
        self.0.call()
    }

    fn stop(&mut self) -> bool {
        self.0.stop()
    }
}
