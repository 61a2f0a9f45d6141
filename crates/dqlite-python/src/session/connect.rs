//! Connects to the leader and opens the database: blocking, or in a thread without Python that
//! announces its end on a descriptor.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Instant;

use dqlite_client::internal::fd::{self, Link};
use dqlite_client::internal::platform::{AsFd as _, AsRawFd as _, RawFd, Wakeup};
use pyo3::prelude::*;

use crate::errors;
use crate::gil::{attach, detach, enter};
use crate::interpreter::affinity::Affinity;
use crate::interpreter::gevent;
use crate::interpreter::wait::{duration, signalled};
use crate::session::config::Config;
use crate::session::connection::Connection;

/// Connects to the leader. Ctrl-C interrupts it, and `given_up` is called from time to time.
#[pyfunction]
#[pyo3(name = "dial", signature = (config, timeout, given_up=None))]
pub(crate) fn dial_blocking(
    py: Python<'_>,
    config: &Config,
    timeout: f64,
    given_up: Option<&Bound<'_, PyAny>>,
) -> PyResult<Connection> {
    let _permit = enter(py);
    warn_of_expiry(py, &config.client)?;
    let deadline = Instant::now() + duration(timeout);
    let given_up = given_up.map(|asked| asked.clone().unbind());
    let mut raised = None;

    let dialled = if gevent::detect(py)? {
        let waiting = gevent::Waiting::default();
        let (client, mut is_over) = (config.client.clone(), waiting.given_up());
        let check = || given_up.as_ref().and_then(interrupted).map_or(Ok(()), Err);
        gevent::run_in_thread(py, move || fd::dial(&client, deadline, &mut is_over), check)?
    } else {
        detach(py, || {
            let mut interrupt = || {
                raised = signalled().or_else(|| given_up.as_ref().and_then(interrupted));
                raised.is_some()
            };
            fd::dial(&config.client, deadline, &mut interrupt)
        })
    };
    if let Some(error) = raised {
        return Err(error);
    }
    dialled
        .map(|link| Connection::over(link, config))
        .map_err(|error| errors::client(py, &error))
}

/// Logs that the credential expires soon. This comes before the attempt, which would give the
/// warning to `tracing`, where Python does not see it.
pub(crate) fn warn_of_expiry(py: Python<'_>, config: &dqlite_client::Config) -> PyResult<()> {
    if let Some(warning) = config.expiry_warning() {
        let logging = py.import("logging")?;
        let logger = logging.call_method1("getLogger", ("dqlite",))?;
        logger.call_method1("warning", ("%s", warning))?;
    }
    Ok(())
}

/// Returns the error of a connection attempt that the caller has cancelled.
fn interrupted(given_up: &Py<PyAny>) -> Option<PyErr> {
    let error = attach(|py| {
        let wanted = given_up.call0(py).and_then(|answer| answer.is_truthy(py));
        match wanted {
            Ok(false) => None,
            Ok(true) => Some(errors::interrupted(py, None)),
            Err(error) => Some(error),
        }
    });
    error.flatten()
}

/// A connection attempt in its own thread.
#[pyclass(frozen, module = "dqlite._native")]
pub(crate) struct Dial {
    affinity: Affinity,
    config: Config,
    shared: Arc<Shared>,
    announced: Arc<Wakeup>,
}

struct Shared {
    given_up: AtomicBool,
    result: Mutex<Option<dqlite_client::Result<Link>>>,
}

#[pymethods]
impl Dial {
    #[new]
    fn new(py: Python<'_>, config: &Config, timeout: f64) -> PyResult<Self> {
        let _permit = enter(py);
        warn_of_expiry(py, &config.client)?;
        let deadline = Instant::now() + duration(timeout);

        let shared = Arc::new(Shared {
            given_up: AtomicBool::new(false),
            result: Mutex::default(),
        });
        let (client, theirs) = (config.client.clone(), Arc::clone(&shared));
        let work = move || {
            let mut interrupt = || theirs.given_up.load(Ordering::Acquire);
            let result = fd::dial(&client, deadline, &mut interrupt);
            *theirs.result.lock().unwrap_or_else(PoisonError::into_inner) = Some(result);
        };
        let announced = Wakeup::after("dqlite-dial", work)?;

        Ok(Self {
            affinity: Affinity::new("Dial"),
            config: config.clone(),
            shared,
            announced,
        })
    }

    /// The descriptor that becomes readable when the result is available.
    fn fileno(&self) -> RawFd {
        self.announced.as_fd().as_raw_fd()
    }

    /// Returns the connection, or raises the reason why there is none.
    fn result(&self, py: Python<'_>) -> PyResult<Connection> {
        self.affinity.check_process(py)?;
        let result = self
            .shared
            .result
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .take();
        match result {
            Some(Ok(link)) => Ok(Connection::over(link, &self.config)),
            Some(Err(error)) => Err(errors::client(py, &error)),
            None => Err(errors::interface(
                py,
                "this dial is not over, or its result was taken",
            )),
        }
    }

    /// Cancels the attempt; the thread ends soon.
    fn cancel(&self) {
        self.shared.given_up.store(true, Ordering::Release);
    }
}

impl Drop for Dial {
    fn drop(&mut self) {
        self.cancel();
    }
}
