//! How Rust's types are stored. Each has the form that sqlx's SQLite driver gives it.

use std::borrow::Cow;
use std::fmt::Display;
use std::rc::Rc;
use std::str::FromStr;
use std::sync::Arc;

use dqlite_client::proto::{Value, ValueRef};
use sqlx_core::decode::Decode;
use sqlx_core::encode::{Encode, IsNull};
use sqlx_core::error::BoxDynError;
use sqlx_core::types::{Json, Text, Type};

use crate::{Dqlite, DqliteArguments, DqliteTypeInfo, DqliteValueRef};

/// Gives types their storage class, and further classes from which they are decoded.
macro_rules! classes {
    ($($type:ty: $class:ident $(| $other:ident)*;)*) => {$(
        impl sqlx_core::types::Type<crate::Dqlite> for $type {
            fn type_info() -> crate::DqliteTypeInfo {
                crate::DqliteTypeInfo::$class
            }

            fn compatible(found: &crate::DqliteTypeInfo) -> bool {
                matches!(found, crate::DqliteTypeInfo::$class $(| crate::DqliteTypeInfo::$other)*)
            }
        }
    )*};
}

macro_rules! encode {
    ($($($type:ty),+ => |$it:ident| $value:expr;)*) => {$($(
        impl sqlx_core::encode::Encode<'_, crate::Dqlite> for $type {
            fn encode_by_ref(
                &self,
                arguments: &mut crate::DqliteArguments,
            ) -> Result<sqlx_core::encode::IsNull, sqlx_core::error::BoxDynError> {
                let $it = self;
                arguments.push($value)
            }
        }
    )+)*};
}

macro_rules! decode {
    ($($($type:ty),+ => |$it:ident| $value:expr;)*) => {$($(
        impl sqlx_core::decode::Decode<'_, crate::Dqlite> for $type {
            fn decode(
                $it: crate::DqliteValueRef<'_>,
            ) -> Result<Self, sqlx_core::error::BoxDynError> {
                Ok($value)
            }
        }
    )+)*};
}

#[cfg(feature = "chrono")]
mod chrono;
#[cfg(feature = "time")]
mod time;
#[cfg(any(feature = "chrono", feature = "time"))]
mod time_value;
#[cfg(feature = "uuid")]
mod uuid;

classes! {
    bool: Integer;
    i8: Integer;
    i16: Integer;
    i32: Integer;
    i64: Integer;
    u8: Integer;
    u16: Integer;
    u32: Integer;
    u64: Integer;
    f32: Real;
    f64: Real;
    str: Text;
    String: Text;
    [u8]: Blob | Text;
    Vec<u8>: Blob | Text;
}

encode! {
    bool, i8, i16, i32, u8, u16, u32 => |it| Value::Integer((*it).into());
    i64 => |it| Value::Integer(*it);
    f32 => |it| real((*it).into());
    f64 => |it| real(*it);
    &str, String, Box<str>, Cow<'_, str>, Arc<str>, Rc<str> => |it| Value::Text(it[..].into());
    &[u8], Vec<u8>, Box<[u8]>, Cow<'_, [u8]>, Arc<[u8]>, Rc<[u8]> =>
        |it| Value::Blob(it[..].into());
}

decode! {
    bool => |it| it.integer()? != 0;
    i8, i16, i32, u8, u16, u32, u64 => |it| it.integer()?.try_into()?;
    i64 => |it| it.integer()?;
    f32 => |it| narrow(<f64 as Decode<'_, Dqlite>>::decode(it)?);
    f64 => |it| match it.0 {
        ValueRef::Float(number) => number,
        _ => return Err(it.mismatch("a real number")),
    };
    String => |it| it.text()?.to_owned();
    Vec<u8> => |it| it.bytes()?.to_owned();
}

/// SQLite stores NaN as NULL.
const fn real(number: f64) -> Value {
    if number.is_nan() {
        Value::Null
    } else {
        Value::Float(number)
    }
}

#[expect(clippy::cast_possible_truncation, reason = "the program asks for it")]
const fn narrow(number: f64) -> f32 {
    number as f32
}

impl<'r> Decode<'r, Dqlite> for &'r str {
    fn decode(value: DqliteValueRef<'r>) -> Result<Self, BoxDynError> {
        value.text()
    }
}

impl<'r> Decode<'r, Dqlite> for &'r [u8] {
    fn decode(value: DqliteValueRef<'r>) -> Result<Self, BoxDynError> {
        value.bytes()
    }
}

impl<T> Type<Dqlite> for Json<T> {
    fn type_info() -> DqliteTypeInfo {
        DqliteTypeInfo::Text
    }
}

impl<T: serde::Serialize> Encode<'_, Dqlite> for Json<T> {
    fn encode_by_ref(&self, arguments: &mut DqliteArguments) -> Result<IsNull, BoxDynError> {
        arguments.push(Value::Text(self.encode_to_string()?))
    }
}

impl<'r, T: serde::Deserialize<'r> + 'r> Decode<'r, Dqlite> for Json<T> {
    fn decode(value: DqliteValueRef<'r>) -> Result<Self, BoxDynError> {
        Self::decode_from_bytes(value.bytes()?)
    }
}

impl<T> Type<Dqlite> for Text<T> {
    fn type_info() -> DqliteTypeInfo {
        DqliteTypeInfo::Text
    }
}

impl<T: Display> Encode<'_, Dqlite> for Text<T> {
    fn encode_by_ref(&self, arguments: &mut DqliteArguments) -> Result<IsNull, BoxDynError> {
        arguments.push(Value::Text(self.0.to_string()))
    }
}

impl<T: FromStr> Decode<'_, Dqlite> for Text<T>
where
    BoxDynError: From<T::Err>,
{
    fn decode(value: DqliteValueRef<'_>) -> Result<Self, BoxDynError> {
        let text = value.text()?;
        text.parse().map(Self).map_err(BoxDynError::from)
    }
}
