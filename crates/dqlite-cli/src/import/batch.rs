//! Rows of a transaction, encoded as the parameters of multi-row INSERT statements.

use dqlite_client::Error;
use dqlite_client::blocking::Transaction;
use dqlite_proto::sql::Parameters;
use dqlite_proto::{Params, ValueRef, Violation};
use rusqlite::types::ValueRef as LocalValue;
use rusqlite::{Row, Rows};

use crate::cli::failure::Result;
use crate::file::schema::{Table, quoted};

/// Bytes of values in one transaction. A commit is one message between nodes; far larger ones take
/// longer than an election timeout.
const TRANSACTION_BYTES: usize = 4 << 20;
/// Bytes of values in one statement.
const STATEMENT_BYTES: usize = 256 << 10;
/// Parameters in one statement. SQLite compiles longer ones slowly.
const STATEMENT_PARAMETERS: usize = 1024;

/// Consecutive rows of one table.
#[derive(Debug, Default)]
pub(crate) struct Batch {
    sets: Vec<Set>,
    pub(crate) rows: u64,
}

/// The parameters of one statement.
#[derive(Clone, Debug, Default, PartialEq)]
struct Set {
    rows: usize,
    /// The columns that are sent as bytes and stored as text, because the text contains NUL
    /// characters or is not UTF-8. Such a set has one row.
    casts: Vec<usize>,
    params: Params,
}

impl Set {
    fn is_like(&self, other: &Self) -> bool {
        (self.rows, &self.casts) == (other.rows, &other.casts)
    }
}

/// Parameters that are encoded already.
struct Encoded<'a>(&'a Params);

impl dqlite_client::Params for Encoded<'_> {
    fn write(self, _: &Parameters<'_>, out: &mut Params) -> Result<(), Error> {
        out.extend(self.0);
        Ok(())
    }
}

impl Batch {
    /// Reads the next rows. The batch is empty at the end of the statement.
    pub(crate) fn read(rows: &mut Rows<'_>, width: usize) -> Result<Self> {
        let mut batch = Self::default();
        let mut set = Set::default();
        let mut bytes = 0;
        let full = (STATEMENT_PARAMETERS / width.max(1)).max(1);
        while bytes < TRANSACTION_BYTES
            && let Some(row) = rows.next()?
        {
            batch.rows += 1;
            let row = encode(row, width)?;
            bytes += row.params.values_size() + width;
            if !row.casts.is_empty() {
                batch.sets.push(row);
                continue;
            }
            set.params.extend(&row.params);
            set.rows += 1;
            if set.rows == full || set.params.values_size() >= STATEMENT_BYTES {
                batch.sets.push(std::mem::take(&mut set));
            }
        }
        if set.rows > 0 {
            batch.sets.push(set);
        }
        Ok(batch)
    }

    /// Inserts the rows.
    pub(crate) fn insert(&self, table: &Table, transaction: &mut Transaction<'_>) -> Result<()> {
        for like in self.sets.chunk_by(Set::is_like) {
            let Some(first) = like.first() else { continue };
            let sql = insert_statement(table, first.rows, &first.casts);
            let sets = like.iter().map(|set| Encoded(&set.params));
            transaction.execute_many(&sql, sets)?;
        }
        Ok(())
    }
}

fn encode(source: &Row<'_>, width: usize) -> Result<Set> {
    let mut row = Set {
        rows: 1,
        ..Set::default()
    };
    for column in 0..width {
        let value = match source.get_ref(column)? {
            LocalValue::Null => ValueRef::Null,
            LocalValue::Integer(value) => ValueRef::Integer(value),
            LocalValue::Real(value) => ValueRef::Float(value),
            LocalValue::Text(text) => ValueRef::Text(text),
            LocalValue::Blob(blob) => ValueRef::Blob(blob),
        };
        match (row.params.push(value), value) {
            (Ok(()), _) => {}
            (Err(Violation::Nul | Violation::NotUtf8), ValueRef::Text(text)) => {
                row.casts.push(column);
                row.params.push(ValueRef::Blob(text)).map_err(Error::from)?;
            }
            (Err(violation), _) => return Err(Error::from(violation).into()),
        }
    }
    Ok(row)
}

fn insert_statement(table: &Table, rows: usize, casts: &[usize]) -> String {
    let value = |column| {
        if casts.contains(&column) {
            "CAST(? AS TEXT)"
        } else {
            "?"
        }
    };
    let values: Vec<&str> = (0..table.columns.len()).map(value).collect();
    let row = format!("({})", values.join(", "));
    let (name, columns) = (quoted(&table.name), table.columns.join(", "));
    format!(
        "INSERT INTO {name} ({columns}) VALUES {}",
        vec![row; rows].join(", ")
    )
}
