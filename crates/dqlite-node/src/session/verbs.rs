//! What the first words of a statement say about it. PURE.

use dqlite_proto::sql::{self, PragmaEffect, StatementKind, Token, TokenKind, Tokens};

/// What a statement may write. The first word tells it, so that every statement can afford this.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Write {
    /// The statement is read-only.
    Nothing,
    /// The statement changes rows, and may be an INSERT.
    NewRows,
    /// The statement is an UPDATE or a DELETE.
    OldRows,
    /// The statement is a BEGIN that takes the write lock.
    Lock,
    /// The statement may need no write lock, such as `DROP TABLE IF EXISTS`.
    Other,
}

impl Write {
    pub(super) fn of(text: &str, is_read_only: bool) -> Self {
        if is_read_only {
            return Self::Nothing;
        }

        match first_word(text) {
            Some(word) if word.is("insert") || word.is("replace") || word.is("with") => {
                Self::NewRows
            }
            Some(word) if word.is("update") || word.is("delete") => Self::OldRows,
            Some(word) if word.is("begin") => Self::Lock,
            _ => Self::Other,
        }
    }

    /// Returns true if the statement sets `changes()`.
    pub(super) const fn counts_rows(self) -> bool {
        matches!(self, Self::NewRows | Self::OldRows)
    }

    pub(super) const fn always_locks(self) -> bool {
        !matches!(self, Self::Nothing | Self::Other)
    }
}

pub(super) fn begins_transaction(text: &str) -> bool {
    matches!(kind(text), StatementKind::Begin | StatementKind::Savepoint)
}

/// Returns true for the PRAGMA by which a transaction asks for the write lock. The
/// drivers send it before a query `FOR UPDATE`. SQLite ignores it.
pub(super) fn is_lock_request(text: &str) -> bool {
    let pragma = sql::statements(text).next().and_then(|it| it.pragma);
    pragma.is_some_and(|it| it.is("dqlite_write_lock"))
}

/// Returns true for the PRAGMA by which a driver sets its wait for locks.
pub(super) fn sets_busy_timeout(text: &str) -> bool {
    let pragma = sql::statements(text).next().and_then(|it| it.pragma);
    pragma.is_some_and(|it| it.is("dqlite_busy_timeout"))
}

/// Returns true if a statement that only reads is a query, and neither a PRAGMA nor a plan.
pub(super) fn is_select(text: &str) -> bool {
    first_word(text).is_some_and(|word| word.is("select") || word.is("with") || word.is("values"))
}

/// The name in a valid SAVEPOINT, RELEASE or ROLLBACK TO.
pub(super) fn savepoint_name(text: &str) -> String {
    let tokens = Tokens::new(text.as_bytes());
    let words = tokens.filter(|it| !matches!(it.kind, TokenKind::Comment | TokenKind::Semicolon));
    words
        .last()
        .map_or_default(|name| unquoted(&text[name.start..name.end()]))
}

/// A name without its quotes.
pub(super) fn unquoted(name: &str) -> String {
    let inside = || name.get(1..name.len() - 1).unwrap_or_default();
    match name.get(..1) {
        Some(quote @ ("\"" | "'" | "`")) => inside().replace(&quote.repeat(2), quote),
        Some("[") => inside().to_owned(),
        _ => name.to_owned(),
    }
}

/// Returns true for the statements by which the clients store a token, and remove old ones.
pub(super) fn is_about_token(text: &str) -> bool {
    // They begin with `INSERT INTO` or `DELETE FROM`. A hook of an ORM may put a comment in front.
    let mut tokens = Tokens::new(text.as_bytes()).filter(|it| it.kind != TokenKind::Comment);
    tokens.nth(2).is_some_and(|it| it.is("_dqlite_tokens"))
}

/// Returns true for a PRAGMA or an EXPLAIN that a second run can compare like a query.
pub(super) fn is_inspection(text: &str) -> bool {
    let Some(first) = sql::statements(text).next() else {
        return false;
    };

    // A plain EXPLAIN shows addresses. And an explained PRAGMA acts when it is prepared.
    if first.kind == StatementKind::Explain {
        let mut tokens = Tokens::new(first.text).filter(|it| it.kind != TokenKind::Comment);
        return tokens.nth(1).is_some_and(|it| it.is("query")) && !tokens.any(|it| it.is("pragma"));
    }

    // Each new transaction has another `data_version`, and so has the second run.
    let Some(pragma) = first.pragma.filter(|it| !it.is("data_version")) else {
        return false;
    };
    pragma.effect().only_reads() && !is_assigning_pragma(text)
}

/// Returns true if the reply to this inspection follows from the schema and the session alone.
pub(super) fn inspects_only_schema(text: &str) -> bool {
    let pragma = sql::statements(text).next().and_then(|it| it.pragma);
    kind(text) == StatementKind::Explain
        || pragma.is_some_and(|it| it.effect() == PragmaEffect::ReadsSchema)
}

/// Returns true for a PRAGMA that decides which triggers a statement runs.
pub(super) fn changes_triggers(text: &str) -> bool {
    let pragma = sql::statements(text).next().and_then(|it| it.pragma);
    pragma.is_some_and(|it| it.is("foreign_keys") || it.is("recursive_triggers"))
}

/// The value of the PRAGMA by which a driver switches foreign keys in a transaction that it has
/// begun by itself. For SQLite, and so for upstream, the last words are a comment.
pub(super) fn foreign_keys_at_once(text: &str) -> Option<bool> {
    match text {
        "PRAGMA foreign_keys = ON /* at once */" => Some(true),
        "PRAGMA foreign_keys = OFF /* at once */" => Some(false),
        _ => None,
    }
}

/// Returns true for a statement that a client needs to free the memory of its session.
pub(super) fn may_free_memory(text: &str) -> bool {
    const VERBS: [&str; 7] = [
        "drop", "delete", "detach", "begin", "commit", "end", "rollback",
    ];
    first_word(text).is_some_and(|word| VERBS.iter().any(|verb| word.is(verb)))
}

/// Returns true for a statement of the form `PRAGMA name = value`.
pub(super) fn is_assigning_pragma(text: &str) -> bool {
    let is_equals = |token: Token<'_>| text.get(token.start..token.end()) == Some("=");
    kind(text) == StatementKind::Pragma && Tokens::new(text.as_bytes()).any(is_equals)
}

/// The text that SQLite gets. For SQLite, concurrent and yielding transactions are deferred ones.
pub(super) fn for_sqlite(text: &str) -> &str {
    if sql::is_begin_concurrent(text) || sql::is_begin_yielding(text) {
        "BEGIN"
    } else {
        text
    }
}

/// The kind of the first statement; `Other` if the text has none.
pub(super) fn kind(text: &str) -> StatementKind {
    let first = sql::statements(text).next();
    first.map_or(StatementKind::Other, |it| it.kind)
}

fn first_word(text: &str) -> Option<Token<'_>> {
    let mut tokens = Tokens::new(text.as_bytes());
    tokens.find(|it| !matches!(it.kind, TokenKind::Comment | TokenKind::Semicolon))
}
