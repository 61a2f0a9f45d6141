//! The tables that a statement may write or lock, as SQLite tells its authorizer.

use std::collections::HashMap;
use std::sync::Arc;

use dqlite_client::internal::changes::sql::LOG;
use dqlite_client::internal::coordination::queue::SIGNALS;
use dqlite_client::token;
use dqlite_proto::sql::locking;
use dqlite_store::Use;
use dqlite_store::rusqlite::{Connection, Error, Result};

use super::definitions::{callable_names, may_ignore_duplicates};
use super::table::{self, Identity, Kind, Relation, Table};
use crate::session::verbs::unquoted;
use crate::status::counters::WholeLockReason;

/// The limit for the texts of the statements whose footprints a session remembers.
const MAX_SQL_BYTES: usize = 256 << 10;

/// What a statement may do, with its triggers and the actions of its foreign keys.
#[derive(Default)]
pub(in crate::session) struct Footprint {
    pub(in crate::session) written: Vec<Arc<Table>>,
    /// The tables that a locking query reads.
    pub(super) lockable: Vec<Identity>,
    /// True if it may pass over a duplicate, which the hook does not show.
    pub(in crate::session) may_ignore: bool,
    /// Why a log cannot repeat its writes.
    pub(in crate::session) unloggable: Option<WholeLockReason>,
    pub(super) unseen: Unseen,
    /// True if it writes the tables of leases or jobs, whose statements rely on one writer.
    pub(in crate::session) coordinates: bool,
}

/// What a statement writes beside [`Footprint::written`].
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Unseen {
    #[default]
    Nothing,
    /// Nobody locks the rows in which a virtual table keeps its data.
    VirtualTables,
    /// Tables whose keys cannot be computed or compared.
    Tables,
}

/// What a session has learnt about one version of its schema.
#[derive(Default)]
pub(in crate::session) struct Footprints {
    schema_changes: u64,
    by_sql: HashMap<Box<str>, Arc<Footprint>>,
    sql_bytes: usize,
    relations: HashMap<String, Relation>,
}

/// Returns true for a table whose changes are neither logged nor locked, because the replay of the
/// other changes makes them anew. As locks, they would stop all writers.
pub(super) fn is_derived(table: &[u8]) -> bool {
    table.starts_with(b"sqlite_") || table == LOG.as_bytes() || table == SIGNALS.as_bytes()
}

impl Footprint {
    /// Returns true if its changes cannot even be compared with the locks of others.
    pub(in crate::session) fn is_opaque(&self) -> bool {
        self.unseen == Unseen::Tables
    }
}

impl Footprints {
    /// The footprint from an earlier [`Self::add`], unless the schema has changed since.
    pub(in crate::session) fn get(
        &mut self,
        sql: &str,
        schema_changes: u64,
    ) -> Option<Arc<Footprint>> {
        if self.schema_changes != schema_changes {
            *self = Self {
                schema_changes,
                ..Self::default()
            };
        }
        self.by_sql.get(sql).cloned()
    }

    /// `is_of_client` tells whether a name is that of a function or collation of the client.
    pub(in crate::session) fn add(
        &mut self,
        sqlite: &Connection,
        sql: &str,
        is_of_client: &dyn Fn(&str) -> bool,
    ) -> Result<Arc<Footprint>> {
        let (prepared, uses) = Use::record(|| sqlite.prepare(sql));
        prepared?;

        let mut footprint = Footprint {
            may_ignore: may_ignore_duplicates(sql),
            ..Footprint::default()
        };
        for name in distinct(&uses, written_table) {
            self.add_written(&mut footprint, sqlite, name, is_of_client)?;
        }
        if uses.iter().any(locks_rows) {
            for name in distinct(&uses, read_table) {
                footprint.lockable.extend(Identity::read(sqlite, name)?);
            }
        }

        // The sessions with temporary objects are known, so this is a name that is not UTF-8. And
        // the hook would change the text of a database in UTF-16 if that has a lone surrogate.
        let encoding: String = sqlite.query_row("PRAGMA encoding", [], |row| row.get(0))?;
        if uses.contains(&Use::Other) || encoding != "UTF-8" {
            footprint.unloggable = Some(WholeLockReason::Table);
        }

        let footprint = Arc::new(footprint);
        self.remember(sql, &footprint);
        Ok(footprint)
    }

    fn add_written(
        &mut self,
        footprint: &mut Footprint,
        sqlite: &Connection,
        name: &str,
        is_of_client: &dyn Fn(&str) -> bool,
    ) -> Result<()> {
        // SQLite also reports this when it connects a virtual table. No client can write it.
        if name == "sqlite_master" {
            return Ok(());
        }
        footprint.coordinates |= name.starts_with("_dqlite_") && name != token::TABLE;
        if name.starts_with("sqlite_") {
            footprint.unloggable = Some(WholeLockReason::Table);
        }
        if is_derived(name.as_bytes()) {
            return Ok(());
        }

        let relation = self.relation(sqlite, name)?;
        footprint.may_ignore |= relation.may_ignore;

        // A replay must not call the client.
        let mut names = relation
            .definitions
            .iter()
            .flat_map(|it| callable_names(it));
        match &relation.kind {
            Kind::View => {}
            Kind::Virtual => {
                footprint.unseen = footprint.unseen.max(Unseen::VirtualTables);
                footprint.unloggable = Some(WholeLockReason::VirtualTable);
            }
            Kind::Table(table) if !names.any(|it| is_of_client(&unquoted(it))) => {
                footprint.written.push(Arc::clone(table));
            }
            Kind::Table(_) | Kind::Unsupported => {
                footprint.unseen = Unseen::Tables;
                footprint.unloggable = Some(WholeLockReason::Table);
            }
        }
        Ok(())
    }

    fn relation(&mut self, sqlite: &Connection, name: &str) -> Result<&Relation> {
        if !self.relations.contains_key(name) {
            let relation = match table::read(sqlite, name) {
                Err(Error::Utf8Error(..)) => Relation {
                    kind: Kind::Unsupported,
                    definitions: Vec::new(),
                    may_ignore: false,
                },
                other => other?,
            };
            self.relations.insert(name.to_owned(), relation);
        }
        Ok(&self.relations[name])
    }

    fn remember(&mut self, sql: &str, footprint: &Arc<Footprint>) {
        if sql.len() > MAX_SQL_BYTES {
            return;
        }
        if self.sql_bytes + sql.len() > MAX_SQL_BYTES {
            self.by_sql.clear();
            self.sql_bytes = 0;
        }
        self.sql_bytes += sql.len();
        self.by_sql.insert(sql.into(), Arc::clone(footprint));
    }
}

fn distinct(uses: &[Use], table_of: fn(&Use) -> Option<&str>) -> Vec<&str> {
    let mut names: Vec<_> = uses.iter().filter_map(table_of).collect();
    names.sort_unstable();
    names.dedup();
    names
}

fn written_table(one: &Use) -> Option<&str> {
    match one {
        Use::Insert(table) | Use::Update(table, _) | Use::Delete(table) => Some(table),
        _ => None,
    }
}

fn read_table(one: &Use) -> Option<&str> {
    match one {
        Use::Read(table) | Use::Count(table) => Some(table),
        _ => None,
    }
}

fn locks_rows(one: &Use) -> bool {
    matches!(one, Use::Function(name) if name == locking::LOCK || name == locking::LOCK_NOWAIT)
}
