//! Reads from the schema what identifies the rows of a table, and which keys they have.

use std::sync::Arc;

use dqlite_proto::sql::quote_identifier;
use dqlite_store::rusqlite::types::ValueRef;
use dqlite_store::rusqlite::{Connection, Result, Row};

use super::definitions;
use super::names::{self, Collation};
use crate::session::feed::has_real_affinity;

/// How `PRAGMA table_xinfo` marks the two kinds of generated columns.
const VIRTUAL_COLUMN: i32 = 2;
const STORED_COLUMN: i32 = 3;

/// What a statement writes.
pub(super) struct Relation {
    pub(super) kind: Kind,
    /// The texts of the relation and of its indexes.
    pub(super) definitions: Vec<String>,
    /// True if it or one of its triggers may pass over a duplicate.
    pub(super) may_ignore: bool,
}

pub(super) enum Kind {
    Table(Arc<Table>),
    /// Only its triggers change rows.
    View,
    Virtual,
    /// A table whose keys cannot be locked, such as one with an extension's collation.
    Unsupported,
}

pub(in crate::session) struct Table {
    pub(super) identity: Identity,
    /// The columns that the hook shows. All places in a table refer to this list.
    pub(super) columns: Vec<Column>,
    /// The places of [`Identity::key`].
    pub(super) key: Vec<usize>,
    /// Without the primary key.
    pub(super) unique_keys: Vec<UniqueKey>,
    pub(super) foreign_keys: Vec<ForeignKey>,
    pub(super) has_triggers: bool,
}

/// What names the lock of a row: its primary key, or else its rowid.
///
/// The rowid alone would do for writes. But the locking query of an ORM knows only the key.
pub(super) struct Identity {
    pub(super) table: Arc<str>,
    /// The declared primary key, in the order of its index.
    pub(super) key: Vec<(String, Collation)>,
    pub(super) rowid: Rowid,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Rowid {
    /// The table is `WITHOUT ROWID`.
    Absent,
    /// It is the `INTEGER PRIMARY KEY`.
    IsKey,
    /// No column has it. This is a name of it that no column has taken.
    Hidden(&'static str),
}

pub(super) struct Column {
    /// Its place among all columns.
    pub(super) number: i32,
    pub(super) quoted_name: String,
    pub(super) has_real_affinity: bool,
    pub(super) is_generated: bool,
}

pub(super) struct UniqueKey {
    pub(super) index: String,
    pub(super) collations: Vec<Collation>,
    pub(super) source: KeySource,
}

pub(super) enum KeySource {
    Columns(Vec<usize>),
    /// The index has an expression, a condition or a virtual column. The query gives the key of one
    /// written row.
    Query {
        sql: String,
        /// Only an index of plain or virtual columns can be the parent of a foreign key.
        may_be_parent: bool,
    },
}

pub(super) struct ForeignKey {
    pub(super) columns: Vec<usize>,
    pub(super) is_deferred: bool,
    pub(super) has_action: bool,
    pub(super) parent: Identity,
    /// Gives the parent's key, and then its hidden rowid. SQLite finds the row, so its affinities
    /// and collations apply.
    pub(super) query: String,
}

/// A row of `sqlite_schema`.
struct Object {
    kind: String,
    name: String,
    sql: String,
    has_pages: bool,
}

/// A row of `PRAGMA table_xinfo`.
struct ColumnInfo {
    number: i32,
    name: String,
    declared_type: String,
    is_in_key: bool,
    hidden: i32,
}

/// A row of `PRAGMA index_list`.
struct IndexInfo {
    name: String,
    is_unique: bool,
    is_primary: bool,
    is_partial: bool,
}

/// A row of `PRAGMA foreign_key_list`.
struct Reference {
    id: usize,
    parent: String,
    from: String,
    to: Option<String>,
    has_action: bool,
}

/// Reads what a name stands for. It is spelt as in the schema.
pub(super) fn read(sqlite: &Connection, name: &str) -> Result<Relation> {
    let objects = objects_of(sqlite, name)?;
    let own = objects.iter().find(|it| it.is_relation());
    let kind = match own {
        Some(own) if own.has_pages => match Table::read(sqlite, own, &objects)? {
            Some(table) => Kind::Table(Arc::new(table)),
            None => Kind::Unsupported,
        },
        Some(own) if own.kind == "view" => Kind::View,
        _ => Kind::Virtual,
    };

    let may_ignore = (objects.iter()).any(|it| definitions::may_ignore_duplicates(&it.sql));
    let without_triggers = objects.into_iter().filter(|it| it.kind != "trigger");
    Ok(Relation {
        kind,
        definitions: without_triggers.map(|it| it.sql).collect(),
        may_ignore,
    })
}

impl Identity {
    /// `None` unless the name is that of an ordinary table whose rows can be locked.
    pub(super) fn read(sqlite: &Connection, name: &str) -> Result<Option<Self>> {
        match objects_of(sqlite, name)?.iter().find(|it| it.is_relation()) {
            Some(table) if table.has_pages => Self::of_table(sqlite, &table.name),
            _ => Ok(None),
        }
    }

    /// The name of a row's lock. SQLite allows NULL in the primary key of a table with rowids.
    pub(super) fn name<'v>(&self, key: impl IntoIterator<Item = ValueRef<'v>>, rowid: i64) -> u64 {
        let name = self.name_of_key(key);
        name.unwrap_or_else(|| names::of_rowid(&self.table, rowid))
    }

    /// `None` if the table has no primary key, or if this one has a NULL.
    pub(super) fn name_of_key<'v>(
        &self,
        key: impl IntoIterator<Item = ValueRef<'v>>,
    ) -> Option<u64> {
        if self.key.is_empty() {
            return None;
        }
        let collations = self.key.iter().map(|(_, collation)| *collation);
        names::of_key(&self.table, key.into_iter().zip(collations))
    }

    pub(super) fn quoted_table(&self) -> String {
        format!("main.{}", quote_identifier(&self.table))
    }

    /// The condition for one row. Its parameters are the rowid, or the key if there is no rowid.
    pub(super) fn condition(&self) -> String {
        if let Rowid::Hidden(name) = self.rowid {
            return format!("{name} = ?");
        }

        // The key can have another collation than its column.
        let equals = |(name, collation): &(String, Collation)| {
            format!(
                "{} = ? COLLATE {}",
                quote_identifier(name),
                collation.name()
            )
        };
        let parts: Vec<_> = self.key.iter().map(equals).collect();
        parts.join(" AND ")
    }

    fn of_table(sqlite: &Connection, table: &str) -> Result<Option<Self>> {
        let columns = columns_of(sqlite, table)?;
        let indexes = indexes_of(sqlite, table)?;

        // A primary key has an index unless it is the rowid.
        let mut key = Vec::new();
        let key_index = indexes.iter().find(|it| it.is_primary);
        if let Some(index) = key_index {
            for (name, collation) in terms_of(sqlite, &index.name)? {
                let (Some(name), Some(collation)) = (name, collation) else {
                    return Ok(None);
                };
                key.push((name, collation));
            }
        } else if let Some(column) = columns.iter().find(|it| it.is_in_key) {
            key.push((column.name.clone(), Collation::Binary));
        }

        // Only a table without rowid is an index.
        let is_free = |alias: &&str| !columns.iter().any(|it| it.name.eq_ignore_ascii_case(alias));
        let rowid = if !pragma(sqlite, "index_info", table, |_| Ok(()))?.is_empty() {
            Rowid::Absent
        } else if key_index.is_none() && !key.is_empty() {
            Rowid::IsKey
        } else if let Some(alias) = ["_rowid_", "rowid", "oid"].into_iter().find(is_free) {
            Rowid::Hidden(alias)
        } else {
            return Ok(None);
        };

        let table = table.into();
        Ok(Some(Self { table, key, rowid }))
    }
}

impl Table {
    pub(in crate::session) const fn name(&self) -> &Arc<str> {
        &self.identity.table
    }

    pub(in crate::session) fn has_rowids(&self) -> bool {
        self.identity.rowid != Rowid::Absent
    }

    /// `None` if its keys cannot be locked.
    fn read(sqlite: &Connection, own: &Object, objects: &[Object]) -> Result<Option<Self>> {
        let Some(identity) = Identity::of_table(sqlite, &own.name)? else {
            return Ok(None);
        };

        let mut shown = columns_of(sqlite, &own.name)?;
        shown.retain(|it| it.hidden != VIRTUAL_COLUMN);
        let place_of = |name: &str| {
            shown
                .iter()
                .position(|it| it.name.eq_ignore_ascii_case(name))
        };

        let key = identity
            .key
            .iter()
            .map(|(name, _)| place_of(name))
            .collect();
        let unique_keys = unique_keys(sqlite, &identity, objects, &place_of)?;
        let foreign_keys = foreign_keys(sqlite, own, &place_of)?;
        let (Some(key), Some(unique_keys), Some(foreign_keys)) = (key, unique_keys, foreign_keys)
        else {
            return Ok(None);
        };

        let column = |it: &ColumnInfo| Column {
            number: it.number,
            quoted_name: quote_identifier(&it.name),
            has_real_affinity: has_real_affinity(&it.declared_type),
            is_generated: it.hidden == STORED_COLUMN,
        };
        Ok(Some(Self {
            identity,
            columns: shown.iter().map(column).collect(),
            key,
            unique_keys,
            foreign_keys,
            has_triggers: objects.iter().any(|it| it.kind == "trigger"),
        }))
    }
}

impl Object {
    fn is_relation(&self) -> bool {
        self.kind == "table" || self.kind == "view"
    }
}

/// `None` if one of them cannot be locked.
fn unique_keys(
    sqlite: &Connection,
    identity: &Identity,
    objects: &[Object],
    place_of: &dyn Fn(&str) -> Option<usize>,
) -> Result<Option<Vec<UniqueKey>>> {
    let mut keys = Vec::new();
    for index in indexes_of(sqlite, &identity.table)? {
        if !index.is_unique || index.is_primary {
            continue;
        }
        let (names, collations): (Vec<_>, Vec<_>) =
            terms_of(sqlite, &index.name)?.into_iter().unzip();
        let Some(collations) = collations.into_iter().collect() else {
            return Ok(None);
        };

        let places = names
            .iter()
            .map(|name| place_of(name.as_deref()?))
            .collect();
        let source = match places {
            Some(places) if !index.is_partial => KeySource::Columns(places),
            _ => {
                let is_own = |it: &&Object| it.kind == "index" && it.name == index.name;
                let definition = objects.iter().find(is_own).map_or("", |it| &it.sql);
                match key_query(identity, &names, definition) {
                    // The session may lack a function of the index.
                    Some(sql) if sqlite.prepare(&sql).is_ok() => KeySource::Query {
                        sql,
                        may_be_parent: !index.is_partial && !names.contains(&None),
                    },
                    _ => return Ok(None),
                }
            }
        };

        keys.push(UniqueKey {
            index: index.name,
            collations,
            source,
        });
    }
    Ok(Some(keys))
}

/// `names` has `None` for each expression. The index of a UNIQUE constraint has no definition, but
/// no expression or condition either.
fn key_query(identity: &Identity, names: &[Option<String>], definition: &str) -> Option<String> {
    let parts = definitions::index_parts(definition);
    let mut terms = Vec::new();
    for (place, name) in names.iter().enumerate() {
        terms.push(match name {
            Some(name) => quote_identifier(name),
            None => (*parts.as_ref()?.terms.get(place)?).to_owned(),
        });
    }

    let (terms, table, row) = (
        terms.join(", "),
        identity.quoted_table(),
        identity.condition(),
    );
    let condition = parts.and_then(|it| it.condition).unwrap_or("1");
    Some(format!(
        "SELECT {terms} FROM {table} WHERE {row} AND ({condition})"
    ))
}

/// `None` if one of them cannot be locked, or has no valid parent.
fn foreign_keys(
    sqlite: &Connection,
    table: &Object,
    place_of: &dyn Fn(&str) -> Option<usize>,
) -> Result<Option<Vec<ForeignKey>>> {
    let references = pragma(sqlite, "foreign_key_list", &table.name, |row| {
        let actions: [String; 2] = [row.get("on_update")?, row.get("on_delete")?];
        Ok(Reference {
            id: row.get::<_, u32>("id")? as usize,
            parent: row.get("table")?,
            from: row.get("from")?,
            to: row.get("to")?,
            has_action: actions.iter().any(|it| it != "NO ACTION"),
        })
    })?;

    // The PRAGMA numbers the keys from the end of the text.
    let mut deferred = definitions::deferred_keys(&table.sql);
    deferred.reverse();

    let mut keys = Vec::new();
    for parts in references.chunk_by(|one, other| one.id == other.id) {
        let columns = parts.iter().map(|it| place_of(&it.from)).collect();
        let parent = Identity::read(sqlite, &parts[0].parent)?;
        let (Some(columns), Some(parent), Some(&is_deferred)) =
            (columns, parent, deferred.get(parts[0].id))
        else {
            return Ok(None);
        };

        let query = parent_query(&parent, parts);
        if sqlite.prepare(&query).is_err()
            || parts[0].to.is_none() && parent.key.len() != parts.len()
        {
            return Ok(None);
        }
        keys.push(ForeignKey {
            columns,
            is_deferred,
            has_action: parts[0].has_action,
            parent,
            query,
        });
    }
    Ok(Some(keys))
}

fn parent_query(parent: &Identity, parts: &[Reference]) -> String {
    let mut selected: Vec<_> = parent
        .key
        .iter()
        .map(|it| quote_identifier(&it.0))
        .collect();
    if let Rowid::Hidden(name) = parent.rowid {
        selected.push(name.to_owned());
    }

    // A key without columns refers to the primary key, whose own collations then count.
    let mut conditions = Vec::new();
    for (place, part) in parts.iter().enumerate() {
        match (&part.to, parent.key.get(place)) {
            (Some(name), _) => conditions.push(format!("{} = ?", quote_identifier(name))),
            (None, Some((name, collation))) => {
                let (name, collation) = (quote_identifier(name), collation.name());
                conditions.push(format!("{name} = ? COLLATE {collation}"));
            }
            (None, None) => {}
        }
    }

    let (selected, table) = (selected.join(", "), parent.quoted_table());
    format!(
        "SELECT {selected} FROM {table} WHERE {}",
        conditions.join(" AND ")
    )
}

/// A table or view, with its indexes and triggers.
fn objects_of(sqlite: &Connection, table: &str) -> Result<Vec<Object>> {
    let query = "SELECT type, name, sql, rootpage FROM main.sqlite_schema \
                 WHERE tbl_name = ? COLLATE NOCASE";
    let object = |row: &Row<'_>| {
        Ok(Object {
            kind: row.get(0)?,
            name: row.get(1)?,
            sql: row.get::<_, Option<_>>(2)?.unwrap_or_default(),
            has_pages: row.get::<_, Option<i64>>(3)? > Some(0),
        })
    };
    sqlite.prepare(query)?.query_map([table], object)?.collect()
}

fn columns_of(sqlite: &Connection, table: &str) -> Result<Vec<ColumnInfo>> {
    pragma(sqlite, "table_xinfo", table, |row| {
        Ok(ColumnInfo {
            number: row.get("cid")?,
            name: row.get("name")?,
            declared_type: row.get("type")?,
            is_in_key: row.get("pk")?,
            hidden: row.get("hidden")?,
        })
    })
}

fn indexes_of(sqlite: &Connection, table: &str) -> Result<Vec<IndexInfo>> {
    pragma(sqlite, "index_list", table, |row| {
        Ok(IndexInfo {
            name: row.get("name")?,
            is_unique: row.get("unique")?,
            is_primary: row.get::<_, String>("origin")? == "pk",
            is_partial: row.get("partial")?,
        })
    })
}

/// The column and the collation of each term. An expression has no column.
fn terms_of(sqlite: &Connection, index: &str) -> Result<Vec<(Option<String>, Option<Collation>)>> {
    let terms = pragma(sqlite, "index_xinfo", index, |row| {
        // The other rows are what the index keeps to find a row of its table.
        if !row.get::<_, bool>("key")? {
            return Ok(None);
        }
        let collation = Collation::named(&row.get::<_, String>("coll")?);
        Ok(Some((row.get("name")?, collation)))
    })?;
    Ok(terms.into_iter().flatten().collect())
}

fn pragma<T>(
    sqlite: &Connection,
    pragma: &str,
    name: &str,
    read: impl FnMut(&Row<'_>) -> Result<T>,
) -> Result<Vec<T>> {
    let sql = format!("PRAGMA main.{pragma}({})", quote_identifier(name));
    sqlite.prepare(&sql)?.query_map([], read)?.collect()
}
