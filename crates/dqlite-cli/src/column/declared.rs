//! Reads how the columns of a table or query are declared.

use dqlite_client::blocking::{Connection, Transaction};
use dqlite_proto::sql;

use super::{ColumnType, Creator, Kind};
use crate::cli::failure::Result;
use crate::file::integrity::names_missing_definition;
use crate::format::quoted_text;

/// A column of a table or view.
pub(crate) struct Declared {
    pub(crate) name: String,
    pub(crate) type_name: String,
    pub(crate) column_type: Option<ColumnType>,
    /// True if it does not store NULL.
    pub(crate) is_required: bool,
    pub(crate) is_generated: bool,
}

/// The columns that `SELECT *` returns; none if the table does not exist.
pub(crate) fn columns(transaction: &mut Transaction<'_>, table: &str) -> Result<Vec<Declared>> {
    let sql = "SELECT sql FROM sqlite_schema WHERE type = 'table' AND name = ? COLLATE NOCASE";
    let statements: Vec<(String,)> = transaction.query_as(sql, (table,))?;
    let is_view = statements.is_empty();
    let creator = match statements.first() {
        Some((statement,)) => Creator::of(statement),
        None => Creator::Other,
    };

    let sql = format!(
        "SELECT name, type, \"notnull\" OR pk, hidden FROM pragma_table_xinfo({}) \
         WHERE hidden <> 1",
        quoted_text(table)
    );
    let rows: Vec<(String, String, i64, i64)> = transaction.query_as(&sql, ())?;

    let mut columns = Vec::new();
    for (name, type_name, required, hidden) in rows {
        let is_generated = hidden != 0;
        let kind = match Kind::of(&type_name) {
            // An import leaves these values out.
            _ if is_generated => None,
            // SQLite reports this type for each column of a view that has none.
            Some(Kind::Blob) if is_view => None,
            kind => kind,
        };
        let creator = creator.of_column(&type_name);
        columns.push(Declared {
            name,
            type_name,
            column_type: kind.map(|kind| ColumnType { kind, creator }),
            is_required: required != 0,
            is_generated,
        });
    }
    Ok(columns)
}

/// The types of the columns of a query. Its rows do not have them.
pub(crate) fn types_of_query(
    connection: &mut Connection,
    query: &str,
) -> Result<Vec<Option<ColumnType>>> {
    // The function takes no comment before the statement.
    let start = sql::statements(query).next().map_or(0, |first| first.start);
    // The second column makes the node notice a changed schema.
    let ask = "SELECT declared_types(?), (SELECT 1 FROM sqlite_schema)";
    let words: Option<String> = match connection.query_one(ask, (&query[start..],)) {
        Ok(row) => row.get(0)?,
        // Upstream servers lack the function.
        Err(error) if names_missing_definition(&error.to_string()) => None,
        Err(error) => return Err(error.into()),
    };

    let column_type = |word| Kind::of(word).map(ColumnType::of_query);
    let words = words.unwrap_or_default();
    Ok(words.split(' ').map(column_type).collect())
}
