//! The SQL lexer for Python: tokens, scripts, kinds of statements, quoting.

use std::sync::Arc;

use dqlite_proto::fence;
use dqlite_proto::sql::{self, Pragma, PragmaEffect, TokenKind, Tokens};
use pyo3::prelude::*;
use pyo3::types::PyString;

use crate::statement::{self, Statement};

/// Adds the functions and the statements of the fence to the module.
pub(crate) fn register(module: &Bound<'_, PyModule>) -> PyResult<()> {
    module.add("FENCE_WRITE", fence::WRITE)?;
    module.add("FENCE_CREATE", fence::CREATE)?;
    module.add_function(wrap_pyfunction!(begins_transaction, module)?)?;
    module.add_function(wrap_pyfunction!(proves_open, module)?)?;
    module.add("BEGIN_CONCURRENT", sql::BEGIN_CONCURRENT)?;
    module.add("BEGIN_READ_COMMITTED", sql::BEGIN_READ_COMMITTED)?;
    module.add("BEGIN_YIELDING", sql::BEGIN_YIELDING)?;
    module.add("TAKE_WRITE_LOCK", sql::TAKE_WRITE_LOCK)?;
    module.add("LOCK", sql::locking::LOCK)?;
    module.add("LOCK_NOWAIT", sql::locking::LOCK_NOWAIT)?;
    module.add("IS_LOCKED", sql::locking::IS_LOCKED)?;
    module.add_function(wrap_pyfunction!(calls_lock_function, module)?)?;
    module.add_function(wrap_pyfunction!(spaced_tokens, module)?)?;
    module.add_function(wrap_pyfunction!(is_complete, module)?)?;
    module.add_function(wrap_pyfunction!(needs_fence, module)?)?;
    module.add_function(wrap_pyfunction!(parameters, module)?)?;
    module.add_function(wrap_pyfunction!(pragma_only_reads, module)?)?;
    module.add_function(wrap_pyfunction!(pragma_substitute, module)?)?;
    module.add_function(wrap_pyfunction!(quote_identifier, module)?)?;
    module.add_function(wrap_pyfunction!(setting_scope, module)?)?;
    module.add_function(wrap_pyfunction!(split, module)?)?;
    module.add_function(wrap_pyfunction!(split_lines, module)?)?;
    module.add_function(wrap_pyfunction!(statement_kind, module)?)?;
    module.add_function(wrap_pyfunction!(statement_verb, module)?)?;
    module.add_function(wrap_pyfunction!(strip_comments, module)?)?;
    module.add_function(wrap_pyfunction!(tokens, module)?)
}

/// Parses one statement. Two statements are a `ProgrammingError`.
fn parse(sql: &Bound<'_, PyString>) -> PyResult<Arc<Statement>> {
    Statement::parse(sql.py(), statement::text(sql)?)
}

/// Returns the kind of a statement.
#[pyfunction]
fn statement_kind(sql: &Bound<'_, PyString>) -> PyResult<&'static str> {
    Ok(parse(sql)?.word())
}

/// Returns the verb of a statement in lower case.
#[pyfunction]
fn statement_verb(sql: &Bound<'_, PyString>) -> PyResult<&'static str> {
    Ok(parse(sql)?.verb())
}

/// Returns true if `sqlite3` begins a transaction before this statement: its first word is INSERT,
/// UPDATE, DELETE or REPLACE. `WITH ... INSERT` is none of these.
#[pyfunction]
fn begins_transaction(sql: &str) -> bool {
    const WORDS: [&str; 4] = ["INSERT", "UPDATE", "DELETE", "REPLACE"];
    let mut tokens = Tokens::new(sql.as_bytes()).filter(|token| token.kind != TokenKind::Comment);
    tokens
        .next()
        .is_some_and(|first| WORDS.iter().any(|word| first.is(word)))
}

/// Returns the names of the parameters in order, None for those without a name.
#[pyfunction]
fn parameters(sql: &Bound<'_, PyString>) -> PyResult<Vec<Option<String>>> {
    Ok(parse(sql)?.names.clone())
}

/// Returns true if a linearizable statement outside a transaction needs a fence.
#[pyfunction]
fn needs_fence(sql: &Bound<'_, PyString>) -> PyResult<bool> {
    Ok(parse(sql)?.needs_fence())
}

/// Returns the first `limit` tokens of a text, without comments and semicolons.
#[pyfunction]
#[pyo3(signature = (sql, limit = None))]
fn tokens(sql: &Bound<'_, PyString>, limit: Option<usize>) -> Vec<String> {
    Tokens::new(sql.to_string_lossy().as_bytes())
        .filter(|token| !matches!(token.kind, TokenKind::Comment | TokenKind::Semicolon))
        .take(limit.unwrap_or(usize::MAX))
        .map(|token| String::from_utf8_lossy(token.text).into_owned())
        .collect()
}

/// Returns all tokens and comments, each with the blanks before it.
#[pyfunction]
fn spaced_tokens(sql: &Bound<'_, PyString>) -> PyResult<Vec<String>> {
    let text = statement::text(sql)?;
    let (mut spaced, mut start) = (Vec::new(), 0);
    for token in Tokens::new(text.as_bytes()) {
        spaced.extend(text.get(start..token.end()).map(str::to_owned));
        start = token.end();
    }
    Ok(spaced)
}

/// Returns true if the text calls a function of row locks.
#[pyfunction]
fn calls_lock_function(sql: &Bound<'_, PyString>) -> bool {
    sql::calls_lock_function(&sql.to_string_lossy())
}

/// Returns the text from its first token that is no comment.
#[pyfunction]
fn strip_comments(sql: &Bound<'_, PyString>) -> String {
    let sql = sql.to_string_lossy();
    let first = Tokens::new(sql.as_bytes()).find(|token| token.kind != TokenKind::Comment);
    let rest = first.and_then(|token| sql.get(token.start..));
    rest.unwrap_or_default().to_owned()
}

/// Returns a name as a quoted identifier.
#[pyfunction]
fn quote_identifier(name: &Bound<'_, PyString>) -> PyResult<String> {
    statement::text(name).map(sql::quote_identifier)
}

/// Returns true if a PRAGMA changes neither the database nor the session.
#[pyfunction]
fn pragma_only_reads(name: &str, has_value: bool) -> bool {
    let name = name.as_bytes();
    Pragma { name, has_value }.effect().only_reads()
}

/// Returns the statement to run in place of a refused PRAGMA, if there is one.
#[pyfunction]
fn pragma_substitute(sql: &str) -> Option<&'static str> {
    sql::pragma_substitute(sql)
}

/// Returns "session" or "schema" for the name of a PRAGMA whose value lasts as long as a session.
#[pyfunction]
fn setting_scope(name: &str) -> Option<&'static str> {
    let pragma = Pragma {
        name: name.as_bytes(),
        has_value: true,
    };
    match pragma.effect() {
        PragmaEffect::SetsSession => Some("session"),
        PragmaEffect::SetsSchema => Some("schema"),
        _ => None,
    }
}

/// Returns true if the text ends with a complete statement.
#[pyfunction]
fn is_complete(text: &Bound<'_, PyString>) -> PyResult<bool> {
    statement::text(text).map(sql::is_complete)
}

/// Returns the statements of a script, without comments and blanks between them.
#[pyfunction]
fn split(script: &str) -> Vec<String> {
    sql::statements(script)
        .filter_map(|statement| statement.sql().map(str::to_owned))
        .collect()
}

/// Returns the statements of a script, each with the number of its first line.
#[expect(clippy::naive_bytecount, reason = "scripts are read once, and short")]
#[pyfunction]
fn split_lines(script: &Bound<'_, PyString>) -> PyResult<Vec<(usize, String)>> {
    let script = statement::text(script)?;
    let (mut line, mut at) = (1, 0);
    Ok(sql::statements(script)
        .filter_map(|statement| {
            let gap = script.as_bytes().get(at..statement.start)?;
            line += gap.iter().filter(|byte| **byte == b'\n').count();
            at = statement.start;
            Some((line, statement.sql()?.to_owned()))
        })
        .collect())
}

/// Returns true if this text of a failed BEGIN proves that a transaction is open.
#[pyfunction]
fn proves_open(message: &str) -> bool {
    dqlite_proto::transaction_status::proves_open(message)
}
