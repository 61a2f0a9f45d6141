//! The steps of a copy, which depend only on the file.

use crate::file::database::Database;
use crate::file::schema::{Schema, Table};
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
    /// Creates tables, and marks them.
    Tables(Vec<&'s Table>),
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
    let others = || {
        let statements = schema.others.iter().map(|object| object.sql.clone());
        Step::Script("views and triggers", statements.collect())
    };

    // Once the full-text table `notes` exists, a node takes the user's table `notes_content` for a
    // shadow table, and allows it neither new rows nor triggers. It also refuses to create a
    // view with that name. So `notes` comes after the rows, the views and the triggers.
    let numbered = schema.tables.iter().enumerate();
    let (late, early): (Vec<_>, Vec<_>) = numbered.partition(|(_, it)| schema.is_shadowing(it));
    let mut steps = table_steps(source, &early);
    if !late.is_empty() {
        steps.push(others());
        steps.extend(table_steps(source, &late));
    }

    steps.push(Step::Script("settings", schema.settings.clone()));
    for index in &schema.indexes {
        steps.push(Step::Script(&index.name, vec![index.sql.clone()]));
    }
    if late.is_empty() {
        steps.push(others());
    }
    steps.push(Step::Numbers);
    steps
}

/// Creates these tables, and then fills them. Each comes with its index in the schema.
fn table_steps<'s>(source: &'s Database, tables: &[(usize, &'s Table)]) -> Vec<Step<'s>> {
    let created = tables.iter().map(|(_, table)| *table);
    let mut steps = vec![Step::Tables(created.collect())];
    for &(index, table) in tables {
        if let Some(rows) = table.rows_in(source) {
            steps.push(Step::Rows(index, table, rows));
        }
    }
    steps
}
