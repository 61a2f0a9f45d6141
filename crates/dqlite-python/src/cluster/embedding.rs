//! The rules by which a machine finds itself among the members, for `dqlite._frameworks.embedding`.

use std::path::PathBuf;

use dqlite::internal::Place;
use dqlite::{Embedding, NodeError};
use pyo3::prelude::*;

use super::node::{parse_options, raise};
use crate::errors::ExceptionBuilder;
use crate::gil::detach;

pub(crate) fn register(module: &Bound<'_, PyModule>) -> PyResult<()> {
    module.add_function(wrap_pyfunction!(find_place, module)?)?;
    module.add_function(wrap_pyfunction!(stored_address, module)?)?;
    module.add_function(wrap_pyfunction!(single_address, module)?)
}

/// Returns the address of this machine's node, and why this program does not run that node.
#[pyfunction]
fn find_place(
    py: Python<'_>,
    members: &str,
    data_dir: PathBuf,
    options: &str,
    is_command: bool,
) -> PyResult<(Option<String>, Option<String>)> {
    let mut embedding = Embedding::new(members, data_dir);
    for (name, value) in parse_options(options)? {
        embedding = embedding.option(&name, value);
    }

    match detach(py, || embedding.place(is_command)) {
        Ok(Place::Member(address)) => Ok((Some(address), None)),
        Ok(Place::Client { address, reason }) => Ok((address, Some(reason))),
        Err(NodeError::Config(complaints)) if complaints[0].option == "members" => {
            let text = format!("start the node of {}", complaints[0].reason);
            Err(ExceptionBuilder::new(py, "ProgrammingError", text).error())
        }
        Err(error) => Err(raise(py, members, 0, error)),
    }
}

#[pyfunction]
#[expect(clippy::needless_pass_by_value, reason = "pyo3 converts the path")]
fn single_address(data_dir: PathBuf) -> String {
    dqlite::internal::single_address(&data_dir)
}

#[pyfunction]
#[expect(clippy::needless_pass_by_value, reason = "pyo3 converts the path")]
fn stored_address(data_dir: PathBuf) -> Option<String> {
    dqlite::internal::stored_address(&data_dir)
}
