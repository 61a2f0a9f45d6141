//! The data in the log. Nodes write it, and clients read it. No I/O.
//!
//! ```text
//! data: run | run ...
//! run:  table, blob | operations, blob of one letter each | rows, blob with the body of a ROWS
//! ```
//!
//! An update has two rows, the old one first. A run without operations says that its table was
//! altered. In place of the rows, it may say that a statement has changed too many of them.

use std::sync::Arc;

use dqlite_proto::encoding::{Reader, padded, put_blob, put_text, put_u64};
use dqlite_proto::value::tag::SIZED_TEXT;
use dqlite_proto::{Bytes, Columns, RowsFrame, ValueRef, rows};

use super::{Change, ChangeSet, Operation};
use crate::types::row::{Pages, Row};

/// Readers that do not know this word take its run for any other altered table.
const TOO_MANY_ROWS: &str = "rows";

/// Appends a row, unless one of its values is an error.
pub fn put_row<'v, E>(
    out: &mut Vec<u8>,
    values: impl ExactSizeIterator<Item = Result<ValueRef<'v>, E>>,
) -> Result<(), E> {
    let tags = out.len();
    out.resize(tags + padded(values.len().div_ceil(2)), 0);

    for (index, value) in values.enumerate() {
        let value = value?;
        let mut tag = value.tag();
        match value {
            ValueRef::Null => put_u64(out, 0),
            ValueRef::Integer(it) | ValueRef::UnixTime(it) => put_u64(out, it.cast_unsigned()),
            ValueRef::Boolean(raw) => put_u64(out, raw),
            ValueRef::Float(number) => put_u64(out, number.to_bits()),
            ValueRef::Blob(bytes) => put_blob(out, bytes),
            ValueRef::Text(text) | ValueRef::Iso8601(text) if text.contains(&0) => {
                tag = SIZED_TEXT;
                put_blob(out, text);
            }
            ValueRef::Text(text) | ValueRef::Iso8601(text) => put_text(out, text),
        }
        out[tags + index / 2] |= tag << (index % 2 * 4);
    }
    Ok(())
}

/// Appends consecutive changes of one table. `rows` come from [`put_row`].
pub fn put_changes(
    data: &mut Vec<u8>,
    (table, columns): (&str, &Columns),
    operations: &[Operation],
    rows: &[u8],
) {
    let letters: Vec<u8> = operations.iter().map(|it| *it as u8).collect();
    put_blob(data, table.as_bytes());
    put_blob(data, &letters);

    // The rows can be large, so the body is written in place, and then its length before it.
    put_u64(data, 0);
    let start = data.len();
    put_body(data, columns, rows);
    let length = ((data.len() - start) as u64).to_le_bytes();
    data[start - length.len()..start].copy_from_slice(&length);
}

/// Appends the note that a table was altered.
pub fn put_altered(data: &mut Vec<u8>, table: &str) {
    for part in [table, "", ""] {
        put_blob(data, part.as_bytes());
    }
}

/// Appends the note that the log lacks changed rows of a table.
pub fn put_unrecorded(data: &mut Vec<u8>, table: &str) {
    for part in [table, "", TOO_MANY_ROWS] {
        put_blob(data, part.as_bytes());
    }
}

/// Decodes a row from [`put_row`].
pub fn row(columns: &Columns, row: &[u8]) -> Option<Row> {
    let mut body = Vec::new();
    put_body(&mut body, columns, row);
    rows_of(&body.into())?.pop()
}

/// Adds the data of a transaction to its set; `None` if it is malformed.
pub(super) fn decode(data: &Bytes, set: &mut ChangeSet) -> Option<()> {
    let mut reader = Reader::new(data);
    while !reader.is_empty() {
        let table = str::from_utf8(reader.blob().ok()?).ok()?;
        let (letters, body) = (reader.blob().ok()?, reader.blob().ok()?);
        if letters.is_empty() {
            add_once(&mut set.altered, table);
            if body == TOO_MANY_ROWS.as_bytes() {
                add_once(&mut set.unrecorded, table);
            }
            continue;
        }

        let (table, mut rows) = (
            Arc::from(table),
            rows_of(&data.slice_ref(body))?.into_iter(),
        );
        for letter in letters {
            let (operation, old, new) = match letter {
                b'i' => (Operation::Insert, None, Some(rows.next()?)),
                b'u' => (Operation::Update, Some(rows.next()?), Some(rows.next()?)),
                b'd' => (Operation::Delete, Some(rows.next()?), None),
                _ => return None,
            };
            set.changes.push(Change {
                table: Arc::clone(&table),
                operation,
                old,
                new,
            });
        }
    }
    Some(())
}

fn add_once(tables: &mut Vec<String>, table: &str) {
    if !tables.iter().any(|known| known == table) {
        tables.push(table.to_owned());
    }
}

/// Appends whole words.
fn put_body(body: &mut Vec<u8>, columns: &Columns, rows: &[u8]) {
    put_u64(body, columns.len() as u64);
    for name in columns.names() {
        put_text(body, name.as_bytes());
    }
    body.extend_from_slice(rows);
    put_u64(body, rows::DONE);
}

fn rows_of(body: &Bytes) -> Option<Vec<Row>> {
    let mut pages = Pages::default();
    let frame = RowsFrame::decode(body, None, None).ok()?;
    pages.read(&frame).ok().map(|()| pages.take())
}
