//! Conversion of Rust values to parameters, and of columns to Rust values.
//!
//! Conversions are strict: text is not parsed as a number, NULL can only be read as [`Option`], and
//! a number that does not fit is an error.

use std::borrow::Cow;
use std::fmt;
use std::sync::Arc;

use dqlite_proto::{Value, ValueRef};

use crate::error::{Error, Result};

/// A type that can be sent as a parameter.
///
/// It is `Sync`, so that a call with [`params!`](crate::params!) can be awaited in a task. For a
/// type with a `Cell` or `Rc`, pass the value inside instead.
pub trait ToParam: Sync {
    /// Returns the value to send, or an error of kind Convert.
    fn to_param(&self) -> Result<Bound<'_>>;
}

/// A parameter value.
#[derive(Clone, Debug, PartialEq)]
pub enum Bound<'a> {
    /// Refers to the original value.
    Borrowed(ValueRef<'a>),
    /// Created by the conversion.
    Owned(Value),
}

impl Bound<'_> {
    /// The value.
    pub fn as_ref(&self) -> ValueRef<'_> {
        match self {
            Self::Borrowed(value) => *value,
            Self::Owned(value) => value.as_ref(),
        }
    }
}

impl<'a> From<ValueRef<'a>> for Bound<'a> {
    fn from(value: ValueRef<'a>) -> Self {
        Self::Borrowed(value)
    }
}

impl From<Value> for Bound<'_> {
    fn from(value: Value) -> Self {
        Self::Owned(value)
    }
}

/// A type that a column can be read as.
pub trait FromValue: Sized {
    /// The name of the type in error messages.
    const NAME: &'static str;

    /// Converts a value; `None` if its type does not match or it does not fit.
    fn from_value(value: ValueRef<'_>) -> Option<Self>;
}

impl<T: ToParam + ?Sized> ToParam for &T {
    fn to_param(&self) -> Result<Bound<'_>> {
        (**self).to_param()
    }
}

impl<T: ToParam> ToParam for Option<T> {
    fn to_param(&self) -> Result<Bound<'_>> {
        match self {
            Some(value) => value.to_param(),
            None => Ok(ValueRef::Null.into()),
        }
    }
}

impl ToParam for Value {
    fn to_param(&self) -> Result<Bound<'_>> {
        Ok(self.as_ref().into())
    }
}

impl ToParam for bool {
    fn to_param(&self) -> Result<Bound<'_>> {
        Ok(ValueRef::Boolean(u64::from(*self)).into())
    }
}

impl ToParam for f64 {
    fn to_param(&self) -> Result<Bound<'_>> {
        if self.is_nan() {
            return Err(Error::convert(
                "NaN would be stored as NULL; bind None for that",
            ));
        }
        Ok(ValueRef::Float(*self).into())
    }
}

impl ToParam for f32 {
    fn to_param(&self) -> Result<Bound<'_>> {
        if self.is_nan() {
            return Err(Error::convert(
                "NaN would be stored as NULL; bind None for that",
            ));
        }
        Ok(ValueRef::Float(f64::from(*self)).into())
    }
}

impl ToParam for str {
    fn to_param(&self) -> Result<Bound<'_>> {
        Ok(ValueRef::Text(self.as_bytes()).into())
    }
}

impl ToParam for String {
    fn to_param(&self) -> Result<Bound<'_>> {
        Ok(ValueRef::Text(self.as_bytes()).into())
    }
}

impl ToParam for [u8] {
    fn to_param(&self) -> Result<Bound<'_>> {
        Ok(ValueRef::Blob(self).into())
    }
}

impl<const N: usize> ToParam for [u8; N] {
    fn to_param(&self) -> Result<Bound<'_>> {
        Ok(ValueRef::Blob(self).into())
    }
}

/// Implements both traits for types that contain text or bytes.
macro_rules! wrappers {
    ($($wrapper:ty, $inner:ty, $name:literal;)*) => {$(
        impl ToParam for $wrapper {
            fn to_param(&self) -> Result<Bound<'_>> {
                (**self).to_param()
            }
        }

        impl FromValue for $wrapper {
            const NAME: &'static str = $name;

            fn from_value(value: ValueRef<'_>) -> Option<Self> {
                <$inner>::from_value(value).map(Into::into)
            }
        }
    )*};
}

wrappers! {
    Box<str>, String, "Box<str>";
    Arc<str>, String, "Arc<str>";
    Box<[u8]>, Vec<u8>, "Box<[u8]>";
    Arc<[u8]>, Vec<u8>, "Arc<[u8]>";
}

impl ToParam for Cow<'_, str> {
    fn to_param(&self) -> Result<Bound<'_>> {
        (**self).to_param()
    }
}

impl ToParam for Cow<'_, [u8]> {
    fn to_param(&self) -> Result<Bound<'_>> {
        (**self).to_param()
    }
}

impl FromValue for Cow<'_, str> {
    const NAME: &'static str = "Cow<str>";

    fn from_value(value: ValueRef<'_>) -> Option<Self> {
        String::from_value(value).map(Self::Owned)
    }
}

impl ToParam for Vec<u8> {
    fn to_param(&self) -> Result<Bound<'_>> {
        Ok(ValueRef::Blob(self).into())
    }
}

macro_rules! integers {
    ($($integer:ty),*) => {$(
        impl ToParam for $integer {
            fn to_param(&self) -> Result<Bound<'_>> {
                let value = i64::try_from(*self).map_err(|_| {
                    Error::convert(format!("{self} does not fit a signed 64-bit integer"))
                })?;
                Ok(ValueRef::Integer(value).into())
            }
        }

        impl FromValue for $integer {
            const NAME: &'static str = stringify!($integer);

            fn from_value(value: ValueRef<'_>) -> Option<Self> {
                match value {
                    ValueRef::Integer(v) | ValueRef::UnixTime(v) => v.try_into().ok(),
                    ValueRef::Boolean(v) => v.cast_signed().try_into().ok(),
                    _ => None,
                }
            }
        }
    )*};
}

integers!(i8, i16, i32, i64, isize, u8, u16, u32, u64, usize);

impl FromValue for bool {
    const NAME: &'static str = "bool";

    fn from_value(value: ValueRef<'_>) -> Option<Self> {
        match value {
            ValueRef::Boolean(v) => Some(v != 0),
            ValueRef::Integer(0) => Some(false),
            ValueRef::Integer(1) => Some(true),
            _ => None,
        }
    }
}

impl FromValue for f64 {
    const NAME: &'static str = "f64";

    fn from_value(value: ValueRef<'_>) -> Option<Self> {
        match value {
            ValueRef::Float(v) => Some(v),
            // Expressions return whole numbers as integers. Integers up to 32 bits convert exactly.
            ValueRef::Integer(v) => i32::try_from(v).ok().map(Self::from),
            _ => None,
        }
    }
}

impl FromValue for f32 {
    const NAME: &'static str = "f32";

    fn from_value(value: ValueRef<'_>) -> Option<Self> {
        let wide = f64::from_value(value)?;
        #[expect(
            clippy::cast_possible_truncation,
            reason = "rounds; the range is checked below"
        )]
        let narrow = wide as Self;
        (narrow.is_finite() == wide.is_finite()).then_some(narrow)
    }
}

impl<const N: usize> FromValue for [u8; N] {
    const NAME: &'static str = "byte array of this length";

    fn from_value(value: ValueRef<'_>) -> Option<Self> {
        match value {
            ValueRef::Blob(bytes) => bytes.try_into().ok(),
            _ => None,
        }
    }
}

impl FromValue for String {
    const NAME: &'static str = "String";

    fn from_value(value: ValueRef<'_>) -> Option<Self> {
        match value {
            ValueRef::Text(text) | ValueRef::Iso8601(text) => Self::from_utf8(text.to_vec()).ok(),
            _ => None,
        }
    }
}

impl FromValue for Vec<u8> {
    const NAME: &'static str = "Vec<u8>";

    fn from_value(value: ValueRef<'_>) -> Option<Self> {
        match value {
            ValueRef::Blob(bytes) => Some(bytes.to_vec()),
            _ => None,
        }
    }
}

impl FromValue for Value {
    const NAME: &'static str = "Value";

    fn from_value(value: ValueRef<'_>) -> Option<Self> {
        Some(value.to_owned())
    }
}

impl<T: FromValue> FromValue for Option<T> {
    const NAME: &'static str = T::NAME;

    fn from_value(value: ValueRef<'_>) -> Option<Self> {
        match value {
            // Upstream servers send NULL of a date column as an empty date.
            ValueRef::Null | ValueRef::Iso8601(b"") => Some(None),
            value => T::from_value(value).map(Some),
        }
    }
}

/// The type of a value in a result.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ColumnType {
    /// NULL.
    Null,
    /// An integer.
    Integer,
    /// A floating-point number.
    Real,
    /// Text.
    Text,
    /// Bytes.
    Blob,
    /// A value of a column that is declared as BOOLEAN.
    Boolean,
    /// A date or time, as text or in seconds, of a column that is declared as DATE, DATETIME or
    /// TIMESTAMP.
    DateTime,
}

impl ColumnType {
    pub(crate) const fn of(value: ValueRef<'_>) -> Self {
        match value {
            ValueRef::Null | ValueRef::Iso8601(b"") => Self::Null,
            ValueRef::Integer(_) => Self::Integer,
            ValueRef::Float(_) => Self::Real,
            ValueRef::Text(_) => Self::Text,
            ValueRef::Blob(_) => Self::Blob,
            ValueRef::Boolean(_) => Self::Boolean,
            ValueRef::UnixTime(_) | ValueRef::Iso8601(_) => Self::DateTime,
        }
    }
}

impl fmt::Display for ColumnType {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Null => "NULL",
            Self::Integer => "INTEGER",
            Self::Real => "REAL",
            Self::Text => "TEXT",
            Self::Blob => "BLOB",
            Self::Boolean => "BOOLEAN",
            Self::DateTime => "DATETIME",
        })
    }
}

/// A value in the output of `{:?}`: text as text, and only the first bytes of a blob.
pub(crate) struct Readable<'a>(pub(crate) ValueRef<'a>);

impl fmt::Debug for Readable<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const MAX_BYTES: usize = 32;
        match self.0 {
            ValueRef::Null => f.write_str("NULL"),
            ValueRef::Integer(number) | ValueRef::UnixTime(number) => number.fmt(f),
            ValueRef::Float(number) => number.fmt(f),
            ValueRef::Boolean(value) => (value != 0).fmt(f),
            ValueRef::Text(text) | ValueRef::Iso8601(text) => String::from_utf8_lossy(text).fmt(f),
            ValueRef::Blob(bytes) => {
                f.write_str("x'")?;
                for byte in bytes.iter().take(MAX_BYTES) {
                    write!(f, "{byte:02x}")?;
                }
                f.write_str("'")?;
                if bytes.len() > MAX_BYTES {
                    write!(f, ".. ({} bytes)", bytes.len())?;
                }
                Ok(())
            }
        }
    }
}

/// The type of a value, for error messages.
pub(crate) const fn name(value: ValueRef<'_>) -> &'static str {
    match value {
        ValueRef::Integer(_) => "an integer",
        ValueRef::Float(_) => "a float",
        ValueRef::Text(_) => "a text",
        ValueRef::Blob(_) => "a blob",
        ValueRef::Null => "NULL",
        ValueRef::UnixTime(_) => "a Unix time",
        ValueRef::Iso8601(_) => "a date as text",
        ValueRef::Boolean(_) => "a boolean",
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::ErrorKind;

    #[test]
    fn out_of_range_integers_fail() {
        assert_eq!(u64::MAX.to_param().unwrap_err().kind(), ErrorKind::Convert);
        assert_eq!(u8::from_value(ValueRef::Integer(256)), None);
        assert_eq!(u64::from_value(ValueRef::Integer(-1)), None);
        assert_eq!(i64::from_value(ValueRef::Integer(i64::MIN)), Some(i64::MIN));
        assert_eq!(i64::from_value(ValueRef::Boolean(u64::MAX)), Some(-1));
    }

    #[test]
    fn common_wrappers_round_trip() {
        fn round_trip<T: ToParam + FromValue + PartialEq + fmt::Debug>(value: &T) {
            let sent = value.to_param().unwrap();
            assert_eq!(T::from_value(sent.as_ref()).as_ref(), Some(value));
        }
        round_trip(&1.5_f32);
        round_trip(&Box::<str>::from("a"));
        round_trip(&Arc::<str>::from("a"));
        round_trip(&Cow::Borrowed("a"));
        round_trip(&[1_u8, 2, 3]);
        round_trip(&Arc::<[u8]>::from([1, 2]));
        assert_eq!(<[u8; 2]>::from_value(ValueRef::Blob(&[1, 2, 3])), None);
        assert_eq!(f32::from_value(ValueRef::Float(1e300)), None);
    }

    #[test]
    fn null_requires_option() {
        assert_eq!(i64::from_value(ValueRef::Null), None);
        assert_eq!(Option::<i64>::from_value(ValueRef::Null), Some(None));
        assert_eq!(
            Option::<String>::from_value(ValueRef::Iso8601(b"")),
            Some(None)
        );
        assert_eq!(None::<i64>.to_param().unwrap().as_ref(), ValueRef::Null);
    }

    #[test]
    fn types_are_not_converted_implicitly() {
        assert_eq!(i64::from_value(ValueRef::Text(b"1")), None);
        assert_eq!(String::from_value(ValueRef::Integer(1)), None);
        assert_eq!(String::from_value(ValueRef::Text(&[0xff])), None);
        assert_eq!(bool::from_value(ValueRef::Integer(2)), None);
        assert!(f64::NAN.to_param().is_err());
    }
}
