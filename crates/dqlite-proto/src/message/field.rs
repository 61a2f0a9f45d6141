//! The fields of requests: their types, their names, their bytes.

use super::{Request, RequestKind};
use crate::decode_error::DecodeError;
use crate::encoding::{self, Reader, WORD};
use crate::membership::Role;
use crate::params::ParamsRef;
use crate::violation::Violation;

/// The type of a field.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FieldType {
    /// A number of 64 bits.
    Number,
    /// The id of a prepared statement, 32 bits.
    Statement,
    /// Text without a NUL.
    Text,
    /// The parameters of a statement.
    Params,
    /// The role of a node.
    Role,
}

/// The value of a field.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "see FieldType")]
pub enum FieldValue<'a> {
    Number(u64),
    Statement(u32),
    Text(&'a str),
    Params(ParamsRef<'a>),
    Role(Role),
}

/// A field of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RequestField<'a> {
    /// Its name in [`Request`].
    pub name: &'static str,
    /// Its value.
    pub value: FieldValue<'a>,
    /// True if it may be left out of a description.
    pub is_default: bool,
}

/// The fields that a request needs; builds it from their values.
#[derive(Clone, Debug)]
pub struct RequestForm<'a> {
    /// The type number. ASSIGN has two forms.
    pub kind: RequestKind,
    /// Name, type and default of each field.
    pub fields: Vec<(&'static str, FieldType, Option<FieldValue<'a>>)>,
    pub(super) build: fn(&mut dyn Iterator<Item = FieldValue<'a>>) -> Option<Request<'a>>,
}

impl<'a> RequestForm<'a> {
    /// Returns the request with one value for each field, in order; `None` if one is missing or of
    /// another type.
    pub fn build(&self, values: impl IntoIterator<Item = FieldValue<'a>>) -> Option<Request<'a>> {
        (self.build)(&mut values.into_iter())
    }
}

/// A piece of the body that is a field of [`Request`].
pub(super) trait Field<'a>: Part<'a> {
    const TYPE: FieldType;
    fn value(&self) -> FieldValue<'a>;
    fn of(value: FieldValue<'a>) -> Option<Self>;
}

macro_rules! fields {
    ($($type:ty: $variant:ident;)*) => {$(
        impl<'a> Field<'a> for $type {
            const TYPE: FieldType = FieldType::$variant;

            fn value(&self) -> FieldValue<'a> {
                FieldValue::$variant(*self)
            }

            fn of(value: FieldValue<'a>) -> Option<Self> {
                match value {
                    FieldValue::$variant(value) => Some(value),
                    _ => None,
                }
            }
        }
    )*};
}

fields! {
    u64: Number;
    u32: Statement;
    &'a str: Text;
    ParamsRef<'a>: Params;
    Role: Role;
}

/// A piece of a request's body.
pub(super) trait Part<'a>: Sized {
    fn put(&self, schema: u8, out: &mut Vec<u8>) -> Result<(), Violation>;
    fn take(schema: u8, reader: &mut Reader<'a>) -> Result<Self, DecodeError>;
    fn size(&self, _schema: u8) -> usize {
        WORD
    }
}

impl Part<'_> for u64 {
    fn put(&self, _: u8, out: &mut Vec<u8>) -> Result<(), Violation> {
        encoding::put_u64(out, *self);
        Ok(())
    }

    fn take(_: u8, reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        reader.u64()
    }
}

/// A statement id, after its half word of database id.
impl Part<'_> for u32 {
    fn put(&self, _: u8, out: &mut Vec<u8>) -> Result<(), Violation> {
        encoding::put_u32(out, *self);
        Ok(())
    }

    fn take(_: u8, reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        reader.u32()
    }

    fn size(&self, _: u8) -> usize {
        WORD / 2
    }
}

impl<'a> Part<'a> for &'a str {
    fn put(&self, _: u8, out: &mut Vec<u8>) -> Result<(), Violation> {
        if self.as_bytes().contains(&0) {
            return Err(Violation::Nul);
        }
        encoding::put_text(out, self.as_bytes());
        Ok(())
    }

    fn take(_: u8, reader: &mut Reader<'a>) -> Result<Self, DecodeError> {
        std::str::from_utf8(reader.text()?).map_err(|_| reader.error("a text that is not UTF-8"))
    }

    fn size(&self, _: u8) -> usize {
        encoding::text_size(self.len())
    }
}

impl<'a> Part<'a> for ParamsRef<'a> {
    fn put(&self, schema: u8, out: &mut Vec<u8>) -> Result<(), Violation> {
        self.encode(schema, out)
    }

    fn take(schema: u8, reader: &mut Reader<'a>) -> Result<Self, DecodeError> {
        Self::decode(schema, reader)
    }

    fn size(&self, schema: u8) -> usize {
        Self::size(self, schema)
    }
}

impl Part<'_> for Role {
    fn put(&self, _: u8, out: &mut Vec<u8>) -> Result<(), Violation> {
        encoding::put_u64(out, self.to_wire());
        Ok(())
    }

    fn take(_: u8, reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Self::from_wire(reader.u64()?).ok_or_else(|| reader.error("an unknown role"))
    }
}

/// A word without a meaning.
pub(super) struct Unused;

impl Part<'_> for Unused {
    fn put(&self, _: u8, out: &mut Vec<u8>) -> Result<(), Violation> {
        encoding::put_u64(out, 0);
        Ok(())
    }

    fn take(_: u8, reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        reader.u64().map(|_| Self)
    }
}

/// The database id, always 0.
pub(super) struct Database;

impl Part<'_> for Database {
    fn put(&self, _: u8, out: &mut Vec<u8>) -> Result<(), Violation> {
        encoding::put_u64(out, 0);
        Ok(())
    }

    fn take(_: u8, reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        match reader.u64()? {
            0 => Ok(Self),
            _ => Err(reader.error("an unknown database id")),
        }
    }
}

/// The database id in half a word.
pub(super) struct DatabaseHalf;

impl Part<'_> for DatabaseHalf {
    fn put(&self, _: u8, out: &mut Vec<u8>) -> Result<(), Violation> {
        encoding::put_u32(out, 0);
        Ok(())
    }

    fn take(_: u8, reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        match reader.u32()? {
            0 => Ok(Self),
            _ => Err(reader.error("an unknown database id")),
        }
    }

    fn size(&self, _: u8) -> usize {
        WORD / 2
    }
}
