//! A temporary file whose blocks are checked when they are read back.
//!
//! Nobody syncs a temporary file, and Linux reports a failed write-back only to a sync. A later
//! read then gives zeros or older bytes, without an error. Those bytes would become the pages of a
//! transaction, get fresh checksums, and replace the right pages on all members. A sync would not
//! be enough, because it finds no wrong bytes.
//!
//! The checksums stay in memory, and take a thousandth of the file's size. Beside its block, an
//! older checksum would return together with the older bytes.

use std::io::{self, ErrorKind};
use std::num::NonZeroU32;
use std::sync::Arc;

use dqlite_log::{File, is_lack_of_space};
use twox_hash::XxHash3_64;

use crate::host::Host;
use crate::page::pool::PAGE_BYTES;

/// The number of blocks whose checksums are allocated together, so that large holes take little
/// memory.
const GROUP_BLOCKS: usize = 256;

/// `None` for a block that was never written.
type Group = [Option<NonZeroU32>; GROUP_BLOCKS];

/// A file of blocks that have the size of a page. A block has zeros until it is written.
pub(crate) struct CheckedFile {
    file: Box<dyn File>,
    groups: Vec<Option<Box<Group>>>,
    /// Learns of the faults of the disk.
    host: Option<Arc<dyn Host>>,
}

impl CheckedFile {
    /// The file must be empty.
    pub(crate) fn new(file: Box<dyn File>, host: Option<Arc<dyn Host>>) -> Self {
        Self {
            file,
            groups: Vec::new(),
            host,
        }
    }

    /// Gives the bytes of the block's last successful write, or fails.
    pub(crate) fn read(&self, index: usize, block: &mut [u8; PAGE_BYTES]) -> io::Result<()> {
        let Some(expected) = self.checksum_of(index) else {
            block.fill(0);
            return Ok(());
        };

        // The kind of the error is dropped. SQLite would take the end of the file for zeros.
        let read = self.file.read_at(block, offset(index));
        read.map_err(|reason| self.report(io::Error::other(reason)))?;

        if checksum(block) != expected {
            let text = "the disk has returned other bytes than those that were written";
            return Err(self.report(io::Error::new(ErrorKind::InvalidData, text)));
        }
        Ok(())
    }

    pub(crate) fn write(&mut self, index: usize, block: &[u8; PAGE_BYTES]) -> io::Result<()> {
        let written = self.file.write_at(block, offset(index));
        written.map_err(|reason| self.report(reason))?;

        let number = index / GROUP_BLOCKS;
        if number >= self.groups.len() {
            self.groups.resize(number + 1, None);
        }
        let group = self.groups[number].get_or_insert_with(|| Box::new([None; GROUP_BLOCKS]));
        group[index % GROUP_BLOCKS] = Some(checksum(block));
        Ok(())
    }

    /// Keeps only this many blocks.
    #[cfg(target_os = "linux")]
    pub(crate) fn truncate(&mut self, blocks: usize) -> io::Result<()> {
        let truncated = self.file.truncate(offset(blocks));
        truncated.map_err(|reason| self.report(reason))?;

        let last = blocks / GROUP_BLOCKS;
        self.groups.truncate(last + 1);
        if let Some(Some(group)) = self.groups.get_mut(last) {
            group[blocks % GROUP_BLOCKS..].fill(None);
        }
        Ok(())
    }

    /// The free space of the disk; `None` if the file system does not tell.
    #[cfg(target_os = "linux")]
    pub(crate) fn free_bytes(&self) -> Option<u64> {
        self.file.free_bytes()
    }

    fn checksum_of(&self, index: usize) -> Option<NonZeroU32> {
        let group = self.groups.get(index / GROUP_BLOCKS)?.as_ref()?;
        group[index % GROUP_BLOCKS]
    }

    /// Tells the host of an error. A large sort can fill a sound disk, so that does not count.
    fn report(&self, reason: io::Error) -> io::Error {
        if let Some(host) = &self.host
            && !is_lack_of_space(&reason)
        {
            host.temporary_file_failed(&reason);
        }
        reason
    }
}

fn checksum(block: &[u8; PAGE_BYTES]) -> NonZeroU32 {
    let upper_half = (XxHash3_64::oneshot(block) >> u32::BITS) as u32;
    NonZeroU32::new(upper_half).unwrap_or(NonZeroU32::MAX)
}

const fn offset(index: usize) -> u64 {
    index as u64 * PAGE_BYTES as u64
}
