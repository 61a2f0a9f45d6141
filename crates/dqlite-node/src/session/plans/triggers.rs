//! Reads from the schema what the triggers of a table see before an insert.

use dqlite_proto::sql::{Token, TokenKind, Tokens};
use dqlite_store::rusqlite::{Connection, Result};

use crate::session::verbs::unquoted;

/// The definitions of the triggers that run before an insert into a table of the main database.
pub(super) fn before_insert(sqlite: &Connection, table: &str) -> Result<Vec<Vec<u8>>> {
    let mut definitions = Vec::new();
    for schema in schemas_with_triggers(sqlite)? {
        let query =
            format!("SELECT tbl_name, sql FROM {schema}.sqlite_schema WHERE type = 'trigger'");
        let mut statement = sqlite.prepare(&query)?;
        let mut rows = statement.raw_query();
        while let Some(row) = rows.next()? {
            // The name is spelt as in the trigger.
            let (name, definition) = (row.get_ref(0)?.as_bytes()?, row.get_ref(1)?.as_bytes()?);
            if name.eq_ignore_ascii_case(table.as_bytes()) && runs_before_insert(definition) {
                definitions.push(definition.to_vec());
            }
        }
    }
    Ok(definitions)
}

/// The names after `NEW.` in the definition of a trigger.
pub(super) fn columns_of_new_row(definition: &[u8]) -> Vec<String> {
    let name = |token: &Token<'_>| {
        unquoted(&String::from_utf8_lossy(
            &definition[token.start..token.end()],
        ))
    };

    let mut columns = Vec::new();
    for window in tokens(definition).windows(3) {
        if window[1].kind == TokenKind::Dot && name(&window[0]).eq_ignore_ascii_case("new") {
            columns.push(name(&window[2]));
        }
    }
    columns
}

/// A temporary trigger can belong to a table of the main database. A query of the temporary schema
/// would create the temporary database, so it is read only if it exists.
fn schemas_with_triggers(sqlite: &Connection) -> Result<&'static [&'static str]> {
    let mut statement = sqlite.prepare("PRAGMA database_list")?;
    let mut rows = statement.raw_query();
    while let Some(row) = rows.next()? {
        if row.get_ref("name")?.as_bytes()? == b"temp" {
            return Ok(&["main", "temp"]);
        }
    }
    Ok(&["main"])
}

/// SQLite stores `CREATE TRIGGER name [BEFORE | AFTER] INSERT ...`, and BEFORE is the default.
fn runs_before_insert(definition: &[u8]) -> bool {
    match tokens(definition).get(3..5) {
        Some([first, second]) => first.is("INSERT") || first.is("BEFORE") && second.is("INSERT"),
        _ => false,
    }
}

fn tokens(definition: &[u8]) -> Vec<Token<'_>> {
    let tokens = Tokens::new(definition);
    tokens.filter(|it| it.kind != TokenKind::Comment).collect()
}
