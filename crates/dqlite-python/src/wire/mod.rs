//! `dqlite.wire`: messages of the protocol as Python values, to debug captures.
//!
//! Names, numbers and fields of the messages come from `dqlite_proto`.

mod decode;
mod fields;
mod replies;
mod requests;
mod values;

use dqlite_proto::capture::{CaptureReader, Direction};
use dqlite_proto::capture_text::Trace;
use dqlite_proto::framing::{FrameError, HANDSHAKE, HANDSHAKE_LEGACY};
use dqlite_proto::{Bytes, Header};
use pyo3::prelude::*;
use pyo3::pybacked::PyBackedBytes;
use pyo3::types::{PyBytes, PyDict};

use crate::errors;
use crate::gil::enter;
use fields::Fields;

/// The first bytes that a client sends.
pub(crate) const HANDSHAKE_BYTES: [u8; 8] = HANDSHAKE.to_le_bytes();

/// Offset, name, schema, fields, error.
type Message<'py> = (usize, String, u8, Bound<'py, PyDict>, Option<String>);

/// Decodes a capture; see `dqlite.wire.decode`.
#[pyfunction]
pub(crate) fn wire_decode<'py>(
    py: Python<'py>,
    capture: PyBackedBytes,
    direction: &str,
) -> PyResult<Vec<Message<'py>>> {
    let _permit = enter(py);
    let direction = direction_of(py, direction, &capture)?;
    let capture = Bytes::from_owner(capture);
    let mut reader = CaptureReader::new(direction);
    let mut messages = Vec::new();
    while let Some(message) = reader.next_message(&capture) {
        let ((name, schema), fields) = (message.name(), PyDict::new(py));
        let error = decode::fields(&message, &fields)?;
        messages.push((message.at, name, schema, fields, error));
    }
    Ok(messages)
}

/// Encodes a message; see `dqlite.wire.encode`.
#[pyfunction]
pub(crate) fn wire_encode<'py>(
    py: Python<'py>,
    message: &str,
    schema: Option<u8>,
    fields: &Bound<'py, PyDict>,
) -> PyResult<Bound<'py, PyBytes>> {
    let _permit = enter(py);
    let mut fields = Fields::new(message, fields);
    if let Some(bytes) = requests::encode(message, schema, &mut fields)? {
        return Ok(PyBytes::new(py, &bytes));
    }

    let (bytes, only) = if message == "HANDSHAKE" {
        (handshake(&mut fields)?.to_vec(), 0)
    } else if let Some(bytes) = replies::encode(message, &mut fields)? {
        let header = bytes.first_chunk().copied().map(Header::decode);
        (bytes, header.map_or(0, |header| header.schema))
    } else {
        let text = format!("there is no message named {message:?}");
        return Err(errors::programming(py, text));
    };

    if let Some(schema) = schema.filter(|schema| *schema != only) {
        let text = format!("{message} with these fields has schema {only}, not {schema}");
        return Err(errors::programming(py, text));
    }
    Ok(PyBytes::new(py, &bytes))
}

/// Converts a capture to text; see `dqlite.wire.trace`.
#[pyfunction]
pub(crate) fn wire_trace(
    py: Python<'_>,
    capture: PyBackedBytes,
    direction: &str,
    rows: usize,
) -> PyResult<String> {
    let direction = direction_of(py, direction, &capture)?;
    let mut text = String::new();
    for entry in Trace::new(direction, Bytes::from_owner(capture), rows) {
        text.push_str(&entry.to_string());
        text.push('\n');
    }
    Ok(text)
}

fn direction_of(py: Python<'_>, direction: &str, capture: &[u8]) -> PyResult<Direction> {
    Ok(match direction {
        "auto" => Direction::guess(capture),
        "requests" => Direction::Requests,
        "replies" => Direction::Replies,
        other => {
            let text = format!("direction must be auto, requests or replies, got {other:?}");
            return Err(errors::programming(py, text));
        }
    })
}

fn handshake(fields: &mut Fields<'_, '_>) -> PyResult<[u8; 8]> {
    let version = fields.take("version", Some(HANDSHAKE))?;
    fields.finish()?;
    if !matches!(version, HANDSHAKE | HANDSHAKE_LEGACY) {
        let reason = FrameError::Handshake(version).to_string();
        return Err(fields.path("version").refuse(&reason));
    }
    Ok(version.to_le_bytes())
}
