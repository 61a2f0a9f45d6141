//! Counts and compares the rows that files store, without the modules of virtual tables.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::mem::discriminant;

use rusqlite::types::ValueRef;

use crate::cli::failure::{Failure, Result};
use crate::file::database::Database;
use crate::file::reader::Reader as _;
use crate::file::schema::{self, Content, Schema, Table, quoted};

/// The first of these shadow tables has a row for each row of its virtual table.
const ROWS_OF_VIRTUAL_TABLES: [&str; 3] = ["docsize", "content", "rowid"];

/// The numbers of the users' tables and of their rows.
pub(super) fn count(mut file: &Database) -> Result<(u64, u64)> {
    let stored = file.texts(&listed("type IN ('table', 'shadow')"))?;
    let (mut tables, mut rows) = (0, 0);
    for [kind, name, _] in schema::objects(&mut file, None)? {
        if kind != "table" || schema::is_reserved(&name) {
            continue;
        }
        tables += 1;
        let shadows = ROWS_OF_VIRTUAL_TABLES.map(|end| format!("{name}_{end}"));
        let mut places = [&name].into_iter().chain(&shadows);
        if let Some(place) = places.find(|place| stored.contains(place)) {
            rows += file.integer(&format!("SELECT count(*) FROM {}", quoted(place)))?;
        }
    }
    Ok((tables, rows.unsigned_abs()))
}

/// The tables that store rows: those of users, of virtual tables, and lastly those of SQLite.
pub(super) fn stored_tables(mut file: &Database) -> Result<Vec<Table>> {
    let stored = listed("type IN ('table', 'shadow')");
    let sql = format!(
        "SELECT name, sql FROM sqlite_schema WHERE name IN ({stored}) AND type = 'table' \
         AND (name NOT GLOB 'sqlite_*' OR name IN ('sqlite_sequence', 'sqlite_stat1')) \
         ORDER BY name GLOB 'sqlite_*', rowid"
    );
    let found = file.text_rows(&sql)?.into_iter();
    let tables = found.map(|[name, sql]| schema::table(&mut file, &name, sql));
    tables.collect()
}

/// The query for the names of tables with a condition on `pragma_table_list`.
pub(super) fn listed(condition: &str) -> String {
    format!("SELECT name FROM pragma_table_list WHERE schema = 'main' AND {condition}")
}

/// Fails unless a converted file has the rows and row ids of its source.
pub(super) fn compare(source: &Database, converted: &Database) -> Result<()> {
    for table in stored_tables(source)? {
        // SQLite keeps this table after the last one with AUTOINCREMENT was dropped.
        let is_leftover = |sum| sum == 0 && table.name == "sqlite_sequence";
        let sum = fingerprint(source, &table)?;
        if !is_leftover(sum) && sum != fingerprint(converted, &table)? {
            let text = format!("the rows of the table {} would change", table.name);
            return Err(Failure::failed(text));
        }
    }
    Ok(())
}

/// Returns true if two databases have the same objects, rows and row ids. A copy of rows builds the
/// shadow tables again and has no statistics, so these do not count.
pub(super) fn have_same_rows(mut one: &Database, mut other: &Database) -> Result<bool> {
    let (mut ours, mut theirs) = (
        schema::objects(&mut one, None)?,
        schema::objects(&mut other, None)?,
    );
    ours.sort();
    theirs.sort();
    if ours != theirs {
        return Ok(false);
    }

    // Only its module can read a virtual table. Without the module, the shadow tables stand in.
    let tables = match Schema::read(&mut one, None) {
        Ok(schema) if schema.tables.iter().all(is_readable) => schema.tables,
        _ => stored_tables(one)?,
    };
    for table in tables
        .iter()
        .filter(|it| matches!(it.content, Content::Rows))
    {
        if fingerprint(one, table)? != fingerprint(other, table)? {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Returns false for a full-text index whose documents no query shows.
const fn is_readable(table: &Table) -> bool {
    matches!(table.content, Content::Rows | Content::None)
}

/// A sum over the rows. Their order does not count, because it depends on the encoding.
fn fingerprint(mut file: &Database, table: &Table) -> Result<u64> {
    let mut sum = 0_u64;
    file.each_row(&table.select(0), &mut |row| {
        let mut hasher = DefaultHasher::new();
        for value in row {
            discriminant(value).hash(&mut hasher);
            match value {
                ValueRef::Null => {}
                ValueRef::Integer(number) => number.hash(&mut hasher),
                ValueRef::Real(number) => number.to_bits().hash(&mut hasher),
                ValueRef::Text(bytes) | ValueRef::Blob(bytes) => bytes.hash(&mut hasher),
            }
        }
        sum = sum.wrapping_add(hasher.finish());
        Ok(())
    })?;
    Ok(sum)
}
