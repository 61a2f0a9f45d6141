//! PRAGMAs that programs send to SQLite every day, and that no client may run on a server.
//!
//! One is accepted if its setting is in force already, or means nothing to a replicated database.
//! Nodes then run a statement with the same result. For other servers, clients can send it.

use super::{TokenKind, Tokens, statements, unquoted};

/// A statement without result and effect.
const NO_RESULT: &str = "PRAGMA fullfsync = 0";
const OFF: &[&str] = &["0", "off", "no", "false"];

/// Returns the statement to run in place of a refused PRAGMA; `None` if the refusal stands.
pub fn pragma_substitute(sql: &str) -> Option<&'static str> {
    let statement = statements(sql).next()?;
    let pragma = statement.pragma?;
    let words = Tokens::new(statement.text).filter(|token| {
        use TokenKind::{Number, Quoted, Text, Word};
        matches!(token.kind, Number | Quoted | Text | Word)
    });
    let value = words.last().filter(|_| pragma.has_value);
    let value = value.map(|token| match token.kind {
        TokenKind::Number => token.text,
        _ => unquoted(&token),
    });
    let sets = |known: &[&str]| {
        value.is_some_and(|it| {
            known
                .iter()
                .any(|one| it.eq_ignore_ascii_case(one.as_bytes()))
        })
    };
    let name = pragma.name.to_ascii_lowercase();
    Some(match name.as_slice() {
        b"journal_mode" if value.is_none() || sets(&["wal"]) => "SELECT 'wal' AS journal_mode",
        b"locking_mode" if value.is_none() || sets(&["normal"]) => {
            "SELECT 'normal' AS locking_mode"
        }
        b"wal_autocheckpoint" => "SELECT 0 AS wal_autocheckpoint",
        b"wal_checkpoint" => "SELECT 0 AS busy, -1 AS log, -1 AS checkpointed",
        b"read_uncommitted" if value.is_none() => "SELECT 0 AS read_uncommitted",
        b"read_uncommitted" | b"synchronous" if value.is_some() => NO_RESULT,
        b"page_size" if sets(&["4096"]) => NO_RESULT,
        b"case_sensitive_like" | b"ignore_check_constraints" | b"writable_schema" if sets(OFF) => {
            NO_RESULT
        }
        _ => return None,
    })
}
