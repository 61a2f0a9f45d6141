//! A value of SQLite that outlasts its statement.

use rusqlite::types::ValueRef;

/// Unlike rusqlite's `Value`, its text need not be UTF-8, and only equal bits are equal.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[expect(missing_docs, reason = "SQLite's storage classes")]
pub enum StoredValue {
    Null,
    Integer(i64),
    /// The bits of the number.
    Real(u64),
    Text(Box<[u8]>),
    Blob(Box<[u8]>),
}

impl StoredValue {
    /// Copies a value.
    pub fn of(value: ValueRef<'_>) -> Self {
        match value {
            ValueRef::Null => Self::Null,
            ValueRef::Integer(number) => Self::Integer(number),
            ValueRef::Real(number) => Self::Real(number.to_bits()),
            ValueRef::Text(bytes) => Self::Text(bytes.into()),
            ValueRef::Blob(bytes) => Self::Blob(bytes.into()),
        }
    }

    /// The value as a parameter.
    pub fn borrowed(&self) -> ValueRef<'_> {
        match self {
            Self::Null => ValueRef::Null,
            Self::Integer(number) => ValueRef::Integer(*number),
            Self::Real(bits) => ValueRef::Real(f64::from_bits(*bits)),
            Self::Text(bytes) => ValueRef::Text(bytes),
            Self::Blob(bytes) => ValueRef::Blob(bytes),
        }
    }
}
