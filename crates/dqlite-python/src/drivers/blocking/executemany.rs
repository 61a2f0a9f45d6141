//! `executemany` for synchronous calls.

use std::sync::Arc;
use std::time::Instant;

use pyo3::prelude::*;

use super::BorrowedSocket;
use super::socket_io::WaitError;
use crate::errors::Loss;
use crate::interpreter::wait::duration;
use crate::session::connection::Connection;
use crate::session::executemany::ExecuteMany;
use crate::statement::Statement;
use crate::values::result_shape::ResultShape;

/// Runs `executemany`.
pub(crate) fn run_many(
    connection: &Connection,
    projection: ResultShape,
    statement: Arc<Statement>,
    sets: &Bound<'_, PyAny>,
    timeout: Option<f64>,
) -> PyResult<Py<PyAny>> {
    let (py, started) = (sets.py(), Instant::now());
    connection.affinity.check_process(py)?;
    let mut many = connection.plan_many(statement, projection, sets)?;
    let mut borrowed = BorrowedSocket::new(connection, py)?;
    let seconds = timeout.unwrap_or_default();
    let until = timeout.map(|seconds| started + duration(seconds));
    borrowed.drain(py, until, seconds)?;
    borrowed.notice_end(py)?;
    borrowed.queue(py, |link| many.start(link.session_mut()))?;
    borrowed.answer_many(py, many, until, seconds)
}

impl BorrowedSocket<'_> {
    /// Sends the executions and waits for all replies.
    fn answer_many(
        &mut self,
        py: Python<'_>,
        mut many: ExecuteMany,
        until: Option<Instant>,
        seconds: f64,
    ) -> PyResult<Py<PyAny>> {
        let why = loop {
            if let Some(link) = self.link.as_deref_mut() {
                many.fill(py, |executions| executions.queue(link.session_mut()));
                if many.executions.is_over() {
                    many.finalize(link.session_mut());
                    return self.home.finish_many(py, &mut many);
                }
            }

            match self.next_event(py, until, None) {
                Ok(Some(event)) => {
                    if let Err(why) = self.home.step_many(py, &mut many, &event) {
                        break why;
                    }
                }
                Ok(None) => break Loss::Closed,
                Err(WaitError::Lost(why)) => break why,
                Err(WaitError::Raised(error)) => {
                    self.abandon_all(&many);
                    return Err(error);
                }
                Err(wait @ (WaitError::TimedOut | WaitError::Interrupted)) => {
                    self.abandon_all(&many);
                    return self.home.lose_many(py, &mut many, &wait.loss(seconds));
                }
            }
        };

        self.close(&why);
        self.home.lose_many(py, &mut many, &why)
    }

    fn abandon_all(&mut self, many: &ExecuteMany) {
        for ticket in many.executions.tickets().rev() {
            self.abandon(ticket, Some(&many.call.statement));
        }
    }
}
