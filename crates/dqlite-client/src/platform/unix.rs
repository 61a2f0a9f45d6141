//! Files and sockets on Linux and macOS. `windows` has the same items.

use std::ffi::c_int;
use std::fs::{DirBuilder, File, Metadata, OpenOptions};
use std::io;
pub use std::os::unix::fs::FileExt;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _};
use std::path::Path;

use rustix::fs::{Access, access};
use rustix::io::Errno;
#[cfg(feature = "tokio")]
pub(crate) use tokio::net::UnixStream;

/// Makes a send to a closed connection an error instead of SIGPIPE.
pub(crate) const SEND_FLAGS: c_int = libc::MSG_NOSIGNAL;
/// The error with which a non-blocking socket begins to connect.
pub(crate) const CONNECTING: Errno = Errno::INPROGRESS;

/// Options that create a file which only its owner can read.
pub fn private_file() -> OpenOptions {
    let mut options = OpenOptions::new();
    options.mode(0o600);
    options
}

/// Options that create a directory which only its owner can read.
pub fn private_directory() -> DirBuilder {
    let mut builder = DirBuilder::new();
    builder.mode(0o700);
    builder
}

/// Writes the content of a file to the disk.
pub fn sync_file(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}

/// Writes the names in a directory to the disk.
pub fn sync_directory(path: &Path) -> io::Result<()> {
    sync_file(path)
}

/// Returns the reason why this process cannot execute a file, with advice.
pub fn why_not_executable(path: &Path, file: &Metadata) -> Option<String> {
    let error = access(path, Access::EXEC_OK).err()?;
    let advice = match file.mode() & 0o111 {
        0 => "chmod +x repairs that",
        _ => "is its file system mounted noexec?",
    };
    Some(format!("{}; {advice}", super::describe(&error.into())))
}

/// The name of this machine.
pub(crate) fn host_name() -> String {
    rustix::system::uname()
        .nodename()
        .to_string_lossy()
        .into_owned()
}
