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
        let (directory, index) = (&*self.directory, self.description.last.index);
        let written = self.data.checkpoint().and_then(|root| {
            let content: &dyn Content = root.as_ref().map_or(&*self.data, |root| root);
            snapshot::write(directory, &self.description, self.time_ms, |name| {
                self.host.writing_snapshot();
                snapshot::write_data(directory, name, content, self.compress)
            })
        });
        written.map_err(|reason| {
            io::Error::new(
                reason.kind(),
                format!("write the snapshot up to entry {index}: {reason}"),
            )
        })?;
        if let Err(reason) = snapshot::remove_old_files(directory, self.first_kept) {
            tracing::warn!("old files stay until the next snapshot: {reason}");
        }
        Ok(())
    }
}
