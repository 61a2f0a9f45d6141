//! Checks that an object is used in the process that created it, and in its event loop.

use std::sync::OnceLock;

use pyo3::prelude::*;
use pyo3::sync::PyOnceLock;
use pyo3::types::PyDict;

use crate::errors;
use crate::gil::Guarded;
use crate::gil::once::{get_or_make, intern};

/// The process and the event loop that an object belongs to.
pub(crate) struct Affinity {
    what: &'static str,
    pid: u32,
    event_loop: Guarded<PyOnceLock<Py<PyAny>>>,
    /// Watches sockets for the event loop. Most loops do that themselves.
    selector: Guarded<PyOnceLock<Py<PyAny>>>,
    /// True if the event loop is an adapter for trio.
    trio: OnceLock<bool>,
    /// Creates futures of the event loop, if possible without a Python frame.
    futures: Guarded<PyOnceLock<Py<PyAny>>>,
}

impl Affinity {
    /// Binds the object to this process, but not to an event loop.
    pub(crate) fn new(what: &'static str) -> Self {
        Self {
            what,
            pid: std::process::id(),
            event_loop: Guarded::new(PyOnceLock::new()),
            selector: Guarded::new(PyOnceLock::new()),
            trio: OnceLock::new(),
            futures: Guarded::new(PyOnceLock::new()),
        }
    }

    /// Returns true in a process that was forked from the one that created the object.
    pub(crate) fn is_foreign(&self) -> bool {
        std::process::id() != self.pid
    }

    /// Returns an `InterfaceError` after a fork.
    pub(crate) fn check_process(&self, py: Python<'_>) -> PyResult<()> {
        let current = std::process::id();
        if current == self.pid {
            return Ok(());
        }
        let text = format!(
            "{} used after fork; reconstruct it in the child process (created in pid {}, \
             current pid {current})",
            self.what, self.pid,
        );
        Err(errors::interface(py, text))
    }

    /// Binds the object to an event loop, once.
    pub(crate) fn bind(
        &self,
        event_loop: &Bound<'_, PyAny>,
        selector: &Bound<'_, PyAny>,
    ) -> PyResult<()> {
        let py = event_loop.py();
        let trio = event_loop.hasattr(intern!(py, "wait_for"))?;
        let _ = self.trio.set(trio);
        let _ = self.selector.set(py, selector.clone().unbind());
        self.event_loop
            .set(py, event_loop.clone().unbind())
            .map_err(|_| {
                errors::interface(
                    py,
                    format!("{} is bound to an event loop already", self.what),
                )
            })
    }

    /// Stores the function that creates futures of the event loop.
    pub(crate) fn make_futures(&self, event_loop: &Bound<'_, PyAny>) -> PyResult<()> {
        let py = event_loop.py();
        let method = event_loop.getattr("create_future")?;
        let asyncio = py.import("asyncio")?;
        let plain = asyncio
            .getattr("BaseEventLoop")?
            .getattr("create_future")?
            .is(event_loop.get_type().getattr("create_future")?);

        let make = if plain {
            let keywords = PyDict::new(py);
            keywords.set_item("loop", event_loop)?;
            let future = asyncio.getattr("Future")?;
            let partial = py.import("functools")?.getattr("partial")?;
            partial.call((future,), Some(&keywords))?
        } else {
            method
        };

        // `bind` has refused a second event loop already.
        let _ = self.futures.set(py, make.unbind());
        Ok(())
    }

    /// Creates a future of the event loop.
    pub(crate) fn future<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyAny>> {
        match self.futures.get(py) {
            Some(make) => make.bind(py).call0(),
            None => self.check_loop(py)?.call_method0("create_future"),
        }
    }

    /// The event loop of the object.
    pub(crate) fn event_loop<'py>(&self, py: Python<'py>) -> Option<&Bound<'py, PyAny>> {
        self.event_loop
            .get(py)
            .map(|event_loop| event_loop.bind(py))
    }

    /// The object that has `add_reader` and `add_writer` for the event loop.
    pub(crate) fn selector<'py>(&self, py: Python<'py>) -> Option<&Bound<'py, PyAny>> {
        self.selector.get(py).map(|selector| selector.bind(py))
    }

    /// Returns true if the event loop runs tasks of trio.
    pub(crate) fn is_trio(&self) -> bool {
        self.trio.get().is_some_and(|trio| *trio)
    }

    /// Returns true if its event loop runs in this thread.
    pub(crate) fn is_inside(&self, py: Python<'_>) -> bool {
        self.event_loop(py)
            .is_some_and(|own| self.runs(own).unwrap_or(false))
    }

    fn runs(&self, own: &Bound<'_, PyAny>) -> PyResult<bool> {
        let py = own.py();
        if self.is_trio() {
            return own.call_method0(intern!(py, "is_inside"))?.is_truthy();
        }
        Ok(running_loop(py)?.is(own))
    }

    /// Returns the event loop. In another loop or thread, or without a loop, this is an
    /// `InterfaceError`.
    pub(crate) fn check_loop<'py>(&self, py: Python<'py>) -> PyResult<&Bound<'py, PyAny>> {
        let Some(own) = self.event_loop(py) else {
            return Err(errors::interface(
                py,
                format!("{} is bound to no event loop", self.what),
            ));
        };
        if self.runs(own)? {
            return Ok(own);
        }
        Err(errors::interface(
            py,
            format!(
                "{} is bound to a different event loop: open a connection in each event loop, or \
                 use a pool",
                self.what
            ),
        ))
    }
}

/// Returns the running event loop of this thread, or None.
fn running_loop(py: Python<'_>) -> PyResult<Bound<'_, PyAny>> {
    static RUNNING: PyOnceLock<Py<PyAny>> = PyOnceLock::new();
    let running = get_or_make(py, &RUNNING, || {
        py.import("asyncio.events")?
            .getattr("_get_running_loop")
            .map(Bound::unbind)
    })?;
    running.bind(py).call0()
}
