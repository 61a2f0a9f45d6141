//! The order of statements on a connection of an event loop, and the fast path for sending them.
//!
//! Statements run in the order in which they were called. Inside a transaction block they have an
//! order of their own, while statements of other tasks wait for the end of the block. If the lock
//! is free and a session is open, [`StatementLock::submit`] sends a statement in one call. Python
//! does everything else (waiting, connecting, retrying) and holds the lock meanwhile.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use pyo3::PyTraverseError;
use pyo3::gc::PyVisit;
use pyo3::prelude::*;
use pyo3::types::{PyEllipsis, PyList, PyString, PyTuple};

use crate::drivers::event_loop;
use crate::gil::once::intern;
use crate::gil::{Guarded, enter, release};
use crate::interpreter::future::StatementFuture;
use crate::session::connection::Connection;
use crate::session::decider::Decider;
use crate::session::pending_statement::SendOptions;
use crate::session::statement_queue::{StatementLockGuard, StatementQueue};
use crate::statement::{self, Statement};
use crate::values::result_shape::ResultShape;

/// The number of statements that are found by the address of their Python string.
const CACHED_STATEMENTS: usize = 16;

/// The statement lock of one connection and its current session; the stub has the documentation.
#[pyclass(frozen, name = "Lane", module = "dqlite._native")]
pub(crate) struct StatementLock {
    /// The context variable with the transaction blocks around the running task.
    blocks: Py<PyAny>,
    /// The delayed commits of all connections. Any thread can add one without telling this lock,
    /// so `shut` cannot stand for them.
    delayed_commits: Py<PyList>,
    decider: Py<Decider>,
    queue: Arc<StatementQueue>,
    state: Guarded<Mutex<LockState>>,
}

#[derive(Default)]
struct LockState {
    session: Option<Py<Connection>>,
    /// The other session of the level `fresh`.
    parked: Option<Py<Connection>>,
    timeout: Option<f64>,
    /// The time of the last statement on the fast path.
    since: Option<Instant>,
    /// True if the fast path is closed.
    shut: bool,
    block: Option<Py<PyAny>>,
    cached: [Option<(Py<PyString>, Arc<Statement>)>; CACHED_STATEMENTS],
}

impl StatementLock {
    fn state(&self) -> MutexGuard<'_, LockState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn within(&self, py: Python<'_>, block: &Py<PyAny>) -> PyResult<bool> {
        let around = self.blocks.bind(py).call_method0(intern!(py, "get"))?;
        Ok(around.cast::<PyTuple>()?.iter().any(|one| one.is(block)))
    }

    /// Returns the statement for a text; it is looked up by the address of the string, then by its
    /// content.
    fn statement(&self, sql: &Bound<'_, PyString>) -> PyResult<Arc<Statement>> {
        let at = (sql.as_ptr().addr() >> 5) % CACHED_STATEMENTS;
        if let Some((text, statement)) = &self.state().cached[at]
            && text.is(sql)
        {
            return Ok(Arc::clone(statement));
        }
        let statement = Statement::parse(sql.py(), statement::text(sql)?)?;
        if statement.is_short() {
            let entry = (sql.clone().unbind(), Arc::clone(&statement));
            let old = self.state().cached[at].replace(entry);
            drop(old);
        }
        Ok(statement)
    }
}

#[pymethods]
impl StatementLock {
    #[new]
    fn new(
        blocks: Py<PyAny>,
        delayed_commits: Py<PyList>,
        decider: Py<Decider>,
        timeout: Option<f64>,
    ) -> Self {
        let state = LockState {
            timeout,
            ..LockState::default()
        };
        Self {
            blocks,
            delayed_commits,
            decider,
            queue: Arc::default(),
            state: Guarded::new(Mutex::new(state)),
        }
    }

    /// Sets the sessions, and opens or closes the fast path.
    #[pyo3(name = "use")]
    fn adopt(
        &self,
        session: Option<Py<Connection>>,
        parked: Option<Py<Connection>>,
        is_open: bool,
    ) {
        let mut state = self.state();
        let old = (
            std::mem::replace(&mut state.session, session),
            std::mem::replace(&mut state.parked, parked),
        );
        state.shut = !is_open;
        drop(state);
        drop(old);
    }

    /// Sets the current transaction block.
    fn set_block(&self, block: Option<Py<PyAny>>) {
        let old = std::mem::replace(&mut self.state().block, block);
        release(old);
    }

    /// Returns true if the running task is inside the block.
    fn is_inside(&self, py: Python<'_>) -> PyResult<bool> {
        let block = self.state().block.as_ref().map(|block| block.clone_ref(py));
        block.map_or(Ok(false), |block| self.within(py, &block))
    }

    /// Takes the lock if it is free.
    fn take(&self, inside: bool) -> bool {
        self.queue.take(inside)
    }

    /// Adds a future to the queue. It is resolved when its owner holds the lock.
    fn queue(&self, inside: bool, place: Py<PyAny>) {
        self.queue.push(inside, place);
    }

    /// The seconds since the last statement on the fast path.
    fn age(&self) -> f64 {
        let since = self.state().since;
        since.map_or(0.0, |since| since.elapsed().as_secs_f64())
    }

    /// Returns true if the session is open and idle.
    fn is_clean(&self, py: Python<'_>) -> bool {
        let state = self.state();
        let session = state.session.as_ref().filter(|_| !state.shut);
        let session = session.map(|session| session.clone_ref(py));
        drop(state);
        session.is_some_and(|session| session.get().is_clean())
    }

    /// Releases the lock.
    fn give(&self, py: Python<'_>, inside: bool) {
        let _permit = enter(py);
        self.queue.release(py, inside);
    }

    /// Sends a statement on the fast path. Returns None if that is closed or busy; nothing was done
    /// then.
    #[pyo3(signature = (projection, sql, args, timeout, answer = None))]
    fn submit<'py>(
        slf: &Bound<'py, Self>,
        projection: &ResultShape,
        sql: &Bound<'py, PyString>,
        args: &Bound<'py, PyTuple>,
        timeout: &Bound<'py, PyAny>,
        answer: Option<Bound<'py, StatementFuture>>,
    ) -> PyResult<Option<Bound<'py, PyAny>>> {
        let _permit = enter(slf.py());
        let (py, lock) = (slf.py(), slf.get());

        // Python must first end a delayed commit that this statement could notice.
        if !lock.delayed_commits.bind(py).is_empty() {
            return Ok(None);
        }

        let (session, block, default) = {
            let state = lock.state();
            let Some(session) = state.session.as_ref().filter(|_| !state.shut) else {
                return Ok(None);
            };
            let block = state.block.as_ref().map(|block| block.clone_ref(py));
            (session.clone_ref(py), block, state.timeout)
        };

        // Python must see the statement that drops the last one, because this server does not tell.
        if !session.get().has_receipts && session.get().has_temporary_objects() {
            return Ok(None);
        }

        let inside = match &block {
            Some(block) => lock.within(py, block)?,
            None => false,
        };
        let statement = lock.statement(sql)?;
        let timeout = if timeout.is(PyEllipsis::get(py)) {
            default
        } else {
            timeout.extract::<Option<f64>>()?
        };

        if !lock.take(inside) {
            return Ok(None);
        }
        if session.get().is_near() {
            let leader = lock.state().parked.as_ref().map(|it| it.clone_ref(py));
            let leader = leader.as_ref().map(Py::get);
            if !(lock.decider.get()).keeps_near(&statement, session.get(), leader) {
                lock.give(py, inside);
                return Ok(None);
            }
        }

        let held = StatementLockGuard::new(Arc::clone(&lock.queue), inside);
        lock.state().since = Some(Instant::now());

        let sent = event_loop::submit(
            session.bind(py),
            *projection,
            statement,
            args,
            SendOptions {
                timeout,
                barrier: false,
            },
            Some(held),
            answer,
        );

        // Dropping the guard does not release the lock.
        if !matches!(sent, Ok(Some(_))) {
            lock.queue.release(py, inside);
        }
        sent
    }

    fn __traverse__(&self, visit: PyVisit<'_>) -> Result<(), PyTraverseError> {
        let Ok(state) = self.state.try_lock() else {
            return Ok(());
        };
        for session in [&state.session, &state.parked].into_iter().flatten() {
            visit.call(session)?;
        }
        if let Some(block) = &state.block {
            visit.call(block)?;
        }
        self.queue.traverse(&visit)
    }

    fn __clear__(&self) {
        let taken = std::mem::take(&mut *self.state());
        release(taken);
        self.queue.clear();
    }
}
