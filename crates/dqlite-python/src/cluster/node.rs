//! The Python class of a supervised node, `dqlite::Node`.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use dqlite::{Event, FromNode, LogLine, NodeError, Role, Stopped, Tried};
use dqlite_proto::{Outcome, Retry};
use pyo3::exceptions::{PyEOFError, PyValueError};
use pyo3::prelude::*;

use crate::errors::ExceptionBuilder;
use crate::gil::detach;
use crate::interpreter::gevent;
use crate::interpreter::wait::{duration, signalled};

/// A queue of events has no descriptor for which gevent could wait.
const GREENLET_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A supervised child process; see `dqlite.Node`.
#[pyclass(frozen, module = "dqlite._native")]
pub(crate) struct Node {
    node: Arc<dqlite::Node>,
}

/// The result of a stop: leadership was handed over, the leader afterwards, seconds, killed, the
/// end of the process.
type HowStopped = (bool, Option<String>, f64, bool, String);

#[pymethods]
impl Node {
    /// `options` is a JSON object with the options that were set.
    #[new]
    #[pyo3(signature = (address, data_dir, options, is_embedded = false))]
    fn new(
        py: Python<'_>,
        address: &str,
        data_dir: &str,
        options: &str,
        is_embedded: bool,
    ) -> PyResult<Self> {
        let mut builder = dqlite::Node::builder(address, data_dir)
            .options(parse_options(options)?)
            .app("python", env!("CARGO_PKG_VERSION"));
        if is_embedded {
            builder = builder.embedded();
        }

        let node = builder
            .build()
            .map_err(|error| raise(py, address, 0, error))?;
        Ok(Self {
            node: Arc::new(node),
        })
    }

    fn start(&self, py: Python<'_>, timeout: f64) -> PyResult<()> {
        self.wait(py, move |node, interrupt| {
            node.start_within(duration(timeout), interrupt)
        })
    }

    /// Waits until the node is ready and the cluster survives the loss of `survives` nodes.
    #[pyo3(signature = (timeout, survives = 0))]
    fn wait_ready(&self, py: Python<'_>, timeout: f64, survives: usize) -> PyResult<()> {
        self.wait(py, move |node, interrupt| match survives {
            0 => node.wait_ready_within(duration(timeout), interrupt),
            _ => node.wait_fault_tolerant_within(survives, duration(timeout), interrupt),
        })
    }

    fn stop(&self, py: Python<'_>, timeout: f64) -> PyResult<HowStopped> {
        let stopped = self.wait(py, move |node, interrupt| {
            node.stop_within(duration(timeout), interrupt)
        })?;
        let Stopped {
            handed_over,
            leader,
            took,
            killed,
            ending,
            ..
        } = stopped;
        Ok((handed_over, leader, took.as_secs_f64(), killed, ending))
    }

    /// Returns whether leadership was handed over, and the leader afterwards.
    fn handover(
        &self,
        py: Python<'_>,
        timeout: f64,
        roles: bool,
    ) -> PyResult<(bool, Option<String>)> {
        let answer = self.wait(py, move |node, interrupt| {
            node.handover_within(duration(timeout), roles, interrupt)
        })?;
        Ok((answer.moved, answer.leader))
    }

    fn leave(&self, py: Python<'_>, timeout: f64) -> PyResult<()> {
        self.wait(py, move |node, interrupt| {
            node.leave_within(duration(timeout), interrupt)
        })
    }

    /// Returns a JSON document.
    fn status(&self, py: Python<'_>, timeout: f64) -> PyResult<String> {
        let status = self.wait(py, move |node, _| node.status(duration(timeout)));
        Ok(status?.to_string())
    }

    /// Returns a JSON document.
    fn explain(&self, py: Python<'_>, timeout: f64) -> PyResult<String> {
        let grounds = self.wait(py, move |node, _| node.explain(duration(timeout)));
        Ok(grounds?.to_string())
    }

    fn reload_tls(&self, py: Python<'_>, timeout: f64) -> PyResult<()> {
        self.wait(py, move |node, _| node.reload_tls(duration(timeout)))
    }

    /// `options` is a JSON object with the new values.
    fn set(&self, py: Python<'_>, options: &str, timeout: f64) -> PyResult<()> {
        let options = parse_options(options)?;
        self.wait(py, move |node, _| {
            node.set_options(options, duration(timeout))
        })
    }

    /// Returns the events from now on.
    fn events(&self) -> NodeEvents {
        NodeEvents {
            receiver: Mutex::new(self.node.events()),
        }
    }

    /// Returns the lines of the log from now on; before the start, all lines. An earlier reader
    /// gets no further lines.
    fn log_lines(&self) -> LogLines {
        let (receiver, missed) = self.node.log_lines();
        LogLines {
            receiver: Mutex::new(receiver),
            missed,
        }
    }

    fn after_fork(&self) {
        self.node.after_fork();
    }

    #[getter]
    fn id(&self) -> u64 {
        self.node.id()
    }

    #[getter]
    fn data_dir(&self) -> String {
        self.node.data_dir().display().to_string()
    }

    #[getter]
    fn is_running(&self) -> bool {
        self.node.is_running()
    }

    #[getter]
    fn state(&self) -> &'static str {
        self.node.state().name()
    }

    #[getter]
    fn role(&self) -> Option<&'static str> {
        self.node.role().map(|role| match role {
            Role::Voter => "voter",
            Role::StandBy => "stand-by",
            Role::Spare => "spare",
        })
    }

    #[getter]
    fn leader(&self) -> Option<(u64, String)> {
        self.node.leader().map(|leader| (leader.id, leader.address))
    }

    #[getter]
    fn is_leader(&self) -> bool {
        self.node.is_leader()
    }

    #[getter]
    fn members(&self) -> Vec<String> {
        self.node
            .members()
            .into_iter()
            .map(|member| member.address)
            .collect()
    }

    #[getter]
    fn pid(&self) -> Option<u32> {
        self.node.pid()
    }

    #[getter]
    fn restarts(&self) -> u32 {
        self.node.restarts()
    }

    /// Path, version and bundle of libdqlite, once the node has reported them.
    #[getter]
    fn engine(&self) -> Option<(String, String, Option<String>)> {
        self.node
            .engine()
            .map(|engine| (engine.path, engine.version, engine.bundle))
    }

    #[getter]
    fn url(&self) -> String {
        self.node.url()
    }

    #[getter]
    fn socket_path(&self) -> Option<String> {
        self.node
            .socket_path()
            .map(|path| path.display().to_string())
    }
}

/// The lines of a node's log, for one reader.
#[pyclass(frozen, module = "dqlite._native")]
pub(crate) struct LogLines {
    receiver: Mutex<Receiver<String>>,
    missed: Arc<AtomicU64>,
}

#[pymethods]
impl LogLines {
    /// Returns level and text of the next line, or None after the timeout.
    fn next(&self, py: Python<'_>, timeout: f64) -> PyResult<Option<(&'static str, String)>> {
        next_event(py, &self.receiver, timeout, |line| {
            let line = LogLine::parse(&line);
            Some((line.level.as_str(), line.text.to_owned()))
        })
    }

    /// Returns how many lines have found the queue full since the last call.
    fn take_missed(&self) -> u64 {
        self.missed.swap(0, Ordering::Relaxed)
    }
}

/// The events of a node, for one reader.
#[pyclass(frozen, module = "dqlite._native")]
pub(crate) struct NodeEvents {
    receiver: Mutex<Receiver<Event>>,
}

#[pymethods]
impl NodeEvents {
    /// Returns the next event as JSON, or None after the timeout. Log lines and replies are left
    /// out.
    fn next(&self, py: Python<'_>, timeout: f64) -> PyResult<Option<String>> {
        next_event(py, &self.receiver, timeout, |event| match event {
            Event::Control(FromNode::Reply { .. }) => None,
            Event::Control(event) => serde_json::to_string(&event).ok(),
            Event::Crashed(report) => Some(report.to_json().to_string()),
            _ => None,
        })
    }
}

/// Waits for an event that `select` accepts, with the GIL released.
///
/// Raises `EOFError` after the last event of a node that no longer exists. With `None`, the caller
/// would ask again at once, and use a whole CPU.
fn next_event<E: Send, T: Send>(
    py: Python<'_>,
    receiver: &Mutex<Receiver<E>>,
    timeout: f64,
    select: impl Fn(E) -> Option<T> + Send + Sync,
) -> PyResult<Option<T>> {
    let deadline = Instant::now() + duration(timeout);
    let receive = |until: Instant| {
        let receiver = receiver.lock().unwrap_or_else(PoisonError::into_inner);
        loop {
            let event = match receiver.recv_timeout(until.saturating_duration_since(Instant::now()))
            {
                Ok(event) => event,
                Err(RecvTimeoutError::Timeout) => return Ok(None),
                Err(RecvTimeoutError::Disconnected) => return Err(PyEOFError::new_err(())),
            };
            if let Some(selected) = select(event) {
                return Ok(Some(selected));
            }
        }
    };
    if !gevent::detect(py)? {
        return detach(py, || receive(deadline));
    }

    loop {
        let (event, now) = (receive(Instant::now())?, Instant::now());
        if event.is_some() || now >= deadline {
            return Ok(event);
        }
        gevent::wait(py, &[], &[], deadline.min(now + GREENLET_POLL_INTERVAL))?;
    }
}

impl Node {
    /// Waits with the GIL released. If a signal arrives, the exception of its handler ends the
    /// wait.
    fn wait<T: Send + 'static>(
        &self,
        py: Python<'_>,
        wait: impl FnOnce(&dqlite::Node, &mut dyn FnMut() -> bool) -> Result<T, NodeError>
        + Send
        + 'static,
    ) -> PyResult<T> {
        let mut raised = None;
        let done = if gevent::detect(py)? {
            let waiting = gevent::Waiting::default();
            let (node, mut is_over) = (Arc::clone(&self.node), waiting.given_up());
            gevent::run_in_thread(py, move || wait(&node, &mut is_over), || Ok(()))?
        } else {
            detach(py, || {
                let mut interrupt = || {
                    raised = signalled();
                    raised.is_some()
                };
                wait(&self.node, &mut interrupt)
            })
        };

        match (raised, done) {
            (Some(error), _) => Err(error),
            (None, Ok(done)) => Ok(done),
            (None, Err(error)) => Err(raise(py, self.node.address(), self.node.id(), error)),
        }
    }
}

/// Stops several nodes at the same time. When the interpreter exits, Python cannot start threads
/// any more, but Rust can.
#[pyfunction]
pub(crate) fn stop_nodes(py: Python<'_>, nodes: Vec<Bound<'_, Node>>, timeout: f64) {
    let nodes: Vec<_> = nodes.into_iter().map(Bound::unbind).collect();
    let nodes: Vec<&dqlite::Node> = nodes.iter().map(|node| &*node.get().node).collect();
    detach(py, || {
        std::thread::scope(|scope| {
            for node in nodes {
                // Nothing reads the results at this point.
                scope.spawn(|| node.stop_within(duration(timeout), &mut || false).map(drop));
            }
        });
    });
}

pub(super) fn raise(py: Python<'_>, address: &str, id: u64, error: NodeError) -> PyErr {
    let text = match &error {
        // The message of the node contains the searched paths already.
        NodeError::EngineNotFound { text, tried }
            if tried.iter().all(|tried| text.contains(&tried.place)) =>
        {
            text.clone()
        }
        NodeError::Forked { .. } => {
            format!("{error}; in this process, use dqlite.connect(node.url)")
        }
        error => error.to_string(),
    };

    let node = |name| {
        let raise = ExceptionBuilder::new(py, name, text.as_str()).with("node_address", address);
        if id == 0 {
            raise
        } else {
            raise.with("node_id", id)
        }
    };

    match error {
        NodeError::Config(_) => node("NodeConfigError"),
        NodeError::Launch { .. } => node("NodeStartError").with("stage", "launch"),
        NodeError::Start { stage, .. } => node("NodeStartError").with("stage", stage.name()),
        NodeError::Rejected { stage, .. } => node("NodeStartError")
            .with("stage", stage.name())
            .with("is_rejected", true),
        NodeError::EngineNotFound { tried, .. } => {
            let tried: Vec<_> = tried.into_iter().map(|t| (t.place, t.reason)).collect();
            node("EngineNotFoundError")
                .with("stage", "locate")
                .with("tried", tried)
        }
        NodeError::AlreadyRunning { .. } => node("NodeAlreadyRunningError"),
        NodeError::NotRunning { .. } => node("NodeNotRunningError"),
        NodeError::NotReady { tried, .. } => {
            let missing = |Tried { place, reason }: Tried| (place, "not-ready", reason, 0.0);
            let attempts: Vec<_> = tried.into_iter().map(missing).collect();
            ExceptionBuilder::new(py, "NoLeaderError", text.as_str())
                .with("address", address)
                .with("attempts", attempts)
                .outcome(Outcome::NotSent, Retry::Elsewhere)
        }
        NodeError::Stop { .. } => node("NodeStopError"),
        NodeError::Forked { .. } | NodeError::Interrupted => {
            ExceptionBuilder::new(py, "InterfaceError", text.as_str())
        }
        _ => node("NodeError"),
    }
    .error()
}

pub(super) fn parse_options(json: &str) -> PyResult<dqlite::Options> {
    let options = serde_json::from_str(json);
    options.map_err(|error| PyValueError::new_err(format!("options are not valid JSON: {error}")))
}
