//! The executable `dqlite` within this program.

use std::fs::File;
use std::io::{self, Write as _};
use std::os::fd::AsRawFd as _;
use std::path::PathBuf;
use std::sync::OnceLock;

use nix::errno::Errno;
use nix::fcntl::{FcntlArg, SealFlag, fcntl};
use nix::sys::memfd::{MFdFlags, memfd_create};

#[cfg(not(doc))]
static BYTES: &[u8] = include!(concat!(env!("OUT_DIR"), "/executable.rs"));
#[cfg(doc)]
static BYTES: &[u8] = &[];

/// Returns a path from which this process can run the executable that the program contains.
///
/// Nodes use it by themselves. With it, a program can offer commands such as `doctor`, `recover`
/// and `licenses`. The file is in memory, so it needs no writable directory, but `/proc`.
///
/// ```no_run
/// let mut dqlite = std::process::Command::new(dqlite::embedded_executable()?);
/// dqlite.args(["doctor", "data/n1"]).status()?;
/// # Ok::<(), std::io::Error>(())
/// ```
pub fn embedded_executable() -> io::Result<PathBuf> {
    static FILE: OnceLock<File> = OnceLock::new();
    let file = match FILE.get() {
        Some(file) => file,
        None => create().map(|file| FILE.get_or_init(|| file))?,
    };
    Ok(format!("/proc/self/fd/{}", file.as_raw_fd()).into())
}

fn create() -> io::Result<File> {
    let flags = MFdFlags::MFD_CLOEXEC | MFdFlags::MFD_ALLOW_SEALING;
    let executable = MFdFlags::from_bits_retain(nix::libc::MFD_EXEC);
    // Linux before 6.3 does not know the flag, and lets each such file run.
    let mut file = File::from(match memfd_create("dqlite", flags | executable) {
        Err(Errno::EINVAL) => memfd_create("dqlite", flags),
        created => created,
    }?);
    file.write_all(BYTES)?;
    let seals = SealFlag::F_SEAL_WRITE | SealFlag::F_SEAL_SHRINK | SealFlag::F_SEAL_GROW;
    fcntl(&file, FcntlArg::F_ADD_SEALS(seals))?;
    Ok(file)
}
