//! Files with separators, as spreadsheets and databases write them.

use std::borrow::Cow;
use std::io::{self, Read as _};
use std::mem;

use encoding_rs::Encoding;

use super::decode::{self, TextReader};
use super::dialect::Dialect;
use super::escapes::{self, Backslashes};
use super::limits::SAMPLE_BYTES;
use super::options::{BadRows, FileFormat, Switch, TextOptions};
use super::records::{Field, Parser, Record};
use super::rows::{Cell, OnRow, Row, RowFile};
use super::target::TargetColumn;
use crate::cli::failure::{Context as _, Failure, Result};
use crate::cli::progress::{Progress, Unit, counted};
use crate::export::row_writer::{ExportFormat, RowWriter};
use crate::file::input::Input;
use crate::format::formulas;

/// What becomes of rows without any value. Spreadsheets write them as filler, exports for NULL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum EmptyRows {
    Keep,
    /// The rows at the end of the file are left out.
    KeepInner,
    Skip,
}

/// A file whose encoding, separator and header are known.
pub(super) struct CsvFile<'a> {
    input: &'a Input,
    options: &'a TextOptions,
    encoding: &'static Encoding,
    dialect: Dialect,
    has_escapes: bool,
    /// True if `dqlite export` may have written the file.
    is_export: bool,
    empty_rows: EmptyRows,
    /// The line of the last row with a value. Only `KeepInner` needs it.
    last_filled_line: u64,
    unescaped_names: usize,
}

impl<'a> CsvFile<'a> {
    /// Finds out how a file is written, and tells the user what may be wrong.
    pub(super) fn open(
        input: &'a Input,
        format: FileFormat,
        options: &'a TextOptions,
        existing: &[TargetColumn],
        progress: &mut Progress,
    ) -> Result<Self> {
        let encoding = decode::encoding_of(input, options.encoding.as_deref())?;
        let mut sample = Vec::new();
        TextReader::open(input, encoding)?
            .take(SAMPLE_BYTES as u64)
            .read_to_end(&mut sample)
            .map_err(decode::read_failure)?;
        let sample = String::from_utf8_lossy(&sample);
        let dialect = Dialect::find(&sample, format, options, existing)?;
        for note in dialect.notes() {
            progress.note(&note);
        }
        let has_escapes = match options.escapes {
            None if dialect.separator == '\t' => {
                let text = TextReader::open(input, encoding)?;
                let found = Backslashes::of(text).map_err(decode::read_failure)?;
                if let Some(note) = found.note() {
                    progress.note(&format!("{input}: {note}"));
                }
                found == Backslashes::Escapes
            }
            chosen => chosen == Some(Switch::On),
        };
        let is_export = starts_like_export(input, &dialect)?;
        let empty_rows = EmptyRows::of(&dialect, is_export, options, existing);
        let mut file = Self {
            input,
            options,
            encoding,
            dialect,
            has_escapes,
            is_export,
            empty_rows,
            last_filled_line: 0,
            unescaped_names: 0,
        };

        for written in mem::take(&mut file.dialect.header) {
            let mut name = file.plain(&written).into_owned();
            if file.is_escaped(&name) {
                name.remove(0);
                file.unescaped_names += 1;
            }
            file.dialect.header.push(name);
        }

        if empty_rows == EmptyRows::KeepInner {
            file.last_filled_line = file.find_last_filled_line(progress)?;
        }
        Ok(file)
    }

    /// This takes a pass of its own, because any number of empty rows may precede a value.
    fn find_last_filled_line(&self, progress: &mut Progress) -> Result<u64> {
        progress.begin("reading", Unit::Bytes, self.input.bytes);
        let mut line = 0;
        self.each_record(progress, |record| {
            if !self.is_empty(record) {
                line = record.line;
            }
            Ok(())
        })?;
        Ok(line)
    }

    fn each_record(
        &self,
        progress: &mut Progress,
        mut each: impl FnMut(&Record) -> Result<()>,
    ) -> Result<()> {
        let mut parser = Parser::new(self.dialect.separator, self.dialect.syntax);
        let reader = TextReader::open(self.input, self.encoding)?;
        reader.each_piece(progress, |text| parser.push(text, &mut each))?;
        parser.end(&mut each)
    }

    fn is_empty(&self, record: &Record) -> bool {
        if self.is_export {
            record.filled() == 0
        } else {
            record.is_blank() && (self.dialect.width > 1 || !record.fields[0].is_quoted)
        }
    }

    fn plain<'t>(&self, text: &'t str) -> Cow<'t, str> {
        if self.has_escapes {
            escapes::unescape(text)
        } else {
            text.into()
        }
    }

    fn is_escaped(&self, text: &str) -> bool {
        !self.options.keep_formulas && formulas::is_escaped(text)
    }

    fn cell<'t>(&self, field: &Field, text: &'t str) -> Cell<'t> {
        if self.is_escaped(text) {
            Cell::Escaped(text)
        } else if field.is_quoted {
            Cell::Quoted(text)
        } else if text.is_empty() {
            Cell::Null
        } else {
            Cell::Bare(text)
        }
    }

    fn pass_on(&self, record: &Record, on_row: OnRow<'_>) -> Result<()> {
        let width = self.dialect.width;
        let texts: Vec<_> = record
            .fields
            .iter()
            .map(|field| self.plain(&field.text))
            .collect();
        let fields = record.fields.iter().zip(&texts);
        let mut cells: Vec<_> = fields.map(|(field, text)| self.cell(field, text)).collect();
        let is_short = cells.len() < width && self.options.on_bad_row != BadRows::Pad;
        let fits = !is_short && record.filled() <= width;
        if fits {
            cells.resize(width, Cell::Null);
        }
        let line = i64::try_from(record.line).unwrap_or(i64::MAX);
        on_row(Row {
            line,
            cells: &cells,
            fits,
        })
    }

    /// Returns a warning if a quote joins lines that would each be a complete row. Files with tabs
    /// often have no quoting at all, so there it is an error.
    fn check_quotes(&self, record: &Record) -> Result<Option<String>> {
        let Dialect {
            separator, width, ..
        } = self.dialect;
        if self.options.quotes.is_some() || width == 1 || !record.joins_rows(separator, width) {
            return Ok(None);
        }
        let text = format!(
            "line {}: a quote joins lines that look like rows",
            record.line
        );
        if separator == '\t' {
            return Err(Failure::damaged(format!(
                "{text}. Nothing was imported. --quotes off reads them as rows, --quotes on as one"
            )));
        }
        Ok(Some(format!("{text}; --quotes off reads them as rows")))
    }
}

impl RowFile for CsvFile<'_> {
    fn has_header(&self) -> bool {
        self.dialect.has_header
    }

    fn header(&self) -> &[String] {
        &self.dialect.header
    }

    fn unescaped_names(&self) -> usize {
        self.unescaped_names
    }

    fn separator(&self) -> Option<char> {
        Some(self.dialect.separator)
    }

    fn read(&self, progress: &mut Progress, on_row: OnRow<'_>) -> Result<Vec<String>> {
        let Dialect {
            width, first_line, ..
        } = self.dialect;
        let mut warning = None;
        let (mut kept, mut left_out) = (0, 0);
        let read = self.each_record(progress, |record| {
            if record.line < first_line || record.is_blank() && record.fields.len() < width {
                return Ok(());
            }
            if self.is_empty(record) {
                let is_kept = match self.empty_rows {
                    EmptyRows::Keep => true,
                    EmptyRows::KeepInner => record.line < self.last_filled_line,
                    EmptyRows::Skip => false,
                };
                if !is_kept {
                    left_out += 1;
                    return Ok(());
                }
                kept += 1;
            }
            if let Some(found) = self.check_quotes(record)? {
                warning.get_or_insert(found);
            }
            self.pass_on(record, on_row)
        });
        read.context(self.input)?;
        let notes = [
            (kept, "imported as NULL; --empty-rows off leaves them out"),
            (left_out, "left out; --empty-rows on imports them as NULL"),
        ];
        let notes = notes.into_iter().filter(|(rows, _)| *rows > 0);
        let notes =
            notes.map(|(rows, what)| format!("{} without values {what}", counted(rows, "row")));
        Ok(notes.chain(warning).collect())
    }
}

impl EmptyRows {
    /// Rows without values are kept where they may come from an export.
    fn of(
        dialect: &Dialect,
        is_export: bool,
        options: &TextOptions,
        existing: &[TargetColumn],
    ) -> Self {
        let takes_nulls = !existing.is_empty() && !existing.iter().any(|column| column.is_required);
        match options.empty_rows {
            Some(Switch::On) => Self::Keep,
            None if takes_nulls && matches!(dialect.separator, ',' | '\t') => Self::Keep,
            None if existing.is_empty() && is_export => Self::Keep,
            None if existing.is_empty() && dialect.width == 1 => Self::KeepInner,
            Some(Switch::Off) | None => Self::Skip,
        }
    }
}

/// Returns true if the file begins with the bytes that `dqlite export` writes for its header. That
/// excludes a byte order mark, a title, and other separators, line ends and quotes.
fn starts_like_export(input: &Input, dialect: &Dialect) -> io::Result<bool> {
    let format = match dialect.separator {
        '\t' => ExportFormat::Tsv,
        _ => ExportFormat::Csv,
    };
    let mut header = Vec::new();
    RowWriter::new(format, true).header(&dialect.header, &mut header)?;
    header.truncate(input.start.len());
    Ok(input.start.starts_with(&header))
}
