//! Values with a character between them.

use std::borrow::Cow;
use std::io::{self, Write};

use super::value::{Blob, bytes};
use super::{Format, Mode, Record, Style};

/// Writes a row per line.
pub(super) struct Delimited {
    mode: Mode,
    null: Vec<u8>,
    has_header: bool,
    line: Vec<u8>,
}

impl Delimited {
    pub(super) fn new(style: &Style) -> Self {
        Self {
            mode: style.mode,
            null: style.null.clone().into_bytes(),
            has_header: style.has_headers(),
            line: Vec::new(),
        }
    }

    fn write<'v>(
        &mut self,
        values: impl Iterator<Item = Option<Cow<'v, [u8]>>>,
        out: &mut dyn Write,
    ) -> io::Result<()> {
        let (separator, end): (u8, &[u8]) = match self.mode {
            Mode::Csv => (b',', b"\r\n"),
            Mode::List => (b'|', b"\n"),
            _ => (b'\t', b"\n"),
        };
        self.line.clear();
        for (at, value) in values.enumerate() {
            if at > 0 {
                self.line.push(separator);
            }
            match (&value, self.mode) {
                (None, _) => self.line.extend_from_slice(&self.null),
                (Some(value), Mode::Csv) => csv(value, &mut self.line),
                (Some(value), Mode::Tsv) => tsv(value, &mut self.line),
                (Some(value), _) => self.line.extend_from_slice(value),
            }
        }
        self.line.extend_from_slice(end);
        out.write_all(&self.line)
    }
}

impl Format for Delimited {
    fn row(&mut self, record: &Record<'_>, out: &mut dyn Write) -> io::Result<()> {
        if std::mem::take(&mut self.has_header) {
            let names = record.names.iter().map(|name| Some(name.as_bytes().into()));
            self.write(names, out)?;
        }
        let blob = if self.mode == Mode::Tabular {
            Blob::Raw
        } else {
            Blob::Hex
        };
        let values = record.values.iter().map(|value| bytes(*value, blob));
        self.write(values, out)
    }
}

/// Puts a value in quotes where `sqlite3` does. An empty text differs from NULL.
pub(crate) fn csv(value: &[u8], line: &mut Vec<u8>) {
    let is_special = |byte: &u8| !byte.is_ascii_graphic() || matches!(byte, b'"' | b'\'' | b',');
    if !value.is_empty() && !value.iter().any(is_special) {
        line.extend_from_slice(value);
    } else {
        csv_quoted(value, line);
    }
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
