//! Ensures that only one node process uses a directory.
//!
//! On Linux, [`File::try_lock`] is `flock(2)`, as is the lock of upstream. It lasts until the last
//! copy of its descriptor is closed, so a forked child cannot release the lock of its parent.

use std::fs::{File, OpenOptions, TryLockError};
use std::io::{self, Read as _, Seek as _, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;
use std::time::{Duration, Instant};

use crate::error::HostError;
use crate::time::unix_ms;

/// How long to wait for a process that is stopping: the default of `stop_timeout`.
const DRAINING_WAIT: Duration = Duration::from_secs(15);
/// How long to wait for any other process, which may be about to notice that its application has
/// ended.
const LIVE_WAIT: Duration = Duration::from_millis(500);
const RETRY: Duration = Duration::from_millis(20);

/// The lock of a node process on its directory. It is released when dropped, and by the kernel when
/// the process ends.
#[derive(Debug)]
pub(crate) struct NodeLock {
    file: File,
    holder: LockHolder,
    _of_libdqlite: File,
}

/// The content of the lock file, for error messages.
#[derive(Clone, Debug, serde::Serialize, serde::Deserialize)]
pub(super) struct LockHolder {
    pid: u32,
    /// Unix time in milliseconds.
    started: u64,
    address: String,
    #[serde(default)]
    draining: bool,
}

impl NodeLock {
    /// Locks `node.lock` in `directory`.
    pub(crate) fn acquire(directory: &Path, address: &str) -> Result<Self, HostError> {
        let path = directory.join("node.lock");
        let fail = |reason: io::Error| HostError::data_dir(&path, &reason);
        let begun = Instant::now();
        loop {
            let mut file = open(&path).map_err(fail)?;
            match file.try_lock() {
                Ok(()) => {
                    let holder = LockHolder {
                        pid: std::process::id(),
                        started: unix_ms(),
                        address: address.to_owned(),
                        draining: false,
                    };
                    let lock = Self {
                        file,
                        holder,
                        _of_libdqlite: Self::exclude_others(directory)?,
                    };
                    lock.say(&lock.holder).map_err(fail)?;
                    return Ok(lock);
                }
                Err(TryLockError::WouldBlock) => {
                    let holder = LockHolder::read(&mut file);
                    let draining = holder.as_ref().is_some_and(|holder| holder.draining);
                    let wait = if draining { DRAINING_WAIT } else { LIVE_WAIT };
                    if begun.elapsed() > wait {
                        let by =
                            holder.map_or_else(|| "another node".to_owned(), LockHolder::describe);
                        return Err(HostError::Locked {
                            path: directory.to_owned(),
                            by,
                        });
                    }
                    std::thread::sleep(RETRY);
                }
                Err(TryLockError::Error(reason)) => return Err(fail(reason)),
            }
        }
    }

    /// Takes the lock that upstream nodes use, such as those of go-dqlite applications.
    fn exclude_others(directory: &Path) -> Result<File, HostError> {
        let path = directory.join("dqlite-lock");
        let file = open(&path).map_err(|reason| HostError::data_dir(&path, &reason))?;
        match file.try_lock() {
            Ok(()) => Ok(file),
            Err(TryLockError::WouldBlock) => Err(HostError::Locked {
                path: directory.to_owned(),
                by: "the node of another program".to_owned(),
            }),
            Err(TryLockError::Error(reason)) => Err(HostError::data_dir(&path, &reason)),
        }
    }

    /// Tells waiting processes that the lock will be released soon.
    pub(crate) fn draining(&self) {
        // A failure only affects the error message of the waiting process.
        let _ = self.say(&LockHolder {
            draining: true,
            ..self.holder.clone()
        });
    }

    fn say(&self, holder: &LockHolder) -> io::Result<()> {
        let mut file = &self.file;
        let text = serde_json::to_vec(holder)?;
        file.set_len(0)?;
        file.rewind()?;
        file.write_all(&text)
    }
}

fn open(path: &Path) -> io::Result<File> {
    let mut options = OpenOptions::new();
    options
        .read(true)
        .write(true)
        .create(true)
        .truncate(false)
        .mode(0o600)
        .open(path)
}

impl LockHolder {
    pub(super) fn read(file: &mut File) -> Option<Self> {
        let mut text = Vec::new();
        file.take(4096).read_to_end(&mut text).ok()?;
        serde_json::from_slice(&text).ok()
    }

    pub(super) fn describe(self) -> String {
        let seconds = unix_ms().saturating_sub(self.started) / 1000;
        format!(
            "pid {} (node {}, started {seconds} s ago)",
            self.pid, self.address
        )
    }
}
