//! Looks a table up in the database of the cluster.

use dqlite_client::blocking::Transaction;

use crate::cli::failure::Result;

/// Returns true if the database has a table or a view with this name.
pub(super) fn exists(transaction: &mut Transaction<'_>, name: &str) -> Result<bool> {
    let sql = "SELECT count(*) FROM sqlite_schema \
               WHERE type IN ('table', 'view') AND name = ? COLLATE NOCASE";
    Ok(transaction.query_scalar::<i64>(sql, (name,))? > 0)
}
