//! Ties the position of an import to its tables.
//!
//! A name does not identify a table, because the user may drop it and create another. So an import
//! marks each table that has its rows with a trigger that never fires. SQLite drops the trigger
//! with the table.
//!
//! A virtual table or a view cannot have such a trigger, so its mark is a trigger on
//! `_dqlite_marks`. An object that is created later has a higher row id in `sqlite_schema` than
//! that trigger. `VACUUM` keeps this order for all objects without pages.

use dqlite_client::blocking::Transaction;

use super::tables::exists;
use crate::cli::failure::Result;
use crate::file::schema::{MARK_PREFIX, MARKS_TABLE, STATE_TABLE, quoted};

/// What has the name of a table of an import.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Holder {
    Nothing,
    /// The table that the import has marked.
    Marked,
    /// Another table than the import has marked.
    Other,
    /// A table, and the import has marked none. Released versions set no marks, and the tables of
    /// SQLite get none.
    Unmarked,
}

/// Records the tables of a position, before any of them has its rows.
pub(super) fn record(transaction: &mut Transaction<'_>, id: &str, tables: &[String]) -> Result<()> {
    let create = format!(
        "CREATE TABLE IF NOT EXISTS {MARKS_TABLE} \
         (number INTEGER PRIMARY KEY, source TEXT, name TEXT, is_marked INTEGER)"
    );
    transaction.execute(&create, ())?;

    let insert = format!("INSERT INTO {MARKS_TABLE} VALUES (NULL, ?, ?, 0)");
    for table in tables {
        transaction.execute(&insert, (id, table.as_str()))?;
    }
    Ok(())
}

/// The recorded tables of a position; none if a released version has stored it.
pub(super) fn tables(transaction: &mut Transaction<'_>, id: &str) -> Result<Vec<String>> {
    if !exists(transaction, MARKS_TABLE)? {
        return Ok(Vec::new());
    }
    let sql = format!("SELECT name FROM {MARKS_TABLE} WHERE source = ?");
    let names: Vec<(String,)> = transaction.query_as(&sql, (id,))?;
    Ok(names.into_iter().map(|(name,)| name).collect())
}

/// Marks the tables of a position, in the transaction that creates them or adds the rows.
pub(super) fn set(transaction: &mut Transaction<'_>, id: &str, tables: &[String]) -> Result<()> {
    if self::tables(transaction, id)?.is_empty() {
        record(transaction, id, tables)?;
    }

    // SQLite allows no trigger on its own tables, such as `sqlite_sequence`.
    let sql = format!(
        "UPDATE {MARKS_TABLE} SET is_marked = 1 \
         WHERE source = ? AND lower(name) NOT GLOB 'sqlite_*'"
    );
    transaction.execute(&sql, (id,))?;

    let sql = format!(
        "SELECT m.number, t.name, t.rootpage FROM {MARKS_TABLE} m, sqlite_schema t \
         WHERE m.source = ? AND m.is_marked \
         AND t.type IN ('table', 'view') AND t.name = m.name COLLATE NOCASE"
    );
    let found: Vec<(i64, String, i64)> = transaction.query_as(&sql, (id,))?;
    for (number, name, root_page) in found {
        let host = quoted(if root_page == 0 { MARKS_TABLE } else { &name });
        let create = format!(
            "CREATE TRIGGER {MARK_PREFIX}{number} AFTER UPDATE OF _dqlite_no_column ON {host} \
             BEGIN SELECT 1; END"
        );
        drop_mark(transaction, number)?;
        transaction.execute(&create, ())?;
    }

    Ok(())
}

/// Finds out whether the table with this name is the one that a position has marked.
pub(super) fn holder(transaction: &mut Transaction<'_>, id: &str, table: &str) -> Result<Holder> {
    if !exists(transaction, table)? {
        return Ok(Holder::Nothing);
    }
    if !exists(transaction, MARKS_TABLE)? {
        return Ok(Holder::Unmarked);
    }

    let sql = format!(
        "SELECT EXISTS (SELECT * FROM sqlite_schema t, sqlite_schema g \
           WHERE t.type IN ('table', 'view') AND t.name = m.name COLLATE NOCASE \
           AND g.type = 'trigger' AND g.name = '{MARK_PREFIX}' || m.number \
           AND CASE WHEN t.rootpage = 0 THEN g.tbl_name = '{MARKS_TABLE}' AND t.rowid < g.rowid \
                    ELSE g.tbl_name = t.name COLLATE NOCASE END) \
         FROM {MARKS_TABLE} m WHERE m.source = ? AND m.name = ? COLLATE NOCASE AND m.is_marked"
    );
    Ok(
        match transaction.query_opt_as::<(i64,)>(&sql, (id, table))? {
            None => Holder::Unmarked,
            Some((0,)) => Holder::Other,
            Some(_) => Holder::Marked,
        },
    )
}

/// Removes the marks whose position is gone. A user or a released version may have removed it, too.
pub(super) fn remove_unused(transaction: &mut Transaction<'_>) -> Result<()> {
    if !exists(transaction, MARKS_TABLE)? {
        return Ok(());
    }

    let unused =
        format!("FROM {MARKS_TABLE} WHERE source NOT IN (SELECT source FROM {STATE_TABLE})");
    let numbers: Vec<(i64,)> = transaction.query_as(&format!("SELECT number {unused}"), ())?;
    for (number,) in numbers {
        drop_mark(transaction, number)?;
    }
    transaction.execute(&format!("DELETE {unused}"), ())?;

    let left: i64 = transaction.query_scalar(&format!("SELECT count(*) FROM {MARKS_TABLE}"), ())?;
    if left == 0 {
        transaction.execute(&format!("DROP TABLE {MARKS_TABLE}"), ())?;
    }
    Ok(())
}

fn drop_mark(transaction: &mut Transaction<'_>, number: i64) -> Result<()> {
    transaction.execute(&format!("DROP TRIGGER IF EXISTS {MARK_PREFIX}{number}"), ())?;
    Ok(())
}
