//! Hides the node's own statements from `changes()` and `total_changes()`.
//! Also lets `changes()` and `last_insert_rowid()` fail while their value is not known.
//!
//! SQLite cannot set these counters. So each connection gets other functions of the same names.
//! They are added when the connection opens: SQLite replaces no function while a statement is
//! active, and an R-tree keeps one active until its transaction ends.

use std::sync::{Arc, Mutex, OnceLock};

use rusqlite::functions::FunctionFlags;
use rusqlite::{Connection, Error, Result};

use crate::sync::lock;

/// With this value, `last_insert_rowid()` fails. A value needs no flag beside it: SQLite replaces
/// it at the next insert, and restores it after a trigger. No program is likely to use this id.
pub const UNKNOWN_ROWID: i64 = i64::MIN + 0x0064_716c_6974_6521;

/// The counters of a connection, as its client sees them.
pub struct ChangeCounts(Arc<OnceLock<Mutex<Hidden>>>);

/// The results of `changes()` and `total_changes()`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// The rows that the last INSERT, UPDATE or DELETE has changed.
    pub last: u64,
    /// The rows that the connection has changed.
    pub total: u64,
}

#[derive(Default)]
struct Hidden {
    /// SQLite's counters after the last hidden statement.
    actual: Counts,
    /// What the client saw before it.
    shown: Counts,
}

impl ChangeCounts {
    pub(crate) fn install(sqlite: &Connection) -> Result<Self> {
        let counts = Self(Arc::default());
        replace(sqlite, "changes", &counts, |_, counts| {
            (counts.last != Counts::UNKNOWN).then_some(counts.last.cast_signed())
        })?;
        replace(sqlite, "total_changes", &counts, |_, counts| {
            Some(counts.total.cast_signed())
        })?;
        replace(sqlite, "last_insert_rowid", &counts, |sqlite, _| {
            Some(sqlite.last_insert_rowid()).filter(|rowid| *rowid != UNKNOWN_ROWID)
        })?;
        Ok(counts)
    }

    /// The present counters.
    #[inline]
    pub fn get(&self, sqlite: &Connection) -> Counts {
        let actual = Counts::of(sqlite);
        match self.0.get() {
            Some(hidden) => lock(hidden).show(actual),
            None => actual,
        }
    }

    /// Sets the counters. The values stay until SQLite's own counters change.
    pub fn set(&self, sqlite: &Connection, shown: Counts) {
        let actual = Counts::of(sqlite);
        *lock(self.0.get_or_init(Mutex::default)) = Hidden { actual, shown };
    }

    /// Lets `changes()` be SQLite's own again.
    pub fn show_last(&self) {
        if let Some(hidden) = self.0.get() {
            let mut hidden = lock(hidden);
            hidden.shown.last = hidden.actual.last;
        }
    }
}

impl Counts {
    /// With this value in [`Self::last`], `changes()` fails.
    pub const UNKNOWN: u64 = u64::MAX;

    #[inline]
    fn of(sqlite: &Connection) -> Self {
        Self {
            last: sqlite.changes(),
            total: sqlite.total_changes(),
        }
    }
}

impl Hidden {
    fn show(&self, actual: Counts) -> Counts {
        if actual == self.actual {
            return self.shown;
        }

        // A statement of the client has run since the hidden one.
        let changed_since = actual.total - self.actual.total;
        Counts {
            last: actual.last,
            total: self.shown.total.wrapping_add(changed_since),
        }
    }
}

fn replace(
    sqlite: &Connection,
    name: &'static str,
    counts: &ChangeCounts,
    choose: fn(&Connection, Counts) -> Option<i64>,
) -> Result<()> {
    let flags = FunctionFlags::SQLITE_UTF8 | FunctionFlags::SQLITE_INNOCUOUS;
    let counts = ChangeCounts(Arc::clone(&counts.0));
    sqlite.create_scalar_function(name, 0, flags, move |call| {
        // SAFETY: the reference ends with this call, and never leaves the connection's thread.
        let sqlite = unsafe { call.get_connection() }?;
        choose(&sqlite, counts.get(&sqlite)).ok_or_else(|| {
            let text = format!(
                "{name}() is not known, because the connection has lost its session after its last \
                 write; look the row up by its key"
            );
            Error::UserFunctionError(text.into())
        })
    })
}
