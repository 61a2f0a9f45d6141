//! The complete result of a statement.

use pyo3::prelude::*;
use pyo3::types::{PyList, PyString};

use crate::values::arrow::{ArrowOptions, ArrowTable, BatchBuilder, RetainedFrames};
use crate::values::result_shape::Types;

/// The complete result of a statement.
#[pyclass(frozen, module = "dqlite._native")]
pub(crate) struct Result {
    pub(crate) columns: Option<Vec<Py<PyString>>>,
    pub(crate) tags: Vec<Vec<u8>>,
    pub(crate) rows: Py<PyList>,
    pub(crate) rowcount: i64,
    pub(crate) lastrowid: Option<i64>,
    /// The messages behind the rows of a cursor.
    pub(crate) kept: RetainedFrames,
}

impl Result {
    /// The result of a statement that returns no rows.
    pub(crate) fn without_rows(py: Python<'_>, rowcount: i64, lastrowid: Option<i64>) -> Self {
        Self {
            columns: None,
            tags: Vec::new(),
            rows: PyList::empty(py).unbind(),
            rowcount,
            lastrowid,
            kept: RetainedFrames::new(Types::Auto),
        }
    }
}

#[pymethods]
impl Result {
    /// The column names; None if the statement returns no rows.
    #[getter]
    fn columns<'py>(&self, py: Python<'py>) -> PyResult<Option<Bound<'py, PyList>>> {
        let names = self.columns.as_ref();
        names
            .map(|names| PyList::new(py, names.iter().map(|name| name.bind(py))))
            .transpose()
    }

    /// The type tags of the first row, or of each row if they were requested.
    #[getter]
    fn tags<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyList>> {
        let rows = self.tags.iter().map(|row| PyList::new(py, row));
        PyList::new(py, rows.collect::<PyResult<Vec<_>>>()?)
    }

    /// The rows.
    #[getter]
    fn rows(&self, py: Python<'_>) -> Py<PyList> {
        self.rows.clone_ref(py)
    }

    /// Returns the last `left` rows as an Arrow table.
    fn arrow(
        &self,
        py: Python<'_>,
        left: usize,
        batch_rows: usize,
        types: Vec<(String, String)>,
    ) -> PyResult<ArrowTable> {
        let options = ArrowOptions::of(py, batch_rows, types, true)?;
        let Some(columns) = &self.columns else {
            return Ok(ArrowTable::nothing());
        };
        let names = columns.iter().map(|name| name.extract(py));
        let names = names.collect::<PyResult<Vec<String>>>()?;
        let table = BatchBuilder::of(py, names, options, &self.kept, left)?.next(py, true)?;
        Ok(table.unwrap_or_else(ArrowTable::nothing))
    }

    /// The number of rows that were changed, or returned by RETURNING; -1 if the statement has
    /// none.
    #[getter]
    const fn rowcount(&self) -> i64 {
        self.rowcount
    }

    /// The row id of the last row that an INSERT or REPLACE has inserted, else None.
    #[getter]
    const fn lastrowid(&self) -> Option<i64> {
        self.lastrowid
    }
}
