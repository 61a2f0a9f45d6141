//! Temporary files, for large sorts, journals, temporary tables and VACUUM: their place and quota.

use std::cell::{Cell, RefCell};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::{env, io};

use dqlite_log::{Directory, File, SystemDirectory, is_lack_of_space};

use super::buffered_file::BufferedFile;
use super::{Violation, record, running_client};
use crate::checked_file::CheckedFile;

/// Where SQLite looks, in its order.
const VARIABLES: [&str; 2] = ["SQLITE_TMPDIR", "TMPDIR"];
const DIRECTORIES: [&str; 3] = ["/var/tmp", "/usr/tmp", "/tmp"];
/// Temporary files leave this much free on the disk of the log.
const LOG_RESERVE_BYTES: u64 = 64 << 20;
/// With less free space, the data directory is the last choice for temporary files.
const SPACIOUS_BYTES: u64 = 1 << 30;
/// What can stay in memory moves to a file only if the quota leaves this much.
const AMPLE_BYTES: u64 = 64 << 20;
/// Files count in steps of this size, and the quota is checked at each step.
const STEP_BYTES: u64 = 1 << 20;

static DATA_DIRECTORY: OnceLock<PathBuf> = OnceLock::new();
static NODE_BYTES: AtomicU64 = AtomicU64::new(0);
thread_local! {
    static SESSION_BYTES: Cell<u64> = const { Cell::new(0) };
    static CHOSEN_DIRECTORY: RefCell<Option<Arc<dyn Directory>>> = const { RefCell::new(None) };
}

/// Names the directory of the log, once in a process. Temporary files leave a reserve on its disk.
pub fn set_data_directory(path: &Path) {
    DATA_DIRECTORY.get_or_init(|| path.to_owned());
}

/// Puts the temporary files of `work` into this directory, whose faults a test can simulate.
pub fn with_temporary_directory<T>(directory: Arc<dyn Directory>, work: impl FnOnce() -> T) -> T {
    let outer = CHOSEN_DIRECTORY.replace(Some(directory));
    let result = work();
    CHOSEN_DIRECTORY.set(outer);
    result
}

/// The places for sorts, temporary tables and VACUUM, the best one first.
///
/// The data directory precedes the places of the system, because its disk is sized for the data. A
/// sort must also work when that disk is full, so it precedes them only while it has much room.
fn places() -> Vec<PathBuf> {
    let named = VARIABLES.into_iter().filter_map(env::var_os);
    let named = named.filter(|value| !value.is_empty()).map(PathBuf::from);
    let mut directories: Vec<PathBuf> = named.collect();

    let data_directory = DATA_DIRECTORY.get().cloned();
    directories.extend(data_directory.clone().filter(|it| is_spacious(it)));
    directories.extend(DIRECTORIES.map(PathBuf::from));
    directories.extend(data_directory);
    directories
}

fn is_spacious(directory: &Path) -> bool {
    let disk = rustix::fs::statvfs(directory);
    disk.is_ok_and(|disk| disk.f_bavail.saturating_mul(disk.f_frsize) >= SPACIOUS_BYTES)
}

/// The free space that temporary files leave in this place.
fn reserve_bytes(place: &Path) -> u64 {
    // A sort that filled the disk of the log would stop the commits of all databases.
    let device = |path: &Path| path.metadata().ok().map(|it| it.dev());
    let log_device = DATA_DIRECTORY.get().and_then(|path| device(path));
    if log_device.is_some() && log_device == device(place) {
        LOG_RESERVE_BYTES
    } else {
        0
    }
}

/// A file without a name. The system frees its space when the file is closed.
pub(crate) struct TemporaryFile {
    content: BufferedFile,
    /// The size with which the file counts against the quota.
    counted_bytes: u64,
    reserve_bytes: u64,
}

impl TemporaryFile {
    pub(crate) fn create() -> Option<Self> {
        Self::create_in(&places())
    }

    /// A journal lies in the data directory, whose room the node checks for the transaction. In a
    /// small `TMPDIR`, a transaction would fail that fits into memory.
    pub(crate) fn create_for_journal() -> Option<Self> {
        let place = DATA_DIRECTORY.get().cloned().unwrap_or_else(env::temp_dir);
        Self::create_in(&[place])
    }

    /// Uses the first place that is writable.
    fn create_in(places: &[PathBuf]) -> Option<Self> {
        if let Some(directory) = CHOSEN_DIRECTORY.with_borrow(Clone::clone) {
            return Some(Self::new(directory.create_unnamed().ok()?, 0));
        }

        for place in places {
            if let Ok(file) = SystemDirectory::create_unnamed_in(place) {
                return Some(Self::new(file, reserve_bytes(place)));
            }
        }
        None
    }

    fn new(file: Box<dyn File>, reserve_bytes: u64) -> Self {
        let host = running_client().map(|client| Arc::clone(&client.host));
        Self {
            content: BufferedFile::new(CheckedFile::new(file, host)),
            counted_bytes: 0,
            reserve_bytes,
        }
    }

    /// Returns true if the file could grow a lot.
    pub(crate) fn has_ample_room(&self) -> bool {
        self.has_room(AMPLE_BYTES)
    }

    pub(crate) const fn bytes(&self) -> u64 {
        self.content.bytes()
    }

    pub(crate) fn read(&self, output: &mut [u8], offset: u64) -> io::Result<()> {
        self.content.read(output, offset).inspect_err(record_fault)
    }

    pub(crate) fn write(&mut self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.allocate(self.bytes().max(offset + bytes.len() as u64))?;
        self.content.write(bytes, offset).inspect_err(record_fault)
    }

    pub(crate) fn truncate(&mut self, bytes: u64) -> io::Result<()> {
        self.allocate(bytes)?;
        self.content.truncate(bytes).inspect_err(record_fault)
    }

    /// Lets the file count with this size, if the quota allows that.
    fn allocate(&mut self, bytes: u64) -> io::Result<()> {
        let counted_bytes = bytes.next_multiple_of(STEP_BYTES);
        let added = counted_bytes.saturating_sub(self.counted_bytes);
        if added > 0 && !self.has_room(added) {
            record(Violation::TemporaryFiles(SESSION_BYTES.get() + added));
            return Err(io::ErrorKind::StorageFull.into());
        }

        self.count(counted_bytes);
        Ok(())
    }

    /// Returns false if the disk would have too little free space after this many more bytes.
    fn has_room(&self, added: u64) -> bool {
        let session = SESSION_BYTES.get() + added;
        let node = NODE_BYTES.load(Ordering::Relaxed) + added;
        let needed = added + must_stay_free(session, node).max(self.reserve_bytes);

        self.content.free_bytes().is_none_or(|free| free >= needed)
    }

    fn count(&mut self, new: u64) {
        let old = std::mem::replace(&mut self.counted_bytes, new);
        if old != new {
            SESSION_BYTES.set((SESSION_BYTES.get() + new).saturating_sub(old));
            // If the file shrinks, the difference wraps, and the addition subtracts.
            NODE_BYTES.fetch_add(new.wrapping_sub(old), Ordering::Relaxed);
        }
    }
}

impl Drop for TemporaryFile {
    fn drop(&mut self) {
        self.count(0);
    }
}

/// Explains the statement's error if the disk is to blame. SQLite reads past the end on purpose.
fn record_fault(reason: &io::Error) {
    if reason.kind() != io::ErrorKind::UnexpectedEof && !is_lack_of_space(reason) {
        record(Violation::BadTemporaryFile);
    }
}

/// One session may take half of the free space, and all sessions together three quarters.
fn must_stay_free(session_bytes: u64, node_bytes: u64) -> u64 {
    session_bytes.max(node_bytes / 3)
}
