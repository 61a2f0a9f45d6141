//! Writes the rows of a table or query to a text file.

use std::borrow::Cow;
use std::fs::{self, File};
use std::io::{self, BufWriter, Write};
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use clap::ValueEnum;
use dqlite_client::Config;
use dqlite_client::blocking::Connection;
use dqlite_proto::ValueRef;

use super::failure::{Failure, Result};
use super::formulas;
use super::partial::PartialDirectory;
use super::progress::{Progress, Unit};
use super::schema::quoted;
use crate::shell::format::{Mode, Record, Style, quoted_text};

const RETRY_PAUSE: Duration = Duration::from_millis(300);
const REPORTED_ROWS: u64 = 1024;

/// The formats of exported files.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum ExportFormat {
    /// Comma-separated values, for spreadsheets.
    Csv,
    /// Values separated by tabs.
    Tsv,
    /// A JSON object per line.
    Jsonl,
    /// An SQLite database with all tables.
    Sqlite,
}

impl ExportFormat {
    /// The format that the name of a file shows.
    pub(super) fn of(path: &Path) -> Option<Self> {
        let extension = path.extension()?.to_string_lossy().to_lowercase();
        Some(match extension.as_str() {
            "csv" => Self::Csv,
            "tsv" | "tab" => Self::Tsv,
            "jsonl" | "ndjson" => Self::Jsonl,
            "db" | "sqlite" | "sqlite3" => Self::Sqlite,
            _ => return None,
        })
    }
}

/// Rows to write.
pub(super) struct Export<'a> {
    pub(super) config: &'a Config,
    pub(super) table: Option<&'a str>,
    /// The query, if no table is named.
    pub(super) query: &'a str,
    pub(super) format: ExportFormat,
    pub(super) keeps_formulas: bool,
    pub(super) overwrites: bool,
    pub(super) patience: Duration,
}

/// The numbers of rows and of escaped formulas.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Exported {
    pub(super) rows: u64,
    pub(super) formulas: u64,
}

impl Export<'_> {
    /// Writes a file, and begins again if the connection is lost.
    pub(super) fn to_file(&self, path: &Path, progress: &mut Progress) -> Result<Exported> {
        self.refuse_existing(path)?;
        let directory = PartialDirectory::beside(path)?;
        let unfinished = directory.path().join("rows");
        let mut failed: Option<Instant> = None;
        let (exported, file) = loop {
            let mut file = BufWriter::new(File::create(&unfinished)?);
            let error = match self.write(&mut file, progress) {
                Ok(exported) => break (exported, file),
                Err(error) => error,
            };
            let since = *failed.get_or_insert_with(Instant::now);
            if error.error.is_none() {
                return Err(error.during(format_args!("cannot write {}", path.display())));
            }
            if !error.is_transient() || since.elapsed() > self.patience {
                return Err(error);
            }
            progress.note(&format!("{}; beginning again", error.message));
            thread::sleep(RETRY_PAUSE);
        };
        let file = file.into_inner().map_err(io::IntoInnerError::into_error)?;
        file.sync_all()?;
        self.refuse_existing(path)?;
        fs::rename(&unfinished, path)?;
        Ok(exported)
    }

    fn refuse_existing(&self, path: &Path) -> Result<()> {
        if self.overwrites || !path.exists() {
            return Ok(());
        }
        let text = format!("{} exists already; --force replaces it", path.display());
        Err(Failure::unsafe_without_force(text))
    }

    /// Writes all rows.
    pub(super) fn write(&self, out: &mut dyn Write, progress: &mut Progress) -> Result<Exported> {
        let mut connection = Connection::open(self.config)?;
        let sql = match self.table {
            Some(table) => format!("SELECT * FROM {}", quoted(table)),
            None => self.query.to_owned(),
        };
        progress.begin("exporting", Unit::Rows, 0, 0);
        let mut exported = Exported::default();
        let style = Style {
            mode: match self.format {
                ExportFormat::Tsv => Mode::Tsv,
                ExportFormat::Jsonl => Mode::Jsonl,
                _ => Mode::Csv,
            },
            headers: Some(true),
            null: String::new(),
            table: String::new(),
            width: None,
            widths: Vec::new(),
        };
        let escapes = self.format != ExportFormat::Jsonl && !self.keeps_formulas;
        let (mut format, mut names) = (style.start(), Vec::new());
        for row in connection.query_stream(&sql, ())? {
            let row = row?;
            let record = Record::of(&row);
            if escapes {
                if exported.rows == 0 {
                    let escape = |name: &String| formulas::escape(name).into_owned();
                    names = record.names.iter().map(escape).collect();
                }
                let (texts, count) = escaped(&record.values);
                exported.formulas += count;
                let values = record
                    .values
                    .iter()
                    .zip(&texts)
                    .map(|(value, text)| match text {
                        Some(text) => ValueRef::Text(text.as_bytes()),
                        None => *value,
                    });
                let values = values.collect();
                format.row(
                    &Record {
                        names: &names,
                        values,
                    },
                    out,
                )?;
            } else {
                format.row(&record, out)?;
            }
            exported.rows += 1;
            if exported.rows % REPORTED_ROWS == 0 {
                progress.reach(exported.rows);
            }
        }
        format.end(out)?;
        if exported.rows == 0 && self.format != ExportFormat::Jsonl {
            self.write_header(&mut connection, out)?;
        }
        out.flush()?;
        progress.reach(exported.rows);
        Ok(exported)
    }

    /// Without a row, the names come from the schema.
    fn write_header(&self, connection: &mut Connection, out: &mut dyn Write) -> Result<()> {
        let Some(table) = self.table else {
            return Ok(());
        };
        let sql = format!("SELECT name FROM pragma_table_info({})", quoted_text(table));
        let names: Vec<(String,)> = connection.query_as(&sql, ())?;
        let quote =
            |(name,): &(String,)| format!("\"{}\"", formulas::escape(name).replace('"', "\"\""));
        let names: Vec<String> = names.iter().map(quote).collect();
        let (separator, end) = if self.format == ExportFormat::Tsv {
            ("\t", "\n")
        } else {
            (",", "\r\n")
        };
        write!(out, "{}{end}", names.join(separator))?;
        Ok(())
    }
}

/// The formulas among the values, escaped, and their number.
fn escaped(values: &[ValueRef<'_>]) -> (Vec<Option<String>>, u64) {
    let mut count = 0;
    let texts = values.iter().map(|value| {
        let (ValueRef::Text(text) | ValueRef::Iso8601(text)) = value else {
            return None;
        };
        match formulas::escape(std::str::from_utf8(text).ok()?) {
            Cow::Owned(text) => {
                count += 1;
                Some(text)
            }
            Cow::Borrowed(_) => None,
        }
    });
    (texts.collect(), count)
}
