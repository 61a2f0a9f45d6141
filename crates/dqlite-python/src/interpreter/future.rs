//! The future of a statement. Its task continues within the callback that read the reply, not in
//! the next round of the event loop.
//!
//! It is future-like in the sense of `asyncio`, which tests `_asyncio_future_blocking`. It resumes
//! a task directly only where no task runs, that is in callbacks of the event loop. Elsewhere, and
//! if that fails, it schedules the task. Tasks of trio wait in their own way.

use std::cell::Cell;
use std::sync::{Mutex, MutexGuard, PoisonError};

use pyo3::PyTraverseError;
use pyo3::exceptions::{PyBaseException, PyRuntimeError, PyStopIteration};
use pyo3::gc::PyVisit;
use pyo3::prelude::*;
use pyo3::sync::PyOnceLock;
use pyo3::types::PyDict;

use crate::errors;
use crate::gil::once::{get_or_make, intern};
use crate::gil::{Guarded, enter, release};

thread_local! {
    /// True while a callback of the event loop runs in this thread, and no user code within it.
    static IN_CALLBACK: Cell<bool> = const { Cell::new(false) };
}

/// Runs a callback of the event loop. Tasks may be resumed within it.
pub(crate) fn in_callback<T>(work: impl FnOnce() -> T) -> T {
    let before = IN_CALLBACK.replace(true);
    let done = work();
    IN_CALLBACK.set(before);
    done
}

/// The future of one statement; the stub has the documentation.
#[pyclass(frozen, name = "Answer", module = "dqlite._native")]
pub(crate) struct StatementFuture {
    event_loop: Guarded<Py<PyAny>>,
    /// True if its task belongs to trio.
    trio: bool,
    state: Guarded<Mutex<FutureState>>,
}

struct FutureState {
    result: FutureResult,
    blocking: bool,
    callbacks: Vec<(Py<PyAny>, Option<Py<PyAny>>)>,
}

enum FutureResult {
    Pending,
    Done(Py<PyAny>),
    /// The traceback refers to frames that hold this future, so the garbage collector must see it.
    Failed(Py<PyBaseException>),
    /// With the message of `cancel`, by which anyio recognizes its own cancellation.
    Cancelled(Option<Py<PyAny>>),
}

impl StatementFuture {
    /// Creates a pending future.
    pub(crate) fn new(event_loop: Py<PyAny>, trio: bool) -> Self {
        Self {
            event_loop: Guarded::new(event_loop),
            trio,
            state: Guarded::new(Mutex::new(FutureState {
                result: FutureResult::Pending,
                blocking: false,
                callbacks: Vec::new(),
            })),
        }
    }

    fn state(&self) -> MutexGuard<'_, FutureState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sets the result and resumes the task. Returns false if it was resolved or cancelled before.
    pub(crate) fn settle(slf: &Bound<'_, Self>, answer: PyResult<Py<PyAny>>) -> bool {
        let callbacks = {
            let mut state = slf.get().state();
            if !matches!(state.result, FutureResult::Pending) {
                return false;
            }
            state.result = match answer {
                Ok(value) => FutureResult::Done(value),
                Err(error) => FutureResult::Failed(error.into_value(slf.py())),
            };
            std::mem::take(&mut state.callbacks)
        };
        for (callback, context) in callbacks {
            if !IN_CALLBACK.get() || !Self::resume(slf, &callback, context.as_ref()) {
                Self::schedule(slf, &callback, context.as_ref());
            }
        }
        true
    }

    /// Runs a callback now. Returns false if the task could not be entered.
    fn resume(slf: &Bound<'_, Self>, callback: &Py<PyAny>, context: Option<&Py<PyAny>>) -> bool {
        let py = slf.py();
        IN_CALLBACK.set(false);
        let ran = match context {
            Some(context) => context.call_method1(py, intern!(py, "run"), (callback, slf)),
            None => callback.call1(py, (slf,)),
        };
        IN_CALLBACK.set(true);

        match ran {
            Ok(_) => true,
            // A task lets only SystemExit and KeyboardInterrupt out.
            Err(error) if error.is_instance_of::<PyRuntimeError>(py) => false,
            Err(error) => {
                let throw = wrap_pyfunction!(throw, py).and_then(|throw| {
                    let event_loop = slf.get().event_loop.bind(py);
                    event_loop.call_method1(intern!(py, "call_soon"), (throw, error.into_value(py)))
                });
                if let Err(error) = throw {
                    error.write_unraisable(py, None);
                }
                true
            }
        }
    }

    /// Schedules a callback. A closed event loop refuses it; nothing waits there.
    fn schedule(slf: &Bound<'_, Self>, callback: &Py<PyAny>, context: Option<&Py<PyAny>>) {
        let py = slf.py();
        let keywords = PyDict::new(py);
        if let Some(context) = context {
            // Setting a key of a new dict fails only without memory.
            let _ = keywords.set_item(intern!(py, "context"), context);
        }
        let event_loop = slf.get().event_loop.bind(py);
        let _ = event_loop.call_method(intern!(py, "call_soon"), (callback, slf), Some(&keywords));
    }

    fn outcome(&self, py: Python<'_>) -> Option<PyResult<Py<PyAny>>> {
        match &self.state().result {
            FutureResult::Pending => None,
            FutureResult::Done(value) => Some(Ok(value.clone_ref(py))),
            FutureResult::Failed(error) => {
                let error = error.clone_ref(py).into_bound(py);
                Some(Err(PyErr::from_value(error.into_any())))
            }
            FutureResult::Cancelled(message) => {
                let message = message.as_ref().map(|it| it.clone_ref(py));
                Some(Err(cancelled(py, message)))
            }
        }
    }

    fn told(&self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        self.outcome(py)
            .unwrap_or_else(|| Err(errors::interface(py, "the answer has not come yet")))
    }
}

#[pymethods]
impl StatementFuture {
    /// Creates a future for a statement that is sent later.
    #[new]
    fn made(event_loop: Py<PyAny>, trio: bool) -> Self {
        Self::new(event_loop, trio)
    }

    fn set_result(slf: &Bound<'_, Self>, value: Py<PyAny>) -> bool {
        let _permit = enter(slf.py());
        Self::settle(slf, Ok(value))
    }

    fn set_exception(slf: &Bound<'_, Self>, error: Bound<'_, PyAny>) -> bool {
        let _permit = enter(slf.py());
        Self::settle(slf, Err(PyErr::from_value(error)))
    }

    fn __await__(slf: Bound<'_, Self>) -> PyResult<Bound<'_, PyAny>> {
        let _permit = enter(slf.py());
        if !slf.get().trio {
            return Ok(slf.into_any());
        }
        let py = slf.py();
        let event_loop = slf.get().event_loop.bind(py).clone();
        event_loop
            .call_method1(intern!(py, "wait_for"), (slf,))?
            .call_method0(intern!(py, "__await__"))
    }

    const fn __iter__(slf: Py<Self>) -> Py<Self> {
        slf
    }

    fn __next__(slf: &Bound<'_, Self>) -> PyResult<Py<Self>> {
        let py = slf.py();
        match slf.get().outcome(py) {
            None => {
                slf.get().state().blocking = true;
                Ok(slf.clone().unbind())
            }
            Some(Ok(value)) => Err(PyStopIteration::new_err((value,))),
            Some(Err(error)) => Err(error),
        }
    }

    #[getter]
    fn _asyncio_future_blocking(&self) -> bool {
        self.state().blocking
    }

    #[setter]
    #[pyo3(name = "_asyncio_future_blocking")]
    fn set_blocking(&self, blocking: bool) {
        self.state().blocking = blocking;
    }

    fn get_loop(&self, py: Python<'_>) -> Py<PyAny> {
        self.event_loop.clone_ref(py)
    }

    #[pyo3(signature = (callback, *, context = None))]
    fn add_done_callback(slf: &Bound<'_, Self>, callback: Py<PyAny>, context: Option<Py<PyAny>>) {
        let _permit = enter(slf.py());
        let mut state = slf.get().state();
        if matches!(state.result, FutureResult::Pending) {
            state.callbacks.push((callback, context));
            return;
        }
        drop(state);
        Self::schedule(slf, &callback, context.as_ref());
    }

    fn remove_done_callback(&self, callback: &Bound<'_, PyAny>) -> PyResult<usize> {
        let _permit = enter(callback.py());
        let before = std::mem::take(&mut self.state().callbacks);
        let (mut kept, mut removed) = (Vec::new(), 0);
        for (own, context) in before {
            if own.bind(callback.py()).eq(callback)? {
                removed += 1;
            } else {
                kept.push((own, context));
            }
        }
        self.state().callbacks = kept;
        Ok(removed)
    }

    #[pyo3(signature = (msg = None))]
    fn cancel(slf: &Bound<'_, Self>, msg: Option<Py<PyAny>>) -> bool {
        let _permit = enter(slf.py());
        let callbacks = {
            let mut state = slf.get().state();
            if !matches!(state.result, FutureResult::Pending) {
                return false;
            }
            state.result = FutureResult::Cancelled(msg);
            std::mem::take(&mut state.callbacks)
        };
        for (callback, context) in callbacks {
            Self::schedule(slf, &callback, context.as_ref());
        }
        true
    }

    fn done(&self) -> bool {
        !matches!(self.state().result, FutureResult::Pending)
    }

    fn cancelled(&self) -> bool {
        matches!(self.state().result, FutureResult::Cancelled(_))
    }

    fn result(&self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        self.told(py)
    }

    fn exception(&self, py: Python<'_>) -> PyResult<Option<Py<PyAny>>> {
        if self.cancelled() {
            return self.told(py).map(Some);
        }
        let error = self.told(py).err();
        Ok(error.map(|error| error.into_value(py).into_any()))
    }

    fn __traverse__(&self, visit: PyVisit<'_>) -> Result<(), PyTraverseError> {
        visit.call(&*self.event_loop)?;
        let Ok(state) = self.state.try_lock() else {
            return Ok(());
        };
        for (callback, context) in &state.callbacks {
            visit.call(callback)?;
            context.as_ref().map_or(Ok(()), |one| visit.call(one))?;
        }
        match &state.result {
            FutureResult::Done(value) | FutureResult::Cancelled(Some(value)) => visit.call(value),
            FutureResult::Failed(error) => visit.call(error),
            FutureResult::Pending | FutureResult::Cancelled(None) => Ok(()),
        }
    }

    fn __clear__(&self) {
        let taken = {
            let mut state = self.state();
            let result = std::mem::replace(&mut state.result, FutureResult::Cancelled(None));
            (std::mem::take(&mut state.callbacks), result)
        };
        release(taken);
    }
}

/// Resolves a future. Returns false if it was resolved or cancelled before. A closed event loop
/// takes no results, and nothing waits there.
pub(crate) fn resolve(py: Python<'_>, future: &Py<PyAny>, answer: PyResult<Py<PyAny>>) -> bool {
    let future = future.bind(py);
    if let Ok(own) = future.cast::<StatementFuture>() {
        return StatementFuture::settle(own, answer);
    }
    let told = match answer {
        Ok(value) => future.call_method1(intern!(py, "set_result"), (value,)),
        Err(error) => future.call_method1(intern!(py, "set_exception"), (error.into_value(py),)),
    };
    told.is_ok()
}

/// Raises an exception that a task has let out, so that the event loop sees it.
#[pyfunction]
fn throw(error: &Bound<'_, PyAny>) -> PyResult<()> {
    Err(PyErr::from_value(error.clone()))
}

fn cancelled(py: Python<'_>, message: Option<Py<PyAny>>) -> PyErr {
    static CANCELLED: PyOnceLock<Py<PyAny>> = PyOnceLock::new();
    let _permit = enter(py);
    let class = get_or_make(py, &CANCELLED, || {
        py.import("asyncio")?
            .getattr("CancelledError")
            .map(Bound::unbind)
    });
    let made = class.and_then(|class| match message {
        Some(message) => class.bind(py).call1((message,)),
        None => class.bind(py).call0(),
    });
    made.map_or_else(|error| error, PyErr::from_value)
}
