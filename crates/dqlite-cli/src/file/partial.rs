//! Unfinished files, which are removed when the command fails or is interrupted.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::{self, Path, PathBuf};
use std::{env, process};

use dqlite_client::internal::platform;
use parking_lot::{Mutex, MutexGuard};

use crate::system::{self, Stop};

const PREFIX: &str = ".dqlite-";
/// A file in each directory that is locked as long as the directory is in use.
const LOCK: &str = "lock";

static UNFINISHED: Mutex<Vec<PathBuf>> = Mutex::new(Vec::new());

/// What the message of an interrupted command ends with.
static HINT: Mutex<&str> = Mutex::new("");

/// The directories that were cleaned while a [`CleanOnce`] exists.
static CLEANED: Mutex<Option<BTreeSet<PathBuf>>> = Mutex::new(None);

fn unfinished() -> MutexGuard<'static, Vec<PathBuf>> {
    UNFINISHED.lock()
}

/// A private directory for unfinished files. It is removed with everything in it.
#[derive(Debug)]
pub(crate) struct PartialDirectory {
    path: PathBuf,
    lock: Option<File>,
}

impl PartialDirectory {
    /// Creates a directory beside `file`, so that a finished file can be moved to its place.
    pub(crate) fn beside(file: &Path) -> io::Result<Self> {
        Self::within(parent(file))
    }

    /// Creates a directory in `TMPDIR`. Without that variable, it takes the system's directory for
    /// temporary files, or else the current one: a container can write only to its volume.
    pub(crate) fn temporary() -> io::Result<Self> {
        if let Some(named) = env::var_os("TMPDIR").filter(|value| !value.is_empty()) {
            return Self::within(Path::new(&named));
        }

        let first_error = match Self::within(&env::temp_dir()) {
            Ok(directory) => return Ok(directory),
            Err(error) => error,
        };
        let created = env::current_dir().and_then(|current| Self::within(&current));
        created.map_err(|error| {
            let text = format!(
                "no place for temporary files; set TMPDIR to a writable directory \
                 ({first_error}; {error})"
            );
            io::Error::new(error.kind(), text)
        })
    }

    /// Creates a directory in `parent`.
    pub(crate) fn within(parent: &Path) -> io::Result<Self> {
        let named = |error: io::Error| {
            io::Error::new(error.kind(), format!("{}: {error}", parent.display()))
        };
        remove_abandoned(parent);
        // SQLite would read a relative path that begins with `file:` as a URI.
        let path = path::absolute(parent.join(format!("{PREFIX}{:016x}", fastrand::u64(..))))?;
        platform::private_directory().create(&path).map_err(named)?;
        unfinished().push(path.clone());
        // The file gets its name when it is locked.
        let unlocked = path.join("new");
        let lock = platform::create_private_file(&unlocked)?;
        lock.lock()?;
        fs::rename(unlocked, path.join(LOCK))?;
        Ok(Self {
            path,
            lock: Some(lock),
        })
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// The directory in which this one lies.
    pub(crate) fn parent(&self) -> &Path {
        parent(&self.path)
    }
}

impl Drop for PartialDirectory {
    fn drop(&mut self) {
        unfinished().retain(|path| *path != self.path);
        // Windows may keep the name of an open file.
        drop(self.lock.take());
        // What cannot be removed stays behind under a name that says what it is.
        let _ = fs::remove_dir_all(&self.path);
    }
}

/// While it exists, each directory is searched only once for what killed processes have left.
/// Otherwise a command for all databases would list its growing directory for each of them.
pub(crate) struct CleanOnce(());

impl CleanOnce {
    pub(crate) fn begin() -> Self {
        *CLEANED.lock() = Some(BTreeSet::new());
        Self(())
    }
}

impl Drop for CleanOnce {
    fn drop(&mut self) {
        *CLEANED.lock() = None;
    }
}

/// Gives a finished file its name. Both are on the disk when this returns.
pub(crate) fn publish(finished: &Path, path: &Path) -> io::Result<()> {
    publish_content(finished, path)?;
    sync_name(path)
}

/// The same, but the name is on the disk only after the next [`publish`] in its directory.
pub(crate) fn publish_content(finished: &Path, path: &Path) -> io::Result<()> {
    platform::sync_file(finished)?;
    fs::rename(finished, path)
}

/// Creates a directory and its missing parents. Their names are on the disk when this returns.
pub(crate) fn create_directory(path: &Path) -> io::Result<()> {
    let is_missing = |path: &&Path| *path != Path::new("") && !path.exists();
    let missing: Vec<&Path> = path.ancestors().take_while(is_missing).collect();
    fs::create_dir_all(path)?;
    missing.into_iter().try_for_each(sync_name)
}

fn sync_name(path: &Path) -> io::Result<()> {
    match platform::sync_directory(parent(path)) {
        // Some network file systems cannot sync a directory, and some directories are write-only.
        Err(error)
            if matches!(
                error.kind(),
                ErrorKind::InvalidInput | ErrorKind::PermissionDenied
            ) =>
        {
            Ok(())
        }
        synced => synced,
    }
}

fn parent(path: &Path) -> &Path {
    let named = path.parent().filter(|parent| *parent != Path::new(""));
    named.unwrap_or(Path::new("."))
}

/// Removes the directories of killed processes.
fn remove_abandoned(directory: &Path) {
    if let Some(cleaned) = CLEANED.lock().as_mut()
        && !cleaned.insert(directory.to_owned())
    {
        return;
    }

    let Ok(entries) = fs::read_dir(directory) else {
        return;
    };
    for entry in entries.flatten() {
        let name = entry.file_name();
        if !name.as_encoded_bytes().starts_with(PREFIX.as_bytes()) {
            continue;
        }
        let lock = File::open(entry.path().join(LOCK));
        if lock.is_ok_and(|lock| lock.try_lock().is_ok()) {
            // The directory may belong to another user.
            let _ = fs::remove_dir_all(entry.path());
        }
    }
}

/// The names in a directory that are UTF-8.
pub(crate) fn names_in(directory: &Path) -> io::Result<Vec<String>> {
    let entries = fs::read_dir(directory)?.collect::<io::Result<Vec<_>>>()?;
    let names = entries.iter().map(fs::DirEntry::file_name);
    Ok(names.filter_map(|name| name.into_string().ok()).collect())
}

/// Sets what the user is told after a signal from now on.
pub(crate) fn say_at_signals(hint: &'static str) {
    *HINT.lock() = hint;
}

/// Ends the process at SIGINT and SIGTERM with the usual status, without unfinished files. A file
/// that exceeds a size limit becomes an error, too.
pub(crate) fn remove_at_signals() -> io::Result<()> {
    system::on_stop(|stop| {
        for path in unfinished().iter() {
            let _ = fs::remove_dir_all(path);
        }
        let hint = HINT.lock();
        eprintln!("\ndqlite: interrupted{hint}");
        process::exit(match stop {
            Stop::Interrupt => 130,
            Stop::Terminate => 143,
        });
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn directories_of_killed_processes_are_removed() {
        let directory = tempfile::tempdir().unwrap();
        let used = PartialDirectory::within(directory.path()).unwrap();
        let abandoned = directory.path().join(".dqlite-killed");
        fs::create_dir(&abandoned).unwrap();
        fs::write(abandoned.join(LOCK), "").unwrap();
        let next = PartialDirectory::within(directory.path()).unwrap();
        assert!(!abandoned.exists() && used.path().exists() && next.path().exists());
        drop((used, next));
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 0);
    }
}
