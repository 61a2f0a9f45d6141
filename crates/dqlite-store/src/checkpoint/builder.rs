//! Builds a snapshot from the pages of SQLite files, in bounded memory.

use std::io;

use dqlite_log::snapshot::FullSpeed;

use super::STEP_BYTES;
use crate::disk::Purpose;
use crate::format::snapshot::Snapshot;
use crate::page::pool::{PAGE_BYTES, new_page};
use crate::state::State;
use crate::store::Store;

/// A snapshot whose pages go to the page file as they arrive.
pub struct SnapshotBuilder {
    store: Store,
    snapshot: Snapshot,
    /// The pages that have arrived since the last step.
    unstored_bytes: u64,
}

impl SnapshotBuilder {
    /// Begins without databases. Only the page file of the store is used.
    pub fn new(store: Store) -> Self {
        Self {
            store,
            snapshot: Snapshot::default(),
            unstored_bytes: 0,
        }
    }

    /// Adds a database without pages. It replaces one of the same name.
    pub fn begin(&mut self, database: &str) {
        *self.snapshot.state_mut(database.as_bytes()) = State::default();
    }

    /// Adds the next page of a database.
    pub fn push(&mut self, database: &str, page: &[u8; PAGE_BYTES]) -> io::Result<()> {
        let state = self.snapshot.state_mut(database.as_bytes());
        state.push(new_page(page));

        self.unstored_bytes += PAGE_BYTES as u64;
        if self.unstored_bytes >= STEP_BYTES {
            self.store
                .write_pages(&mut self.snapshot, Purpose::Checkpoint, &FullSpeed)?;
            self.unstored_bytes = 0;
        }
        Ok(())
    }

    /// The databases so far. They can be written in format 1.
    pub const fn snapshot(&self) -> &Snapshot {
        &self.snapshot
    }

    /// Stores the last pages, and returns the root of the synced page file.
    pub fn into_root(mut self) -> io::Result<Vec<u8>> {
        self.store.store_pages(&mut self.snapshot)
    }
}
