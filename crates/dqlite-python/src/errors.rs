//! Builds the exceptions of `dqlite.exceptions` from Rust errors.

use dqlite_proto::outcome::{self, Effect, FailureVerdict, LOCKED, RequestContext};
use dqlite_proto::{
    Code, Failure, FailureKind, Outcome, Progress, ProtocolError, Retry, Violation,
};
use pyo3::IntoPyObjectExt;
use pyo3::prelude::*;
use pyo3::sync::PyOnceLock;
use pyo3::types::{PyDict, PyModule};

use crate::gil::enter;
use crate::gil::once::get_or_make;

static EXCEPTIONS: PyOnceLock<Py<PyModule>> = PyOnceLock::new();

/// The class, text and attributes of an exception.
pub(crate) struct ExceptionBuilder<'py> {
    py: Python<'py>,
    class: &'static str,
    message: String,
    attributes: Bound<'py, PyDict>,
}

impl<'py> ExceptionBuilder<'py> {
    /// Starts an exception of the class with this name.
    pub(crate) fn new(py: Python<'py>, class: &'static str, message: impl Into<String>) -> Self {
        Self {
            py,
            class,
            message: message.into(),
            attributes: PyDict::new(py),
        }
    }

    /// Sets an attribute. If its value cannot be converted, the default remains.
    pub(crate) fn with(self, name: &str, value: impl IntoPyObject<'py>) -> Self {
        if let Ok(value) = value.into_bound_py_any(self.py) {
            // Setting a key of a new dict fails only without memory.
            let _ = self.attributes.set_item(name, value);
        }
        self
    }

    /// Sets the outcome and the retry advice.
    pub(crate) fn outcome(self, outcome: Outcome, retry: Retry) -> Self {
        self.with("outcome", outcome_word(outcome))
            .with("retry", retry_word(retry))
    }

    /// Creates the exception.
    pub(crate) fn error(self) -> PyErr {
        let _permit = enter(self.py);
        let made = class(self.py, self.class)
            .and_then(|class| class.call((self.message,), Some(&self.attributes)));
        made.map_or_else(|error| error, PyErr::from_value)
    }
}

/// Returns the name of a result code, if it has one.
#[pyfunction]
pub(crate) fn code_name(code: i64) -> Option<&'static str> {
    u64::try_from(code).ok().and_then(|code| Code(code).name())
}

/// Returns the named result codes as a dict from name to number.
#[pyfunction]
pub(crate) fn code_names(py: Python<'_>) -> PyResult<Bound<'_, PyDict>> {
    let names = PyDict::new(py);
    for code in Code::NAMED {
        names.set_item(code.name(), code.0)?;
    }
    Ok(names)
}

fn class<'py>(py: Python<'py>, name: &str) -> PyResult<Bound<'py, PyAny>> {
    let module = get_or_make(py, &EXCEPTIONS, || {
        py.import("dqlite.exceptions").map(Bound::unbind)
    })?
    .bind(py);
    module.getattr(name)
}

/// The value of the attribute `outcome`.
pub(crate) const fn outcome_word(outcome: Outcome) -> &'static str {
    match outcome {
        Outcome::NotSent => "not_sent",
        Outcome::Refused => "refused",
        Outcome::Unknown => "unknown",
    }
}

/// The value of the attribute `retry`.
pub(crate) const fn retry_word(retry: Retry) -> &'static str {
    match retry {
        Retry::No => "no",
        Retry::Here => "here",
        Retry::Elsewhere => "elsewhere",
        Retry::Transaction => "transaction",
    }
}

/// The error for wrong use: closed connection, other event loop, after a fork.
pub(crate) fn interface(py: Python<'_>, message: impl Into<String>) -> PyErr {
    ExceptionBuilder::new(py, "InterfaceError", message).error()
}

/// The error for wrong parameters, an unknown option or an unsupported type. Nothing was sent.
pub(crate) fn programming(py: Python<'_>, message: impl Into<String>) -> PyErr {
    ExceptionBuilder::new(py, "ProgrammingError", message)
        .with("outcome", "not_sent")
        .error()
}

/// The error for a value that cannot be bound or read.
pub(crate) fn data(py: Python<'_>, message: impl Into<String>) -> PyErr {
    ExceptionBuilder::new(py, "DataError", message).error()
}

/// The error of the circuit breaker.
pub(crate) fn poison(py: Python<'_>) -> PyErr {
    let text = "two sessions in a row ended under this statement; it is not sent for 10 s";
    ExceptionBuilder::new(py, "PoisonStatementError", text)
        .outcome(Outcome::NotSent, Retry::No)
        .error()
}

/// The error for a failure that the server sent.
pub(crate) fn failure(
    py: Python<'_>,
    failure: &Failure,
    verdict: FailureVerdict,
    context: RequestContext,
    address: &str,
) -> PyErr {
    let name = match verdict.kind {
        _ if context.is_ambiguous_commit(verdict.outcome) => "AmbiguousCommitError",
        FailureKind::LeadershipLost => "LeadershipLostError",
        _ if verdict.outcome == Outcome::Unknown => "OutcomeUnknownError",
        FailureKind::NotLeader => "NotLeaderError",
        FailureKind::Constraint | FailureKind::Mismatch => "IntegrityError",
        FailureKind::Busy
        | FailureKind::BusySnapshot
        | FailureKind::InProgress
        | FailureKind::Stale => "BusyError",
        FailureKind::NotFound => "ProgrammingError",
        FailureKind::TooBig => "DataError",
        FailureKind::NoMemory => "InternalError",
        FailureKind::Denied | FailureKind::Corrupt => "DatabaseError",
        FailureKind::Protocol => "ProtocolError",
        FailureKind::ReadOnly => "ReadOnlyError",
        FailureKind::Killed => "SessionKilledError",
        _ => "OperationalError",
    };

    let (message, holder) = without_holder(failure);
    let error = ExceptionBuilder::new(py, name, escape(message))
        .with("raw_message", message)
        .with("code", failure.code.0)
        .with("sqlite_errorname", failure.code.name())
        .with("address", address)
        .outcome(verdict.outcome, verdict.retry)
        .error();

    if let Some(holder) = holder {
        // The error is complete without its note. Python 3.10 has no `add_note`.
        let _ = error.value(py).setattr("__notes__", vec![escape(holder)]);
    }
    error
}

/// The error for a transaction whose session an administrator has ended.
pub(crate) fn killed(py: Python<'_>, address: &str) -> PyErr {
    let context = RequestContext {
        effect: Effect::Write,
        in_transaction: true,
        one_query: false,
    };
    let killed = Failure::killed();
    let verdict = outcome::of_failure(&killed, context);
    failure(py, &killed, verdict, context, address)
}

/// Splits the holder of the write lock from the message. Programs for `sqlite3` compare that
/// message as a whole before they retry, so the holder becomes a note, which tracebacks show.
fn without_holder(failure: &Failure) -> (&str, Option<&str>) {
    match failure.message.split_once(": ") {
        Some((LOCKED, holder)) if failure.code == Code::BUSY => (LOCKED, Some(holder)),
        _ => (&failure.message, None),
    }
}

/// Makes control characters visible.
fn escape(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    for c in text.chars() {
        if c.is_control() {
            out.extend(c.escape_default());
        } else {
            out.push(c);
        }
    }
    out
}

/// The reason why a reply will not arrive.
pub(crate) enum Loss {
    /// The server closed the connection, or the kernel reports it as broken.
    Connection(String),
    /// The client or its kernel has left a silent server.
    Replaced(String),
    /// The server sent something that is not the protocol.
    Protocol(String),
    /// The server sends empty messages without end. Closing the socket would crash it.
    Endless(String),
    /// The result has more rows than the limit of the caller.
    Rows(usize),
    /// The timeout passed; its length in seconds.
    Deadline(f64),
    /// The timeout passed, and the server has ended the statement.
    Ended(f64),
    /// Another thread interrupted the call.
    Interrupted,
    /// This process closed the connection.
    Closed,
}

impl Loss {
    /// Takes the text from an error of the Rust client, without the prefix that [`lost`] adds.
    pub(crate) fn of_socket(error: &dqlite_client::Error) -> Self {
        let whole = error.to_string();
        let prefix = error
            .address()
            .map(|address| format!("connection to {address} lost: "));
        let reason = prefix.and_then(|prefix| whole.strip_prefix(&prefix));
        let reason = reason.unwrap_or(&whole).to_owned();

        if error.has_left_silent_server() {
            Self::Replaced(reason)
        } else {
            Self::Connection(reason)
        }
    }

    /// The reason behind a protocol error.
    pub(crate) fn of(error: &ProtocolError) -> Self {
        match error {
            ProtocolError::EmptyPart => Self::Endless(error.to_string()),
            error => Self::Protocol(error.to_string()),
        }
    }

    /// Returns true if the socket must stay open, unread, until the process ends.
    pub(crate) const fn must_park(&self) -> bool {
        matches!(self, Self::Endless(_))
    }
}

/// The error for a reply that did not arrive, or that is not awaited any more.
pub(crate) fn lost(
    py: Python<'_>,
    why: &Loss,
    address: &str,
    outcome: Outcome,
    retry: Retry,
    context: RequestContext,
) -> PyErr {
    let lost_class = lost_class(outcome, context.in_transaction);
    let (name, what) = match why {
        Loss::Deadline(seconds) => ("StatementTimeoutError", no_answer(address, *seconds)),
        Loss::Ended(seconds) => ("StatementTimeoutError", {
            let no_answer = no_answer(address, *seconds);
            format!("{no_answer}; the statement was ended without effect")
        }),
        Loss::Interrupted => ("StatementTimeoutError", "interrupted".to_owned()),
        Loss::Protocol(text) | Loss::Endless(text) => {
            ("ProtocolError", format!("answer of {address}: {text}"))
        }
        Loss::Rows(most) => (
            "DataError",
            format!("the statement gives more than max_rows = {most} rows"),
        ),
        Loss::Connection(text) | Loss::Replaced(text) => (lost_class, {
            format!("connection to {address} lost: {text}")
        }),
        Loss::Closed => (lost_class, {
            format!("connection to {address} was closed before the answer came")
        }),
    };

    let is_broken = matches!(why, Loss::Protocol(_) | Loss::Endless(_) | Loss::Rows(_));
    let retry = if is_broken { Retry::No } else { retry };
    let name = if context.is_ambiguous_commit(outcome) {
        "AmbiguousCommitError"
    } else {
        name
    };
    let doubt = if outcome == Outcome::Unknown {
        "; the statement may have run"
    } else {
        ""
    };

    let raise = ExceptionBuilder::new(py, name, format!("{what}{doubt}"))
        .with("address", address)
        .outcome(outcome, retry);
    let raise = match why {
        Loss::Interrupted => as_interrupted(raise),
        _ => raise,
    };
    let has_stage = matches!(name, "ConnectionFailedError" | "ConnectionLostError");
    if has_stage {
        raise.with("stage", "lost").error()
    } else {
        raise.error()
    }
}

fn no_answer(address: &str, seconds: f64) -> String {
    let seconds = format!("{seconds:.3}");
    let seconds = seconds.trim_end_matches('0').trim_end_matches('.');
    format!("no answer from {address} within {seconds} s")
}

const fn lost_class(outcome: Outcome, in_transaction: bool) -> &'static str {
    match outcome {
        Outcome::NotSent => "ConnectionFailedError",
        Outcome::Refused if in_transaction => "ConnectionFailedError",
        Outcome::Refused | Outcome::Unknown => "ConnectionLostError",
    }
}

/// The error for a closed session on which nothing was sent.
pub(crate) fn not_sent(
    py: Python<'_>,
    address: &str,
    reason: Option<&str>,
    in_transaction: bool,
) -> PyErr {
    let context = RequestContext {
        effect: Effect::Read,
        in_transaction,
        one_query: false,
    };
    let (outcome, retry) = outcome::of_loss(Progress::Unsent, context);

    let reason = reason.map_or_else(String::new, |reason| format!(": {reason}"));
    ExceptionBuilder::new(
        py,
        "ConnectionFailedError",
        format!("connection to {address} is closed{reason}"),
    )
    .with("address", address)
    .with("stage", "lost")
    .outcome(outcome, retry)
    .error()
}

/// The error for a call that was interrupted before it had sent anything.
pub(crate) fn interrupted(py: Python<'_>, address: Option<&str>) -> PyErr {
    as_interrupted(ExceptionBuilder::new(
        py,
        "StatementTimeoutError",
        "interrupted",
    ))
    .with("address", address)
    .outcome(Outcome::NotSent, Retry::Here)
    .error()
}

/// Adds the result code of an interrupted statement.
fn as_interrupted(raise: ExceptionBuilder<'_>) -> ExceptionBuilder<'_> {
    raise
        .with("code", Code::INTERRUPT.0)
        .with("sqlite_errorname", Code::INTERRUPT.name())
}

/// The error for a request that must not be sent.
pub(crate) fn violation(py: Python<'_>, violation: &Violation) -> PyErr {
    match violation {
        Violation::NoFunctions | Violation::LostRowid => {
            ExceptionBuilder::new(py, "NotSupportedError", violation.to_string())
                .with("outcome", "not_sent")
                .error()
        }
        Violation::RequestTooLarge { .. } | Violation::Nul => {
            ExceptionBuilder::new(py, "DataError", violation.to_string())
                .with("outcome", "not_sent")
                .error()
        }
        _ => programming(py, violation.to_string()),
    }
}

/// The error for a timeout that passed while the session was still finishing a cancelled call.
pub(crate) fn drained_too_long(py: Python<'_>, address: &str, seconds: f64) -> PyErr {
    let text = format!("{address} was still busy with a call given up before, for {seconds:.1} s");
    ExceptionBuilder::new(py, "StatementTimeoutError", text)
        .with("address", address)
        .outcome(Outcome::NotSent, Retry::Here)
        .error()
}

/// The exception for an error of the Rust client.
pub(crate) fn client(py: Python<'_>, error: &dqlite_client::Error) -> PyErr {
    use dqlite_client::ErrorKind;
    let name = match (error.kind(), error.failure_kind()) {
        (ErrorKind::NoLeader, _) => "NoLeaderError",
        (ErrorKind::Lost, _) if error.outcome() == Outcome::Unknown => "ConnectionLostError",
        (ErrorKind::Connect | ErrorKind::Lost, _) => "ConnectionFailedError",
        (ErrorKind::Timeout, _) => "StatementTimeoutError",
        (ErrorKind::Protocol, _) => "ProtocolError",
        (ErrorKind::Convert, _) => "DataError",
        (ErrorKind::Usage, _) => "InterfaceError",
        (ErrorKind::Rejected, Some(FailureKind::NotLeader)) => "NotLeaderError",
        (ErrorKind::Rejected, Some(FailureKind::LeadershipLost)) => "LeadershipLostError",
        (ErrorKind::Rejected, Some(FailureKind::Busy | FailureKind::InProgress)) => "BusyError",
        (ErrorKind::Rejected, Some(FailureKind::NotFound)) => "ProgrammingError",
        (ErrorKind::Rejected, Some(FailureKind::Denied)) => "DatabaseError",
        (ErrorKind::Rejected, _) => "OperationalError",
        _ => "ProgrammingError",
    };
    client_as(py, name, error)
}

/// Returns true if the server does not know this database.
pub(crate) fn is_not_found(error: &dqlite_client::Error) -> bool {
    error.failure_kind() == Some(FailureKind::NotFound)
}

/// The exception for an error of the Rust client, with the class of this name.
pub(crate) fn client_as(py: Python<'_>, name: &'static str, error: &dqlite_client::Error) -> PyErr {
    let mut raise =
        ExceptionBuilder::new(py, name, error.to_string()).outcome(error.outcome(), error.retry());

    if let Some(address) = error.address() {
        raise = raise.with("address", address);
    }
    if let Some(failure) = error.failure() {
        raise = raise
            .with("raw_message", failure.message.as_str())
            .with("code", failure.code.0)
            .with("sqlite_errorname", failure.code.name());
    }

    if name == "NoLeaderError" {
        let attempts: Vec<_> = error
            .attempts()
            .iter()
            .map(|attempt| {
                let seconds = attempt.elapsed.as_secs_f64();
                (
                    attempt.address.as_str(),
                    attempt.kind.name(),
                    attempt.text.as_str(),
                    seconds,
                )
            })
            .collect();
        raise = raise.with("attempts", attempts);
    }
    raise.error()
}
