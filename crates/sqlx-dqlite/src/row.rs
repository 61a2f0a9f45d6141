//! Rows and their columns.

use std::sync::Arc;

use sqlx_core::column::ColumnIndex;
use sqlx_core::{Error, Result};

use crate::error::wrap;
use crate::{Dqlite, DqliteTypeInfo, DqliteValueRef};

/// A row of a result.
#[derive(Debug)]
pub struct DqliteRow {
    row: dqlite_client::Row,
    columns: Arc<[DqliteColumn]>,
}

/// A column of a result. Its type is that of its value in the first row.
#[derive(Debug)]
pub struct DqliteColumn {
    /// It has the names of all columns.
    first_row: dqlite_client::Row,
    ordinal: usize,
}

impl DqliteRow {
    pub(crate) const fn new(row: dqlite_client::Row, columns: Arc<[DqliteColumn]>) -> Self {
        Self { row, columns }
    }
}

impl DqliteColumn {
    pub(crate) fn all_of(row: &dqlite_client::Row) -> Arc<[Self]> {
        let column = |ordinal| Self {
            first_row: row.clone(),
            ordinal,
        };
        (0..row.len()).map(column).collect()
    }
}

impl sqlx_core::row::Row for DqliteRow {
    type Database = Dqlite;

    fn columns(&self) -> &[DqliteColumn] {
        &self.columns
    }

    fn try_get_raw<I: ColumnIndex<Self>>(&self, index: I) -> Result<DqliteValueRef<'_>> {
        let value = self.row.get_ref(index.index(self)?);
        value.map(DqliteValueRef::new).map_err(wrap)
    }
}

impl ColumnIndex<DqliteRow> for &str {
    /// Of several columns with the name, sqlx's SQLite driver takes the last.
    fn index(&self, row: &DqliteRow) -> Result<usize> {
        let found = row.row.last_position(self);
        found.ok_or_else(|| Error::ColumnNotFound((*self).to_owned()))
    }
}

impl sqlx_core::column::Column for DqliteColumn {
    type Database = Dqlite;

    fn ordinal(&self) -> usize {
        self.ordinal
    }

    fn name(&self) -> &str {
        &self.first_row.columns()[self.ordinal]
    }

    fn type_info(&self) -> &DqliteTypeInfo {
        let value = self.first_row.get_ref(self.ordinal);
        value.map_or(&DqliteTypeInfo::Null, |it| DqliteValueRef::new(it).class())
    }
}
