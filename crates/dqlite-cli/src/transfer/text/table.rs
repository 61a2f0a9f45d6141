//! The table that the rows of a text file become.

use rusqlite::Statement;

use super::{BadRows, TextOptions};
use crate::transfer::database::Database;
use crate::transfer::failure::{Failure, Result};
use crate::transfer::schema::quoted;

/// The table with the values as they stand in the file.
pub(super) const RAW: &str = "dqlite_raw";

/// The rows of a file in [`RAW`], which has the columns `line`, `c0`, `c1` and so on.
#[derive(Debug)]
pub(super) struct Rows {
    pub(super) columns: Vec<Column>,
    /// The number of bad rows that were left out.
    pub(super) skipped: u64,
}

/// A column of a file.
#[derive(Debug)]
pub(super) struct Column {
    pub(super) name: String,
    pub(super) type_name: &'static str,
    /// The SQL for its numbers; `None` if the values stay as they are.
    pub(super) number: Option<String>,
}

/// A column of an existing table.
#[derive(Clone, Debug)]
pub(in crate::transfer) struct TargetColumn {
    pub(in crate::transfer) name: String,
    /// True if it stores numbers as text.
    pub(in crate::transfer) is_text: bool,
}

/// A text file as a table.
#[derive(Clone, Debug)]
pub(in crate::transfer) struct LoadedTable {
    pub(in crate::transfer) skipped: u64,
    /// The names in the file.
    pub(in crate::transfer) names: Vec<String>,
    /// Set if the table exists already.
    pub(in crate::transfer) appended: Option<Appended>,
}

/// Rows that are first copied to a table of their own, and then added to an existing one.
#[derive(Clone, Debug)]
pub(in crate::transfer) struct Appended {
    /// The table with the rows. Its first column is the line in the file.
    pub(in crate::transfer) staging: String,
    pub(in crate::transfer) table: String,
    /// The quoted columns of the table, in the order of those of the staging table.
    pub(in crate::transfer) columns: Vec<String>,
    /// True to leave out the rows that the table refuses.
    pub(in crate::transfer) skips: bool,
}

/// Creates the table [`RAW`], and the statement that inserts the line and the values of a row.
pub(super) fn create_raw(database: &Database, width: usize) -> Result<Statement<'_>> {
    let columns: Vec<String> = (0..width).map(|column| format!("c{column}")).collect();
    database.execute(&format!(
        "CREATE TABLE {RAW} (line INTEGER PRIMARY KEY, {})",
        columns.join(", ")
    ))?;
    let marks = vec!["?"; width + 1].join(", ");
    Ok(database.prepare(&format!("INSERT INTO {RAW} VALUES ({marks})"))?)
}

/// Names for all columns, each once.
pub(super) fn unique_names(header: &[String]) -> Vec<String> {
    let mut names: Vec<String> = Vec::new();
    for (at, name) in header.iter().enumerate() {
        let base = if name.is_empty() {
            format!("column{}", at + 1)
        } else {
            name.clone()
        };
        let is_taken = |name: &str| names.iter().any(|other| other.eq_ignore_ascii_case(name));
        let numbered = (2..).map(|number| format!("{base}_{number}"));
        let name = std::iter::once(base.clone())
            .chain(numbered)
            .find(|name| !is_taken(name));
        names.push(name.unwrap_or(base));
    }
    names
}

/// Turns the raw rows into the table that is copied.
pub(super) fn finish(
    database: &Database,
    name: String,
    rows: &Rows,
    existing: &[TargetColumn],
    options: &TextOptions,
) -> Result<LoadedTable> {
    let expression = |at: usize, is_text: bool| match rows.columns.get(at) {
        Some(Column {
            number: Some(sql), ..
        }) if !is_text => sql.clone(),
        _ => format!("c{at}"),
    };
    let appended = if existing.is_empty() {
        let columns: Vec<String> = rows
            .columns
            .iter()
            .map(|column| format!("{} {}", quoted(&column.name), column.type_name))
            .collect();
        let values: Vec<String> = (0..columns.len()).map(|at| expression(at, false)).collect();
        let (table, columns, values) = (quoted(&name), columns.join(", "), values.join(", "));
        database.execute(&format!(
            "CREATE TABLE {table} ({columns});
             INSERT INTO {table} SELECT {values} FROM {RAW} ORDER BY line"
        ))?;
        None
    } else {
        let targets = matching(&name, rows, existing, options)?;
        let staging = format!("_dqlite_rows_{name}");
        let columns: Vec<String> = (0..targets.len()).map(|at| format!("c{at}")).collect();
        let values = targets.iter().enumerate();
        let values: Vec<String> = values
            .map(|(at, target)| expression(at, target.is_text))
            .collect();
        let (table, columns, values) = (quoted(&staging), columns.join(", "), values.join(", "));
        database.execute(&format!(
            "CREATE TABLE {table} (line INTEGER PRIMARY KEY, {columns});
             INSERT INTO {table} SELECT line, {values} FROM {RAW} ORDER BY line"
        ))?;
        Some(Appended {
            staging,
            table: name,
            columns: targets.iter().map(|target| quoted(&target.name)).collect(),
            skips: options.on_bad_row == BadRows::Skip,
        })
    };
    database.execute(&format!("DROP TABLE {RAW}"))?;
    Ok(LoadedTable {
        skipped: rows.skipped,
        names: rows
            .columns
            .iter()
            .map(|column| column.name.clone())
            .collect(),
        appended,
    })
}

/// The column of the table for each column of the file.
fn matching<'t>(
    table: &str,
    rows: &Rows,
    existing: &'t [TargetColumn],
    options: &TextOptions,
) -> Result<Vec<&'t TargetColumn>> {
    if options.no_header {
        if rows.columns.len() == existing.len() {
            return Ok(existing.iter().collect());
        }
        let (file, table_width) = (rows.columns.len(), existing.len());
        return Err(Failure::refused(format!(
            "the file has {file} columns, and the table {table} has {table_width}"
        )));
    }
    let find = |column: &Column| {
        let found = existing
            .iter()
            .find(|target| target.name.eq_ignore_ascii_case(&column.name));
        found.ok_or_else(|| {
            let names: Vec<&str> = existing.iter().map(|target| target.name.as_str()).collect();
            Failure::refused(format!(
                "the table {table} has no column {:?}. It has {}",
                column.name,
                names.join(", ")
            ))
        })
    };
    rows.columns.iter().map(find).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_get_unique_names() {
        let header = ["id", "", "ID", "id_2"].map(str::to_owned);
        assert_eq!(unique_names(&header), ["id", "column2", "ID_2", "id_2_2"]);
    }
}
