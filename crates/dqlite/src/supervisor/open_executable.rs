//! An executable that can still be started after its file was deleted, as with an old release.

use std::fs::{self, File};
use std::io::{BufRead as _, BufReader};
use std::os::fd::{AsFd as _, AsRawFd as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::{self, Command, Stdio};
use std::time::Duration;

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

use super::settings::Version;

#[derive(Debug)]
pub(crate) struct OpenExecutable {
    path: PathBuf,
    /// `None` if this user may only execute the file, or if it is missing.
    file: Option<File>,
}

impl OpenExecutable {
    pub(crate) fn open(path: &Path) -> Self {
        Self {
            path: path.to_owned(),
            file: File::open(path).ok(),
        }
    }

    /// Returns a path that starts the present file of that name, or else the deleted one.
    pub(crate) fn path(&self) -> PathBuf {
        if self.path.exists() && !is_descriptor(&self.path) {
            return self.path.clone();
        }
        self.descriptor_path()
    }

    /// Returns a path that starts the opened file, even if an upgrade has replaced that file.
    pub(crate) fn original_path(&self) -> PathBuf {
        let identity = |found: fs::Metadata| (found.dev(), found.ino());
        let opened = self.file.as_ref().and_then(|file| file.metadata().ok());
        if opened.map(identity) == fs::metadata(&self.path).ok().map(identity) {
            return self.path();
        }
        self.descriptor_path()
    }

    /// Returns [`path`](Self::path) in a form that another process of this user can open.
    pub(crate) fn path_for_others(&self) -> PathBuf {
        let path = self.path();
        match path.strip_prefix("/proc/self") {
            Ok(rest) => Path::new(&format!("/proc/{}", process::id())).join(rest),
            Err(_) => path,
        }
    }

    fn descriptor_path(&self) -> PathBuf {
        match &self.file {
            Some(file) => format!("/proc/self/fd/{}", file.as_raw_fd()).into(),
            None => self.path.clone(),
        }
    }
}

/// Returns true for a path that may lead to another file once a process has ended.
pub(crate) fn is_descriptor(path: &Path) -> bool {
    path.starts_with("/proc")
}

/// Runs an executable to learn its version, which need not be that of this library.
pub(super) fn ask_version(mut command: Command, timeout: Duration) -> Option<Version> {
    command.arg("--version").stdout(Stdio::piped());
    command.stdin(Stdio::null()).stderr(Stdio::null());
    let mut child = command.spawn().ok()?;
    let output = child.stdout.take()?;

    let timeout = PollTimeout::try_from(timeout).unwrap_or(PollTimeout::MAX);
    let mut fds = [PollFd::new(output.as_fd(), PollFlags::POLLIN)];
    let mut ready = poll(&mut fds, timeout);
    while ready == Err(Errno::EINTR) {
        ready = poll(&mut fds, timeout);
    }

    let mut line = String::new();
    if ready != Ok(1) || BufReader::new(output).read_line(&mut line).is_err() {
        let _ended = child.kill();
    }
    // The application may have read the exit status itself.
    let _reaped = child.wait();

    Version::parse(line.split_whitespace().nth(1)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replaced_and_deleted_files_stay_available() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("dqlite");
        fs::write(&path, "old").unwrap();
        let executable = OpenExecutable::open(&path);
        assert_eq!(executable.original_path(), path);

        fs::remove_file(&path).unwrap();
        assert_eq!(fs::read(executable.path()).unwrap(), b"old");
        assert_eq!(fs::read(executable.path_for_others()).unwrap(), b"old");

        fs::write(&path, "new").unwrap();
        assert_eq!(fs::read(executable.path()).unwrap(), b"new");
        assert_eq!(fs::read(executable.original_path()).unwrap(), b"old");
    }
}
