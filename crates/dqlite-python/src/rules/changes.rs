//! The Rust client's statements and decoder of the change feed.

use std::time::UNIX_EPOCH;

use dqlite_client::changes::{Change, ChangeSet, Cursor};
use dqlite_client::internal::changes::page::Page;
use dqlite_client::internal::changes::sql;
use dqlite_client::proto::ValueRef;
use dqlite_client::{Error, ErrorKind, Row};
use pyo3::IntoPyObjectExt as _;
use pyo3::prelude::*;
use pyo3::pybacked::PyBackedBytes;
use pyo3::types::{PyBytes, PyDict};

use crate::errors;

type PyRow<'py> = Option<Bound<'py, PyDict>>;
type PyChange<'py> = (String, &'static str, PyRow<'py>, PyRow<'py>);
type PyChangeSet<'py> = (String, f64, Vec<PyChange<'py>>, Vec<String>);

/// A namespace; `_native.pyi` describes it.
#[pyclass(module = "dqlite._native", frozen)]
pub(crate) struct ChangeLog;

#[pymethods]
impl ChangeLog {
    #[classattr]
    const FIND_TABLE: &'static str = sql::FIND_TABLE;
    #[classattr]
    const NEWEST: &'static str = sql::NEWEST;
    #[classattr]
    const PAGE: &'static str = sql::PAGE;

    #[staticmethod]
    fn track(py: Python<'_>, table: &str, found: Option<&str>) -> PyResult<Vec<String>> {
        sql::track(table, found).map_err(|error| exception(py, &error))
    }

    #[staticmethod]
    fn untrack(table: &str) -> Vec<String> {
        sql::untrack(table)
    }

    #[staticmethod]
    fn retain(size: u64) -> Vec<String> {
        sql::retain(size)
    }

    #[staticmethod]
    fn cursor(py: Python<'_>, newest: Option<(i64, i64)>) -> PyResult<String> {
        let (id, tag) = newest.ok_or_else(|| exception(py, &sql::no_log()))?;
        Ok(Cursor::new(id, tag).to_string())
    }

    #[staticmethod]
    fn page_arguments(py: Python<'_>, after: Option<&str>) -> PyResult<(Option<i64>, i64)> {
        Ok((parse(py, after)?.map(Cursor::id), sql::PAGE_BYTES))
    }

    #[staticmethod]
    fn page<'py>(
        py: Python<'py>,
        after: Option<&str>,
        rows: Vec<(i64, i64, i64, PyBackedBytes)>,
        accepts_altered: bool,
    ) -> PyResult<(Vec<PyChangeSet<'py>>, Option<String>, bool)> {
        let rows = rows.into_iter().map(|it| (it.0, it.1, it.2, it.3.to_vec()));
        let mut page = Page::decode(parse(py, after)?, &rows.collect::<Vec<_>>());
        if !accepts_altered {
            page = page.and_then(Page::until_missing_rows);
        }

        let page = page.map_err(|error| exception(py, &error))?;
        let sets = page.sets.into_iter().map(|set| change_set(py, set));
        let end = page.end.map(|end| end.to_string());
        Ok((sets.collect::<PyResult<_>>()?, end, page.has_more))
    }

    #[staticmethod]
    fn explain(py: Python<'_>, message: &str, after: Option<&str>) -> PyResult<()> {
        sql::explain(message, parse(py, after)?).map_or(Ok(()), |it| Err(exception(py, &it)))
    }
}

fn parse(py: Python<'_>, cursor: Option<&str>) -> PyResult<Option<Cursor>> {
    let cursor = cursor.map(str::parse).transpose();
    cursor.map_err(|error| exception(py, &error))
}

fn exception(py: Python<'_>, error: &Error) -> PyErr {
    let name = match error.kind() {
        ErrorKind::ChangeCursor => "ChangeCursorError",
        ErrorKind::Unsupported => "NotSupportedError",
        ErrorKind::Convert => "DataError",
        _ => "ProgrammingError",
    };
    errors::client_as(py, name, error)
}

fn change_set(py: Python<'_>, set: ChangeSet) -> PyResult<PyChangeSet<'_>> {
    let change = |it: &Change| {
        let row = |row: &Option<Row>| row.as_ref().map(|row| dict(py, row)).transpose();
        let table = it.table.to_string();
        Ok((table, it.operation.name(), row(&it.old)?, row(&it.new)?))
    };
    let changes = set.changes.iter().map(change).collect::<PyResult<_>>()?;
    let time = set.time.duration_since(UNIX_EPOCH).unwrap_or_default();
    let cursor = set.cursor.to_string();
    Ok((cursor, time.as_secs_f64(), changes, set.altered))
}

fn dict<'py>(py: Python<'py>, row: &Row) -> PyResult<Bound<'py, PyDict>> {
    let dict = PyDict::new(py);
    for (at, name) in row.columns().iter().enumerate() {
        let value = match row.get_ref(at).map_err(|error| exception(py, &error))? {
            ValueRef::Integer(number) => number.into_bound_py_any(py)?,
            ValueRef::Float(number) => number.into_bound_py_any(py)?,
            ValueRef::Text(bytes) if let Ok(text) = str::from_utf8(bytes) => {
                text.into_bound_py_any(py)?
            }
            // An error for other text would stop the feed for ever.
            ValueRef::Text(bytes) | ValueRef::Blob(bytes) => PyBytes::new(py, bytes).into_any(),
            _ => py.None().into_bound(py),
        };
        dict.set_item(name, value)?;
    }
    Ok(dict)
}
