//! `PRAGMA auto_vacuum` on new databases.

use dqlite_proto::sql;
use dqlite_store::rusqlite::{Connection, Result};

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

fn is_set_by(sql: &str) -> bool {
    // This runs after each statement without rows, so the first word decides where it can.
    let first = sql::Tokens::new(sql.as_bytes()).find(|it| it.kind != sql::TokenKind::Comment);
    if !first.is_some_and(|it| it.is("pragma")) {
        return false;
    }

    let pragma = sql::statements(sql).next().and_then(|first| first.pragma);
    pragma.is_some_and(|it| it.is("auto_vacuum") && it.has_value)
}
