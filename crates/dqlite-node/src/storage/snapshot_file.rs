//! The files of snapshots: how much data is in them, and whether one is being written.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use super::integrity::{names, snapshot_numbers};

/// The engine writes a snapshot under a name with this prefix.
const UNFINISHED: &str = "tmp-";

/// The newest complete snapshot among these file names.
pub(crate) fn newest(names: &BTreeSet<String>) -> Option<&str> {
    let complete = names
        .iter()
        .filter(|name| names.contains(&format!("{name}.meta")));
    let newest = complete.filter_map(|name| Some((snapshot_numbers(name)?, name)));
    newest.max().map(|(_, name)| name.as_str())
}

/// The memory that the engine needs to unpack the newest snapshot of a directory; 0 without one.
pub(crate) fn newest_content_bytes(directory: &Path) -> io::Result<u64> {
    let names = names(directory)?;
    let Some(name) = newest(&names) else {
        return Ok(0);
    };
    read_size(&directory.join(name))
}

/// The same for the snapshot at this path; `None` for other files, and if it cannot be read.
pub(crate) fn unpacked_bytes(path: &Path) -> Option<u64> {
    snapshot_numbers(path.file_name()?.to_str()?)?;
    read_size(path).ok()
}

fn read_size(snapshot: &Path) -> io::Result<u64> {
    let file = File::open(snapshot)?;
    Ok(content_bytes(&file)?.unwrap_or(file.metadata()?.len()))
}

/// The size of the content that the header of an LZ4 frame announces; `None` for other files.
pub(crate) fn content_bytes(file: &File) -> io::Result<Option<u64>> {
    const MAGIC: [u8; 4] = [0x04, 0x22, 0x4d, 0x18];
    const HAS_SIZE: u8 = 0b1000;
    let mut head = [0; 14];
    if file.metadata()?.len() < head.len() as u64 {
        return Ok(None);
    }
    file.read_exact_at(&mut head, 0)?;
    let [_, _, _, _, flags, _, size @ ..] = head;
    let is_known = head.starts_with(&MAGIC) && flags & HAS_SIZE != 0;
    Ok(is_known.then(|| u64::from_le_bytes(size)))
}

/// The snapshot that the engine is writing.
pub(super) fn unfinished(directory: &Path) -> io::Result<Option<PathBuf>> {
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        if entry.file_name().to_string_lossy().starts_with(UNFINISHED) {
            return Ok(Some(entry.path()));
        }
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn newest_complete_snapshot_is_found() {
        let directory = tempfile::tempdir().unwrap();
        let at = directory.path();
        assert_eq!(newest_content_bytes(at).unwrap(), 0);
        for name in [
            "snapshot-1-9-500",
            "snapshot-1-9-500.meta",
            "snapshot-1-10-40",
            "snapshot-1-10-40.meta",
            "snapshot-2-11-9",
            "snapshot-2-x-1",
            "open-3",
        ] {
            fs::write(at.join(name), name).unwrap();
        }
        assert_eq!(newest(&names(at).unwrap()), Some("snapshot-1-10-40"));
        assert_eq!(newest_content_bytes(at).unwrap(), 16);
    }

    #[test]
    fn unfinished_snapshot_is_found() {
        let directory = tempfile::tempdir().unwrap();
        let at = directory.path();
        fs::write(at.join("snapshot-1-2-3"), "whole").unwrap();
        assert_eq!(unfinished(at).unwrap(), None);
        fs::write(at.join("tmp-Ab3dE6"), "begun").unwrap();
        let found = unfinished(at).unwrap().unwrap();
        assert_eq!(found, at.join("tmp-Ab3dE6"));
    }
}
