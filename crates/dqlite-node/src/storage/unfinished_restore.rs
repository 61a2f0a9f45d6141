//! The file `restoring`, which marks a directory that `dqlite restore --into` has not completed.
//!
//! A restore writes the mark first, and `info.yaml` last. In between, no node starts in the
//! directory, and the next restore may remove what it finds. With `info.yaml`, the mark means
//! nothing.

use std::io;
use std::path::Path;

use dqlite_log::{SystemDirectory, names};

use super::data_dir::DataDir;
use super::revocation_file;

const MARK: &str = "restoring";

/// Returns true if a restore has begun in this directory, and has not made it that of a node.
pub(crate) fn exists(directory: &Path) -> bool {
    directory.join(MARK).exists() && !directory.join("info.yaml").exists()
}

/// Marks a directory that has no files of a node.
pub(crate) fn begin(directory: &DataDir) -> io::Result<()> {
    directory.write(MARK, b"")
}

/// Removes the files of an unfinished restore, or else only the mark. Can be repeated after a
/// crash.
pub(crate) fn clear(directory: &DataDir) -> io::Result<()> {
    let all = SystemDirectory::names(directory.path())?;
    if !all.contains(MARK) {
        return Ok(());
    }

    if !all.contains("info.yaml") {
        let others = ["cluster.yaml", "forming", revocation_file::FILE];
        let is_restored = |name: &&String| names::is_of_raft(name) || others.contains(&&***name);
        for name in all.iter().filter(is_restored) {
            directory.remove(name)?;
        }
    }
    directory.remove(MARK)
}
