//! What the text of a statement says about reads.

use dqlite_proto::sql::{Token, TokenKind, Tokens};

/// Pragmas that change nothing about later queries of the same connection.
const HARMLESS: [&str; 15] = [
    "application_id",
    "data_version",
    "defer_foreign_keys",
    "foreign_key_check",
    "foreign_key_list",
    "foreign_keys",
    "index_info",
    "index_list",
    "index_xinfo",
    "integrity_check",
    "quick_check",
    "table_info",
    "table_list",
    "table_xinfo",
    "user_version",
];

/// Returns true if the text begins like a query.
pub(super) fn is_query(sql: &[u8]) -> bool {
    let first = tokens(sql).next();
    first.is_some_and(|first| {
        ["SELECT", "VALUES", "WITH"]
            .iter()
            .any(|word| first.is(word))
    })
}

/// Returns true if the text has no statement.
pub(super) fn is_blank(sql: &[u8]) -> bool {
    tokens(sql).all(|token| token.text == b";")
}

/// Returns true if queries on this connection may have other results after this text than on other
/// connections: it may create temporary tables or change settings.
pub(crate) fn may_leave_state(sql: &[u8]) -> bool {
    let mut tokens = tokens(sql).peekable();
    while let Some(token) = tokens.next() {
        if ["TEMP", "TEMPORARY", "ATTACH"]
            .iter()
            .any(|word| token.is(word))
        {
            return true;
        }
        let is_schema = tokens
            .peek()
            .is_some_and(|next| next.kind == TokenKind::Dot);
        if is_schema && unquoted(token.text).eq_ignore_ascii_case(b"temp") {
            return true;
        }
        let is_harmless = |name: Token<'_>| HARMLESS.iter().any(|known| name.is(known));
        if token.is("PRAGMA") && !tokens.next().is_some_and(is_harmless) {
            return true;
        }
    }
    false
}

fn unquoted(name: &[u8]) -> &[u8] {
    match name {
        [b'"' | b'\'' | b'`' | b'[', inside @ .., _] => inside,
        _ => name,
    }
}

fn tokens(sql: &[u8]) -> impl Iterator<Item = Token<'_>> {
    Tokens::new(sql).filter(|token| token.kind != TokenKind::Comment)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn queries_are_known_by_first_word() {
        for sql in [
            "SELECT 1",
            " /* a */ -- b\n select 1",
            "WITH a AS (SELECT 1) TABLE a",
            "VALUES (1)",
        ] {
            assert!(is_query(sql.as_bytes()), "{sql}");
        }
        for sql in [
            "",
            "-- SELECT",
            "INSERT INTO t SELECT 1",
            "PRAGMA user_version",
            "(SELECT 1)",
        ] {
            assert!(!is_query(sql.as_bytes()), "{sql}");
        }
    }

    #[test]
    fn temporary_tables_and_settings_leave_state() {
        for sql in [
            "CREATE TEMP TABLE t (a)",
            "SELECT 1; create temporary view v AS SELECT 1",
            "CREATE TABLE temp.t (a)",
            "CREATE TABLE \"Temp\" . t (a)",
            "ATTACH '' AS a",
            "PRAGMA reverse_unordered_selects = 1",
            "PRAGMA",
        ] {
            assert!(may_leave_state(sql.as_bytes()), "{sql}");
        }
        for sql in [
            "INSERT INTO temperatures (temp_c) VALUES ('TEMP')",
            "PRAGMA foreign_keys = ON; PRAGMA table_info(t)",
            "SELECT attempts.id FROM attempts",
            "BEGIN",
        ] {
            assert!(!may_leave_state(sql.as_bytes()), "{sql}");
        }
    }
}
