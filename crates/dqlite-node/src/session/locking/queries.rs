//! The node's own statements for row locks, which stay prepared.

use std::collections::HashMap;

use dqlite_store::StoredValue;
use dqlite_store::rusqlite::{Connection, Result, Statement};

/// Each set of changed columns has its own UPDATE, so there can be any number of them.
const MAX_STATEMENTS: usize = 128;

pub(in crate::session) struct Queries<'a> {
    sqlite: &'a Connection,
    by_sql: HashMap<Box<str>, Statement<'a>>,
}

impl<'a> Queries<'a> {
    pub(in crate::session) fn new(sqlite: &'a Connection) -> Self {
        Self {
            sqlite,
            by_sql: HashMap::new(),
        }
    }

    /// Runs a statement to its end, and returns its last row. With the client's
    /// `PRAGMA count_changes`, even a write has one.
    pub(in crate::session) fn run<'v>(
        &mut self,
        sql: &str,
        params: impl IntoIterator<Item = &'v StoredValue>,
    ) -> Result<Option<Vec<StoredValue>>> {
        if let Some(statement) = self.by_sql.get_mut(sql) {
            return last_row(statement, params);
        }

        if self.by_sql.len() >= MAX_STATEMENTS {
            self.by_sql.clear();
        }
        let entry = self.by_sql.entry(sql.into());
        let mut entry = entry.insert_entry(self.sqlite.prepare(sql)?);
        last_row(entry.get_mut(), params)
    }
}

fn last_row<'v>(
    statement: &mut Statement<'_>,
    params: impl IntoIterator<Item = &'v StoredValue>,
) -> Result<Option<Vec<StoredValue>>> {
    let run = || {
        for (number, value) in (1_usize..).zip(params) {
            statement.raw_bind_parameter(number, value.borrowed())?;
        }

        let (mut rows, mut last) = (statement.raw_query(), None);
        while let Some(row) = rows.next()? {
            let columns = 0..row.as_ref().column_count();
            let values = columns.map(|column| row.get_ref(column).map(StoredValue::of));
            last = Some(values.collect::<Result<_>>()?);
        }
        Ok(last)
    };
    let last = run();

    // The statement would keep its copy of a large value.
    statement.clear_bindings();
    last
}
