//! Rows that an import leaves out. They go into a file of their own, for whoever corrects them.

use std::io::{BufWriter, Write as _};
use std::path::Path;

use dqlite_client::internal::platform;
use rusqlite::Statement;
use rusqlite::types::ValueRef;

use super::loaded::LoadedTable;
use super::options::{BadRows, TextOptions};
use super::rows::{Cell, Row};
use crate::cli::failure::{Failure, Result};
use crate::cli::progress::counted;
use crate::file::database::Database;
use crate::file::partial::{self, PartialDirectory};
use crate::file::reader::text;
use crate::file::schema::{REJECTED, quoted};
use crate::format::{formulas, hex};

/// The rows of each kind that a message names.
const NAMED_ROWS: usize = 5;

/// Collects the rows of a wrong length, and those with a value that does not fit its column.
pub(super) struct Misfits<'d> {
    width: usize,
    policy: BadRows,
    keeps_formulas: bool,
    /// Inserts the line, the reason and the text of a row, if the user wants them.
    insert: Option<Statement<'d>>,
    lengths: Examples,
    values: Examples,
    /// The lines of all these rows, in ascending order.
    pub(super) lines: Vec<i64>,
}

/// Counts some rows, and describes the first ones.
#[derive(Default)]
struct Examples {
    count: u64,
    named: Vec<String>,
}

impl Examples {
    fn add(&mut self, description: String) {
        self.count += 1;
        match self.named.len() {
            ..NAMED_ROWS => self.named.push(description),
            NAMED_ROWS => self.named.push("...".to_owned()),
            _ => {}
        }
    }
}

impl<'d> Misfits<'d> {
    pub(super) fn new(database: &'d Database, width: usize, options: &TextOptions) -> Result<Self> {
        let mut insert = None;
        if options.rejects.is_some() {
            let columns = "line INTEGER PRIMARY KEY, reason, row";
            database.execute(&format!("CREATE TABLE {REJECTED} ({columns})"))?;
            insert = Some(database.prepare(&format!("INSERT INTO {REJECTED} VALUES (?, ?, ?)"))?);
        }
        Ok(Self {
            width,
            policy: options.on_bad_row,
            keeps_formulas: options.keep_formulas,
            insert,
            lengths: Examples::default(),
            values: Examples::default(),
            lines: Vec::new(),
        })
    }

    pub(super) fn add_length(&mut self, row: Row<'_>) -> Result<()> {
        let (line, length) = (row.line, row.cells.len());
        self.lengths.add(format!("line {line} has {length}"));
        self.record(row, &format!("{length} values instead of {}", self.width))
    }

    /// `reason` begins with the column.
    pub(super) fn add_value(&mut self, row: Row<'_>, reason: &str) -> Result<()> {
        self.values.add(format!("line {}, {reason}", row.line));
        self.record(row, reason)
    }

    fn record(&mut self, row: Row<'_>, reason: &str) -> Result<()> {
        self.lines.push(row.line);
        let Some(insert) = &mut self.insert else {
            return Ok(());
        };

        let field = |cell: &Cell<'_>| match (cell, cell.written()) {
            (Cell::Escaped(_), text) | (_, text @ None) => value(text),
            (_, Some(text)) => escaped(text, self.keeps_formulas),
        };
        let fields: Vec<String> = row.cells.iter().map(field).collect();
        insert.execute((row.line, reason, &fields.join(",")))?;
        Ok(())
    }

    /// Fails if there are such rows, unless they may be left out. Then it returns the messages.
    pub(super) fn judge(&self) -> Result<Vec<String>> {
        let skips = self.policy == BadRows::Skip;
        let mut notes = Vec::new();

        let (count, width) = (self.lengths.count, self.width);
        if count > 0 {
            let named = self.lengths.named.join(", ");
            let text = match count {
                1 => format!("1 row does not have {width} values ({named})"),
                _ => format!("{count} rows do not have {width} values ({named})"),
            };
            if !skips {
                return Err(Failure::damaged(format!(
                    "{text}. Nothing was imported. --on-bad-row skip leaves them out, and pad \
                     fills short rows"
                )));
            }
            notes.push(format!("{text}; left out"));
        }

        if self.values.count > 0 {
            let rows = counted(self.values.count, "row");
            let named = self.values.named.join("\n  ");
            if !skips {
                return Err(Failure::damaged(format!(
                    "a value does not fit its column in {rows}:\n  {named}\nNothing was imported. \
                     Correct the file, or leave such rows out with --on-bad-row skip"
                )));
            }
            notes.push(format!(
                "left out {rows} with a value that does not fit:\n  {named}"
            ));
        }
        Ok(notes)
    }
}

/// Refuses a file that exists.
pub(crate) fn check(path: &Path) -> Result<()> {
    if path.exists() {
        let text = format!("{} exists already: name another --rejects", path.display());
        return Err(Failure::unsafe_without_force(text));
    }
    Ok(())
}

/// Writes the rows that do not fit, and those that the table refused with these reasons.
pub(crate) fn write(
    path: &Path,
    source: &Database,
    loaded: &LoadedTable,
    refused: &[(i64, String)],
) -> Result<()> {
    let directory = PartialDirectory::beside(path)?;
    let unfinished = directory.path().join("rejects");
    let mut out = BufWriter::new(platform::create_private_file(&unfinished)?);
    let names = loaded
        .names
        .iter()
        .map(|name| escaped(name, loaded.keeps_formulas));
    let names: Vec<String> = names.collect();
    write!(out, "line,reason,{}\r\n", names.join(","))?;
    if loaded.skipped > 0 {
        let mut query = source.prepare(&format!("SELECT line, reason, row FROM {REJECTED}"))?;
        let mut rows = query.raw_query();
        while let Some(row) = rows.next()? {
            let (line, reason) = (plain(row.get_ref(0)?), plain(row.get_ref(1)?));
            write!(out, "{line},{reason},{}\r\n", text(row.get_ref(2)?))?;
        }
    }
    for (line, reason) in refused {
        let Some(appended) = &loaded.appended else {
            break;
        };
        let staging = quoted(&appended.staging);
        let mut query = source.prepare(&format!("SELECT * FROM {staging} WHERE line = ?"))?;
        let mut values = vec![String::new(); loaded.names.len()];
        query.query_row([line], |row| {
            for (column, at) in (1..).zip(&loaded.stored) {
                values[*at] = match row.get_ref(column)? {
                    stored @ ValueRef::Text(_) => escaped(&text(stored), loaded.keeps_formulas),
                    stored => plain(stored),
                };
            }
            Ok(())
        })?;
        write!(
            out,
            "{line},{},{}\r\n",
            value(Some(reason)),
            values.join(",")
        )?;
    }
    out.flush()?;
    check(path)?;
    Ok(partial::publish(&unfinished, path)?)
}

fn plain(stored: ValueRef<'_>) -> String {
    match stored {
        ValueRef::Null => value(None),
        ValueRef::Integer(number) => number.to_string(),
        ValueRef::Real(number) => number.to_string(),
        ValueRef::Text(_) => value(Some(&text(stored))),
        ValueRef::Blob(bytes) => value(Some(&hex(bytes))),
    }
}

/// A text with the apostrophe that the next import removes, so that no spreadsheet runs it.
fn escaped(text: &str, keeps_formulas: bool) -> String {
    if keeps_formulas || !formulas::needs_escape(text) {
        return value(Some(text));
    }
    value(Some(&format!("'{text}")))
}

/// A value as `dqlite import` reads it again: an empty text has quotes, and NULL is empty.
fn value(text: Option<&str>) -> String {
    let Some(text) = text else {
        return String::new();
    };
    let is_plain = !text.is_empty() && !text.contains([',', '"', '\r', '\n']);
    if is_plain && text.trim() == text {
        return text.to_owned();
    }
    format!("\"{}\"", text.replace('"', "\"\""))
}
