//! What a database consists of, and how its rows are read. Imports and dumps share these rules.

pub(crate) use dqlite_proto::sql::quote_identifier as quoted;
use dqlite_proto::sql::{Token, TokenKind, Tokens};

use super::database::Database;
use super::full_text::Index;
use super::reader::Reader;
use crate::cli::failure::{Context as _, Failure, Result};
use crate::format::quoted_text;

/// Tables of this client, and the beginnings of the names of its other objects.
const OWN_TABLES: [&str; 4] = [STATE_TABLE, MARKS_TABLE, REJECTED, FENCE_TABLE];
const OWN_PREFIXES: [&str; 3] = [STAGING_PREFIX, RESULT_PREFIX, MARK_PREFIX];
/// The table that commits without changing data. It is the only own object that is no import's.
pub(crate) const FENCE_TABLE: &str = "_dqlite_fence";
/// The table with the names of the tables that unfinished imports write to.
pub(crate) const MARKS_TABLE: &str = "_dqlite_marks";
pub(crate) const MARK_PREFIX: &str = "_dqlite_mark_";
pub(crate) const STAGING_PREFIX: &str = "_dqlite_rows_";
pub(crate) const RESULT_PREFIX: &str = "_dqlite_result_";
/// The table with the position of unfinished imports.
pub(crate) const STATE_TABLE: &str = "_dqlite_import";
/// The table with the rows of a text file that are left out. It exists only in temporary databases.
pub(crate) const REJECTED: &str = "_dqlite_rejected";
/// Selects the rows of `sqlite_schema` that users created, and not SQLite or a virtual table.
/// sqlite-vec does not declare the tables of its vectors as shadow tables. This misses the users'
/// tables that are named like shadow tables; [`of_users`] adds them.
const OF_USERS: &str = "name NOT LIKE 'sqlite\\_%' ESCAPE '\\' AND name NOT IN \
     (SELECT name FROM pragma_table_list WHERE schema = 'main' AND type = 'shadow') \
     AND NOT (name GLOB '*_vector_chunks[0-9][0-9]' AND substr(name, 1, length(name) - 16) IN \
     (SELECT name FROM sqlite_schema WHERE sql LIKE 'CREATE VIRTUAL TABLE%USING%vec0%'))";
/// Selects the names and statements of the virtual tables.
pub(crate) const VIRTUAL_TABLES: &str =
    "SELECT name, sql FROM sqlite_schema WHERE type = 'table' AND sql LIKE 'CREATE VIRTUAL %'";

/// Everything that a copy consists of, in the order in which it is created.
#[derive(Default)]
pub(crate) struct Schema {
    pub(crate) tables: Vec<Table>,
    /// Statements for the settings of full-text tables and the sequences of AUTOINCREMENT.
    pub(crate) settings: Vec<String>,
    /// Each index is created in a transaction of its own, because an index can be large.
    pub(crate) indexes: Vec<Object>,
    /// Views, then triggers.
    pub(crate) others: Vec<Object>,
    /// The PRAGMAs that programs set in the header, with their values.
    pub(crate) numbers: [(&'static str, i64); 2],
}

/// A named object with its statement.
#[derive(Clone, Debug)]
pub(crate) struct Object {
    pub(crate) name: String,
    pub(crate) sql: String,
}

/// A table, and how its rows are read and written.
pub(crate) struct Table {
    pub(crate) name: String,
    pub(crate) sql: String,
    /// The columns to copy, as they are quoted. The first one may be the row id.
    pub(crate) columns: Vec<String>,
    /// The end of a query that reads all rows in the same order in each database.
    order: String,
    pub(crate) content: Content,
}

/// What has to be copied besides the statement that creates a table.
pub(crate) enum Content {
    Rows,
    /// A full-text index without content. This database has documents that give the same index.
    Recovered(Database),
    /// A full-text index without content, for which no such documents were found.
    Unreadable,
    /// A virtual table that shows other data.
    None,
}

const ROW_ID_NAMES: [&str; 3] = ["rowid", "_rowid_", "oid"];

impl Table {
    /// The query that reads all rows after the first `skip`. Values keep their storage class: the
    /// sign hides the declared type from the server.
    pub(crate) fn select(&self, skip: u64) -> String {
        let all = self.select_as(self.columns.iter().map(|name| format!("+{name} c")));
        match skip {
            0 => all,
            skip => format!("{all} LIMIT -1 OFFSET {skip}"),
        }
    }

    /// The query that reads these expressions for all rows.
    pub(crate) fn select_as(&self, values: impl Iterator<Item = String>) -> String {
        let (values, name) = (values.collect::<Vec<_>>().join(", "), quoted(&self.name));
        format!("SELECT {values} FROM {name}{}", self.order)
    }

    /// The database that has the rows of this table of a file; `None` if there are none to copy.
    pub(crate) const fn rows_in<'d>(&'d self, file: &'d Database) -> Option<&'d Database> {
        match &self.content {
            Content::Rows => Some(file),
            Content::Recovered(documents) => Some(documents),
            Content::Unreadable | Content::None => None,
        }
    }

    /// The first column, if it is a row id that the table does not declare.
    pub(crate) fn hidden_row_id(&self) -> Option<&str> {
        let first = self.columns.first().map(String::as_str);
        first.filter(|name| ROW_ID_NAMES.contains(name))
    }

    /// The function that marks a value for this quoted column. sqlite-vec takes an unmarked blob
    /// for a vector of floats.
    pub(crate) fn marker_of(&self, column: &str) -> Option<&'static str> {
        module(&self.sql).filter(|module| module == "vec0")?;
        let tokens: Vec<Token<'_>> = tokens(&self.sql).collect();
        let declaration = tokens.windows(3).find(|tokens| {
            column.eq_ignore_ascii_case(&quoted(&word(&tokens[0])))
                && tokens[2].text.starts_with(b"[")
        })?;
        match word(&declaration[1]).as_str() {
            "int8" | "i8" => Some("vec_int8"),
            "bit" => Some("vec_bit"),
            _ => None,
        }
    }

    /// The name under which `sqlite_sequence` has the last row id of this table.
    fn sequence(&self) -> String {
        match module(&self.sql).as_deref() {
            Some("vec0") => format!("{}_rowids", self.name),
            _ => self.name.clone(),
        }
    }

    pub(crate) fn is_virtual(&self) -> bool {
        module(&self.sql).is_some()
    }
}

impl Schema {
    /// Reads all objects, or those of the tables whose names match a pattern of LIKE.
    pub(crate) fn read<'p>(
        source: &mut impl Reader,
        patterns: impl IntoIterator<Item = &'p str>,
    ) -> Result<Self> {
        let mut schema = Self::default();
        for [kind, name, sql] in objects(source, patterns)? {
            match kind.as_str() {
                "table" => {
                    let table = table(source, &name, sql);
                    let table = table.context(format_args!("cannot read the table {name}"))?;
                    schema.tables.push(table);
                }
                "index" => schema.indexes.push(Object { name, sql }),
                _ => schema.others.push(Object { name, sql }),
            }
        }
        schema.settings = settings(source, &schema.tables)?;
        let mut number = |name| {
            let value = source.integer(&format!("SELECT * FROM pragma_{name}"));
            value.map(|value| (name, value))
        };
        schema.numbers = [number("user_version")?, number("application_id")?];
        Ok(schema)
    }

    /// Fails if a copy would lack the rows of a table.
    pub(crate) fn require_all_rows(&self) -> Result<()> {
        let is_unreadable = |table: &&Table| matches!(table.content, Content::Unreadable);
        let unreadable = self.tables.iter().filter(is_unreadable);
        let names: Vec<&str> = unreadable.map(|table| table.name.as_str()).collect();
        if names.is_empty() {
            return Ok(());
        }
        Err(Failure::failed(format!(
            "the full-text table {} does not store its content (content=''), and its index cannot \
             be copied through SQL. It needs a copy of pages: dqlite backup, and dqlite \
             restore into an empty database",
            names.join(", ")
        )))
    }

    /// Returns true if SQLite takes another object of the schema for a shadow table of this one.
    pub(crate) fn is_shadowing(&self, table: &Table) -> bool {
        unused_suffixes(&table.sql).into_iter().any(|suffix| {
            let name = format!("{}_{suffix}", table.name);
            self.names().any(|other| other.eq_ignore_ascii_case(&name))
        })
    }

    /// The names of all objects.
    pub(crate) fn names(&self) -> impl Iterator<Item = &str> {
        let others = self.indexes.iter().chain(&self.others);
        let tables = self.tables.iter().map(|table| table.name.as_str());
        tables.chain(others.map(|object| object.name.as_str()))
    }
}

/// Returns true for an object of this client. These describe one cluster and are not copied.
pub(crate) fn is_own(name: &str) -> bool {
    OWN_TABLES.contains(&name) || OWN_PREFIXES.iter().any(|prefix| name.starts_with(prefix))
}

/// Returns true for all names of dqlite, such as those of the tables of jobs and tokens. A copy
/// includes these tables, but its report does not count them.
pub(crate) fn is_reserved(name: &str) -> bool {
    name.starts_with("_dqlite_")
}

/// The condition for all rows of `sqlite_schema` that users created.
///
/// SQLite tells a shadow table by its name alone. But beside `notes` with `content=notes_content`,
/// the table `notes_content` is the user's, and has the only copy of the documents.
pub(crate) fn of_users(virtual_tables: &[(String, String)]) -> String {
    let mut free_names = Vec::new();
    for (name, sql) in virtual_tables {
        for suffix in unused_suffixes(sql) {
            free_names.push(quoted_text(&format!("{name}_{suffix}")));
        }
    }

    let free_names = free_names.join(", ");
    format!("({OF_USERS} OR name COLLATE NOCASE IN ({free_names}))")
}

/// The suffixes of the shadow tables that a module knows, but does not create for this table.
fn unused_suffixes(sql: &str) -> Vec<&'static str> {
    let is_set = |name, value| option(sql, name).as_deref() == Some(value);
    let has_no_content = option(sql, "content").is_some();

    let candidates = match module(sql).as_deref() {
        // FTS3 has no options. It takes any table with the suffix `stat` for its own.
        Some("fts3") => vec![("docsize", true)],
        Some("fts4") => vec![
            ("content", has_no_content),
            ("docsize", is_set("matchinfo", "fts3")),
        ],
        Some("fts5") => {
            let stores_unindexed = is_set("contentless_unindexed", "1")
                && tokens(sql).any(|token| word(&token) == "unindexed");
            vec![
                ("content", has_no_content && !stores_unindexed),
                ("docsize", is_set("columnsize", "0")),
            ]
        }
        Some("vec0") => vec![("auxiliary", !sql.contains('+'))],
        _ => Vec::new(),
    };

    let unused = candidates.into_iter().filter(|(_, is_unused)| *is_unused);
    unused.map(|(suffix, _)| suffix).collect()
}

/// The type, name and statement of the users' objects, in an order in which they can be created.
pub(crate) fn objects<'p>(
    source: &mut impl Reader,
    patterns: impl IntoIterator<Item = &'p str>,
) -> Result<Vec<[String; 3]>> {
    let like = |pattern| format!("tbl_name LIKE {}", quoted_text(pattern));
    let chosen = patterns.into_iter().map(like);
    let chosen = chosen.reduce(|all, next| format!("{all} OR {next}"));
    let virtual_tables = source.text_rows::<2>(VIRTUAL_TABLES)?;
    let virtual_tables: Vec<(String, String)> =
        virtual_tables.into_iter().map(Into::into).collect();
    let of_users = of_users(&virtual_tables);
    let mut objects = source.text_rows(&format!(
        "SELECT type, name, sql FROM sqlite_schema WHERE sql IS NOT NULL AND {of_users} \
         AND ({}) ORDER BY rowid",
        chosen.as_deref().unwrap_or("true")
    ))?;
    objects.retain(|[_, name, _]| !is_own(name));
    // Virtual tables may refer to the others.
    objects.sort_by_cached_key(|[kind, _, sql]| {
        (kind == "trigger", kind != "table", module(sql).is_some())
    });
    Ok(objects)
}

pub(crate) fn table(source: &mut impl Reader, name: &str, sql: String) -> Result<Table> {
    let literal = quoted_text(name);
    let names = source.texts(&format!(
        "SELECT name FROM pragma_table_xinfo({literal}) WHERE hidden = 0 ORDER BY cid"
    ))?;
    let mut columns: Vec<String> = names.iter().map(|name| quoted(name)).collect();
    let module = module(&sql);
    let (order, content) = match module.as_deref() {
        None => {
            if has_hidden_row_id(source, &literal)? {
                // Full-text tables and programs may refer to row ids that no column shows.
                let is_free = |id: &&str| !names.iter().any(|name| name.eq_ignore_ascii_case(id));
                let row_id = ROW_ID_NAMES.into_iter().find(is_free);
                columns.splice(0..0, row_id.map(str::to_owned));
            }
            // The table itself is read, in the order of its key, and not an index.
            (" NOT INDEXED".to_owned(), Content::Rows)
        }
        Some("fts3" | "fts4" | "fts5" | "geopoly") => {
            columns.insert(0, "rowid".to_owned());
            columns.extend(option(&sql, "languageid").map(|name| quoted(&name)));
            let index = Index {
                name,
                sql: &sql,
                columns: &names,
                tokenizer: &option(&sql, "tokenize").unwrap_or_default(),
            };
            documents(source, &index)?
        }
        Some("rtree" | "rtree_i32") => (" ORDER BY 1".to_owned(), Content::Rows),
        Some("dbstat" | "fts3tokenize" | "fts4aux" | "fts5vocab") => (String::new(), Content::None),
        // The table of an extension may store rows.
        Some(_) => (String::new(), Content::Rows),
    };
    Ok(Table {
        name: name.to_owned(),
        sql,
        columns,
        order,
        content,
    })
}

fn has_hidden_row_id(source: &mut impl Reader, table: &str) -> Result<bool> {
    // A primary key that is not the row id has an index.
    let sql = format!(
        "SELECT NOT wr AND (NOT EXISTS (SELECT * FROM pragma_table_xinfo({table}) WHERE pk) \
         OR EXISTS (SELECT * FROM pragma_index_list({table}) WHERE origin = 'pk')) \
         FROM pragma_table_list({table}) WHERE schema = 'main'"
    );
    Ok(source.integer(&sql)? != 0)
}

/// The end of the query for the documents that an index has, and where they are.
fn documents(source: &mut impl Reader, index: &Index<'_>) -> Result<(String, Content)> {
    let all = " ORDER BY rowid".to_owned();
    let sizes = format!("{}_docsize", index.name);
    let has_sizes = format!(
        "SELECT count(*) FROM pragma_table_list({})",
        quoted_text(&sizes)
    );
    let stores_sizes = !unused_suffixes(index.sql).contains(&"docsize");
    Ok(match option(index.sql, "content").as_deref() {
        Some("") if module(index.sql).as_deref() == Some("fts5") => {
            let documents = index.documents(source)?;
            (
                all,
                documents.map_or(Content::Unreadable, Content::Recovered),
            )
        }
        Some("") => (all, Content::Unreadable),
        // The table shows all rows of its external content, also those that it has not indexed.
        Some(_) if stores_sizes && source.integer(&has_sizes)? != 0 => {
            let indexed = format!(" WHERE rowid IN (SELECT rowid FROM {})", quoted(&sizes));
            (indexed + &all, Content::Rows)
        }
        _ => (all, Content::Rows),
    })
}

fn settings(source: &mut impl Reader, tables: &[Table]) -> Result<Vec<String>> {
    let mut script = Vec::new();
    let is_fts5 = |table: &&Table| module(&table.sql).as_deref() == Some("fts5");
    for table in tables.iter().filter(is_fts5) {
        let (name, config) = (quoted(&table.name), format!("{}_config", table.name));
        let config = quoted(&config);
        let sql = format!("SELECT quote(k), quote(v) FROM {config} WHERE k <> 'version'");
        for [key, value] in source.text_rows(&sql)? {
            script.push(format!(
                "INSERT INTO {name} ({name}, rank) VALUES ({key}, {value})"
            ));
        }
    }
    if source.integer("SELECT count(*) FROM pragma_table_list('sqlite_sequence')")? == 0 {
        return Ok(script);
    }
    for [name, last] in source.text_rows("SELECT name, quote(seq) FROM sqlite_sequence")? {
        if tables.iter().any(|table| table.sequence() == name) {
            let name = quoted_text(&name);
            script.push(format!("DELETE FROM sqlite_sequence WHERE name = {name}"));
            script.push(format!(
                "INSERT INTO sqlite_sequence(name,seq) VALUES({name},{last})"
            ));
        }
    }
    Ok(script)
}

/// The module of a virtual table in lower case.
fn module(sql: &str) -> Option<String> {
    let mut tokens = tokens(sql);
    tokens.next().filter(|token| token.is("CREATE"))?;
    tokens.next().filter(|token| token.is("VIRTUAL"))?;
    tokens.find(|token| token.is("USING"))?;
    Some(word(&tokens.next()?))
}

/// An option of a full-text table in lower case. Nothing after `=` is an empty value.
pub(crate) fn option(sql: &str, name: &str) -> Option<String> {
    let tokens: Vec<Token<'_>> = tokens(sql).collect();
    tokens.windows(3).find_map(|option| match option {
        [key, sign, value] if key.is(name) && sign.text == b"=" => Some(match value.text {
            b"," | b")" => String::new(),
            _ => word(value),
        }),
        _ => None,
    })
}

fn word(token: &Token<'_>) -> String {
    let word = String::from_utf8_lossy(token.text).to_ascii_lowercase();
    word.trim_matches(['"', '`', '[', ']', '\'']).to_owned()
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
        assert_eq!(option(sql, "content").as_deref(), Some(""));
        let external = "CREATE VIRTUAL TABLE f USING fts5(content, content='t')";
        assert_eq!(option(external, "content").as_deref(), Some("t"));
        assert_eq!(module("CREATE TABLE t (using)"), None);
    }
}
