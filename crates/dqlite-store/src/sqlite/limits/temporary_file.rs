//! Temporary files, for large sorts, journals, temporary tables and VACUUM: their place and quota.

use std::cell::Cell;
use std::fs::File;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::{env, io};

use super::{Violation, record};

/// Where SQLite looks, in its order.
const VARIABLES: [&str; 2] = ["SQLITE_TMPDIR", "TMPDIR"];
const DIRECTORIES: [&str; 3] = ["/var/tmp", "/usr/tmp", "/tmp"];
/// Temporary files leave this much free on the disk of the log.
const LOG_RESERVE_BYTES: u64 = 64 << 20;
/// With less free space, the data directory is the last choice for temporary files.
const SPACIOUS_BYTES: u64 = 1 << 30;
/// What can stay in memory moves to a file only if the quota leaves so much.
const AMPLE_BYTES: u64 = 64 << 20;
/// Files count in steps of this size, and the quota is checked at each step.
const STEP_BYTES: u64 = 1 << 20;

static DATA_DIRECTORY: OnceLock<PathBuf> = OnceLock::new();
static NODE_BYTES: AtomicU64 = AtomicU64::new(0);
thread_local! {
    static SESSION_BYTES: Cell<u64> = const { Cell::new(0) };
}

/// Names the directory of the log, once in a process. Temporary files leave a reserve on its disk.
pub fn set_data_directory(path: &Path) {
    DATA_DIRECTORY.get_or_init(|| path.to_owned());
}

/// Creates a file without a name and without a quota, for what a transaction keeps outside memory.
///
/// It lies in the data directory, whose room the node checks for the transaction. In a small
/// `TMPDIR`, a transaction would fail that fits into memory.
pub fn create_transaction_file() -> io::Result<File> {
    match DATA_DIRECTORY.get() {
        Some(directory) => tempfile::tempfile_in(directory),
        None => tempfile::tempfile(),
    }
}

/// Creates a file without a name in the first place that is writable.
///
/// The data directory precedes the places of the system, because its disk is sized for the data. A
/// sort must also work when that disk is full, so it precedes them only while it has much room.
fn create_file() -> io::Result<File> {
    let named = VARIABLES.into_iter().filter_map(env::var_os);
    let named = named.filter(|value| !value.is_empty()).map(PathBuf::from);
    let mut directories: Vec<PathBuf> = named.collect();

    let data_directory = DATA_DIRECTORY.get().cloned();
    directories.extend(data_directory.clone().filter(|it| is_spacious(it)));
    directories.extend(DIRECTORIES.map(PathBuf::from));
    directories.extend(data_directory);

    let mut created = Err(io::ErrorKind::NotFound.into());
    for directory in directories {
        created = tempfile::tempfile_in(directory);
        if created.is_ok() {
            break;
        }
    }
    created
}

fn is_spacious(directory: &Path) -> bool {
    let disk = rustix::fs::statvfs(directory);
    disk.is_ok_and(|disk| disk.f_bavail.saturating_mul(disk.f_frsize) >= SPACIOUS_BYTES)
}

/// A file without a name. The system frees its space when the file is closed.
pub(crate) struct TemporaryFile {
    file: File,
    bytes: u64,
    reserve_bytes: u64,
}

impl TemporaryFile {
    pub(crate) fn create() -> Option<Self> {
        Self::with_quota(create_file().ok()?)
    }

    pub(crate) fn create_for_journal() -> Option<Self> {
        Self::with_quota(create_transaction_file().ok()?)
    }

    fn with_quota(file: File) -> Option<Self> {
        // A sort that filled the disk of the log would stop the commits of all databases.
        let device = file.metadata().ok()?.dev();
        let log_directory = DATA_DIRECTORY.get().and_then(|path| path.metadata().ok());
        let shares_disk_with_log = log_directory.is_some_and(|log| log.dev() == device);
        let reserve_bytes = if shares_disk_with_log {
            LOG_RESERVE_BYTES
        } else {
            0
        };

        Some(Self {
            file,
            bytes: 0,
            reserve_bytes,
        })
    }

    /// Returns true if the file could grow a lot.
    pub(crate) fn has_ample_room(&self) -> bool {
        self.has_room(AMPLE_BYTES).unwrap_or(false)
    }

    pub(crate) const fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(crate) fn read(&self, output: &mut [u8], offset: u64) -> io::Result<()> {
        self.file.read_exact_at(output, offset)
    }

    pub(crate) fn write(&mut self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.resize(self.bytes.max(offset + bytes.len() as u64))?;
        self.file.write_all_at(bytes, offset)
    }

    pub(crate) fn truncate(&mut self, bytes: u64) -> io::Result<()> {
        self.resize(bytes)?;
        self.file.set_len(bytes)
    }

    fn resize(&mut self, bytes: u64) -> io::Result<()> {
        let added = counted(bytes).saturating_sub(counted(self.bytes));
        if added > 0 && !self.has_room(added)? {
            record(Violation::TemporaryFiles(SESSION_BYTES.get() + added));
            return Err(io::ErrorKind::StorageFull.into());
        }

        self.count(bytes);
        Ok(())
    }

    /// Returns false if the disk would have too little free space after so many more bytes.
    fn has_room(&self, added: u64) -> io::Result<bool> {
        let disk = rustix::fs::fstatvfs(&self.file)?;
        let free = disk.f_bavail.saturating_mul(disk.f_frsize);

        let session = SESSION_BYTES.get() + added;
        let node = NODE_BYTES.load(Ordering::Relaxed) + added;
        let needed = added + must_stay_free(session, node).max(self.reserve_bytes);

        // A file system without a fixed size reports no blocks.
        Ok(disk.f_blocks == 0 || free >= needed)
    }

    fn count(&mut self, bytes: u64) {
        let (old, new) = (counted(self.bytes), counted(bytes));
        self.bytes = bytes;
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

const fn counted(bytes: u64) -> u64 {
    bytes.next_multiple_of(STEP_BYTES)
}

/// One session may take half of the free space, and all sessions together three quarters.
fn must_stay_free(session_bytes: u64, node_bytes: u64) -> u64 {
    session_bytes.max(node_bytes / 3)
}
