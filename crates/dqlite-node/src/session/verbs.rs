//! What the first words of a statement say about it. PURE.

use dqlite_proto::sql::{self, StatementKind};

/// The kind of the first statement; `Other` if the text has none.
pub(super) fn kind(text: &str) -> StatementKind {
    let first = sql::statements(text).next();
    first.map_or(StatementKind::Other, |it| it.kind)
}

/// Returns true if a statement that is not read-only sets `changes()`.
pub(super) fn changes_rows(sql: &str) -> bool {
    let verbs = ["insert", "update", "delete", "replace", "with"];
    starts_with(sql, &verbs)
}

/// Other statements that are not read-only may need no write lock, such as `DROP TABLE IF EXISTS`.
pub(super) fn always_writes(sql: &str) -> bool {
    changes_rows(sql) || starts_with(sql, &["begin"])
}

pub(super) fn starts_with(sql: &str, verbs: &[&str]) -> bool {
    let is_blank = |it: &sql::Token<'_>| {
        matches!(it.kind, sql::TokenKind::Comment | sql::TokenKind::Semicolon)
    };
    let first = sql::Tokens::new(sql.as_bytes()).find(|it| !is_blank(it));
    first.is_some_and(|first| verbs.iter().any(|verb| first.is(verb)))
}
