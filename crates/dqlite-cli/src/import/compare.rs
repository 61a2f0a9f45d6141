//! Compares the tables of a cluster with those of a file, row by row, in constant memory.

use dqlite_client::Row;
use dqlite_client::blocking::Connection;
use dqlite_client::internal::changes::sql::LOG;
use dqlite_proto::ValueRef;
use rusqlite::types::ValueRef as LocalValue;

use crate::cli::failure::{Failure, Result};
use crate::cli::progress::{Progress, Unit};
use crate::file::database::Database;
use crate::file::schema::{Content, Table};

/// The rows between two reports of progress.
const REPORTED_ROWS: u64 = 4096;

/// Compares all rows. Calls `advanced` from time to time.
pub(crate) fn tables(
    connection: &mut Connection,
    source: &Database,
    tables: &[Table],
    progress: &mut Progress,
    mut advanced: impl FnMut(),
) -> Result<()> {
    let total = progress.total();
    progress.begin("comparing", Unit::Rows, total);
    // An index without content has no rows to read back.
    let has_rows = |table: &&Table| matches!(table.content, Content::Rows);
    for table in tables.iter().filter(has_rows) {
        progress.item(&table.name);
        let sql = table.select(0);
        let mut query = source.prepare(&sql)?;
        let mut ours = query.raw_query();
        let mut rows = 0;
        for theirs in connection.query_stream(&sql, ())? {
            let theirs = theirs?;
            rows += 1;
            let Some(ours) = ours.next()? else {
                // The node has added to the change feed that the copied tables are tracked again.
                if table.name == LOG {
                    rows -= 1;
                    break;
                }
                return Err(different(table, rows, "the file has no more rows"));
            };
            if let Some(column) = (0..table.columns.len()).find(|at| !is_equal(ours, &theirs, *at))
            {
                let column = table.columns.get(column).map_or("", String::as_str);
                return Err(different(
                    table,
                    rows,
                    &format!("the column {column} differs"),
                ));
            }
            if rows % REPORTED_ROWS == 0 {
                progress.add(REPORTED_ROWS);
                advanced();
            }
        }
        progress.add(rows % REPORTED_ROWS);
        advanced();
        if ours.next()?.is_some() {
            return Err(different(table, rows + 1, "the cluster has no more rows"));
        }
    }
    Ok(())
}

fn is_equal(ours: &rusqlite::Row<'_>, theirs: &Row, column: usize) -> bool {
    let (Ok(ours), Ok(theirs)) = (ours.get_ref(column), theirs.get_ref(column)) else {
        return false;
    };
    match (ours, theirs) {
        (LocalValue::Null, ValueRef::Null) => true,
        (LocalValue::Integer(ours), ValueRef::Integer(theirs)) => ours == theirs,
        (LocalValue::Real(ours), ValueRef::Float(theirs)) => ours.to_bits() == theirs.to_bits(),
        // Upstream servers send text up to the first NUL character.
        (LocalValue::Text(ours), ValueRef::Text(theirs)) => {
            ours == theirs || ours.split(|byte| *byte == 0).next() == Some(theirs)
        }
        (LocalValue::Blob(ours), ValueRef::Blob(theirs)) => ours == theirs,
        _ => false,
    }
}

fn different(table: &Table, row: u64, how: &str) -> Failure {
    Failure::damaged(format!(
        "the copy differs from the file in row {row} of the table {}: {how}. Did another program \
         write to it meanwhile?",
        table.name
    ))
}
