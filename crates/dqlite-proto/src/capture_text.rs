//! Converts a capture to readable text, to debug connections.
//!
//! ```
//! use dqlite_proto::capture_text::{Direction, Trace};
//!
//! let capture = [1, 0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];
//! let direction = Direction::guess(&capture);
//! let lines: Vec<_> = Trace::new(direction, capture.to_vec().into(), 10)
//!     .map(|entry| entry.to_string())
//!     .collect();
//! assert_eq!(lines, ["       0  handshake version=1", "       8  LEADER"]);
//! ```

use std::fmt::{self, Write as _};

use bytes::Bytes;

use crate::capture::{CaptureItem, CaptureReader, Message, Part};
use crate::framing::HANDSHAKE;
use crate::message::{FieldValue, Request};
use crate::rows::RowsFrame;
use crate::value::ValueRef;

pub use crate::capture::Direction;

/// The number of bytes that are shown of a blob.
const BLOB_BYTES_SHOWN: usize = 32;

/// What precedes each row, node or file of a message.
const NEW_LINE: &str = "\n            ";

/// One message of a capture.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// Its offset in the capture, in bytes.
    pub at: usize,
    /// The message as text; rows follow on separate lines.
    pub text: String,
}

impl fmt::Display for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:>8}  {}", self.at, self.text)
    }
}

/// Iterates over the messages of a capture. A malformed message is reported, and the next one
/// follows. After an invalid header the iteration ends, because the next message cannot be found.
#[derive(Clone, Debug)]
pub struct Trace {
    walk: CaptureReader,
    capture: Bytes,
    rows_shown: usize,
}

impl Trace {
    /// At most `rows_shown` rows of each ROWS message are written out.
    pub const fn new(direction: Direction, capture: Bytes, rows_shown: usize) -> Self {
        Self {
            walk: CaptureReader::new(direction),
            capture,
            rows_shown,
        }
    }
}

impl Iterator for Trace {
    type Item = Entry;

    fn next(&mut self) -> Option<Entry> {
        let message = self.walk.next_message(&self.capture)?;
        let (at, mut text) = (message.at, String::new());
        // Writing to a string cannot fail.
        let _ = describe(&mut text, &message, self.rows_shown);
        Some(Entry { at, text })
    }
}

fn describe(text: &mut String, message: &Message<'_>, rows_shown: usize) -> fmt::Result {
    let ((name, schema), mut suffix) = (message.name(), "");
    match (&message.item, message.error()) {
        (CaptureItem::Handshake(HANDSHAKE), _) => return write!(text, "handshake version=1"),
        (CaptureItem::Handshake(_), _) => return write!(text, "handshake version=legacy"),
        (CaptureItem::Malformed { header, .. }, Some(error)) => {
            let size = format!("{} bytes, schema {schema}", header.body_bytes());
            return write!(text, "{name} malformed: {error} ({size})");
        }
        (CaptureItem::Stopped(error), _) => return write!(text, "stopped: {error}"),
        (_, Some(error)) if name.is_empty() => return write!(text, "a header {error}"),
        (_, Some(error)) => return write!(text, "{name} {error}"),
        (CaptureItem::Request(_, Request::Promote { .. }), _) => suffix = " role=voter",
        _ => {}
    }
    text.push_str(&name);
    if schema != 0 {
        write!(text, " schema={schema}")?;
    }
    for (name, part) in message.fields() {
        describe_field(text, name, part, rows_shown)?;
    }
    text.write_str(suffix)
}

fn describe_field(text: &mut String, name: &str, part: Part<'_>, rows_shown: usize) -> fmt::Result {
    match part {
        Part::Default(_) | Part::Absent => Ok(()),
        Part::Field(FieldValue::Number(number)) => write!(text, " {name}={number}"),
        Part::Field(FieldValue::Statement(id)) => write!(text, " {name}={id}"),
        Part::Field(FieldValue::Text(value)) => write!(text, " {name}={value:?}"),
        Part::Field(FieldValue::Role(role)) => write!(text, " {name}={role}"),
        Part::Field(FieldValue::Params(params)) => {
            write!(text, " {name}=[")?;
            for (index, value) in params.values().enumerate() {
                text.push_str(if index == 0 { "" } else { ", " });
                push_value(text, value);
            }
            text.write_char(']')
        }
        Part::Signed(number) => write!(text, " {name}={number}"),
        Part::Code(code) => write!(text, " {name}={code}"),
        Part::Method(method) => write!(text, " {name}={method:?}"),
        Part::Nodes(nodes) => nodes
            .iter()
            .try_for_each(|it| write!(text, "{NEW_LINE}{} {} {}", it.id, it.address, it.role)),
        Part::Addresses(nodes) => nodes
            .iter()
            .try_for_each(|(id, address)| write!(text, "{NEW_LINE}{id} {address}")),
        Part::Files(files) => files
            .iter()
            .try_for_each(|it| write!(text, "{NEW_LINE}{} {} bytes", it.name, it.content.len())),
        Part::Rows(frame) => describe_rows(text, frame, rows_shown),
    }
}

fn describe_rows(text: &mut String, frame: &RowsFrame, shown: usize) -> fmt::Result {
    let end = if frame.is_done() { "DONE" } else { "PART" };
    write!(text, " columns={:?}", frame.columns().names())?;
    let mut cursor = frame.rows();
    let mut rows = 0_usize;
    let mut listed = String::new();
    let broken = loop {
        let row = match cursor.next_row() {
            Ok(Some(row)) => row,
            Ok(None) => break None,
            Err(error) => break Some(error),
        };
        rows = rows.saturating_add(1);
        if rows > shown {
            continue;
        }
        listed.push_str(NEW_LINE);
        for (column, value) in row.enumerate() {
            listed.push_str(if column == 0 { "" } else { " | " });
            match value {
                Ok(value) => push_value(&mut listed, value),
                Err(error) => write!(listed, "malformed: {error}")?,
            }
        }
    };
    write!(text, " rows={rows} {end}")?;
    if let Some(error) = broken {
        write!(text, " malformed: {error}")?;
    }
    text.push_str(&listed);
    if rows > shown {
        write!(text, "{NEW_LINE}and {} more", rows.saturating_sub(shown))?;
    }
    Ok(())
}

fn push_value(text: &mut String, value: ValueRef<'_>) {
    let _ = match value {
        ValueRef::Integer(number) => write!(text, "{number}"),
        ValueRef::Float(number) => write!(text, "{number:?}"),
        ValueRef::Text(bytes) => write!(text, "{:?}", String::from_utf8_lossy(bytes)),
        ValueRef::Blob(bytes) => {
            text.push_str("x'");
            for byte in bytes.iter().take(BLOB_BYTES_SHOWN) {
                let _ = write!(text, "{byte:02x}");
            }
            let left = bytes.len().saturating_sub(BLOB_BYTES_SHOWN);
            if left == 0 {
                write!(text, "'")
            } else {
                write!(text, "'.. and {left} bytes")
            }
        }
        ValueRef::Null => write!(text, "NULL"),
        ValueRef::UnixTime(seconds) => write!(text, "unixtime({seconds})"),
        ValueRef::Iso8601(bytes) => write!(text, "iso8601({:?})", String::from_utf8_lossy(bytes)),
        ValueRef::Boolean(number) => write!(text, "boolean({number})"),
    };
}
