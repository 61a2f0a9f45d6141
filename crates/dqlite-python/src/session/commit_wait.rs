//! A wait for a commit or a position. `run` and `submit` take it as their only argument.

use dqlite_proto::wait::{IN_TRANSACTION, NO_POSITIONS, Wait};
use pyo3::prelude::*;

use crate::errors;
use crate::interpreter::wait::duration;

/// One WAIT; the stub has the documentation.
#[pyclass(frozen, name = "Wait", module = "dqlite._native")]
pub(crate) struct CommitWait(pub(crate) Wait);

#[pymethods]
impl CommitWait {
    #[classattr]
    const IN_TRANSACTION: &str = IN_TRANSACTION;
    #[classattr]
    const NO_POSITIONS: &str = NO_POSITIONS;

    #[new]
    #[pyo3(signature = (timeout = None, position = None))]
    fn new(py: Python<'_>, timeout: Option<f64>, position: Option<&str>) -> PyResult<Self> {
        let position = position.map(str::parse).transpose();
        let position = position.map_err(|text: String| errors::programming(py, text))?;
        Ok(Self(match (timeout.map(duration), position) {
            (None, _) => Wait::NONE,
            (Some(timeout), None) => Wait::for_commit(timeout),
            (Some(timeout), Some(position)) => Wait::for_position(position, timeout),
        }))
    }

    #[getter]
    const fn reply_timeout(&self) -> f64 {
        self.0.reply_timeout().as_secs_f64()
    }

    #[getter]
    fn poll_interval(&self) -> f64 {
        self.0.poll_interval().as_secs_f64()
    }

    fn not_reached(&self, address: &str) -> String {
        self.0.not_reached(address)
    }
}
