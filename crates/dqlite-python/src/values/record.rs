//! `Record`: one row with its values by position and by name.

use std::sync::Arc;

use dqlite_proto::Columns;
use dqlite_proto::internal::name_index::{MAX_SCANNED_NAMES, NameIndex};
use pyo3::exceptions::{PyIndexError, PyKeyError, PyTypeError};
use pyo3::prelude::*;
use pyo3::types::{PyDict, PyInt, PyList, PySlice, PyString, PyTuple};

use crate::gil::{Guarded, enter};

/// The column names of a result, as received and as Python strings.
pub(crate) type CachedHeader = (Arc<Columns>, Arc<Header>);

/// The column names of one result, shared by its records.
pub(crate) struct Header {
    names: Vec<Py<PyString>>,
    by_name: NameIndex,
    by_lowercase_name: NameIndex,
    /// A record that Python has made can hold any object. Its own header keeps the last reference
    /// to the values, so the rows of a result cost no permit.
    _values: Option<Guarded<Py<PyTuple>>>,
}

impl Header {
    /// The names are not interned. Most of them end with their result, and Python would then
    /// rebuild its table of interned strings again and again. That table has megabytes, and malloc
    /// keeps the space of a former one in the arena of each thread that has built one.
    pub(crate) fn new<'a>(py: Python<'_>, names: impl Iterator<Item = &'a str>) -> Arc<Self> {
        let names = names.map(|name| PyString::new(py, name).unbind()).collect();
        Arc::new(Self {
            names,
            by_name: NameIndex::default(),
            by_lowercase_name: NameIndex::default(),
            _values: None,
        })
    }

    /// Creates the header of a result.
    pub(crate) fn of(py: Python<'_>, columns: &Columns) -> Arc<Self> {
        Self::new(py, columns.names().iter().map(String::as_str))
    }

    /// Returns the header of a result. It is reused if the last result had the same columns.
    pub(crate) fn known(
        py: Python<'_>,
        columns: &Arc<Columns>,
        known: &mut Option<CachedHeader>,
    ) -> Arc<Self> {
        if let Some((same, header)) = known
            && Arc::ptr_eq(same, columns)
        {
            return Arc::clone(header);
        }
        let header = Self::of(py, columns);
        *known = Some((Arc::clone(columns), Arc::clone(&header)));
        header
    }

    /// The names in column order.
    pub(crate) fn names(&self) -> &[Py<PyString>] {
        &self.names
    }

    /// Returns the first column with exactly this name, or else the first that differs only in
    /// ASCII case.
    fn position(&self, py: Python<'_>, name: &str) -> PyResult<Option<usize>> {
        if self.names.len() > MAX_SCANNED_NAMES {
            return Ok(self.indexed_position(py, name));
        }

        let mut folded = None;
        for (at, own) in self.names.iter().enumerate() {
            let own = own.to_str(py)?;
            if own == name {
                return Ok(Some(at));
            }
            if folded.is_none() && own.eq_ignore_ascii_case(name) {
                folded = Some(at);
            }
        }
        Ok(folded)
    }

    /// The same for a wide row, where `dict(row)` would compare each name with all others.
    fn indexed_position(&self, py: Python<'_>, name: &str) -> Option<usize> {
        // The names were made from UTF-8.
        let names = self
            .names
            .iter()
            .map(|own| own.to_str(py).unwrap_or_default());
        if let Some(at) = self.by_name.first(names.clone(), name.as_bytes()) {
            return Some(at);
        }

        let (names, name) = (
            names.map(str::to_ascii_lowercase),
            name.to_ascii_lowercase(),
        );
        self.by_lowercase_name.first(names, name.as_bytes())
    }
}

/// The error for a missing column. It is an `IndexError` and a `KeyError`.
fn missing_column(py: Python<'_>, name: &Bound<'_, PyString>) -> PyErr {
    let _permit = enter(py);
    let class = py
        .import("dqlite.exceptions")
        .and_then(|module| module.getattr("MissingColumnError"));
    let error = class.and_then(|class| class.call1((name,)));
    error.map_or_else(
        |_| PyKeyError::new_err(name.clone().unbind()),
        PyErr::from_value,
    )
}

/// One row of a result: an immutable sequence of values that can also be read by column name.
///
/// ``record[0]``, ``record["name"]`` and ``record[1:3]`` (a tuple). A name matches exactly first,
/// then regardless of ASCII case; of several columns with one name the first counts. A record is
/// equal to the tuple of its values and has the same hash. Columns are not attributes, so no column
/// name can hide a method.
#[pyclass(frozen, sequence, module = "dqlite")]
pub(crate) struct Record {
    values: Py<PyTuple>,
    /// It is dropped after `values`, because it may guard them.
    header: Arc<Header>,
}

impl Record {
    /// Creates a row for the result with this header.
    pub(crate) fn of(header: &Arc<Header>, values: Bound<'_, PyTuple>) -> Self {
        Self {
            values: values.unbind(),
            header: Arc::clone(header),
        }
    }

    fn of_names(py: Python<'_>, names: &[String], values: &Bound<'_, PyAny>) -> PyResult<Self> {
        let values = values.try_iter()?.collect::<PyResult<Vec<_>>>()?;
        if values.len() != names.len() {
            let text = format!("{} names for {} values", names.len(), values.len());
            return Err(PyTypeError::new_err(text));
        }

        let values = PyTuple::new(py, values)?;
        let header = Header {
            names: names
                .iter()
                .map(|name| PyString::new(py, name).unbind())
                .collect(),
            by_name: NameIndex::default(),
            by_lowercase_name: NameIndex::default(),
            _values: Some(Guarded::new(values.clone().unbind())),
        };
        Ok(Self::of(&Arc::new(header), values))
    }

    fn at<'py>(&self, py: Python<'py>, name: &Bound<'py, PyString>) -> PyResult<Option<usize>> {
        self.header.position(py, name.to_str()?)
    }
}

#[pymethods]
impl Record {
    /// Create a row from a cursor, whose `description` has the names, and a sequence of values.
    #[new]
    fn new(cursor: &Bound<'_, PyAny>, values: &Bound<'_, PyAny>) -> PyResult<Self> {
        let _permit = enter(cursor.py());
        let py = cursor.py();
        let mut names = Vec::new();
        for column in cursor.getattr("description")?.try_iter()? {
            names.push(column?.get_item(0)?.extract::<String>()?);
        }
        Self::of_names(py, &names, values)
    }

    #[staticmethod]
    #[pyo3(name = "_restore")]
    fn restore(names: &Bound<'_, PyList>, values: &Bound<'_, PyAny>) -> PyResult<Self> {
        let _permit = enter(names.py());
        Self::of_names(names.py(), &names.extract::<Vec<String>>()?, values)
    }

    fn __reduce__<'py>(slf: &Bound<'py, Self>) -> PyResult<Bound<'py, PyTuple>> {
        let py = slf.py();
        let restore = slf.get_type().getattr("_restore")?;
        let record = slf.get();
        (restore, (record.keys(py)?, record.values.bind(py))).into_pyobject(py)
    }

    fn __len__(&self, py: Python<'_>) -> usize {
        self.values.bind(py).len()
    }

    fn __getitem__<'py>(&self, key: &Bound<'py, PyAny>) -> PyResult<Bound<'py, PyAny>> {
        let py = key.py();
        let values = self.values.bind(py);
        if let Ok(name) = key.cast::<PyString>() {
            return match self.at(py, name)? {
                Some(at) => values.get_item(at),
                None => Err(missing_column(py, name)),
            };
        }

        if !key.is_instance_of::<PySlice>() && !key.is_instance_of::<PyInt>() {
            let kind = key.get_type().name()?;
            let text = format!("record indices must be integers, slices or names, not {kind}");
            return Err(PyTypeError::new_err(text));
        }
        values.as_any().get_item(key).map_err(|error| {
            if error.is_instance_of::<PyIndexError>(py) {
                return PyIndexError::new_err("record index out of range");
            }
            error
        })
    }

    fn __iter__<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyAny>> {
        Ok(self.values.bind(py).try_iter()?.into_any())
    }

    fn __contains__(&self, value: &Bound<'_, PyAny>) -> PyResult<bool> {
        let _permit = enter(value.py());
        self.values.bind(value.py()).contains(value)
    }

    fn __eq__(&self, other: &Bound<'_, PyAny>) -> PyResult<Py<PyAny>> {
        let _permit = enter(other.py());
        let py = other.py();
        let values = self.values.bind(py);
        let equal = if let Ok(record) = other.cast::<Self>() {
            values.eq(record.get().values.bind(py))?
        } else if other.is_instance_of::<PyTuple>() {
            values.eq(other)?
        } else {
            return Ok(py.NotImplemented());
        };
        Ok(equal.into_pyobject(py)?.to_owned().into_any().unbind())
    }

    fn __hash__(&self, py: Python<'_>) -> PyResult<isize> {
        let _permit = enter(py);
        self.values.bind(py).hash()
    }

    fn __repr__(&self, py: Python<'_>) -> PyResult<String> {
        let _permit = enter(py);
        let mut words = vec!["<Record".to_owned()];
        for (name, value) in self.header.names.iter().zip(self.values.bind(py)) {
            words.push(format!("{}={}", name.to_str(py)?, value.repr()?));
        }
        Ok(words.join(" ") + ">")
    }

    /// Return the column names in order.
    fn keys<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyList>> {
        PyList::new(py, self.header.names.iter().map(|name| name.bind(py)))
    }

    /// Return the values in order.
    #[pyo3(name = "values")]
    fn values_list<'py>(&self, py: Python<'py>) -> Bound<'py, PyList> {
        self.values.bind(py).to_list()
    }

    /// Return pairs of name and value in order.
    fn items<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyList>> {
        let names = self.header.names.iter().map(|name| name.bind(py).clone());
        PyList::new(py, names.zip(self.values.bind(py)).collect::<Vec<_>>())
    }

    /// Return the value of the column, or `default` if there is no such column.
    #[pyo3(signature = (key, default = None))]
    fn get<'py>(
        &self,
        key: &Bound<'py, PyString>,
        default: Option<Bound<'py, PyAny>>,
    ) -> PyResult<Bound<'py, PyAny>> {
        let py = key.py();
        match self.at(py, key)? {
            Some(at) => self.values.bind(py).get_item(at),
            None => Ok(default.unwrap_or_else(|| py.None().into_bound(py))),
        }
    }

    /// Return the row as a dict; of several columns with one name the last counts.
    fn _asdict<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyDict>> {
        let dict = PyDict::new(py);
        for (name, value) in self.header.names.iter().zip(self.values.bind(py)) {
            dict.set_item(name, value)?;
        }
        Ok(dict)
    }
}
