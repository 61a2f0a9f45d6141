//! What differs between operating systems. No other module of this crate knows them.

use std::ffi::c_int;
use std::fs::Metadata;

/// Keeps a write to a closed socket from raising `SIGPIPE`.
#[cfg(unix)]
pub(crate) const SEND_FLAGS: c_int = libc::MSG_NOSIGNAL;
#[cfg(windows)]
pub(crate) const SEND_FLAGS: c_int = 0;

/// A number that changes when a file is replaced by another one.
#[cfg(unix)]
pub(crate) fn file_id(file: &Metadata) -> u64 {
    std::os::unix::fs::MetadataExt::ino(file)
}

#[cfg(windows)]
pub(crate) fn file_id(file: &Metadata) -> u64 {
    std::os::windows::fs::MetadataExt::creation_time(file)
}
