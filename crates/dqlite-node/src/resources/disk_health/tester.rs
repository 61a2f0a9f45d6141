//! Tests the disk and measures its free space. These calls wait for the disk.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::Path;

use nix::fcntl::posix_fallocate;
use nix::sys::statvfs::statvfs;

use super::assessment::Test;

/// Raft removes files with this prefix when it starts.
const WRITTEN: &str = "tmp-disk-test";
const RESERVED: &str = "tmp-disk-space";
/// The size of a segment on a full disk.
const RESERVED_BYTES: i64 = 256 << 10;

pub(super) fn run(test: Test, directory: &Path) -> io::Result<()> {
    if test == Test::Reserve {
        let path = directory.join(RESERVED);
        let reserved = posix_fallocate(open(&path)?, 0, RESERVED_BYTES);
        fs::remove_file(path)?;
        reserved?;
    }
    // The file stays, so that later tests write in place, as the log does.
    let file = open(&directory.join(WRITTEN))?;
    file.write_all_at(&[0; 4096], 0)?;
    file.sync_data()
}

/// `None` for a file system that has no size.
pub(super) fn free_bytes(directory: &Path) -> Option<u64> {
    let disk = statvfs(directory).ok().filter(|disk| disk.blocks() > 0)?;
    Some(disk.blocks_available().saturating_mul(disk.fragment_size()))
}

fn open(path: &Path) -> io::Result<File> {
    let mut options = OpenOptions::new();
    options.write(true).create(true).mode(0o600).open(path)
}
