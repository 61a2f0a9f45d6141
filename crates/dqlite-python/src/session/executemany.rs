//! `executemany`: drives the client's [`Executions`] with the parameter sets of a Python iterator.
//! There is no I/O here; the drivers send and receive.

use dqlite_client::internal::fd::{Executions, Grouping, finalize};
use dqlite_proto::{Session, Violation};
use pyo3::IntoPyObjectExt as _;
use pyo3::prelude::*;
use pyo3::types::PyIterator;

use crate::errors;
use crate::gil::enter;
use crate::gil::once::intern;
use crate::session::pending_statement::PendingStatement;
use crate::values::encode;
use crate::values::result::Result as StatementResult;

/// A running `executemany`.
pub(crate) struct ExecuteMany {
    pub(crate) executions: Executions,
    /// The statement, and the rows of its RETURNING clause so far.
    pub(crate) call: PendingStatement,
    pub(crate) sets: Py<PyIterator>,
    /// The first error. It is raised after all outstanding replies have been read.
    error: Option<PyErr>,
}

impl ExecuteMany {
    /// Checks the statement. Nothing is queued yet.
    pub(crate) fn new(call: PendingStatement, sets: &Bound<'_, PyAny>) -> PyResult<Self> {
        if !call.statement.kind.counts_rows() {
            let text = "executemany is for INSERT, REPLACE, UPDATE and DELETE";
            return Err(errors::programming(sets.py(), text));
        }
        Ok(Self {
            executions: Executions::default(),
            call,
            sets: sets.try_iter()?.unbind(),
            error: None,
        })
    }

    /// Queues the PREPARE request.
    pub(crate) fn start(&mut self, session: &mut Session) -> Result<(), Violation> {
        // Outside a transaction, the rows in front of a refused row would stay.
        let grouping = if self.call.context.in_transaction {
            Grouping::Exact
        } else {
            Grouping::Never
        };
        let (statement, width) = (&self.call.statement, self.call.statement.names.len());
        self.executions = Executions::start(session, statement, width, None, grouping)?;
        Ok(())
    }

    /// Takes sets from Python, and calls `queue` whenever an execution is ready. The iterator runs
    /// the caller's code, so the session may be locked only inside `queue`.
    pub(crate) fn fill(
        &mut self,
        py: Python<'_>,
        mut queue: impl FnMut(&mut Executions) -> Result<bool, Violation>,
    ) {
        let mut sets = self.sets.bind(py).clone();
        let strict = self.call.projection.is_strict();
        let mut has_room = self.executions.has_room();
        while has_room {
            while self.executions.needs_set() {
                // At the exit, the thread stops here. A slow iterator fills no request in time.
                let _permit = enter(py);
                let encode = |set: PyResult<_>| encode::set(&self.call.statement, &set?, strict);
                match sets.next().map(encode).transpose() {
                    Ok(set) => self.executions.push(set),
                    Err(error) => return self.fail(py, error, self.executions.pushed()),
                }
            }
            has_room = queue(&mut self.executions).unwrap_or_else(|violation| {
                let error = errors::violation(py, &violation);
                self.fail(py, error, self.executions.sent());
                false
            });
        }
    }

    /// Stops the executions because the set at `index` has failed. Only the first error is kept.
    pub(crate) fn fail(&mut self, py: Python<'_>, error: PyErr, index: usize) {
        self.executions.stop();
        if self.error.is_none() {
            // Our exceptions have this attribute; those of user code may reject it.
            let _ = error.value(py).setattr(intern!(py, "index"), index);
            self.error = Some(error);
        }
    }

    /// Queues a FINALIZE for each prepared statement.
    pub(crate) fn finalize(&self, session: &mut Session) {
        for id in self.executions.prepared() {
            finalize(session, id);
        }
    }

    /// Returns the number of changed rows, the rows of RETURNING, or the first error.
    pub(crate) fn finish(&mut self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        if let Some(error) = self.error.take() {
            if self.executions.later_sets_ran {
                let _ = error.value(py).setattr(intern!(py, "later_sets"), true);
            }
            return Err(error);
        }
        let changed = self.executions.result.rows_affected.cast_signed();
        if self.call.statement.is_query() {
            self.call.finish_rows(py)
        } else if self.call.projection.take.is_described() {
            StatementResult::without_rows(py, changed, None).into_py_any(py)
        } else {
            changed.into_py_any(py)
        }
    }
}
