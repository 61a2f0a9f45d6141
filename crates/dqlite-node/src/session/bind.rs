//! Gives a statement the parameters of a request.

use dqlite_proto::{Failure, ParamsRef, ValueRef};
use dqlite_store::rusqlite::{Statement, types};

use super::failures::bad_parameters;

/// Missing values stay NULL. Surplus values are ignored, except by a query.
pub(super) fn bind(
    statement: &mut Statement<'_>,
    params: ParamsRef<'_>,
    is_query: bool,
) -> Result<(), Failure> {
    let count = statement.parameter_count();
    if params.len() > count && is_query {
        return Err(bad_parameters());
    }

    for (number, value) in (1..=count).zip(params.values()) {
        let value = to_sqlite(value).ok_or_else(bad_parameters)?;
        let bound = statement.raw_bind_parameter(number, value);
        bound.map_err(|_| bad_parameters())?;
    }
    Ok(())
}

/// `None` for a value that clients cannot send.
pub(super) fn to_sqlite(value: ValueRef<'_>) -> Option<types::ValueRef<'_>> {
    Some(match value {
        ValueRef::Null => types::ValueRef::Null,
        ValueRef::Integer(value) => types::ValueRef::Integer(value),
        ValueRef::Boolean(value) => types::ValueRef::Integer((value != 0).into()),
        ValueRef::Float(value) => types::ValueRef::Real(value),
        ValueRef::Text(text) | ValueRef::Iso8601(text) => types::ValueRef::Text(text),
        ValueRef::Blob(blob) => types::ValueRef::Blob(blob),
        ValueRef::UnixTime(_) => return None,
    })
}

pub(super) const fn from_sqlite(value: types::ValueRef<'_>) -> ValueRef<'_> {
    match value {
        types::ValueRef::Null => ValueRef::Null,
        types::ValueRef::Integer(number) => ValueRef::Integer(number),
        types::ValueRef::Real(number) => ValueRef::Float(number),
        types::ValueRef::Text(bytes) => ValueRef::Text(bytes),
        types::ValueRef::Blob(bytes) => ValueRef::Blob(bytes),
    }
}
