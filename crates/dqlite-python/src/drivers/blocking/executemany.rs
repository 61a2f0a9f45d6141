//! `executemany` for synchronous calls.

use std::sync::Arc;
use std::time::Instant;

use pyo3::prelude::*;

use super::BorrowedSocket;
use super::socket_io::WaitError;
use crate::errors::Loss;
use crate::interpreter::wait::duration;
use crate::session::connection::Connection;
use crate::session::executemany::{Batch, Step};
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
    connection.circuit_breaker.check(py, &statement)?;
    let context = connection.state().transaction.context(&statement);
    let mut batch = Batch::new(statement, projection, sets, context)?;
    let mut borrowed = BorrowedSocket::new(connection, py)?;
    let seconds = timeout.unwrap_or_default();
    let until = timeout.map(|seconds| started + duration(seconds));
    borrowed.drain(py, until, seconds)?;
    borrowed.notice_end(py)?;
    borrowed.queue(py, |link| batch.start(link.session_mut()))?;
    borrowed.answer_many(py, batch, until, seconds)
}

impl BorrowedSocket<'_> {
    /// Sends the executions of a batch and waits for all replies.
    fn answer_many(
        &mut self,
        py: Python<'_>,
        mut batch: Batch,
        until: Option<Instant>,
        seconds: f64,
    ) -> PyResult<Py<PyAny>> {
        let why = loop {
            if batch.wants_more_sets() {
                while let Some(link) = self.link.as_deref_mut().filter(|_| batch.pull(py)) {
                    if !batch.queue(py, link.session_mut()) {
                        break;
                    }
                }
            }
            if matches!(batch.step(), Step::Done) {
                if let Some(link) = self.link.as_deref_mut() {
                    batch.finalize(link.session_mut());
                }
                return batch.finish(py);
            }
            match self.next_event(py, until, None) {
                Ok(Some(event)) => {
                    if let Err(why) = self.home.batch_event(py, &mut batch, event) {
                        break why;
                    }
                }
                Ok(None) => break Loss::Closed,
                Err(WaitError::Lost(why)) => break why,
                Err(WaitError::Raised(error)) => {
                    self.abandon_all(&batch);
                    return Err(error);
                }
                Err(wait @ (WaitError::TimedOut | WaitError::Interrupted)) => {
                    self.abandon_all(&batch);
                    return Err(self.home.fail_batch(py, &mut batch, &wait.loss(seconds)));
                }
            }
        };
        let link = self.link.take();
        if why.must_park() {
            std::mem::forget(link);
        }
        Err(self.home.fail_batch(py, &mut batch, &why))
    }

    fn abandon_all(&mut self, batch: &Batch) {
        for ticket in batch.tickets() {
            self.abandon(ticket);
        }
    }
}
