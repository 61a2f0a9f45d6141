//! Removes the values from a statement, so that operators see no data, and equal statements count
//! together. PURE.

use dqlite_proto::sql::{TokenKind, Tokens};

/// A longer statement is cut.
const MAX_BYTES: usize = 1000;

/// Replaces each literal and parameter by `?`, and a list of them by `?, ...`. Drops comments.
pub(super) fn normalized(sql: &str) -> String {
    let (mut text, mut end) = (String::new(), 0);
    for token in Tokens::new(sql.as_bytes()).filter(|it| it.kind != TokenKind::Comment) {
        if token.start > end && !text.is_empty() {
            text.push(' ');
        }
        end = token.end();
        match token.kind {
            TokenKind::Text | TokenKind::Number | TokenKind::Parameter => push_value(&mut text),
            _ => text.push_str(sql.get(token.start..end).unwrap_or("?")),
        }
        if token.kind == TokenKind::Close {
            drop_repeated_row(&mut text);
        }
        if text.len() > MAX_BYTES {
            text.truncate(text.floor_char_boundary(MAX_BYTES));
            text.push_str(" ...");
            break;
        }
    }
    text.shrink_to_fit();
    text
}

fn push_value(text: &mut String) {
    let before = text.trim_end().strip_suffix(',').map(str::trim_end);
    match before.map(|it| (it.len(), it.ends_with('?'), it.ends_with("?, ..."))) {
        Some((length, true, _)) => text.replace_range(length.., ", ..."),
        Some((length, _, true)) => text.truncate(length),
        _ => text.push('?'),
    }
}

/// Inserts of any number of rows are one statement.
fn drop_repeated_row(text: &mut String) {
    let (before, row) = text.split_at(text.rfind('(').unwrap_or(0));
    let before = before.trim_end().strip_suffix(',').map(str::trim_end);
    if let Some(before) = before.filter(|it| row.contains('?') && it.ends_with(row)) {
        text.truncate(before.len());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_value_is_left() {
        for (sql, expected) in [
            ("select  a1,\n\"ü\" -- 7\nFROM t", "select a1, \"ü\" FROM t"),
            (
                "UPDATE t SET a = 'x''y', b=-1.5e3, c = x'00'",
                "UPDATE t SET a = ?, b=-?, c = x?",
            ),
            (
                "SELECT /* secret */ f(:a, ?2,3) IN ($1)",
                "SELECT f(?, ...) IN (?)",
            ),
            (
                "INSERT INTO t VALUES (1, 2), (3, 4),(5, 6)",
                "INSERT INTO t VALUES (?, ...)",
            ),
            ("SELECT 'open", "SELECT ?"),
        ] {
            assert_eq!(normalized(sql), expected);
        }
        assert_eq!(normalized(&"é ".repeat(9999)).len(), MAX_BYTES + 3);
    }
}
