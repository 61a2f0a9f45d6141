//! Outstanding statements of an event loop, and the futures that wait for them.

use std::time::{Duration, Instant};

use dqlite_proto::Ticket;
use pyo3::prelude::*;

use crate::errors::Loss;
use crate::interpreter::future::resolve;
use crate::session::executemany::Batch;
use crate::session::pending_statement::PendingStatement;
use crate::session::statement_queue::StatementLockGuard;

/// An outstanding statement and its future.
pub(crate) struct PendingReply {
    pub(crate) ticket: Ticket,
    /// The query for the id of the inserted row.
    pub(crate) row_id: Option<Ticket>,
    /// True if the statement has succeeded and only that id is missing.
    pub(crate) is_complete: bool,
    pub(crate) call: Option<PendingStatement>,
    pub(crate) future: Py<PyAny>,
    pub(crate) sent: Instant,
    pub(crate) deadline: Option<Instant>,
    /// The timeout that has passed. The server was asked to end the statement.
    pub(crate) ending: Option<Loss>,
    pub(crate) held: Option<StatementLockGuard>,
}

impl PendingReply {
    /// The error of a statement whose deadline has passed.
    pub(crate) fn overdue(&self) -> Loss {
        let limit = self
            .deadline
            .map_or(Duration::ZERO, |deadline| deadline - self.sent);
        Loss::Deadline(limit.as_secs_f64())
    }

    /// Resolves the future and releases the statement lock. An error while values are converted
    /// does not undo the statement.
    pub(crate) fn answer(self, py: Python<'_>, answer: PyResult<Py<PyAny>>) {
        if answer.is_err() {
            // Python handles this error like a failed statement, and keeps the lock.
            let Err(error) = answer else { return };
            return self.refuse(py, error);
        }
        // The task may continue at once, and must find the lock free.
        if let Some(held) = self.held {
            held.release(py);
        }
        resolve(py, &self.future, answer);
    }

    /// Fails the future. The task that receives the error keeps the lock; if there is none, the
    /// lock is released.
    pub(crate) fn refuse(self, py: Python<'_>, error: PyErr) {
        let heard = resolve(py, &self.future, Err(error));
        if let Some(held) = self.held.filter(|_| !heard) {
            held.release(py);
        }
    }
}

/// A running `executemany` and its future.
pub(crate) struct PendingBatch {
    pub(crate) batch: Batch,
    pub(crate) future: Py<PyAny>,
    pub(crate) sent: Instant,
    pub(crate) deadline: Option<Instant>,
}
