//! The files of snapshots: the newest one, and how much data is in it.

use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;

use super::integrity::snapshot_numbers;

/// The newest complete snapshot among these file names.
pub(crate) fn newest(names: &BTreeSet<String>) -> Option<&str> {
    let complete = names
        .iter()
        .filter(|name| names.contains(&format!("{name}.meta")));
    let newest = complete.filter_map(|name| Some((snapshot_numbers(name)?, name)));
    newest.max().map(|(_, name)| name.as_str())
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
