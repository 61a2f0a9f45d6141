//! Ties the position of an import to its tables.
//!
//! A name does not identify a table, because the user may drop it and create another. So an import
//! marks each table that has its rows with a trigger that never fires. SQLite drops the trigger
//! with the table.
//!
//! A virtual table or a view cannot have such a trigger, so its mark is a trigger on
//! `_dqlite_marks`. An object that is created later has a higher row id in `sqlite_schema` than
//! that trigger. An import also creates a trigger just before each of its virtual tables. An older
//! table that is renamed has a lower row id than that trigger. `VACUUM` keeps this order for all
//! objects without pages.

use std::collections::HashMap;

use dqlite_client::blocking::Transaction;

use super::tables::exists;
use crate::cli::failure::Result;
use crate::file::schema::{MARK_PREFIX, MARKS_TABLE, STATE_TABLE, quoted};

/// What has the name of a table of an import.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Holder {
    Nothing,
    /// Nothing, and the import has not created the table yet.
    NothingYet,
    /// The table that the import has marked.
    Marked,
    /// Another table than the import has marked.
    Other,
    /// A table, and the import has marked none. The tables of SQLite get no mark.
    Unmarked,
}

/// The tables of one position, and the schema of the database at one moment.
#[derive(Default)]
pub(super) struct Marks {
    recorded: Vec<Recorded>,
    /// The tables and views, by their names in lower case.
    tables: HashMap<String, Object>,
    triggers: HashMap<String, Object>,
}

/// A row of `_dqlite_marks`.
struct Recorded {
    number: i64,
    name: String,
    is_marked: bool,
}

/// A row of `sqlite_schema`.
struct Object {
    row_id: i64,
    /// The table of a trigger.
    host: String,
    has_pages: bool,
}

impl Marks {
    pub(super) fn read(transaction: &mut Transaction<'_>, id: &str) -> Result<Self> {
        let mut marks = Self::default();

        let sql = "SELECT rowid, type, name, tbl_name, rootpage FROM sqlite_schema \
                   WHERE type <> 'index'";
        let objects: Vec<(i64, String, String, String, i64)> = transaction.query_as(sql, ())?;
        for (row_id, kind, name, host, root_page) in objects {
            let object = Object {
                row_id,
                host,
                has_pages: root_page != 0,
            };
            if kind == "trigger" {
                marks.triggers.insert(name, object);
            } else {
                marks.tables.insert(name.to_ascii_lowercase(), object);
            }
        }

        if marks.tables.contains_key(MARKS_TABLE) {
            let sql = format!("SELECT number, name, is_marked FROM {MARKS_TABLE} WHERE source = ?");
            let rows: Vec<(i64, String, i64)> = transaction.query_as(&sql, (id,))?;
            for (number, name, is_marked) in rows {
                marks.recorded.push(Recorded {
                    number,
                    name,
                    is_marked: is_marked != 0,
                });
            }
        }
        Ok(marks)
    }

    /// The tables of the position.
    pub(super) fn tables(&self) -> Vec<&str> {
        self.recorded.iter().map(|it| it.name.as_str()).collect()
    }

    /// A table that the position has marked, and that was dropped, renamed or replaced since.
    pub(super) fn lost_table(&self) -> Option<&str> {
        let is_lost = |it: &&Recorded| it.is_marked && self.holder_of(it) != Holder::Marked;
        let lost = self.recorded.iter().find(is_lost)?;
        Some(&lost.name)
    }

    /// Finds out whether the table with this name is the one that the position has marked.
    pub(super) fn holder(&self, table: &str) -> Holder {
        let mut recorded = self.recorded.iter();
        match recorded.find(|it| it.name.eq_ignore_ascii_case(table)) {
            Some(recorded) => self.holder_of(recorded),
            None if self.tables.contains_key(&table.to_ascii_lowercase()) => Holder::Unmarked,
            None => Holder::Nothing,
        }
    }

    fn holder_of(&self, recorded: &Recorded) -> Holder {
        let table = self.tables.get(&recorded.name.to_ascii_lowercase());
        let table = match (table, recorded.is_marked) {
            (Some(table), true) => table,
            (Some(_), false) => return Holder::Unmarked,
            (None, true) => return Holder::Nothing,
            (None, false) => return Holder::NothingYet,
        };
        let Some(mark) = self.triggers.get(&mark_name(recorded.number)) else {
            return Holder::Other;
        };

        let is_marked = if table.has_pages {
            mark.host.eq_ignore_ascii_case(&recorded.name)
        } else {
            let before = self.triggers.get(&lower_mark_name(recorded.number));
            let is_older = before.is_some_and(|before| table.row_id < before.row_id);
            mark.host == MARKS_TABLE && table.row_id < mark.row_id && !is_older
        };
        if is_marked {
            Holder::Marked
        } else {
            Holder::Other
        }
    }
}

/// Records the tables of a position before any of them has its rows.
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

/// Sets the mark that comes before the creation of a virtual table.
pub(super) fn set_lower(transaction: &mut Transaction<'_>, id: &str, table: &str) -> Result<()> {
    match number_of(transaction, id, table)? {
        Some(number) => create_trigger(transaction, &lower_mark_name(number), MARKS_TABLE),
        None => Ok(()),
    }
}

/// Marks a table, in the transaction that creates it or adds the rows to it.
pub(super) fn set(transaction: &mut Transaction<'_>, id: &str, table: &str) -> Result<()> {
    // SQLite allows no trigger on its own tables, such as `sqlite_sequence`.
    if table.to_ascii_lowercase().starts_with("sqlite_") {
        return Ok(());
    }
    // A staging table is not recorded.
    let Some(number) = number_of(transaction, id, table)? else {
        return Ok(());
    };

    let sql = "SELECT count(*) FROM sqlite_schema \
               WHERE type = 'table' AND name = ? COLLATE NOCASE AND rootpage <> 0";
    let has_pages = transaction.query_scalar::<i64>(sql, (table,))? > 0;
    let host = if has_pages { table } else { MARKS_TABLE };
    create_trigger(transaction, &mark_name(number), host)?;

    let sql = format!("UPDATE {MARKS_TABLE} SET is_marked = 1 WHERE number = ?");
    transaction.execute(&sql, (number,))?;
    Ok(())
}

/// Removes the marks whose position is gone. A user may have removed it, too.
pub(super) fn remove_unused(transaction: &mut Transaction<'_>) -> Result<()> {
    if !exists(transaction, MARKS_TABLE)? {
        return Ok(());
    }

    let unused =
        format!("FROM {MARKS_TABLE} WHERE source NOT IN (SELECT source FROM {STATE_TABLE})");
    let numbers: Vec<(i64,)> = transaction.query_as(&format!("SELECT number {unused}"), ())?;
    for (number,) in numbers {
        drop_trigger(transaction, &mark_name(number))?;
        drop_trigger(transaction, &lower_mark_name(number))?;
    }
    transaction.execute(&format!("DELETE {unused}"), ())?;

    let left: i64 = transaction.query_scalar(&format!("SELECT count(*) FROM {MARKS_TABLE}"), ())?;
    if left == 0 {
        transaction.execute(&format!("DROP TABLE {MARKS_TABLE}"), ())?;
    }
    Ok(())
}

fn number_of(transaction: &mut Transaction<'_>, id: &str, table: &str) -> Result<Option<i64>> {
    let sql =
        format!("SELECT number FROM {MARKS_TABLE} WHERE source = ? AND name = ? COLLATE NOCASE");
    let found = transaction.query_opt_as::<(i64,)>(&sql, (id, table))?;
    Ok(found.map(|(number,)| number))
}

fn mark_name(number: i64) -> String {
    format!("{MARK_PREFIX}{number}")
}

fn lower_mark_name(number: i64) -> String {
    format!("{MARK_PREFIX}{number}_lower")
}

fn create_trigger(transaction: &mut Transaction<'_>, name: &str, host: &str) -> Result<()> {
    drop_trigger(transaction, name)?;

    let create = format!(
        "CREATE TRIGGER {name} AFTER UPDATE OF _dqlite_no_column ON {} BEGIN SELECT 1; END",
        quoted(host)
    );
    transaction.execute(&create, ())?;
    Ok(())
}

fn drop_trigger(transaction: &mut Transaction<'_>, name: &str) -> Result<()> {
    transaction.execute(&format!("DROP TRIGGER IF EXISTS {name}"), ())?;
    Ok(())
}
