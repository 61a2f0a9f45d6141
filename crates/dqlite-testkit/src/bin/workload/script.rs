//! Clients that repeat the statements of a file, as pgbench does.

use std::fs;
use std::path::Path;

use dqlite::blocking::Connection;

use crate::Result;

/// What stands for the key in a script. pgbench writes its variables in this way.
const KEY: &str = ":key";

/// One statement, or several that run in a transaction.
pub(crate) struct Script {
    statements: Vec<Statement>,
}

struct Statement {
    sql: String,
    takes_key: bool,
}

impl Script {
    /// Reads a file that has one statement in each line, without BEGIN and COMMIT.
    pub(crate) fn read(path: &Path) -> Result<Self> {
        let text = fs::read_to_string(path)
            .map_err(|reason| format!("cannot read {}: {reason}", path.display()))?;

        let mut statements = Vec::new();
        for line in text.lines().filter(|line| !line.trim().is_empty()) {
            statements.push(Statement {
                sql: line.replace(KEY, "?1"),
                takes_key: line.contains(KEY),
            });
        }
        if statements.is_empty() {
            return Err(format!("{} has no statement", path.display()).into());
        }
        Ok(Self { statements })
    }

    /// Commits once. Each statement takes a round trip, and so do BEGIN and COMMIT.
    pub(crate) fn run(&self, connection: &mut Connection, key: i64) -> Result<()> {
        let key = [key];
        if let [only] = self.statements.as_slice() {
            connection.execute(&only.sql, only.params(&key))?;
            return Ok(());
        }

        let mut transaction = connection.transaction()?;
        for statement in &self.statements {
            transaction.execute(&statement.sql, statement.params(&key))?;
        }
        Ok(transaction.commit()?)
    }
}

impl Statement {
    fn params<'a>(&self, key: &'a [i64; 1]) -> &'a [i64] {
        if self.takes_key { key } else { &[] }
    }
}
