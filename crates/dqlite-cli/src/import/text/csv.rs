//! Files with separators, as spreadsheets and databases write them.

use std::borrow::Cow;
use std::io::{self, Read as _};
use std::mem;

use encoding_rs::Encoding;

use super::decode::{self, TextReader};
use super::dialect::{self, Dialect};
use super::escapes::{self, Backslashes};
use super::limits::SAMPLE_BYTES;
use super::marks::{self, Quoting};
use super::options::{BadRows, FileFormat, Switch, TextOptions};
use super::postgresql_text::Signs;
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
    backslashes: Backslashes,
    /// True if `dqlite export` may have written the file.
    is_export: bool,
    /// True if some field belongs to a column that cannot hold an empty text.
    has_types: bool,
    /// The existing column of each field, if quotes are the marks of an export; else none.
    marked_columns: Vec<Option<&'a TargetColumn>>,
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
        existing: &'a [TargetColumn],
        progress: &mut Progress,
    ) -> Result<Self> {
        let encoding = decode::encoding_of(input, options.encoding.as_deref())?;
        let mut sample = Vec::new();
        TextReader::open(input, encoding)?
            .take(SAMPLE_BYTES as u64)
            .read_to_end(&mut sample)
            .map_err(decode::read_failure)?;
        let sample = String::from_utf8_lossy(&sample);

        // The backslashes come first: in PostgreSQL's format, a quote without an end is no error.
        let separator = dialect::separator(&sample, format, options, existing);
        let backslashes = find_backslashes(input, encoding, format, separator, options.escapes)?;
        let mut settled = options.clone();
        settled.separator = Some(separator);
        let dialect = if backslashes == Backslashes::Postgresql {
            Dialect::of_postgresql(&sample, &settled, existing)?
        } else {
            Dialect::find(&sample, format, &settled, existing)?
        };

        for note in dialect.notes() {
            progress.note(&note);
        }
        if let (Some(note), None) = (backslashes.note(), options.escapes) {
            progress.note(&format!("{input}: {note}"));
        }

        let is_export =
            backslashes != Backslashes::Postgresql && starts_like_export(input, &dialect)?;
        let empty_rows = match (backslashes, options.empty_rows) {
            (Backslashes::Postgresql, None) => EmptyRows::Skip,
            _ => EmptyRows::of(&dialect, is_export, options, existing),
        };
        let mut file = Self {
            input,
            options,
            encoding,
            dialect,
            backslashes,
            is_export,
            has_types: false,
            marked_columns: Vec::new(),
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

        let columns = file.columns(existing);
        file.has_types = columns.iter().flatten().any(|it| !it.takes_any_text());
        if file.may_be_postgresql() && !existing.is_empty() {
            file.refuse_open_format(&columns, progress)?;
        }
        if is_export && file.has_marks(&columns, progress)? {
            file.marked_columns = columns;
        }
        if empty_rows == EmptyRows::KeepInner {
            file.last_filled_line = file.find_last_filled_line(progress)?;
        }
        Ok(file)
    }

    /// The existing column of each field.
    fn columns(&self, existing: &'a [TargetColumn]) -> Vec<Option<&'a TargetColumn>> {
        if self.dialect.has_header {
            let find = |name: &String| TargetColumn::find(existing, name);
            return self.dialect.header.iter().map(find).collect();
        }

        // PostgreSQL leaves out generated columns.
        let stored = existing.iter().filter(|column| !column.is_generated);
        stored.map(Some).collect()
    }

    /// This takes a pass of its own, because the last field can show another program.
    fn has_marks(
        &self,
        columns: &[Option<&TargetColumn>],
        progress: &mut Progress,
    ) -> Result<bool> {
        if columns.iter().flatten().all(|it| it.column_type.is_none()) {
            return Ok(false);
        }

        progress.begin("reading", Unit::Bytes, self.input.bytes);
        let mut quoting = Quoting::default();
        self.each_record(progress, |record| {
            if record.line < self.dialect.first_line {
                return Ok(());
            }
            for (field, column) in record.fields.iter().zip(columns) {
                let text = self.plain(&field.text);
                quoting.see(
                    field,
                    self.cell(field, &text),
                    *column,
                    self.dialect.separator,
                );
            }
            Ok(())
        })?;
        Ok(quoting.has_marks())
    }

    /// Returns true for tabs without `\N`, unless the user has excluded PostgreSQL's text format.
    fn may_be_postgresql(&self) -> bool {
        let is_excluded =
            self.options.quotes == Some(Switch::On) || self.options.escapes == Some(Switch::Off);
        self.dialect.separator == '\t' && !self.is_postgresql() && !is_excluded
    }

    /// This takes a pass of its own, because the last field can show the format.
    fn refuse_open_format(
        &self,
        columns: &[Option<&TargetColumn>],
        progress: &mut Progress,
    ) -> Result<()> {
        progress.begin("reading", Unit::Bytes, self.input.bytes);
        let mut signs = Signs::new(self.dialect.has_header);
        self.each_record(progress, |record| {
            if record.line < self.dialect.first_line || record.fields.len() != columns.len() {
                return Ok(());
            }
            for (field, column) in record.fields.iter().zip(columns) {
                if let Some(column) = column {
                    signs.see(record.line, field, column);
                }
            }
            Ok(())
        })?;
        signs.judge()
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
        if self.is_postgresql() {
            // PostgreSQL writes such a row only for empty texts. Otherwise it is a filler.
            self.has_types && record.filled() == 0
        } else if self.is_export {
            record.filled() == 0
        } else {
            record.is_blank() && (self.dialect.width > 1 || !record.fields[0].is_quoted)
        }
    }

    fn plain<'t>(&self, text: &'t str) -> Cow<'t, str> {
        escapes::unescape(text, self.backslashes)
    }

    fn is_postgresql(&self) -> bool {
        self.backslashes == Backslashes::Postgresql
    }

    fn is_escaped(&self, text: &str) -> bool {
        !self.options.keep_formulas && !self.is_postgresql() && formulas::is_escaped(text)
    }

    fn cell<'t>(&self, field: &Field, text: &'t str) -> Cell<'t> {
        if self.is_postgresql() && field.text == escapes::NULL {
            Cell::Null
        } else if self.is_escaped(text) {
            Cell::Escaped(text)
        } else if field.is_quoted || self.is_postgresql() && text.is_empty() {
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
        for (at, column) in self.marked_columns.iter().enumerate().take(cells.len()) {
            if let Some(column) = column
                && record.fields[at].is_quoted
            {
                cells[at] = marks::marked(cells[at], column);
            }
        }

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

/// Finds out what the backslashes of a file mean, unless the user has said so.
fn find_backslashes(
    input: &Input,
    encoding: &'static Encoding,
    format: FileFormat,
    separator: char,
    chosen: Option<Switch>,
) -> Result<Backslashes> {
    if format == FileFormat::Postgresql && chosen != Some(Switch::Off) {
        return Ok(Backslashes::Postgresql);
    }

    let mut found = Backslashes::Literal;
    if separator == '\t' && chosen != Some(Switch::Off) {
        let text = TextReader::open(input, encoding)?;
        found = Backslashes::of(text).map_err(decode::read_failure)?;
    }

    if chosen == Some(Switch::On) && found != Backslashes::Postgresql {
        return Ok(Backslashes::Escapes);
    }
    Ok(found)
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
