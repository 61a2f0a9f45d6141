//! Values and their tags.

use crate::decode_error::DecodeError;
use crate::encoding::{self, Reader};

/// The tag bytes (parameters) or nibbles (rows) in front of values.
pub mod tag {
    /// A signed integer.
    pub const INTEGER: u8 = 1;
    /// A floating-point number.
    pub const FLOAT: u8 = 2;
    /// Text that ends with NUL.
    pub const TEXT: u8 = 3;
    /// Bytes after their length.
    pub const BLOB: u8 = 4;
    /// NULL.
    pub const NULL: u8 = 5;
    /// A time as an integer.
    pub const UNIX_TIME: u8 = 9;
    /// A time as text.
    pub const ISO8601: u8 = 10;
    /// A truth value as an integer.
    pub const BOOLEAN: u8 = 11;
    /// Text that is encoded like a blob, so it can contain NUL. Only our nodes know it.
    pub const SIZED_TEXT: u8 = 12;
}

/// A value that owns its bytes.
#[derive(Clone, Debug, PartialEq)]
pub enum Value {
    /// A signed integer.
    Integer(i64),
    /// A double.
    Float(f64),
    /// Text. Bytes that were not UTF-8 are replaced.
    Text(String),
    /// Bytes.
    Blob(Vec<u8>),
    /// No value.
    Null,
    /// Seconds since 1970, from a column declared DATE, DATETIME or TIMESTAMP.
    UnixTime(i64),
    /// A time as text, from such a column. Upstream servers send `""` for NULL.
    Iso8601(String),
    /// A value of a column declared BOOLEAN; the raw integer. Upstream servers send 0 for NULL.
    Boolean(u64),
}

impl Value {
    /// Borrows the value.
    pub fn as_ref(&self) -> ValueRef<'_> {
        match self {
            Self::Integer(v) => ValueRef::Integer(*v),
            Self::Float(v) => ValueRef::Float(*v),
            Self::Text(v) => ValueRef::Text(v.as_bytes()),
            Self::Blob(v) => ValueRef::Blob(v),
            Self::Null => ValueRef::Null,
            Self::UnixTime(v) => ValueRef::UnixTime(*v),
            Self::Iso8601(v) => ValueRef::Iso8601(v.as_bytes()),
            Self::Boolean(v) => ValueRef::Boolean(*v),
        }
    }
}

impl From<ValueRef<'_>> for Value {
    fn from(value: ValueRef<'_>) -> Self {
        value.to_owned()
    }
}

/// A value that points into a message.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum ValueRef<'a> {
    /// A signed integer.
    Integer(i64),
    /// A double.
    Float(f64),
    /// Text as bytes. Servers send what is stored, which may not be UTF-8.
    Text(&'a [u8]),
    /// Bytes.
    Blob(&'a [u8]),
    /// No value.
    Null,
    /// Seconds since 1970, from a column declared DATE, DATETIME or TIMESTAMP.
    UnixTime(i64),
    /// A time as text, from such a column. Upstream servers send `""` for NULL.
    Iso8601(&'a [u8]),
    /// A value of a column declared BOOLEAN; the raw integer. Upstream servers send 0 for NULL.
    Boolean(u64),
}

impl<'a> ValueRef<'a> {
    /// Copies the value. Bytes that are not UTF-8 are replaced.
    pub fn to_owned(self) -> Value {
        match self {
            Self::Integer(v) => Value::Integer(v),
            Self::Float(v) => Value::Float(v),
            Self::Text(v) => Value::Text(String::from_utf8_lossy(v).into_owned()),
            Self::Blob(v) => Value::Blob(v.to_vec()),
            Self::Null => Value::Null,
            Self::UnixTime(v) => Value::UnixTime(v),
            Self::Iso8601(v) => Value::Iso8601(String::from_utf8_lossy(v).into_owned()),
            Self::Boolean(v) => Value::Boolean(v),
        }
    }

    /// The tag that announces this value.
    pub const fn tag(self) -> u8 {
        match self {
            Self::Integer(_) => tag::INTEGER,
            Self::Float(_) => tag::FLOAT,
            Self::Text(_) => tag::TEXT,
            Self::Blob(_) => tag::BLOB,
            Self::Null => tag::NULL,
            Self::UnixTime(_) => tag::UNIX_TIME,
            Self::Iso8601(_) => tag::ISO8601,
            Self::Boolean(_) => tag::BOOLEAN,
        }
    }

    /// Decodes the value with this tag at the beginning of `bytes`, for callers that store encoded
    /// rows.
    #[expect(clippy::inline_always, reason = "as for `decode`")]
    #[inline(always)]
    pub fn at(tag: u8, bytes: &'a [u8]) -> Result<Self, DecodeError> {
        Self::decode(tag, &mut Reader::new(bytes))
    }

    /// Decodes the value with this tag.
    #[expect(clippy::inline_always, reason = "measured: twice the rows per second")]
    #[inline(always)]
    pub(crate) fn decode(tag: u8, reader: &mut Reader<'a>) -> Result<Self, DecodeError> {
        match tag {
            tag::INTEGER => reader.i64().map(Self::Integer),
            tag::FLOAT => reader.f64().map(Self::Float),
            tag::TEXT => reader.text().map(Self::Text),
            tag::BLOB => reader.blob().map(Self::Blob),
            tag::NULL => reader.u64().map(|_| Self::Null),
            tag::UNIX_TIME => reader.i64().map(Self::UnixTime),
            tag::ISO8601 => reader.text().map(Self::Iso8601),
            tag::BOOLEAN => reader.u64().map(Self::Boolean),
            tag::SIZED_TEXT => reader.blob().map(Self::Text),
            _ => Err(reader.error("an unknown value tag")),
        }
    }

    /// Appends the value without its tag.
    #[inline]
    pub(crate) fn encode(self, out: &mut Vec<u8>) {
        match self {
            Self::Integer(v) | Self::UnixTime(v) => encoding::put_u64(out, v.cast_unsigned()),
            Self::Float(v) => encoding::put_u64(out, v.to_bits()),
            Self::Text(v) | Self::Iso8601(v) => encoding::put_text(out, v),
            Self::Blob(v) => encoding::put_blob(out, v),
            Self::Null => encoding::put_u64(out, 0),
            Self::Boolean(v) => encoding::put_u64(out, v),
        }
    }
}
