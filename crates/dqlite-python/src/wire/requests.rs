//! Encodes requests from Python values. Names and types come from the table of `dqlite_proto`.

use dqlite_proto::message::{FieldType, FieldValue, RequestForm};
use dqlite_proto::{Params, Request, Role, ServerClass};
use pyo3::prelude::*;

use super::fields::Fields;

/// Returns the bytes of a request; `None` if no request has that name.
pub(super) fn encode(
    name: &str,
    schema: Option<u8>,
    fields: &mut Fields<'_, '_>,
) -> PyResult<Option<Vec<u8>>> {
    let forms = Request::forms();
    let named = || forms.iter().filter(|form| form.kind.name() == Some(name));
    let Some(form) = named()
        .find(|form| is_complete(form, fields))
        .or_else(|| named().next_back())
    else {
        return Ok(None);
    };

    let mut given = Vec::with_capacity(form.fields.len());
    for (field, kind, default) in &form.fields {
        if default.is_none() || fields.has(field)? {
            given.push(Some(OwnedValue::take(fields, field, *kind)?));
        } else {
            fields.allow(field);
            given.push(None);
        }
    }
    fields.finish()?;

    let values = form.fields.iter().zip(&given);
    let values = values
        .filter_map(|((_, _, default), given)| given.as_ref().map(OwnedValue::borrow).or(*default));
    let Some(request) = form.build(values) else {
        return Ok(None);
    };

    let mut bytes = Vec::new();
    schema
        .map_or_else(|| request.schema(ServerClass::B), Ok)
        .and_then(|schema| request.encode(schema, &mut bytes))
        .map_err(|violation| fields.refuse(&violation.to_string()))?;
    Ok(Some(bytes))
}

/// Returns true if all fields that this form needs are given: ASSIGN has two forms.
fn is_complete(form: &RequestForm<'_>, fields: &Fields<'_, '_>) -> bool {
    let mut needed = form
        .fields
        .iter()
        .filter(|(_, _, default)| default.is_none());
    needed.all(|(name, _, _)| fields.has(name).unwrap_or(false))
}

/// The value of a field, taken from Python.
enum OwnedValue {
    Number(u64),
    Statement(u32),
    Text(String),
    Params(Params),
    Role(Role),
}

impl OwnedValue {
    fn take(fields: &mut Fields<'_, '_>, name: &'static str, kind: FieldType) -> PyResult<Self> {
        Ok(match kind {
            FieldType::Number => Self::Number(fields.take(name, None)?),
            FieldType::Statement => Self::Statement(fields.take(name, None)?),
            FieldType::Text => Self::Text(fields.take(name, None)?),
            FieldType::Params => Self::Params(fields.take(name, None)?),
            FieldType::Role => Self::Role(fields.take(name, None)?),
        })
    }

    fn borrow(&self) -> FieldValue<'_> {
        match self {
            Self::Number(number) => FieldValue::Number(*number),
            Self::Statement(id) => FieldValue::Statement(*id),
            Self::Text(text) => FieldValue::Text(text),
            Self::Params(params) => FieldValue::Params(params.as_ref()),
            Self::Role(role) => FieldValue::Role(*role),
        }
    }
}
