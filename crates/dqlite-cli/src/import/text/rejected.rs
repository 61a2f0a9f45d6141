//! Rows that an import leaves out. They go into a file of their own, for whoever corrects them.

use std::io::{BufWriter, Write as _};
use std::path::Path;

use dqlite_client::internal::platform;
use rusqlite::Statement;
use rusqlite::types::ValueRef;

use super::loaded::LoadedTable;
use super::options::{BadRows, TextOptions};
use super::rows::Row;
use crate::cli::failure::{Failure, Result};
use crate::file::database::Database;
use crate::file::partial::{self, PartialDirectory};
use crate::file::reader::text;
use crate::file::schema::{REJECTED, quoted};
use crate::format::{formulas, hex};

/// The rows of a wrong length that a message names.
const NAMED_ROWS: usize = 5;

/// Collects the rows of a wrong length.
pub(super) struct Misfits<'d> {
    width: usize,
    policy: BadRows,
    /// Inserts the line, the reason and the text of a row, if the user wants them.
    insert: Option<Statement<'d>>,
    named: Vec<String>,
    pub(super) count: u64,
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
            insert,
            named: Vec::new(),
            count: 0,
        })
    }

    pub(super) fn add(&mut self, row: Row<'_>) -> Result<()> {
        let (line, length) = (row.line, row.cells.len());
        self.count += 1;
        match self.named.len() {
            ..NAMED_ROWS => self.named.push(format!("line {line} has {length}")),
            NAMED_ROWS => self.named.push("...".to_owned()),
            _ => {}
        }
        if let Some(insert) = &mut self.insert {
            let reason = format!("{length} values instead of {}", self.width);
            let values: Vec<String> = row.cells.iter().map(|cell| value(cell.written())).collect();
            insert.execute((line, &reason, &values.join(",")))?;
        }
        Ok(())
    }

    /// Fails if there are such rows, unless they may be left out. Then it returns the message.
    pub(super) fn judge(&self) -> Result<Option<String>> {
        let (count, width, named) = (self.count, self.width, self.named.join(", "));
        let text = match count {
            1 => format!("1 row does not have {width} values ({named})"),
            _ => format!("{count} rows do not have {width} values ({named})"),
        };
        match self.policy {
            _ if count == 0 => Ok(None),
            BadRows::Skip => Ok(Some(format!("{text}; left out"))),
            BadRows::Stop | BadRows::Pad => Err(Failure::damaged(format!(
                "{text}. Nothing was imported. --on-bad-row skip leaves them out, and pad fills \
                 short rows"
            ))),
        }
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

/// Writes the rows of a wrong length, and those that the table refused with these reasons.
pub(crate) fn write(
    path: &Path,
    source: &Database,
    loaded: &LoadedTable,
    refused: &[(i64, String)],
) -> Result<()> {
    let directory = PartialDirectory::beside(path)?;
    let unfinished = directory.path().join("rejects");
    let mut out = BufWriter::new(platform::create_private_file(&unfinished)?);
    let names = loaded.names.iter().map(|name| escaped(name, loaded));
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
                    stored @ ValueRef::Text(_) => escaped(&text(stored), loaded),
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
fn escaped(text: &str, loaded: &LoadedTable) -> String {
    if loaded.keeps_formulas || !formulas::needs_escape(text) {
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
