//! What the text of a statement says about it, and the values of its parameters. PURE.

use std::collections::HashMap;

use dqlite_proto::sql::{self, StatementKind, Token, TokenKind, Tokens};
use dqlite_proto::{Params, Value};

use crate::error::Error;
use crate::request::Stmt;

/// SQLite's limit.
const MAX_PARAMETERS: usize = 32_766;

/// One statement.
#[derive(Debug)]
pub(crate) struct Statement<'a> {
    pub(crate) text: &'a str,
    lexed: sql::Statement<'a>,
}

/// What a statement can do to the database and to its transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Effect {
    Read,
    /// Any other statement. Outside a transaction it commits.
    Write,
    Begin,
    /// Outside a transaction it begins one.
    Savepoint,
    /// It commits if its savepoint has begun the transaction.
    Release,
    RollbackTo,
    Commit,
    Rollback,
}

impl Effect {
    pub(crate) const fn may_commit(self, in_transaction: bool) -> bool {
        match self {
            Self::Commit | Self::Release => true,
            Self::Write => !in_transaction,
            _ => false,
        }
    }

    pub(crate) const fn may_begin(self) -> bool {
        matches!(self, Self::Begin | Self::Savepoint)
    }
}

impl<'a> Statement<'a> {
    pub(crate) fn all(text: &'a str) -> impl Iterator<Item = Self> {
        sql::statements(text).map(move |lexed| Self {
            // Tokens end at ASCII characters, or with the text.
            text: &text[lexed.start..lexed.end()],
            lexed,
        })
    }

    /// The statement of a text that must have exactly one.
    pub(crate) fn only(text: &'a str) -> Result<Self, Error> {
        let mut all = Self::all(text);
        match (all.next(), all.next()) {
            (Some(statement), None) => Ok(statement),
            (None, _) => Err(Error::new("SQL_PARSE_ERROR", "the text has no statement")),
            (Some(_), Some(_)) => Err(Error::new(
                "SQL_MANY_STATEMENTS",
                "the text has more than one statement; send a batch or a sequence",
            )),
        }
    }

    /// SQLite would take a NUL for the end of the text.
    pub(crate) fn check_text(&self) -> Result<(), Error> {
        if self.text.as_bytes().contains(&0) {
            return Err(Error::input(
                "the SQL text has a NUL; send such text as an argument",
            ));
        }
        Ok(())
    }

    pub(crate) const fn kind(&self) -> StatementKind {
        self.lexed.kind
    }

    pub(crate) const fn returns_rows(&self) -> bool {
        self.lexed.returns_rows()
    }

    pub(crate) fn effect(&self) -> Effect {
        match self.kind() {
            StatementKind::Begin => Effect::Begin,
            StatementKind::Savepoint => Effect::Savepoint,
            StatementKind::Release => Effect::Release,
            StatementKind::RollbackTo => Effect::RollbackTo,
            StatementKind::Commit => Effect::Commit,
            StatementKind::Rollback => Effect::Rollback,
            _ if self.is_reading_pragma() || !self.lexed.may_write() => Effect::Read,
            _ => Effect::Write,
        }
    }

    /// Returns true for libSQL's `BEGIN TRANSACTION READONLY`. To SQLite, the last word is a name.
    pub(crate) fn begins_read_only(&self) -> bool {
        self.kind() == StatementKind::Begin && self.words().any(|it| it.is("readonly"))
    }

    pub(crate) fn drops_table(&self) -> bool {
        self.kind() == StatementKind::Drop && self.words().nth(1).is_some_and(|it| it.is("table"))
    }

    /// Returns true for `ALTER TABLE … RENAME TO`. No name can be `TO` without quotes.
    pub(crate) fn renames_table(&self) -> bool {
        let mut pairs = self.words().zip(self.words().skip(1));
        self.kind() == StatementKind::Alter
            && pairs.any(|(first, second)| first.is("rename") && second.is("to"))
    }

    /// Returns true if SQLite may change something by only preparing the statement.
    pub(crate) fn acts_when_prepared(&self) -> bool {
        match self.lexed.pragma {
            Some(pragma) => pragma.has_value && !self.is_reading_pragma(),
            None => self.kind() == StatementKind::Explain && self.words().any(|it| it.is("pragma")),
        }
    }

    /// The value for which `PRAGMA foreign_keys` asks; `None` for any other statement.
    ///
    /// Only the text has this request, because SQLite ignores it inside a transaction.
    pub(crate) fn requested_foreign_keys(&self) -> Option<bool> {
        let pragma = self.lexed.pragma?;
        if !pragma.is("foreign_keys") || !pragma.has_value {
            return None;
        }

        // SQLite reads `-1`, and each word that it does not know, as off.
        let is_value = |token: &Token<'_>| token.text != b"=" && token.kind != TokenKind::Open;
        let mut rest = self.words().skip_while(is_value).skip(1);
        let is_on = |value: Token<'_>| ["on", "1", "true", "yes"].iter().any(|it| is(&value, it));
        Some(rest.next().is_some_and(is_on))
    }

    /// The name of each parameter with its prefix, in SQLite's order. A `?` has none.
    pub(crate) fn parameter_names(&self) -> Result<Vec<Option<&'a str>>, Error> {
        let parameters = &self.lexed.parameters;
        let count = parameters.count as usize;
        if count > MAX_PARAMETERS {
            let text = format!("a statement may have {MAX_PARAMETERS} parameters at most");
            return Err(Error::input(text));
        }

        let mut names = vec![None; count];
        for (name, number) in &parameters.names {
            names[*number as usize - 1] = str::from_utf8(name).ok();
        }
        Ok(names)
    }

    /// The names that SQLite reports. Unlike those for arguments, they include `?3`.
    pub(crate) fn described_parameters(&self) -> Result<Vec<Option<&'a str>>, Error> {
        let mut names = self.parameter_names()?;
        for token in self.words().filter(|it| it.kind == TokenKind::Parameter) {
            let text = str::from_utf8(token.text).unwrap_or_default();
            let number = text.strip_prefix('?').and_then(|it| it.parse().ok());
            let index = number.and_then(|it: usize| it.checked_sub(1));
            if let Some(name) = index.and_then(|it| names.get_mut(it)) {
                name.get_or_insert(text);
            }
        }
        Ok(names)
    }

    /// Orders the arguments as SQLite numbers the parameters. In `SELECT $2, $1`, the first value
    /// goes to `$2`.
    pub(crate) fn bind(&self, stmt: &Stmt) -> Result<Params, Error> {
        let names = self.parameter_names()?;
        let values = match (stmt.args.len(), stmt.named_args.len()) {
            (given, 0) if given == names.len() => stmt.args.iter().map(|it| &it.0).collect(),
            (given, 0) => {
                let count = names.len();
                let text = format!("the statement has {count} parameters, and {given} arguments");
                return Err(Error::input(text));
            }
            (0, _) => by_name(&names, stmt)?,
            _ => {
                return Err(Error::input(
                    "give arguments by position or by name, not both",
                ));
            }
        };

        let mut params = Params::new();
        for value in values {
            let pushed = params.push_any(value.as_ref());
            pushed.map_err(|violation| Error::input(violation.to_string()))?;
        }
        Ok(params)
    }

    fn is_reading_pragma(&self) -> bool {
        self.lexed.pragma.is_some_and(|it| it.effect().only_reads())
    }

    fn words(&self) -> impl Iterator<Item = Token<'a>> {
        Tokens::new(self.lexed.text).filter(|it| it.kind != TokenKind::Comment)
    }
}

/// Returns true if a token is this word, with or without quotes.
fn is(token: &Token<'_>, word: &str) -> bool {
    let text = match (token.kind, token.text) {
        (TokenKind::Quoted | TokenKind::Text, [_, inner @ .., _]) => inner,
        (_, text) => text,
    };
    text.eq_ignore_ascii_case(word.as_bytes())
}

/// An argument may lack the prefix of its parameter, or have another one. `?2` has the name `2`.
fn by_name<'s>(names: &[Option<&str>], stmt: &'s Stmt) -> Result<Vec<&'s Value>, Error> {
    fn bare(name: &str) -> &str {
        name.strip_prefix([':', '@', '$', '#', '?']).unwrap_or(name)
    }

    let arguments = &stmt.named_args;
    let (mut exact, mut similar) = (HashMap::new(), HashMap::new());
    for (index, argument) in arguments.iter().enumerate() {
        exact.insert(argument.name.as_str(), index);
        similar.insert(bare(&argument.name), index);
    }

    let mut values = Vec::new();
    let mut is_used = vec![false; arguments.len()];
    for (number, name) in (1..).zip(names) {
        let name = name.map_or_else(|| format!("?{number}"), str::to_owned);
        let found = exact
            .get(name.as_str())
            .or_else(|| similar.get(bare(&name)));
        let Some(&index) = found else {
            return Err(Error::input(format!(
                "the parameter {name} has no argument"
            )));
        };
        is_used[index] = true;
        values.push(&arguments[index].value.0);
    }

    match is_used.iter().position(|is_used| !is_used) {
        Some(index) => {
            let name = &arguments[index].name;
            Err(Error::input(format!(
                "the argument {name} has no parameter"
            )))
        }
        None => Ok(values),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_for_foreign_keys_are_found_in_all_spellings() {
        for (text, expected) in [
            ("PRAGMA foreign_keys", None),
            ("PRAGMA foreign_keys = ON;", Some(true)),
            ("pragma main.\"foreign_keys\"('yes')", Some(true)),
            ("PRAGMA foreign_keys=off -- on", Some(false)),
            ("PRAGMA foreign_keys = -1", Some(false)),
            ("PRAGMA query_only(1)", None),
        ] {
            let statement = Statement::only(text).unwrap();
            assert_eq!(statement.requested_foreign_keys(), expected, "{text}");
        }
    }

    #[test]
    fn drops_and_renames_of_tables_are_found_in_all_spellings() {
        for (text, drops, renames) in [
            ("DROP TABLE t", true, false),
            ("\u{feff}; -- a\n drop/**/table\"t\";", true, false),
            ("DROP TABLE IF EXISTS main.t", true, false),
            ("DROP INDEX \"table\"", false, false),
            ("EXPLAIN DROP TABLE t", false, false),
            ("ALTER TABLE main.t rename /**/ to`u`", false, true),
            ("ALTER TABLE t RENAME a TO b", false, false),
            ("ALTER TABLE t ADD rename DEFAULT 'rename to'", false, false),
            ("ALTER TABLE t DROP a", false, false),
        ] {
            let statement = Statement::only(text).unwrap();
            let found = (statement.drops_table(), statement.renames_table());
            assert_eq!(found, (drops, renames), "{text}");
        }
    }
}
