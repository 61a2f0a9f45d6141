//! Keeps the data of a member whose cluster has gone on without some of its committed entries.
//!
//! ```text
//! DIR/diverged.part/   the running node creates it and ends; the next start collects the files
//! DIR/diverged-MS/     has them afterwards, and the cluster is degraded while it exists
//! ```
//!
//! The files move only at a start, because the sessions of a running node still use them.

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use super::damaged_data::{collect, sync};
use crate::time::unix_ms;

const UNFINISHED: &str = "diverged.part";
const PREFIX: &str = "diverged-";
const IDENTITY: &str = "info.yaml";

/// Tells the next start to set the data aside.
pub(crate) fn mark(directory: &Path) -> io::Result<()> {
    let mut builder = DirBuilder::new();
    builder.recursive(true).mode(0o700);
    builder.create(directory.join(UNFINISHED))?;
    sync(directory)
}

pub(crate) fn is_marked(directory: &Path) -> bool {
    directory.join(UNFINISHED).exists()
}

/// Moves raft's files and the identity away. The list of members stays: it leads to the cluster.
pub(crate) fn collect_files(directory: &Path) -> io::Result<()> {
    // After an interrupted start, the directory may have its new identity already.
    let unfinished = directory.join(UNFINISHED);
    let has_identity = unfinished.join(IDENTITY).exists();
    let identity: &[&str] = if has_identity { &[] } else { &[IDENTITY] };
    collect(directory, &unfinished, identity)
}

/// Call this when the directory has a new identity. Without one, it might bootstrap a cluster.
pub(crate) fn finish(directory: &Path) -> io::Result<PathBuf> {
    let kept = directory.join(format!("{PREFIX}{}", unix_ms()));
    fs::rename(directory.join(UNFINISHED), &kept)?;
    sync(directory)?;
    Ok(kept)
}

/// Returns true for the name of a folder with such data.
pub(crate) fn is_kept(name: &str) -> bool {
    name.starts_with(PREFIX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_move_keeps_the_former_identity() {
        let temporary = tempfile::tempdir().unwrap();
        let directory = temporary.path();
        fs::write(directory.join("open-1"), "entries").unwrap();
        mark(directory).unwrap();

        for identity in ["former", "new"] {
            assert!(is_marked(directory));
            fs::write(directory.join(IDENTITY), identity).unwrap();
            collect_files(directory).unwrap();
        }

        let kept = finish(directory).unwrap();
        assert!(!is_marked(directory) && kept.join("open-1").exists());
        assert_eq!(fs::read_to_string(kept.join(IDENTITY)).unwrap(), "former");
    }
}
