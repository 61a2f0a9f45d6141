//! Rows of a transaction, encoded as the parameters of an INSERT.

use std::collections::BTreeMap;

use dqlite_client::Error;
use dqlite_client::blocking::Transaction;
use dqlite_proto::{Params, ValueRef, Violation};
use rusqlite::types::ValueRef as LocalValue;
use rusqlite::{Row, Rows};

use crate::cli::failure::Result;
use crate::file::schema::{Table, quoted};

/// Bytes of values in one transaction. A commit is one message between nodes; far larger ones take
/// longer than an election timeout.
const TRANSACTION_BYTES: usize = 4 << 20;

/// Consecutive rows of one table.
#[derive(Debug, Default)]
pub(crate) struct Batch {
    sets: BTreeMap<Casts, Vec<Params>>,
    pub(crate) rows: u64,
}

/// The columns of a row that are sent as bytes and stored as text, because the text contains NUL
/// characters or is not UTF-8.
type Casts = Vec<usize>;

impl Batch {
    /// Reads the next rows. The batch is empty at the end of the statement.
    pub(crate) fn read(rows: &mut Rows<'_>, width: usize) -> Result<Self> {
        let mut batch = Self::default();
        let mut bytes = 0;
        while bytes < TRANSACTION_BYTES
            && let Some(row) = rows.next()?
        {
            batch.rows += 1;
            let (casts, params) = encode(row, width)?;
            bytes += params.values_size() + width;
            batch.sets.entry(casts).or_default().push(params);
        }
        Ok(batch)
    }

    /// Inserts the rows.
    pub(crate) fn insert(self, table: &Table, transaction: &mut Transaction<'_>) -> Result<()> {
        for (casts, rows) in self.sets {
            transaction.insert_many(&insert_statement(table, &casts), rows)?;
        }
        Ok(())
    }
}

fn encode(source: &Row<'_>, width: usize) -> Result<(Casts, Params)> {
    let (mut casts, mut params) = (Casts::new(), Params::new());
    for column in 0..width {
        let value = match source.get_ref(column)? {
            LocalValue::Null => ValueRef::Null,
            LocalValue::Integer(value) => ValueRef::Integer(value),
            LocalValue::Real(value) => ValueRef::Float(value),
            LocalValue::Text(text) => ValueRef::Text(text),
            LocalValue::Blob(blob) => ValueRef::Blob(blob),
        };
        match (params.push(value), value) {
            (Ok(()), _) => {}
            (Err(Violation::Nul | Violation::NotUtf8), ValueRef::Text(text)) => {
                casts.push(column);
                params.push(ValueRef::Blob(text)).map_err(Error::from)?;
            }
            (Err(violation), _) => return Err(Error::from(violation).into()),
        }
    }
    Ok((casts, params))
}

fn insert_statement(table: &Table, casts: &[usize]) -> String {
    let value = |column| {
        if casts.contains(&column) {
            "CAST(? AS TEXT)"
        } else {
            "?"
        }
    };
    let values: Vec<&str> = (0..table.columns.len()).map(value).collect();
    let row = values.join(", ");
    let (name, columns) = (quoted(&table.name), table.columns.join(", "));
    format!("INSERT INTO {name} ({columns}) VALUES ({row})")
}
