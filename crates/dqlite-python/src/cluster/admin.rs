//! Blocking cluster administration for `dqlite.Client`. Each call opens a connection.

use std::error::Error as _;
use std::fs;
use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{RecvTimeoutError, sync_channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use dqlite_client::admin::{IfExists, SessionInfo};
use dqlite_client::blocking::{Admin as ClientAdmin, probe};
use dqlite_client::internal::copy_to;
use dqlite_client::internal::platform;
use dqlite_client::internal::unused_space;
use dqlite_client::{Address, Config as ClientConfig, Error, ErrorKind, Role};
use dqlite_proto::Code;
use pyo3::exceptions::PyOSError;
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyDict};

use crate::errors::{self, ExceptionBuilder};
use crate::gil::{detach, enter};
use crate::interpreter::affinity::Affinity;
use crate::interpreter::gevent;
use crate::interpreter::wait::duration;
use crate::session::config::Config;
use crate::session::connect::warn_of_expiry;

/// The interval at which signals are checked.
const SIGNAL_CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// The time in which a node must answer before it becomes a voter.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns the arguments of `dqlite.SessionInfo`.
fn session_fields(py: Python<'_>, session: SessionInfo) -> PyResult<Bound<'_, PyDict>> {
    let transaction_age = session.transaction_age.map(|age| age.as_secs_f64());
    let fields = PyDict::new(py);
    fields.set_item("id", session.id)?;
    fields.set_item("node", session.node)?;
    fields.set_item("peer", session.peer)?;
    fields.set_item("credential", session.credential)?;
    fields.set_item("application", session.application)?;
    fields.set_item("database", session.database)?;
    fields.set_item("state", session.state)?;
    fields.set_item("statement", session.statement)?;
    fields.set_item("age", session.age.as_secs_f64())?;
    fields.set_item("state_age", session.state_age.as_secs_f64())?;
    fields.set_item("transaction_age", transaction_age)?;
    fields.set_item("holds_lock", session.holds_lock)?;
    fields.set_item("waits_for", session.waits_for)?;
    Ok(fields)
}

/// Cluster administration; the stub has the documentation.
#[pyclass(frozen, module = "dqlite._native")]
pub(crate) struct Admin {
    affinity: Affinity,
    config: ClientConfig,
    learned: Mutex<Vec<String>>,
    /// Called during each wait. If it returns true, the call ends.
    given_up: Option<Py<PyAny>>,
}

#[pymethods]
impl Admin {
    #[new]
    #[pyo3(signature = (config, timeout, given_up=None))]
    fn new(config: &Config, timeout: f64, given_up: Option<Py<PyAny>>) -> Self {
        let config = config.client.clone().with_timeout(duration(timeout));
        Self {
            affinity: Affinity::new("Client"),
            config,
            learned: Mutex::default(),
            given_up,
        }
    }

    /// The configured addresses, then the discovered ones.
    #[getter]
    fn hosts(&self) -> Vec<String> {
        let mut hosts: Vec<_> = self.config.hosts.iter().map(Address::canonical).collect();
        let learned = self.learned.lock().unwrap_or_else(PoisonError::into_inner);
        for address in learned.iter() {
            if !hosts.contains(address) {
                hosts.push(address.clone());
            }
        }
        hosts
    }

    /// Returns id and address of the leader.
    fn leader(&self, py: Python<'_>) -> PyResult<(u64, String)> {
        let leader = self.ask(py, ClientAdmin::leader)?;
        Ok((leader.id, leader.address))
    }

    /// Returns id, address and role of each member.
    fn cluster(&self, py: Python<'_>) -> PyResult<Vec<(u64, String, u8)>> {
        let members = self.ask(py, ClientAdmin::cluster)?;
        let addresses = members
            .iter()
            .map(|member| member.address.clone())
            .collect();
        *self.learned.lock().unwrap_or_else(PoisonError::into_inner) = addresses;
        Ok(members
            .into_iter()
            .map(|m| (m.id, m.address, role_number(m.role)))
            .collect())
    }

    /// Adds a node. A new voter must answer first, unless `force` is set.
    fn add(
        &self,
        py: Python<'_>,
        node_id: u64,
        address: String,
        role: u8,
        force: bool,
    ) -> PyResult<()> {
        let role = role_of(py, role)?;
        if role == Role::Voter && !force {
            self.check_answers(py, &address)?;
        }
        self.ask(py, move |admin| {
            if force {
                admin.forced();
            }
            admin.add(node_id, &address, role)
        })
    }

    fn assign(&self, py: Python<'_>, node_id: u64, role: u8) -> PyResult<()> {
        let role = role_of(py, role)?;
        self.ask(py, move |admin| admin.assign(node_id, role))
    }

    #[pyo3(signature = (node_id, force=false))]
    fn remove(&self, py: Python<'_>, node_id: u64, force: bool) -> PyResult<()> {
        self.ask(py, move |admin| {
            if force {
                admin.forced();
            }
            admin.remove(node_id)
        })
    }

    /// Transfers leadership. With 0 the leader chooses the node.
    fn transfer(&self, py: Python<'_>, node_id: u64) -> PyResult<()> {
        self.ask(py, move |admin| {
            admin.transfer((node_id != 0).then_some(node_id))
        })
    }

    /// Returns failure domain and weight of a node, by default of the leader.
    fn describe(&self, py: Python<'_>, address: Option<String>) -> PyResult<(u64, u64)> {
        let metadata = self.ask(py, move |admin| {
            let address = address.map_or_else(|| admin.leader().map(|l| l.address), Ok)?;
            admin.describe(&address)
        })?;
        Ok((metadata.failure_domain, metadata.weight))
    }

    fn set_weight(&self, py: Python<'_>, weight: u64, address: Option<String>) -> PyResult<()> {
        self.ask(py, move |admin| {
            let address = address.map_or_else(|| admin.leader().map(|l| l.address), Ok)?;
            admin.weight(&address, weight)
        })
    }

    /// Returns name and size of each database, from the leader or from the node at `address`.
    fn databases(&self, py: Python<'_>, address: Option<String>) -> PyResult<Vec<(String, u64)>> {
        let databases = self.ask(py, move |admin| match address {
            Some(address) => admin.databases_from(&address),
            None => admin.databases(),
        })?;
        Ok(databases
            .into_iter()
            .map(|one| (one.name, one.bytes))
            .collect())
    }

    /// Returns the sessions of all members that answer, or of the node at `address`.
    fn sessions<'py>(
        &self,
        py: Python<'py>,
        address: Option<String>,
    ) -> PyResult<Vec<Bound<'py, PyDict>>> {
        let sessions = self.ask(py, move |admin| match address {
            Some(address) => admin.sessions_from(&address),
            None => admin.sessions(),
        })?;
        sessions
            .into_iter()
            .map(|session| session_fields(py, session))
            .collect()
    }

    /// Returns false if there was no such database.
    fn drop_database(&self, py: Python<'_>, name: String) -> PyResult<bool> {
        self.ask(py, move |admin| admin.drop_database(&name))
    }

    fn copy_database(
        &self,
        py: Python<'_>,
        source: String,
        name: String,
        replace: bool,
    ) -> PyResult<()> {
        let existing = if replace {
            IfExists::Replace
        } else {
            IfExists::Fail
        };
        self.ask(py, move |admin| {
            admin.copy_database(&source, &name, existing)
        })
    }

    /// Returns the files of a database by name, from the leader or from the node at `address`.
    #[pyo3(signature = (database, address=None))]
    fn dump<'py>(
        &self,
        py: Python<'py>,
        database: String,
        address: Option<String>,
    ) -> PyResult<Bound<'py, PyDict>> {
        let files = self.ask(py, move |admin| match address {
            Some(address) => admin.dump_from(&address, &database),
            None => admin.dump(&database),
        })?;
        let dict = PyDict::new(py);
        for file in files {
            dict.set_item(file.name, PyBytes::new(py, &file.content))?;
        }
        Ok(dict)
    }

    /// Writes the files of a database, from the leader, to a directory: `copy.db` and its log
    /// `copy.db-wal`. A database that is too large for a dump arrives without a log.
    fn dump_to(&self, py: Python<'_>, database: String, directory: PathBuf) -> PyResult<()> {
        let config = self.config.clone().with_database(database);
        self.ask_cancellably(py, move |admin, cancelled| {
            let open = |name: &str, _| {
                let is_log = name.ends_with("-wal");
                let file = if is_log { "copy.db-wal" } else { "copy.db" };
                platform::create_private_file(&directory.join(file))
            };
            match admin.dump_to(&config.database, open) {
                Err(error) if error.code() == Some(Code::TOOBIG) => {
                    // An earlier attempt may have left a log, which does not belong to this copy.
                    let _ = fs::remove_file(directory.join("copy.db-wal"));
                    let interrupt = &mut || cancelled.load(Ordering::Relaxed);
                    copy_to(&config, &directory.join("copy.db"), interrupt)
                }
                dumped => dumped.map(drop),
            }
        })
    }

    /// Overwrites the deleted rows in a copy of a database.
    #[staticmethod]
    fn clear_unused_space(py: Python<'_>, file: PathBuf) -> PyResult<()> {
        Ok(interruptible(py, None, move || {
            unused_space::clear(&file)
        })??)
    }
}

impl Admin {
    fn ask<T: Send + 'static>(
        &self,
        py: Python<'_>,
        question: impl FnOnce(&mut ClientAdmin) -> Result<T, Error> + Send + 'static,
    ) -> PyResult<T> {
        self.ask_cancellably(py, |admin, _| question(admin))
    }

    /// The question also gets the flag that says that nobody waits for its answer any more.
    fn ask_cancellably<T: Send + 'static>(
        &self,
        py: Python<'_>,
        question: impl FnOnce(&mut ClientAdmin, &AtomicBool) -> Result<T, Error> + Send + 'static,
    ) -> PyResult<T> {
        self.affinity.check_process(py)?;
        warn_of_expiry(py, &self.config)?;
        let cancelled = Arc::new(AtomicBool::new(false));
        let flag = Arc::clone(&cancelled);
        let interrupt = Box::new(move || flag.load(Ordering::Relaxed));
        let mut admin = ClientAdmin::new(&self.config).with_interrupt(interrupt);
        let flag = Arc::clone(&cancelled);
        let answer = interruptible(py, self.given_up.as_ref(), move || {
            question(&mut admin, &flag)
        });
        if answer.is_err() {
            cancelled.store(true, Ordering::Relaxed);
        }
        answer?.map_err(|error| raise(py, &error))
    }

    fn check_answers(&self, py: Python<'_>, address: &str) -> PyResult<()> {
        let parsed = Address::advertised(address).map_err(|error| errors::client(py, &error))?;
        let config = self.config.clone();
        let answer = interruptible(py, self.given_up.as_ref(), move || {
            probe(&config, &parsed, Instant::now() + PROBE_TIMEOUT)
        })?;
        answer.map(drop).map_err(|error| {
            let text = format!("no dqlite node answers at {address}: {error}");
            ExceptionBuilder::new(py, "ClusterError", text)
                .with("address", address)
                .error()
        })
    }
}

/// Runs work in a thread without Python, so that signals are handled meanwhile. A signal or
/// `given_up` ends the wait, and the caller must end the work.
fn interruptible<T: Send + 'static>(
    py: Python<'_>,
    given_up: Option<&Py<PyAny>>,
    work: impl FnOnce() -> T + Send + 'static,
) -> PyResult<T> {
    let _permit = enter(py);
    let check = || {
        py.check_signals()?;
        match given_up {
            Some(given_up) if given_up.call0(py)?.is_truthy(py)? => {
                Err(errors::interrupted(py, None))
            }
            _ => Ok(()),
        }
    };
    if gevent::detect(py)? {
        return gevent::run_in_thread(py, work, check);
    }

    let (sender, mut receiver) = sync_channel(1);
    // Sending the result fails if a signal has ended the wait.
    let run = move || drop(sender.send(work()));
    thread::Builder::new()
        .name("dqlite-admin".to_owned())
        .spawn(run)
        .map_err(|error| errors::interface(py, format!("start a thread: {error}")))?;

    loop {
        let waited = &mut receiver;
        match detach(py, move || waited.recv_timeout(SIGNAL_CHECK_INTERVAL)) {
            Ok(answer) => return Ok(answer),
            Err(RecvTimeoutError::Timeout) => check()?,
            Err(RecvTimeoutError::Disconnected) => {
                return Err(errors::interface(py, "the call ended without an answer"));
            }
        }
    }
}

/// A refused change is a `ClusterError`.
fn raise(py: Python<'_>, error: &Error) -> PyErr {
    if let Some(error) = file_error(error) {
        return error;
    }
    let refused = match error.kind() {
        ErrorKind::Usage => true,
        ErrorKind::Rejected => !error.is_retryable() && !errors::is_not_found(error),
        _ => false,
    };
    if refused {
        errors::client_as(py, "ClusterError", error)
    } else {
        errors::client(py, error)
    }
}

/// The `OSError` for a local file that cannot be written.
fn file_error(error: &Error) -> Option<PyErr> {
    let source = error
        .source()
        .filter(|_| error.kind() == ErrorKind::Usage)?;
    let source = source.downcast_ref::<io::Error>()?;
    let (code, text) = (source.raw_os_error()?, platform::describe(source));
    Some(if cfg!(windows) {
        // Python derives `errno` from the fourth argument, `winerror`.
        PyOSError::new_err((0, text, None::<&str>, code))
    } else {
        PyOSError::new_err((code, text))
    })
}

/// The role with this number.
fn role_of(py: Python<'_>, number: u8) -> PyResult<Role> {
    Ok(match number {
        0 => Role::Voter,
        1 => Role::StandBy,
        2 => Role::Spare,
        _ => {
            return Err(errors::programming(
                py,
                format!("{number} is not a valid role"),
            ));
        }
    })
}

/// The number of a role in Python.
pub(crate) const fn role_number(role: Role) -> u8 {
    match role {
        Role::Voter => 0,
        Role::StandBy => 1,
        Role::Spare => 2,
    }
}
