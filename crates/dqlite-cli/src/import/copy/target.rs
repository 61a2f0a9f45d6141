//! What the database of the cluster has already: objects, and the position of an unfinished copy.

use std::collections::BTreeSet;
use std::time::Duration;

use dqlite_client::blocking::{Connection, Transaction};
use dqlite_client::{Behavior, Config};

use super::marks;
use super::steps::Position;
use super::tables::exists;
use super::{Existing, STATEMENT_TIMEOUT};
use crate::cli::failure::{Failure, Result};
use crate::cli::retry;
use crate::file::schema::{FENCE_TABLE, STATE_TABLE, VIRTUAL_TABLES, is_own, of_users, quoted};

/// What a database has before a copy.
pub(crate) enum Present {
    Nothing,
    /// Rows of the same file.
    UnfinishedCopy,
    /// The types and names of its objects.
    Objects(Vec<(String, String)>),
}

impl Present {
    /// Asks the cluster for the objects.
    pub(crate) fn read(config: &Config, patience: Duration) -> Result<Self> {
        retry::once_reached(patience, || {
            let mut connection = Connection::open(config)?;
            Self::of_objects(&mut connection.transaction_with(Behavior::Deferred)?)
        })
    }

    pub(super) fn of_objects(transaction: &mut Transaction<'_>) -> Result<Self> {
        let objects = objects(transaction)?;
        Ok(if objects.is_empty() {
            Self::Nothing
        } else {
            Self::Objects(objects)
        })
    }

    /// Fails if a restore would destroy something.
    pub(crate) fn refuse_content(&self, database: &str) -> Result<()> {
        match self {
            Self::Objects(objects) => refuse(database, objects, Existing::Refuse),
            Self::Nothing | Self::UnfinishedCopy => Ok(()),
        }
    }
}

/// Fails if there are objects that are in the way of a copy.
pub(super) fn refuse(database: &str, objects: &[(String, String)], rule: Existing) -> Result<()> {
    let Some((kind, name)) = objects.first() else {
        return Ok(());
    };
    let more = match objects.len() {
        1 => String::new(),
        count => format!(" and {} more", count - 1),
    };
    Err(Failure::unsafe_without_force(match rule {
        Existing::Keep => format!(
            "the database {database} has the {kind} {name}{more} already. Nothing was changed. \
             Import into another database, or rename them"
        ),
        Existing::Refuse | Existing::Replace => format!(
            "the database {database} is not empty: it has the {kind} {name}{more}. Nothing was \
             changed. With --force, its content is saved to a file and replaced"
        ),
    }))
}

/// The type and name of all objects that users created.
pub(crate) fn objects(transaction: &mut Transaction<'_>) -> Result<Vec<(String, String)>> {
    let virtual_tables: Vec<(String, String)> = transaction.query_as(VIRTUAL_TABLES, ())?;
    let of_users = of_users(&virtual_tables);

    let sql = format!("SELECT type, name FROM sqlite_schema WHERE {of_users} ORDER BY rowid");
    let mut objects: Vec<(String, String)> = transaction.query_as(&sql, ())?;
    objects.retain(|(_, name)| !is_own(name));
    Ok(objects)
}

/// The name and statement of all objects that users created.
pub(super) fn definitions(transaction: &mut Transaction<'_>) -> Result<BTreeSet<(String, String)>> {
    let virtual_tables: Vec<(String, String)> = transaction.query_as(VIRTUAL_TABLES, ())?;
    let of_users = of_users(&virtual_tables);

    let sql = format!("SELECT name, sql FROM sqlite_schema WHERE sql NOT NULL AND {of_users}");
    let all: Vec<(String, String)> = transaction.query_as(&sql, ())?;
    Ok(all.into_iter().filter(|(name, _)| !is_own(name)).collect())
}

/// Returns true for a table without rows. A view may hide its rows, so it never counts as empty.
pub(super) fn is_empty_table(transaction: &mut Transaction<'_>, name: &str) -> Result<bool> {
    let sql = "SELECT count(*) FROM sqlite_schema WHERE type = 'table' AND name = ? COLLATE NOCASE";
    if transaction.query_scalar::<i64>(sql, (name,))? == 0 {
        return Ok(false);
    }
    let sql = format!("SELECT EXISTS (SELECT * FROM {})", quoted(name));
    Ok(transaction.query_scalar::<i64>(&sql, ())? == 0)
}

/// Drops all objects of users, and all that unfinished imports have stored about them.
pub(crate) fn drop_all(transaction: &mut Transaction<'_>) -> Result<()> {
    drop_objects(transaction, |_| true)?;

    let sql = "SELECT name FROM sqlite_schema WHERE type = 'table'";
    for (name,) in transaction.query_as::<(String,)>(sql, ())? {
        if is_own(&name) && name != FENCE_TABLE {
            drop_table(transaction, &name)?;
        }
    }
    Ok(())
}

/// Drops a table if it exists.
pub(super) fn drop_table(transaction: &mut Transaction<'_>, name: &str) -> Result<()> {
    let sql = format!("DROP TABLE IF EXISTS {}", quoted(name));
    transaction.within(STATEMENT_TIMEOUT).execute(&sql, ())?;
    Ok(())
}

/// Drops the objects that `which` accepts. Indexes and triggers go with their tables.
pub(super) fn drop_objects(
    transaction: &mut Transaction<'_>,
    which: impl Fn(&str) -> bool,
) -> Result<()> {
    let virtual_tables: Vec<(String, String)> = transaction.query_as(VIRTUAL_TABLES, ())?;
    let is_virtual = |name: &str| virtual_tables.iter().any(|(other, _)| other == name);

    let mut objects = objects(transaction)?;
    objects.retain(|(kind, name)| which(name) && (kind == "table" || kind == "view"));
    // A virtual table may need its content table or view until it is gone itself.
    objects.sort_by_key(|(kind, name)| (!is_virtual(name), kind == "table"));

    for (kind, name) in objects {
        let sql = format!("DROP {kind} {}", quoted(&name));
        transaction.within(STATEMENT_TIMEOUT).execute(&sql, ())?;

        // SQLite protects the user's table `notes_content` as a shadow table of `notes` until it
        // reads the schema again. It does that after a rollback to a savepoint.
        if is_virtual(&name) {
            for sql in ["SAVEPOINT reread", "ROLLBACK TO reread", "RELEASE reread"] {
                transaction.execute(sql, ())?;
            }
        }
    }
    Ok(())
}

/// The position of an unfinished copy.
pub(super) fn stored_position(
    transaction: &mut Transaction<'_>,
    id: &str,
) -> Result<Option<Position>> {
    if !exists(transaction, STATE_TABLE)? {
        return Ok(None);
    }
    let sql = format!("SELECT step, rows FROM {STATE_TABLE} WHERE source = ?");
    let found = transaction.query_opt_as::<(i64, i64)>(&sql, (id,))?;
    Ok(found.map(|(step, rows)| Position { step, rows }))
}

/// Removes the position of a copy, and its table if no other copy needs it.
pub(super) fn remove_position(transaction: &mut Transaction<'_>, id: &str) -> Result<()> {
    // A commit whose answer was lost may have done this.
    if !exists(transaction, STATE_TABLE)? {
        return Ok(());
    }
    let sql = format!("DELETE FROM {STATE_TABLE} WHERE source = ?");
    transaction.execute(&sql, (id,))?;
    marks::remove_unused(transaction)?;

    let others: i64 =
        transaction.query_scalar(&format!("SELECT count(*) FROM {STATE_TABLE}"), ())?;
    if others == 0 {
        transaction.execute(&format!("DROP TABLE {STATE_TABLE}"), ())?;
    }
    Ok(())
}
