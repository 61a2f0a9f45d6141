//! Reads from the schema what kind of table a name stands for.

use dqlite_client::internal::changes::sql::LOG;
use dqlite_proto::sql::{Token, TokenKind, Tokens, quote_identifier};
use dqlite_store::rusqlite::{Connection, OptionalExtension as _, Result, Row};

use super::insert::Shape;
use super::triggers;

/// These modules keep all their state in the database, and have no other effects.
const REPEATABLE_MODULES: [&str; 6] = ["fts3", "fts4", "fts5", "geopoly", "rtree", "rtree_i32"];
/// Tables that exist without a row in the schema, and whose rows depend only on the database.
const REPEATABLE_NAMES: [&str; 6] = [
    "json_each",
    "json_tree",
    "jsonb_each",
    "jsonb_tree",
    "sqlite_master",
    "sqlite_schema",
];

pub(super) enum Table {
    WithRowids(Shape),
    /// A trigger could tell a given rowid from one that SQLite chooses.
    WithWatchedRowids(Shape),
    /// A view, or a table `WITHOUT ROWID`.
    WithoutRowids,
    /// The table has rowids, but an INSERT cannot be given reserved ones.
    OwnRowids,
    /// A second run could see other rows although nobody has written, or could repeat an effect.
    NotRepeatable,
}

pub(super) fn read(sqlite: &Connection, name: &str) -> Result<Table> {
    // SQLite returns a text as UTF-8. Cast to a blob, it would have the encoding of the database.
    let query = "SELECT CASE type WHEN 'table' THEN sql END \
                 FROM main.sqlite_schema WHERE name = ? AND type IN ('table', 'view')";
    let bytes = |row: &Row<'_>| Ok(row.get_ref(0)?.as_bytes_or_null()?.map(<[u8]>::to_vec));
    let found = sqlite.query_row(query, [name], bytes);

    match found.optional()? {
        // Only the second run writes the change feed.
        _ if name == LOG => Ok(Table::NotRepeatable),
        Some(Some(definition)) => of_definition(sqlite, name, &definition),
        None if !REPEATABLE_NAMES.contains(&name) => Ok(Table::NotRepeatable),
        Some(None) | None => Ok(Table::WithoutRowids),
    }
}

fn of_definition(sqlite: &Connection, name: &str, definition: &[u8]) -> Result<Table> {
    let tokens: Vec<_> = Tokens::new(definition).collect();
    if tokens.get(1).is_some_and(|it| it.is("VIRTUAL")) {
        let module = tokens.iter().skip_while(|it| !it.is("USING")).nth(1);
        let is_known = module.is_some_and(|it| REPEATABLE_MODULES.iter().any(|name| it.is(name)));
        return Ok(if is_known {
            Table::OwnRowids
        } else {
            Table::NotRepeatable
        });
    }

    if has_option(&tokens, "WITHOUT") {
        return Ok(Table::WithoutRowids);
    }
    with_rowids(sqlite, name, &tokens)
}

/// Returns true if the word follows the columns in the definition of a table.
fn has_option(definition: &[Token<'_>], word: &str) -> bool {
    let from_end = definition.iter().rev();
    let mut options = from_end.take_while(|it| it.kind != TokenKind::Close);
    options.any(|it| it.is(word))
}

/// A table has no shape if columns hide all names of the rowid, or if a name is not UTF-8.
fn with_rowids(sqlite: &Connection, name: &str, definition: &[Token<'_>]) -> Result<Table> {
    let pragma = |verb| sqlite.prepare(&format!("PRAGMA main.{verb}({})", quote_identifier(name)));
    // A primary key has an index unless it is the rowid.
    let origins: Vec<String> =
        (pragma("index_list")?.query_map([], |row| row.get("origin"))?).collect::<Result<_>>()?;
    let has_key_index = origins.iter().any(|it| it == "pk");

    let mut all = Vec::new();
    let (mut columns, mut generated, mut keys) = (Vec::new(), Vec::new(), Vec::new());
    let mut statement = pragma("table_xinfo")?;
    let mut rows = statement.raw_query();
    while let Some(row) = rows.next()? {
        let Ok(column) = row.get::<_, String>("name") else {
            return Ok(Table::OwnRowids);
        };
        all.push(column.to_ascii_lowercase());
        if row.get::<_, bool>("pk")? && !has_key_index {
            keys.push(column.clone());
        }
        if row.get::<_, bool>("hidden")? {
            generated.push(column);
        } else {
            columns.push(column);
        }
    }

    let aliases = ["rowid", "_rowid_", "oid"].map(String::from);
    keys.extend(aliases.into_iter().filter(|it| !all.contains(it)));
    if keys.is_empty() {
        return Ok(Table::OwnRowids);
    }

    // A BEFORE trigger sees the rowid -1 if SQLite will choose it, and schemas rely on that. A
    // generated column can depend on the rowid.
    let before_triggers = triggers::before_insert(sqlite, name)?;
    let mut is_watched = false;
    for trigger in &before_triggers {
        let mut read = triggers::columns_of_new_row(trigger).into_iter();
        let shows_rowid = |column: String| {
            let mut names = keys.iter().chain(&generated);
            names.any(|it| it.eq_ignore_ascii_case(&column))
        };
        is_watched |= read.any(shows_rowid);
    }

    let shape = Shape {
        name: name.to_owned(),
        columns,
        keys,
        has_autoincrement: definition.iter().any(|it| it.is("AUTOINCREMENT")),
        has_before_trigger: !before_triggers.is_empty(),
    };
    Ok(if is_watched {
        Table::WithWatchedRowids(shape)
    } else {
        Table::WithRowids(shape)
    })
}
