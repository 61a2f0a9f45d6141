//! The fence: a write that only the leader can commit.
//!
//! It precedes a linearizable read on servers that have no BARRIER request.

use crate::outcome::Effect;
use crate::sql::StatementKind;

/// The fence.
pub const WRITE: &str =
    "INSERT INTO _dqlite_fence VALUES (1, 0) ON CONFLICT (id) DO UPDATE SET n = n + 1";
/// Creates its table. Without row ids, so that the fence leaves `last_insert_rowid()` alone.
pub const CREATE: &str = "CREATE TABLE IF NOT EXISTS _dqlite_fence \
                          (id INTEGER PRIMARY KEY CHECK (id = 1), n INTEGER) WITHOUT ROWID";

/// Returns true if a statement outside a transaction needs a fence.
///
/// A write relies on its commit. A query without a table may ask for `changes()`, which a fence
/// would falsify.
///
/// ```
/// use dqlite_proto::{fence, sql};
/// let needs = |text| {
///     let statement = sql::statements(text).next().unwrap();
///     fence::is_needed(statement.kind, statement.effect(false), text)
/// };
/// assert!(needs("SELECT a FROM t") && needs("PRAGMA user_version") && needs("BEGIN"));
/// assert!(!needs("SELECT changes()") && !needs("DELETE FROM t") && !needs("ROLLBACK"));
/// ```
pub fn is_needed(kind: StatementKind, effect: Effect, sql: &str) -> bool {
    match kind {
        StatementKind::Begin | StatementKind::Savepoint => true,
        StatementKind::Select | StatementKind::Values => {
            let mut words = sql.as_bytes().windows(4);
            words.any(|word| word.eq_ignore_ascii_case(b"from"))
        }
        StatementKind::Pragma | StatementKind::Explain => effect == Effect::Read,
        _ => false,
    }
}
