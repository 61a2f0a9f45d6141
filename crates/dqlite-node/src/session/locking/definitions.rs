//! What only the text of a definition tells, because no PRAGMA does. PURE.

use dqlite_proto::sql::{Token, TokenKind, Tokens};

/// The parts of a `CREATE INDEX`.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct IndexParts<'a> {
    /// The columns and expressions, without their order.
    pub(super) terms: Vec<&'a str>,
    pub(super) condition: Option<&'a str>,
}

/// `None` if the text has no list of terms.
pub(super) fn index_parts(definition: &str) -> Option<IndexParts<'_>> {
    let tokens = tokens(definition);
    let text = |part: &[Token<'_>]| definition.get(part.first()?.start..part.last()?.end());

    let mut start = 1 + tokens.iter().position(|it| it.kind == TokenKind::Open)?;
    let (mut terms, mut depth) = (Vec::new(), 0_usize);
    for (place, token) in tokens.iter().enumerate().skip(start) {
        match token.kind {
            TokenKind::Open => depth += 1,
            TokenKind::Close if depth > 0 => depth -= 1,
            TokenKind::Comma | TokenKind::Close if depth == 0 => {
                terms.push(text(without_order(&tokens[start..place]))?);
                start = place + 1;

                if token.kind == TokenKind::Close {
                    // The word WHERE comes first.
                    let condition = tokens.get(start + 1..).and_then(text);
                    return Some(IndexParts { terms, condition });
                }
            }
            _ => {}
        }
    }
    None
}

/// Tells for each foreign key of a `CREATE TABLE` whether it is deferred, in the order of the text.
pub(super) fn deferred_keys(definition: &str) -> Vec<bool> {
    let tokens = tokens(definition);

    // SQLite gives such a clause to the last key before it, also to that of an earlier column.
    let mut keys = Vec::new();
    for (place, token) in tokens.iter().enumerate() {
        if token.is("REFERENCES") {
            keys.push(false);
        } else if token.is("DEFERRABLE")
            && let Some(is_deferred) = keys.last_mut()
        {
            let has = |place: usize, word| tokens.get(place).is_some_and(|it| it.is(word));
            *is_deferred =
                !has(place - 1, "NOT") && has(place + 1, "INITIALLY") && has(place + 2, "DEFERRED");
        }
    }
    keys
}

/// Returns true if a statement, a table or a trigger may pass over a duplicate without a change
/// and without an error: by `IGNORE`, `DO NOTHING`, or an upsert with a condition.
pub(super) fn may_ignore_duplicates(text: &str) -> bool {
    let mut is_upsert = false;
    for token in Tokens::new(text.as_bytes()) {
        is_upsert |= token.is("CONFLICT");
        if token.is("IGNORE") || token.is("NOTHING") || (is_upsert && token.is("WHERE")) {
            return true;
        }
    }
    false
}

/// The names in a definition that may be those of functions or collations.
pub(super) fn callable_names(definition: &str) -> Vec<&str> {
    let tokens = tokens(definition);
    let mut names = Vec::new();
    for [token, next] in tokens.array_windows() {
        // An operator such as LIKE calls the function of its name.
        let is_operator = ["LIKE", "GLOB", "REGEXP", "MATCH"].map(|it| token.is(it));
        let name = if token.is("COLLATE") {
            next
        } else if next.kind == TokenKind::Open || is_operator.contains(&true) {
            token
        } else {
            continue;
        };
        names.extend(definition.get(name.start..name.end()));
    }
    names
}

fn tokens(definition: &str) -> Vec<Token<'_>> {
    let mut tokens: Vec<_> = Tokens::new(definition.as_bytes()).collect();
    tokens.retain(|it| !matches!(it.kind, TokenKind::Comment | TokenKind::Semicolon));
    tokens
}

fn without_order<'t, 'a>(term: &'t [Token<'a>]) -> &'t [Token<'a>] {
    match term {
        [rest @ .., last] if !rest.is_empty() && (last.is("ASC") || last.is("DESC")) => rest,
        _ => term,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn index_is_split_outside_of_quotes_comments_and_calls() {
        let sql = "CREATE UNIQUE INDEX \"i(\" ON t /* ( */ (substr(a, ',)') DESC, \"b,\" COLLATE \
                   NOCASE, desc) WHERE (a > 1) -- end";
        let expected = IndexParts {
            terms: vec!["substr(a, ',)')", "\"b,\" COLLATE NOCASE", "desc"],
            condition: Some("(a > 1)"),
        };
        assert_eq!(index_parts(sql), Some(expected));
        assert_eq!(
            index_parts("CREATE INDEX i ON t (a)").unwrap().condition,
            None
        );
    }

    #[test]
    fn only_one_form_of_the_clause_defers_a_key() {
        let sql = "CREATE TABLE t (a REFERENCES p DEFERRABLE INITIALLY DEFERRED, \
                   b REFERENCES p NOT DEFERRABLE INITIALLY DEFERRED, c REFERENCES p DEFERRABLE, \
                   d REFERENCES p DEFAULT 'REFERENCES', e deferrable /* ! */ initially deferred)";
        assert_eq!(deferred_keys(sql), [true, false, false, true]);
    }

    #[test]
    fn upsert_may_ignore_only_with_a_condition() {
        let upsert = "INSERT INTO t SELECT 1 WHERE 1 ON CONFLICT DO UPDATE SET a = 'nothing'";
        assert!(!may_ignore_duplicates(upsert));
        assert!(may_ignore_duplicates(&format!("{upsert} WHERE a")));
        assert!(may_ignore_duplicates("insert or ignore INTO t VALUES (1)"));
    }
}
