//! Gives the inserts of one connection their ids from the [counters](crate::rowids).
//!
//! SQLite has no hook for the choice of a rowid. So a session adds a call of [`ROWID_FUNCTION`] to
//! each row of an INSERT, and says before the statement what the function returns.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::vec;

use rusqlite::functions::{Context, FunctionFlags};
use rusqlite::{Connection, Error, Result, ffi};

use crate::rowids::Counter;
use crate::sync::lock;
use crate::vfs;
use crate::write_lock::WriteLock;

/// Returns the next rowid. The id is larger than each argument that is an integer.
pub const ROWID_FUNCTION: &str = "_dqlite_rowid";
/// A statement that needs more ids fails with `SQLITE_FULL`.
const MAX_RESERVED: usize = 100_000;

/// The source of rowids of a connection that may write.
pub struct RowidSupply {
    write_lock: Arc<WriteLock>,
    /// The table of the running INSERT, and its ids.
    running: Mutex<Option<(Arc<str>, Ids)>>,
    /// True while the connection writes to private pages. Such an insert takes no id from anybody.
    is_private: AtomicBool,
}

/// Counts as an open concurrent transaction until it is dropped.
pub struct Registration(Arc<WriteLock>);

/// The ids of one statement. They stay reserved until this value is dropped.
pub struct Reserved {
    write_lock: Arc<WriteLock>,
    table: Arc<str>,
    ids: Vec<i64>,
}

enum Ids {
    Reserving(Vec<i64>),
    Repeating(vec::IntoIter<i64>),
    /// The first row decides between the next two. An id of SQLite's choice could equal an id that
    /// a later row has from the counter.
    Undecided,
    FromCounter,
    FromSqlite,
}

impl RowidSupply {
    pub(crate) fn install(sqlite: &Connection, write_lock: Arc<WriteLock>) -> Result<Arc<Self>> {
        let supply = Arc::new(Self {
            write_lock,
            running: Mutex::default(),
            is_private: AtomicBool::new(false),
        });
        let (called, hooked) = (Arc::clone(&supply), Arc::clone(&supply));
        let flags = FunctionFlags::SQLITE_UTF8 | FunctionFlags::SQLITE_DIRECTONLY;
        sqlite.create_scalar_function(ROWID_FUNCTION, -1, flags, move |call| called.next(call))?;
        let hook = move |table: &[u8], rowid| {
            if !hooked.is_private.load(Relaxed) {
                lock(&hooked.write_lock.rowids).with_counter(table, |it| it.note_insert(rowid));
            }
        };
        vfs::insert_hook::set(sqlite, Box::new(hook))?;
        Ok(supply)
    }

    /// Returns true if inserts under the write lock may meet reserved ids.
    pub fn has_concurrent_transactions(&self) -> bool {
        lock(&self.write_lock.rowids).has_transactions()
    }

    /// Reserves the ids for the private INSERT of `work`.
    pub fn reserve<T>(&self, table: &Arc<str>, work: impl FnOnce() -> T) -> (T, Reserved) {
        let mut reserved = Reserved {
            write_lock: Arc::clone(&self.write_lock),
            table: Arc::clone(table),
            ids: Vec::new(),
        };
        let (result, ids) = self.supply(table, Ids::Reserving(Vec::new()), work);
        if let Some(Ids::Reserving(ids)) = ids {
            reserved.ids = ids;
        }
        (result, reserved)
    }

    /// Gives the reserved ids to the second run of an INSERT. The table must have none of them.
    pub fn repeat<T>(&self, reserved: &Reserved, work: impl FnOnce() -> T) -> T {
        let ids = Ids::Repeating(reserved.ids.clone().into_iter());
        self.supply(&reserved.table, ids, work).0
    }

    /// Lets an INSERT under the write lock skip the reserved ids. Without any, SQLite chooses.
    pub fn skip_reserved<T>(&self, table: &Arc<str>, work: impl FnOnce() -> T) -> T {
        self.supply(table, Ids::Undecided, work).0
    }

    /// `is_committed` returns true if the tip is committed.
    pub(crate) fn register(&self, is_committed: impl FnOnce() -> bool) -> Registration {
        // In this order, because a writer moves the tip before it passes the lock on.
        let is_settled = || self.write_lock.is_free() && is_committed();
        lock(&self.write_lock.rowids).begin_transaction(is_settled);
        Registration(Arc::clone(&self.write_lock))
    }

    pub(crate) fn set_private(&self, is_private: bool) {
        self.is_private.store(is_private, Relaxed);
    }

    fn supply<T>(&self, table: &Arc<str>, ids: Ids, work: impl FnOnce() -> T) -> (T, Option<Ids>) {
        *lock(&self.running) = Some((Arc::clone(table), ids));
        let result = work();
        (result, lock(&self.running).take().map(|(_, ids)| ids))
    }

    fn next(&self, call: &Context<'_>) -> Result<Option<i64>> {
        let Some((table, ids)) = &mut *lock(&self.running) else {
            let message = format!("{ROWID_FUNCTION}() is for the node's own use");
            return Err(Error::UserFunctionError(message.into()));
        };
        let arguments = (0..call.len()).filter_map(|index| call.get_raw(index).as_i64().ok());
        let largest = arguments.max().unwrap_or(0);
        lock(&self.write_lock.rowids).with_counter(table.as_bytes(), |counter| {
            counter.raise_to(largest);
            ids.next(counter)
        })
    }
}

impl Reserved {
    /// The table of the ids.
    pub fn table(&self) -> &str {
        &self.table
    }

    /// The ids, in the order of the rows.
    pub fn ids(&self) -> &[i64] {
        &self.ids
    }

    /// Returns true if a writer has inserted one of the ids since their reservation.
    pub fn is_taken(&self) -> bool {
        let is_taken = |counter: &mut Counter| self.ids.iter().any(|id| !counter.is_open(*id));
        lock(&self.write_lock.rowids).with_counter(self.table.as_bytes(), is_taken)
    }
}

impl Ids {
    /// `None` lets SQLite choose.
    fn next(&mut self, counter: &mut Counter) -> Result<Option<i64>> {
        let rowid = match self {
            Self::Undecided => {
                let skips = counter.has_reservations() && counter.has_room();
                *self = if skips {
                    Self::FromCounter
                } else {
                    Self::FromSqlite
                };
                return self.next(counter);
            }
            Self::FromSqlite => return Ok(None),
            Self::FromCounter => counter.next(),
            Self::Repeating(ids) => ids.next().or_else(|| counter.next()),
            Self::Reserving(ids) if ids.len() >= MAX_RESERVED => None,
            Self::Reserving(ids) => counter.reserve().inspect(|id| ids.push(*id)),
        };
        let full = || Error::SqliteFailure(ffi::Error::new(ffi::SQLITE_FULL), None);
        rowid.map(Some).ok_or_else(full)
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        lock(&self.0.rowids).end_transaction();
    }
}

impl Drop for Reserved {
    fn drop(&mut self) {
        let release = |counter: &mut Counter| self.ids.iter().for_each(|id| counter.release(*id));
        lock(&self.write_lock.rowids).with_counter(self.table.as_bytes(), release);
    }
}
