//! The file with the [`CommitHistory`] of the entries that this directory has stored.
//!
//! No commit waits for the file, so a crash can leave an older history, or none. It never names an
//! entry that the log has not synced before. So a log that ends earlier has lost entries.
//!
//! The name is that of a temporary file. Version 0.4.0 removes it at its start after a downgrade,
//! as it must: it could replace the log, and would leave a history that is no longer true.

use std::io::{self, ErrorKind};

use crate::commit_history::{CommitHistory, MAX_BYTES};
use crate::directory::{Directory, File, read_start};
use crate::names::COMMITTED;

/// The open file.
#[derive(Debug)]
pub struct CommitFile(Box<dyn File>);

impl CommitFile {
    /// Opens or creates the file.
    pub fn open(directory: &dyn Directory) -> io::Result<Self> {
        let file = match directory.edit(COMMITTED) {
            Err(reason) if reason.kind() == ErrorKind::NotFound => {
                // A new file would bypass the page cache, and each write would wait for the disk.
                drop(directory.create(COMMITTED)?);
                directory.edit(COMMITTED)?
            }
            opened => opened?,
        };
        Ok(Self(file))
    }

    /// Replaces the history in place, which also works on a full disk. It outlasts the process.
    pub fn write(&self, history: &CommitHistory) -> io::Result<()> {
        self.0.write_at(&history.encode(), 0)
    }

    /// Lets the history outlast a power failure, too.
    pub fn sync(&self) -> io::Result<()> {
        self.0.sync()
    }

    /// Returns `None` if the file is torn or unreadable. A node can do without it.
    pub(crate) fn read(directory: &dyn Directory) -> Option<CommitHistory> {
        CommitHistory::decode(&read_start(directory, COMMITTED, MAX_BYTES).ok()?)
    }
}
