//! Appends the parts of a response to a buffer. PURE.

use std::io;
use std::time::Duration;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD_NO_PAD;
use dqlite_proto::ValueRef;
use serde::Serialize;
use serde_json::ser::{Formatter, Serializer};

use crate::baton::Baton;
use crate::error::Error;
use crate::request::Request;

/// Shorter values are not measured before they are encoded.
const LONG_VALUE_BYTES: usize = 256;

/// Escapes the line breaks that JSON allows in a string. Python's `splitlines` breaks the entry of
/// a cursor there, and `turso-serverless` then drops the row.
struct OneLine;

#[derive(Clone, Copy, Debug, Serialize)]
pub(crate) struct Column<'a> {
    name: &'a str,
    decltype: Option<&'a str>,
}

/// What a statement has changed.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Counts {
    pub(crate) affected_rows: u64,
    pub(crate) last_insert_rowid: Option<i64>,
}

/// The result of `describe`.
#[derive(Debug, Serialize)]
pub(crate) struct Description<'a> {
    pub(crate) params: Vec<Parameter<'a>>,
    pub(crate) cols: Vec<Column<'a>>,
    pub(crate) is_explain: bool,
    pub(crate) is_readonly: bool,
}

#[derive(Debug, Serialize)]
pub(crate) struct Parameter<'a> {
    pub(crate) name: Option<&'a str>,
}

impl<'a> From<(&'a str, Option<&'a str>)> for Column<'a> {
    fn from((name, decltype): (&'a str, Option<&'a str>)) -> Self {
        Self { name, decltype }
    }
}

impl Formatter for OneLine {
    fn write_string_fragment<W>(&mut self, writer: &mut W, fragment: &str) -> io::Result<()>
    where
        W: ?Sized + io::Write,
    {
        let bytes = fragment.as_bytes();
        if fragment.is_ascii() {
            return writer.write_all(bytes);
        }

        let mut start = 0;
        for (at, character) in fragment.char_indices() {
            if matches!(character, '\u{85}' | '\u{2028}' | '\u{2029}') {
                writer.write_all(&bytes[start..at])?;
                write!(writer, "\\u{:04x}", u32::from(character))?;
                start = at + character.len_utf8();
            }
        }
        writer.write_all(&bytes[start..])
    }
}

/// Appends the comma before an item of an array, unless the item is the first.
pub(crate) fn separate(out: &mut Vec<u8>) {
    if out.last() != Some(&b'[') {
        out.push(b',');
    }
}

pub(crate) fn begin_results(out: &mut Vec<u8>) {
    raw(out, r#"{"results":["#);
}

pub(crate) fn end_results(out: &mut Vec<u8>, baton: Option<&Baton>) {
    put(out, r#"],"baton":"#, &baton);
    raw(out, ",\"base_url\":null}\n");
}

pub(crate) fn begin_response(out: &mut Vec<u8>, request: &Request) {
    put(out, r#"{"type":"ok","response":{"type":"#, request.name());
}

pub(crate) fn end_response(out: &mut Vec<u8>) {
    raw(out, "}}");
}

pub(crate) fn failed_request(out: &mut Vec<u8>, error: &Error) {
    put(out, r#"{"type":"error","error":"#, error);
    raw(out, "}");
}

pub(crate) fn autocommit(out: &mut Vec<u8>, is_autocommit: bool) {
    put(out, r#","is_autocommit":"#, &is_autocommit);
}

pub(crate) fn description(out: &mut Vec<u8>, description: &Description<'_>) {
    put(out, r#","result":"#, description);
}

pub(crate) fn begin_execute(out: &mut Vec<u8>) {
    raw(out, r#","result":"#);
}

pub(crate) fn begin_batch(out: &mut Vec<u8>) {
    raw(out, r#","result":{"step_results":["#);
}

pub(crate) fn no_step_result(out: &mut Vec<u8>) {
    separate(out);
    raw(out, "null");
}

pub(crate) fn end_batch(out: &mut Vec<u8>, errors: &[Option<impl Serialize>]) {
    put(out, r#"],"step_errors":"#, errors);
    raw(out, "}");
}

pub(crate) fn begin_result<'c>(out: &mut Vec<u8>, columns: impl Iterator<Item = Column<'c>>) {
    raw(out, r#"{"cols":"#);
    put_columns(out, columns);
    raw(out, r#","rows":["#);
}

/// `rows` is the number of rows that the statement has returned.
pub(crate) fn end_result(out: &mut Vec<u8>, counts: Counts, rows: u64, took: Duration) {
    raw(out, "]");
    put_counts(out, counts);
    put(out, r#","rows_read":"#, &rows);
    put(out, r#","rows_written":"#, &counts.affected_rows);

    // Whole microseconds. Formatting a float takes longer than a short statement's other fields.
    let micros = took.subsec_micros() % 1000;
    put(out, r#","query_duration_ms":"#, &took.as_millis());
    let digit = |place: u32| b"0123456789"[(micros / place % 10) as usize];
    out.extend([b'.', digit(100), digit(10), digit(1), b'}']);
}

/// A row of a cursor is an entry of its own.
pub(crate) fn begin_row(out: &mut Vec<u8>, is_entry: bool) {
    if is_entry {
        raw(out, r#"{"type":"row","row":"#);
    } else {
        separate(out);
    }
    raw(out, "[");
}

pub(crate) fn value(out: &mut Vec<u8>, value: ValueRef<'_>) {
    separate(out);
    put_value(out, value);
}

pub(crate) fn end_row(out: &mut Vec<u8>, is_entry: bool) {
    raw(out, if is_entry { "]}\n" } else { "]" });
}

/// The bytes that the long names and types of columns take at least. `SELECT *, *` repeats a name.
pub(crate) fn size_of_long_columns<'c>(columns: impl Iterator<Item = Column<'c>>) -> usize {
    let size = |text: &str| size_of_long_value(ValueRef::Text(text.as_bytes()));
    let sizes = columns.map(|it| size(it.name) + it.decltype.map_or(0, size));
    sizes.sum()
}

/// The bytes that a value takes at least, or 0 if it is short.
pub(crate) fn size_of_long_value(value: ValueRef<'_>) -> usize {
    let escaped = |byte: &u8| -> usize {
        match *byte {
            b'"' | b'\\' | b'\x08' | b'\t' | b'\n' | b'\x0c' | b'\r' => 2,
            other if other < b' ' => 6,
            _ => 1,
        }
    };
    match value {
        ValueRef::Text(text) if text.len() > LONG_VALUE_BYTES => text.iter().map(escaped).sum(),
        ValueRef::Blob(blob) if blob.len() > LONG_VALUE_BYTES => blob.len() / 3 * 4,
        _ => 0,
    }
}

pub(crate) fn cursor_head(out: &mut Vec<u8>, baton: Option<&Baton>) {
    put(out, r#"{"baton":"#, &baton);
    raw(out, ",\"base_url\":null}\n");
}

pub(crate) fn step_begin<'c>(
    out: &mut Vec<u8>,
    step: usize,
    columns: impl Iterator<Item = Column<'c>>,
) {
    put(out, r#"{"type":"step_begin","step":"#, &step);
    raw(out, r#","cols":"#);
    put_columns(out, columns);
    raw(out, "}\n");
}

pub(crate) fn step_end(out: &mut Vec<u8>, counts: Counts) {
    raw(out, r#"{"type":"step_end""#);
    put_counts(out, counts);
    raw(out, "}\n");
}

pub(crate) fn step_error(out: &mut Vec<u8>, step: usize, error: &Error) {
    put(out, r#"{"type":"step_error","step":"#, &step);
    put(out, r#","error":"#, error);
    raw(out, "}\n");
}

/// The last entry of a cursor that has failed as a whole.
pub(crate) fn cursor_error(out: &mut Vec<u8>, error: &Error) {
    failed_request(out, error);
    raw(out, "\n");
}

fn put_columns<'c>(out: &mut Vec<u8>, columns: impl Iterator<Item = Column<'c>>) {
    raw(out, "[");
    for column in columns {
        separate(out);
        put(out, "", &column);
    }
    raw(out, "]");
}

fn put_counts(out: &mut Vec<u8>, counts: Counts) {
    put(out, r#","affected_row_count":"#, &counts.affected_rows);
    match counts.last_insert_rowid {
        Some(rowid) => {
            put(out, r#","last_insert_rowid":""#, &rowid);
            raw(out, "\"");
        }
        None => raw(out, r#","last_insert_rowid":null"#),
    }
}

fn put_value(out: &mut Vec<u8>, value: ValueRef<'_>) {
    let mut integer = |number: i64| {
        put(out, r#"{"type":"integer","value":""#, &number);
        raw(out, "\"");
    };
    match value {
        ValueRef::Integer(number) | ValueRef::UnixTime(number) => integer(number),
        ValueRef::Boolean(number) => integer(number.cast_signed()),
        ValueRef::Null => raw(out, r#"{"type":"null""#),
        // An infinity becomes null.
        ValueRef::Float(number) => put(out, r#"{"type":"float","value":"#, &number),
        ValueRef::Text(text) | ValueRef::Iso8601(text) => {
            let text = String::from_utf8_lossy(text);
            put(out, r#"{"type":"text","value":"#, &text);
        }
        ValueRef::Blob(blob) => {
            raw(out, r#"{"type":"blob","base64":""#);
            raw(out, &BASE64_STANDARD_NO_PAD.encode(blob));
            raw(out, "\"");
        }
    }
    raw(out, "}");
}

fn put(out: &mut Vec<u8>, before: &str, value: &(impl Serialize + ?Sized)) {
    raw(out, before);
    let written = value.serialize(&mut Serializer::with_formatter(out, OneLine));
    written.expect("a vector takes all bytes");
}

fn raw(out: &mut Vec<u8>, text: &str) {
    out.extend_from_slice(text.as_bytes());
}
