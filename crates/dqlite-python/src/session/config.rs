//! `Config`: the target and the options of a connection, parsed and checked by the Rust client.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use dqlite_client::internal::duration::{self, BareNumber};
use dqlite_client::tls::{Files, Secret, SecretSource, Source, Tls, TlsError};
use dqlite_client::{Address, Config as ClientConfig};
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use pyo3::types::{PyList, PyString};

use crate::errors;
use crate::gil::{Guarded, attach, enter};
use crate::session::circuit_breaker::CircuitBreaker;

/// The default of `max_buffered_bytes`.
const DEFAULT_MAX_BUFFERED_BYTES: usize = 64 << 20;

/// The target and the options of a connection. An invalid one is a `ProgrammingError`.
#[pyclass(frozen, module = "dqlite._native")]
#[derive(Clone)]
pub(crate) struct Config {
    pub(crate) client: ClientConfig,
    pub(crate) limits: ConnectionLimits,
    pub(crate) circuit_breaker: Arc<CircuitBreaker>,
}

/// The limits of a session.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ConnectionLimits {
    /// The number of statements that stay prepared.
    pub(crate) statements: usize,
    /// The number of rows that a statement may return.
    pub(crate) rows: usize,
    /// The size of rows that are buffered while a later statement waits for its reply.
    pub(crate) buffered_bytes: usize,
}

#[pymethods]
impl Config {
    /// `target` is a URL, a list of hosts, or None for the environment. A Unix socket in the list
    /// is a pair of its path and the address of its node.
    #[new]
    #[pyo3(signature = (
        target, *, database = None, connect_timeout = None, tls = None,
        statements = 0, max_rows = None, max_frame_bytes = None, max_buffered_bytes = None,
        redirect_policy = None, consistency = None, max_staleness = None, leader_fallback = false,
        name = None
    ))]
    #[expect(
        clippy::too_many_arguments,
        reason = "they are as many as there are options"
    )]
    fn new(
        target: &Bound<'_, PyAny>,
        database: Option<&str>,
        connect_timeout: Option<f64>,
        tls: Option<&Bound<'_, PyAny>>,
        statements: usize,
        max_rows: Option<usize>,
        max_frame_bytes: Option<usize>,
        max_buffered_bytes: Option<usize>,
        redirect_policy: Option<Py<PyAny>>,
        consistency: Option<&str>,
        max_staleness: Option<f64>,
        leader_fallback: bool,
        name: Option<&Bound<'_, PyAny>>,
    ) -> PyResult<Self> {
        let _permit = enter(target.py());
        let py = target.py();
        let parsed = if target.is_none() {
            ClientConfig::from_env()
        } else if let Ok(url) = target.cast::<PyString>() {
            ClientConfig::parse(url.to_str()?)
        } else {
            ClientConfig::new(hosts(target)?)
                .check()
                .and_then(ClientConfig::with_environment_secret)
        };
        let mut client = parsed.map_err(|error| errors::client(py, &error))?;

        if let Some(tls) = tls.map(security).transpose()?.flatten() {
            client = client.with_tls(tls);
        }
        if let Some(database) = database {
            client = client.with_database(database);
        }
        if let Some(name) = name {
            client.application_name = Some(name.str()?.to_string_lossy().into_owned());
        }
        if let Some(seconds) = connect_timeout.map(Duration::try_from_secs_f64) {
            let timeout = seconds.map_err(|error| {
                errors::programming(
                    py,
                    format!("connect_timeout is not a valid duration: {error}"),
                )
            })?;
            client = client.with_connect_timeout(timeout);
        }

        client = at_level(py, client, consistency, max_staleness, leader_fallback)?;
        if let Some(bytes) = max_frame_bytes {
            let limits = &mut client.limits;
            (limits.reply_bytes_max, limits.request_bytes_max) = (bytes, bytes);
        }
        if let Some(policy) = redirect_policy.map(Guarded::new) {
            client =
                client.with_redirect_policy(Arc::new(move |address| accepts(&policy, address)));
        }

        let limits = ConnectionLimits {
            statements,
            rows: max_rows.unwrap_or(usize::MAX),
            buffered_bytes: max_buffered_bytes.unwrap_or(DEFAULT_MAX_BUFFERED_BYTES),
        };
        let client = client.check().map_err(|error| errors::client(py, &error))?;
        Ok(Self {
            client,
            limits,
            circuit_breaker: Arc::default(),
        })
    }

    /// Returns a target for a command line, and the secret that it had.
    #[staticmethod]
    fn split_secret(py: Python<'_>, target: &str) -> PyResult<(String, Option<String>)> {
        ClientConfig::split_secret(target).map_err(|error| errors::client(py, &error))
    }

    /// Returns a copy with another read level. Both share the position of the last write.
    #[pyo3(signature = (consistency, *, max_staleness = None, leader_fallback = false))]
    fn with_consistency(
        &self,
        py: Python<'_>,
        consistency: &str,
        max_staleness: Option<f64>,
        leader_fallback: bool,
    ) -> PyResult<Self> {
        let client = self.client.clone();
        let client = at_level(
            py,
            client,
            Some(consistency),
            max_staleness,
            leader_fallback,
        )?;
        Ok(Self {
            client,
            ..self.clone()
        })
    }

    fn for_watch(&self) -> Self {
        Self {
            client: self.client.clone().for_watch(),
            ..self.clone()
        }
    }

    fn for_another_connection(&self) -> Self {
        Self {
            client: self.client.for_another_connection(),
            ..self.clone()
        }
    }

    fn for_near_node(&self) -> Self {
        Self {
            client: self.client.for_near_node(),
            ..self.clone()
        }
    }

    #[getter]
    fn is_beside_leader(&self) -> bool {
        self.client.is_beside_leader()
    }

    #[getter]
    pub(crate) fn wants_near_node(&self) -> bool {
        self.client.wants_near_node()
    }

    fn avoid_near_node(&self) {
        self.client.avoid_near_node();
    }

    #[getter]
    fn consistency(&self) -> &'static str {
        self.client.consistency().name()
    }

    #[getter]
    fn hosts<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyList>> {
        PyList::new(py, self.client.hosts.iter().map(Address::canonical))
    }

    #[getter]
    fn database(&self) -> &str {
        &self.client.database
    }

    #[getter]
    fn timeout(&self) -> f64 {
        self.client.timeout.as_secs_f64()
    }

    #[getter]
    fn has_default_timeout(&self) -> bool {
        self.client.has_default_timeout()
    }

    #[getter]
    pub(crate) fn connect_timeout(&self) -> f64 {
        self.client.connect_timeout.as_secs_f64()
    }
}

/// Applies the options of the read level that are given.
fn at_level(
    py: Python<'_>,
    mut client: ClientConfig,
    consistency: Option<&str>,
    max_staleness: Option<f64>,
    leader_fallback: bool,
) -> PyResult<ClientConfig> {
    if let Some(level) = consistency {
        let level = level
            .parse()
            .map_err(|text| errors::programming(py, text))?;
        client = client.with_consistency(level);
    }

    if let Some(seconds) = max_staleness {
        let age = Duration::try_from_secs_f64(seconds).map_err(|error| {
            errors::programming(
                py,
                format!("max_staleness is not a valid duration: {error}"),
            )
        })?;
        client = client.with_max_staleness(age);
    }

    if leader_fallback {
        client = client.with_leader_fallback(true);
    }
    Ok(client)
}

/// Calls the redirect policy. An exception in it rejects the address, and so does the end of the
/// interpreter.
fn accepts(policy: &Py<PyAny>, address: &str) -> bool {
    let answer = attach(|py| {
        let answer = policy.call1(py, (address,));
        answer.and_then(|answer| answer.is_truthy(py))
    });
    matches!(answer, Some(Ok(true)))
}

type Part = Option<Given>;

/// The path of a PEM file, or its content.
#[derive(FromPyObject)]
enum Given {
    Path(String),
    Pem(Vec<u8>),
}

impl From<Given> for Source {
    fn from(given: Given) -> Self {
        match given {
            Given::Path(path) => Self::Path(path.into()),
            Given::Pem(text) => Self::Pem(text),
        }
    }
}

/// Reads the option `tls`: files, a secret or its file, True for the environment or the system's
/// certificates, or False.
fn security(said: &Bound<'_, PyAny>) -> PyResult<Option<Tls>> {
    let py = said.py();
    let wrong = |error: TlsError| errors::programming(py, error.to_string());
    if let Ok(wanted) = said.extract::<bool>() {
        return wanted
            .then(|| Tls::from_environment().map_err(wrong))
            .transpose();
    }

    if let Ok((secret, file)) = said.extract::<(Option<String>, Option<PathBuf>)>() {
        let given = secret.as_deref().map(Secret::parse).transpose();
        let given = given.map_err(wrong)?.map(SecretSource::Given);
        let source = given.or(file.map(SecretSource::File));
        return source.map(Tls::from_secret).transpose().map_err(wrong);
    }

    let Ok((Some(ca), cert, key, server_name)) =
        said.extract::<(Part, Part, Part, Option<String>)>()
    else {
        let text = "tls must be a TLS, True, or None";
        return Err(errors::programming(py, text.to_owned()));
    };
    let files = Files {
        cert: cert.map(Source::from),
        key: key.map(Source::from),
        server_name,
        ..Files::new(ca)
    };
    Tls::load(files).map(Some).map_err(wrong)
}

/// Returns the seconds of a duration in a URL, such as `250ms`. Raises `ValueError`.
#[pyfunction]
pub(crate) fn parse_duration(text: &str) -> PyResult<f64> {
    let duration = duration::parse(text, BareNumber::Seconds).map_err(PyValueError::new_err)?;
    Ok(duration.as_secs_f64())
}

/// Parses a list of hosts. An absolute path is a Unix socket, and so is a pair of a path and the
/// address of its node.
pub(crate) fn hosts(list: &Bound<'_, PyAny>) -> PyResult<Vec<Address>> {
    let py = list.py();
    let parse = |text: &str| Address::parse(text).map_err(|error| errors::client(py, &error));
    let mut hosts = Vec::new();
    for host in list.try_iter()? {
        let host = host?;
        hosts.push(match host.extract::<(String, String)>() {
            Ok((path, address)) => Address::unix(path, Some(parse(&address)?)),
            Err(_) => match host.extract::<String>()? {
                path if path.starts_with('/') => Address::unix(path, None),
                address => parse(&address)?,
            },
        });
    }
    Ok(hosts)
}
