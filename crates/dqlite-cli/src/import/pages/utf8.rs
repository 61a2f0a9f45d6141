//! Converts a database from UTF-16, which SQLite cannot do by itself.
//!
//! The shadow tables of virtual tables are copied like all others. So a full-text index stays as it
//! is, also one without content.

use std::path::Path;

use dqlite_store::PAGE_BYTES;
use rusqlite::params_from_iter;

use super::contents::{listed, stored_tables};
use crate::cli::failure::Result;
use crate::file::database::Database;
use crate::file::reader::Reader as _;
use crate::file::schema::{Table, quoted};

/// Writes the content of `source` to a new file in UTF-8.
pub(super) fn convert(mut source: &Database, path: &Path) -> Result<()> {
    let new = Database::create(path)?;
    let auto_vacuum = source.integer("PRAGMA auto_vacuum")?;
    new.execute(&format!(
        "PRAGMA page_size = {PAGE_BYTES}; PRAGMA auto_vacuum = {auto_vacuum}; \
         PRAGMA journal_mode = OFF; PRAGMA synchronous = OFF; PRAGMA foreign_keys = OFF"
    ))?;
    // A virtual table may need its content table, and creates most of its shadow tables.
    for kind in ["table", "virtual", "shadow"] {
        let names = listed(&format!("type = '{kind}'"));
        create(
            source,
            &new,
            &format!("type = 'table' AND name IN ({names})"),
        )?;
    }
    new.execute("BEGIN")?;
    for table in stored_tables(source)? {
        if table.name == "sqlite_stat1" {
            // This creates the table, and nothing else can.
            new.execute("ANALYZE sqlite_schema")?;
        }
        if (&new).texts(&listed("true"))?.contains(&table.name) {
            copy_rows(source, &new, &table)?;
        }
    }
    for kind in ["index", "view", "trigger"] {
        create(source, &new, &format!("type = '{kind}'"))?;
    }
    for pragma in ["user_version", "application_id"] {
        let value = source.integer(&format!("PRAGMA {pragma}"))?;
        new.execute(&format!("PRAGMA {pragma} = {value}"))?;
    }
    Ok(new.execute("COMMIT")?)
}

/// Creates the objects of `source` that meet a condition on `sqlite_schema`, and are missing.
fn create(mut source: &Database, mut new: &Database, condition: &str) -> Result<()> {
    let select = |condition| format!("SELECT name, sql FROM sqlite_schema WHERE {condition}");
    let present = new.texts(&select(condition.to_owned()))?;
    let wanted = format!("{condition} AND name NOT GLOB 'sqlite_*' ORDER BY rowid");
    for [name, sql] in source.text_rows(&select(wanted))? {
        if !present.contains(&name) {
            new.execute(&sql)?;
        }
    }
    Ok(())
}

fn copy_rows(mut source: &Database, new: &Database, table: &Table) -> Result<()> {
    let (name, columns) = (quoted(&table.name), table.columns.join(", "));
    new.execute(&format!("DELETE FROM {name}"))?;
    let places = vec!["?"; table.columns.len()].join(", ");
    let mut insert = new.prepare(&format!("INSERT INTO {name} ({columns}) VALUES ({places})"))?;
    source.each_row(&table.select(0), &mut |row| {
        insert.execute(params_from_iter(row))?;
        Ok(())
    })?;
    Ok(())
}
