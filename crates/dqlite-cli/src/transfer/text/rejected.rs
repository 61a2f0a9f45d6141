//! Rows that an import leaves out. They go into a file of their own, for whoever corrects them.

use std::fs::{self, File};
use std::io::{BufWriter, Write as _};
use std::path::Path;

use rusqlite::Statement;
use rusqlite::types::ValueRef;

use super::records::Field;
use super::table::LoadedTable;
use crate::transfer::database::Database;
use crate::transfer::failure::{Failure, Result};
use crate::transfer::partial::PartialDirectory;
use crate::transfer::reader::text;
use crate::transfer::schema::{REJECTED, quoted};

/// Creates the table for rows of a wrong length, and the statement that inserts the line, the
/// reason and the text of a row.
pub(super) fn create(database: &Database) -> Result<Statement<'_>> {
    database.execute(&format!(
        "CREATE TABLE {REJECTED} (line INTEGER PRIMARY KEY, reason, row)"
    ))?;
    Ok(database.prepare(&format!("INSERT INTO {REJECTED} VALUES (?, ?, ?)"))?)
}

/// The values of a row, separated by commas.
pub(super) fn row(fields: &[Field]) -> String {
    let value = |field: &Field| value((!field.is_null()).then_some(field.text.as_str()));
    fields.iter().map(value).collect::<Vec<_>>().join(",")
}

/// Refuses a file that exists.
pub(in crate::transfer) fn check(path: &Path) -> Result<()> {
    if path.exists() {
        let text = format!("{} exists already: name another --rejects", path.display());
        return Err(Failure::unsafe_without_force(text));
    }
    Ok(())
}

/// Writes the rows of a wrong length, and those that the table refused with these reasons.
pub(in crate::transfer) fn write(
    path: &Path,
    source: &Database,
    loaded: &LoadedTable,
    refused: &[(i64, String)],
) -> Result<()> {
    let directory = PartialDirectory::beside(path)?;
    let unfinished = directory.path().join("rejects");
    let mut out = BufWriter::new(File::create(&unfinished)?);
    let names = loaded.names.iter().map(|name| value(Some(name)));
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
        let columns = 1..query.column_count();
        let values: Vec<String> = query.query_row([line], |row| {
            columns.map(|at| row.get_ref(at).map(plain)).collect()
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
    Ok(fs::rename(&unfinished, path)?)
}

fn plain(stored: ValueRef<'_>) -> String {
    match stored {
        ValueRef::Null => value(None),
        ValueRef::Integer(number) => number.to_string(),
        ValueRef::Real(number) => number.to_string(),
        ValueRef::Text(_) | ValueRef::Blob(_) => value(Some(&text(stored))),
    }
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
