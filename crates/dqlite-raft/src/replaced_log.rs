//! Cleans up after a crash that has interrupted the replacement of segments.
//!
//! Libdqlite writes the leader's snapshot, and then removes the log that it replaces. If both are
//! there at a start, it fails, or later takes new entries for the continuation of the old log.
//! A truncation likewise writes a shorter copy of a segment before it removes the original.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, BufReader, Read, Seek as _};
use std::path::Path;

use crate::error::Error;
use crate::file_formats::{BatchHeader, check_snapshot_meta};
use crate::file_names::{self, ClosedSegment};
use crate::interface::StateMachine;
use crate::snapshot_load;

const WORD: usize = 8;

/// The closed segments that are no part of the log. The next start removes them.
#[derive(Debug, Default)]
pub struct Leftovers {
    /// A shorter copy of the last segment. The leader makes this node truncate again.
    pub copy: Option<String>,
    /// The log that does not lead to the newest snapshot.
    pub replaced: Vec<String>,
    /// That snapshot, if there is such a log. The log is still of use if this is damaged.
    pub replaced_by: Option<String>,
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
        let snapshot = newest_snapshot(directory, &names)
            .filter(|([term, index, _], _)| is_replaced(directory, &closed, (*term, *index)));
        match snapshot {
            Some(([_, index, _], _)) => closed.sort_by_key(|segment| segment.contains(index)),
            None => closed.clear(),
        }
        let name = |segment: ClosedSegment<'_>| segment.name.to_owned();
        Ok(Self {
            copy: copy.map(name),
            replaced: closed.into_iter().map(name).collect(),
            replaced_by: snapshot.map(|(_, name)| name.to_owned()),
        })
    }

    /// If they are removed in this order, the rest is found again after a crash: the segment that
    /// contradicts the snapshot is the last.
    pub fn into_names(self) -> impl Iterator<Item = String> {
        self.copy.into_iter().chain(self.replaced)
    }
}

/// Call this before raft loads the directory.
pub(crate) fn clean_up(directory: &Path, machine: &dyn StateMachine) -> Result<(), Error> {
    let failed = |reason| Error::Other(format!("clean up the log after a crash: {reason}"));
    let leftovers = Leftovers::find(directory).map_err(failed)?;
    if let Some(name) = &leftovers.replaced_by {
        let meta = fs::read(directory.join(format!("{name}.meta"))).map_err(failed)?;
        check_snapshot_meta(&meta).map_err(|it| Error::Damaged(format!("{name}.meta: {it}")))?;
        snapshot_load::read(&directory.join(name), machine)
            .map_err(|reason| Error::Damaged(format!("{name}: {reason}")))?;
    }
    let remove = |name: String| {
        tracing::info!("removes the segment {name}, which a crash has left behind");
        fs::remove_file(directory.join(name))?;
        File::open(directory)?.sync_all()
    };
    leftovers.into_names().try_for_each(remove).map_err(failed)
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

/// Term, index, time and name of the snapshot that raft will load.
fn newest_snapshot<'a>(
    directory: &Path,
    names: &'a BTreeSet<String>,
) -> Option<([u64; 3], &'a str)> {
    let has_data = |name| fs::metadata(directory.join(name)).is_ok_and(|it| it.len() > 0);
    let mut snapshots = file_names::snapshots(names).into_iter().rev();
    snapshots.find(|(_, name)| has_data(*name))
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
        let header = BatchHeader::read(&mut file).ok()?;
        if let Some(entry) = header.entries().nth(skipped.try_into().ok()?) {
            return Some(entry.term);
        }
        skipped -= header.entries().len() as u64;
        file.seek_relative(header.data_bytes().try_into().ok()?)
            .ok()?;
    }
}
