//! Reads which rowid SQLite gives to the next row of a table, and moves it.

use std::sync::Arc;

use dqlite_store::rusqlite::types::Value;
use dqlite_store::rusqlite::{Connection, OptionalExtension as _, Params, Result, Statement};

use super::insert::Shape;

const SET_SEQUENCE: &str = "UPDATE main.sqlite_sequence SET seq = ?2 WHERE name = ?1";
const DELETE_SEQUENCE: &str = "DELETE FROM main.sqlite_sequence WHERE name = ?1";
/// Writes a row `?4` times. With a rowid, each copy replaces the one before.
const REPEAT_SEQUENCE: &str = "REPLACE INTO main.sqlite_sequence (rowid, name, seq) \
    WITH RECURSIVE endless AS (SELECT 1 UNION ALL SELECT 1 FROM endless) \
    SELECT ?1, ?2, ?3 FROM endless LIMIT ?4";

/// A table into which a statement inserts.
pub(in crate::session) struct Numbering<'a> {
    pub(in crate::session) table: Arc<str>,
    pub(in crate::session) has_autoincrement: bool,
    largest_ids: Statement<'a>,
}

/// What `sqlite_sequence` had for a table before the node raised it.
pub(in crate::session) struct RaisedSequence {
    table: Arc<str>,
    /// `None` if the table had no row there.
    before: Option<i64>,
}

impl<'a> Numbering<'a> {
    pub(super) fn new(sqlite: &'a Connection, shape: &Shape) -> Result<Self> {
        Ok(Self {
            table: shape.name.as_str().into(),
            has_autoincrement: shape.has_autoincrement,
            largest_ids: sqlite.prepare(&shape.largest_ids())?,
        })
    }

    /// SQLite would give the next row the id behind this one, in the state that it shows.
    pub(in crate::session) fn largest_id(&mut self) -> Result<i64> {
        let (largest, sequence) = self.read()?;

        // Without AUTOINCREMENT, the row behind the id -5 gets the id -4.
        let largest = largest.unwrap_or(0);
        if self.has_autoincrement {
            return Ok(largest.max(sequence.unwrap_or(0)));
        }
        Ok(largest)
    }

    /// Makes SQLite give this id to the next row. The table has AUTOINCREMENT.
    pub(in crate::session) fn raise(
        &mut self,
        sqlite: &Connection,
        next_id: i64,
    ) -> Result<RaisedSequence> {
        assert!(self.has_autoincrement, "the table has a sequence");

        let (_, before) = self.read()?;
        let values = (&*self.table, next_id - 1);
        if write(sqlite, SET_SEQUENCE, values)? == 0 {
            let insert = "INSERT INTO main.sqlite_sequence VALUES (?1, ?2)";
            write(sqlite, insert, values)?;
        }

        let table = Arc::clone(&self.table);
        Ok(RaisedSequence { table, before })
    }

    /// The largest rowid, and the largest one that AUTOINCREMENT remembers.
    fn read(&mut self) -> Result<(Option<i64>, Option<i64>)> {
        self.largest_ids
            .query_row([], |row| Ok((row.get(0)?, row.get(1)?)))
    }
}

impl RaisedSequence {
    /// Call this only after a failed statement, for which SQLite writes no sequence.
    pub(in crate::session) fn lower(&self, sqlite: &Connection) -> Result<()> {
        let table = &*self.table;
        match self.before {
            Some(before) => write(sqlite, SET_SEQUENCE, (table, before))?,
            None => write(sqlite, DELETE_SEQUENCE, [table])?,
        };
        Ok(())
    }

    /// Sets SQLite's own result of `changes()`, and leaves the sequence as it is. SQLite has no
    /// call for that, so this changes a row `count` times.
    pub(in crate::session) fn set_changes(&self, sqlite: &Connection, count: u64) -> Result<()> {
        if sqlite.changes() == count {
            return Ok(());
        }

        let table = &*self.table;
        let find = "SELECT rowid, seq FROM main.sqlite_sequence WHERE name = ?1";
        let found = sqlite.query_row(find, [table], |row| Ok((row.get(0)?, row.get(1)?)));
        let (rowid, sequence): (Option<i64>, Option<Value>) = found.optional()?.unwrap_or_default();

        let values = (rowid, table, sequence, count.cast_signed());
        write(sqlite, REPEAT_SEQUENCE, values)?;
        if rowid.is_none() {
            write(sqlite, DELETE_SEQUENCE, [table])?;
        }
        debug_assert_eq!(sqlite.changes(), count, "each copy counts once");
        Ok(())
    }
}

/// Returns the number of changed rows.
fn write(sqlite: &Connection, sql: &str, params: impl Params) -> Result<u64> {
    // With the client's `PRAGMA count_changes`, a write returns a row.
    sqlite.query_row(sql, params, |_| Ok(())).optional()?;
    Ok(sqlite.changes())
}
