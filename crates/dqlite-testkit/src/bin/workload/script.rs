//! Clients that repeat the statements of a file, as pgbench does.

use std::fs;
use std::path::Path;

use dqlite::blocking::Connection;

use crate::Result;

/// What stands for the key in a script. pgbench writes its variables in this way.
const KEY: &str = ":key";
/// What stands for the id of the row that the first statement has inserted.
const ID: &str = ":id";

/// One statement, or several that run in a transaction.
pub(crate) struct Script {
    statements: Vec<Statement>,
    has_row_locks: bool,
}

struct Statement {
    sql: String,
    /// It takes nothing, the key, or the key and the id.
    param_count: usize,
}

impl Script {
    /// Reads a file that has one statement in each line, without BEGIN and COMMIT.
    pub(crate) fn read(path: &Path, has_row_locks: bool) -> Result<Self> {
        let text = fs::read_to_string(path)
            .map_err(|reason| format!("cannot read {}: {reason}", path.display()))?;

        let mut statements = Vec::new();
        for line in text.lines().filter(|line| !line.trim().is_empty()) {
            let param_count = if line.contains(ID) {
                2
            } else {
                usize::from(line.contains(KEY))
            };
            let sql = line.replace(KEY, "?1").replace(ID, "?2");
            statements.push(Statement { sql, param_count });
        }
        if statements.is_empty() {
            return Err(format!("{} has no statement", path.display()).into());
        }
        Ok(Self {
            statements,
            has_row_locks,
        })
    }

    /// Commits once. Each statement takes a round trip, and so do BEGIN and COMMIT.
    pub(crate) fn run(&self, connection: &mut Connection, key: i64) -> Result<()> {
        if let [only] = self.statements.as_slice() {
            connection.execute(&only.sql, &[key, 0][..only.param_count])?;
            return Ok(());
        }

        let mut transaction = if self.has_row_locks {
            connection.read_committed_transaction()?
        } else {
            connection.transaction()?
        };

        let mut id = None;
        for statement in &self.statements {
            let params = [key, id.unwrap_or(0)];
            let done = transaction.execute(&statement.sql, &params[..statement.param_count])?;
            id = id.or(done.last_insert_id);
        }
        Ok(transaction.commit()?)
    }
}
