//! Hides the node's own statements from `changes()` and `total_changes()`.
//!
//! SQLite cannot set these counters. So each connection gets other functions of the same names.
//! They are added when the connection opens: SQLite replaces no function while a statement is
//! active, and an R-tree keeps one active until its transaction ends.

use std::sync::{Arc, Mutex, OnceLock};

use rusqlite::functions::FunctionFlags;
use rusqlite::{Connection, Result};

use crate::sync::lock;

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
        replace(sqlite, "changes", &counts, |counts| counts.last)?;
        replace(sqlite, "total_changes", &counts, |counts| counts.total)?;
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
            total: self.shown.total + changed_since,
        }
    }
}

fn replace(
    sqlite: &Connection,
    name: &str,
    counts: &ChangeCounts,
    choose: fn(Counts) -> u64,
) -> Result<()> {
    let flags = FunctionFlags::SQLITE_UTF8 | FunctionFlags::SQLITE_INNOCUOUS;
    let counts = ChangeCounts(Arc::clone(&counts.0));
    sqlite.create_scalar_function(name, 0, flags, move |call| {
        // SAFETY: the reference ends with this call, and never leaves the connection's thread.
        let sqlite = unsafe { call.get_connection() }?;
        Ok(choose(counts.get(&sqlite)).cast_signed())
    })
}
