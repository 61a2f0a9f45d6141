//! Writes rows so that `dqlite import` reads the same values, and counts those where it cannot.

use core::fmt::NumBuffer;
use std::borrow::Cow;
use std::io::{self, Write};
use std::mem;
use std::path::Path;

use clap::ValueEnum;
use dqlite_proto::ValueRef;

use crate::cli::progress::counted;
use crate::column::Kind;
use crate::format::{self, Delimiters, Format, Mode, Record, Style, formulas};

/// The separators that an import looks for.
pub(crate) const SEPARATORS: [char; 4] = [',', ';', '\t', '|'];
/// What ends a field or a line of TSV.
pub(crate) const BREAKS: [u8; 3] = *b"\t\n\r";

/// The formats of exported files.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum ExportFormat {
    /// Comma-separated values, for spreadsheets. Text that looks like a number is quoted.
    Csv,
    /// Values separated by tabs. Tabs, line breaks and backslashes are escaped. Only text that an
    /// import would misread is quoted, such as an empty string.
    Tsv,
    /// A JSON object per line.
    Jsonl,
    /// An array of JSON objects.
    Json,
    /// An SQLite database with all tables.
    Sqlite,
}

impl ExportFormat {
    /// The format that the name of a file shows.
    pub(crate) fn of(path: &Path) -> Option<Self> {
        let extension = path.extension()?.to_string_lossy().to_lowercase();
        Some(match extension.as_str() {
            "csv" => Self::Csv,
            "tsv" | "tab" => Self::Tsv,
            "jsonl" | "ndjson" => Self::Jsonl,
            "json" => Self::Json,
            "db" | "sqlite" | "sqlite3" => Self::Sqlite,
            _ => return None,
        })
    }

    pub(super) const fn separator(self) -> Option<char> {
        match self {
            Self::Csv => Some(','),
            Self::Tsv => Some('\t'),
            Self::Jsonl | Self::Json | Self::Sqlite => None,
        }
    }
}

/// The number of rows, and of the values that need a remark.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Exported {
    pub(crate) rows: u64,
    pub(crate) formulas: u64,
    blobs: u64,
    invalid_texts: u64,
    /// Texts that look like numbers, in a format that cannot mark them.
    numerals: u64,
}

impl Exported {
    /// What the user should know before reading the file again.
    pub(crate) fn notes(&self) -> impl Iterator<Item = String> {
        let notes = [
            (
                self.blobs,
                "had a blob, which the file holds as text; dqlite import restores blobs in an \
                 existing column that is declared BLOB",
            ),
            (
                self.invalid_texts,
                "had text that is not UTF-8; only .dump and SQLite files keep it",
            ),
            (
                self.numerals,
                "had text that looks like a number; dqlite import keeps it as text in an existing \
                 TEXT column. CSV and JSON mark it",
            ),
        ];
        let notes = notes.into_iter().filter(|(count, _)| *count > 0);
        notes.map(|(count, text)| format!("{} {text}", counted(count, "value")))
    }
}

/// What a line of a file with separators has.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Line {
    Header,
    Row,
}

/// Writes one file.
pub(crate) struct RowWriter {
    /// Set for JSON; the other formats have separators.
    json: Option<Box<dyn Format>>,
    has_tabs: bool,
    keeps_formulas: bool,
    has_header: bool,
    /// The memory of the last line.
    line: Vec<u8>,
    exported: Exported,
}

impl RowWriter {
    pub(crate) fn new(format: ExportFormat, keeps_formulas: bool) -> Self {
        let mode = match format {
            ExportFormat::Json => Some(Mode::Json),
            ExportFormat::Jsonl => Some(Mode::Jsonl),
            _ => None,
        };
        let style = |mode| Style {
            mode,
            headers: None,
            null: String::new(),
            table: String::new(),
            width: None,
            widths: Vec::new(),
            delimiters: Delimiters::default(),
        };
        Self {
            json: mode.map(|mode| style(mode).start()),
            has_tabs: format == ExportFormat::Tsv,
            keeps_formulas,
            has_header: false,
            line: Vec::new(),
            exported: Exported::default(),
        }
    }

    pub(crate) const fn rows(&self) -> u64 {
        self.exported.rows
    }

    /// Writes the names, if the format has a header and it is not written yet.
    pub(crate) fn header(&mut self, names: &[String], out: &mut dyn Write) -> io::Result<()> {
        if self.json.is_some() || mem::replace(&mut self.has_header, true) {
            return Ok(());
        }
        let names: Vec<_> = names
            .iter()
            .map(|name| ValueRef::Text(name.as_bytes()))
            .collect();
        let before = self.exported;
        self.line(&names, &[], Line::Header, out)?;
        self.exported = before;
        Ok(())
    }

    pub(crate) fn row(&mut self, record: &Record<'_>, out: &mut dyn Write) -> io::Result<()> {
        self.header(record.names, out)?;
        self.exported.rows += 1;
        for value in &record.values {
            match value {
                ValueRef::Blob(_) => self.exported.blobs += 1,
                ValueRef::Text(text) | ValueRef::Iso8601(text) => {
                    self.exported.invalid_texts += u64::from(str::from_utf8(text).is_err());
                }
                _ => {}
            }
        }
        match &mut self.json {
            Some(json) => json.row(record, out),
            None => self.line(&record.values, &record.marked, Line::Row, out),
        }
    }

    pub(crate) fn end(self, out: &mut dyn Write) -> io::Result<Exported> {
        if let Some(mut json) = self.json {
            json.end(out)?;
        }
        out.flush()?;
        Ok(self.exported)
    }

    fn line(
        &mut self,
        values: &[ValueRef<'_>],
        marked: &[usize],
        kind: Line,
        out: &mut dyn Write,
    ) -> io::Result<()> {
        let (separator, end) = if self.has_tabs {
            (b'\t', "\n")
        } else {
            (b',', "\r\n")
        };
        let mut line = mem::take(&mut self.line);
        line.clear();
        for (at, value) in values.iter().enumerate() {
            line.extend((at > 0).then_some(separator));
            let is_marked = marked.binary_search(&at).is_ok();
            match *value {
                ValueRef::Text(text) | ValueRef::Iso8601(text) => {
                    let field = self.field(text);
                    let written = String::from_utf8_lossy(&field);
                    // A name has no need to hide the separators of other dialects.
                    let is_quoted = if kind == Line::Header && !self.has_tabs {
                        is_numeral(&written) || format::csv_needs_quotes(&field)
                    } else {
                        is_marked || needs_quotes(&written, self.has_tabs)
                    };
                    if is_quoted {
                        format::csv_quoted(&field, &mut line);
                    } else {
                        line.extend_from_slice(&field);
                    }
                }
                ValueRef::Blob([]) => line.extend(b"\"\""),
                ValueRef::Blob(bytes) => line.extend(format::hex(bytes).bytes()),
                number if is_marked => {
                    format::csv_quoted(quoted_number(number).as_bytes(), &mut line);
                }
                ValueRef::Float(number) if self.has_tabs => {
                    line.extend(unambiguous(number).bytes());
                }
                ValueRef::Integer(number) => {
                    line.extend_from_slice(number.format_into(&mut NumBuffer::new()).as_bytes());
                }
                other => line.extend(format::text(other).unwrap_or_default().bytes()),
            }
        }
        line.extend(end.bytes());
        self.line = line;
        out.write_all(&self.line)
    }

    /// A text with its escapes, but without quotes.
    fn field<'t>(&mut self, bytes: &'t [u8]) -> Cow<'t, [u8]> {
        let text = String::from_utf8_lossy(bytes);
        let mut field = Vec::new();
        if !self.keeps_formulas && formulas::needs_escape(&text) {
            self.exported.formulas += 1;
            field.push(b'\'');
        }

        if !self.has_tabs {
            if field.is_empty() {
                return bytes.into();
            }
            field.extend_from_slice(bytes);
            return field.into();
        }

        self.exported.numerals += u64::from(is_numeral(&text));
        for (at, byte) in bytes.iter().enumerate() {
            // `Plan B:\nnone` looks like the path `C:\new`. Then an import would read no escape of
            // the whole file.
            if BREAKS.contains(byte) && ends_with_drive(&bytes[..at]) {
                field.push(*byte);
            } else {
                format::tsv(&[*byte], &mut field);
            }
        }
        field.into()
    }
}

/// Returns true if a text of a row gets quotes in any column. `field` has its escapes.
pub(crate) fn needs_quotes(field: &str, has_tabs: bool) -> bool {
    let bytes = field.as_bytes();
    if has_tabs {
        // Programs that split lines at tabs expect no quotes, so they appear only where needed.
        let has_break = bytes.iter().any(|byte| BREAKS.contains(byte));
        return has_break || matches!(bytes.first(), None | Some(b'"'));
    }

    // A column of bare `a;b` would be read as two. A blank between words gets no quotes: they
    // would mark a time, and an import into another table could no longer convert it.
    let is_special = |char: char| {
        char.is_control() || matches!(char, '"' | '\'' | '\u{feff}') || SEPARATORS.contains(&char)
    };
    let is_padded = field.trim().len() != field.len();
    field.is_empty() || is_padded || field.chars().any(is_special) || is_numeral(field)
}

/// Returns true if no spreadsheet would quote this field, so that its quotes show a mark. A
/// spreadsheet needs quotes for the number `1,234`, but it writes no blobs.
pub(crate) fn shows_mark(field: &str, separator: char, kind: Kind) -> bool {
    kind == Kind::Blob || !field.contains([separator, '"', '\n', '\r'])
}

/// A marked number. Infinity is `1e999`, because `"Inf"` is a marked text.
fn quoted_number(number: ValueRef<'_>) -> String {
    String::from_utf8_lossy(&format::literal(number)).into_owned()
}

/// Returns true if a marked number has this text. `007` is only a text.
pub(crate) fn is_quoted_number(text: &str) -> bool {
    match text.parse::<i64>() {
        Ok(number) => text == number.to_string(),
        Err(_) => text.parse().is_ok_and(|number: f64| {
            !number.is_nan() && text == quoted_number(ValueRef::Float(number))
        }),
    }
}

fn is_numeral(text: &str) -> bool {
    text.parse::<f64>().is_ok()
}

/// Returns true if an import takes the end of a text for a drive letter.
const fn ends_with_drive(text: &[u8]) -> bool {
    match text {
        [b'A'..=b'Z', b':'] => true,
        [.., before, b'A'..=b'Z', b':'] => {
            matches!(before, b' ' | b'"' | b'\\' | b'\t' | b'\n' | b'\r')
        }
        _ => false,
    }
}

/// Between tabs, `1.125` is also how some spreadsheets write 1125. `1.1250` is not.
pub(crate) fn unambiguous(number: f64) -> String {
    let mut text = format::real(number);
    let has_three = text
        .rsplit_once('.')
        .is_some_and(|(_, decimals)| decimals.len() == 3);
    if has_three && (1.0..1000.0).contains(&number.abs()) {
        text.push('0');
    }
    text
}
