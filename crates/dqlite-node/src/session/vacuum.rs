//! The place of the copy that VACUUM makes, and `PRAGMA auto_vacuum` on new databases.

use dqlite_proto::sql;
use dqlite_store::rusqlite::{Connection, Result};

/// The value of `PRAGMA temp_store = MEMORY`.
const TEMP_STORE_MEMORY: i64 = 2;

pub(super) fn is_vacuum(sql: &str) -> bool {
    starts_with(sql, "vacuum")
}

/// Lets SQLite use temporary files. Returns true if the client had chosen memory instead, which is
/// too small for a copy of a large database. This would drop temporary tables.
pub(super) fn use_temporary_files(sqlite: &Connection) -> Result<bool> {
    let store: i64 = sqlite.query_row("PRAGMA temp_store", [], |row| row.get(0))?;
    if store == TEMP_STORE_MEMORY {
        sqlite.execute_batch("PRAGMA temp_store = FILE")?;
    }
    Ok(store == TEMP_STORE_MEMORY)
}

pub(super) fn use_memory(sqlite: &Connection) -> Result<()> {
    sqlite.execute_batch("PRAGMA temp_store = MEMORY")
}

/// Lets `PRAGMA auto_vacuum` take effect on a new database. Call this after a statement has
/// succeeded, and before its end in the store.
///
/// SQLite applies the pragma to an empty file at once, and to any other file with the next VACUUM.
/// A new database here is no empty file, because the format gives it a first page.
pub(super) fn apply_auto_vacuum(sqlite: &Connection, sql: &str) -> Result<()> {
    let read = |pragma| sqlite.query_row(pragma, [], |row| row.get::<_, i64>(0));
    if is_set_by(sql)
        && sqlite.is_autocommit()
        && read("PRAGMA page_count")? == 1
        && read("PRAGMA auto_vacuum")? == 0
        && read("PRAGMA query_only")? == 0
    {
        sqlite.execute_batch("VACUUM")?;
    }
    Ok(())
}

fn starts_with(sql: &str, word: &str) -> bool {
    let first = sql::Tokens::new(sql.as_bytes()).find(|it| it.kind != sql::TokenKind::Comment);
    first.is_some_and(|it| it.is(word))
}

fn is_set_by(sql: &str) -> bool {
    // This runs after each statement without rows, so the first word decides where it can.
    if !starts_with(sql, "pragma") {
        return false;
    }

    let pragma = sql::statements(sql).next().and_then(|first| first.pragma);
    pragma.is_some_and(|it| it.is("auto_vacuum") && it.has_value)
}
