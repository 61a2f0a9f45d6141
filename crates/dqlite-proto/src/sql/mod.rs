//! A lexer for SQL. It finds the end, the kind and the parameters of statements.
//!
//! It knows SQLite's tokens, but not its grammar. It splits scripts, resolves named parameters, and
//! finds writes that return rows. Whether a text is valid is decided by the server.

mod begin;
pub mod locking;
mod one_writer;
mod parameters;
mod pragmas;
mod token;

use std::collections::BTreeSet;
use std::str;

use crate::outcome::Effect;

pub use begin::{
    BEGIN_CONCURRENT, BEGIN_READ_COMMITTED, BEGIN_YIELDING, TAKE_WRITE_LOCK, is_begin_concurrent,
    is_begin_read_committed, is_begin_yielding,
};
pub use one_writer::calls_lock_function;
pub(crate) use one_writer::without_lock_functions;
pub use parameters::{MixedParameters, Parameters, PositionalValues, ordinal};
pub use pragmas::{PragmaEffect, pragma_substitute};
pub use token::{Token, TokenKind, Tokens};

/// Splits a text into its statements. Blanks, comments and extra semicolons are skipped.
pub fn statements<T: AsRef<[u8]> + ?Sized>(text: &T) -> Statements<'_> {
    let text = text.as_ref();
    Statements {
        text,
        tokens: Tokens::new(text),
    }
}

/// Returns true if the text ends with a complete statement, so that a shell can send it.
pub fn is_complete<T: AsRef<[u8]> + ?Sized>(text: &T) -> bool {
    let text = text.as_ref();
    !Tokens::new(text).any(|token| token.open)
        && statements(text)
            .last()
            .is_some_and(|statement| statement.terminated)
}

/// Returns a name as a quoted identifier.
pub fn quote_identifier(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

/// One statement of a text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Statement<'a> {
    /// Its bytes, from the first token to the end of its `;`.
    pub text: &'a [u8],
    /// Its offset in the whole text, in bytes.
    pub start: usize,
    /// True if it ends with `;`.
    pub terminated: bool,
    /// Its kind, which follows from its verb.
    pub kind: StatementKind,
    /// True if it is a write with a RETURNING clause. An unquoted column with that name may be
    /// mistaken for one.
    pub returning: bool,
    /// True if a conflict rolls back the whole transaction (`OR ROLLBACK`).
    pub or_rollback: bool,
    /// The pragma, if it is one.
    pub pragma: Option<Pragma<'a>>,
    /// Its parameters.
    pub parameters: Parameters<'a>,
}

impl<'a> Statement<'a> {
    /// The offset of its end in the whole text. The next statement begins there or later.
    pub const fn end(&self) -> usize {
        self.start.saturating_add(self.text.len())
    }

    /// The text; `None` if it is not UTF-8.
    pub fn sql(&self) -> Option<&'a str> {
        str::from_utf8(self.text).ok()
    }

    /// Returns true if it may change something. Unknown statements may.
    pub fn may_write(&self) -> bool {
        match self.kind {
            StatementKind::Select | StatementKind::Values | StatementKind::Explain => false,
            StatementKind::Pragma => self.pragma.is_none_or(Pragma::may_write),
            _ => true,
        }
    }

    /// Returns the effect on the database, which decides the outcome when the reply is lost.
    ///
    /// `is_nested` is true if a transaction stays open after this statement whatever it does. It
    /// matters for RELEASE: releasing the savepoint that began the transaction commits it.
    pub fn effect(&self, is_nested: bool) -> Effect {
        match self.kind {
            StatementKind::Commit => Effect::Commit,
            StatementKind::Release if !is_nested => Effect::Commit,
            // If the reply to one of these is lost, nothing is stored.
            StatementKind::Begin | StatementKind::Rollback => Effect::Read,
            _ if self.may_write() => Effect::Write,
            _ => Effect::Read,
        }
    }

    /// Returns true if it must be sent with QUERY. PRAGMA optimize returns rows and must not: an
    /// upstream server blocks all later writers after it.
    pub fn is_query(&self) -> bool {
        self.returns_rows() && !self.pragma.is_some_and(|pragma| pragma.is("optimize"))
    }

    /// Returns true if it is worth keeping prepared, and safe.
    pub fn is_preparable(&self) -> bool {
        (self.kind == StatementKind::Select || self.kind.counts_rows()) && self.has_fixed_columns()
    }

    /// Returns true if its columns follow from its text, so that it may stay prepared. After a
    /// change of the schema, servers announce the old columns for the first `SELECT *`. In doubt it
    /// returns false.
    pub fn has_fixed_columns(&self) -> bool {
        let at = |index: usize| self.text.get(index).copied();
        let mut stars = (0..self.text.len()).filter(|index| at(*index) == Some(b'*'));
        !self.returns_rows()
            || stars.all(|star| {
                let before = star.checked_sub(1).and_then(at);
                let after = self.text.get(star.saturating_add(1)..).unwrap_or_default();
                let is_product = matches!(after.trim_ascii_start(), [b'0'..=b'9' | b'?', ..]);
                is_product || before == Some(b'(') && after.starts_with(b")")
            })
    }

    /// Returns true if it returns rows.
    pub const fn returns_rows(&self) -> bool {
        self.returning
            || matches!(
                self.kind,
                StatementKind::Select
                    | StatementKind::Values
                    | StatementKind::Explain
                    | StatementKind::Pragma
            )
    }
}

/// The kind of a statement.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[expect(missing_docs, reason = "SQL's own words")]
pub enum StatementKind {
    Alter,
    Analyze,
    Attach,
    Begin,
    Commit,
    Create,
    Delete,
    Detach,
    Drop,
    Explain,
    Insert,
    Pragma,
    Reindex,
    Release,
    Replace,
    /// ROLLBACK of the whole transaction.
    Rollback,
    /// ROLLBACK TO a savepoint.
    RollbackTo,
    Savepoint,
    Select,
    Update,
    Vacuum,
    Values,
    /// An unknown verb.
    Other,
}

impl StatementKind {
    const VERBS: [(&'static str, Self); 22] = [
        ("select", Self::Select),
        ("insert", Self::Insert),
        ("update", Self::Update),
        ("delete", Self::Delete),
        ("begin", Self::Begin),
        ("commit", Self::Commit),
        ("rollback", Self::Rollback),
        ("replace", Self::Replace),
        ("pragma", Self::Pragma),
        ("create", Self::Create),
        ("drop", Self::Drop),
        ("alter", Self::Alter),
        ("savepoint", Self::Savepoint),
        ("release", Self::Release),
        ("values", Self::Values),
        ("end", Self::Commit),
        ("explain", Self::Explain),
        ("analyze", Self::Analyze),
        ("attach", Self::Attach),
        ("detach", Self::Detach),
        ("reindex", Self::Reindex),
        ("vacuum", Self::Vacuum),
    ];

    fn of(verb: &Token<'_>) -> Self {
        let found = Self::VERBS.iter().find(|(word, _)| verb.is(word));
        found.map_or(Self::Other, |(_, kind)| *kind)
    }

    /// The verb in lower case; `other` for an unknown one.
    pub fn verb(self) -> &'static str {
        match Self::VERBS.iter().find(|(_, kind)| *kind == self) {
            Some((verb, _)) => verb,
            None if self == Self::RollbackTo => "rollback to",
            None => "other",
        }
    }

    /// Returns those numbers of a reply that belong to this statement: the changed rows, and the id
    /// of the last inserted row. A server repeats earlier numbers if a statement has none.
    pub fn own_numbers(
        self,
        rows_affected: u64,
        last_insert_id: i64,
    ) -> (Option<u64>, Option<i64>) {
        let has_inserted = self.sets_last_insert_id() && rows_affected > 0;
        (
            self.counts_rows().then_some(rows_affected),
            has_inserted.then_some(last_insert_id),
        )
    }

    /// Returns true if it sets the number of changed rows.
    pub const fn counts_rows(self) -> bool {
        matches!(
            self,
            Self::Insert | Self::Replace | Self::Update | Self::Delete
        )
    }

    /// Returns true if it sets the id of the last inserted row.
    pub const fn sets_last_insert_id(self) -> bool {
        matches!(self, Self::Insert | Self::Replace)
    }

    /// Returns true if it begins or ends a transaction or savepoint. A request that depends on it
    /// must wait for its reply.
    pub const fn controls_transaction(self) -> bool {
        matches!(
            self,
            Self::Begin
                | Self::Commit
                | Self::Rollback
                | Self::RollbackTo
                | Self::Savepoint
                | Self::Release
        )
    }
}

/// A pragma.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pragma<'a> {
    /// Its name without quotes.
    pub name: &'a [u8],
    /// True if it has a value.
    pub has_value: bool,
}

impl Pragma<'_> {
    /// Returns true if this is its name, regardless of case.
    pub fn is(self, name: &str) -> bool {
        self.name.eq_ignore_ascii_case(name.as_bytes())
    }

    fn may_write(self) -> bool {
        // A node refuses the checkpoint, but SQLite would write.
        self.has_value || self.effect() == PragmaEffect::Writes || self.is("wal_checkpoint")
    }
}

/// Iterates over the statements of a text.
#[derive(Clone, Debug)]
pub struct Statements<'a> {
    text: &'a [u8],
    tokens: Tokens<'a>,
}

impl<'a> Iterator for Statements<'a> {
    type Item = Statement<'a>;

    fn next(&mut self) -> Option<Statement<'a>> {
        let mut reading: Option<StatementReader<'a>> = None;
        for token in self.tokens.by_ref() {
            match token.kind {
                TokenKind::Comment => {}
                TokenKind::Semicolon if reading.is_none() => {}
                TokenKind::Semicolon
                    if reading.as_ref().is_some_and(StatementReader::ends_here) =>
                {
                    return reading.and_then(|reading| reading.finish(self.text, Some(&token)));
                }
                _ => reading
                    .get_or_insert_with(|| StatementReader::new(&token))
                    .read(&token),
            }
        }
        reading.and_then(|reading| reading.finish(self.text, None))
    }
}

/// A statement while it is being read.
struct StatementReader<'a> {
    statement: Statement<'a>,
    end: usize,
    last: Token<'a>,
    /// True if a `;` precedes that token in the body of a trigger.
    follows_semicolon: bool,
    depth: u32,
    head: Head,
    /// True after the word RETURNING, until the next token shows whether it is a clause.
    maybe_returning: bool,
    /// For [`Parameters::add`].
    later_names: BTreeSet<&'a [u8]>,
}

/// The state at the beginning of a statement.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Head {
    Verb,
    /// After EXPLAIN: the explained statement determines the end.
    Explained,
    /// Among the common tables of WITH.
    With,
    /// After CREATE: it may be a trigger.
    Create,
    Trigger,
    /// After PRAGMA.
    Pragma,
    /// After ROLLBACK: TO may follow.
    Rollback,
    Body,
}

impl<'a> StatementReader<'a> {
    fn new(first: &Token<'a>) -> Self {
        let statement = Statement {
            text: &[],
            start: first.start,
            terminated: false,
            kind: StatementKind::Other,
            returning: false,
            or_rollback: false,
            pragma: None,
            parameters: Parameters::default(),
        };
        Self {
            statement,
            end: first.start,
            last: *first,
            follows_semicolon: false,
            depth: 0,
            head: Head::Verb,
            maybe_returning: false,
            later_names: BTreeSet::new(),
        }
    }

    /// Returns true if a `;` ends the statement here. The body of a trigger ends with `; END`.
    fn ends_here(&self) -> bool {
        self.head != Head::Trigger || (self.last.is("END") && self.follows_semicolon)
    }

    fn finish(mut self, text: &'a [u8], semicolon: Option<&Token<'a>>) -> Option<Statement<'a>> {
        let end = semicolon.map_or(self.end, Token::end);
        self.statement.text = text.get(self.statement.start..end)?;
        self.statement.terminated = semicolon.is_some();
        Some(self.statement)
    }

    fn read(&mut self, token: &Token<'a>) {
        self.end = token.end();
        if self.maybe_returning {
            let name = matches!(token.kind, TokenKind::Dot | TokenKind::Comma);
            self.statement.returning |= !name && token.text != b"=";
            self.maybe_returning = false;
        }
        match token.kind {
            TokenKind::Open => self.depth = self.depth.saturating_add(1),
            TokenKind::Close => self.depth = self.depth.saturating_sub(1),
            TokenKind::Parameter => self
                .statement
                .parameters
                .add(token.text, &mut self.later_names),
            TokenKind::Word => self.word(token),
            _ => {}
        }
        self.head(token);
        self.follows_semicolon = self.last.kind == TokenKind::Semicolon;
        self.last = *token;
    }

    fn word(&mut self, token: &Token<'a>) {
        let last = self.last;
        if token.is("ROLLBACK") && last.is("OR") {
            self.statement.or_rollback = true;
        }
        if self.depth == 0
            && token.is("RETURNING")
            && (self.statement.kind.counts_rows() || self.head == Head::With)
        {
            let kinds = [TokenKind::Dot, TokenKind::Comma, TokenKind::Operator];
            self.maybe_returning = !kinds.contains(&last.kind) && !last.is("SET");
        }
    }

    /// Handles the first tokens, which determine the kind.
    fn head(&mut self, token: &Token<'a>) {
        match self.head {
            Head::Verb | Head::Explained => self.verb(token),
            Head::With if self.depth == 0 && token.kind == TokenKind::Word => {
                let follows_table = self.last.kind == TokenKind::Close;
                if follows_table && !token.is("AS") {
                    self.statement.kind = StatementKind::of(token);
                    self.head = Head::Body;
                }
            }
            Head::Create if token.is("TRIGGER") => self.head = Head::Trigger,
            Head::Create if !token.is("TEMP") && !token.is("TEMPORARY") => self.head = Head::Body,
            Head::Rollback if token.is("TO") => {
                self.statement.kind = StatementKind::RollbackTo;
                self.head = Head::Body;
            }
            Head::Pragma => self.pragma(token),
            _ => {}
        }
    }

    fn verb(&mut self, token: &Token<'a>) {
        let explained = self.head == Head::Explained;
        if explained && (token.is("QUERY") || token.is("PLAN")) {
            return;
        }
        let kind = StatementKind::of(token);
        self.head = match kind {
            StatementKind::Explain => Head::Explained,
            StatementKind::Create => Head::Create,
            StatementKind::Pragma if !explained => Head::Pragma,
            StatementKind::Rollback if !explained => Head::Rollback,
            _ if token.is("WITH") && !explained => Head::With,
            _ => Head::Body,
        };
        if !explained {
            self.statement.kind = kind;
        }
    }

    /// `PRAGMA schema.name = value` or `name(value)`.
    fn pragma(&mut self, token: &Token<'a>) {
        match (token.kind, &mut self.statement.pragma) {
            (TokenKind::Dot, _) => self.statement.pragma = None,
            (TokenKind::Word | TokenKind::Quoted | TokenKind::Text, pragma @ None) => {
                *pragma = Some(Pragma {
                    name: unquoted(token),
                    has_value: false,
                });
            }
            (_, Some(pragma)) => {
                pragma.has_value = true;
                self.head = Head::Body;
            }
            _ => self.head = Head::Body,
        }
    }
}

pub(crate) fn unquoted<'a>(token: &Token<'a>) -> &'a [u8] {
    match token.text {
        [_, name @ .., _] if token.kind != TokenKind::Word => name,
        name => name,
    }
}
