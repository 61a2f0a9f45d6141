//! Gives the inserts of one connection ids that are not [in use](crate::concurrent::rowids).
//!
//! SQLite has no hook for the choice of a rowid. So a session adds a call of [`ROWID_FUNCTION`] to
//! each row of an INSERT, and says before the statement what the function returns.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex};

use rusqlite::functions::{Context, FunctionFlags};
use rusqlite::{Connection, Error, Result, ffi};

use crate::commit::write_lock::WriteLock;
use crate::concurrent::rowids::Range;
use crate::sqlite::vfs;
use crate::sync::lock;

/// Returns the rowid of a row, or NULL, which lets SQLite choose.
///
/// The first argument is the position of the row in VALUES, from 0. SQLite computes the id of a
/// single row twice if the table has a BEFORE trigger, and both calls must agree. A row of a query
/// has the position NULL. Other arguments are ignored.
pub const ROWID_FUNCTION: &str = "_dqlite_rowid";
/// A statement that needs more ids fails with `SQLITE_FULL`.
const MAX_RESERVED: usize = 100_000;

/// The source of rowids of a connection that may write.
pub struct RowidSupply {
    write_lock: Arc<WriteLock>,
    running: Mutex<Option<Running>>,
    /// True while the connection writes to private pages. Such an insert takes no id from anybody.
    is_private: AtomicBool,
}

/// The rows that an INSERT is about to add.
pub struct NewRows {
    /// The name of their table.
    pub table: Arc<str>,
    /// SQLite would give the first row the id after this one.
    pub largest_id: i64,
    /// `None` if the rows come from a query.
    pub count: Option<usize>,
}

/// Counts as an open concurrent transaction until it is dropped.
pub struct ConcurrentRegistration {
    write_lock: Arc<WriteLock>,
    oldest_state: u64,
}

/// The ids of one statement. They stay reserved until this value is dropped.
pub struct ReservedRowids {
    write_lock: Arc<WriteLock>,
    table: Arc<str>,
    /// The number of the state that their transaction has read.
    state: u64,
    ids: Vec<i64>,
}

/// The ids of the writer's running statement. Nobody else reserves them until this value is
/// dropped.
pub struct WriterReservation<'a> {
    supply: &'a RowidSupply,
}

/// Nobody reserves an id until this value is dropped.
struct Pause<'a>(&'a WriteLock);

/// The running INSERT.
struct Running {
    ids: Ids,
    /// The number of rows that its query has returned.
    query_rows: usize,
}

enum Ids {
    /// The ids of the first rows. SQLite chooses those of the others.
    Listed(Vec<i64>),
    /// Each row of a query reserves its id, which is above `largest_id`.
    Reserving {
        reserved: ReservedRowids,
        largest_id: i64,
    },
}

impl RowidSupply {
    pub(crate) fn install(sqlite: &Connection, write_lock: Arc<WriteLock>) -> Result<Arc<Self>> {
        let supply = Arc::new(Self {
            write_lock,
            running: Mutex::default(),
            is_private: AtomicBool::new(false),
        });

        let called = Arc::clone(&supply);
        let flags = FunctionFlags::SQLITE_UTF8 | FunctionFlags::SQLITE_DIRECTONLY;
        sqlite.create_scalar_function(ROWID_FUNCTION, -1, flags, move |call| called.next(call))?;

        let hooked = Arc::clone(&supply);
        let hook = move |table: &[u8], rowid| {
            if !hooked.is_private.load(Relaxed) {
                lock(&hooked.write_lock.rowids).note_insert(table, rowid);
            }
        };
        vfs::insert_hook::set(sqlite, Box::new(hook))?;
        Ok(supply)
    }

    /// Returns true if inserts under the write lock may meet reserved ids.
    pub fn may_meet_reservations(&self) -> bool {
        lock(&self.write_lock.rowids).is_shared()
    }

    /// Makes other inserts skip the ids of rows that a transaction with row locks has inserted.
    pub fn reserve_inserted(&self, table: Arc<str>, mut ids: Vec<i64>) -> ReservedRowids {
        lock(&self.write_lock.rowids).reserve_inserted(table.as_bytes(), &mut ids);
        ReservedRowids {
            write_lock: Arc::clone(&self.write_lock),
            table,
            // Only a second run asks for the state.
            state: 0,
            ids,
        }
    }

    /// Counts a row as inserted by the writer. Passing the write lock on has forgotten the row.
    pub fn note_insert(&self, table: &str, id: i64) {
        lock(&self.write_lock.rowids).note_insert(table.as_bytes(), id);
    }

    /// Reserves the ids for the private INSERT of `work`, whose transaction reads the state with
    /// the number `state`. Returns `None`, and does not call `work`, if no free ids are near.
    pub fn reserve<T>(
        &self,
        rows: &NewRows,
        state: u64,
        work: impl FnOnce() -> T,
    ) -> Option<(T, ReservedRowids)> {
        let mut reserved = ReservedRowids {
            write_lock: Arc::clone(&self.write_lock),
            table: Arc::clone(&rows.table),
            state,
            ids: Vec::new(),
        };

        if let Some(count) = rows.count {
            reserved.add(rows.largest_id, count)?;
            return Some((self.repeat(&reserved, work), reserved));
        }

        let reserving = Ids::Reserving {
            reserved,
            largest_id: rows.largest_id,
        };
        match self.supply(reserving, work) {
            (result, Ids::Reserving { reserved, .. }) => Some((result, reserved)),
            (_, Ids::Listed(_)) => unreachable!("a statement keeps its kind of ids"),
        }
    }

    /// Gives the reserved ids to the INSERT of `work`. The table must have none of them.
    pub fn repeat<T>(&self, reserved: &ReservedRowids, work: impl FnOnce() -> T) -> T {
        self.supply(Ids::Listed(reserved.ids.clone()), work).0
    }

    /// Begins the reservation of a statement, without any ids. The connection holds the write lock.
    pub const fn reserve_for_writer(&self) -> WriterReservation<'_> {
        WriterReservation { supply: self }
    }

    /// Lets nobody reserve an id during `work`, whose statement may take any id without reserving
    /// it.
    pub fn pause_reservations<T>(&self, work: impl FnOnce() -> T) -> T {
        lock(&self.write_lock.rowids).begin_pause();
        let _pause = Pause(&self.write_lock);
        work()
    }

    /// `committed_state` is the number of a state that is committed before the first read.
    pub(crate) fn register(&self, committed_state: u64) -> ConcurrentRegistration {
        lock(&self.write_lock.rowids).begin_transaction(committed_state);
        ConcurrentRegistration {
            write_lock: Arc::clone(&self.write_lock),
            oldest_state: committed_state,
        }
    }

    pub(crate) fn set_private(&self, is_private: bool) {
        self.is_private.store(is_private, Relaxed);
    }

    fn supply<T>(&self, ids: Ids, work: impl FnOnce() -> T) -> (T, Ids) {
        *lock(&self.running) = Some(Running { ids, query_rows: 0 });
        let result = work();
        let running = lock(&self.running).take();
        (result, running.expect("statements do not nest").ids)
    }

    /// The body of [`ROWID_FUNCTION`].
    fn next(&self, call: &Context<'_>) -> Result<Option<i64>> {
        let mut running = lock(&self.running);
        let Some(running) = running.as_mut().filter(|_| !call.is_empty()) else {
            let message = format!("{ROWID_FUNCTION}() is for the node's own use");
            return Err(Error::UserFunctionError(message.into()));
        };

        let position = if let Some(position) = call.get::<Option<u32>>(0)? {
            position as usize
        } else {
            running.query_rows += 1;
            running.query_rows - 1
        };

        match &mut running.ids {
            Ids::Listed(ids) => Ok(ids.get(position).copied()),
            Ids::Reserving {
                reserved,
                largest_id,
            } => {
                let full = || Error::SqliteFailure(ffi::Error::new(ffi::SQLITE_FULL), None);
                *largest_id = reserved.add(*largest_id, 1).ok_or_else(full)?;
                Ok(Some(*largest_id))
            }
        }
    }
}

impl ReservedRowids {
    /// The table of the ids.
    pub fn table(&self) -> &str {
        &self.table
    }

    /// The ids, in the order of the rows.
    pub fn ids(&self) -> &[i64] {
        &self.ids
    }

    /// Returns true if a commit has inserted one of the ids since their reservation.
    pub fn is_taken(&self) -> bool {
        lock(&self.write_lock.rowids).is_taken(self.table.as_bytes(), &self.ids)
    }

    /// Reserves `count` more ids, and returns the last one.
    fn add(&mut self, largest_id: i64, count: usize) -> Option<i64> {
        if self.ids.len() + count > MAX_RESERVED {
            return None;
        }

        let (table, state) = (self.table.as_bytes(), self.state);
        let range = lock(&self.write_lock.rowids).reserve(table, state, largest_id, count)?;
        self.ids.extend(range.first..=range.last);
        Some(range.last)
    }
}

impl WriterReservation<'_> {
    /// Reserves consecutive ids that nobody else has reserved. Returns the first one, if SQLite's
    /// own choice may meet a reserved id. If the ids of the table run out, SQLite chooses at
    /// random.
    pub fn add_rows(&self, rows: &NewRows) -> Option<i64> {
        // A query can return any number of rows.
        let Some(count) = rows.count else {
            return self.add_table(&rows.table, rows.largest_id, &[]);
        };

        let table = rows.table.as_bytes();
        let of_sqlite = Range::after(rows.largest_id, count)?;
        let mut rowids = lock(&self.supply.write_lock.rowids);
        let free = rowids.skip_reserved(table, of_sqlite)?;
        rowids.reserve_for_writer(table, free);
        (free != of_sqlite).then_some(free.first)
    }

    /// Reserves all ids of a table. Returns the id after the reservations of others, if the rows
    /// after `largest_id` may meet one.
    ///
    /// A second run names the reservations of its transaction in `own`. The first run has not
    /// skipped them, so a trigger gets the same ids only if the second run does not either. They
    /// count only if the inserts of others have moved the rows. For example, a trigger has got the
    /// ids 1 and 2, its transaction has reserved 3, and another client has then inserted 1.
    pub fn add_table(&self, table: &str, largest_id: i64, own: &[&ReservedRowids]) -> Option<i64> {
        let mut rowids = lock(&self.supply.write_lock.rowids);
        rowids.reserve_for_writer(table.as_bytes(), Range::ALL);
        let reserved = rowids.reserved_after(table.as_bytes(), largest_id);
        let is_outdated =
            |it: &&ReservedRowids| rowids.has_inserts_after(table.as_bytes(), it.state);
        let has_moved = own.first().is_some_and(is_outdated);
        drop(rowids);
        let (&first, &last) = (reserved.first()?, reserved.last()?);

        let of_table = own.iter().filter(|it| it.table() == table);
        let own_ids = of_table.flat_map(|it| it.ids());
        let own_count = own_ids.filter(|id| (first..=last).contains(id)).count();

        let must_skip = reserved.len() > own_count || has_moved;
        must_skip.then_some(last + 1)
    }

    /// Gives an id of this reservation to the first row of the INSERT in `work`.
    ///
    /// SQLite chooses the ids of the other rows, so that they follow its rules. For example, a row
    /// that `OR IGNORE` drops leaves its id to the next row, unless the table has AUTOINCREMENT.
    pub fn skip_to<T>(&self, first_id: i64, work: impl FnOnce() -> T) -> T {
        self.supply.supply(Ids::Listed(vec![first_id]), work).0
    }
}

impl Drop for ConcurrentRegistration {
    fn drop(&mut self) {
        lock(&self.write_lock.rowids).end_transaction(self.oldest_state);
    }
}

impl Drop for ReservedRowids {
    fn drop(&mut self) {
        lock(&self.write_lock.rowids).release(self.table.as_bytes(), &self.ids);
    }
}

impl Drop for WriterReservation<'_> {
    fn drop(&mut self) {
        lock(&self.supply.write_lock.rowids).release_for_writer();
    }
}

impl Drop for Pause<'_> {
    fn drop(&mut self) {
        lock(&self.0.rowids).end_pause();
    }
}
