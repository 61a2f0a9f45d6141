//! The temporary and attached tables that statements write, as SQLite tells its authorizer.
//!
//! The authorizer also sees the writes of triggers, and it costs nothing while a statement runs.
//! The state of a transaction would not do: `BEGIN IMMEDIATE` opens each database for writing.

use std::collections::BTreeSet;
use std::ffi::CString;
use std::mem;
use std::sync::Mutex;

use rusqlite::Connection;

use crate::sync::lock;

/// The names of the tables, each after that of its database.
#[derive(Default)]
pub(crate) struct WrittenTables(Mutex<BTreeSet<(CString, CString)>>);

impl WrittenTables {
    pub(super) fn add(&self, database: &[u8], table: &[u8]) {
        if let (Ok(database), Ok(table)) = (CString::new(database), CString::new(table)) {
            lock(&self.0).insert((database, table));
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        lock(&self.0).is_empty()
    }

    pub(crate) fn clear(&self) {
        lock(&self.0).clear();
    }

    /// Removes the tables that no longer exist.
    pub(crate) fn remove_dropped(&self, sqlite: &Connection) {
        // SQLite may call the authorizer meanwhile, which takes the lock.
        let mut tables = mem::take(&mut *lock(&self.0));
        tables.retain(|(database, table)| {
            sqlite.table_exists(Some(database.as_c_str()), table.as_c_str()) != Ok(false)
        });
        lock(&self.0).append(&mut tables);
    }
}
