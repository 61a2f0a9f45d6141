//! Finds the duplicates that a statement has met among the rows that other holders have changed.
//!
//! The hook does not show a duplicate. Let a worker delete a mark, while another client sets it
//! with `ON CONFLICT DO NOTHING`. If that client did not wait, the mark would be lost.
//!
//! So the statement runs once more, without those rows. Its new rows are then inserted beside them
//! with `OR REPLACE`, which shows the rows that they displace.

use std::collections::HashSet;
use std::sync::Arc;

use dqlite_proto::{Code, Failure};
use dqlite_store::rusqlite::{self, Statement};
use dqlite_store::{ChangedRow, LockMode, ReservedRowids, RowLock, StoredValue};

use crate::session::execute::step::Call;
use crate::session::execute::{Executor, Output};
use crate::session::failures::is_about_data;
use crate::session::locking::changes::{self, Change};
use crate::session::locking::footprint::Footprint;
use crate::session::locking::log::MAX_LOG_BYTES;
use crate::session::locking::queries::Queries;
use crate::session::locking::table::Table;
use crate::session::locking::watcher::Effects;

/// A probe deletes each of these rows under the write lock.
const MAX_PROBED_ROWS: usize = 1000;

pub(super) enum Probe {
    /// Others have changed no row of the statement's tables. The pages are as before.
    Needless,
    /// The locks of the rows that the statement meets. It must run again, even if there are none.
    Met(Vec<RowLock>),
    NeedsWholeLock,
}

/// PURE.
pub(super) fn may_have_met_duplicate<T>(
    footprint: &Footprint,
    result: &Result<T, Failure>,
) -> bool {
    let duplicates = [
        Code::CONSTRAINT_UNIQUE,
        Code::CONSTRAINT_PRIMARYKEY,
        Code::CONSTRAINT_ROWID,
    ];
    footprint.may_ignore || (result.as_ref()).is_err_and(|it| duplicates.contains(&it.code))
}

impl Executor<'_> {
    /// At most `limit` rows that others have updated or deleted in the tables of a statement.
    pub(super) fn changed_by_others(&self, footprint: &Footprint, limit: usize) -> Vec<ChangedRow> {
        let tables: Vec<&str> = footprint.written.iter().map(|it| &**it.name()).collect();
        self.row_locks().changed_by_others(&tables, limit)
    }

    /// `reset` gives SQLite a write transaction in the state before the statement. Its pages must
    /// be discarded afterwards.
    pub(super) fn probe(
        &self,
        footprint: &Arc<Footprint>,
        statement: &mut Statement<'_>,
        call: &Call<'_, '_>,
        reset: &mut dyn FnMut() -> Result<(), Failure>,
    ) -> Result<Probe, Failure> {
        let leaving = self.changed_by_others(footprint, MAX_PROBED_ROWS + 1);
        if leaving.is_empty() {
            return Ok(Probe::Needless);
        }

        // Each case with the whole lock discards the attempt, too.
        reset()?;
        if leaving.len() > MAX_PROBED_ROWS {
            return Ok(Probe::NeedsWholeLock);
        }
        let Some(made) = self.run_without(&leaving, footprint, statement, call)? else {
            return Ok(Probe::NeedsWholeLock);
        };

        reset()?;
        let insert_all = || {
            self.write_without_actions(|queries| {
                let mut changes = made.changes.iter();
                changes.try_for_each(|it| it.insert_new_row("REPLACE", queries))
            })
        };
        let (inserted, effects) =
            (self.locking.watcher).collect(footprint, MAX_LOG_BYTES, insert_all);
        inserted?;
        if effects.gap.is_some() {
            return Ok(Probe::NeedsWholeLock);
        }

        let leaving: HashSet<u64> = leaving.iter().map(|it| it.name).collect();
        let displaced = effects.changes.iter().filter_map(Change::old_row);
        let met = displaced.filter(|it| leaving.contains(&it.name));
        let lock = |row: ChangedRow| RowLock {
            name: row.name,
            mode: LockMode::Share,
        };
        Ok(Probe::Met(met.map(lock).collect()))
    }

    /// What the statement does without these rows. `None` if that cannot be known.
    fn run_without(
        &self,
        leaving: &[ChangedRow],
        footprint: &Arc<Footprint>,
        statement: &mut Statement<'_>,
        call: &Call<'_, '_>,
    ) -> Result<Option<Effects>, Failure> {
        let mut reserved = Vec::new();
        self.write_without_actions(|queries| {
            for row in leaving {
                let table = footprint.written.iter().find(|it| *it.name() == row.table);
                let table = table.expect("the rows are of these tables");
                changes::delete(table, &row.key, queries)?;
                reserved.extend(self.reserve_rowid(table, row));
            }
            Ok(())
        })?;

        // A function of the client may have effects, so its call fails.
        let mut buffer = Vec::new();
        let output = if call.is_query() {
            Output::Digest
        } else {
            Output::None
        };
        let mut silent = Call::new(call.sql, call.write, call.params, output, &mut buffer);
        let step = || {
            self.functions
                .without_calls(|| self.run_with_feed(statement, &mut silent))
        };
        let (result, effects) = self.locking.watcher.collect(footprint, MAX_LOG_BYTES, step);

        match result {
            _ if silent.has_called || effects.gap.is_some() => Ok(None),
            Err(failure) if !is_about_data(&failure) => Err(failure),
            _ => Ok(Some(effects)),
        }
    }

    /// Otherwise a new row would get the id of the last deleted one, and seem to be its duplicate.
    fn reserve_rowid(&self, table: &Table, row: &ChangedRow) -> Option<ReservedRowids> {
        match *row.key {
            [StoredValue::Integer(id)] if table.has_rowids() => {
                let rowids = self.connection.rowids()?;
                Some(rowids.reserve_inserted(Arc::clone(&row.table), vec![id]))
            }
            _ => None,
        }
    }

    /// The feed must see these rows too, or it would report them with the next statement.
    fn write_without_actions(
        &self,
        mut write: impl FnMut(&mut Queries<'_>) -> rusqlite::Result<()>,
    ) -> Result<(), Failure> {
        let with_feed = || {
            self.feed
                .run(&self.functions, "", || self.with_queries(&mut write))
        };
        self.connection.without_actions(with_feed)
    }
}
