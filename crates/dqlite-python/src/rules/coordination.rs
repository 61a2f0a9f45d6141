//! The Rust client's statements and decisions for leases and job queues.

use std::time::{Duration, Instant};

use dqlite_client::coordination::lease::{self, Observation, Seen, Step};
use dqlite_client::coordination::queue::{self, Failure};
use dqlite_client::{ErrorKind, coordination};
use pyo3::prelude::*;
use pyo3::types::IntoPyDict as _;

use crate::errors;
use crate::interpreter::wait::duration;

/// A dictionary of the texts in a module, by their names.
macro_rules! texts {
    ($py:expr, $module:ident: $($name:ident)*) => {
        [$((stringify!($name), $module::$name)),*].into_py_dict($py)?
    };
}

/// Adds the classes, functions and statements to the module.
pub(crate) fn register(module: &Bound<'_, PyModule>) -> PyResult<()> {
    let leases = texts!(module.py(), lease: SCHEMA READ TAKE RENEW RELEASE PASS_LOCK);
    let jobs = texts!(module.py(), queue: SCHEMA PUT SCHEDULE UNSCHEDULE LOOK CLAIM RENEW
        WARN UNCLAIM COMPLETE HAS_COMPLETED FIND DEAD_LETTERS RETRY DELETE EXPIRED);
    module.add("LEASE_SQL", leases)?;
    module.add("JOB_SQL", jobs)?;
    module.add("REPEAT_TIMEOUT", coordination::REPEAT_TIMEOUT.as_secs_f64())?;
    let pause = coordination::MAX_REPEAT_PAUSE;
    module.add("MAX_REPEAT_PAUSE", pause.as_secs_f64())?;
    module.add_class::<LeaseObservation>()?;
    module.add_class::<QueueOptions>()?;
    module.add_class::<Ttl>()?;
    module.add_function(wrap_pyfunction!(check_name, module)?)?;
    module.add_function(wrap_pyfunction!(check_payload, module)?)?;
    module.add_function(wrap_pyfunction!(millis, module)?)?;
    module.add_function(wrap_pyfunction!(period_millis, module)?)?;
    module.add_function(wrap_pyfunction!(wait_after, module)?)
}

fn checked(py: Python<'_>, result: dqlite_client::Result<()>) -> PyResult<()> {
    result.map_err(|error| match error.kind() {
        ErrorKind::Convert => errors::data(py, error.to_string()),
        _ => errors::programming(py, error.to_string()),
    })
}

/// A time to live, and the times that follow from it.
#[pyclass(module = "dqlite._native", frozen, get_all)]
struct Ttl {
    seconds: f64,
    millis: i64,
    renewal_interval: f64,
    renewal_timeout: f64,
}

#[pymethods]
impl Ttl {
    #[new]
    fn new(py: Python<'_>, seconds: f64) -> PyResult<Self> {
        let ttl = duration(seconds);
        checked(py, coordination::check_ttl(ttl))?;
        Ok(Self {
            seconds,
            millis: coordination::millis(ttl),
            renewal_interval: coordination::renewal_interval(ttl).as_secs_f64(),
            renewal_timeout: coordination::renewal_timeout(ttl).as_secs_f64(),
        })
    }
}

/// What the waiter for a lease has observed in one session.
#[pyclass(module = "dqlite._native")]
struct LeaseObservation(Observation);

#[pymethods]
impl LeaseObservation {
    #[new]
    fn new(holder: i64) -> Self {
        Self(Observation::new(holder))
    }

    /// Returns the next step, and the seconds of a wait.
    fn step(&mut self, row: (i64, Option<i64>, i64, i64)) -> (&'static str, f64) {
        let (token, holder, ttl_ms, renewals) = row;
        let seen = Seen {
            token,
            holder,
            ttl_ms,
            renewals,
        };
        match self.0.step(seen, Instant::now()) {
            Step::Renew => ("renew", 0.0),
            Step::Take => ("take", 0.0),
            Step::PassLock => ("pass_lock", 0.0),
            Step::Wait(time) => ("wait", time.as_secs_f64()),
        }
    }
}

/// How a worker treats its jobs.
#[pyclass(module = "dqlite._native", frozen)]
struct QueueOptions(queue::QueueOptions);

#[pymethods]
impl QueueOptions {
    #[new]
    fn new(
        py: Python<'_>,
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
            .with_attempts(count("attempts", attempts)?)
            .with_backoff(duration(backoff))
            .with_history(count("history", history)?)
            .with_max_dead(count("max_dead", max_dead)?);
        checked(py, options.check())?;
        Ok(Self(options))
    }

    #[getter]
    const fn history(&self) -> u32 {
        self.0.history
    }

    /// Returns the statement that ends a failed attempt, and its third and fourth parameter.
    /// Without a number, the attempt counts as the last.
    fn failure(&self, attempt: Option<u32>, error: &str) -> (&'static str, i64, String) {
        let Failure { sql, number } = Failure::of(attempt.unwrap_or(self.0.attempts), &self.0);
        (sql, number, queue::stored_error(error))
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

#[pyfunction]
fn wait_after(due_in_ms: Option<i64>) -> Option<f64> {
    queue::wait_after(due_in_ms).map(|time| time.as_secs_f64())
}
