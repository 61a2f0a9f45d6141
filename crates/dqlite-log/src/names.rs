//! The names of raft's files. PURE.
//!
//! ```text
//! metadata1, metadata2   term and vote
//! FIRST-LAST             a closed segment of the log, with these entries
//! open-FIRST             the segment that is being written
//! open-N                 the same as libdqlite names it, by a counter
//! snapshot-T-I-MS        the data up to entry I of term T, written at the time MS
//! snapshot-T-I-MS.meta   its description
//! checksum-T-I-MS        its checksum, if it is not compressed
//! pages                  the pages to which snapshots of format 2 refer
//! tmp-reserve            space for the next snapshot, in case that the disk fills up
//! tmp-committed          the entries that are known as committed
//! tmp-*                  spare segments and unfinished files, which each start removes
//! corrupt-NS-*           damaged files that were set aside at the time NS
//! ```
//!
//! FIRST and LAST have 16 digits. Libdqlite takes the FIRST of an open segment for its counter.

use std::collections::BTreeSet;

use crate::encoding::MAX_NUMBER;
use crate::entry::Position;

/// The term and the vote go to these two files in turn.
pub const METADATA: [&str; 2] = ["metadata1", "metadata2"];
/// The page file of the store.
pub const PAGES: &str = "pages";
/// The names of files that were set aside begin with this.
pub const ASIDE_PREFIX: &str = "corrupt-";
/// The names of files that each start removes begin with this.
pub const TEMPORARY_PREFIX: &str = "tmp-";
/// A temporary file that a start keeps. Upstream removes it.
pub const RESERVE: &str = "tmp-reserve";
/// The history of the commits. A start keeps it, too, and version 0.4.0 removes it.
pub const COMMITTED: &str = "tmp-committed";
/// The spare segments have this prefix and a number. A start removes them.
pub const SPARE_PREFIX: &str = "tmp-segment-";
const SNAPSHOT_PREFIX: &str = "snapshot-";
const CHECKSUM_PREFIX: &str = "checksum-";
const OPEN_PREFIX: &str = "open-";
const META_SUFFIX: &str = ".meta";
const INDEX_DIGITS: usize = 16;

/// What the name of a segment says. `Display` gives the name.
///
/// The loader relies on the order of the variants: the open segments of libdqlite follow the closed
/// segments that they continue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SegmentName {
    /// A complete segment, with the indexes of its first and its last entry.
    Closed(u64, u64),
    /// An open segment of libdqlite, with its counter. The segment does not record its index.
    UpstreamOpen(u64),
    /// An open segment, with the index of its first entry.
    Open(u64),
}

impl SegmentName {
    /// Returns `None` for the name of another file.
    pub fn parse(name: &str) -> Option<Self> {
        let parsed = if let Some(digits) = name.strip_prefix(OPEN_PREFIX) {
            let [number] = numbers(digits)?;
            if digits.len() == INDEX_DIGITS {
                Self::Open(number)
            } else {
                Self::UpstreamOpen(number)
            }
        } else {
            let [first, last] = numbers(name)?;
            Self::Closed(first, last)
        };

        // Callers open a file by the parsed name, so another spelling such as `open-+7` is refused.
        (parsed.to_string() == name).then_some(parsed)
    }

    /// Returns true unless the segment is complete.
    pub const fn is_open(self) -> bool {
        !matches!(self, Self::Closed(..))
    }
}

impl std::fmt::Display for SegmentName {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Closed(first, last) => write!(f, "{first:0INDEX_DIGITS$}-{last:0INDEX_DIGITS$}"),
            Self::UpstreamOpen(counter) => write!(f, "{OPEN_PREFIX}{counter}"),
            Self::Open(first) => write!(f, "{OPEN_PREFIX}{first:0INDEX_DIGITS$}"),
        }
    }
}

/// What the names of a snapshot's files say. The newest snapshot is the greatest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SnapshotName {
    /// The last entry in the snapshot.
    pub last: Position,
    /// When the snapshot was written, in milliseconds of any clock.
    pub time_ms: u64,
}

impl SnapshotName {
    /// Parses the name of any of the three files. Returns `None` for the name of another file.
    pub fn parse(name: &str) -> Option<Self> {
        let rest = match name.strip_prefix(SNAPSHOT_PREFIX) {
            Some(rest) => rest,
            None => name.strip_prefix(CHECKSUM_PREFIX)?,
        };

        let [term, index, time_ms] = numbers(rest.trim_end_matches(META_SUFFIX))?;
        let last = Position { term, index };
        let parsed = Self { last, time_ms };

        // Callers open the files by the parsed name, so another spelling is refused.
        let is_exact = parsed.files().iter().any(|file| file == name);
        is_exact.then_some(parsed)
    }

    /// The file with the data.
    pub fn data(self) -> String {
        self.with_prefix(SNAPSHOT_PREFIX)
    }

    /// The file with the description.
    pub fn meta(self) -> String {
        self.data() + META_SUFFIX
    }

    pub(crate) fn checksum(self) -> String {
        self.with_prefix(CHECKSUM_PREFIX)
    }

    /// All files, in the order in which they are removed.
    pub(crate) fn files(self) -> [String; 3] {
        [self.data(), self.meta(), self.checksum()]
    }

    fn with_prefix(self, prefix: &str) -> String {
        let Position { term, index } = self.last;
        format!("{prefix}{term}-{index}-{}", self.time_ms)
    }
}

/// Returns true for a file that only a member of a cluster has.
pub fn is_of_member(name: &str) -> bool {
    let is_closed = SegmentName::parse(name).is_some_and(|it| !it.is_open());
    is_closed || name.starts_with(SNAPSHOT_PREFIX) || name.starts_with("metadata")
}

/// Returns true for metadata, segments, snapshots and the page file.
pub fn is_of_raft(name: &str) -> bool {
    let has_prefix = name.starts_with(OPEN_PREFIX) || name.starts_with(CHECKSUM_PREFIX);
    is_of_member(name) || has_prefix || name == PAGES
}

/// The segments among these names: the closed ones by their index, then the open ones.
pub fn segments(names: &BTreeSet<String>) -> BTreeSet<SegmentName> {
    names
        .iter()
        .filter_map(|it| SegmentName::parse(it))
        .collect()
}

/// The snapshots among these names that have their data and their description.
pub fn snapshots(names: &BTreeSet<String>) -> BTreeSet<SnapshotName> {
    let mut complete = BTreeSet::new();
    for name in names {
        if let Some(snapshot) = SnapshotName::parse(name)
            && names.contains(&snapshot.data())
            && names.contains(&snapshot.meta())
        {
            complete.insert(snapshot);
        }
    }
    complete
}

/// The parts of a name that has exactly `N` numbers, with hyphens between them.
fn numbers<const N: usize>(name: &str) -> Option<[u64; N]> {
    let mut numbers = Vec::new();
    for part in name.split('-') {
        let number: u64 = part.parse().ok()?;
        if number > MAX_NUMBER {
            return None;
        }
        numbers.push(number);
    }

    numbers.try_into().ok()
}
