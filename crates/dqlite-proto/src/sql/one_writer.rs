//! Lets a query that [locks rows](super::locking) run on a leader without row locks. PURE.
//!
//! Such a leader runs the query's transaction with its one writer. So the transaction has each row
//! already, and no other has any.

use super::locking::{IS_LOCKED, LOCK, LOCK_NOWAIT};
use super::{Token, TokenKind, Tokens};

/// Returns true if the text calls a function of row locks. The names must be in lower case.
pub fn calls_lock_function(text: &str) -> bool {
    !calls(text).is_empty()
}

/// Returns the text with a constant for each such call; `None` if it has none.
///
/// The arguments stay, because they may be parameters.
pub(crate) fn without_lock_functions(text: &str) -> Option<String> {
    let calls = calls(text);
    if calls.is_empty() {
        return None;
    }

    let (mut changed, mut copied) = (String::with_capacity(text.len()), 0);
    for Call { name, open } in calls {
        let is_question = name.text == IS_LOCKED.as_bytes();
        changed.push_str(text.get(copied..name.start)?);
        changed.push_str(if is_question {
            "coalesce(0, "
        } else {
            "coalesce(1, "
        });
        copied = open.end();
    }
    changed.push_str(text.get(copied..)?);
    Some(changed)
}

struct Call<'a> {
    name: Token<'a>,
    open: Token<'a>,
}

fn calls(text: &str) -> Vec<Call<'_>> {
    // The lexer costs more than the rest of a short statement.
    if !text.contains(LOCK) && !text.contains(IS_LOCKED) {
        return Vec::new();
    }

    let words: Vec<_> = Tokens::new(text.as_bytes())
        .filter(|it| it.kind != TokenKind::Comment)
        .collect();
    let mut calls = Vec::new();
    for &[name, open, mode] in words.array_windows() {
        let is_name = [LOCK, LOCK_NOWAIT, IS_LOCKED]
            .iter()
            .any(|it| it.as_bytes() == name.text);

        // `INSERT INTO dqlite_lock(a)` names a table.
        let has_mode = matches!(mode.kind, TokenKind::Text | TokenKind::Parameter);
        if is_name && open.kind == TokenKind::Open && has_mode {
            calls.push(Call { name, open });
        }
    }
    calls
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn calls_become_constants() {
        let text = "SELECT 'é' WHERE NOT dqlite_is_locked('share', 't', 'id', ?) \
                    AND dqlite_lock /* c */ (?, 't') AND dqlite_lock_nowait('update', 'u')";
        let expected = "SELECT 'é' WHERE NOT coalesce(0, 'share', 't', 'id', ?) \
                        AND coalesce(1, ?, 't') AND coalesce(1, 'update', 'u')";
        assert_eq!(without_lock_functions(text).as_deref(), Some(expected));
    }

    #[test]
    fn other_text_stays() {
        for text in [
            "SELECT 'dqlite_lock(''update'', ''t'')'",
            "SELECT \"dqlite_lock('update', 't')\" -- dqlite_lock('update', 't')",
            "INSERT INTO dqlite_lock(a) SELECT dqlite_lock FROM my_dqlite_lock('update')",
        ] {
            assert_eq!(without_lock_functions(text), None, "{text}");
        }
    }
}
