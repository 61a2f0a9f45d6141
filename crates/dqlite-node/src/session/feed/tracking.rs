//! Reads from the schema which tables are tracked, and what their columns are.

use std::collections::BTreeMap;
use std::sync::Arc;

use dqlite_client::internal::changes::sql::{
    DEFAULT_RETENTION_BYTES, LOG, RETENTION_VIEW, TRACKED_PREFIX,
};
use dqlite_proto::Columns;
use dqlite_proto::sql::quote_identifier;
use dqlite_store::rusqlite::{Connection, Result, Row};

/// How `PRAGMA table_xinfo` marks a generated column that is not stored.
const VIRTUAL_COLUMN: i32 = 2;

#[derive(Default)]
pub(super) struct Tracking {
    /// `None` if the database has no log.
    pub(super) retention_bytes: Option<i64>,
    /// The tracked names, with their tables. A name outlives its table, as in a rebuild.
    pub(super) tables: BTreeMap<String, Option<Arc<Table>>>,
}

#[derive(PartialEq, Eq)]
pub(super) struct Table {
    pub(super) name: String,
    /// The columns that are stored.
    pub(super) columns: Vec<Column>,
    pub(super) names: Columns,
    pub(super) key: Key,
}

#[derive(PartialEq, Eq)]
pub(super) struct Column {
    /// The place of the column among all columns.
    pub(super) number: i32,
    pub(super) has_real_affinity: bool,
}

/// What identifies a row.
#[derive(PartialEq, Eq)]
pub(super) enum Key {
    /// A name of the rowid that no column has taken.
    Rowid(&'static str),
    Columns(Vec<String>),
}

impl Tracking {
    pub(super) fn read(sqlite: &Connection) -> Result<Self> {
        // A backtick follows the underscore in ASCII, so this finds the names with our prefix.
        let own = "SELECT name, sql FROM main.sqlite_schema \
                   WHERE name >= '_dqlite_' AND name < '_dqlite`' AND type IN ('table', 'view')";
        let own = rows(sqlite, own, |row| Ok((text(row, 0)?, text(row, 1)?)))?;
        let definition = |wanted: &str| own.iter().find(|(name, _)| name == wanted);
        if definition(LOG).is_none() {
            return Ok(Self::default());
        }

        // The definition of the view ends with the number.
        let retention_bytes = definition(RETENTION_VIEW)
            .and_then(|(_, sql)| sql.rsplit(' ').next()?.parse::<u64>().ok())
            .unwrap_or(DEFAULT_RETENTION_BYTES);

        let mut tables = BTreeMap::new();
        for (view, _) in &own {
            if let Some(name) = view.strip_prefix(TRACKED_PREFIX) {
                tables.insert(name.to_owned(), Table::read(sqlite, name)?);
            }
        }

        Ok(Self {
            retention_bytes: Some(retention_bytes.try_into().unwrap_or(i64::MAX)),
            tables,
        })
    }

    /// The names whose table has come, gone or got other columns, or that are no longer tracked.
    pub(super) fn altered_in<'a>(&'a self, later: &'a Self) -> impl Iterator<Item = &'a str> {
        let altered = self.tables.iter();
        let altered = altered.filter(|(name, table)| later.tables.get(*name) != Some(table));
        altered.map(|(name, _)| name.as_str())
    }

    /// The names that only `later` tracks, if a reader may have missed changes of their rows.
    pub(super) fn gaps_in<'a>(&self, later: &'a Self, sqlite: &Connection) -> Result<Vec<&'a str>> {
        let mut gaps = Vec::new();
        for (name, table) in &later.tables {
            if !self.tables.contains_key(name) && self.may_have_missed(table.as_deref(), sqlite)? {
                gaps.push(name.as_str());
            }
        }
        Ok(gaps)
    }

    /// While the log has only its first row, no table was ever untracked. A reader then lacks
    /// nothing of an empty table, and no reader exists before the first tracked table.
    fn may_have_missed(&self, table: Option<&Table>, sqlite: &Connection) -> Result<bool> {
        let has_rows = |rows: &str| {
            sqlite
                .prepare(&format!("SELECT 1 FROM main.{rows}"))?
                .exists([])
        };
        if has_rows(&format!("{LOG} WHERE id > 0"))? {
            return Ok(true);
        }
        match table {
            Some(table) if !self.tables.is_empty() => has_rows(&quote_identifier(&table.name)),
            _ => Ok(false),
        }
    }
}

impl Table {
    fn read(sqlite: &Connection, name: &str) -> Result<Option<Arc<Self>>> {
        // A virtual table has no root page, and the hook does not see its changes.
        let find = "SELECT name FROM main.sqlite_schema \
                    WHERE type = 'table' AND rootpage > 0 AND name = ? COLLATE NOCASE";
        let mut find = sqlite.prepare(find)?;
        let found = find.query_map([name], |row| text(row, 0))?.next();
        let name = match found.transpose()? {
            // A tracked log would log its own rows.
            Some(name) if name != LOG => name,
            _ => return Ok(None),
        };

        let pragma = |pragma: &str| format!("PRAGMA main.{pragma}({})", quote_identifier(&name));
        let all = rows(sqlite, &pragma("table_xinfo"), |row| {
            let column = Column {
                number: row.get(0)?,
                has_real_affinity: has_real_affinity(&text(row, 2)?),
            };
            let is_stored = row.get::<_, i32>(6)? != VIRTUAL_COLUMN;
            Ok((text(row, 1)?, is_stored.then_some(column)))
        })?;

        // Only a table without rowid is an index.
        let primary_key = rows(sqlite, &pragma("index_info"), |row| text(row, 2))?;
        let is_free = |alias: &&str| !all.iter().any(|(it, _)| it.eq_ignore_ascii_case(alias));
        let rowid = ["_rowid_", "rowid", "oid"].into_iter().find(is_free);

        let (mut names, mut columns) = (Vec::new(), Vec::new());
        for (name, stored) in all {
            if let Some(column) = stored {
                names.push(name);
                columns.push(column);
            }
        }

        Ok(Some(Arc::new(Self {
            name,
            columns,
            names: Columns::new(&names),
            key: match rowid {
                _ if !primary_key.is_empty() => Key::Columns(primary_key),
                Some(alias) => Key::Rowid(alias),
                // Columns hide all names of the rowid, so only the whole row identifies a row.
                None => Key::Columns(names),
            },
        })))
    }
}

/// See <https://sqlite.org/datatype3.html#determination_of_column_affinity>.
pub(in crate::session) fn has_real_affinity(declared: &str) -> bool {
    let declared = declared.to_ascii_uppercase();
    let has = |parts: &[&str]| parts.iter().any(|part| declared.contains(part));
    !has(&["INT", "CHAR", "CLOB", "TEXT", "BLOB"]) && has(&["REAL", "FLOA", "DOUB"])
}

fn rows<T>(sqlite: &Connection, sql: &str, read: fn(&Row<'_>) -> Result<T>) -> Result<Vec<T>> {
    sqlite.prepare(sql)?.query_map([], read)?.collect()
}

/// Names need not be UTF-8.
fn text(row: &Row<'_>, column: usize) -> Result<String> {
    let bytes = row.get_ref(column)?.as_bytes().unwrap_or_default();
    Ok(String::from_utf8_lossy(bytes).into_owned())
}
