//! Writes the history of the commits to its file, on a thread for which no commit waits.

use std::io;
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, SyncSender};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use dqlite_log::{CommitFile, Directory};

use super::{join, spawn};
use crate::driver::Shared;

/// The pause after each write. A killed node forgets at most the commits of this time.
const PAUSE: Duration = Duration::from_millis(10);

pub(super) struct CommitRecorder {
    shared: Arc<Shared>,
    /// The last entry of which the thread was told.
    told_index: u64,
    changes: SyncSender<()>,
    thread: JoinHandle<()>,
}

impl CommitRecorder {
    pub(super) fn start(directory: Arc<dyn Directory>, shared: Arc<Shared>) -> io::Result<Self> {
        let (changes, changed) = mpsc::sync_channel(1);
        let source = Arc::clone(&shared);
        let thread = spawn("dqlite-commits", move || {
            record(&*directory, &source, &changed);
        })?;

        Ok(Self {
            shared,
            told_index: 0,
            changes,
            thread,
        })
    }

    /// Wakes the thread if the history has grown.
    pub(super) fn update(&mut self) {
        let index = self.shared.history.lock().last().index;
        if index > self.told_index {
            self.told_index = index;
            // If the channel is full, the thread has yet to read the history.
            let _ = self.changes.try_send(());
        }
    }

    /// Returns when the whole history is on the disk.
    pub(super) fn close(mut self) {
        self.update();
        drop(self.changes);
        join(Some(self.thread));
    }
}

/// After an error the file has an older history, which is still true. The next commit tries again.
fn record(directory: &dyn Directory, shared: &Shared, changed: &Receiver<()>) {
    let mut file = None;
    while changed.recv().is_ok() {
        let history = shared.history.lock().clone();
        if let Err(reason) = open(&mut file, directory).and_then(|file| file.write(&history)) {
            tracing::debug!("record the commits: {reason}");
        }
        thread::sleep(PAUSE);
    }

    if let Some(Err(reason)) = file.as_ref().map(CommitFile::sync) {
        tracing::debug!("record the commits: {reason}");
    }
}

fn open<'f>(
    file: &'f mut Option<CommitFile>,
    directory: &dyn Directory,
) -> io::Result<&'f CommitFile> {
    let opened = match file.take() {
        Some(opened) => opened,
        None => CommitFile::open(directory)?,
    };
    Ok(file.insert(opened))
}
