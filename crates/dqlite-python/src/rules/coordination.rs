//! The Rust client's statements, state machine and renewals for leases and job queues.

use std::time::{Duration, Instant};

use dqlite_client::coordination::calls::{Action, Call, Ending, Finish, Statement, Trouble};
use dqlite_client::coordination::{blocking, holder, queue};
use dqlite_client::{ErrorKind, coordination};
use dqlite_proto::Value;
use pyo3::IntoPyObjectExt as _;
use pyo3::prelude::*;
use pyo3::types::{IntoPyDict as _, PyBytes, PyTuple};

use crate::errors;
use crate::interpreter::wait::duration;
use crate::session::config::Config;

/// A dictionary of the texts in a module, by their names.
macro_rules! texts {
    ($py:expr, $module:ident: $($name:ident)*) => {
        [$((stringify!($name), $module::$name)),*].into_py_dict($py)?
    };
}

/// Adds the classes, functions and statements to the module.
pub(crate) fn register(module: &Bound<'_, PyModule>) -> PyResult<()> {
    let jobs = texts!(module.py(), queue: SCHEMA PUT SCHEDULE UNSCHEDULE FIND DEAD_LETTERS RETRY
        DELETE);
    module.add("JOB_SQL", jobs)?;
    module.add("REPEAT_TIMEOUT", coordination::REPEAT_TIMEOUT.as_secs_f64())?;
    let pause = coordination::MAX_REPEAT_PAUSE;
    module.add("MAX_REPEAT_PAUSE", pause.as_secs_f64())?;
    module.add_class::<Hold>()?;
    module.add_class::<Holder>()?;
    module.add_class::<Renewer>()?;
    module.add_function(wrap_pyfunction!(check_name, module)?)?;
    module.add_function(wrap_pyfunction!(check_payload, module)?)?;
    module.add_function(wrap_pyfunction!(millis, module)?)?;
    module.add_function(wrap_pyfunction!(period_millis, module)?)
}

fn checked(py: Python<'_>, result: dqlite_client::Result<()>) -> PyResult<()> {
    result.map_err(|error| match error.kind() {
        ErrorKind::Convert => errors::data(py, error.to_string()),
        _ => errors::programming(py, error.to_string()),
    })
}

/// The state machine of a lease or a job. Each call runs on a copy, so threads may share a holder.
#[pyclass(module = "dqlite._native")]
struct Holder(holder::Holder);

#[pymethods]
impl Holder {
    #[staticmethod]
    fn of_lease(py: Python<'_>, name: &str, ttl: f64) -> PyResult<Self> {
        let holder = holder::Holder::of_lease(name, duration(ttl), 0, Instant::now());
        checked(py, holder.check()).map(|()| Self(holder))
    }

    #[staticmethod]
    fn of_job(
        py: Python<'_>,
        name: &str,
        ttl: f64,
        attempts: i64,
        backoff: f64,
        history: i64,
        max_dead: i64,
    ) -> PyResult<Self> {
        let count = |name: &str, number: i64| {
            let text = || format!("{name} must be from 0 to {}, not {number}", u32::MAX);
            u32::try_from(number).map_err(|_| errors::programming(py, text()))
        };
        let options = queue::QueueOptions::default()
            .with_ttl(duration(ttl))
            .with_attempts(count("attempts", attempts)?)
            .with_backoff(duration(backoff))
            .with_history(count("history", history)?)
            .with_max_dead(count("max_dead", max_dead)?);
        let holder = holder::Holder::of_job(name, options, 0, Instant::now());
        checked(py, holder.check()).map(|()| Self(holder))
    }

    fn acquired(&self) -> (i64, u32) {
        (self.0.number, self.0.attempt)
    }

    fn loss(&self) -> String {
        self.0.loss()
    }

    fn may_hold(&self) -> bool {
        self.0.may_hold()
    }

    fn guard<'py>(&self, result: &Bound<'py, PyAny>) -> PyResult<Bound<'py, PyAny>> {
        statement(result.py(), &self.0.guard(value(result)?))
    }

    fn acquire(&self, id: i64, timeout: Option<f64>) -> Self {
        Self(self.0.successor(id)).begun(Call::Acquire(timeout.map(duration)))
    }

    fn check(&self) -> Self {
        self.begun(Call::Check)
    }

    fn release(&self) -> Self {
        self.begun(Call::Release)
    }

    fn abandon(&self) -> Self {
        self.begun(Call::Abandon)
    }

    #[pyo3(signature = (ending, detail, is_in_doubt = None))]
    fn end(
        &self,
        ending: &str,
        detail: &Bound<'_, PyAny>,
        is_in_doubt: Option<bool>,
    ) -> PyResult<Self> {
        let ending = match ending {
            "completion" => Ending::Completion(value(detail)?),
            "rejection" => Ending::Rejection(detail.extract()?),
            _ => Ending::Failure(detail.extract()?),
        };
        Ok(self.begun(match is_in_doubt {
            None => Call::End(ending),
            Some(is_in_doubt) => Call::Settle {
                ending,
                is_in_doubt,
            },
        }))
    }

    fn action<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyAny>> {
        let finish = match self.0.action() {
            Action::Run(run) => return ("run", statement(py, run)?).into_bound_py_any(py),
            Action::Wait(time) => return ("wait", time.as_secs_f64()).into_bound_py_any(py),
            Action::Pause(time) => return ("pause", time.as_secs_f64()).into_bound_py_any(py),
            Action::Finish(Finish::Done) => "done",
            Action::Finish(Finish::TimedOut) => "timed_out",
            Action::Finish(Finish::Lost) => "lost",
            Action::Finish(Finish::CompletedBefore) => "completed_before",
            Action::Finish(Finish::Unknown) => "unknown",
        };
        ("finish", finish).into_bound_py_any(py)
    }

    fn resume(&mut self, changed_rows: i64, row: &Bound<'_, PyTuple>) -> PyResult<()> {
        let numbers: Vec<Option<i64>> = match self.0.action() {
            Action::Run(statement) => row.get_slice(0, statement.numbers).extract()?,
            _ => Vec::new(),
        };
        self.0.resume(changed_rows > 0, &numbers, Instant::now());
        Ok(())
    }

    fn recover(&mut self, trouble: &str) -> bool {
        let trouble = match trouble {
            "no_table" => Trouble::NoTable,
            "busy" => Trouble::Busy,
            "no_leader" => Trouble::NoLeader,
            "transient" => Trouble::Transient,
            "outcome_unknown" => Trouble::OutcomeUnknown,
            _ => Trouble::Permanent,
        };
        self.0.recover(trouble, Instant::now())
    }
}

impl Holder {
    fn begun(&self, call: Call) -> Self {
        let mut holder = self.0.clone();
        holder.begin(call, Instant::now());
        Self(holder)
    }
}

/// Converts the stored form of a job's result.
fn value(result: &Bound<'_, PyAny>) -> PyResult<Value> {
    Ok(match result.cast::<PyBytes>() {
        Ok(bytes) => Value::Blob(bytes.as_bytes().to_vec()),
        Err(_) if result.is_none() => Value::Null,
        Err(_) => Value::Text(result.extract()?),
    })
}

/// Returns the text, the parameters and the timeout.
fn statement<'py>(py: Python<'py>, statement: &Statement) -> PyResult<Bound<'py, PyAny>> {
    let params = statement.params.iter().map(|param| match param {
        Value::Integer(number) => number.into_py_any(py),
        Value::Text(text) => text.into_py_any(py),
        Value::Blob(bytes) => bytes.into_py_any(py),
        Value::Null => Ok(py.None()),
        other => unreachable!("no statement of a holder takes {other:?}"),
    });
    let params = PyTuple::new(py, params.collect::<PyResult<Vec<_>>>()?)?;
    let timeout = statement.timeout.map(|time| time.as_secs_f64());
    (statement.sql, params, timeout).into_bound_py_any(py)
}

/// Renews holds in native threads, on connections of the Rust client.
#[pyclass(module = "dqlite._native", frozen)]
struct Renewer(blocking::Renewer);

#[pymethods]
impl Renewer {
    #[new]
    fn new(config: &Config) -> Self {
        Self(blocking::Renewer::new(&config.client))
    }

    fn hold(&self, py: Python<'_>, holder: &Holder) -> PyResult<Hold> {
        let hold = self.0.hold(&holder.0).map(Hold);
        hold.map_err(|error| errors::client(py, &error))
    }
}

/// A row that is renewed for as long as this object and its renewer exist.
#[pyclass(module = "dqlite._native", frozen)]
struct Hold(blocking::Hold);

#[pymethods]
impl Hold {
    fn is_held(&self) -> bool {
        self.0.is_held()
    }
}

#[pyfunction]
fn check_name(py: Python<'_>, what: &str, name: &str) -> PyResult<()> {
    checked(py, coordination::check_name(what, name))
}

#[pyfunction]
fn check_payload(py: Python<'_>, size: usize) -> PyResult<()> {
    checked(py, queue::check_payload(size))
}

/// Converts seconds. Unlike a timeout, a delay may be longer than a year.
fn time(py: Python<'_>, seconds: f64) -> PyResult<Duration> {
    Duration::try_from_secs_f64(if seconds < 0.0 { 0.0 } else { seconds })
        .map_err(|_| errors::programming(py, format!("{seconds} is not a time in seconds")))
}

#[pyfunction]
fn millis(py: Python<'_>, seconds: f64) -> PyResult<i64> {
    time(py, seconds).map(coordination::millis)
}

#[pyfunction]
fn period_millis(py: Python<'_>, seconds: f64) -> PyResult<i64> {
    checked(py, queue::check_period(time(py, seconds)?))?;
    millis(py, seconds)
}
