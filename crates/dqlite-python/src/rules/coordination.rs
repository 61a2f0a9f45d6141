//! The Rust client's statements, state machine and renewals for leases and job queues.

use std::time::{Duration, Instant};

use dqlite_client::ErrorKind;
use dqlite_client::internal::coordination;
use dqlite_client::internal::coordination::calls::{
    self, Action, Call, Ending, Finish, Statement, Trouble,
};
use dqlite_client::internal::coordination::queue::statements as sql;
use dqlite_client::internal::coordination::schedule::{self, Times};
use dqlite_client::internal::coordination::{blocking, holder, lease, queue};
use dqlite_proto::Value;
use pyo3::IntoPyObjectExt as _;
use pyo3::prelude::*;
use pyo3::types::{IntoPyDict as _, PyBytes, PyInt, PyTuple};

use crate::errors;
use crate::gil::enter;
use crate::interpreter::wait::duration;
use crate::session::config::Config;

/// Adds the classes, functions and statements to the module.
pub(crate) fn register(module: &Bound<'_, PyModule>) -> PyResult<()> {
    let queries = [
        ("FORMER_TIMES", sql::FORMER_TIMES),
        ("SCHEDULE", sql::SCHEDULE),
        ("FIND", sql::FIND),
        ("DEAD_LETTERS", sql::DEAD_LETTERS),
    ];
    module.add("JOB_SQL", queries.into_py_dict(module.py())?)?;

    let changes = [
        ("UNSCHEDULE", sql::UNSCHEDULE),
        ("RETRY", sql::RETRY),
        ("DELETE", sql::DELETE),
        ("CANCEL", sql::CANCEL),
        ("PAUSE", sql::PAUSE),
        ("RESUME", sql::RESUME),
    ];
    module.add("JOB_CHANGES", changes.into_py_dict(module.py())?)?;

    module.add("JOB_SCHEMA", queue::SCHEMA)?;
    module.add("LEASE_SCHEMA", lease::SCHEMA)?;
    module.add("LEASE_HOLDER", lease::HOLDER)?;
    module.add("MIGRATION_LEASE", coordination::MIGRATION_LEASE)?;
    module.add("MIGRATION_TTL", coordination::MIGRATION_TTL.as_secs_f64())?;
    let timeout = coordination::MIGRATION_WAIT_TIMEOUT;
    module.add("MIGRATION_WAIT_TIMEOUT", timeout.as_secs_f64())?;
    module.add("DUPLICATE_COLUMN", calls::DUPLICATE_COLUMN)?;
    module.add("MAX_CLAIMING_CALLS", coordination::MAX_CLAIMING_CALLS)?;
    module.add(
        "JOB_LOCK_TIMEOUT",
        coordination::JOB_LOCK_TIMEOUT.as_secs_f64(),
    )?;
    module.add("REPEAT_TIMEOUT", coordination::REPEAT_TIMEOUT.as_secs_f64())?;
    let pause = coordination::MAX_REPEAT_PAUSE;
    module.add("MAX_REPEAT_PAUSE", pause.as_secs_f64())?;

    module.add_class::<Hold>()?;
    module.add_class::<Holder>()?;
    module.add_class::<Renewer>()?;
    module.add_function(wrap_pyfunction!(check_name, module)?)?;
    module.add_function(wrap_pyfunction!(check_payload, module)?)?;
    module.add_function(wrap_pyfunction!(millis, module)?)?;
    module.add_function(wrap_pyfunction!(put_statement, module)?)?;
    module.add_function(wrap_pyfunction!(plan_statement, module)?)?;
    module.add_function(wrap_pyfunction!(period_columns, module)?)?;
    module.add_function(wrap_pyfunction!(cron_columns, module)?)?;
    module.add_function(wrap_pyfunction!(schema_trouble, module)?)
}

fn checked<T>(py: Python<'_>, result: dqlite_client::Result<T>) -> PyResult<T> {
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
        times: (f64, f64, Option<f64>),
        counts: (i64, i64, Option<i64>),
    ) -> PyResult<Self> {
        let count = |name: &str, number: i64| {
            let text = || format!("{name} must be from 0 to {}, not {number}", u32::MAX);
            u32::try_from(number).map_err(|_| errors::programming(py, text()))
        };
        let ((ttl, backoff, timeout), (attempts, history, max_dead)) = (times, counts);
        let mut options = queue::QueueOptions::default()
            .with_ttl(duration(ttl))
            .with_attempts(count("attempts", attempts)?)
            .with_backoff(duration(backoff))
            .with_history(count("history", history)?);
        if let Some(max_dead) = max_dead {
            options.max_dead = count("max_dead", max_dead)?;
        }
        options.timeout = timeout.map(duration);
        let holder = holder::Holder::of_job(name, options, 0, Instant::now());
        checked(py, holder.check()).map(|()| Self(holder))
    }

    fn acquired(&self) -> (i64, u32, i64) {
        (self.0.number, self.0.attempt, self.0.due_at_ms)
    }

    fn loss(&self) -> String {
        self.0.loss()
    }

    fn may_hold(&self) -> bool {
        self.0.may_hold()
    }

    fn guard<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyAny>> {
        statement(py, &self.0.guard())
    }

    fn renewing_guard<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyAny>> {
        statement(py, &self.0.renewing_guard())
    }

    fn store<'py>(&self, stored: &Bound<'py, PyAny>) -> PyResult<Bound<'py, PyAny>> {
        statement(stored.py(), &self.0.store(value(stored)?))
    }

    fn successor(&self, id: i64) -> Self {
        let mut holder = self.0.successor(id);
        holder.process = coordination::process_name();
        Self(holder)
    }

    fn begin_acquire(&mut self, timeout: Option<f64>) {
        self.0
            .begin(Call::Acquire(timeout.map(duration)), Instant::now());
    }

    fn check(&self) -> Self {
        self.begun(Call::Check)
    }

    fn release(&self, py: Python<'_>, delay: f64) -> PyResult<Self> {
        Ok(self.begun(Call::End(Ending::Release(time(py, delay)?))))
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
            "interruption" => Ending::Interruption(detail.extract()?),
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
            Action::Migrate(schema) => return ("migrate", *schema).into_bound_py_any(py),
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
        let columns = match self.0.action() {
            Action::Run(statement) => statement.columns,
            _ => 0,
        };
        let values = row.iter().take(columns).map(|it| value(&it));
        let values = values.collect::<PyResult<Vec<_>>>()?;
        self.0.resume(changed_rows > 0, &values, Instant::now());
        Ok(())
    }

    fn recover(&mut self, trouble: &str) -> bool {
        let trouble = match trouble {
            "no_jobs" => Trouble::NoJobs,
            "old_schema" => Trouble::OldSchema,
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

/// Converts a column, or the stored form of a job's result.
fn value(object: &Bound<'_, PyAny>) -> PyResult<Value> {
    let _permit = enter(object.py());
    Ok(match object.cast::<PyBytes>() {
        Ok(bytes) => Value::Blob(bytes.as_bytes().to_vec()),
        Err(_) if object.is_none() => Value::Null,
        Err(_) if object.is_instance_of::<PyInt>() => Value::Integer(object.extract()?),
        Err(_) => Value::Text(object.str()?.extract()?),
    })
}

fn tuple<'py>(py: Python<'py>, values: &[Value]) -> PyResult<Bound<'py, PyTuple>> {
    let objects = values.iter().map(|value| match value {
        Value::Integer(number) => number.into_py_any(py),
        Value::Text(text) => text.into_py_any(py),
        Value::Blob(bytes) => bytes.into_py_any(py),
        Value::Null => Ok(py.None()),
        other => unreachable!("no statement of a holder takes {other:?}"),
    });
    PyTuple::new(py, objects.collect::<PyResult<Vec<_>>>()?)
}

/// Returns the text, the parameters and the timeout.
fn statement<'py>(py: Python<'py>, statement: &Statement) -> PyResult<Bound<'py, PyAny>> {
    let timeout = statement.timeout.map(|time| time.as_secs_f64());
    (&*statement.sql, tuple(py, &statement.params)?, timeout).into_bound_py_any(py)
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

    fn is_lost(&self) -> bool {
        self.0.is_lost()
    }

    fn has_timed_out(&self) -> bool {
        self.0.has_timed_out()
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
#[pyo3(signature = (key, rerun))]
fn put_statement(py: Python<'_>, key: Option<&str>, rerun: bool) -> PyResult<&'static str> {
    let mut options = queue::PutOptions::default().with_rerun(rerun);
    options.key = key;
    checked(py, options.statement())
}

#[pyfunction]
fn plan_statement<'py>(row: &Bound<'py, PyTuple>) -> PyResult<Option<Bound<'py, PyAny>>> {
    let columns = row.iter().map(|column| value(&column));
    let columns = columns.collect::<PyResult<Vec<_>>>()?;
    let plan = schedule::plan(&columns, &coordination::process_name());
    plan.map(|plan| statement(row.py(), &plan)).transpose()
}

#[pyfunction]
fn period_columns(py: Python<'_>, every: f64, offset: f64) -> PyResult<Bound<'_, PyTuple>> {
    let period = time(py, every)?;
    // A negative offset counts back from a multiple of the period.
    let offset = if offset < 0.0 && every > 0.0 {
        offset.rem_euclid(every)
    } else {
        offset
    };
    columns(py, Times::Every(period, time(py, offset)?))
}

#[pyfunction]
fn cron_columns<'py>(py: Python<'py>, cron: &str, zone: &str) -> PyResult<Bound<'py, PyTuple>> {
    columns(py, Times::Cron(cron, zone))
}

fn columns<'py>(py: Python<'py>, times: Times<'_>) -> PyResult<Bound<'py, PyTuple>> {
    tuple(py, &checked(py, times.columns(coordination::now_millis()))?)
}

#[pyfunction]
fn schema_trouble(message: &str) -> Option<&'static str> {
    Trouble::of_schema(message).map(|it| {
        if it == Trouble::NoJobs {
            "no_jobs"
        } else {
            "old_schema"
        }
    })
}
