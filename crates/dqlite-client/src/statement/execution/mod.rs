//! The execution of one statement: its requests, its possible effect and its result. No I/O.

mod plan;
mod running;

use dqlite_proto::{Outcome, Retry};

use crate::error::{Error, ErrorKind, Result};
use crate::types::row::Row;

pub(crate) use plan::{Plan, is_upsert};
pub(crate) use running::{Chunk, RunningStatement, StreamingStatement};

/// The result of a statement.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ExecResult {
    /// The row id of the last inserted row; `None` if the statement inserted no row.
    ///
    /// After `ON CONFLICT .. DO UPDATE` it is `None`, too, if the server cannot tell an insertion
    /// from an update. Use `RETURNING` in such statements.
    pub last_insert_id: Option<i64>,
    /// The number of inserted, changed or deleted rows; 0 for other statements.
    pub rows_affected: u64,
}

/// The result of a statement and its rows.
#[derive(Debug, Default)]
pub(crate) struct StatementResult {
    pub(crate) done: ExecResult,
    /// The last row id of the connection, whichever statement set it.
    pub(crate) last_row_id: Option<i64>,
    pub(crate) rows: Vec<Row>,
}

impl StatementResult {
    /// The first row.
    pub(crate) fn first_row(self) -> Option<Row> {
        self.rows.into_iter().next()
    }

    /// The first row, or an error of kind `NoRows`.
    pub(crate) fn only_row(self) -> Result<Row> {
        self.first_row().ok_or_else(|| {
            let text = "the statement returned no row";
            Error::new(ErrorKind::NoRows, text).with_outcome(Outcome::Refused, Retry::No)
        })
    }
}

#[cfg(test)]
mod tests;
