//! The requested shape of a result.

use pyo3::prelude::*;

use crate::errors;

/// The requested part of a result.
#[derive(Clone, Copy)]
pub(crate) enum Take {
    /// A list of rows.
    All,
    /// The first row, or None.
    First,
    /// One cell of the first row, or None.
    Value,
    /// A `Result`.
    Result,
    /// A `Result` if the reply fits one message, else a `Stream`.
    Stream,
}

impl Take {
    /// Returns true if column names and types are requested.
    pub(crate) const fn is_described(self) -> bool {
        matches!(self, Self::Result | Self::Stream)
    }
}

/// The Python type of a row.
#[derive(Clone, Copy)]
pub(crate) enum RowShape {
    /// `Record`.
    Record,
    /// tuple.
    Tuple,
    /// list.
    List,
    /// dict; of several columns with one name the last counts.
    Dict,
}

/// The conversion of values from DATE, DATETIME, TIMESTAMP and BOOLEAN columns.
#[derive(Clone, Copy)]
pub(crate) enum Types {
    /// To date, time, datetime and bool, if the value allows it.
    Auto,
    /// Like `Auto`, but any other value is an error.
    Strict,
    /// To the str and int of the protocol.
    Raw,
    /// Like `Raw`, but every BOOLEAN value becomes a bool.
    Client,
}

/// The requested shape of a result.
#[pyclass(frozen, name = "Projection", module = "dqlite._native")]
#[derive(Clone, Copy)]
pub(crate) struct ResultShape {
    pub(crate) take: Take,
    pub(crate) row: RowShape,
    pub(crate) types: Types,
    pub(crate) column: usize,
    pub(crate) tags: bool,
    /// True if text that is not UTF-8 gets surrogate escapes; otherwise it is an error.
    pub(crate) escapes: bool,
}

impl ResultShape {
    /// Returns true if values that SQLite would change are refused.
    pub(crate) const fn is_strict(self) -> bool {
        matches!(self.types, Types::Strict)
    }
}

#[pymethods]
impl ResultShape {
    #[new]
    #[pyo3(signature = (
        take, row = "record", types = "auto", *, column = 0, tags = false, escapes = false
    ))]
    fn new(
        py: Python<'_>,
        take: &str,
        row: &str,
        types: &str,
        column: usize,
        tags: bool,
        escapes: bool,
    ) -> PyResult<Self> {
        let unknown = |word: &str| errors::programming(py, format!("unknown projection {word:?}"));
        let take = match take {
            "all" => Take::All,
            "first" => Take::First,
            "value" => Take::Value,
            "result" => Take::Result,
            "stream" => Take::Stream,
            word => return Err(unknown(word)),
        };
        let row = match row {
            "record" => RowShape::Record,
            "tuple" => RowShape::Tuple,
            "list" => RowShape::List,
            "dict" => RowShape::Dict,
            word => return Err(unknown(word)),
        };
        let types = match types {
            "auto" => Types::Auto,
            "strict" => Types::Strict,
            "raw" => Types::Raw,
            "client" => Types::Client,
            word => return Err(unknown(word)),
        };

        Ok(Self {
            take,
            row,
            types,
            column,
            tags,
            escapes,
        })
    }
}
