//! Signals, streams and disks on Windows.

use std::fs::File;
use std::io;
use std::os::windows::io::AsHandle as _;
use std::path::Path;
use std::time::Duration;

pub(super) use tokio::signal::windows::{ctrl_break as terminations, ctrl_c as interrupts};

/// The variable that names the user's directory.
pub(crate) const HOME: &str = "USERPROFILE";
/// The program that runs a command line, and its option for that.
pub(crate) const SHELL: (&str, &str) = ("cmd", "/C");
/// No pager: `more` garbles UTF-8.
pub(crate) const DEFAULT_PAGER: &str = "";

/// Opens what `/dev/null`, `/dev/stdout` or `/dev/stderr` stands for, so that scripts are portable.
pub(crate) fn open_stream(path: &Path) -> io::Result<File> {
    match path.to_str() {
        Some("/dev/stdout") => Ok(io::stdout().as_handle().try_clone_to_owned()?.into()),
        Some("/dev/stderr") => Ok(io::stderr().as_handle().try_clone_to_owned()?.into()),
        _ => File::options().write(true).open("NUL"),
    }
}

/// Returns `None`, because the standard library does not tell the free space.
pub(crate) const fn free_bytes(_directory: &Path) -> Option<u64> {
    None
}

/// Returns false, because temporary files are on a disk.
pub(crate) const fn is_in_memory(_directory: &Path) -> bool {
    false
}

/// Returns false, because a read of stdin may always wait.
pub(crate) const fn has_waiting_stdin(_timeout: Duration) -> bool {
    false
}
