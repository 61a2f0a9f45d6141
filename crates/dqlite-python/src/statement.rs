//! Parsed statements: kind, parameters and effect. They are cached, because programs repeat their
//! statements.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};

use dqlite_proto::outcome::Effect;
use dqlite_proto::sql::{
    self, MixedParameters, Parameters, PositionalValues, StatementKind, TokenKind, Tokens,
};
use dqlite_proto::wait::Wait;
use pyo3::exceptions::PyUnicodeEncodeError;
use pyo3::prelude::*;
use pyo3::types::PyString;

use crate::errors;

/// The default limit of SQLite. A server may be built with another one.
const MAX_PARAMS: usize = 32_766;
/// The number of cached statements. When the cache is full, it is cleared.
const MAX_CACHED_STATEMENTS: usize = 512;
/// Longer texts are not cached.
const MAX_CACHED_SQL_BYTES: usize = 4096;

static CACHE: Mutex<Option<HashMap<String, Arc<Statement>>>> = Mutex::new(None);

/// The request that carries a statement.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Form {
    Sql,
    /// Several statements that are sent as one request.
    Batch,
    Wait(Wait),
}

/// A parsed statement.
#[expect(
    clippy::struct_excessive_bools,
    reason = "independent facts, read from the text once"
)]
#[derive(Debug)]
pub(crate) struct Statement {
    sql: String,
    kind: Option<StatementKind>,
    returns_rows: bool,
    returning: bool,
    or_rollback: bool,
    may_write: bool,
    repeatable: bool,
    form: Form,
    effect: Effect,
    /// The effect if a transaction stays open behind it.
    nested_effect: Effect,
    names: Vec<Option<String>>,
    positional: Result<PositionalValues, MixedParameters>,
    /// The first parameter that takes its value from a mapping only.
    needs_mapping: Option<String>,
    savepoint: String,
}

impl Statement {
    /// Parses a statement. More than one statement is a `ProgrammingError`.
    pub(crate) fn parse(py: Python<'_>, sql: &str) -> PyResult<Arc<Self>> {
        let mut cache = CACHE.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(statement) = cache.as_ref().and_then(|cache| cache.get(sql)) {
            return Ok(Arc::clone(statement));
        }
        drop(cache);
        let statement = Arc::new(Self::read(py, sql)?);
        if sql.len() <= MAX_CACHED_SQL_BYTES {
            cache = CACHE.lock().unwrap_or_else(PoisonError::into_inner);
            let cache = cache.get_or_insert_default();
            if cache.len() >= MAX_CACHED_STATEMENTS {
                cache.clear();
            }
            cache.insert(sql.to_owned(), Arc::clone(&statement));
        }
        Ok(statement)
    }

    fn read(py: Python<'_>, sql: &str) -> PyResult<Self> {
        if sql.contains('\0') {
            return Err(errors::programming(
                py,
                "the SQL text holds a NUL character",
            ));
        }
        let mut statements = sql::statements(sql);
        let Some(first) = statements.next() else {
            return Ok(Self::empty());
        };
        if statements.next().is_some() {
            return Err(errors::programming(
                py,
                "You can only execute one statement at a time.",
            ));
        }
        Ok(Self {
            sql: sql.to_owned(),
            kind: Some(first.kind),
            returns_rows: first.is_query(),
            returning: first.returning,
            or_rollback: first.or_rollback,
            may_write: first.may_write(),
            repeatable: first.is_preparable() && sql.len() <= MAX_CACHED_SQL_BYTES,
            form: Form::Sql,
            effect: first.effect(false),
            nested_effect: first.effect(true),
            names: names(py, &first.parameters)?,
            positional: first.parameters.positional_values(),
            needs_mapping: needs_mapping(&first.parameters),
            savepoint: last_name(first.text),
        })
    }

    /// Several statements that are sent as one request, which writes.
    pub(crate) fn batch(sql: String) -> Self {
        Self {
            sql,
            kind: Some(StatementKind::Insert),
            returns_rows: true,
            returning: true,
            may_write: true,
            form: Form::Batch,
            effect: Effect::Write,
            nested_effect: Effect::Write,
            ..Self::empty()
        }
    }

    /// A wait, which takes the path of a statement that reads.
    pub(crate) fn wait(wait: Wait) -> Self {
        Self {
            form: Form::Wait(wait),
            ..Self::empty()
        }
    }

    /// A text that has only blanks and comments.
    fn empty() -> Self {
        Self {
            sql: String::new(),
            kind: None,
            returns_rows: false,
            returning: false,
            or_rollback: false,
            may_write: false,
            repeatable: false,
            form: Form::Sql,
            effect: Effect::Read,
            nested_effect: Effect::Read,
            names: Vec::new(),
            positional: Parameters::default().positional_values(),
            needs_mapping: None,
            savepoint: String::new(),
        }
    }

    /// The request that carries it.
    pub(crate) const fn form(&self) -> Form {
        self.form
    }

    /// The text that is sent.
    pub(crate) fn sql(&self) -> &str {
        &self.sql
    }

    /// Returns true if the text has only blanks and comments.
    pub(crate) const fn is_empty(&self) -> bool {
        self.kind.is_none() && matches!(self.form, Form::Sql)
    }

    /// Returns true if it must be sent with QUERY.
    pub(crate) const fn returns_rows(&self) -> bool {
        self.returns_rows
    }

    /// Returns true if it has a RETURNING clause.
    pub(crate) const fn is_returning(&self) -> bool {
        self.returning
    }

    /// Returns true if a conflict rolls the whole transaction back.
    pub(crate) const fn rolls_back(&self) -> bool {
        self.or_rollback
    }

    /// Returns true if the text is short enough for caches.
    pub(crate) const fn is_short(&self) -> bool {
        self.sql.len() <= MAX_CACHED_SQL_BYTES
    }

    /// Returns true if it may stay prepared.
    pub(crate) const fn is_repeatable(&self) -> bool {
        self.repeatable
    }

    /// The names of its parameters in order, without the prefix; `None` for those without a name.
    pub(crate) fn names(&self) -> &[Option<String>] {
        &self.names
    }

    /// Returns which positional value each parameter takes.
    pub(crate) const fn positional_values(&self) -> Result<&PositionalValues, MixedParameters> {
        match &self.positional {
            Ok(values) => Ok(values),
            Err(error) => Err(*error),
        }
    }

    /// The name of the first parameter that takes its value from a mapping only.
    pub(crate) fn needs_mapping(&self) -> Option<&str> {
        self.needs_mapping.as_deref()
    }

    /// The name of its savepoint, if it has one.
    pub(crate) fn savepoint(&self) -> &str {
        &self.savepoint
    }

    /// The kind of the statement; `None` if it is empty.
    pub(crate) const fn kind(&self) -> Option<StatementKind> {
        self.kind
    }

    /// The kind as a word for `statement_kind`.
    pub(crate) const fn word(&self) -> &'static str {
        match self.kind {
            None => "empty",
            Some(StatementKind::Begin) => "begin",
            Some(StatementKind::Commit) => "commit",
            Some(StatementKind::Rollback) => "rollback",
            Some(_) if !self.may_write => "read",
            Some(kind) if kind.counts_rows() => "write",
            Some(_) => "other",
        }
    }

    /// The verb in lower case, for `statement_verb`.
    pub(crate) fn verb(&self) -> &'static str {
        self.kind.map_or("empty", StatementKind::verb)
    }

    /// Returns the effect on the database; `is_nested` if a transaction stays open behind it.
    pub(crate) const fn effect(&self, is_nested: bool) -> Effect {
        if is_nested {
            self.nested_effect
        } else {
            self.effect
        }
    }

    /// Returns `rowcount` and `lastrowid` for the numbers of a reply.
    pub(crate) fn numbers(&self, rows_affected: u64, last_insert_id: i64) -> (i64, Option<i64>) {
        let kind = self.kind.unwrap_or(StatementKind::Other);
        let (rows, row_id) = kind.own_numbers(rows_affected, last_insert_id);
        (
            rows.map_or(-1, |rows| i64::try_from(rows).unwrap_or(i64::MAX)),
            row_id,
        )
    }
}

fn names(py: Python<'_>, parameters: &Parameters<'_>) -> PyResult<Vec<Option<String>>> {
    let count = usize::try_from(parameters.count).unwrap_or(usize::MAX);
    if count > MAX_PARAMS {
        let text = format!("the statement takes {count} parameters, more than {MAX_PARAMS}");
        return Err(errors::programming(py, text));
    }
    let mut names = vec![None; count];
    for (name, number) in &parameters.names {
        let at = usize::try_from(*number)
            .unwrap_or(usize::MAX)
            .saturating_sub(1);
        if let (Some(place), [_sigil, name @ ..]) = (names.get_mut(at), *name) {
            *place = Some(String::from_utf8_lossy(name).into_owned());
        }
    }
    Ok(names)
}

fn needs_mapping(parameters: &Parameters<'_>) -> Option<String> {
    let mut names = parameters.names.iter().map(|(name, _)| *name);
    let name = names.find(|name| sql::ordinal(name).is_none())?;
    Some(String::from_utf8_lossy(name.get(1..)?).into_owned())
}

/// The last word of a SAVEPOINT, RELEASE or ROLLBACK TO, in lower case, because SQLite ignores
/// case.
fn last_name(text: &[u8]) -> String {
    let last = Tokens::new(text)
        .filter(|token| !matches!(token.kind, TokenKind::Comment | TokenKind::Semicolon))
        .last();
    last.map_or_else(String::new, |token| {
        let quoted = matches!(token.kind, TokenKind::Quoted | TokenKind::Text);
        let name = match token.text {
            [_, name @ .., _] if quoted => name,
            name => name,
        };
        String::from_utf8_lossy(name).to_lowercase()
    })
}

/// Returns the text of a statement; a lone surrogate is an error.
pub(crate) fn text<'a>(sql: &'a Bound<'_, PyString>) -> PyResult<&'a str> {
    sql.to_str().map_err(|error| {
        let py = sql.py();
        if error.is_instance_of::<PyUnicodeEncodeError>(py) {
            let start = error.value(py).getattr("start");
            let place = start.map_or_else(|_| String::new(), |at| format!(" at position {at}"));
            return errors::programming(py, format!("the SQL text holds a lone surrogate{place}"));
        }
        error
    })
}
