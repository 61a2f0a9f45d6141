//! Reads how the columns of a table or query are declared.

use dqlite_client::Row;
use dqlite_client::blocking::{Connection, Transaction};
use dqlite_proto::sql;

use super::{ColumnType, Kind, Migrations};
use crate::cli::failure::Result;
use crate::format::quoted_text;

const MIGRATIONS: &str = "SELECT count(*) FILTER (WHERE name = 'django_migrations'), \
                          count(*) FILTER (WHERE name = 'alembic_version') FROM sqlite_schema";

/// A column of a table, view or query.
pub(crate) struct Declared {
    /// Empty for a query, whose rows have the names.
    pub(crate) name: String,
    pub(crate) type_name: String,
    pub(crate) affinity: Affinity,
    pub(crate) column_type: Option<ColumnType>,
    /// True if it does not store NULL.
    pub(crate) is_required: bool,
    pub(crate) is_generated: bool,
}

/// How SQLite converts the values of a column.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Affinity {
    Text,
    Numeric,
    Real,
    /// It converts nothing, and is declared for blobs.
    Blob,
    /// It converts nothing.
    None,
}

impl Affinity {
    /// SQLite's rules, in its order.
    fn of(declared: &str) -> Self {
        let declared = declared.to_uppercase();
        let has = |parts: &[&str]| parts.iter().any(|part| declared.contains(part));
        match declared.as_str() {
            "" | "ANY" => Self::None,
            _ if has(&["INT"]) => Self::Numeric,
            _ if has(&["CHAR", "CLOB", "TEXT"]) => Self::Text,
            _ if has(&["BLOB"]) => Self::Blob,
            _ if has(&["REAL", "FLOA", "DOUB"]) => Self::Real,
            _ => Self::Numeric,
        }
    }

    pub(crate) const fn type_name(self) -> &'static str {
        match self {
            Self::Text => "TEXT",
            Self::Numeric => "NUMERIC",
            Self::Real => "REAL",
            Self::Blob | Self::None => "",
        }
    }
}

impl Declared {
    /// Returns true if an import reads the values of such a column as blobs.
    pub(crate) fn takes_blobs(&self) -> bool {
        self.affinity == Affinity::Blob || Kind::of(&self.type_name) == Some(Kind::Blob)
    }
}

/// The columns that `SELECT *` returns; none if the table does not exist.
pub(crate) fn columns(transaction: &mut Transaction<'_>, table: &str) -> Result<Vec<Declared>> {
    let migrations = migrations(&transaction.query_one(MIGRATIONS, ())?)?;
    let is_view = is_view(transaction, table)?;
    let sql = format!(
        "SELECT name, type, \"notnull\" OR pk, hidden FROM pragma_table_xinfo({}) \
         WHERE hidden <> 1",
        quoted_text(table)
    );
    let rows: Vec<(String, String, i64, i64)> = transaction.query_as(&sql, ())?;

    let mut columns = Vec::new();
    for (name, type_name, required, hidden) in rows {
        let (affinity, is_generated) = (Affinity::of(&type_name), hidden != 0);
        let column_type = match (ColumnType::of(&type_name, migrations), affinity) {
            // An import leaves these values out.
            _ if is_generated => None,
            // SQLite reports this type for each column of a view that has none.
            (_, Affinity::Blob) if is_view => None,
            (None, Affinity::None | Affinity::Numeric | Affinity::Real) => Some(ColumnType::ANY),
            (column_type, _) => column_type,
        };
        columns.push(Declared {
            name,
            type_name,
            affinity,
            column_type,
            is_required: required != 0,
            is_generated,
        });
    }
    Ok(columns)
}

/// The columns of a query, whose rows do not have their types; none if the server cannot tell.
pub(crate) fn columns_of_query(connection: &mut Connection, query: &str) -> Result<Vec<Declared>> {
    // Upstream servers lack the function.
    let ask = "SELECT count(*) FROM pragma_function_list WHERE name = 'declared_types'";
    if connection.query_scalar::<i64>(ask, ())? == 0 {
        return Ok(Vec::new());
    }

    // This comes first, because it also makes the node notice a changed schema.
    let migrations = migrations(&connection.query_one(MIGRATIONS, ())?)?;
    // The function takes no comment before the statement.
    let start = sql::statements(query).next().map_or(0, |first| first.start);
    let words: Option<String> =
        connection.query_scalar("SELECT declared_types(?)", (&query[start..],))?;

    let mut columns = Vec::new();
    for word in words.iter().flat_map(|words| words.split(' ')) {
        // The answer has only the first word of `CHAR(32)`.
        let column_type = if word.eq_ignore_ascii_case("char") {
            Some(ColumnType::plain(Kind::Char32))
        } else {
            ColumnType::of(word, migrations)
        };
        columns.push(Declared {
            name: String::new(),
            type_name: word.to_owned(),
            affinity: Affinity::of(word),
            column_type,
            is_required: false,
            is_generated: false,
        });
    }
    Ok(columns)
}

pub(crate) fn is_view(transaction: &mut Transaction<'_>, name: &str) -> Result<bool> {
    let sql = "SELECT count(*) FROM sqlite_schema WHERE type = 'view' AND name = ? COLLATE NOCASE";
    Ok(transaction.query_scalar::<i64>(sql, (name,))? > 0)
}

/// Reads the answer to [`MIGRATIONS`].
fn migrations(row: &Row) -> Result<Migrations> {
    let (django, alembic): (i64, i64) = (row.get(0)?, row.get(1)?);
    Ok(Migrations {
        of_django: django > 0,
        of_alembic: alembic > 0,
    })
}
