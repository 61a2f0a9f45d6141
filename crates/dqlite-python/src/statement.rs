//! Parsed statements with the names of their parameters. They are cached, because programs repeat
//! their statements.

use std::collections::HashMap;
use std::ops::Deref;
use std::sync::{Arc, Mutex, PoisonError};

use dqlite_client::internal::fd::{self, Form};
use dqlite_proto::outcome::RequestContext;
use dqlite_proto::params::PARAMS_MAX;
use dqlite_proto::session::Transaction;
use dqlite_proto::sql::{self, MixedParameters, Parameters, PositionalValues, StatementKind};
use pyo3::exceptions::PyUnicodeEncodeError;
use pyo3::prelude::*;
use pyo3::types::PyString;

use crate::errors;

/// The number of cached statements. When the cache is full, it is cleared.
const MAX_CACHED_STATEMENTS: usize = 512;
/// Longer texts are not cached.
const MAX_CACHED_SQL_BYTES: usize = 4096;

static CACHE: Mutex<Option<HashMap<String, Arc<Statement>>>> = Mutex::new(None);

/// A statement of the Rust client, and what is needed to bind Python's values to it.
#[derive(Debug)]
pub(crate) struct Statement {
    facts: fd::Statement<'static>,
    /// The names of the parameters in order, without the prefix; `None` for those without a name.
    pub(crate) names: Vec<Option<String>>,
    /// Which positional value each parameter takes.
    pub(crate) positional: Result<PositionalValues, MixedParameters>,
    /// The first parameter that takes its value from a mapping only.
    pub(crate) needs_mapping: Option<String>,
}

impl Deref for Statement {
    type Target = fd::Statement<'static>;

    fn deref(&self) -> &Self::Target {
        &self.facts
    }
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
            return Ok(Self::without_parameters(fd::Statement::of_form(
                Form::Empty,
            )));
        };
        if statements.next().is_some() {
            return Err(errors::programming(
                py,
                "You can only execute one statement at a time.",
            ));
        }

        Ok(Self {
            facts: fd::Statement::new(sql.to_owned(), &first),
            names: names(py, &first.parameters)?,
            positional: first.parameters.positional_values(),
            needs_mapping: needs_mapping(&first.parameters),
        })
    }

    pub(crate) fn without_parameters(facts: fd::Statement<'static>) -> Self {
        Self {
            facts,
            names: Vec::new(),
            positional: Parameters::default().positional_values(),
            needs_mapping: None,
        }
    }

    /// What decides the outcome of a failure of this statement in `transaction`.
    pub(crate) fn context(&self, transaction: &Transaction) -> RequestContext {
        let commits = self.kind == StatementKind::Release && transaction.is_ended_by(&self.sql);
        RequestContext {
            effect: self.effect(transaction.is_open() && !commits),
            in_transaction: transaction.is_open(),
            one_query: self.is_query(),
        }
    }

    /// Returns true if the text is short enough for caches.
    pub(crate) fn is_short(&self) -> bool {
        self.sql.len() <= MAX_CACHED_SQL_BYTES
    }

    /// The kind as a word for `statement_kind`.
    pub(crate) fn word(&self) -> &'static str {
        match self.kind {
            StatementKind::Begin | StatementKind::Commit | StatementKind::Rollback => self.verb(),
            _ if self.sql.is_empty() => "empty",
            _ if !self.may_write => "read",
            kind if kind.counts_rows() => "write",
            _ => "other",
        }
    }

    /// The verb in lower case, for `statement_verb`.
    pub(crate) fn verb(&self) -> &'static str {
        match self.form {
            Form::Empty => "empty",
            _ => self.kind.verb(),
        }
    }

    /// Returns `rowcount` and `lastrowid` for the numbers of a reply.
    pub(crate) fn numbers(&self, rows_affected: u64, last_insert_id: i64) -> (i64, Option<i64>) {
        let (rows, row_id) = self.kind.own_numbers(rows_affected, last_insert_id);
        (
            rows.map_or(-1, |rows| i64::try_from(rows).unwrap_or(i64::MAX)),
            row_id,
        )
    }
}

fn names(py: Python<'_>, parameters: &Parameters<'_>) -> PyResult<Vec<Option<String>>> {
    let count = usize::try_from(parameters.count).unwrap_or(usize::MAX);
    if count > PARAMS_MAX {
        let text = format!("the statement takes {count} parameters, more than {PARAMS_MAX}");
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
