//! Database files of this machine, opened with the SQLite that the executable links.

use std::path::Path;

use rusqlite::config::DbConfig;
use rusqlite::limits::Limit;
use rusqlite::types::ValueRef;
use rusqlite::{Connection, OpenFlags, Result, Statement};

use super::reader::{OnRow, Reader};
use crate::cli::failure;

/// A connection to one file. Its statements cannot attach other files.
pub(crate) struct Database(Connection);

impl Database {
    /// Opens an existing database for reading.
    pub(crate) fn open(path: &Path) -> Result<Self> {
        Self::open_with(path, OpenFlags::SQLITE_OPEN_READ_ONLY)
    }

    /// Opens a database for writing, and creates it if necessary.
    pub(crate) fn create(path: &Path) -> Result<Self> {
        let flags = OpenFlags::SQLITE_OPEN_READ_WRITE | OpenFlags::SQLITE_OPEN_CREATE;
        Self::open_with(path, flags)
    }

    /// Creates a database that ends with its connection. SQLite moves it to a file if it is large.
    pub(crate) fn temporary() -> Result<Self> {
        Self::create(Path::new(""))
    }

    fn open_with(path: &Path, flags: OpenFlags) -> Result<Self> {
        let connection =
            Connection::open_with_flags(path, flags | OpenFlags::SQLITE_OPEN_NO_MUTEX)?;
        connection.set_limit(Limit::SQLITE_LIMIT_ATTACHED, 0)?;
        // SQLite's default, which rusqlite's build for macOS and Windows changes.
        connection.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_FKEY, false)?;
        // Indexes, constraints and generated columns may use them.
        dqlite_store::add_functions(&connection)?;
        Ok(Self(connection))
    }

    /// Runs all statements of a script. Rows are discarded.
    pub(crate) fn execute(&self, script: &str) -> Result<()> {
        self.0.execute_batch(script)
    }

    /// Compiles one statement.
    pub(crate) fn prepare(&self, sql: &str) -> Result<Statement<'_>> {
        self.0.prepare(sql)
    }

    /// Writes the committed state to a new file, without free pages. Row ids stay as they are.
    pub(crate) fn vacuum_into(&self, path: &Path) -> Result<()> {
        // SQLite attaches the new file for this statement.
        self.0.set_limit(Limit::SQLITE_LIMIT_ATTACHED, 1)?;
        let name = ValueRef::Text(path.as_os_str().as_encoded_bytes());
        let written = self.0.execute("VACUUM INTO ?", [name]);
        self.0.set_limit(Limit::SQLITE_LIMIT_ATTACHED, 0)?;
        written.map(drop)
    }

    /// Runs `work` with a stand-in for each unknown collation of an index. Its order is wrong.
    pub(crate) fn with_any_collation<T>(&self, work: impl FnOnce() -> T) -> Result<T> {
        let mut list = self.prepare(
            "SELECT DISTINCT coll FROM sqlite_schema AS t, pragma_index_list(t.name) AS i, \
             pragma_index_xinfo(i.name) WHERE t.type = 'table' AND coll IS NOT NULL",
        )?;
        let names = list.query_map([], |row| row.get::<_, String>(0))?;
        let mut unknown = names.collect::<Result<Vec<_>>>()?;
        unknown.retain(|name| {
            let name = dqlite_proto::sql::quote_identifier(name);
            let comparison = format!("SELECT '' < '' COLLATE {name}");
            self.prepare(&comparison).is_err()
        });
        for name in &unknown {
            self.0.create_collation(name.as_str(), str::cmp)?;
        }
        let result = work();
        for name in &unknown {
            self.0.remove_collation(name.as_str())?;
        }
        Ok(result)
    }

    /// Returns true if no transaction is open.
    pub(crate) fn is_autocommit(&self) -> bool {
        self.0.is_autocommit()
    }
}

impl Reader for &Database {
    fn each_row(&mut self, sql: &str, on_row: OnRow<'_>) -> failure::Result<()> {
        let mut query = self.prepare(sql)?;
        let columns = 0..query.column_count();
        let mut rows = query.raw_query();
        while let Some(row) = rows.next()? {
            let values = columns.clone().map(|at| row.get_ref(at));
            on_row(&values.collect::<Result<Vec<_>>>()?)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::failure::sqlite_message;

    #[test]
    fn values_survive_byte_for_byte() {
        let values = [
            ValueRef::Null,
            ValueRef::Real(0.1),
            ValueRef::Text(b"a\0b"),
            ValueRef::Text(b"Latin-1 \xe9"),
            ValueRef::Text(b""),
            ValueRef::Blob(&[]),
        ];
        let database = Database::create(":memory:".as_ref()).unwrap();
        let mut echo = database.prepare("SELECT ?").unwrap();
        for value in values {
            let mut rows = echo.query([value]).unwrap();
            assert_eq!(rows.next().unwrap().unwrap().get_ref_unwrap(0), value);
        }
    }

    #[test]
    fn scripts_reach_no_other_file_and_are_not_quoted() {
        let database = Database::create(":memory:".as_ref()).unwrap();
        let refusal = |sql| sqlite_message(&database.execute(sql).unwrap_err());
        assert!(refusal("ATTACH ':memory:' AS other").contains("too many attached"));
        assert_eq!(refusal("SELECT missing"), "no such column: missing");
    }
}
