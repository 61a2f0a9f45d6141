//! The columns of an existing table, to which rows are added.

use dqlite_client::blocking::Transaction;

use crate::cli::failure::{Failure, Result};
use crate::column::ColumnType;
use crate::column::declared::{self, Declared};
use crate::file::schema::quoted;

/// The rows of a table that are asked what a `char(32)` column holds.
const SAMPLED_ROWS: usize = 1000;

/// A column of an existing table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct TargetColumn {
    pub(crate) name: String,
    /// The type as it is declared.
    pub(super) type_name: String,
    pub(super) affinity: Affinity,
    pub(super) column_type: Option<ColumnType>,
    /// True if it does not store NULL.
    pub(super) is_required: bool,
    pub(super) is_generated: bool,
}

/// How SQLite converts the values of a column.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Affinity {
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

    pub(super) const fn type_name(self) -> &'static str {
        match self {
            Self::Text => "TEXT",
            Self::Numeric => "NUMERIC",
            Self::Real => "REAL",
            Self::Blob | Self::None => "",
        }
    }
}

impl TargetColumn {
    /// The columns of a table of the cluster; none if it does not exist.
    pub(crate) fn all(transaction: &mut Transaction<'_>, table: &str) -> Result<Vec<Self>> {
        let column = |declared: Declared| Self {
            name: declared.name,
            affinity: Affinity::of(&declared.type_name),
            type_name: declared.type_name,
            column_type: declared.column_type,
            is_required: declared.is_required,
            is_generated: declared.is_generated,
        };
        let columns = declared::columns(transaction, table)?;
        Ok(columns.into_iter().map(column).collect())
    }

    /// The column with a name of a header, which has no blanks at its ends.
    pub(super) fn find<'t>(columns: &'t [Self], name: &str) -> Option<&'t Self> {
        let exact = columns
            .iter()
            .find(|column| column.name.eq_ignore_ascii_case(name));
        exact.or_else(|| columns.iter().find(|column| column.name.trim() == name))
    }
}

/// The `char(32)` columns that have text of another length. SQLite does not enforce the length, so
/// a program may keep UUIDs with their hyphens there.
pub(crate) fn with_other_text(
    transaction: &mut Transaction<'_>,
    table: &str,
    columns: &[TargetColumn],
) -> Result<Vec<String>> {
    let mut names = Vec::new();
    for column in columns {
        if column.column_type.is_none_or(ColumnType::is_certain) {
            continue;
        }
        let sql = format!(
            "SELECT count(*) FROM (SELECT {} AS v FROM {} LIMIT {SAMPLED_ROWS}) \
             WHERE length(v) <> 32",
            quoted(&column.name),
            quoted(table)
        );
        if transaction.query_scalar::<i64>(&sql, ())? > 0 {
            names.push(column.name.clone());
        }
    }
    Ok(names)
}

pub(crate) fn is_view(transaction: &mut Transaction<'_>, name: &str) -> Result<bool> {
    let sql = "SELECT count(*) FROM sqlite_schema WHERE type = 'view' AND name = ? COLLATE NOCASE";
    Ok(transaction.query_scalar::<i64>(sql, (name,))? > 0)
}

/// The column of the table for each name.
pub(super) fn by_name<'t>(
    table: &str,
    existing: &'t [TargetColumn],
    names: &[String],
) -> Result<Vec<&'t TargetColumn>> {
    let find = |name: &String| {
        TargetColumn::find(existing, name).ok_or_else(|| {
            let names: Vec<&str> = existing.iter().map(|target| target.name.as_str()).collect();
            let names = names.join(", ");
            Failure::failed(format!(
                "the table {table} has no column {name:?}. It has {names}"
            ))
        })
    };
    names.iter().map(find).collect()
}

/// The columns of the table for a file without names, which may lack the generated ones.
pub(super) fn by_position<'t>(
    table: &str,
    existing: &'t [TargetColumn],
    width: usize,
) -> Result<Vec<&'t TargetColumn>> {
    let is_in_file = |column: &&TargetColumn| width == existing.len() || !column.is_generated;
    let columns: Vec<&TargetColumn> = existing.iter().filter(is_in_file).collect();
    if columns.len() == width {
        return Ok(columns);
    }
    Err(Failure::failed(format!(
        "the file has {width} columns, and the table {table} has {}",
        columns.len()
    )))
}
