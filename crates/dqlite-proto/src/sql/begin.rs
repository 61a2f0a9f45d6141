//! `BEGIN CONCURRENT`, which our nodes know and SQLite does not.

use super::{TokenKind, Tokens};

/// What our clients send. SQLite ignores the name of a transaction, so upstream and older nodes
/// begin an immediate transaction.
pub const BEGIN_CONCURRENT: &str = "BEGIN IMMEDIATE TRANSACTION dqlite_concurrent";

/// Makes a concurrent transaction take the write lock, as any PRAGMA does, and does nothing else.
pub const TAKE_WRITE_LOCK: &str = "PRAGMA dqlite_write_lock";

const SPELLINGS: [&str; 3] = [
    "BEGIN CONCURRENT",
    "BEGIN CONCURRENT TRANSACTION",
    BEGIN_CONCURRENT,
];

/// Returns true if the text is one statement that begins a concurrent transaction.
///
/// ```
/// use dqlite_proto::sql::{BEGIN_CONCURRENT, is_begin_concurrent};
/// assert!(is_begin_concurrent("begin /* now */ concurrent;"));
/// assert!(is_begin_concurrent(BEGIN_CONCURRENT) && !is_begin_concurrent("BEGIN IMMEDIATE"));
/// ```
pub fn is_begin_concurrent(text: &str) -> bool {
    let words = Tokens::new(text.as_bytes())
        .filter(|it| !matches!(it.kind, TokenKind::Comment | TokenKind::Semicolon));
    let is_spelt = |spelling: &&str| {
        let mut words = words.clone();
        let mut expected = spelling.split(' ');
        expected.all(|word| words.next().is_some_and(|it| it.is(word))) && words.next().is_none()
    };
    words.clone().next().is_some_and(|it| it.is("BEGIN")) && SPELLINGS.iter().any(is_spelt)
}
