//! A statement from its request to its last reply. Both drivers take these steps.

use std::sync::Arc;

use dqlite_proto::outcome::{FailureKind, SessionAfter};
use dqlite_proto::{Event, Progress, Response, RowsFrame, Session, Ticket, Violation};
use pyo3::prelude::*;

use super::Connection;
use super::prepared::Prepared;
use crate::errors::Loss;
use crate::session::executemany::ExecuteMany;
use crate::session::pending_statement::{Payload, PendingStatement};
use crate::statement::Statement;
use crate::values::result_shape::ResultShape;

/// The state of a statement after an event.
pub(crate) enum Step {
    /// More rows follow.
    MoreRows,
    /// The last rows have arrived.
    LastRows,
    /// The statement has succeeded without rows.
    Reply(Response),
    /// The statement has failed. After [`SessionAfter::Lost`] the socket must be closed.
    Failed(PyErr, SessionAfter),
    /// The socket must be closed, and the statement fails for that reason.
    Broken(Loss),
}

impl PendingStatement {
    /// Queues the statement, after a barrier if one is wanted. After an error nothing was queued.
    pub(crate) fn queue(
        &mut self,
        session: &mut Session,
        prepared: &mut Prepared,
        payload: &Payload,
        barrier: bool,
    ) -> Result<Ticket, Violation> {
        let params = match payload {
            Payload::Params(params) => params,
            Payload::Question(doubt) => {
                self.is_question = true;
                return session.queue_question(doubt);
            }
        };

        let id = prepared.choose(&self.statement, session);
        self.by_id = id.is_some();
        let request = self.statement.request(id, params);
        if barrier {
            session.queue_linearizable(&request)
        } else {
            session.queue(&request)
        }
    }
}

impl Connection {
    /// Handles an event of a statement. `ending` is the reason why the server was asked to end the
    /// statement, if it was asked.
    pub(crate) fn step(
        &self,
        py: Python<'_>,
        call: &mut PendingStatement,
        event: Event,
        ending: Option<&Loss>,
    ) -> Step {
        let step = match event {
            Event::Rows { frame, done, .. } => {
                let decoded = self.decode(py, call, &frame);
                match decoded.and_then(|()| self.check_rows(call.seen())) {
                    Err(why) => return Step::Broken(why),
                    Ok(()) if done => Step::LastRows,
                    Ok(()) => return Step::MoreRows,
                }
            }
            Event::Reply { response, .. } => Step::Reply(response),
            Event::Failed { failure, .. } => {
                let (verdict, statement) = (call.verdict(&failure), &call.statement);
                // A statement that crashes each leader is absent each time, and must be stopped.
                if !call.is_question {
                    self.circuit_breaker.record_success(statement);
                }
                if let Some(why) = ending.filter(|_| verdict.kind == FailureKind::Interrupted) {
                    return Step::Failed(
                        call.ended(py, verdict, why, &self.address),
                        SessionAfter::Ok,
                    );
                }
                return Step::Failed(call.failure(py, &failure, &self.address), verdict.after);
            }
        };

        self.succeeded(call);
        step
    }

    /// Returns the error of a statement whose reply will not arrive. The circuit breaker counts the
    /// loss if the connection broke while the server had the statement.
    pub(crate) fn lose(
        &self,
        py: Python<'_>,
        call: &PendingStatement,
        progress: Progress,
        why: &Loss,
    ) -> PyErr {
        if let (Progress::Sent | Progress::Streaming, Loss::Connection(_)) = (progress, why)
            && !call.is_question
        {
            self.circuit_breaker
                .record_crash(&call.statement, self.opened);
        }
        call.loss(py, progress, why, &self.address)
    }

    /// Checks an `executemany`. Nothing is queued yet.
    pub(crate) fn plan_many(
        &self,
        statement: Arc<Statement>,
        projection: ResultShape,
        sets: &Bound<'_, PyAny>,
    ) -> PyResult<ExecuteMany> {
        self.circuit_breaker.check(sets.py(), &statement)?;
        let context = statement.context(self.state().transaction());
        ExecuteMany::new(PendingStatement::new(statement, projection, context), sets)
    }

    /// Handles an event of an `executemany`. After an error the socket must be closed.
    pub(crate) fn step_many(
        &self,
        py: Python<'_>,
        many: &mut ExecuteMany,
        event: &Event,
    ) -> Result<(), Loss> {
        let (mut after, mut status) = (SessionAfter::Ok, None);
        match event {
            Event::Reply { .. } => {}
            Event::Rows { frame, .. } => self.decode(py, &mut many.call, frame)?,
            Event::Failed { failure, .. } => {
                after = many.call.verdict(failure).after;
                status = self.state().status_after_failure;
            }
        }

        if let Some(refusal) = many.executions.event(event, many.call.context, status) {
            let error = many.call.failure(py, &refusal.failure, &self.address);
            many.fail(py, error, refusal.index.unwrap_or_default());
        }

        (after != SessionAfter::Lost)
            .then_some(())
            .ok_or(Loss::Closed)
    }

    /// Ends an `executemany` whose replies have all arrived.
    ///
    /// Only now does the circuit breaker count a success. If each reply counted, a statement that
    /// crashes servers with its second set would never be blocked.
    pub(crate) fn finish_many(
        &self,
        py: Python<'_>,
        many: &mut ExecuteMany,
    ) -> PyResult<Py<PyAny>> {
        self.circuit_breaker.record_success(&many.call.statement);
        many.finish(py)
    }

    /// Ends an `executemany` whose replies will not arrive, and returns its first error.
    pub(crate) fn lose_many(
        &self,
        py: Python<'_>,
        many: &mut ExecuteMany,
        why: &Loss,
    ) -> PyResult<Py<PyAny>> {
        let (progress, index) = match many.executions.first_outstanding() {
            Some(index) => (Progress::Sent, index),
            None => (Progress::Unsent, many.executions.sent()),
        };
        many.fail(py, self.lose(py, &many.call, progress, why), index);
        many.finish(py)
    }

    /// Decoding runs Python code, so it uses a copy of the cached column names, without the lock.
    fn decode(
        &self,
        py: Python<'_>,
        call: &mut PendingStatement,
        frame: &RowsFrame,
    ) -> Result<(), Loss> {
        let mut known = self.state().header.clone();
        let decoded = call.rows(py, frame, &mut known);
        self.state().header = known;
        decoded.map_err(|error| Loss::Protocol(error.to_string()))
    }
}
