//! Records in the schema that an index uses a client's replacement of a built-in function.
//!
//! SQLite stores only the name of a function. A connection without the replacement would maintain
//! the index with the built-in function, and so corrupt the index. The mark is a comment after the
//! name, so backups and dumps keep it.

use std::borrow::Cow;

use dqlite_proto::Failure;
use dqlite_proto::sql::{Token, TokenKind, Tokens};
use dqlite_store::{Connection, rusqlite};

use crate::session::failures::refused;

/// A mark is this, the name of the function, and the end of the comment.
const PREFIX: &str = "/*dqlite:client ";

/// Disables the marked built-in functions. Call this before the first write under a new schema.
pub(crate) fn apply(connection: &Connection) -> rusqlite::Result<()> {
    let query = "SELECT sql FROM main.sqlite_schema WHERE type IN ('index', 'table')";
    let (mut statement, mut names) = (connection.sqlite().prepare(query)?, Vec::new());
    let mut rows = statement.raw_query();
    while let Some(row) = rows.next()? {
        let sql = row.get_ref(0)?.as_str().unwrap_or_default();
        names.extend(marked(sql).map(str::to_owned));
    }
    connection.disable_functions(names);
    Ok(())
}

/// Marks the `replaced` functions in the definition of an index or of a generated column.
pub(super) fn add<'a>(sql: &'a str, replaced: &[&str]) -> Result<Cow<'a, str>, Failure> {
    let mut tokens = Tokens::new(sql.as_bytes())
        .filter(|it| !matches!(it.kind, TokenKind::Comment | TokenKind::Semicolon));
    let mut result = Cow::from(sql);
    let first = tokens.next();
    if !first.is_some_and(|it| it.is("create") || it.is("alter")) {
        return Ok(result);
    }

    // A definition from a dump has its marks already, and the built-in function must not fill it.
    if let Some(name) = marked(sql).find(|name| !replaced.contains(name)) {
        return Err(refused(format_args!(
            "this definition needs a client's own {name}(); define the function first"
        )));
    }

    // The last call comes first, so that a new mark does not move the places of the others.
    let tokens: Vec<_> = tokens.collect();
    for token in stored_calls(&tokens).iter().rev() {
        let name = sql[token.start..token.end()].trim_matches(['"', '`', '[', ']']);
        let has_mark = sql[token.end()..].starts_with(PREFIX);
        if !has_mark && let Some(name) = replaced.iter().find(|it| it.eq_ignore_ascii_case(name)) {
            let mark = format!("{PREFIX}{name}*/");
            result.to_mut().insert_str(token.end(), &mark);
        }
    }
    Ok(result)
}

/// The names of the functions that have a mark in this definition.
fn marked(sql: &str) -> impl Iterator<Item = &str> {
    // Almost no definition has a mark, and the search is cheaper than the lexer.
    let searched = if sql.contains(PREFIX) { sql } else { "" };
    Tokens::new(searched.as_bytes()).filter_map(|token| {
        let text = str::from_utf8(token.text).ok()?;
        text.strip_prefix(PREFIX)?.strip_suffix("*/")
    })
}

/// The names of the functions that an index or a generated column calls. The tokens are those
/// after CREATE or ALTER.
fn stored_calls<'a>(tokens: &[Token<'a>]) -> Vec<Token<'a>> {
    let starts_with = |word| tokens.first().is_some_and(|it| it.is(word));
    let is_index = starts_with("index") || starts_with("unique");
    let is_table = starts_with("table");

    // The depth is 0 outside an expression whose value is stored.
    let mut depth = 0_u32;
    let mut calls = Vec::new();
    for [token, next] in tokens.array_windows() {
        let opens = next.kind == TokenKind::Open;
        if depth == 0 {
            if opens && (is_index || (is_table && token.is("as"))) {
                depth = 1;
            }
            continue;
        }

        // The operator REGEXP calls the function of that name.
        if (opens && token.kind != TokenKind::Operator) || token.is("regexp") {
            calls.push(*token);
        }

        // The depth of an index never falls: a partial index has its condition after the columns.
        if opens {
            depth += 1;
        } else if is_table && next.kind == TokenKind::Close {
            depth -= 1;
        }
    }
    calls
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_calls_in_indexes_and_generated_columns_are_marked() {
        for template in [
            "CREATE UNIQUE INDEX i ON md5 (md5, MD5# (x), sha1(x)) WHERE \"md5\"#(y) > 'md5('",
            "CREATE TABLE md5 (a CHECK (md5(a)), b AS ((1) || md5#(a)), c DEFAULT (md5(1)))",
            "ALTER TABLE t ADD b GENERATED ALWAYS AS (md5#(a))",
            "CREATE VIEW v AS WITH c AS (SELECT md5(1)) SELECT * FROM c",
            "SELECT md5(1)",
        ] {
            let expected = template.replace('#', "/*dqlite:client md5*/");
            assert_eq!(add(&template.replace('#', ""), &["md5"]).unwrap(), expected);
            assert_eq!(add(&expected, &["md5"]).unwrap(), expected);
            assert_eq!(add(&expected, &[]).is_err(), template.contains('#'));
        }
    }
}
