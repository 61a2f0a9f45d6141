//! Reads which rowid SQLite gives to the next row of a table, and moves it.

use std::sync::Arc;

use dqlite_store::rusqlite::{Connection, OptionalExtension as _, Result, Statement};

use super::insert::Shape;

const SET_SEQUENCE: &str = "UPDATE main.sqlite_sequence SET seq = ?2 WHERE name = ?1";
const ADD_SEQUENCE: &str = "INSERT INTO main.sqlite_sequence VALUES (?1, ?2)";

/// A table into which a statement inserts.
pub(in crate::session) struct Numbering<'a> {
    pub(in crate::session) table: Arc<str>,
    pub(in crate::session) has_autoincrement: bool,
    largest_ids: Statement<'a>,
}

impl<'a> Numbering<'a> {
    pub(super) fn new(sqlite: &'a Connection, shape: &Shape) -> Result<Self> {
        Ok(Self {
            table: shape.name.as_str().into(),
            has_autoincrement: shape.has_autoincrement,
            largest_ids: sqlite.prepare(&shape.largest_ids())?,
        })
    }

    /// SQLite would give the next row the id after this one, in the state that it shows.
    pub(in crate::session) fn largest_id(&mut self) -> Result<i64> {
        // The largest rowid, and the largest one that AUTOINCREMENT remembers.
        let (largest, sequence): (Option<i64>, Option<i64>) = self
            .largest_ids
            .query_row([], |row| Ok((row.get(0)?, row.get(1)?)))?;

        // Without AUTOINCREMENT, the row after the id -5 gets the id -4.
        let largest = largest.unwrap_or(0);
        if self.has_autoincrement {
            return Ok(largest.max(sequence.unwrap_or(0)));
        }
        Ok(largest)
    }

    /// Makes SQLite give this id to the next row. The table has AUTOINCREMENT.
    pub(in crate::session) fn raise(&self, sqlite: &Connection, next_id: i64) -> Result<()> {
        assert!(self.has_autoincrement, "the table has a sequence");

        // With the client's `PRAGMA count_changes`, a write returns a row.
        let values = (&*self.table, next_id - 1);
        let write = |sql| sqlite.query_row(sql, values, |_| Ok(())).optional();

        write(SET_SEQUENCE)?;
        if sqlite.changes() == 0 {
            write(ADD_SEQUENCE)?;
        }
        Ok(())
    }
}
