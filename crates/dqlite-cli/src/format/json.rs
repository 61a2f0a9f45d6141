//! JSON: numbers with all their digits, blobs in base64, infinities as 1e999.

use std::collections::HashMap;
use std::fmt::Write as _;
use std::io::{self, Write};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use dqlite_client::proto::ValueRef;
use dqlite_client::proto::internal::name_index::MAX_SCANNED_NAMES;

use super::value::real;
use super::{Format, Record};

/// Follows a value that an import must not convert, and twice a blob, which would be a text
/// otherwise. Other readers of JSON skip it as white space.
pub(crate) const MARK: char = '\t';

const USUAL_OBJECT_BYTES: usize = 256;

/// Writes one array of objects.
#[derive(Default)]
pub(super) struct Array {
    is_open: bool,
}

/// Writes an object per line.
pub(super) struct Lines;

impl Format for Array {
    fn row(&mut self, record: &Record<'_>, out: &mut dyn Write) -> io::Result<()> {
        let before = if self.is_open { ",\n" } else { "[" };
        self.is_open = true;
        write!(out, "{before}{}", object(record))
    }

    fn end(&mut self, out: &mut dyn Write) -> io::Result<()> {
        writeln!(out, "{}", if self.is_open { "]" } else { "[]" })
    }
}

impl Format for Lines {
    fn row(&mut self, record: &Record<'_>, out: &mut dyn Write) -> io::Result<()> {
        writeln!(out, "{}", object(record))
    }
}

pub(crate) fn object(record: &Record<'_>) -> String {
    let mut text = String::with_capacity(USUAL_OBJECT_BYTES);
    text.push('{');
    let mut counts: HashMap<&str, usize> = HashMap::new();
    for (at, (name, value)) in record.names.iter().zip(&record.values).enumerate() {
        if at > 0 {
            text.push(',');
        }
        let occurrence = if record.names.len() <= MAX_SCANNED_NAMES {
            let so_far = record.names.iter().take(at + 1);
            so_far.filter(|other| *other == name).count()
        } else {
            let count = counts.entry(name).or_default();
            *count += 1;
            *count
        };
        if occurrence > 1 {
            push_string(&format!("{name}:{occurrence}"), &mut text);
        } else {
            push_string(name, &mut text);
        }
        text.push(':');
        push_value(*value, &mut text);
        if record.marked.binary_search(&at).is_ok() {
            text.push(MARK);
            text.extend(matches!(value, ValueRef::Blob(_)).then_some(MARK));
        }
    }
    text.push('}');
    text
}

fn push_value(value: ValueRef<'_>, text: &mut String) {
    // Writing to a string cannot fail.
    let _ = match value {
        ValueRef::Null => write!(text, "null"),
        ValueRef::Integer(number) | ValueRef::UnixTime(number) => write!(text, "{number}"),
        ValueRef::Boolean(number @ (0 | 1)) => write!(text, "{}", number == 1),
        ValueRef::Boolean(number) => write!(text, "{}", number.cast_signed()),
        ValueRef::Float(number) if number.is_infinite() => {
            write!(text, "{}1e999", if number < 0.0 { "-" } else { "" })
        }
        ValueRef::Float(number) => write!(text, "{}", real(number)),
        ValueRef::Text(bytes) | ValueRef::Iso8601(bytes) => {
            return push_string(&String::from_utf8_lossy(bytes), text);
        }
        ValueRef::Blob(bytes) => write!(text, "\"{}\"", STANDARD.encode(bytes)),
    };
}

fn push_string(value: &str, text: &mut String) {
    let needs_escape = |byte| matches!(byte, ..b' ' | b'"' | b'\\');
    if value.bytes().any(needs_escape) {
        text.push_str(&serde_json::Value::from(value).to_string());
    } else {
        text.extend(["\"", value, "\""]);
    }
}
