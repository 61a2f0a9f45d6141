//! The change of one row: which locks it needs, and how it is written again.
//!
//! | change | lock |
//! | --- | --- |
//! | an update that keeps all plain unique keys | the row, `NO KEY UPDATE` |
//! | any other update, a deletion, an insert | the row, `UPDATE` |
//! | a new unique key without NULL | the key, `UPDATE` |
//! | a new reference | the parent's row, `KEY SHARE` |
//!
//! Upserts, `OR REPLACE`, triggers and cascades need no rule, because the hook shows their rows.

use std::collections::HashSet;
use std::sync::Arc;

use dqlite_client::internal::coordination::queue::JOBS;
use dqlite_store::rusqlite::Result;
use dqlite_store::rusqlite::types::ValueRef;
use dqlite_store::{ChangedRow, LockMode, Preupdate, RowImage, RowLock, StoredValue};

use super::names;
use super::queries::Queries;
use super::table::{Column, ForeignKey, KeySource, Rowid, Table, UniqueKey};

/// What a lock takes in the table of locks.
pub(super) const LOCK_BYTES: usize = 128;

pub(in crate::session) struct Change {
    table: Arc<Table>,
    old: Option<Image>,
    new: Option<Image>,
}

/// One version of a row.
struct Image {
    /// 0 in a table `WITHOUT ROWID`.
    rowid: i64,
    values: Box<[StoredValue]>,
}

/// Which foreign keys lock their parents.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::session) enum Keys {
    Immediate,
    Deferred,
    All,
}

impl Change {
    pub(super) fn of(table: &Arc<Table>, change: &Preupdate<'_>) -> Result<Self> {
        let copy = |row: &Option<RowImage>| row.as_ref().map(|it| Image::of(table, it)).transpose();
        Ok(Self {
            table: Arc::clone(table),
            old: copy(&change.old)?,
            new: copy(&change.new)?,
        })
    }

    /// Returns true if the hook shows this very change.
    pub(super) fn is(&self, change: &Preupdate<'_>) -> bool {
        let is_same = |logged: &Option<Image>, shown: &Option<RowImage>| match (logged, shown) {
            (Some(logged), Some(shown)) => logged.is(&self.table, shown),
            (None, None) => true,
            _ => false,
        };
        self.table.name().as_bytes() == change.table
            && is_same(&self.old, &change.old)
            && is_same(&self.new, &change.new)
    }

    /// About the memory of the change and its locks.
    pub(super) fn bytes(&self) -> usize {
        let mut bytes = size_of::<Self>() + LOCK_BYTES * (1 + self.table.unique_keys.len());
        for value in self.old.iter().chain(&self.new).flat_map(|it| &it.values) {
            bytes += size_of::<StoredValue>();
            if let StoredValue::Text(data) | StoredValue::Blob(data) = value {
                bytes += data.len();
            }
        }
        bytes
    }

    /// The table and the rowid, if the change gives a row a new rowid.
    pub(in crate::session) fn new_rowid(&self) -> Option<(&Arc<str>, i64)> {
        let rowid = self.new.as_ref()?.rowid;
        let is_new = self.old.as_ref().is_none_or(|old| old.rowid != rowid);
        (is_new && self.table.has_rowids()).then_some((self.table.name(), rowid))
    }

    /// The row that is updated or deleted.
    pub(in crate::session) fn old_row(&self) -> Option<ChangedRow> {
        let old = self.old.as_ref()?;
        Some(ChangedRow {
            table: Arc::clone(self.table.name()),
            key: old.address(&self.table).into(),
            name: old.name(&self.table),
        })
    }

    fn keeps_plain_keys(&self) -> bool {
        let (Some(old), Some(new)) = (&self.old, &self.new) else {
            return false;
        };
        let keeps = |source: &KeySource| match source {
            KeySource::Columns(places) => self.keeps(places),
            KeySource::Query { may_be_parent, .. } => !may_be_parent,
        };
        old.rowid == new.rowid
            && self.keeps(&self.table.key)
            && self.table.unique_keys.iter().all(|it| keeps(&it.source))
    }

    /// Returns true for an update that leaves these columns as they are.
    fn keeps(&self, places: &[usize]) -> bool {
        match (&self.old, &self.new) {
            (Some(old), Some(new)) => old.at(places).eq(new.at(places)),
            _ => false,
        }
    }
}

// Locks.
impl Change {
    /// Adds the locks of the row, and of its new unique keys. SQLite must still have the new row.
    pub(in crate::session) fn add_locks(
        &self,
        queries: &mut Queries<'_>,
        locks: &mut Vec<RowLock>,
    ) -> Result<()> {
        let table = &*self.table;
        let mut lock = |name, mode| locks.push(RowLock { name, mode });

        let old_name = self.old.as_ref().map(|old| old.name(table));
        match old_name {
            Some(name) if self.keeps_plain_keys() => lock(name, LockMode::NoKeyUpdate),
            Some(name) => lock(name, LockMode::Update),
            None => {}
        }
        let Some(new) = &self.new else { return Ok(()) };

        let new_name = new.name(table);
        let is_named_by_rowid = table.key.is_empty() || table.identity.rowid == Rowid::IsKey;
        match old_name {
            Some(name) if name == new_name => {}
            _ if is_named_by_rowid => lock(new_name, LockMode::NewRowid),
            _ => lock(new_name, LockMode::Update),
        }
        if self.new_rowid().is_some() && !is_named_by_rowid {
            lock(names::of_rowid(table.name(), new.rowid), LockMode::NewRowid);
        }

        for key in &table.unique_keys {
            let collations = key.collations.iter().copied();
            let name = match &key.source {
                KeySource::Columns(places) if self.keeps(places) => None,
                KeySource::Columns(places) => {
                    let values = new.at(places).map(StoredValue::borrowed);
                    names::of_key(&key.index, values.zip(collations))
                }
                KeySource::Query { sql, .. } => {
                    let Some(values) = queries.run(sql, &new.address(table))? else {
                        continue;
                    };
                    let values = values.iter().map(StoredValue::borrowed);
                    names::of_key(&key.index, values.zip(collations))
                }
            };
            if let Some(name) = name {
                lock(name, LockMode::Update);
            }
        }
        Ok(())
    }

    /// Adds the locks of the rows to which the change adds a reference.
    pub(in crate::session) fn add_parent_locks(
        &self,
        keys: Keys,
        queries: &mut Queries<'_>,
        locks: &mut Vec<RowLock>,
    ) -> Result<()> {
        let Some(new) = &self.new else { return Ok(()) };

        for key in &self.table.foreign_keys {
            let counts = keys == Keys::All || key.is_deferred == (keys == Keys::Deferred);
            let has_null = new.at(&key.columns).any(|it| *it == StoredValue::Null);
            if !counts || has_null || self.keeps(&key.columns) {
                continue;
            }

            if let Some(found) = queries.run(&key.query, new.at(&key.columns))? {
                let rowid = match found.get(key.parent.key.len()) {
                    Some(StoredValue::Integer(rowid)) => *rowid,
                    _ => 0,
                };
                locks.push(RowLock {
                    name: (key.parent).name(found.iter().map(StoredValue::borrowed), rowid),
                    mode: LockMode::KeyShare,
                });
            }
        }
        Ok(())
    }
}

// Writes.
impl Change {
    /// Makes the change again.
    pub(in crate::session) fn replay(&self, queries: &mut Queries<'_>) -> Result<()> {
        match (&self.old, &self.new) {
            (Some(old), Some(new)) => self.update(old, new, queries),
            (Some(old), None) => delete(&self.table, &old.address(&self.table), queries),
            (None, _) => self.insert_new_row("ABORT", queries),
        }
    }

    /// Inserts the new row, if there is one, with this conflict clause.
    pub(in crate::session) fn insert_new_row(
        &self,
        on_conflict: &str,
        queries: &mut Queries<'_>,
    ) -> Result<()> {
        let Some(new) = &self.new else { return Ok(()) };
        let rowid = StoredValue::Integer(new.rowid);
        let (names, values): (Vec<_>, Vec<_>) = self.assignments(new, &rowid).into_iter().unzip();

        let (table, marks) = (self.table.identity.quoted_table(), vec!["?"; names.len()]);
        let (names, marks) = (names.join(", "), marks.join(", "));
        let sql = format!("INSERT OR {on_conflict} INTO {table} ({names}) VALUES ({marks})");
        queries.run(&sql, values).map(drop)
    }

    /// Sets only the columns that differ. Each other one would make SQLite check its keys again.
    fn update(&self, old: &Image, new: &Image, queries: &mut Queries<'_>) -> Result<()> {
        let rowids = [old.rowid, new.rowid].map(StoredValue::Integer);
        let (before, after) = (
            self.assignments(old, &rowids[0]),
            self.assignments(new, &rowids[1]),
        );
        let differing = after.iter().zip(before).filter(|(new, old)| new.1 != old.1);
        let mut set: Vec<_> = differing.map(|(new, _)| *new).collect();

        // The feed reports an update without a difference, too.
        if set.is_empty() {
            let place = self.least_constrained_column();
            set.push((&self.table.columns[place].quoted_name, &new.values[place]));
        }

        let identity = &self.table.identity;
        let (names, values): (Vec<_>, Vec<_>) = set.into_iter().unzip();
        let (table, names, row) = (
            identity.quoted_table(),
            names.join(" = ?, "),
            identity.condition(),
        );
        let sql = format!("UPDATE OR ABORT {table} SET {names} = ? WHERE {row}");
        let address = old.address(&self.table);
        queries
            .run(&sql, values.into_iter().chain(&address))
            .map(drop)
    }

    /// The names and values that make a row.
    fn assignments<'i>(
        &'i self,
        row: &'i Image,
        rowid: &'i StoredValue,
    ) -> Vec<(&'i str, &'i StoredValue)> {
        let mut assignments = Vec::with_capacity(row.values.len() + 1);
        for (column, value) in self.table.columns.iter().zip(&row.values) {
            if !column.is_generated {
                assignments.push((column.quoted_name.as_str(), value));
            }
        }
        if let Rowid::Hidden(name) = self.table.identity.rowid {
            assignments.push((name, rowid));
        }
        assignments
    }

    /// A column that can be set. Setting a reference would find an orphan that has long been there.
    fn least_constrained_column(&self) -> usize {
        let table = &*self.table;
        let refers = |place: &usize| {
            table
                .foreign_keys
                .iter()
                .any(|it| it.columns.contains(place))
        };
        let places = (0..table.columns.len()).filter(|it| !table.columns[*it].is_generated);
        let least = places.min_by_key(|place| (refers(place), table.key.contains(place)));
        least.expect("SQLite demands a column that is not generated")
    }
}

/// Deletes the row with this rowid, or with this key if the table has no rowids.
pub(in crate::session) fn delete(
    table: &Table,
    address: &[StoredValue],
    queries: &mut Queries<'_>,
) -> Result<()> {
    let (name, row) = (table.identity.quoted_table(), table.identity.condition());
    let sql = format!("DELETE FROM {name} WHERE {row}");
    queries.run(&sql, address).map(drop)
}

/// Returns true if the changes of a statement can be made one by one, with triggers and foreign
/// keys on. No action may run a second time then, and no row may rely on a later one.
pub(in crate::session) fn are_plain(changes: &[Change]) -> bool {
    let [first, others @ ..] = changes else {
        return true;
    };
    let table = &first.table;
    if table.has_triggers || others.iter().any(|it| !Arc::ptr_eq(&it.table, table)) {
        return false;
    }
    if others.is_empty() {
        return true;
    }

    // An immediate key is checked at the end of a statement. So `INSERT` can add a child before its
    // parent, `REPLACE` can delete a parent and insert it again, and an upsert can mend an orphan
    // of its own.
    let binds_own_rows = |key: &ForeignKey| {
        key.parent.table == *table.name() && (!key.is_deferred || key.has_action)
    };
    let only_deletes = changes.iter().all(|it| it.new.is_none());
    let frees_no_key = (changes.iter()).all(|it| it.old.is_none() || it.keeps_plain_keys());
    !table.foreign_keys.iter().any(binds_own_rows)
        && (only_deletes || frees_no_key)
        && !changes_own_row(changes.iter())
}

/// Returns true for the changes of a `put` without a key. Its triggers only change the signal of
/// its queue, and a replay lets them do that again.
///
/// A key relies on one writer. Otherwise a worker could run the job that has the key, before the
/// transaction commits that has found it.
pub(in crate::session) fn is_plain_put(changes: &[Change]) -> bool {
    let [
        Change {
            table,
            old: None,
            new: Some(new),
        },
    ] = changes
    else {
        return false;
    };
    let is_key =
        |it: &Column| ["\"key\"", "\"next_key\"", "\"schedule\""].contains(&&*it.quoted_name);
    let mut values = table.columns.iter().zip(&new.values);
    &**table.name() == JOBS
        && values.all(|(column, value)| !is_key(column) || *value == StoredValue::Null)
}

/// Returns true if a query cannot find each computed key of a statement, because the statement has
/// changed one of its own rows again. The replay of the first version needs its key, too.
pub(in crate::session) fn hide_computed_keys(changes: &[Change]) -> bool {
    let is_computed = |key: &UniqueKey| matches!(key.source, KeySource::Query { .. });
    let has_such_key = |it: &&Change| it.table.unique_keys.iter().any(is_computed);
    changes_own_row(changes.iter().filter(has_such_key))
}

/// Returns true if one of these changes is of a row that an earlier one has written.
fn changes_own_row<'c>(changes: impl Iterator<Item = &'c Change>) -> bool {
    let mut written = HashSet::new();
    for Change { table, old, new } in changes {
        if let Some(old) = old
            && written.contains(&old.name(table))
        {
            return true;
        }
        written.extend(new.as_ref().map(|new| new.name(table)));
    }
    false
}

impl Image {
    fn of(table: &Table, row: &RowImage) -> Result<Self> {
        let copy = |column| value_of(row, column).map(StoredValue::of);
        Ok(Self {
            rowid: if table.has_rowids() { row.rowid } else { 0 },
            values: table.columns.iter().map(copy).collect::<Result<_>>()?,
        })
    }

    fn is(&self, table: &Table, row: &RowImage) -> bool {
        let mut values = table.columns.iter().zip(&self.values);
        (!table.has_rowids() || self.rowid == row.rowid)
            && values.all(|(column, value)| value_of(row, column) == Ok(value.borrowed()))
    }

    fn at<'i>(&'i self, places: &'i [usize]) -> impl Iterator<Item = &'i StoredValue> {
        places.iter().map(|place| &self.values[*place])
    }

    /// The name of the row's lock.
    fn name(&self, table: &Table) -> u64 {
        let key = self.at(&table.key).map(StoredValue::borrowed);
        table.identity.name(key, self.rowid)
    }

    /// The parameters of [`Identity::condition`](super::table::Identity::condition).
    fn address(&self, table: &Table) -> Vec<StoredValue> {
        if table.has_rowids() {
            return vec![StoredValue::Integer(self.rowid)];
        }
        self.at(&table.key).cloned().collect()
    }
}

/// SQLite stores 2.0 in a REAL column as the integer 2, and the hook can show that integer.
fn value_of<'r>(row: &'r RowImage, column: &Column) -> Result<ValueRef<'r>> {
    Ok(match row.get(column.number)? {
        #[expect(clippy::cast_precision_loss, reason = "as SQLite reads the column")]
        ValueRef::Integer(number) if column.has_real_affinity => ValueRef::Real(number as f64),
        value => value,
    })
}
