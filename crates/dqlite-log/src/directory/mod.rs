//! The interface through which the log and the page file reach their files.

mod simulated;
#[cfg(target_os = "linux")]
mod system;

use std::collections::BTreeSet;
use std::fmt::{Debug, Display};
use std::io;
use std::ops::Range;

pub use self::simulated::{BadBlock, BadWrite, SimulatedDirectory};
#[cfg(target_os = "linux")]
pub use self::system::SystemDirectory;
use crate::encoding::to_usize;

/// A disk writes a sector completely or not at all.
pub(crate) const SECTOR_BYTES: usize = 512;

/// A directory of regular files. A new, renamed or removed file is durable only after
/// [`sync`](Self::sync). Errors name the operation and the file.
pub trait Directory: Debug + Send + Sync {
    /// The names of all files.
    fn list(&self) -> io::Result<BTreeSet<String>>;
    /// Opens a file for reading. The file keeps its content if it is removed meanwhile.
    fn open(&self, name: &str) -> io::Result<Box<dyn File>>;
    /// Opens a file for reads that reach the disk, even if the system has the bytes in its cache.
    fn open_uncached(&self, name: &str) -> io::Result<Box<dyn File>>;
    /// Opens a file for changes in place.
    fn edit(&self, name: &str) -> io::Result<Box<dyn File>>;
    /// Creates an empty file, or empties one. Writes to the file bypass the page cache, so they
    /// should be whole blocks from memory that is aligned to a block.
    fn create(&self, name: &str) -> io::Result<Box<dyn File>>;
    /// Creates a file without a name. Its space is freed when it is dropped, or the process ends.
    fn create_unnamed(&self) -> io::Result<Box<dyn File>>;
    /// Renames a file atomically, and replaces a file that has the new name.
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;
    /// Removes a file if it exists.
    fn remove(&self, name: &str) -> io::Result<()>;
    /// Like [`remove`](Self::remove), but returns the file if nobody else has it: no reader from
    /// [`open`](Self::open), and no other name. The file keeps its space until it is dropped.
    fn take(&self, name: &str) -> io::Result<Option<Box<dyn File>>> {
        self.remove(name)?;
        Ok(None)
    }
    /// Makes the names durable.
    fn sync(&self) -> io::Result<()>;
    /// The size of a block: a power of two, and at least a sector.
    fn block_bytes(&self) -> usize;
    /// The free space of the disk; `None` if the file system does not tell.
    fn free_bytes(&self) -> Option<u64>;
}

/// An open file. A change is durable only after [`sync`](Self::sync).
pub trait File: Debug + Send + Sync {
    /// The size in bytes.
    fn size(&self) -> io::Result<u64>;
    /// The space that the file takes on the disk. Holes take none.
    fn used_bytes(&self) -> io::Result<u64>;
    /// The free space of the file's disk; `None` if the file system does not tell.
    fn free_bytes(&self) -> Option<u64>;
    /// Fills the whole buffer.
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()>;
    /// Writes all bytes. After an error, any of their sectors may be written.
    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()>;
    /// Extends the file with zeros to a whole number of blocks, and reserves their space.
    fn allocate(&self, size: u64) -> io::Result<()>;
    /// Shortens the file.
    fn truncate(&self, size: u64) -> io::Result<()>;
    /// Returns the space of these bytes to the file system. Their content is undefined afterwards.
    fn punch_hole(&self, bytes: Range<u64>) -> io::Result<()>;
    /// Lets the disk begin to write these bytes, so that the next sync waits less. This makes
    /// nothing durable, and that sync reports the errors.
    fn start_writeback(&self, _bytes: Range<u64>) {}
    /// Makes content and size durable. After an error, any change since the last successful sync
    /// may be lost, even if a later sync succeeds.
    fn sync(&self) -> io::Result<()>;
}

/// Reads at most the first `limit` bytes of a file.
pub fn read_start(directory: &dyn Directory, name: &str, limit: usize) -> io::Result<Vec<u8>> {
    let file = directory.open(name)?;
    let length = to_usize(file.size()?).min(limit);

    let mut bytes = vec![0; length];
    file.read_at(&mut bytes, 0)?;
    Ok(bytes)
}

/// Returns true if the disk or the quota is full.
pub fn is_lack_of_space(reason: &io::Error) -> bool {
    matches!(
        reason.kind(),
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded
    )
}

/// Adds what was tried to an error, and keeps the kind of the error.
pub(crate) fn context(action: impl Display, reason: &io::Error) -> io::Error {
    io::Error::new(reason.kind(), format!("{action}: {reason}"))
}
