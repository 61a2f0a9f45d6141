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

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, BufReader, Read, Seek as _};
use std::path::Path;

use crate::file_names::{self, ClosedSegment};
use crate::replacements::checksum;

const WORD: usize = 8;
/// Raft takes no longer header from the network.
const MAX_HEADER_BYTES: u64 = 4 << 20;

/// The closed segments that are no part of the log. The next start removes them.
#[derive(Debug, Default)]
pub struct Leftovers {
    /// A shorter copy of the last segment. The leader makes this node truncate again.
    pub copy: Option<String>,
    /// The log that does not lead to the newest snapshot.
    pub replaced: Vec<String>,
}

impl Leftovers {
    /// Finds them, and changes nothing.
    pub fn find(directory: &Path) -> io::Result<Self> {
        let names = file_names::names(directory)?;
        if has_open_entries(directory, &names)? {
            return Ok(Self::default());
        }
        let mut closed: Vec<_> = file_names::closed_segments(&names).collect();
        let copy = has_copy(directory, &closed).then(|| closed.remove(closed.len() - 2));
        match newest_snapshot(directory, &names) {
            Some([term, index, _]) if is_replaced(directory, &closed, (term, index)) => {
                closed.sort_by_key(|segment| segment.contains(index));
            }
            _ => closed.clear(),
        }
        let name = |segment: ClosedSegment<'_>| segment.name.to_owned();
        Ok(Self {
            copy: copy.map(name),
            replaced: closed.into_iter().map(name).collect(),
        })
    }

    /// If they are removed in this order, the rest is found again after a crash: the segment that
    /// contradicts the snapshot is the last.
    pub fn into_names(self) -> impl Iterator<Item = String> {
        self.copy.into_iter().chain(self.replaced)
    }
}

/// Call this before raft loads the directory.
pub(crate) fn clean_up(directory: &Path) -> io::Result<()> {
    for name in Leftovers::find(directory)?.into_names() {
        tracing::info!("removes the segment {name}, which a crash has left behind");
        fs::remove_file(directory.join(name))?;
        File::open(directory)?.sync_all()?;
    }
    Ok(())
}

fn has_copy(directory: &Path, closed: &[ClosedSegment<'_>]) -> bool {
    let [.., copy, original] = closed else {
        return false;
    };
    let first_term = |segment: &ClosedSegment<'_>| term_of(&directory.join(segment.name), 0);
    copy.first == original.first
        && first_term(original).is_some_and(|term| first_term(copy) == Some(term))
}

/// Returns true if the log ends before this entry, or has another one in its place.
fn is_replaced(directory: &Path, closed: &[ClosedSegment<'_>], (term, index): (u64, u64)) -> bool {
    match closed.iter().find(|segment| segment.contains(index)) {
        Some(segment) => term_of(&directory.join(segment.name), index - segment.first)
            .is_some_and(|it| it != term),
        None => closed.last().is_some_and(|newest| newest.last < index),
    }
}

/// Term, index and time of the snapshot that raft will load.
fn newest_snapshot(directory: &Path, names: &BTreeSet<String>) -> Option<[u64; 3]> {
    let has_data = |name| fs::metadata(directory.join(name)).is_ok_and(|it| it.len() > 0);
    let mut snapshots = file_names::snapshots(names).into_iter().rev();
    snapshots.find_map(|(numbers, name)| has_data(name).then_some(numbers))
}

/// Nothing is appended during a truncation or an installation.
fn has_open_entries(directory: &Path, names: &BTreeSet<String>) -> io::Result<bool> {
    for name in file_names::open_segments(names) {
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
