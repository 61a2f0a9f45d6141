//! The steps of a copy, which depend only on the file.

use crate::file::database::Database;
use crate::file::schema::{Object, Schema, Table};
use crate::import::text::loaded::Appended;

/// The steps of every import into an existing table. The last one adds the rows.
pub(super) const STEPS_OF_APPEND: i64 = 6;

/// A position: the number of finished steps, and of rows in the current one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Position {
    pub(super) step: i64,
    pub(super) rows: i64,
}

/// One part of the copy.
pub(super) enum Step<'s> {
    /// Statements in one transaction, and what they are.
    Script(&'s str, Vec<String>),
    /// The rows of a table: its index in the schema, and the database that has them.
    Rows(usize, &'s Table, &'s Database),
    /// The numbers in the header that programs set.
    Numbers,
    /// Adds the rows to an existing table.
    Append(&'s Appended),
}

impl Position {
    pub(super) const fn next_step(self) -> Self {
        let step = self.step + 1;
        Self { step, rows: 0 }
    }

    pub(super) fn with_rows(self, rows: u64) -> Self {
        let rows = self.rows.saturating_add_unsigned(rows);
        Self { rows, ..self }
    }

    pub(super) fn rows(self) -> u64 {
        u64::try_from(self.rows).unwrap_or(0)
    }
}

/// All steps, which depend only on the file.
pub(super) fn steps<'s>(source: &'s Database, schema: &'s Schema) -> Vec<Step<'s>> {
    let tables = schema.tables.iter().map(|table| table.sql.clone());
    let mut steps = vec![Step::Script("schema", tables.collect())];
    let numbered = schema.tables.iter().enumerate();
    steps.extend(
        numbered
            .filter_map(|(index, table)| Some(Step::Rows(index, table, table.rows_in(source)?))),
    );
    steps.push(Step::Script("settings", schema.settings.clone()));
    let index = |index: &'s Object| Step::Script(&index.name, vec![index.sql.clone()]);
    steps.extend(schema.indexes.iter().map(index));
    let others = schema.others.iter().map(|object| object.sql.clone());
    steps.push(Step::Script("views and triggers", others.collect()));
    steps.push(Step::Numbers);
    steps
}
