//! Puts a new directory in the place of the former one, which is kept.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use rustix::fs::{CWD, RenameFlags, renameat_with};
use rustix::io::Errno;
use serde_json::json;

use crate::storage::inspection::take_owner;

/// A node does not start while this file exists.
const MARK: &str = "left";
const LOCKS: [&str; 2] = ["node.lock", "dqlite-lock"];

/// A path in the same parent directory.
pub(super) fn beside(directory: &Path, suffix: &str) -> PathBuf {
    let mut name = directory.as_os_str().to_owned();
    name.push(suffix);
    name.into()
}

/// Exchanges `new` and `directory` in one step. The former directory is then called `aside`.
pub(super) fn directories(new: &Path, directory: &Path, aside: &Path) -> io::Result<()> {
    // From here on the name never belongs to an incomplete copy.
    fs::rename(new, aside)?;
    match renameat_with(CWD, aside, CWD, directory, RenameFlags::EXCHANGE) {
        Ok(()) => {}
        // Some file systems cannot do it in one step.
        Err(Errno::INVAL | Errno::NOSYS | Errno::OPNOTSUPP) => {
            let former = beside(directory, ".former");
            fs::rename(directory, &former)?;
            if let Err(reason) = fs::rename(aside, directory) {
                fs::rename(&former, directory)?;
                return Err(reason);
            }
            fs::rename(&former, aside)?;
        }
        Err(errno) => {
            fs::remove_dir_all(aside)?;
            return Err(errno.into());
        }
    }
    sync(directory.parent().unwrap_or(directory))
}

/// Moves the files of `directory` to `aside`, and those of `new` to `directory`. Both are inside
/// `directory`. If this is interrupted, the node does not start, and the mark says where the files
/// are.
pub(super) fn files(new: &Path, directory: &Path, aside: &Path) -> io::Result<()> {
    let mark = directory.join(MARK);
    let owner = fs::metadata(directory)?;
    fs::create_dir(aside)?;
    fs::set_permissions(aside, owner.permissions())?;
    take_owner(aside, &owner)?;
    if mark.exists() {
        fs::copy(&mark, aside.join(MARK))?;
    }
    let cause = format!(
        "`dqlite recover` was interrupted; the former files are in {}, the new ones in {}",
        aside.display(),
        new.display()
    );
    fs::write(&mark, json!({ "cause": cause }).to_string())?;
    File::open(&mark)?.sync_all()?;
    sync(directory)?;
    move_files(directory, aside)?;
    move_files(new, directory)?;
    fs::remove_file(&mark)?;
    sync(directory)?;
    fs::remove_dir_all(new)
}

fn move_files(from: &Path, to: &Path) -> io::Result<()> {
    for entry in fs::read_dir(from)?.collect::<io::Result<Vec<_>>>()? {
        let name = entry.file_name();
        let stays = name == MARK || LOCKS.iter().any(|lock| name == OsStr::new(lock));
        if !stays && entry.file_type()?.is_file() {
            fs::rename(entry.path(), to.join(name))?;
        }
    }
    sync(from)?;
    sync(to)
}

fn sync(directory: &Path) -> io::Result<()> {
    File::open(directory)?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A directory with old files, and a new one at `new`.
    fn make(place: &Path, new: &Path) -> PathBuf {
        let directory = place.join("n");
        for (path, text) in [(directory.as_path(), "old"), (new, "new")] {
            fs::create_dir_all(path).unwrap();
            for name in ["metadata1", "node.lock", text] {
                fs::write(path.join(name), text).unwrap();
            }
        }
        directory
    }

    fn read(directory: &Path) -> String {
        let exists = |name: &str| directory.join(name).exists();
        assert_ne!(exists("old"), exists("new"));
        assert!(!exists(MARK));
        fs::read_to_string(directory.join("metadata1")).unwrap()
    }

    #[test]
    fn directories_are_exchanged() {
        let place = tempfile::tempdir().unwrap();
        let (new, aside) = (place.path().join("n.new"), place.path().join("n.aside"));
        let directory = make(place.path(), &new);
        directories(&new, &directory, &aside).unwrap();
        assert_eq!(
            (read(&directory), read(&aside)),
            ("new".into(), "old".into())
        );
        assert!(!new.exists());
    }

    #[test]
    fn files_are_exchanged() {
        let place = tempfile::tempdir().unwrap();
        let (new, aside) = (
            place.path().join("n/new-files"),
            place.path().join("n/aside"),
        );
        let directory = make(place.path(), &new);
        files(&new, &directory, &aside).unwrap();
        assert_eq!(
            (read(&directory), read(&aside)),
            ("new".into(), "old".into())
        );
        let lock = fs::read_to_string(directory.join("node.lock")).unwrap();
        assert_eq!(lock, "old", "the lock is held");
        assert!(!new.exists());
    }
}
