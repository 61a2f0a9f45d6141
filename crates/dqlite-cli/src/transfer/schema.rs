//! The schema of a database file, and the order in which it is copied.

pub(super) use dqlite_proto::sql::quote_identifier as quoted;
use dqlite_proto::sql::{Token, TokenKind, Tokens};

use super::database::Database;
use super::failure::{Failure, Result};

/// Tables of this client. They describe one cluster and are not copied.
pub(super) const OWN_TABLES: [&str; 3] = [STATE_TABLE, REJECTED, "_dqlite_fence"];
/// The table with the position of unfinished imports.
pub(super) const STATE_TABLE: &str = "_dqlite_import";
/// The table with the rows of a text file that are left out. It exists only in temporary databases.
pub(super) const REJECTED: &str = "_dqlite_rejected";

/// Everything that a copy consists of.
#[derive(Debug)]
pub(super) struct Schema {
    pub(super) tables: Vec<Table>,
    /// Each is a transaction of its own, because an index can be large.
    pub(super) indexes: Vec<Object>,
    /// Views, then triggers.
    pub(super) others: Vec<Object>,
    pub(super) user_version: i64,
    pub(super) application_id: i64,
}

/// A named object with its statement.
#[derive(Clone, Debug)]
pub(super) struct Object {
    pub(super) name: String,
    pub(super) sql: String,
}

/// A table, and how its rows are read and written.
#[derive(Clone, Debug)]
pub(super) struct Table {
    pub(super) name: String,
    pub(super) sql: String,
    /// The columns to copy, as they are quoted. The first one may be the row id.
    pub(super) columns: Vec<String>,
    /// The end of a query that reads all rows in the same order in each database.
    order: &'static str,
    pub(super) content: Content,
}

/// What has to be copied besides the statement that creates a table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Content {
    Rows,
    /// A full-text index of FTS5, which also has settings.
    Fts5,
    /// A virtual table that shows other data.
    None,
}

impl Table {
    /// The query that reads all rows after the first `skip`. Values keep their storage class: the
    /// sign hides the declared type from the server.
    pub(super) fn select(&self, skip: u64) -> String {
        let columns: Vec<String> = self
            .columns
            .iter()
            .map(|name| format!("+{name} c"))
            .collect();
        let limit = match skip {
            0 => String::new(),
            skip => format!(" LIMIT -1 OFFSET {skip}"),
        };
        let (columns, name) = (columns.join(", "), quoted(&self.name));
        format!("SELECT {columns} FROM {name}{}{limit}", self.order)
    }
}

/// A quoted text.
pub(super) fn literal(text: &str) -> String {
    format!("'{}'", text.replace('\'', "''"))
}

impl Schema {
    /// Reads the schema of a file.
    pub(super) fn read(source: &Database) -> Result<Self> {
        let mut schema = Self {
            tables: Vec::new(),
            indexes: Vec::new(),
            others: Vec::new(),
            user_version: source.integer("PRAGMA user_version")?,
            application_id: source.integer("PRAGMA application_id")?,
        };
        let shadows = source.texts(
            "SELECT name FROM pragma_table_list WHERE schema = 'main' AND type = 'shadow'",
        )?;
        let objects = "SELECT type, name, sql FROM sqlite_schema WHERE sql IS NOT NULL \
                       AND name NOT LIKE 'sqlite\\_%' ESCAPE '\\' ORDER BY type = 'trigger', rowid";
        for [kind, name, sql] in source.text_rows(objects)? {
            if OWN_TABLES.contains(&name.as_str()) || shadows.contains(&name) {
                continue;
            }
            match kind.as_str() {
                "table" => schema.tables.push(table(source, name, sql)?),
                "index" => schema.indexes.push(Object { name, sql }),
                _ => schema.others.push(Object { name, sql }),
            }
        }
        // Virtual tables may refer to the others.
        schema.tables.sort_by_key(|table| is_virtual(&table.sql));
        Ok(schema)
    }

    /// The names of all objects.
    pub(super) fn names(&self) -> impl Iterator<Item = &str> {
        let others = self.indexes.iter().chain(&self.others);
        let tables = self.tables.iter().map(|table| table.name.as_str());
        tables.chain(others.map(|object| object.name.as_str()))
    }
}

fn table(source: &Database, name: String, sql: String) -> Result<Table> {
    let Some(module) = module(&sql) else {
        return ordinary_table(source, name, sql);
    };
    let mut columns = column_names(source, &name)?;
    let (order, content) = match module.as_str() {
        "fts3" | "fts4" | "fts5" => {
            if is_contentless(&sql) {
                return Err(Failure::refused(format!(
                    "the full-text table {name} keeps no text (content=''), so it cannot be copied \
                     through SQL. Drop it in a copy of the file and create it again in the cluster"
                )));
            }
            columns.insert(0, "rowid".into());
            let content = if module == "fts5" {
                Content::Fts5
            } else {
                Content::Rows
            };
            (" ORDER BY rowid", content)
        }
        "rtree" | "rtree_i32" => (" ORDER BY 1", Content::Rows),
        "geopoly" => {
            columns.insert(0, "rowid".into());
            (" ORDER BY rowid", Content::Rows)
        }
        _ => ("", Content::None),
    };
    Ok(Table {
        name,
        sql,
        columns,
        order,
        content,
    })
}

fn ordinary_table(source: &Database, name: String, sql: String) -> Result<Table> {
    let mut columns = column_names(source, &name)?;
    let table = literal(&name);
    let has_row_id = source.integer(&format!(
        "SELECT NOT wr FROM pragma_table_list WHERE schema = 'main' AND name = {table}"
    ))? != 0;
    let integer_key = source.integer(&format!(
        "SELECT count(*) = 1 AND max(upper(type)) = 'INTEGER' FROM pragma_table_xinfo({table}) \
         WHERE pk > 0"
    ))? != 0;
    if has_row_id && !integer_key {
        // Full-text tables and programs may refer to row ids that no column shows.
        let names = ["rowid", "_rowid_", "oid"];
        let free = names.into_iter().find(|alias| {
            let alias = quoted(alias);
            !columns
                .iter()
                .any(|column| column.eq_ignore_ascii_case(&alias))
        });
        if let Some(alias) = free {
            columns.insert(0, alias.to_owned());
        }
    }
    Ok(Table {
        name,
        sql,
        columns,
        // The table itself is read, in the order of its key, and not an index.
        order: " NOT INDEXED",
        content: Content::Rows,
    })
}

/// The quoted names of the columns that store values.
fn column_names(source: &Database, table: &str) -> Result<Vec<String>> {
    let table = literal(table);
    let sql = format!("SELECT name FROM pragma_table_xinfo({table}) WHERE hidden = 0 ORDER BY cid");
    let names = source.texts(&sql)?;
    Ok(names.iter().map(|name| quoted(name)).collect())
}

fn is_virtual(sql: &str) -> bool {
    module(sql).is_some()
}

/// The module of a virtual table in lower case.
fn module(sql: &str) -> Option<String> {
    let mut tokens = tokens(sql);
    tokens.next().filter(|token| token.is("CREATE"))?;
    tokens.next().filter(|token| token.is("VIRTUAL"))?;
    tokens.find(|token| token.is("USING"))?;
    let name = String::from_utf8_lossy(tokens.next()?.text).to_lowercase();
    Some(name.trim_matches(['"', '`', '[', ']', '\'']).to_owned())
}

/// Returns true if a full-text table has the option `content=''`.
fn is_contentless(sql: &str) -> bool {
    let tokens: Vec<Token<'_>> = tokens(sql).collect();
    tokens.windows(3).any(|option| {
        option.first().is_some_and(|name| name.is("content"))
            && option.get(1).is_some_and(|sign| sign.text == b"=")
            && option
                .get(2)
                .is_some_and(|value| matches!(value.text, b"''" | b"\"\""))
    })
}

fn tokens(sql: &str) -> impl Iterator<Item = Token<'_>> {
    Tokens::new(sql.as_bytes()).filter(|token| token.kind != TokenKind::Comment)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn virtual_tables_are_recognized() {
        let sql = "CREATE VIRTUAL TABLE \"using\" USING FTS5(a, content='', tokenize=porter)";
        assert_eq!(module(sql).as_deref(), Some("fts5"));
        assert!(is_contentless(sql));
        assert!(!is_contentless(
            "CREATE VIRTUAL TABLE f USING fts5(content, content='t')"
        ));
        assert_eq!(module("CREATE TABLE t (using)"), None);
    }
}
