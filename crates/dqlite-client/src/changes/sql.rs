//! The change feed in a database: its table, its views, and the statements of clients. No I/O.
//!
//! Settings are views, because nodes notice a changed schema at no cost.

use dqlite_proto::sql::quote_identifier;

use super::Cursor;
use crate::error::{Error, ErrorKind, Result};

/// The log. The id of a row counts the bytes up to its end. The rows of a transaction are
/// consecutive, and share a random tag.
pub const LOG: &str = "_dqlite_changes";
/// A view with this name before that of a table makes nodes track the table.
pub const TRACKED_PREFIX: &str = "_dqlite_tracked_";
/// The definition of this view ends with the retention.
pub const RETENTION_VIEW: &str = "_dqlite_change_retention";
/// The retention without that view.
pub const DEFAULT_RETENTION_BYTES: u64 = 64 << 20;
/// Only nodes that write the log have this function.
pub const SUPPORT_FUNCTION: &str = "dqlite_has_change_feed";

/// Returns the exact name of the table `?1`, if it can be tracked.
pub const FIND_TABLE: &str = "SELECT name FROM main.sqlite_schema \
    WHERE dqlite_has_change_feed() AND type = 'table' AND rootpage > 0 \
    AND name = ?1 COLLATE NOCASE AND name NOT GLOB 'sqlite_*' AND name != '_dqlite_changes'";
/// Returns the id and the tag of the newest row.
pub const NEWEST: &str = "SELECT id, tag FROM main._dqlite_changes \
    WHERE dqlite_has_change_feed() ORDER BY id DESC LIMIT 1";
/// A page ends with the transaction that reaches this size.
pub const PAGE_BYTES: i64 = 1 << 20;
/// Returns the row `?1`, or the oldest one for NULL, and whole transactions for `?2` bytes more.
pub const PAGE: &str = "WITH \
    start AS (SELECT coalesce(?1, (SELECT min(id) FROM main._dqlite_changes)) AS id), \
    edge AS (SELECT id, tag FROM main._dqlite_changes \
        WHERE id > (SELECT id FROM start) + ?2 ORDER BY id LIMIT 1) \
    SELECT id, tag, time_ms, CASE WHEN id > (SELECT id FROM start) THEN data ELSE x'' END \
    FROM main._dqlite_changes \
    WHERE dqlite_has_change_feed() AND id >= (SELECT id FROM start) AND id < coalesce( \
        (SELECT id FROM main._dqlite_changes WHERE id > (SELECT id FROM edge) \
            AND tag != (SELECT tag FROM edge) ORDER BY id LIMIT 1), \
        9223372036854775807) \
    ORDER BY id";

/// The statements that start tracking. `found` is the result of [`FIND_TABLE`] for `table`.
pub fn track(table: &str, found: Option<&str>) -> Result<Vec<String>> {
    let found = found.ok_or_else(|| {
        let text = format!("cannot track {table:?}: the database has no such ordinary table");
        Error::usage(text)
    })?;
    Ok(vec![
        format!(
            "CREATE TABLE IF NOT EXISTS main.{LOG} (id INTEGER PRIMARY KEY, \
             tag INTEGER NOT NULL, time_ms INTEGER NOT NULL, data BLOB NOT NULL)"
        ),
        // The first cursor needs a row.
        format!(
            "INSERT INTO main.{LOG} SELECT 0, random(), 0, x'' \
             WHERE NOT EXISTS (SELECT 1 FROM main.{LOG})"
        ),
        format!("CREATE VIEW IF NOT EXISTS {} AS SELECT 1", view_of(found)),
    ])
}

/// The statements that stop tracking.
pub fn untrack(table: &str) -> Vec<String> {
    vec![format!("DROP VIEW IF EXISTS {}", view_of(table))]
}

/// The statements that set the retention.
pub fn retain(bytes: u64) -> Vec<String> {
    vec![
        format!("DROP VIEW IF EXISTS main.{RETENTION_VIEW}"),
        format!("CREATE VIEW main.{RETENTION_VIEW} AS SELECT {bytes}"),
    ]
}

/// Explains the message with which a server has refused one of the queries, if it can.
pub fn explain(message: &str, after: Option<Cursor>) -> Option<Error> {
    if message.starts_with("no such function") && message.contains(SUPPORT_FUNCTION) {
        let text = "the server has no change feed: it is an upstream node, and does not \
                    record changes. Transfer leadership to a node of this version";
        return Some(Error::new(ErrorKind::Unsupported, text));
    }
    let has_no_log = message.starts_with("no such table") && message.contains(LOG);
    has_no_log.then(|| after.map_or_else(no_log, unknown_cursor))
}

/// The error for a database in which no table was tracked.
pub fn no_log() -> Error {
    Error::usage("the database has no change feed: track a table first")
}

/// The error for a cursor whose row is not in the log.
pub(super) fn unknown_cursor(cursor: Cursor) -> Error {
    let text = format!(
        "the change feed cannot continue at {cursor}: this cursor is older than the retention, or \
         from another database, or from before a restore. Read the tables again, with a new cursor"
    );
    Error::new(ErrorKind::ChangeCursor, text)
}

/// The error for a transaction whose changes of these tables are not in the log.
pub(super) fn unrecorded_rows(cursor: Cursor, tables: &[String]) -> Error {
    let text = format!(
        "the change feed lacks rows of {tables:?}: a transaction has changed too many. Read all \
         tracked tables and `change_cursor()` in one transaction, and continue after that cursor. \
         To skip the large transaction without reading the tables, continue after {cursor}. A \
         reader that reads each table in `altered` again can use `accept_altered` \
         (`--accept-altered`) instead"
    );
    Error::new(ErrorKind::ChangeCursor, text)
}

fn view_of(table: &str) -> String {
    let name = quote_identifier(&format!("{TRACKED_PREFIX}{table}"));
    format!("main.{name}")
}
