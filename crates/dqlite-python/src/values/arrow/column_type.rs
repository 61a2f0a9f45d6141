//! The Arrow type of a column: requested by the caller, or derived from its values.

use std::sync::Arc;

use arrow_schema::{DataType, TimeUnit};

/// The type of a column in a schema.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ColumnType {
    /// All values are NULL.
    Null,
    /// 0 and 1 of a BOOLEAN column.
    Bool,
    /// Integers.
    Int64,
    /// Floats, or floats and integers.
    Float64,
    /// Text.
    Utf8,
    /// Bytes.
    Binary,
    /// Dates from the text of a date or time column.
    Date,
    /// Times from the text of a date or time column, in microseconds; `utc` if every value has an
    /// offset.
    Stamp { utc: bool },
}

impl ColumnType {
    /// The Arrow data type.
    pub(super) fn data_type(self) -> DataType {
        let utc = || Some(Arc::from("UTC"));
        match self {
            Self::Null => DataType::Null,
            Self::Bool => DataType::Boolean,
            Self::Int64 => DataType::Int64,
            Self::Float64 => DataType::Float64,
            Self::Utf8 => DataType::LargeUtf8,
            Self::Binary => DataType::LargeBinary,
            Self::Date => DataType::Date32,
            Self::Stamp { utc: true } => DataType::Timestamp(TimeUnit::Microsecond, utc()),
            Self::Stamp { utc: false } => DataType::Timestamp(TimeUnit::Microsecond, None),
        }
    }

    /// Returns the type that can hold the values of both, if there is one.
    pub(super) fn with(self, other: Self) -> Option<Self> {
        use ColumnType::{Binary, Bool, Date, Float64, Int64, Null, Stamp, Utf8};
        Some(match (self, other) {
            (one, same) if one == same => one,
            (Null, one) | (one, Null) => one,
            (Bool, Int64) | (Int64, Bool) => Int64,
            (Bool | Int64, Float64) | (Float64, Bool | Int64) => Float64,
            (Date, Stamp { utc: false }) | (Stamp { utc: false }, Date) => Stamp { utc: false },
            (Date | Stamp { .. } | Utf8, Date | Stamp { .. } | Utf8) => Utf8,
            (Bool | Int64 | Float64 | Utf8 | Binary | Date | Stamp { .. }, _) => {
                return None;
            }
        })
    }

    /// The name of the type in messages.
    pub(super) const fn word(self) -> &'static str {
        match self {
            Self::Null => "null",
            Self::Bool => "bool",
            Self::Int64 => "int64",
            Self::Float64 => "float64",
            Self::Utf8 => "utf8",
            Self::Binary => "binary",
            Self::Date => "date32",
            Self::Stamp { .. } => "timestamp",
        }
    }
}

/// A type that the caller requested.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RequestedType {
    /// This type.
    Exactly(FixedType),
    /// Microseconds, in UTC if the first values have offsets.
    Timestamp,
}

/// The types that do not depend on the values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FixedType {
    /// 0 and 1.
    Bool,
    /// Integers.
    Int64,
    /// Floats.
    Float64,
    /// Text.
    Utf8,
    /// Bytes.
    Binary,
    /// Days.
    Date,
}

impl RequestedType {
    /// Parses the name of a type.
    pub(crate) fn of(word: &str) -> Option<Self> {
        Some(match word {
            "bool" => Self::Exactly(FixedType::Bool),
            "int64" => Self::Exactly(FixedType::Int64),
            "float64" => Self::Exactly(FixedType::Float64),
            "utf8" => Self::Exactly(FixedType::Utf8),
            "binary" => Self::Exactly(FixedType::Binary),
            "date32" => Self::Exactly(FixedType::Date),
            "timestamp" => Self::Timestamp,
            _ => return None,
        })
    }
}

impl From<FixedType> for ColumnType {
    fn from(known: FixedType) -> Self {
        match known {
            FixedType::Bool => Self::Bool,
            FixedType::Int64 => Self::Int64,
            FixedType::Float64 => Self::Float64,
            FixedType::Utf8 => Self::Utf8,
            FixedType::Binary => Self::Binary,
            FixedType::Date => Self::Date,
        }
    }
}
