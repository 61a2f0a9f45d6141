//! The writing of one snapshot, which needs nothing of raft.

use std::io;
use std::sync::Arc;

use dqlite_log::Directory;
use dqlite_log::snapshot::{self, Description};

use crate::interface::{Content, Host, Snapshot};

/// A snapshot for the disk. Any thread can write it.
#[derive(Clone)]
pub(crate) struct SnapshotJob {
    pub(super) directory: Arc<dyn Directory>,
    pub(super) host: Arc<dyn Host>,
    pub(super) description: Description,
    pub(super) data: Arc<dyn Snapshot>,
    pub(super) time_ms: u64,
    pub(super) compress: bool,
    /// The entries from this index on stay on the disk.
    pub(super) first_kept: u64,
}

impl SnapshotJob {
    /// Writes the snapshot, and removes the files that it replaces.
    pub(crate) fn write(&self) -> io::Result<()> {
        self.data.store(&|| self.write_once())
    }

    fn write_once(&self) -> io::Result<()> {
        if let Err(reason) = self.write_files() {
            let index = self.description.last.index;
            let text = format!("write the snapshot up to entry {index}: {reason}");
            return Err(io::Error::new(reason.kind(), text));
        }

        // Only a durable snapshot replaces the log. It is valid whether or not the old files go.
        if let Err(reason) = snapshot::remove_old_files(&*self.directory, self.first_kept) {
            tracing::warn!("old files stay until the next snapshot: {reason}");
        }
        Ok(())
    }

    fn write_files(&self) -> io::Result<()> {
        // The checkpoint comes first, because the snapshot file then names its pages. After a crash
        // in between, the older snapshot and the log still give the same state.
        let root = self.data.checkpoint()?;
        let content: &dyn Content = match &root {
            Some(root) => root,
            None => &*self.data,
        };

        let directory = &*self.directory;
        snapshot::write(directory, &self.description, self.time_ms, |name| {
            self.host.writing_snapshot();
            snapshot::write_data(directory, name, content, self.compress)
        })
    }
}
