//! Buffered rows of an unfinished result.
//!
//! A result that does not fit one message is a [`Stream`]. Its connection reads on while few rows
//! wait, or while other statements are outstanding after it. So the server waits for a slow
//! reader, and a second statement does not wait for the reader of the first one.
//!
//! `max_buffered_bytes` limits the memory for the rows in front of a second statement. A blocking
//! call moves more rows to the file of a [`Backlog`]. An event loop must not wait for a disk, so
//! there the stream fails.

use std::io;
use std::sync::{Mutex, MutexGuard, PoisonError};

use dqlite_proto::{DecodeError, RowsFrame, Ticket};
use pyo3::PyTraverseError;
use pyo3::gc::PyVisit;
use pyo3::prelude::*;
use pyo3::types::{PyList, PyString};

use crate::errors;
use crate::gil::{Guarded, enter, release};
use crate::interpreter::future::resolve;
use crate::session::backlog::{Backlog, count_rows};
use crate::session::pending_statement::PendingStatement;
use crate::values::arrow::{ArrowOptions, ArrowTable, BatchBuilder};
use crate::values::decode::Collector;

/// The number of waiting rows at which the connection stops reading.
const MAX_WAITING_ROWS: usize = 1000;

/// An unfinished result; the stub has the documentation.
#[pyclass(frozen, module = "dqlite._native")]
pub(crate) struct Stream {
    state: Guarded<Mutex<StreamState>>,
}

struct StreamState {
    collector: Option<Collector>,
    /// Takes the rows after Arrow was requested.
    builder: Option<BatchBuilder>,
    /// The messages behind the decoded rows; `None` if there are none.
    backlog: Option<Backlog>,
    columns: Vec<Py<PyString>>,
    tags: Vec<Vec<u8>>,
    error: Option<PyErr>,
    /// True if no more messages are taken from the connection.
    done: bool,
    /// True if the rest of the result was dropped. The end of the rows is an error then.
    is_cut_short: bool,
    waiter: Option<Py<PyAny>>,
    bytes: usize,
    frames: usize,
    rows_max: usize,
    max_buffered_bytes: usize,
}

impl StreamState {
    /// Returns true if the last row is decoded.
    const fn is_complete(&self) -> bool {
        self.done && self.backlog.is_none()
    }
}

/// A stream whose result is still being read.
pub(crate) struct OpenStream {
    pub(crate) ticket: Ticket,
    pub(crate) call: PendingStatement,
    pub(crate) stream: Py<Stream>,
}

impl Stream {
    /// Creates a stream with the rows of the first message.
    pub(crate) fn of(
        py: Python<'_>,
        collector: Option<Collector>,
        max_buffered_bytes: usize,
    ) -> PyResult<Py<Self>> {
        let (columns, tags) = collector
            .as_ref()
            .map_or_else(Default::default, |collector| collector.described(py));
        let state = StreamState {
            collector,
            builder: None,
            backlog: None,
            columns,
            tags,
            error: None,
            done: false,
            is_cut_short: false,
            waiter: None,
            bytes: 0,
            frames: 1,
            rows_max: MAX_WAITING_ROWS,
            max_buffered_bytes,
        };

        Py::new(
            py,
            Self {
                state: Guarded::new(Mutex::new(state)),
            },
        )
    }

    fn state(&self) -> MutexGuard<'_, StreamState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Adds the rows of a message.
    pub(crate) fn push(&self, py: Python<'_>, frame: &RowsFrame) -> Result<(), DecodeError> {
        let decoded = self.decode(py, frame);
        let waiter = {
            let mut state = self.state();
            state.bytes += frame.row_bytes();
            state.frames += 1;
            state.done |= frame.is_done();
            state.waiter.take()
        };
        wake(py, waiter);
        decoded
    }

    /// Adds a message whose rows are decoded only when the reader needs them.
    pub(crate) fn defer(&self, py: Python<'_>, frame: &RowsFrame) -> Result<(), DecodeError> {
        let (rows, mut state) = (count_rows(frame)?, self.state());
        if state.done {
            return Ok(());
        }
        let max = state.max_buffered_bytes;
        let mut backlog = state.backlog.take().unwrap_or_else(|| Backlog::new(max));
        let pushed = backlog.push(frame, rows);
        state.backlog = Some(backlog).filter(|backlog| !backlog.is_empty());
        state.frames += 1;
        state.done = frame.is_done() && pushed.is_ok();
        drop(state);
        pushed.unwrap_or_else(|error| self.fail(py, file_error(py, &error)));
        Ok(())
    }

    /// Decodes messages of the backlog until there is something to take.
    fn catch_up(&self, py: Python<'_>) {
        while self.state().backlog.is_some() && !self.has_rows(py) {
            let mut state = self.state();
            let Some(frame) = state.backlog.as_mut().map(Backlog::pop) else {
                return;
            };
            state.backlog.take_if(|backlog| backlog.is_empty());
            drop(state);
            let decode = |frame| self.decode(py, &frame).map_err(io::Error::other);
            if let Err(error) = frame.and_then(decode) {
                self.fail(py, file_error(py, &error));
                self.state().backlog = None;
            }
        }
    }

    fn decode(&self, py: Python<'_>, frame: &RowsFrame) -> Result<(), DecodeError> {
        if let Some(builder) = &mut self.state().builder {
            return builder.take(frame);
        }
        // Decoding runs Python code, so the lock must be free.
        let Some(mut collector) = self.state().collector.take() else {
            return Ok(());
        };
        // The collector has the column names from the first message, and needs no cache.
        let decoded = collector.take(py, frame, &mut None);
        self.state().collector = Some(collector);
        decoded
    }

    /// Ends the stream before its last row, so that a reader that is left raises an error. Most
    /// such streams have no reader, so the error is only created when rows are taken.
    pub(crate) fn cut_short(&self, py: Python<'_>) {
        let waiter = {
            let mut state = self.state();
            (state.done, state.is_cut_short) = (true, true);
            state.waiter.take()
        };
        wake(py, waiter);
    }

    /// Drops the waiting rows and those that follow.
    pub(crate) fn discard(&self) {
        let mut state = self.state();
        (state.backlog, state.done) = (None, true);
        let dropped = (state.collector.take(), state.builder.take());
        drop(state);
        drop(dropped);
    }

    /// Ends the stream with an error, which is raised after the rows that arrived before it.
    pub(crate) fn fail(&self, py: Python<'_>, error: PyErr) {
        let waiter = {
            let mut state = self.state();
            state.done = true;
            state.error.get_or_insert(error);
            state.waiter.take()
        };
        wake(py, waiter);
    }

    /// Returns true if enough rows wait, so that reading should stop.
    pub(crate) fn is_full(&self, py: Python<'_>) -> bool {
        if let Some(builder) = &self.state().builder {
            return builder.is_ready();
        }
        let rows_max = self.state().rows_max;
        self.waiting(py) >= rows_max
    }

    /// Returns true if the buffered rows exceed the limit.
    pub(crate) fn is_overflowing(&self) -> bool {
        let state = self.state();
        state.bytes > state.max_buffered_bytes
    }

    /// The error for exceeding that limit.
    pub(crate) fn overflow(&self, py: Python<'_>) -> PyErr {
        overflow(py, self.state().max_buffered_bytes)
    }

    /// The number of rows that have arrived.
    pub(crate) fn seen(&self) -> usize {
        let state = self.state();
        let decoded = match &state.builder {
            Some(builder) => builder.seen(),
            None => state.collector.as_ref().map_or(0, Collector::seen),
        };
        decoded + state.backlog.as_ref().map_or(0, |backlog| backlog.rows)
    }

    /// Returns true if there are rows to take, or the stream has ended.
    pub(crate) fn is_ready(&self, py: Python<'_>) -> bool {
        self.has_rows(py) || self.state().backlog.is_some() || self.state().done
    }

    /// Returns true if decoded rows or a complete Arrow batch wait.
    fn has_rows(&self, py: Python<'_>) -> bool {
        let has_batch = self.state().builder.as_ref().map(BatchBuilder::is_ready);
        has_batch.unwrap_or_else(|| self.waiting(py) > 0)
    }

    /// Resolves `future` when there are rows to take, or the stream ends.
    pub(crate) fn call_back(&self, future: Py<PyAny>) {
        let old = self.state().waiter.replace(future);
        drop(old);
    }

    fn waiting(&self, py: Python<'_>) -> usize {
        let state = self.state();
        let collector = state.collector.as_ref();
        collector.map_or(0, |collector| collector.rows_list().bind(py).len())
    }
}

#[pymethods]
impl Stream {
    #[getter]
    fn columns<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyList>> {
        let state = self.state();
        let names: Vec<_> = state.columns.iter().map(|n| n.clone_ref(py)).collect();
        drop(state);
        PyList::new(py, names)
    }

    #[getter]
    fn tags(&self) -> Vec<Vec<u16>> {
        let state = self.state();
        let rows = state.tags.iter();
        rows.map(|row| row.iter().map(|tag| u16::from(*tag)).collect())
            .collect()
    }

    #[getter]
    fn done(&self) -> bool {
        self.state().is_complete()
    }

    /// The number of messages that have arrived.
    #[getter]
    fn frames(&self) -> usize {
        self.state().frames
    }

    /// Sets the number of waiting rows at which reading stops.
    fn prefetch(&self, rows: usize) {
        self.state().rows_max = rows.max(1);
    }

    /// Takes the waiting rows. If there are none, raises the error that ended the result.
    fn take(&self, py: Python<'_>) -> PyResult<Py<PyList>> {
        let _permit = enter(py);
        self.catch_up(py);
        let fresh = PyList::empty(py).unbind();
        let (rows, failed) = {
            let mut state = self.state();
            state.bytes = 0;
            let done = state.is_complete();
            match state.collector.as_mut() {
                Some(collector) => {
                    let failed = if done { collector.take_failed() } else { None };
                    let count = collector.rows_list().bind(py).len();
                    (collector.swap_rows(fresh, count), failed)
                }
                None => (fresh, None),
            }
        };

        if !rows.bind(py).is_empty() {
            if let Some(failed) = failed {
                self.state().error.get_or_insert(failed);
            }
            return Ok(rows);
        }

        let error = self.state().error.take();
        let is_cut_short = self.state().is_cut_short;
        match failed.or(error) {
            Some(error) => Err(error),
            None if is_cut_short => Err(cut_short_error(py)),
            None => Ok(rows),
        }
    }

    /// Converts the rest of the result to Arrow: the last `left` rows that were taken, the waiting
    /// rows, and all that follow.
    fn to_arrow(
        &self,
        py: Python<'_>,
        left: usize,
        batch_rows: usize,
        types: Vec<(String, String)>,
        whole: bool,
    ) -> PyResult<()> {
        let _permit = enter(py);
        let options = ArrowOptions::of(py, batch_rows, types, whole)?;
        let waiting = self.waiting(py);
        let mut state = self.state();
        let names = state.columns.iter().map(|name| name.extract(py));
        let names = names.collect::<PyResult<Vec<String>>>()?;

        if state.builder.is_some() {
            drop(state);
            return Err(errors::interface(
                py,
                "the rest of this result went to Arrow",
            ));
        }
        let Some(collector) = state.collector.take() else {
            return Ok(());
        };
        drop(state);

        // Exceptions run Python code, so the lock must be free.
        let builder = BatchBuilder::of(py, names, options, collector.kept(), left + waiting);
        let mut state = self.state();
        let unused = match builder {
            Ok(mut builder) => {
                builder.begin_at(collector.seen());
                state.builder = Some(builder);
                Ok(collector)
            }
            Err(error) => {
                state.collector = Some(collector);
                Err(error)
            }
        };
        drop(state);
        unused.map(drop)
    }

    /// Returns the next complete Arrow batch, or the whole table at the end.
    ///
    /// Raises the error that ended the result after the batches that arrived before it.
    fn take_arrow(&self, py: Python<'_>) -> PyResult<Option<ArrowTable>> {
        let _permit = enter(py);
        self.catch_up(py);
        let mut state = self.state();
        if state.is_cut_short && !state.builder.as_ref().is_some_and(BatchBuilder::is_ready) {
            drop(state);
            return Err(cut_short_error(py));
        }

        state.bytes = 0;
        let (done, lost) = (
            state.is_complete(),
            state.error.is_some() || state.is_cut_short,
        );
        let Some(mut builder) = state.builder.take() else {
            return Ok(None);
        };
        drop(state);

        // Exceptions run Python code, so the lock must be free.
        let next = if lost && !builder.is_ready() {
            Ok(None)
        } else {
            builder.next(py, done && !lost)
        };

        let mut state = self.state();
        state.builder = Some(builder);
        let error = match &next {
            Ok(None) => state.error.take(),
            _ => None,
        };
        drop(state);
        error.map_or(next, Err)
    }

    fn __traverse__(&self, visit: PyVisit<'_>) -> Result<(), PyTraverseError> {
        let Ok(state) = self.state.try_lock() else {
            return Ok(());
        };
        if let Some(collector) = &state.collector {
            visit.call(collector.rows_list())?;
        }
        state.waiter.as_ref().map_or(Ok(()), |one| visit.call(one))
    }

    fn __clear__(&self) {
        let taken = {
            let mut state = self.state();
            (state.collector.take(), state.waiter.take())
        };
        release(taken);
    }
}

/// The error for a result whose buffered rows exceed the limit.
fn overflow(py: Python<'_>, bytes: usize) -> PyErr {
    let text = format!(
        "more than {} MiB of an unread result were in the way of another statement: \
         raise max_buffered_bytes, or use a second connection",
        bytes >> 20
    );
    errors::ExceptionBuilder::new(py, "OperationalError", text).error()
}

/// The error for the reader of a result whose rest was dropped.
fn cut_short_error(py: Python<'_>) -> PyErr {
    errors::interface(
        py,
        "the rest of this result was dropped before it was read: its cursor was closed or has run \
         another statement, or its connection went back to the pool; run the query again",
    )
}

/// The error for a backlog that cannot be written or read.
fn file_error(py: Python<'_>, error: &io::Error) -> PyErr {
    let text = format!(
        "another statement needed the connection, and the unread rows of this result could not be \
         kept in a temporary file in {}: {error}; raise max_buffered_bytes, or use a second \
         connection",
        std::env::temp_dir().display()
    );
    errors::ExceptionBuilder::new(py, "OperationalError", text).error()
}

fn wake(py: Python<'_>, waiter: Option<Py<PyAny>>) {
    if let Some(waiter) = waiter {
        resolve(py, &waiter, Ok(py.None()));
    }
}
