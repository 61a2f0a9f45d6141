//! The names of the files in raft's directory.
//!
//! ```text
//! metadata1, metadata2   term and vote
//! FIRST-LAST             a closed segment of the log, with these entries
//! open-N                 a segment that is being written, or ready for it
//! snapshot-T-I-MS        the data up to entry I of term T, written at the time MS
//! snapshot-T-I-MS.meta   its description
//! checksum-T-I-MS        its checksum, if it is not compressed
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::{fs, io};

/// Raft writes these two in turns.
pub const METADATA: [&str; 2] = ["metadata1", "metadata2"];
/// The names of both files of a snapshot begin with this.
pub const SNAPSHOT_PREFIX: &str = "snapshot-";
pub(crate) const CHECKSUM_PREFIX: &str = "checksum-";
const OPEN_PREFIX: &str = "open-";

/// A segment of the log that is complete.
#[derive(Clone, Copy, Debug)]
pub struct ClosedSegment<'a> {
    /// The index of its first entry.
    pub first: u64,
    /// The index of its last entry.
    pub last: u64,
    /// The name of its file.
    pub name: &'a str,
}

impl<'a> ClosedSegment<'a> {
    /// Returns `None` for the name of another file.
    pub fn parse(name: &'a str) -> Option<Self> {
        let [first, last] = numbers(name)?;
        let is_index = |it: &str| it.len() == 16 && it.bytes().all(|byte| byte.is_ascii_digit());
        (name.split('-').all(is_index)).then_some(Self { first, last, name })
    }

    /// The name of the segment with these entries.
    pub fn name_of(first: u64, last: u64) -> String {
        format!("{first:016}-{last:016}")
    }

    /// The number of entries that its name promises.
    pub const fn entries(&self) -> u64 {
        self.last.saturating_sub(self.first) + 1
    }

    pub(crate) fn contains(&self, index: u64) -> bool {
        (self.first..=self.last).contains(&index)
    }
}

/// Lists a directory.
pub fn names(directory: &Path) -> io::Result<BTreeSet<String>> {
    let mut names = BTreeSet::new();
    for entry in fs::read_dir(directory)? {
        names.extend(entry?.file_name().into_string());
    }
    Ok(names)
}

/// Returns true for a closed segment and for the files of a snapshot.
pub fn is_history(name: &str) -> bool {
    ClosedSegment::parse(name).is_some() || name.starts_with(SNAPSHOT_PREFIX)
}

/// Returns true for a file that only a member of a cluster has.
pub fn is_of_member(name: &str) -> bool {
    is_history(name) || name.starts_with("metadata")
}

/// Returns true for every file that the table above names.
pub fn is_of_raft(name: &str) -> bool {
    is_of_member(name) || name.starts_with(OPEN_PREFIX) || name.starts_with(CHECKSUM_PREFIX)
}

/// The closed segments among these names, in the order of their entries.
pub fn closed_segments(names: &BTreeSet<String>) -> impl Iterator<Item = ClosedSegment<'_>> {
    names.iter().filter_map(|name| ClosedSegment::parse(name))
}

/// The open segments among these names, in the order of their entries.
pub fn open_segments(names: &BTreeSet<String>) -> impl Iterator<Item = String> + use<> {
    let numbered = |name: &String| Some((numbers(name.strip_prefix(OPEN_PREFIX)?)?, name.clone()));
    let open: BTreeMap<[u64; 1], String> = names.iter().filter_map(numbered).collect();
    open.into_values()
}

/// Term, last index and time in the name of a snapshot's data.
pub fn snapshot_numbers(name: &str) -> Option<[u64; 3]> {
    numbers(name.strip_prefix(SNAPSHOT_PREFIX)?)
}

/// The snapshots among these names that have both files. The newest is the last.
pub fn snapshots(names: &BTreeSet<String>) -> Vec<([u64; 3], &str)> {
    let complete = names.iter().filter_map(|name| {
        let data = name.strip_suffix(".meta")?;
        names
            .contains(data)
            .then_some((snapshot_numbers(data)?, data))
    });
    let mut complete: Vec<_> = complete.collect();
    complete.sort_unstable();
    complete
}

/// The name of the file that has the checksum of this snapshot if it is not compressed.
pub fn checksum_name(snapshot: &str) -> String {
    let numbers = snapshot.strip_prefix(SNAPSHOT_PREFIX).unwrap_or(snapshot);
    format!("{CHECKSUM_PREFIX}{numbers}")
}

/// The parts of a name that has only numbers, with hyphens between them.
fn numbers<const N: usize>(name: &str) -> Option<[u64; N]> {
    let numbers = name.split('-').map(|number| number.parse().ok());
    numbers.collect::<Option<Vec<_>>>()?.try_into().ok()
}
