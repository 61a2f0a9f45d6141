//! Cleans up after a crash that has interrupted the replacement of segments.
//!
//! Libdqlite writes the leader's snapshot, and then removes the log that it replaces. If both are
//! there at a start, it fails, or later takes new entries for the continuation of the old log.
//! A truncation likewise writes a shorter copy of a segment before it removes the original.
//!
//! ```text
//! FIRST-LAST, open-N   u64 format, then batches: u32 checksum of the header, u32 of the data,
//!                      header: u64 n, n × (u64 term, u32 kind, u32 size), data
//! ```

use std::fs::{self, File};
use std::io::{self, BufReader, Read, Seek as _};
use std::path::Path;

use crate::log_files::{self, Segment, numbers};
use crate::replacements::checksum;

const WORD: usize = 8;
/// Raft takes no longer header from the network.
const MAX_HEADER_BYTES: u64 = 4 << 20;

/// Call this before raft loads the directory.
pub(crate) fn clean_up(directory: &Path) -> io::Result<()> {
    undo_truncation(directory)?;
    finish_installation(directory)
}

/// Removes a shorter copy of the last segment. The leader makes this node truncate again.
fn undo_truncation(directory: &Path) -> io::Result<()> {
    let names = log_files::names(directory)?;
    let first_term = |segment: &Segment<'_>| term_of(&directory.join(segment.name), 0);
    if let [.., copy, original] = &log_files::closed_segments(&names)[..]
        && copy.first == original.first
        && first_term(original).is_some_and(|term| first_term(copy) == Some(term))
        && !has_open_entries(directory, &names)?
    {
        fs::remove_file(directory.join(copy.name))?;
        File::open(directory)?.sync_all()?;
    }
    Ok(())
}

/// Removes the log if it does not lead to the newest snapshot.
fn finish_installation(directory: &Path) -> io::Result<()> {
    let names = log_files::names(directory)?;
    let mut closed = log_files::closed_segments(&names);
    let (Some([term, index, _]), Some(newest)) =
        (newest_snapshot(directory, &names), closed.last())
    else {
        return Ok(());
    };
    let is_replaced = match closed.iter().find(|segment| segment.contains(index)) {
        Some(segment) => term_of(&directory.join(segment.name), index - segment.first)
            .is_some_and(|it| it != term),
        None => newest.last < index,
    };
    if !is_replaced || has_open_entries(directory, &names)? {
        return Ok(());
    }
    tracing::info!("removes the log that the snapshot up to entry {index} has replaced");
    // Each step leaves a log that is recognized again: the segment with `index` is the last to go.
    closed.sort_by_key(|segment| segment.contains(index));
    for segment in closed {
        fs::remove_file(directory.join(segment.name))?;
    }
    File::open(directory)?.sync_all()
}

/// Term, index and time of the snapshot that raft will load.
fn newest_snapshot(directory: &Path, names: &[String]) -> Option<[u64; 3]> {
    let complete = names.iter().filter_map(|name| {
        let data = name.strip_suffix(".meta")?;
        let numbers = numbers(data.strip_prefix("snapshot-")?)?;
        (fs::metadata(directory.join(data)).ok()?.len() > 0).then_some(numbers)
    });
    complete.max()
}

/// Nothing is appended during a truncation or an installation.
fn has_open_entries(directory: &Path, names: &[String]) -> io::Result<bool> {
    for name in names.iter().filter(|name| name.starts_with("open-")) {
        let (file, mut start) = (File::open(directory.join(name))?, Vec::new());
        file.take(3 * WORD as u64).read_to_end(&mut start)?;
        if start.iter().skip(WORD).any(|byte| *byte != 0) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// The term of the entry behind `skipped` others. `None` for a damaged segment, which raft reports.
fn term_of(segment: &Path, mut skipped: u64) -> Option<u64> {
    let mut file = BufReader::new(File::open(segment).ok()?);
    file.seek(io::SeekFrom::Start(WORD as u64)).ok()?;
    loop {
        let mut words = vec![[0; WORD]; 2];
        file.read_exact(words.as_flattened_mut()).ok()?;
        let (checksums, count) = (u64::from_le_bytes(words[0]), u64::from_le_bytes(words[1]));
        if count > MAX_HEADER_BYTES / (2 * WORD as u64) {
            return None;
        }
        words.resize(2 + 2 * usize::try_from(count).ok()?, [0; WORD]);
        file.read_exact(words[2..].as_flattened_mut()).ok()?;
        if u64::from(checksum(words[1..].as_flattened(), 0)) != checksums & u64::from(u32::MAX) {
            return None;
        }
        let mut data_bytes = 0;
        for [term, kind_and_size] in words[2..].as_chunks().0 {
            if skipped == 0 {
                return Some(u64::from_le_bytes(*term));
            }
            skipped -= 1;
            data_bytes += (u64::from_le_bytes(*kind_and_size) >> 32).next_multiple_of(WORD as u64);
        }
        file.seek_relative(data_bytes.try_into().ok()?).ok()?;
    }
}
