//! What differs between operating systems. No other module of the client knows them.
//!
//! | module | for | has |
//! |---|---|---|
//! | `unix`, `windows` | these families | access rights, syncing, flags of sockets |
//! | `linux`, `portable` | Linux, all others | tuning of TCP, long socket paths, wake-ups |
//! | `socket_diagnostics` | Linux | the state of a socket's send queue |
//!
//! The tests of `portable` also run on Linux.

#[cfg(target_os = "linux")]
mod linux;
#[cfg(any(test, not(target_os = "linux")))]
mod portable;
#[cfg(target_os = "linux")]
mod socket_diagnostics;
#[cfg(unix)]
mod unix;
mod wakeup;
#[cfg(windows)]
mod windows;

use std::fs::File;
use std::io;
use std::path::Path;
use std::time::Duration;

pub use rustix::fd::{AsFd, AsRawFd, BorrowedFd, RawFd};

#[cfg(target_os = "linux")]
pub(crate) use self::linux::*;
#[cfg(not(target_os = "linux"))]
pub(crate) use self::portable::*;
#[cfg(target_os = "linux")]
pub(crate) use self::socket_diagnostics::send_queue;
#[cfg(unix)]
pub use self::unix::*;
pub use self::wakeup::Wakeup;
#[cfg(windows)]
pub use self::windows::*;

/// What a TCP socket has been given, and its peer has not acknowledged.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SendQueue {
    pub(crate) bytes: u32,
    /// The retransmissions or probes since the last acknowledgement.
    pub(crate) unanswered: u8,
    /// The pause before the first of them, and how often TCP has doubled it at most.
    pub(crate) first_pause: Duration,
    pub(crate) doublings: u8,
    /// The rest of the current pause.
    pub(crate) next_attempt: Duration,
}

/// Like `File::create`, but only its owner can read a new file.
pub fn create_private_file(path: &Path) -> io::Result<File> {
    let mut options = private_file();
    options.write(true).create(true).truncate(true).open(path)
}

/// Creates a directory and its missing parents, which only their owner can read.
pub fn create_private_directory(path: &Path) -> io::Result<()> {
    private_directory().recursive(true).create(path)
}

/// The system's text for an error, without its number.
pub fn describe(error: &io::Error) -> String {
    let mut text = error.to_string();
    text.truncate(text.rfind(" (os error ").unwrap_or(text.len()));
    text
}
