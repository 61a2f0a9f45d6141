//! Files and sockets on Windows. `unix` has the same items.

use std::ffi::c_int;
use std::fs::{self, DirBuilder, File, Metadata, OpenOptions};
use std::io::{self, Read as _, Seek as _, SeekFrom, Write as _};
use std::path::Path;

use rustix::io::Errno;
// Winsock reads and writes all stream sockets alike, and tokio has only this type for them.
#[cfg(feature = "tokio")]
pub(crate) use tokio::net::TcpStream as UnixStream;

/// Windows has no SIGPIPE to prevent.
pub(crate) const SEND_FLAGS: c_int = 0;
/// The error with which a non-blocking socket begins to connect.
pub(crate) const CONNECTING: Errno = Errno::WOULDBLOCK;

/// Reads and writes at an offset. Unlike on Unix, this moves the position of the file.
pub trait FileExt {
    /// Fills `bytes` from `offset` on.
    fn read_exact_at(&self, bytes: &mut [u8], offset: u64) -> io::Result<()>;
    /// Writes `bytes` from `offset` on.
    fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<()>;
}

impl FileExt for File {
    fn read_exact_at(mut self: &Self, bytes: &mut [u8], offset: u64) -> io::Result<()> {
        self.seek(SeekFrom::Start(offset))?;
        self.read_exact(bytes)
    }

    fn write_all_at(mut self: &Self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.seek(SeekFrom::Start(offset))?;
        self.write_all(bytes)
    }
}

/// Options that create a file with the access rights of its directory.
pub fn private_file() -> OpenOptions {
    OpenOptions::new()
}

/// Options that create a directory with the access rights of its parent.
pub fn private_directory() -> DirBuilder {
    DirBuilder::new()
}

/// Writes the content of a file to the disk. Windows demands the right to write for that.
pub fn sync_file(path: &Path) -> io::Result<()> {
    File::options().write(true).open(path)?.sync_all()
}

/// Only checks that the directory exists: Windows has no documented way to sync one.
pub fn sync_directory(path: &Path) -> io::Result<()> {
    fs::metadata(path).map(drop)
}

/// Returns `None`: only the attempt to start a file tells that.
pub const fn why_not_executable(_: &Path, _: &Metadata) -> Option<String> {
    None
}

/// The name of this machine.
pub(crate) fn host_name() -> String {
    std::env::var("COMPUTERNAME").unwrap_or_default()
}
