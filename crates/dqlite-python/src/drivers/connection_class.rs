//! The Python methods of [`Connection`]. They are apart from its state, because they call the
//! modules that use that state.

use std::sync::Arc;

use dqlite_proto::Violation;
use dqlite_proto::transaction_status::WriteLock;
use pyo3::PyTraverseError;
use pyo3::exceptions::PyBaseException;
use pyo3::gc::PyVisit;
use pyo3::prelude::*;
use pyo3::types::{PyString, PyTuple};

use crate::drivers::blocking;
use crate::drivers::event_loop::{self, backpressure, cancellation, executemany};
use crate::errors;
use crate::gil::{enter, release};
use crate::session::connection::{Connection, NearTransaction, SocketState};
use crate::session::functions::Definitions;
use crate::session::pending_statement::{PendingStatement, SendOptions};
use crate::session::row_stream::Stream;
use crate::statement::{self, Statement};
use crate::values::result_shape::ResultShape;

#[pymethods]
impl Connection {
    #[getter]
    fn address(&self) -> &str {
        &self.address
    }

    #[getter]
    fn closed(&self) -> bool {
        match &self.state().link {
            SocketState::Available(link) => link.session().is_lost(),
            SocketState::Borrowed(_) => false,
            SocketState::Closed => true,
        }
    }

    /// The reason that the server sent before it closed the connection.
    #[getter]
    fn close_reason(&self) -> Option<String> {
        self.state().close_reason.clone()
    }

    fn kill_error(&self, py: Python<'_>) -> Option<Py<PyBaseException>> {
        let was_killed = self.state().has_killed_transaction();
        was_killed.then(|| errors::killed(py, &self.address).into_value(py))
    }

    #[getter]
    fn foreign(&self) -> bool {
        self.affinity.is_foreign()
    }

    #[getter]
    fn in_transaction(&self) -> bool {
        self.state().transaction().is_open()
    }

    #[getter]
    fn holds_write_lock(&self) -> bool {
        self.state().transaction().write_lock() == WriteLock::Held
    }

    #[getter]
    fn locks_rows(&self) -> bool {
        self.state().transaction().write_lock() == WriteLock::ForEachWrite
    }

    fn needs_whole_lock(&self, sql: &Bound<'_, PyString>) -> PyResult<bool> {
        let statement = Statement::parse(sql.py(), statement::text(sql)?)?;
        let mut state = self.state();
        let session = state.link().map(|link| link.session());
        Ok(session.is_some_and(|it| it.needs_whole_lock(statement.kind, &statement.sql)))
    }

    fn needs_write_lock(&self, sql: &Bound<'_, PyString>) -> PyResult<bool> {
        let statement = Statement::parse(sql.py(), statement::text(sql)?)?;
        let mut state = self.state();
        let session = state.link().map(|link| link.session());
        Ok(session.is_some_and(|it| it.needs_write_lock(statement.kind, &statement.sql)))
    }

    #[getter]
    const fn has_barriers(&self) -> bool {
        self.has_barriers
    }

    #[getter]
    const fn has_receipts(&self) -> bool {
        self.has_receipts
    }

    fn follow_leader(&self, previous: Option<&Self>) -> Vec<String> {
        self.follow(previous)
    }

    #[getter]
    fn lost_begin(&self) -> Option<String> {
        self.state().lost_begin().map(str::to_owned)
    }

    #[getter]
    fn has_replies(&self) -> bool {
        let state = self.state();
        !state.streams.is_empty() || state.drain_until.is_some()
    }

    fn near_transaction(&self) -> Option<NearTransaction> {
        self.state().near_transaction()
    }

    fn carry(&self, py: Python<'_>, transaction: &NearTransaction) -> PyResult<bool> {
        self.continue_transaction(py, transaction)
    }

    fn begin_with_next(&self, py: Python<'_>, begin: &str) -> PyResult<bool> {
        self.affinity.check_process(py)?;

        let transaction = match self.state().link() {
            Some(link) => link.session().transaction_to_begin(begin),
            None => None,
        };
        match transaction {
            Some(transaction) => self.continue_transaction(py, &NearTransaction(transaction)),
            None => Ok(false),
        }
    }

    #[getter]
    fn has_only_begun(&self) -> bool {
        (self.state().link()).is_some_and(|link| link.session().has_only_begun())
    }

    fn delay_savepoint(
        &self,
        py: Python<'_>,
        projection: &ResultShape,
        sql: &str,
    ) -> PyResult<Option<Py<PyAny>>> {
        self.affinity.check_process(py)?;

        let statement = Statement::parse(py, sql)?;
        let answer = PendingStatement::nothing(py, &statement, *projection, 0, 0)?;
        let is_delayed = !answer.is_none(py)
            && (self.state().link()).is_some_and(|link| link.session_mut().delay_savepoint(sql));
        Ok(is_delayed.then_some(answer))
    }

    fn settings(&self) -> Vec<String> {
        self.state().settings()
    }

    #[getter(has_temporary_objects)]
    fn get_has_temporary_objects(&self) -> bool {
        self.has_temporary_objects()
    }

    fn forget_temporary_objects(&self) {
        if let Some(link) = self.state().link() {
            link.session_mut().forget_temporary_objects();
        }
    }

    fn check_functions(&self, py: Python<'_>) -> PyResult<()> {
        if self.has_functions {
            return Ok(());
        }
        Err(errors::violation(py, &Violation::NoFunctions))
    }

    fn use_functions(&self, definitions: &Definitions, callee: Py<PyAny>) {
        let mut state = self.state();
        if let Some(link) = state.link() {
            link.session_mut().use_functions(Arc::clone(&definitions.0));
        }
        let old = state.callee.replace(callee);
        drop(state);
        release(old);
    }

    #[getter]
    fn doubtful(&self) -> bool {
        self.state().transaction().is_doubtful()
    }

    #[getter]
    fn aborted(&self) -> Option<bool> {
        let reported = self.state().status_after_failure;
        reported.map(|status| status == dqlite_proto::TransactionStatus::Aborted)
    }

    #[getter]
    fn draining(&self) -> bool {
        self.state().drain_until.is_some()
    }

    #[getter]
    fn in_use(&self) -> bool {
        matches!(self.state().link, SocketState::Borrowed(_))
    }

    fn attach(
        slf: &Bound<'_, Self>,
        event_loop: &Bound<'_, PyAny>,
        selector: &Bound<'_, PyAny>,
    ) -> PyResult<()> {
        let _permit = enter(slf.py());
        event_loop::attach(slf, event_loop, selector)
    }

    #[pyo3(signature = (projection, sql, args, timeout, *, barrier = false))]
    fn submit<'py>(
        slf: &Bound<'py, Self>,
        projection: &ResultShape,
        sql: &Bound<'py, PyString>,
        args: &Bound<'py, PyTuple>,
        timeout: Option<f64>,
        barrier: bool,
    ) -> PyResult<Option<Bound<'py, PyAny>>> {
        let _permit = enter(slf.py());
        let statement = Statement::parse(slf.py(), statement::text(sql)?)?;
        let options = SendOptions { timeout, barrier };
        event_loop::submit(slf, *projection, statement, args, options, None, None)
    }

    fn submit_many<'py>(
        slf: &Bound<'py, Self>,
        projection: &ResultShape,
        sql: &Bound<'py, PyString>,
        sets: &Bound<'py, PyAny>,
        timeout: Option<f64>,
    ) -> PyResult<Option<Bound<'py, PyAny>>> {
        let _permit = enter(slf.py());
        let statement = Statement::parse(slf.py(), statement::text(sql)?)?;
        executemany::submit(slf, *projection, statement, sets, timeout)
    }

    fn run_many(
        &self,
        projection: &ResultShape,
        sql: &Bound<'_, PyString>,
        sets: &Bound<'_, PyAny>,
        timeout: Option<f64>,
    ) -> PyResult<Py<PyAny>> {
        let _permit = enter(sql.py());
        let statement = Statement::parse(sql.py(), statement::text(sql)?)?;
        blocking::run_many(self, *projection, statement, sets, timeout)
    }

    /// Limits the size of replies.
    fn limit_replies(&self, bytes: usize) {
        if let Some(link) = self.state().link() {
            link.session_mut().set_reply_bytes_max(bytes);
        }
    }

    fn forget(slf: &Bound<'_, Self>, future: &Bound<'_, PyAny>) -> PyResult<bool> {
        let _permit = enter(slf.py());
        cancellation::forget(slf, future)
    }

    fn more<'py>(
        slf: &Bound<'py, Self>,
        stream: &Bound<'py, Stream>,
    ) -> PyResult<Option<Bound<'py, PyAny>>> {
        let _permit = enter(slf.py());
        backpressure::more(slf, stream)
    }

    fn wait_more(
        &self,
        py: Python<'_>,
        stream: &Bound<'_, Stream>,
        timeout: Option<f64>,
    ) -> PyResult<()> {
        let _permit = enter(py);
        blocking::wait_more(self, py, stream, timeout)
    }

    fn leave(slf: &Bound<'_, Self>, stream: &Bound<'_, Stream>) -> PyResult<()> {
        let _permit = enter(slf.py());
        backpressure::leave(slf, stream)
    }

    fn leave_all(slf: &Bound<'_, Self>) -> PyResult<()> {
        let _permit = enter(slf.py());
        let py = slf.py();
        let streams: Vec<_> = {
            let state = slf.get().state();
            let streams = state.streams.iter();
            streams.map(|one| one.stream.clone_ref(py)).collect()
        };
        for stream in streams {
            backpressure::leave(slf, stream.bind(py))?;
        }
        Ok(())
    }

    fn drained<'py>(slf: &Bound<'py, Self>) -> PyResult<Bound<'py, PyAny>> {
        let _permit = enter(slf.py());
        cancellation::drained(slf)
    }

    #[pyo3(signature = (projection, sql, args, timeout, *, barrier = false))]
    fn run(
        &self,
        py: Python<'_>,
        projection: &ResultShape,
        sql: &Bound<'_, PyString>,
        args: &Bound<'_, PyTuple>,
        timeout: Option<f64>,
        barrier: bool,
    ) -> PyResult<Py<PyAny>> {
        let _permit = enter(py);
        let options = SendOptions { timeout, barrier };
        blocking::run(self, py, *projection, statement::text(sql)?, args, options)
    }

    fn staleness(&self, py: Python<'_>, timeout: Option<f64>) -> PyResult<Option<f64>> {
        let _permit = enter(py);
        blocking::staleness(self, py, timeout)
    }

    fn interrupt(&self, py: Python<'_>) -> PyResult<()> {
        self.affinity.check_process(py)?;
        blocking::interrupt(self);
        Ok(())
    }

    fn forgive(&self) {
        self.interrupt_flag.clear();
    }

    fn terminate(slf: &Bound<'_, Self>) -> PyResult<()> {
        let _permit = enter(slf.py());
        let py = slf.py();
        let affinity = &slf.get().affinity;
        let elsewhere = !affinity.is_foreign() && !affinity.is_inside(py);
        match affinity.event_loop(py) {
            Some(event_loop) if elsewhere && !event_loop::is_closed(event_loop)? => {
                let call = slf.getattr("terminate")?;
                event_loop
                    .call_method1("call_soon_threadsafe", (call,))
                    .map(drop)
            }
            _ => {
                close(slf);
                Ok(())
            }
        }
    }

    /// Called by the event loop when the socket is readable.
    fn _on_readable(slf: &Bound<'_, Self>) {
        let _permit = enter(slf.py());
        event_loop::on_readable(slf);
    }

    /// Called in the next round of the event loop, to continue with data that was read.
    fn _on_resume(slf: &Bound<'_, Self>) {
        let _permit = enter(slf.py());
        event_loop::on_resume(slf);
    }

    /// Called by the event loop when the socket is writable.
    fn _on_writable(slf: &Bound<'_, Self>) {
        let _permit = enter(slf.py());
        event_loop::on_writable(slf);
    }

    /// Called by the event loop when the earliest deadline may have passed.
    fn _on_timer(slf: &Bound<'_, Self>) -> PyResult<()> {
        let _permit = enter(slf.py());
        cancellation::on_timer(slf)
    }

    fn __traverse__(&self, visit: PyVisit<'_>) -> Result<(), PyTraverseError> {
        let Some(state) = self.try_state() else {
            return Ok(());
        };

        for waiting in &state.waiting {
            visit.call(&waiting.future)?;
            visit.call(waiting.call.rows_list())?;
        }
        for streaming in &state.streams {
            visit.call(&streaming.stream)?;
        }
        if let Some(pending) = &state.many {
            visit.call(&pending.many.sets)?;
            visit.call(pending.many.call.rows_list())?;
            visit.call(&pending.future)?;
        }
        for object in state.drained.iter().chain(&state.callee) {
            visit.call(object)?;
        }
        state
            .timer
            .as_ref()
            .map_or(Ok(()), |timer| visit.call(&timer.handle))
    }

    fn __clear__(&self) {
        let taken = {
            let mut state = self.state();
            state.link = SocketState::Closed;
            let drained = std::mem::take(&mut state.drained);
            (
                std::mem::take(&mut state.waiting),
                state.many.take(),
                std::mem::take(&mut state.streams),
                drained,
                state.callee.take(),
                state.timer.take(),
            )
        };
        release(taken);
    }
}

/// Closes the socket at once. Outstanding statements fail.
fn close(slf: &Bound<'_, Connection>) {
    let connection = slf.get();
    if connection.affinity.is_foreign() {
        let mut state = connection.state();
        drop(state.take_link());
        state.link = SocketState::Closed;
        return;
    }
    blocking::cut(connection);
    event_loop::close(slf);
    connection.interrupt_flag.close();
}
