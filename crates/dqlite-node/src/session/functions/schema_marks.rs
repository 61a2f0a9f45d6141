//! Records in the schema that an index uses a client's replacement of a built-in function.
//!
//! SQLite stores only the name of a function. A connection without the replacement would maintain
//! the index with the built-in function, and so corrupt the index. The mark is a comment behind the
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
    if !tokens
        .next()
        .is_some_and(|it| it.is("create") || it.is("alter"))
    {
        return Ok(result);
    }
    if let Some(name) = marked(sql).find(|name| !replaced.contains(name)) {
        return Err(refused(format_args!(
            "this definition needs a client's own {name}(); define the function first"
        )));
    }
    for token in stored_calls(&tokens.collect::<Vec<_>>()).iter().rev() {
        let name = sql[token.start..token.end()].trim_matches(['"', '`', '[', ']']);
        if let Some(name) = replaced.iter().find(|it| it.eq_ignore_ascii_case(name))
            && !sql[token.end()..].starts_with(PREFIX)
        {
            result
                .to_mut()
                .insert_str(token.end(), &format!("{PREFIX}{name}*/"));
        }
    }
    Ok(result)
}

fn marked(sql: &str) -> impl Iterator<Item = &str> {
    let tokens = sql.contains(PREFIX).then(|| Tokens::new(sql.as_bytes()));
    (tokens.into_iter().flatten()).filter_map(|it| {
        str::from_utf8(it.text)
            .ok()?
            .strip_prefix(PREFIX)?
            .strip_suffix("*/")
    })
}

/// The names of the functions that an index or a generated column calls. The tokens are those
/// behind CREATE or ALTER.
fn stored_calls<'a>(tokens: &[Token<'a>]) -> Vec<Token<'a>> {
    let starts_with = |word| tokens.first().is_some_and(|it| it.is(word));
    let (is_index, is_table) = (
        starts_with("index") || starts_with("unique"),
        starts_with("table"),
    );
    let (mut calls, mut depth) = (Vec::new(), 0_u32);
    for [token, next] in tokens.array_windows() {
        let opens = next.kind == TokenKind::Open;
        if depth == 0 {
            depth = u32::from(opens && (is_index || is_table && token.is("as")));
            continue;
        }
        if token.kind != TokenKind::Operator && opens || token.is("regexp") {
            calls.push(*token);
        }
        // The condition of a partial index stands behind the parentheses.
        depth = depth + u32::from(opens) - u32::from(is_table && next.kind == TokenKind::Close);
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
