//! The steps of a copy, which depend only on the file.

use crate::transfer::database::Database;
use crate::transfer::failure::Result;
use crate::transfer::schema::{Content, OWN_TABLES, Object, Schema, Table, literal, quoted};
use crate::transfer::text::Appended;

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
    /// The rows of a table, and its index in the schema.
    Rows(usize, &'s Table),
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
pub(super) fn steps<'s>(source: &Database, schema: &'s Schema) -> Result<Vec<Step<'s>>> {
    let tables = schema.tables.iter().map(|table| table.sql.clone());
    let mut steps = vec![Step::Script("schema", tables.collect())];
    let numbered = schema.tables.iter().enumerate();
    let with_rows = numbered.filter(|(_, table)| table.content != Content::None);
    steps.extend(with_rows.map(|(index, table)| Step::Rows(index, table)));
    steps.push(Step::Script("settings", settings(source, schema)?));
    let index = |index: &'s Object| Step::Script(&index.name, vec![index.sql.clone()]);
    steps.extend(schema.indexes.iter().map(index));
    let others = schema.others.iter().map(|object| object.sql.clone());
    steps.push(Step::Script("views and triggers", others.collect()));
    steps.push(Step::Numbers);
    Ok(steps)
}

/// The settings of full-text tables, and the sequences of AUTOINCREMENT.
fn settings(source: &Database, schema: &Schema) -> Result<Vec<String>> {
    let mut script = Vec::new();
    let mut pairs = |sql: &str, statement: &dyn Fn(String, String) -> Vec<String>| -> Result<()> {
        for [key, value] in source.text_rows(sql)? {
            script.extend(statement(key, value));
        }
        Ok(())
    };
    for table in schema
        .tables
        .iter()
        .filter(|table| table.content == Content::Fts5)
    {
        let (name, config) = (
            quoted(&table.name),
            quoted(&format!("{}_config", table.name)),
        );
        let sql = format!("SELECT quote(k), quote(v) FROM {config} WHERE k <> 'version'");
        let insert = |key, value| {
            vec![format!(
                "INSERT INTO {name} ({name}, rank) VALUES ({key}, {value})"
            )]
        };
        pairs(&sql, &insert)?;
    }
    let has_sequences = "SELECT count(*) FROM sqlite_schema WHERE name = 'sqlite_sequence'";
    if source.integer(has_sequences)? > 0 {
        let own = OWN_TABLES.map(literal).join(", ");
        let sql = format!(
            "SELECT quote(name), quote(seq) FROM sqlite_sequence WHERE name NOT IN ({own})"
        );
        pairs(&sql, &|name, last| {
            vec![
                format!("DELETE FROM sqlite_sequence WHERE name = {name}"),
                format!("INSERT INTO sqlite_sequence (name, seq) VALUES ({name}, {last})"),
            ]
        })?;
    }
    Ok(script)
}
