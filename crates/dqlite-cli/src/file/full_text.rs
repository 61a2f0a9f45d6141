//! Recovers documents from a full-text index of FTS5 that stores none (`content=''`).
//!
//! Nodes refuse writes to the tables of an index, so it can only be filled with documents. The
//! index knows each term and its position, and these terms in their order give the same index
//! again. That is proved in a temporary database before the documents are used.

use rusqlite::params_from_iter;

use super::database::Database;
use super::reader::Reader;
use crate::cli::failure::Result;
use crate::format::{quoted_name, quoted_text};

/// The tables in which FTS5 stores an index.
const SHADOW_SUFFIXES: [&str; 5] = ["config", "content", "data", "docsize", "idx"];
/// The Porter stemmer shortens some stems again, but not with one of these endings.
const ENDINGS: &str = "VALUES (''), ('e'), ('ed'), ('es'), ('al'), ('ement')";

/// A full-text table.
pub(crate) struct Index<'a> {
    pub(crate) name: &'a str,
    pub(crate) sql: &'a str,
    pub(crate) columns: &'a [String],
    /// The option `tokenize`, in lower case.
    pub(crate) tokenizer: &'a str,
}

impl Index<'_> {
    /// Returns a database in which an ordinary table of the same name has the documents, or `None`
    /// if they would give another index.
    pub(crate) fn documents(&self, source: &mut impl Reader) -> Result<Option<Database>> {
        let local = Database::temporary()?;
        let (table, columns) = (quoted_name(self.name), self.column_list());
        self.copy(source, &local)?;
        local.execute(&format!(
            "CREATE VIRTUAL TABLE temp.dqlite_terms USING fts5vocab(main, {table}, instance);
             CREATE TABLE dqlite_wanted AS SELECT * FROM dqlite_terms;
             CREATE TABLE dqlite_words (term PRIMARY KEY, word);
             CREATE TABLE dqlite_documents ({columns})"
        ))?;
        if self
            .shadows(&local)?
            .contains(&format!("{}_docsize", self.name))
        {
            // Documents without terms, and the values of columns that are not indexed.
            local.execute(&format!(
                "INSERT INTO dqlite_documents (rowid, {columns}) SELECT rowid, * FROM {table}"
            ))?;
        }
        if self.tokenizer.contains("porter") {
            self.find_words(&local)?;
        }
        self.join_terms(&local)?;
        self.refill(
            &local,
            &format!("SELECT rowid, {columns} FROM dqlite_documents"),
        )?;
        let is_equal = (&local).integer(
            "SELECT (SELECT count(*) FROM dqlite_terms) = (SELECT count(*) FROM dqlite_wanted) \
             AND NOT EXISTS (SELECT * FROM dqlite_wanted EXCEPT SELECT * FROM dqlite_terms)",
        )? != 0;
        local.execute(&format!(
            "DROP TABLE {table}; ALTER TABLE dqlite_documents RENAME TO {table}"
        ))?;
        Ok(is_equal.then_some(local))
    }

    /// Copies the index as it is stored.
    fn copy(&self, source: &mut impl Reader, local: &Database) -> Result<()> {
        local.execute(&format!("{}; BEGIN", self.sql))?;
        for shadow in self.shadows(local)? {
            let shadow = quoted_name(&shadow);
            let select = format!("SELECT * FROM {shadow}");
            let marks = vec!["?"; local.prepare(&select)?.column_count()].join(", ");
            local.execute(&format!("DELETE FROM {shadow}"))?;
            let mut insert = local.prepare(&format!("INSERT INTO {shadow} VALUES ({marks})"))?;
            source.each_row(&select, &mut |row| {
                insert.execute(params_from_iter(row))?;
                Ok(())
            })?;
        }
        // The reset makes FTS5 read its tables again.
        Ok(local.execute("COMMIT; PRAGMA writable_schema = RESET")?)
    }

    fn shadows(&self, mut local: &Database) -> Result<Vec<String>> {
        let names = SHADOW_SUFFIXES.map(|suffix| quoted_text(&format!("{}_{suffix}", self.name)));
        let names = names.join(", ");
        local.texts(&format!(
            "SELECT name FROM sqlite_schema WHERE name IN ({names})"
        ))
    }

    /// Finds for each stem a word that has it, by trying endings.
    fn find_words(&self, local: &Database) -> Result<()> {
        local.execute(&format!(
            "CREATE TABLE dqlite_tried AS SELECT term, term || column1 AS word \
             FROM (SELECT DISTINCT term FROM dqlite_wanted) CROSS JOIN ({ENDINGS})"
        ))?;
        let words = vec!["word"; self.columns.len()].join(", ");
        self.refill(local, &format!("SELECT rowid, {words} FROM dqlite_tried"))?;
        Ok(local.execute(
            "INSERT OR IGNORE INTO dqlite_words SELECT t.term, word FROM dqlite_terms t \
             CROSS JOIN dqlite_tried w ON w.rowid = doc AND w.term = t.term",
        )?)
    }

    /// Writes the terms into the documents. With `detail=none`, terms have no column.
    fn join_terms(&self, local: &Database) -> Result<()> {
        let piece = if self.tokenizer.contains("trigram") {
            // Each term overlaps the one before it.
            "iif(offset = 0, term, substr(term, -1)), ''"
        } else {
            "coalesce(word, term), ' '"
        };
        for (at, name) in self.columns.iter().enumerate() {
            let (column, name) = (quoted_name(name), quoted_text(name));
            local.execute(&format!(
                "INSERT INTO dqlite_documents (rowid, {column}) \
                 SELECT doc, group_concat({piece} ORDER BY offset) \
                 FROM dqlite_wanted LEFT JOIN dqlite_words USING (term) \
                 WHERE coalesce(col = {name}, {at} = 0) GROUP BY doc \
                 ON CONFLICT DO UPDATE SET {column} = excluded.{column}"
            ))?;
        }
        Ok(())
    }

    /// Replaces the index with one of the rows of a query.
    fn refill(&self, local: &Database, rows: &str) -> Result<()> {
        let (table, columns, sql) = (quoted_name(self.name), self.column_list(), self.sql);
        Ok(local.execute(&format!(
            "DROP TABLE {table}; {sql}; INSERT INTO {table} (rowid, {columns}) {rows}"
        ))?)
    }

    fn column_list(&self) -> String {
        let quoted: Vec<String> = self.columns.iter().map(|name| quoted_name(name)).collect();
        quoted.join(", ")
    }
}
