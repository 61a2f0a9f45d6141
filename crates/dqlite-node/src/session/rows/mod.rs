//! Encodes the rows of a statement as messages.

pub(super) mod expected_panic;

use std::ffi::CStr;

use dqlite_proto::encoding::{WORD, put_blob, put_text, put_u64, text_size};
use dqlite_proto::value::tag::{
    BLOB, BOOLEAN, FLOAT, INTEGER, ISO8601, NULL, SIZED_TEXT, TEXT, UNIX_TIME,
};
use dqlite_proto::{Code, Failure, Header, ResponseKind, rows};
use dqlite_store::Charge;
use dqlite_store::rusqlite::types::ValueRef;
use dqlite_store::rusqlite::{Column, Row, Statement};

use super::failures::{self, failure, of_sqlite, refused};

/// A message ends after the row with which it reaches this size.
const MESSAGE_BYTES: usize = (64 << 10) - WORD;
/// A buffer up to this size does not count for the memory of its session.
const UNCHARGED_BYTES: usize = 128 << 10;
const TOO_LARGE: &str = "refused: a row, or the rows that a write returns, may have";

/// How rows are encoded for a client.
#[derive(Clone, Copy)]
pub(super) struct RowFormat {
    /// The limit for the rows that wait to be sent.
    pub(super) max_bytes: usize,
    /// False if the client gets text only up to its first NUL.
    pub(super) has_sized_text: bool,
}

/// The tags of the integers and texts of a column. The tags follow from the declared type.
#[derive(Clone, Copy)]
struct ColumnTags {
    integer: u8,
    text: u8,
}

pub(super) struct RowsWriter<'a> {
    /// Complete messages, and the open one.
    out: &'a mut Vec<u8>,
    /// Counts `out` for the memory of the session.
    charge: &'a mut Charge,
    /// The size up to which `out` may grow without a further check.
    allowed_bytes: usize,
    /// Where the open message begins.
    message: Option<usize>,
    columns: Vec<ColumnTags>,
    format: RowFormat,
}

/// Runs a statement, encodes its rows into `out`, which is empty, and returns their number.
/// `when_full` is called before the next row, once the message has reached [`MESSAGE_BYTES`].
/// Keep the charge for as long as `out` has its memory.
pub(super) fn encode_rows(
    statement: &mut Statement<'_>,
    out: &mut Vec<u8>,
    charge: &mut Charge,
    format: RowFormat,
    mut when_full: impl FnMut(&mut RowsWriter<'_>) -> Result<(), Failure>,
) -> Result<u64, Failure> {
    let mut writer = RowsWriter::new(out, charge, format);
    let mut count = 0;

    let mut rows = statement.raw_query();
    while let Some(row) = rows.next().map_err(of_sqlite)? {
        if writer.is_message_full() {
            when_full(&mut writer)?;
        }
        writer.push(row)?;
        count += 1;
    }
    drop(rows);

    writer.end(statement)?;
    Ok(count)
}

impl<'a> RowsWriter<'a> {
    fn new(out: &'a mut Vec<u8>, charge: &'a mut Charge, format: RowFormat) -> Self {
        Self {
            out,
            charge,
            allowed_bytes: format.max_bytes.min(UNCHARGED_BYTES),
            message: None,
            columns: Vec::new(),
            format,
        }
    }

    fn is_message_full(&self) -> bool {
        self.message
            .is_some_and(|start| self.out.len() - start >= MESSAGE_BYTES)
    }

    fn push(&mut self, row: &Row<'_>) -> Result<(), Failure> {
        // The columns are known after the first step, which notices a changed schema.
        if self.message.is_none() {
            self.begin_message(row.as_ref())?;
        }

        // A row begins with the tags of its values: four bits each, in whole words.
        let tags = self.out.len();
        for _ in 0..self.columns.len().div_ceil(2 * WORD) {
            put_u64(self.out, 0);
        }

        for index in 0..self.columns.len() {
            let value = row.get_ref(index).map_err(of_sqlite)?;
            // The check comes before the copy, which would take the memory.
            if let ValueRef::Text(bytes) | ValueRef::Blob(bytes) = value {
                self.check_room(bytes.len())?;
            }
            let tag = put(
                self.out,
                value,
                self.columns[index],
                self.format.has_sized_text,
            );
            self.out[tags + index / 2] |= tag << (index % 2 * 4);
        }
        self.check_room(0)
    }

    /// Ends the open message. More rows follow.
    pub(super) fn end_part(&mut self) {
        self.end_message(rows::PART);
    }

    /// Hands the complete messages to `send`, and forgets them.
    pub(super) fn drain<T>(&mut self, send: impl FnOnce(&[u8]) -> T) -> T {
        assert!(self.message.is_none(), "a message is open");
        let sent = send(self.out);
        self.out.clear();
        sent
    }

    /// Ends the last message.
    fn end(mut self, statement: &Statement<'_>) -> Result<(), Failure> {
        if self.message.is_none() {
            self.begin_message(statement)?;
        }
        self.end_message(rows::DONE);
        Ok(())
    }

    fn begin_message(&mut self, statement: &Statement<'_>) -> Result<(), Failure> {
        // The first word becomes the header when the size of the message is known.
        self.message = Some(self.out.len());
        put_u64(self.out, 0);

        self.columns.clear();
        // Rusqlite panics if a name or a declared type is not UTF-8.
        let put = expected_panic::catch(|| {
            put_u64(self.out, statement.column_count() as u64);
            for column in statement.columns() {
                put_text(self.out, column.name().as_bytes());
                self.columns
                    .push(ColumnTags::of(column.decl_type().unwrap_or_default()));
            }
        });
        put.ok_or_else(|| invalid_column(self.columns.len()))
    }

    fn end_message(&mut self, mark: u64) {
        let start = self.message.take().expect("a message is open");
        put_u64(self.out, mark);

        let words = (self.out.len() - start) / WORD - 1;
        let words = u32::try_from(words).expect("the size of a reply is limited");
        let header = Header {
            words,
            kind: ResponseKind::ROWS.0,
            schema: 0,
        };
        self.out[start..start + WORD].copy_from_slice(&header.encode());
    }

    fn check_room(&mut self, more_bytes: usize) -> Result<(), Failure> {
        let bytes = self.out.len() + more_bytes;
        if bytes <= self.allowed_bytes {
            Ok(())
        } else {
            self.allow(bytes)
        }
    }

    /// Only the used part of a large buffer takes memory, so its capacity does not count.
    #[cold]
    fn allow(&mut self, bytes: usize) -> Result<(), Failure> {
        if bytes > self.format.max_bytes {
            return Err(too_large(self.format.max_bytes));
        }

        let allowed_bytes = (bytes + MESSAGE_BYTES).min(self.format.max_bytes);
        if !self.charge.resize(allowed_bytes) {
            return Err(failures::rows_lack_memory(bytes));
        }
        self.allowed_bytes = allowed_bytes;
        Ok(())
    }
}

/// The name and the declared type of each column.
pub(super) fn columns_of<'s>(statement: &'s Statement<'_>) -> Result<Vec<Column<'s>>, Failure> {
    let mut columns = Vec::with_capacity(statement.column_count());
    // Rusqlite panics if a name or a declared type is not UTF-8.
    let listed = expected_panic::catch(|| {
        for column in statement.columns() {
            columns.push(column);
        }
    });
    match listed {
        Some(()) => Ok(columns),
        None => Err(invalid_column(columns.len())),
    }
}

#[cold]
pub(super) fn too_large(max_bytes: usize) -> Failure {
    let message = format!(
        "{TOO_LARGE} {} MiB at most (max_reply_bytes); select less at a time",
        max_bytes >> 20
    );
    failure(Code::TOOBIG, message)
}

/// Returns true if the rows of a statement have failed, and not SQLite. So SQLite has not undone
/// the changes of that statement.
pub(super) fn is_lack_of_room(failure: &Failure) -> bool {
    failure.message.starts_with(TOO_LARGE) || failures::is_about_rows_memory(failure)
}

#[cold]
fn invalid_column(index: usize) -> Failure {
    refused(format_args!(
        "the name or the declared type of column {} is not UTF-8; rename it, as in \
         `WITH v (a, b) AS (SELECT * FROM t) SELECT +a, +b FROM v`",
        index + 1
    ))
}

impl ColumnTags {
    fn of(declared: &str) -> Self {
        let is = |name: &str| declared.eq_ignore_ascii_case(name);
        if is("BOOLEAN") {
            Self {
                integer: BOOLEAN,
                text: TEXT,
            }
        } else if is("DATETIME") || is("DATE") || is("TIMESTAMP") {
            Self {
                integer: UNIX_TIME,
                text: ISO8601,
            }
        } else {
            Self {
                integer: INTEGER,
                text: TEXT,
            }
        }
    }
}

/// Appends a text that has no NUL.
fn put_plain_text(out: &mut Vec<u8>, text: &[u8]) {
    let end = out.len() + text_size(text.len());
    out.reserve(text.len() + WORD);
    out.extend_from_slice(text);
    // Padding of a fixed size needs no call.
    put_u64(out, 0);
    out.truncate(end);
}

/// Appends a value and returns its tag.
fn put(out: &mut Vec<u8>, value: ValueRef<'_>, column: ColumnTags, has_sized_text: bool) -> u8 {
    let (tag, word) = match value {
        ValueRef::Null => (NULL, 0),
        ValueRef::Integer(value) => (column.integer, value.cast_unsigned()),
        ValueRef::Real(value) => (FLOAT, value.to_bits()),
        ValueRef::Text(text) => {
            match CStr::from_bytes_until_nul(text) {
                Err(_) => put_plain_text(out, text),
                Ok(_) if has_sized_text => {
                    put_blob(out, text);
                    return SIZED_TEXT;
                }
                Ok(start) => put_plain_text(out, start.to_bytes()),
            }
            return column.text;
        }
        ValueRef::Blob(blob) => {
            put_blob(out, blob);
            return BLOB;
        }
    };

    put_u64(out, word);
    tag
}
