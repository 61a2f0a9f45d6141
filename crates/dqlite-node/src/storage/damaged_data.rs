//! Moves damaged data out of the data directory, so that the node can join again.
//!
//! ```text
//! DIR/damaged.part/   collects the files; while it exists, the rest must not be started
//! DIR.damaged-MS/     has them afterwards
//! DIR/damaged-MS/     the same, if DIR is a mount point or its parent is read-only
//! ```
//!
//! A node that started with a part of its log would vote without entries that it has acknowledged.
//! So a move that was interrupted counts as damage at the next start, which then finishes it.

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use dqlite_log::names::{ASIDE_PREFIX, is_of_raft};
use dqlite_log::{Damage, SystemDirectory};

use crate::time::unix_ms;

/// A stored directory may have this mark for an inner node that could not be read, also after a
/// passing error. A start removes the mark. The node finds real damage again, and repairs it while
/// it runs.
pub(crate) const LOST_TABLE: &str = "pages.damaged";
const UNFINISHED: &str = "damaged.part";
const PREFIX: &str = "damaged-";
/// These go last. Without them, the node would take itself for a new one.
const IDENTITY: [&str; 4] = ["join", "forming", "cluster.yaml", "info.yaml"];

/// Moves raft's files and the identity away, and returns their directory. Other files stay, such
/// as certificates.
pub(crate) fn move_aside(directory: &Path) -> io::Result<PathBuf> {
    let unfinished = directory.join(UNFINISHED);
    collect(directory, &unfinished, &IDENTITY)?;
    let name = format!("{PREFIX}{}", unix_ms());
    let mut beside = directory.components().as_path().as_os_str().to_owned();
    beside.push(format!(".{name}"));
    let rename = |to: PathBuf| fs::rename(&unfinished, &to).map(|()| to);
    let aside = rename(beside.into()).or_else(|_| rename(directory.join(name)))?;
    sync(directory)?;
    Ok(aside)
}

/// Moves raft's files into `folder`, and then those of `last` that exist. It can be repeated.
pub(super) fn collect(directory: &Path, folder: &Path, last: &[&str]) -> io::Result<()> {
    let mut builder = DirBuilder::new();
    builder.recursive(true).mode(0o700).create(folder)?;
    sync(directory)?;
    let names = SystemDirectory::names(directory)?;
    let data = names.iter().map(String::as_str);
    let data = data
        .filter(|name| is_of_raft(name) || name.starts_with(ASIDE_PREFIX) || *name == LOST_TABLE);
    for name in data.chain(last.iter().copied().filter(|name| names.contains(*name))) {
        fs::rename(directory.join(name), folder.join(name))?;
    }
    sync(folder)?;
    sync(directory)
}

/// Finds a move that was interrupted.
pub(crate) fn marked(directory: &Path) -> Option<Damage> {
    let what = "has a part of the files, whose move was interrupted";
    let is_interrupted = directory.join(UNFINISHED).exists();
    is_interrupted.then(|| Damage::new(UNFINISHED, what))
}

/// The directories with damaged data that take space within this one.
pub(super) fn kept_inside(directory: &Path) -> io::Result<Vec<String>> {
    let names = SystemDirectory::names(directory)?.into_iter();
    Ok(names.filter(|name| name.starts_with(PREFIX)).collect())
}

pub(super) fn sync(directory: &Path) -> io::Result<()> {
    File::open(directory)?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn interrupted_move_is_finished_and_other_files_stay() {
        let parent = tempfile::tempdir().unwrap();
        let directory = parent.path().join("n/");
        fs::create_dir_all(directory.join(UNFINISHED)).unwrap();
        fs::create_dir(directory.join("lost+found")).unwrap();
        for name in ["damaged.part/open-1", "metadata1", "info.yaml", "node.key"] {
            fs::write(directory.join(name), "x").unwrap();
        }
        assert!(marked(&directory).is_some());
        let aside = move_aside(&directory).unwrap();
        assert_eq!(marked(&directory), None);
        assert_eq!(aside.parent(), Some(parent.path()));
        let list = |path| Vec::from_iter(SystemDirectory::names(path).unwrap());
        assert_eq!(list(&aside), ["info.yaml", "metadata1", "open-1"]);
        assert_eq!(list(&directory), ["lost+found", "node.key"]);
    }
}
