//! Values and their storage classes.

use std::borrow::Cow;
use std::fmt;

use dqlite_client::proto::{Value, ValueRef};
use sqlx_core::error::BoxDynError;
use sqlx_core::type_info::TypeInfo;

use crate::Dqlite;

/// The storage class of a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "they are SQLite's")]
pub enum DqliteTypeInfo {
    Null,
    Integer,
    Real,
    Text,
    Blob,
}

/// A value that owns its bytes.
#[derive(Clone, Debug)]
pub struct DqliteValue(Value);

/// A value within a row.
#[derive(Clone, Copy, Debug)]
pub struct DqliteValueRef<'r>(pub(crate) ValueRef<'r>);

impl<'r> DqliteValueRef<'r> {
    /// The protocol has types of its own for columns that are declared as times or booleans.
    pub(crate) const fn new(value: ValueRef<'r>) -> Self {
        Self(match value {
            ValueRef::UnixTime(number) => ValueRef::Integer(number),
            ValueRef::Boolean(number) => ValueRef::Integer(number.cast_signed()),
            ValueRef::Iso8601(text) => ValueRef::Text(text),
            plain => plain,
        })
    }

    pub(crate) const fn class(self) -> &'static DqliteTypeInfo {
        match self.0 {
            ValueRef::Null => &DqliteTypeInfo::Null,
            ValueRef::Float(_) => &DqliteTypeInfo::Real,
            ValueRef::Text(_) | ValueRef::Iso8601(_) => &DqliteTypeInfo::Text,
            ValueRef::Blob(_) => &DqliteTypeInfo::Blob,
            ValueRef::Integer(_) | ValueRef::UnixTime(_) | ValueRef::Boolean(_) => {
                &DqliteTypeInfo::Integer
            }
        }
    }

    pub(crate) fn integer(self) -> Result<i64, BoxDynError> {
        match self.0 {
            ValueRef::Integer(number) => Ok(number),
            _ => Err(self.mismatch("an integer")),
        }
    }

    pub(crate) fn bytes(self) -> Result<&'r [u8], BoxDynError> {
        match self.0 {
            ValueRef::Text(bytes) | ValueRef::Blob(bytes) => Ok(bytes),
            _ => Err(self.mismatch("text or a blob")),
        }
    }

    pub(crate) fn text(self) -> Result<&'r str, BoxDynError> {
        Ok(str::from_utf8(self.bytes()?)?)
    }

    pub(crate) fn mismatch(self, wanted: &str) -> BoxDynError {
        match self.0 {
            ValueRef::Null => sqlx_core::error::UnexpectedNullError.into(),
            _ => format!("expected {wanted}, but the value is {}", self.class()).into(),
        }
    }
}

impl TypeInfo for DqliteTypeInfo {
    fn is_null(&self) -> bool {
        *self == Self::Null
    }

    fn name(&self) -> &str {
        match self {
            Self::Null => "NULL",
            Self::Integer => "INTEGER",
            Self::Real => "REAL",
            Self::Text => "TEXT",
            Self::Blob => "BLOB",
        }
    }
}

impl fmt::Display for DqliteTypeInfo {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

impl sqlx_core::value::Value for DqliteValue {
    type Database = Dqlite;

    fn as_ref(&self) -> DqliteValueRef<'_> {
        DqliteValueRef(self.0.as_ref())
    }

    fn type_info(&self) -> Cow<'_, DqliteTypeInfo> {
        Cow::Borrowed(self.as_ref().class())
    }

    fn is_null(&self) -> bool {
        matches!(self.0, Value::Null)
    }
}

impl<'r> sqlx_core::value::ValueRef<'r> for DqliteValueRef<'r> {
    type Database = Dqlite;

    fn to_owned(&self) -> DqliteValue {
        DqliteValue(self.0.to_owned())
    }

    fn type_info(&self) -> Cow<'_, DqliteTypeInfo> {
        Cow::Borrowed(self.class())
    }

    fn is_null(&self) -> bool {
        matches!(self.0, ValueRef::Null)
    }
}
