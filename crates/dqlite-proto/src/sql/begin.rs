//! The kinds of transactions that our nodes know and SQLite does not.

use super::{Token, TokenKind, Tokens};

/// What our clients send. SQLite ignores the name of a transaction, so upstream nodes
/// begin an immediate transaction.
pub const BEGIN_CONCURRENT: &str = "BEGIN IMMEDIATE TRANSACTION dqlite_concurrent";

/// Begins a transaction that holds the write lock, but yields it to writers that have waited for
/// long. It then goes on as a deferred transaction. After its first write, it no longer yields.
///
/// Upstream and version 0.4.0 begin an immediate transaction.
pub const BEGIN_YIELDING: &str = "BEGIN IMMEDIATE TRANSACTION dqlite_yielding";

/// Begins a transaction at the level READ COMMITTED. It locks the rows that it writes, and has the
/// write lock only while one of its statements writes.
///
/// Upstream and version 0.4.0 begin an immediate transaction.
pub const BEGIN_READ_COMMITTED: &str = "BEGIN IMMEDIATE TRANSACTION dqlite_rows";

/// Makes the open transaction take the write lock as its first write would, and does nothing else.
/// Version 0.4.0 obeys it only in a concurrent transaction.
pub const TAKE_WRITE_LOCK: &str = "PRAGMA dqlite_write_lock";

/// Returns true if the text is one statement that begins a concurrent transaction.
///
/// ```
/// use dqlite_proto::sql::{BEGIN_CONCURRENT, is_begin_concurrent};
/// assert!(is_begin_concurrent("begin /* now */ concurrent;"));
/// assert!(is_begin_concurrent(BEGIN_CONCURRENT) && !is_begin_concurrent("BEGIN IMMEDIATE"));
/// ```
pub fn is_begin_concurrent(text: &str) -> bool {
    let mut words = words(text);
    if !words.next().is_some_and(|it| it.is("BEGIN")) {
        return false;
    }

    match [words.next(), words.next(), words.next(), words.next()] {
        [Some(mode), None, ..] => mode.is("CONCURRENT"),
        [Some(mode), Some(noun), None, _] => mode.is("CONCURRENT") && noun.is("TRANSACTION"),
        [Some(mode), Some(noun), Some(name), None] => {
            mode.is("IMMEDIATE") && noun.is("TRANSACTION") && name.is("dqlite_concurrent")
        }
        _ => false,
    }
}

/// Returns true if the text is [`BEGIN_YIELDING`]. A hook of an ORM may have added a comment.
pub fn is_begin_yielding(text: &str) -> bool {
    has_words_of(text, BEGIN_YIELDING)
}

/// Returns true if the text is [`BEGIN_READ_COMMITTED`], apart from comments.
pub fn is_begin_read_committed(text: &str) -> bool {
    has_words_of(text, BEGIN_READ_COMMITTED)
}

fn has_words_of(text: &str, statement: &str) -> bool {
    let mut words = words(text);
    let mut expected = statement.split(' ');
    expected.all(|word| words.next().is_some_and(|it| it.is(word))) && words.next().is_none()
}

fn words(text: &str) -> impl Iterator<Item = Token<'_>> {
    let is_word = |it: &Token<'_>| !matches!(it.kind, TokenKind::Comment | TokenKind::Semicolon);
    Tokens::new(text.as_bytes()).filter(is_word)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn yielding_transaction_begins_despite_comments() {
        assert!(is_begin_yielding(&format!(
            "/* a */ {BEGIN_YIELDING} /* b */;"
        )));
        for text in ["", "BEGIN IMMEDIATE TRANSACTION", BEGIN_CONCURRENT] {
            assert!(!is_begin_yielding(text), "{text}");
        }
        assert!(!is_begin_yielding(&format!("{BEGIN_YIELDING} other")));
    }

    #[test]
    fn only_three_spellings_begin_a_concurrent_transaction() {
        for text in [
            "BEGIN CONCURRENT",
            "BEGIN CONCURRENT TRANSACTION",
            BEGIN_CONCURRENT,
        ] {
            assert!(is_begin_concurrent(text), "{text}");
            assert!(!is_begin_concurrent(&format!("{text} other")), "{text}");

            for word in text.split(' ') {
                let changed = text.replace(word, "other");
                assert!(!is_begin_concurrent(&changed), "{changed}");
            }
        }
        for text in ["", "BEGIN", "BEGIN IMMEDIATE TRANSACTION"] {
            assert!(!is_begin_concurrent(text), "{text}");
        }
    }
}
