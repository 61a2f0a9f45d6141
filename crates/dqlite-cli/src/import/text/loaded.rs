//! What a text file was loaded as.

use super::target::TargetColumn;
use crate::file::schema::STAGING_PREFIX;

/// A text file as a table.
#[derive(Clone, Debug)]
pub(crate) struct LoadedTable {
    pub(crate) skipped: u64,
    /// The names and values that have lost the apostrophe in front of a formula.
    pub(crate) unescaped: u64,
    pub(super) keeps_formulas: bool,
    /// The names in the file.
    pub(super) names: Vec<String>,
    /// The positions in the file of the columns that are stored.
    pub(super) stored: Vec<usize>,
    /// Set if the table exists already.
    pub(crate) appended: Option<Appended>,
}

/// Rows that are first copied to a table of their own, and then added to an existing one.
#[derive(Clone, Debug)]
pub(crate) struct Appended {
    /// The table with the rows. Its columns are `line`, `c0`, `c1` and so on.
    pub(crate) staging: String,
    pub(crate) table: String,
    /// The columns of the table, in the order of those of the staging table.
    pub(crate) columns: Vec<TargetColumn>,
    /// True to leave out the rows that the table refuses.
    pub(crate) skips: bool,
    /// The rows of a wrong length or with a wrong value, which the staging table lacks.
    pub(crate) misfits: u64,
}

/// The name of the table that has the rows until they are added to `table`.
pub(crate) fn staging_table(table: &str) -> String {
    format!("{STAGING_PREFIX}{table}")
}
