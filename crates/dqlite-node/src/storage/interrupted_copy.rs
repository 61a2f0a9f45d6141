//! Cleans a stored directory that has an interrupted copy of another member's files.
//!
//! ```text
//! copy.part/  an incomplete copy
//! copy/       a complete one, whose files replace those of raft
//! outdated    raft's files are too old, and belong to a former id if the node has a new one
//! ```

use std::fs::{self, File};
use std::io;
use std::path::Path;

use dqlite_log::SystemDirectory;
use dqlite_log::names::is_of_raft;

/// Can be repeated after a crash.
pub(crate) fn finish(directory: &Path) -> io::Result<()> {
    let sync = || File::open(directory)?.sync_all();
    let [partial, copy, outdated] =
        ["copy.part", "copy", "outdated"].map(|name| directory.join(name));
    if partial.exists() {
        fs::remove_dir_all(partial)?;
    }
    if outdated.exists() {
        if copy.exists() || directory.join("join").exists() {
            let names = SystemDirectory::names(directory)?;
            let mut files = names.iter().filter(|name| is_of_raft(name));
            files.try_for_each(|name| fs::remove_file(directory.join(name)))?;
            sync()?;
        }
        fs::remove_file(outdated)?;
        sync()?;
    }
    if copy.exists() {
        for name in SystemDirectory::names(&copy)? {
            fs::rename(copy.join(&name), directory.join(name))?;
        }
        sync()?;
        fs::remove_dir(copy)?;
        sync()?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn finished(files: &[&str]) -> Vec<String> {
        let directory = tempfile::tempdir().unwrap();
        for path in files.iter().map(|name| directory.path().join(name)) {
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, "x").unwrap();
        }
        finish(directory.path()).unwrap();
        SystemDirectory::names(directory.path())
            .unwrap()
            .into_iter()
            .collect()
    }

    #[test]
    fn old_files_stay_with_their_id_and_go_with_a_new_one() {
        assert_eq!(finished(&["outdated", "open-1", "copy.part/a"]), ["open-1"]);
        assert_eq!(finished(&["outdated", "open-1", "join"]), ["join"]);
    }

    #[test]
    fn a_complete_copy_replaces_the_old_files() {
        let files = ["outdated", "open-1", "info.yaml", "copy/snapshot-1-2-3"];
        assert_eq!(finished(&files), ["info.yaml", "snapshot-1-2-3"]);
    }
}
