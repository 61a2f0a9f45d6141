//! `executemany`: a statement is prepared once and executed with many sets of parameters, several
//! executions at a time. Many rows of a plain INSERT go into one execution ([`MultiRowInsert`]).
//! There is no I/O here: `event_loop::executemany` and `blocking` send and receive.
//!
//! The executions that are queued behind an error may still run, but only in a transaction. So
//! nothing more is sent after the first error, all outstanding replies are read, and then the error
//! is raised; the caller rolls back.

mod multi_row_insert;

use std::collections::VecDeque;
use std::sync::Arc;

use dqlite_proto::outcome::{self, After, FailureKind, Retry};
use dqlite_proto::sql::StatementKind;
use dqlite_proto::transaction_status::proves_open;
use dqlite_proto::{
    DecodeError, Failure, Params, Progress, Request, Response, RowsFrame, Session, Ticket,
    Violation,
};
use pyo3::PyTraverseError;
use pyo3::gc::PyVisit;
use pyo3::intern;
use pyo3::prelude::*;
use pyo3::types::{PyIterator, PyList};

use self::multi_row_insert::{MultiRowInsert, RetryProbe, RowByRowRetry};
use crate::errors::{self, Loss};
use crate::session::pending_statement::PendingStatement;
use crate::session::transaction_state::TransactionState;
use crate::statement::Statement;
use crate::values::arrow::RetainedFrames;
use crate::values::encode;
use crate::values::record::CachedHeader;
use crate::values::result::Result;
use crate::values::result_shape::{ResultShape, Types};

/// The maximum number of outstanding executions. New ones are sent when half of them are answered,
/// so that several share a packet.
const MAX_OUTSTANDING: usize = 512;

/// The state of one `executemany`.
pub(crate) struct Batch {
    statement: Arc<Statement>,
    projection: ResultShape,
    context: outcome::Call,
    sets: Py<PyIterator>,
    prepare: Option<Ticket>,
    id: Option<u32>,
    due: VecDeque<(Ticket, usize)>,
    /// Encoded sets that are not sent yet, and the size of their values.
    encoded_sets: VecDeque<Params>,
    encoded_bytes: usize,
    multi_row: Option<MultiRowInsert>,
    retry: Option<RowByRowRetry>,
    /// The number of sets that were sent.
    index: usize,
    /// True if the server executed sets behind the one that failed.
    later_sets_ran: bool,
    exhausted: bool,
    changed: i64,
    rows: Option<PendingStatement>,
    error: Option<PyErr>,
}

/// The next step of the caller.
pub(crate) enum Step {
    /// Wait for replies.
    Wait,
    /// All replies have arrived.
    Done,
}

impl Batch {
    /// Checks the statement. Nothing is queued yet.
    pub(crate) fn new(
        statement: Arc<Statement>,
        projection: ResultShape,
        sets: &Bound<'_, PyAny>,
        context: outcome::Call,
    ) -> PyResult<Self> {
        let py = sets.py();
        let counts = statement.kind().is_some_and(StatementKind::counts_rows);
        if !counts {
            let text = "executemany is for INSERT, REPLACE, UPDATE and DELETE";
            return Err(errors::programming(py, text));
        }
        Ok(Self {
            sets: sets.try_iter()?.unbind(),
            statement,
            projection,
            context,
            prepare: None,
            id: None,
            due: VecDeque::new(),
            encoded_sets: VecDeque::new(),
            encoded_bytes: 0,
            multi_row: None,
            retry: None,
            index: 0,
            later_sets_ran: false,
            exhausted: false,
            changed: 0,
            rows: None,
            error: None,
        })
    }

    /// Queues the PREPARE request.
    pub(crate) fn start(&mut self, session: &mut Session) -> std::result::Result<(), Violation> {
        let sql = self.statement.sql();
        self.prepare = Some(session.queue(&Request::Prepare { sql })?);
        // Outside a transaction the rows in front of a refused one would stay.
        if self.context.in_transaction {
            self.multi_row = MultiRowInsert::of(&self.statement, session.class());
        }
        Ok(())
    }

    /// Returns true if more executions should be sent now.
    pub(crate) fn wants_more_sets(&self) -> bool {
        let done = self.exhausted && self.encoded_sets.is_empty();
        let free = self
            .multi_row
            .iter()
            .all(|multi_row| multi_row.tickets().next().is_none());
        self.id.is_some()
            && self.error.is_none()
            && !done
            && free
            && self.due.len() <= self.window() / 2
    }

    /// Takes sets of parameters from Python until there is something to send. Returns false at the
    /// end.
    pub(crate) fn pull(&mut self, py: Python<'_>) -> bool {
        while self.error.is_none()
            && !self.exhausted
            && self.encoded_sets.len() < self.rows_to_encode()
        {
            let set = self.sets.bind(py).clone().next();
            let encoded = set.map(|set| {
                set.and_then(|set| encode::set(&self.statement, &set, self.projection.is_strict()))
            });
            match encoded {
                Some(Ok(params)) => {
                    self.encoded_bytes += params.values_size();
                    self.encoded_sets.push_back(params);
                }
                Some(Err(error)) => self.fail(py, error, self.index + self.encoded_sets.len()),
                None => self.exhausted = true,
            }
        }
        self.error.is_none() && !self.encoded_sets.is_empty()
    }

    /// Queues the sets that were taken. Returns false if nothing more can be sent for now.
    pub(crate) fn queue(&mut self, py: Python<'_>, session: &mut Session) -> bool {
        let queued = if self.fits_multi_row() {
            self.queue_multi_row(session).map(|()| false)
        } else {
            self.queue_one(session)
        };
        match queued {
            Ok(more) => more,
            Err(Violation::WindowFull) => false,
            Err(violation) => {
                self.fail(py, errors::violation(py, &violation), self.index);
                false
            }
        }
    }

    /// Returns the next step after all events have been handled.
    pub(crate) fn step(&self) -> Step {
        let nothing_more = self.error.is_some() || self.exhausted && self.encoded_sets.is_empty();
        if nothing_more && self.tickets().next().is_none() {
            Step::Done
        } else {
            Step::Wait
        }
    }

    /// Returns true if this ticket belongs to one of its requests.
    pub(crate) fn expects(&self, ticket: Ticket) -> bool {
        self.prepare == Some(ticket)
            || self.due.front().is_some_and(|(due, _)| *due == ticket)
            || self.others().any(|due| due == ticket)
    }

    /// Handles a complete reply.
    pub(crate) fn reply(&mut self, py: Python<'_>, ticket: Ticket, response: &Response) {
        if self.prepare == Some(ticket) {
            self.prepare = None;
            if let Response::Stmt { id, .. } = *response {
                self.id = Some(id);
            }
            return;
        }
        if let Some(multi_row) = &mut self.multi_row
            && multi_row.prepares(ticket)
        {
            if let Response::Stmt { id, .. } = *response {
                multi_row.keep(id);
            }
            return;
        }
        if self.takes_probe_reply(ticket) {
            return;
        }
        self.later_sets_ran |= self.error.is_some();
        let whole = self
            .multi_row
            .as_mut()
            .is_some_and(|multi_row| multi_row.ends(ticket));
        if !whole {
            self.due.pop_front();
        }
        if let Response::Result {
            last_insert_id,
            rows_affected,
        } = *response
        {
            self.changed += self.statement.numbers(rows_affected, last_insert_id).0;
        }
        self.count_retried_row(py);
    }

    /// Handles rows of a RETURNING clause.
    pub(crate) fn rows(
        &mut self,
        py: Python<'_>,
        frame: &RowsFrame,
        done: bool,
        known: &mut Option<CachedHeader>,
    ) -> std::result::Result<(), DecodeError> {
        let call = self.rows.get_or_insert_with(|| {
            PendingStatement::new(Arc::clone(&self.statement), self.projection, self.context)
        });
        call.rows(py, frame, known)?;
        if done {
            self.due.pop_front();
            self.later_sets_ran |= self.error.is_some();
        }
        Ok(())
    }

    /// Handles a failure and returns the state of the session after it.
    pub(crate) fn failed(
        &mut self,
        py: Python<'_>,
        ticket: Ticket,
        failure: &Failure,
        transaction: &mut TransactionState,
        address: &str,
    ) -> After {
        let call = self.call();
        let verdict = call.verdict(failure);
        let goes_on = verdict.after == After::Ok;
        if goes_on
            && self
                .multi_row
                .as_mut()
                .is_some_and(|multi_row| multi_row.prepares(ticket))
        {
            // This server accepts fewer values in one statement.
            self.multi_row = None;
            return verdict.after;
        }
        if proves_open(&failure.message) && self.takes_probe_reply(ticket) {
            return verdict.after;
        }
        transaction.failed(&self.statement, verdict.after);
        let error = call.failure(py, failure, verdict, address);
        if let Some(multi_row) = &mut self.multi_row
            && multi_row.ends(ticket)
        {
            let first = self.index.saturating_sub(multi_row.rows());
            let is_its_own = verdict.retry == Retry::No && verdict.kind != FailureKind::Interrupted;
            if goes_on && is_its_own {
                let aborted_by = transaction.is_doubtful().then(|| failure.clone());
                self.retry_row_by_row(error, first, aborted_by);
            } else {
                self.fail(py, error, first);
            }
            return verdict.after;
        }
        let failed_probe = self.retry.take_if(|retry| retry.takes_probe_reply(ticket));
        if let Some(RowByRowRetry { error, first, .. }) = failed_probe {
            self.fail(py, error, first);
            return verdict.after;
        }
        let index = if self.prepare.take_if(|due| *due == ticket).is_some() {
            None
        } else {
            self.due.pop_front().map(|(_, index)| index)
        };
        match self.retry.take_if(|retry| retry.is_misled_by(failure)) {
            Some(RowByRowRetry { error, first, .. }) => self.fail(py, error, first),
            None => self.fail(py, error, index.unwrap_or_default()),
        }
        verdict.after
    }

    /// Returns the error for replies that will not arrive.
    pub(crate) fn lost(&mut self, py: Python<'_>, why: &Loss, address: &str) -> PyErr {
        let index = self.first_outstanding().unwrap_or(self.index);
        let error = self.call().loss(py, self.progress(), why, address);
        self.fail(py, error, index);
        self.take_error(py)
    }

    /// The statement.
    pub(crate) fn statement(&self) -> &Statement {
        &self.statement
    }

    /// The progress of its first set that is not answered.
    pub(crate) fn progress(&self) -> Progress {
        self.first_outstanding()
            .map_or(Progress::Unsent, |_| Progress::Sent)
    }

    /// The index of the first set that was sent and is not answered.
    fn first_outstanding(&self) -> Option<usize> {
        let multi_row = self
            .multi_row
            .as_ref()
            .filter(|multi_row| multi_row.is_due());
        let first = multi_row.map(|multi_row| self.index.saturating_sub(multi_row.rows()));
        first.or_else(|| self.due.front().map(|(_, index)| *index))
    }

    /// The outstanding requests, the newest first.
    pub(crate) fn tickets(&self) -> impl Iterator<Item = Ticket> + '_ {
        let due = self.due.iter().rev().map(|(ticket, _)| *ticket);
        due.chain(self.others()).chain(self.prepare)
    }

    /// Queues a FINALIZE for each prepared statement.
    pub(crate) fn finalize(&mut self, session: &mut Session) {
        let multi_row = self.multi_row.as_mut().and_then(MultiRowInsert::take_id);
        for statement in self.id.take().into_iter().chain(multi_row) {
            if let Ok(ticket) = session.queue(&Request::Finalize { statement }) {
                session.abandon(ticket);
            }
        }
    }

    /// Returns the number of changed rows, the rows of RETURNING, or the first error.
    pub(crate) fn finish(mut self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        if self.error.is_some() {
            return Err(self.take_error(py));
        }
        if self.statement.returns_rows() {
            let call = self.rows.take().unwrap_or_else(|| self.call());
            return call.finish_rows(py);
        }
        if !self.projection.take.is_described() {
            return Ok(self.changed.into_pyobject(py)?.into_any().unbind());
        }
        let result = Result {
            columns: None,
            tags: Vec::new(),
            rows: PyList::empty(py).unbind(),
            rowcount: self.changed,
            lastrowid: None,
            kept: RetainedFrames::new(Types::Auto),
        };
        Ok(Py::new(py, result)?.into_any())
    }

    /// Visits its Python objects for the garbage collector.
    pub(crate) fn traverse(&self, visit: &PyVisit<'_>) -> std::result::Result<(), PyTraverseError> {
        visit.call(&self.sets)?;
        match self.rows.as_ref().and_then(PendingStatement::rows_list) {
            Some(rows) => visit.call(rows),
            None => Ok(()),
        }
    }

    fn takes_probe_reply(&mut self, ticket: Ticket) -> bool {
        let retry = self.retry.as_mut();
        retry.is_some_and(|retry| retry.takes_probe_reply(ticket))
    }

    fn call(&self) -> PendingStatement {
        PendingStatement::new(Arc::clone(&self.statement), self.projection, self.context)
    }

    /// The outstanding requests other than executions of one set.
    fn others(&self) -> impl Iterator<Item = Ticket> + '_ {
        let guard = self.retry.as_ref().and_then(RowByRowRetry::ticket);
        guard
            .into_iter()
            .chain(self.multi_row.iter().flat_map(MultiRowInsert::tickets))
    }

    /// The number of sets to encode before something is sent.
    fn rows_to_encode(&self) -> usize {
        match &self.multi_row {
            Some(multi_row) if self.encoded_bytes < multi_row_insert::MAX_BYTES => multi_row.rows(),
            _ => 1,
        }
    }

    fn fits_multi_row(&self) -> bool {
        let fits = self.retry.is_none() && self.encoded_bytes <= multi_row_insert::MAX_BYTES;
        fits && self
            .multi_row
            .as_ref()
            .is_some_and(|multi_row| self.encoded_sets.len() >= multi_row.rows())
    }

    fn window(&self) -> usize {
        if self.retry.is_some() {
            1
        } else {
            MAX_OUTSTANDING
        }
    }

    /// Queues a multi-row insert. Nothing is sent behind it before it is answered.
    fn queue_multi_row(&mut self, session: &mut Session) -> std::result::Result<(), Violation> {
        if let Some(multi_row) = self.multi_row.as_mut().filter(|_| self.due.is_empty())
            && multi_row.queue(session, &mut self.encoded_sets)?
        {
            self.index += multi_row.rows();
            self.encoded_bytes = self.encoded_sets.iter().map(Params::values_size).sum();
        }
        Ok(())
    }

    /// Queues one set. Returns false if too many executions are outstanding.
    fn queue_one(&mut self, session: &mut Session) -> std::result::Result<bool, Violation> {
        let (Some(params), Some(statement)) = (self.encoded_sets.front(), self.id) else {
            return Ok(false);
        };
        if self.due.len() >= self.window() {
            return Ok(false);
        }
        if let Some(retry) = &mut self.retry {
            retry.queue_probe(session)?;
        }
        let size = params.values_size();
        let params = params.as_ref();
        let request = if self.statement.returns_rows() {
            Request::Query { statement, params }
        } else {
            Request::Exec { statement, params }
        };
        let ticket = session.queue_in_transaction(&request)?;
        self.due.push_back((ticket, self.index));
        self.index += 1;
        self.encoded_sets.pop_front();
        self.encoded_bytes = self.encoded_bytes.saturating_sub(size);
        Ok(true)
    }

    /// Sends the rows of a refused multi-row insert again, one by one. The refusal has undone all
    /// of them.
    fn retry_row_by_row(&mut self, error: PyErr, first: usize, aborted_by: Option<Failure>) {
        let sets = self
            .multi_row
            .as_mut()
            .map(MultiRowInsert::take_sets)
            .unwrap_or_default();
        self.index = first;
        self.retry = Some(RowByRowRetry {
            error,
            first,
            aborted_by,
            left: sets.len(),
            probe: RetryProbe::NotSent,
        });
        for set in sets.into_iter().rev() {
            self.encoded_bytes += set.values_size();
            self.encoded_sets.push_front(set);
        }
    }

    /// Counts a row that was accepted. If all rows are accepted one by one, the error is that of
    /// the multi-row insert.
    fn count_retried_row(&mut self, py: Python<'_>) {
        if let Some(retry) = &mut self.retry {
            retry.left = retry.left.saturating_sub(1);
        }
        let over = self.retry.take_if(|retry| retry.left == 0);
        if let Some(RowByRowRetry { error, first, .. }) = over {
            self.fail(py, error, first);
        }
    }

    /// Keeps the first error.
    fn fail(&mut self, py: Python<'_>, error: PyErr, index: usize) {
        if self.error.is_none() {
            // Our exceptions have this attribute; those of user code may reject it.
            let _ = error.value(py).setattr(intern!(py, "index"), index);
            self.error = Some(error);
        }
    }

    fn take_error(&mut self, py: Python<'_>) -> PyErr {
        let error = self.error.take();
        let error = error.unwrap_or_else(|| errors::interface(py, "there is no error to tell"));
        if self.later_sets_ran {
            let _ = error.value(py).setattr(intern!(py, "later_sets"), true);
        }
        error
    }
}
