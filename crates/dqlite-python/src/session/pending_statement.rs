//! One statement that awaits its reply: the request, the rows so far, the outcome.

use std::sync::Arc;

use dqlite_client::internal::fd::Form;
use dqlite_proto::outcome::{self, FailureKind, FailureVerdict, Retry};
use dqlite_proto::wait::Waited;
use dqlite_proto::{
    DecodeError, Doubt, Failure, Params, ParamsRef, Progress, Request, Response, RowsFrame,
    Session, Ticket, ValueRef,
};
use pyo3::IntoPyObjectExt as _;
use pyo3::prelude::*;
use pyo3::types::PyList;

use crate::errors::{self, Loss};
use crate::statement::Statement;
use crate::values::decode::{Collector, Rowcount};
use crate::values::record::CachedHeader;
use crate::values::result::Result;
use crate::values::result_shape::{ResultShape, Take};

/// A statement that was sent, and its reply so far.
pub(crate) struct PendingStatement {
    pub(crate) statement: Arc<Statement>,
    /// The open transaction and the statement's effect, which decide the outcome of a failure.
    pub(crate) context: outcome::RequestContext,
    pub(crate) projection: ResultShape,
    pub(crate) collector: Option<Collector>,
    /// True if the request has the id of a prepared statement instead of the text.
    pub(crate) by_id: bool,
    /// True if the request only asks for the reply that an earlier session has lost.
    pub(crate) is_question: bool,
    /// The id of the last inserted row, which a reply with rows does not contain. Only asyncio
    /// asks for it in advance.
    row_id: Option<i64>,
}

/// What a call sends for its statement.
pub(crate) enum Payload {
    /// The statement itself, with these parameters.
    Params(Params),
    /// The question for the reply that an earlier session has lost.
    Question(Doubt),
}

/// How a statement is sent.
#[derive(Clone, Copy)]
pub(crate) struct SendOptions {
    /// In seconds.
    pub(crate) timeout: Option<f64>,
    /// True if a majority must confirm the leader first.
    pub(crate) barrier: bool,
}

const ROW_ID: &str = "SELECT last_insert_rowid()";

impl PendingStatement {
    pub(crate) fn new(
        statement: Arc<Statement>,
        projection: ResultShape,
        context: outcome::RequestContext,
    ) -> Self {
        Self {
            statement,
            context,
            projection,
            collector: None,
            by_id: false,
            is_question: false,
            row_id: None,
        }
    }

    /// A copy that can still judge a failure of the statement.
    pub(crate) fn without_rows(&self) -> Self {
        Self {
            statement: Arc::clone(&self.statement),
            collector: None,
            ..*self
        }
    }

    /// Decodes the rows of a message.
    pub(crate) fn rows(
        &mut self,
        py: Python<'_>,
        frame: &RowsFrame,
        known: &mut Option<CachedHeader>,
    ) -> std::result::Result<(), DecodeError> {
        let projection = self.projection;
        self.collector
            .get_or_insert_with(|| Collector::new(py, projection))
            .take(py, frame, known)
    }

    /// Queues a query for the id of the inserted row after an INSERT with RETURNING, unless the
    /// caller asked for rows only. This is for asyncio, where the property `lastrowid` cannot wait
    /// for a reply. Synchronous cursors send the query when `lastrowid` is read. A server that
    /// reports its counters needs no query.
    pub(crate) fn queue_row_id(&self, session: &mut Session) -> Option<Ticket> {
        if !self.needs_row_id() || session.reported_counters().is_some() {
            return None;
        }
        let params = ParamsRef::NONE;
        session
            .queue(&Request::QuerySql {
                sql: ROW_ID,
                params,
            })
            .ok()
    }

    fn needs_row_id(&self) -> bool {
        let inserts = self.statement.kind.sets_last_insert_id();
        inserts && self.statement.returning && self.projection.take.is_described()
    }

    /// Stores the id of the inserted row, if the server has reported it with the last rows.
    pub(crate) fn take_reported_row_id(&mut self, session: &Session) {
        if let Some(counters) = session.reported_counters().filter(|_| self.needs_row_id()) {
            self.row_id = counters.last_insert_id;
        }
    }

    /// Stores the id of the inserted row from the reply to that query.
    pub(crate) fn set_row_id(&mut self, frame: &RowsFrame) {
        let mut row = Vec::new();
        if let Ok(true) = frame.rows().next_into(&mut row)
            && let [ValueRef::Integer(id)] = row[..]
        {
            self.row_id = Some(id);
        }
    }

    /// Returns true if rows may be handed out before the last row has arrived. Rows of a write
    /// may not: only the end of the reply proves that the write took effect.
    pub(crate) fn is_stream(&self) -> bool {
        matches!(self.projection.take, Take::Stream) && !self.statement.returning
    }

    /// The number of rows that have arrived.
    pub(crate) fn seen(&self) -> usize {
        self.collector.as_ref().map_or(0, Collector::seen)
    }

    /// Returns the result when all rows have arrived.
    pub(crate) fn finish_rows(&mut self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        let rowcount = if self.statement.returning {
            Rowcount::Rows
        } else {
            Rowcount::None
        };
        match self.collector.take() {
            Some(collector) => {
                let row_id = self.row_id.filter(|_| collector.seen() > 0);
                collector.finish(py, rowcount, row_id)
            }
            None => self.empty(py, 0, 0),
        }
    }

    /// Returns the result of a statement without rows.
    pub(crate) fn finish(&self, py: Python<'_>, response: &Response) -> PyResult<Py<PyAny>> {
        if let (Form::Wait(_), Some(waited)) = (self.statement.form, Waited::of(response)) {
            return (waited.has_happened, waited.position.to_string()).into_py_any(py);
        }
        match *response {
            Response::Result {
                last_insert_id,
                rows_affected,
            } => self.empty(py, rows_affected, last_insert_id),
            _ => self.empty(py, 0, 0),
        }
    }

    fn empty(&self, py: Python<'_>, rows_affected: u64, last_id: i64) -> PyResult<Py<PyAny>> {
        Self::nothing(py, &self.statement, self.projection, rows_affected, last_id)
    }

    /// Returns an empty result, with the numbers of changed rows and of the new row.
    pub(crate) fn nothing(
        py: Python<'_>,
        statement: &Statement,
        projection: ResultShape,
        rows_affected: u64,
        last_insert_id: i64,
    ) -> PyResult<Py<PyAny>> {
        match projection.take {
            Take::All => PyList::empty(py).into_py_any(py),
            Take::First | Take::Value => Ok(py.None()),
            Take::Result | Take::Stream => {
                let (rowcount, lastrowid) = statement.numbers(rows_affected, last_insert_id);
                Result::without_rows(py, rowcount, lastrowid).into_py_any(py)
            }
        }
    }

    /// Returns outcome and retry advice for a failure of the statement.
    pub(crate) fn verdict(&self, failure: &Failure) -> FailureVerdict {
        let mut context = self.context;
        context.one_query &= !self.by_id;
        let mut verdict = outcome::of_failure(failure, context);
        if self.by_id && verdict.kind == FailureKind::NoStatement {
            // The server has dropped the prepared statement. Another session can run the text.
            verdict.retry = if self.context.in_transaction {
                Retry::Transaction
            } else {
                Retry::Elsewhere
            };
        }
        verdict
    }

    /// Returns the exception for a failure that the server sent.
    pub(crate) fn failure(&self, py: Python<'_>, failure: &Failure, address: &str) -> PyErr {
        errors::failure(py, failure, self.verdict(failure), self.context, address)
    }

    /// Returns the exception for a reply that will not arrive.
    pub(crate) fn loss(
        &self,
        py: Python<'_>,
        progress: Progress,
        why: &Loss,
        address: &str,
    ) -> PyErr {
        let (outcome, retry) = outcome::of_loss(progress, self.context);
        errors::lost(py, why, address, outcome, retry, self.context)
    }

    /// Returns the exception after the server was asked to end the statement, because of `why`, and
    /// has done so.
    pub(crate) fn ended(
        &self,
        py: Python<'_>,
        verdict: FailureVerdict,
        why: &Loss,
        address: &str,
    ) -> PyErr {
        let why = match why {
            Loss::Deadline(seconds) => &Loss::Ended(*seconds),
            why => why,
        };
        errors::lost(
            py,
            why,
            address,
            verdict.outcome,
            verdict.retry,
            self.context,
        )
    }

    /// The list of rows, for Python's garbage collector.
    pub(crate) fn rows_list(&self) -> Option<&Py<PyList>> {
        self.collector.as_ref().map(Collector::rows_list)
    }
}
