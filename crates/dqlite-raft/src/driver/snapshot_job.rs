//! The writing of one snapshot, which needs nothing of raft.

use std::io;
use std::sync::Arc;

use dqlite_log::Directory;
use dqlite_log::snapshot::{self, Description, FullSpeed, Pace, PacedContent, Stage};

use crate::interface::{Content, Host, Snapshot};
use crate::spreading::{DuePart, Spreading};

/// The part of the schedule that is for writing. The rest is for removing the old files.
const WRITING_PART: f64 = 0.85;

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
        self.data.store(&|| self.write_once(&FullSpeed))
    }

    /// The same, but spread over time.
    pub(crate) fn spread(&self, due: &DuePart) -> io::Result<()> {
        let is_awaited = || self.host.awaits_snapshot();
        let pace = Spreading::new(due, &is_awaited);
        self.data.store(&|| self.write_once(&pace))
    }

    fn write_once(&self, pace: &dyn Pace) -> io::Result<()> {
        if let Err(reason) = self.write_files(&Stage::new(pace, 0.0..WRITING_PART)) {
            let index = self.description.last.index;
            let text = format!("write the snapshot up to entry {index}: {reason}");
            return Err(io::Error::new(reason.kind(), text));
        }

        // Only a durable snapshot replaces the log. It is valid whether or not the old files go.
        let pace = Stage::new(pace, WRITING_PART..1.0);
        if let Err(reason) = snapshot::remove_old_files(&*self.directory, self.first_kept, &pace) {
            tracing::warn!("old files stay until the next snapshot: {reason}");
        }
        Ok(())
    }

    fn write_files(&self, pace: &dyn Pace) -> io::Result<()> {
        // The checkpoint comes first, because the snapshot file then names its pages. After a crash
        // in between, the older snapshot and the log still give the same state.
        let root = self.data.checkpoint(pace)?;
        let content: &dyn Content = match &root {
            Some(root) => root,
            None => &PacedContent {
                content: &*self.data,
                pace,
            },
        };

        let directory = &*self.directory;
        snapshot::write(directory, &self.description, self.time_ms, |name| {
            self.host.writing_snapshot();
            snapshot::write_data(directory, name, content, self.compress)
        })
    }
}
