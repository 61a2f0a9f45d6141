//! Outstanding statements of an event loop, and the futures that wait for them.

use std::time::{Duration, Instant};

use dqlite_proto::{Progress, Ticket};
use pyo3::prelude::*;

use super::Connection;
use crate::errors::Loss;
use crate::interpreter::future::resolve;
use crate::session::executemany::ExecuteMany;
use crate::session::pending_statement::PendingStatement;
use crate::session::statement_queue::StatementLockGuard;

/// An outstanding statement and its future.
pub(crate) struct PendingReply {
    pub(crate) ticket: Ticket,
    /// The query for the id of the inserted row.
    pub(crate) row_id: Option<Ticket>,
    /// True if the statement has succeeded and only the id of its row is missing.
    pub(crate) is_complete: bool,
    pub(crate) call: PendingStatement,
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
        if let Err(error) = answer {
            // Python handles this error like a failed statement, and keeps the lock.
            return self.refuse(py, error);
        }
        // The task may continue at once, and must find the lock free.
        if let Some(held) = self.held {
            held.release(py);
        }
        resolve(py, &self.future, answer);
    }

    /// Resolves the future with the rows that have arrived.
    pub(crate) fn answer_with_rows(mut self, py: Python<'_>) {
        let rows = self.call.finish_rows(py);
        self.answer(py, rows);
    }

    /// Ends the wait for a reply that will not arrive. A complete statement succeeds nevertheless,
    /// without the id of its row.
    pub(crate) fn lose(self, py: Python<'_>, home: &Connection, progress: Progress, why: &Loss) {
        if self.is_complete {
            return self.answer_with_rows(py);
        }
        let error = home.lose(py, &self.call, progress, why);
        self.refuse(py, error);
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
pub(crate) struct PendingMany {
    pub(crate) many: ExecuteMany,
    pub(crate) future: Py<PyAny>,
    pub(crate) sent: Instant,
    pub(crate) deadline: Option<Instant>,
}
