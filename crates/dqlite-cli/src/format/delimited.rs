//! Values with a character between them.

use std::borrow::Cow;
use std::io::{self, Write};

use dqlite_client::proto::ValueRef;

use super::value::{Blob, bytes};
use super::{Format, Mode, Record, Style, formulas};

/// What a user has chosen in place of the defaults of a mode.
#[derive(Clone, Debug, Default)]
pub(crate) struct Delimiters {
    pub(crate) column: Option<String>,
    pub(crate) row: Option<String>,
    /// CSV has no apostrophe in front of text that a spreadsheet would run.
    pub(crate) keeps_formulas: bool,
}

/// Writes a row per line.
pub(super) struct Delimited {
    mode: Mode,
    delimiters: Delimiters,
    null: Vec<u8>,
    has_header: bool,
    line: Vec<u8>,
}

impl Delimited {
    pub(super) fn new(style: &Style) -> Self {
        Self {
            mode: style.mode,
            delimiters: style.delimiters.clone(),
            null: style.null.clone().into_bytes(),
            has_header: style.has_headers(),
            line: Vec::new(),
        }
    }

    fn escapes_formulas(&self) -> bool {
        self.mode == Mode::Csv && !self.delimiters.keeps_formulas
    }

    fn write<'v>(
        &mut self,
        values: impl Iterator<Item = Option<Cow<'v, [u8]>>>,
        out: &mut dyn Write,
    ) -> io::Result<()> {
        let (separator, end) = match self.mode {
            Mode::Csv => (",", "\r\n"),
            Mode::List => ("|", "\n"),
            Mode::Tcl => (" ", "\n"),
            Mode::Ascii => ("\x1f", "\x1e"),
            _ => ("\t", "\n"),
        };
        let separator = self.delimiters.column.as_deref().unwrap_or(separator);
        let end = self.delimiters.row.as_deref().unwrap_or(end);
        let is_separator = |byte: &u8| separator.as_bytes().contains(byte);
        self.line.clear();
        for (at, value) in values.enumerate() {
            if at > 0 {
                self.line.extend_from_slice(separator.as_bytes());
            }
            match (&value, self.mode) {
                (value, Mode::Tcl) => tcl(value.as_deref().unwrap_or(&self.null), &mut self.line),
                (None, _) => self.line.extend_from_slice(&self.null),
                (Some(value), Mode::Csv) if value.iter().any(is_separator) => {
                    csv_quoted(value, &mut self.line);
                }
                (Some(value), Mode::Csv) => csv(value, &mut self.line),
                (Some(value), Mode::Tsv) => tsv(value, &mut self.line),
                (Some(value), _) => self.line.extend_from_slice(value),
            }
        }
        self.line.extend_from_slice(end.as_bytes());
        out.write_all(&self.line)
    }
}

impl Format for Delimited {
    fn row(&mut self, record: &Record<'_>, out: &mut dyn Write) -> io::Result<()> {
        let escapes = self.escapes_formulas();
        if std::mem::take(&mut self.has_header) {
            let names = record.names.iter();
            let names = names.map(|name| Some(as_text(name.as_bytes(), escapes)));
            self.write(names, out)?;
        }
        let blob = if self.mode == Mode::Tabular {
            Blob::Raw
        } else {
            Blob::Hex
        };
        let values = record.values.iter().map(|value| match value {
            ValueRef::Text(text) | ValueRef::Iso8601(text) => Some(as_text(text, escapes)),
            other => bytes(*other, blob),
        });
        self.write(values, out)
    }
}

/// Keeps a spreadsheet from running a text, if `escapes_formulas`.
fn as_text(text: &[u8], escapes_formulas: bool) -> Cow<'_, [u8]> {
    if escapes_formulas && formulas::needs_escape(&String::from_utf8_lossy(text)) {
        [b"'", text].concat().into()
    } else {
        text.into()
    }
}

/// Puts a value in quotes if it needs them.
fn csv(value: &[u8], line: &mut Vec<u8>) {
    if csv_needs_quotes(value) {
        csv_quoted(value, line);
    } else {
        line.extend_from_slice(value);
    }
}

/// Returns true if `sqlite3` puts the value in quotes. An empty text differs from NULL.
pub(crate) fn csv_needs_quotes(value: &[u8]) -> bool {
    let is_special = |byte: &u8| !byte.is_ascii_graphic() || matches!(byte, b'"' | b'\'' | b',');
    value.is_empty() || value.iter().any(is_special)
}

/// Puts a value in quotes.
pub(crate) fn csv_quoted(value: &[u8], line: &mut Vec<u8>) {
    for part in value.split(|byte| *byte == b'"') {
        // A quote is doubled.
        line.push(b'"');
        line.extend_from_slice(part);
        line.push(b'"');
    }
}

/// Escapes tabs, line breaks and backslashes.
pub(crate) fn tsv(value: &[u8], line: &mut Vec<u8>) {
    for byte in value {
        match byte {
            b'\t' => line.extend_from_slice(b"\\t"),
            b'\n' => line.extend_from_slice(b"\\n"),
            b'\r' => line.extend_from_slice(b"\\r"),
            b'\\' => line.extend_from_slice(b"\\\\"),
            _ => line.push(*byte),
        }
    }
}

/// Puts a value in quotes, as an element of a list. Bytes that are not printable ASCII are octal.
fn tcl(value: &[u8], line: &mut Vec<u8>) {
    line.push(b'"');
    for byte in value {
        match byte {
            b'\t' | b'\n' | b'\r' | b'\\' | b'"' => line.extend(byte.escape_ascii()),
            b' '..=b'~' => line.push(*byte),
            _ => line.extend(format!("\\{byte:03o}").bytes()),
        }
    }
    line.push(b'"');
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn special_characters_are_escaped() {
        let mut line = Vec::new();
        for value in ["plain", "", "a \"b\"", "1,5"] {
            csv(value.as_bytes(), &mut line);
            line.push(b';');
        }
        assert_eq!(line, b"plain;\"\";\"a \"\"b\"\"\";\"1,5\";");
        line.clear();
        tsv(b"a\tb\n\\", &mut line);
        assert_eq!(line, b"a\\tb\\n\\\\");
    }
}
