//! Signals, streams and disks on Linux and macOS.

use std::fs::File;
use std::io;
use std::os::fd::AsFd as _;
use std::path::Path;
use std::time::Duration;

use nix::libc::SIGXFSZ;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::statvfs::statvfs;
use tokio::signal::unix::{Signal, SignalKind, signal};

/// The variable that names the user's directory.
pub(crate) const HOME: &str = "HOME";
/// The program that runs a command line, and its option for that.
pub(crate) const SHELL: (&str, &str) = ("sh", "-c");
pub(crate) const DEFAULT_PAGER: &str = "less -FRSX";

/// Opens `/dev/null`, `/dev/stdout` or `/dev/stderr` for writing.
pub(crate) fn open_stream(path: &Path) -> io::Result<File> {
    File::options().append(true).open(path)
}

/// Returns true if a read of stdin would not wait, now or within this time.
pub(crate) fn has_waiting_stdin(timeout: Duration) -> bool {
    let stdin = io::stdin();
    let mut fds = [PollFd::new(stdin.as_fd(), PollFlags::POLLIN)];
    let timeout = PollTimeout::try_from(timeout).unwrap_or(PollTimeout::MAX);
    poll(&mut fds, timeout).is_ok_and(|ready| ready > 0)
}

/// The free space of the disk that has this directory, if it is known.
pub(crate) fn free_bytes(directory: &Path) -> Option<u64> {
    // Some file systems report no size at all.
    let disk = statvfs(directory).ok().filter(|disk| disk.blocks() > 0)?;
    // The types of the two numbers differ between systems.
    let bytes = u128::from(disk.blocks_available()) * u128::from(disk.fragment_size());
    bytes.try_into().ok()
}

/// Returns true if the files of this directory take memory.
#[cfg(target_os = "linux")]
pub(crate) fn is_in_memory(directory: &Path) -> bool {
    use nix::sys::statfs::{TMPFS_MAGIC, statfs};

    statfs(directory).is_ok_and(|found| found.filesystem_type() == TMPFS_MAGIC)
}

/// Returns false, because the temporary files of macOS are on a disk.
#[cfg(not(target_os = "linux"))]
pub(crate) const fn is_in_memory(_directory: &Path) -> bool {
    false
}

pub(super) fn interrupts() -> io::Result<Signal> {
    signal(SignalKind::interrupt())
}

pub(super) fn terminations() -> io::Result<Signal> {
    // Without a handler, this signal kills the process.
    drop(signal(SignalKind::from_raw(SIGXFSZ))?);
    signal(SignalKind::terminate())
}
