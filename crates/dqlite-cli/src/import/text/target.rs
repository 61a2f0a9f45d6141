//! The columns of an existing table, to which rows are added.

use dqlite_client::blocking::Transaction;
use dqlite_proto::ValueRef;

use crate::cli::failure::{Failure, Result};
use crate::column::declared::{self, Affinity, Declared};
use crate::column::{ColumnType, Kind};
use crate::file::schema::quoted;

/// The rows of a table that are asked what a column holds.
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

/// What the rows of a column show. It is no part of [`TargetColumn`], because the rows may change
/// during an import.
pub(crate) struct ShownType {
    pub(super) name: String,
    /// `None` if the column is for any text.
    pub(super) column_type: Option<ColumnType>,
}

impl TargetColumn {
    /// The columns of a table of the cluster; none if it does not exist.
    pub(crate) fn all(transaction: &mut Transaction<'_>, table: &str) -> Result<Vec<Self>> {
        let column = |declared: Declared| Self {
            name: declared.name,
            affinity: declared.affinity,
            type_name: declared.type_name,
            column_type: declared.column_type,
            is_required: declared.is_required,
            is_generated: declared.is_generated,
        };
        let columns = declared::columns(transaction, table)?;
        Ok(columns.into_iter().map(column).collect())
    }

    pub(super) fn takes_any_text(&self) -> bool {
        let kind = self.column_type.map(|column_type| column_type.kind);
        matches!(kind, None | Some(Kind::Any | Kind::Char32))
    }

    /// The column with a name of a header, which has no blanks at its ends.
    pub(super) fn find<'t>(columns: &'t [Self], name: &str) -> Option<&'t Self> {
        let exact = columns
            .iter()
            .find(|column| column.name.eq_ignore_ascii_case(name));
        exact.or_else(|| columns.iter().find(|column| column.name.trim() == name))
    }
}

/// Asks the rows about each column whose declaration leaves its spelling open.
pub(crate) fn shown_types(
    transaction: &mut Transaction<'_>,
    table: &str,
    columns: &[TargetColumn],
) -> Result<Vec<ShownType>> {
    let mut shown = Vec::new();
    for column in columns {
        let Some(declared) = column.column_type.filter(|it| it.depends_on_rows()) else {
            continue;
        };

        // No UUID or time is longer.
        let sql = format!(
            "SELECT substr(v, 1, 64) FROM (SELECT {} AS v FROM {} LIMIT {SAMPLED_ROWS}) \
             WHERE typeof(v) = 'text'",
            quoted(&column.name),
            quoted(table)
        );
        let mut texts = Vec::new();
        for row in transaction.query_stream(&sql, ())? {
            if let ValueRef::Text(text) = row?.get_ref(0)? {
                texts.push(String::from_utf8_lossy(text).into_owned());
            }
        }

        shown.push(ShownType {
            name: column.name.clone(),
            column_type: declared.shown_by(&texts),
        });
    }
    Ok(shown)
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
