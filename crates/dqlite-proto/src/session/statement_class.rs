//! What a statement means for the next session of its connection. PURE.
//!
//! Drivers send one statement in each request, so only the first statement of a text counts.

use crate::extensions::session_state::Counters;
use crate::sql::{self, PragmaEffect, Statement, StatementKind, Token, TokenKind, Tokens};

/// The number of tokens in `CREATE UNIQUE INDEX IF NOT EXISTS temp.`
const HEAD_TOKENS: usize = 8;
/// An error shows this much of the statement that has made a temporary object.
const SHOWN_BYTES: usize = 60;

/// The class of an outstanding request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Class {
    /// The request is no statement, or the session does not follow the leader.
    Untracked,
    /// An OUTCOME, with the counters that hold if its request is absent.
    Question(Option<Counters>),
    Read,
    Write {
        /// False for other writes, such as a change of the schema.
        changes_rows: bool,
    },
    /// The statement makes a temporary object, or attaches a database. The text is its beginning.
    Temporary(Box<str>),
    Setting(Box<Setting>),
    /// A BEGIN that takes no lock, with its text.
    Begin(Box<str>),
    /// A BEGIN that takes the write lock, or does so on a leader without row locks.
    Lock,
    Commit,
    Rollback,
    /// These three have the name of their savepoint.
    Savepoint(Box<[u8]>),
    Release(Box<[u8]>),
    RollbackTo(Box<[u8]>),
}

/// A PRAGMA that lasts as long as its session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Setting {
    /// The name in lower case, after the schema if the setting has one.
    pub(super) key: String,
    pub(super) sql: String,
}

impl Class {
    pub(super) fn of(text: &str) -> Self {
        // The lexer costs more than the rest of a short statement.
        let verb = text.as_bytes().get(..b"select".len()).unwrap_or_default();
        let is = |word: &str| verb.eq_ignore_ascii_case(word.as_bytes());
        if is("select") {
            return Self::Read;
        }
        if is("insert") || is("update") || is("delete") {
            return Self::Write { changes_rows: true };
        }

        match sql::statements(text).next() {
            Some(statement) => Self::of_statement(&statement),
            None => Self::Read,
        }
    }

    fn of_statement(statement: &Statement<'_>) -> Self {
        let text = statement.sql().unwrap_or_default();
        match statement.kind {
            StatementKind::Begin if takes_lock(text) => Self::Lock,
            StatementKind::Begin => Self::Begin(text.into()),
            StatementKind::Commit => Self::Commit,
            StatementKind::Rollback => Self::Rollback,
            StatementKind::Savepoint => Self::Savepoint(last_name(text)),
            StatementKind::Release => Self::Release(last_name(text)),
            StatementKind::RollbackTo => Self::RollbackTo(last_name(text)),
            StatementKind::Attach => Self::Temporary(shown(text)),
            StatementKind::Create if is_temporary(text) => Self::Temporary(shown(text)),
            StatementKind::Pragma if let Some(setting) = Setting::of(statement, text) => {
                Self::Setting(Box::new(setting))
            }
            _ if statement.may_write() => Self::Write {
                changes_rows: statement.kind.counts_rows(),
            },
            _ => Self::Read,
        }
    }

    pub(super) const fn is_write(&self) -> bool {
        matches!(self, Self::Write { .. })
    }

    /// Returns true if the node gives the request a number.
    pub(super) const fn is_statement(&self) -> bool {
        !matches!(self, Self::Untracked | Self::Question(_))
    }

    /// Returns true if the outcome can be unknown when the reply is lost.
    pub(super) const fn may_commit(&self, in_transaction: bool) -> bool {
        match self {
            Self::Commit | Self::Release(_) => true,
            Self::Untracked
            | Self::Question(_)
            | Self::Read
            | Self::Begin(_)
            | Self::Lock
            | Self::Rollback => false,
            _ => !in_transaction,
        }
    }
}

impl Setting {
    /// Returns `None` for a PRAGMA that must not run again, such as `user_version = 1`.
    fn of(statement: &Statement<'_>, text: &str) -> Option<Self> {
        let pragma = statement.pragma?;
        let name = String::from_utf8_lossy(pragma.name).to_ascii_lowercase();

        let head: Vec<_> = words(text).take(4).collect();
        let (schema, name_start) = match head.as_slice() {
            [_, schema, dot, name] if dot.kind == TokenKind::Dot => (Some(schema), name.start),
            [_, name, ..] => (None, name.start),
            _ => return None,
        };

        let prefix = match (pragma.effect(), schema) {
            // SQLite ignores the schema of these, but fails if a new session lacks that schema.
            (PragmaEffect::SetsSession, _) | (PragmaEffect::SetsSchema, None) => "",
            (PragmaEffect::SetsSchema, Some(schema)) if is_name(schema, "main") => "main.",
            (PragmaEffect::SetsSchema, Some(schema)) if is_name(schema, "temp") => "temp.",
            // The setting of an attached database ends with that database.
            _ => return None,
        };
        Some(Self {
            key: format!("{prefix}{name}"),
            sql: format!("PRAGMA {prefix}{}", text.get(name_start..)?),
        })
    }
}

pub(super) fn takes_lock(begin: &str) -> bool {
    let mode = words(begin).nth(1);
    mode.is_some_and(|it| it.is("immediate") || it.is("exclusive"))
        && !sql::is_begin_concurrent(begin)
}

/// Returns true if a CREATE makes something that ends with its session.
fn is_temporary(text: &str) -> bool {
    let head: Vec<_> = words(text).take(HEAD_TOKENS).collect();
    let has_keyword = head
        .get(1)
        .is_some_and(|word| word.is("temp") || word.is("temporary"));

    // In `CREATE VIEW v AS SELECT temp.a`, the schema belongs to the query.
    let mut pairs = head
        .windows(2)
        .take_while(|pair| !pair.iter().any(|it| it.is("as")));
    has_keyword
        || pairs.any(|it| matches!(it, [a, b] if is_name(a, "temp") && b.kind == TokenKind::Dot))
}

/// The last word in lower case, because SQLite ignores the case of a savepoint's name.
fn last_name(text: &str) -> Box<[u8]> {
    let name = words(text).last().map(|word| sql::unquoted(&word));
    name.unwrap_or_default().to_ascii_lowercase().into()
}

fn shown(text: &str) -> Box<str> {
    match text.split_at(text.floor_char_boundary(SHOWN_BYTES)) {
        (all, "") => all.into(),
        (beginning, _) => format!("{beginning}...").into(),
    }
}

fn is_name(token: &Token<'_>, name: &str) -> bool {
    sql::unquoted(token).eq_ignore_ascii_case(name.as_bytes())
}

fn words(text: &str) -> impl Iterator<Item = Token<'_>> {
    let is_word = |it: &Token<'_>| !matches!(it.kind, TokenKind::Comment | TokenKind::Semicolon);
    Tokens::new(text.as_bytes()).filter(is_word)
}
