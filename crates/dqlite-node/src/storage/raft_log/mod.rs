//! Reads raft's files without raft and without changing them: how far a node's copy of
//! the log reaches, and the members in it.
//!
//! The log is readable from a snapshot on, up to the first damaged or missing entry. A damaged
//! snapshot is no loss if an older one and the entries after it are there, because raft keeps
//! both for a while. So every snapshot is tried, and the one with the longest log counts.

mod configuration;
mod segment;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::path::Path;

use dqlite_proto::NodeInfo;
use dqlite_raft::Leftovers;
use dqlite_raft::file_formats::{check_snapshot_meta, word};
use dqlite_raft::file_names::{self, METADATA, checksum_name, closed_segments, open_segments};

use super::integrity::{self, SnapshotCheck};
pub(crate) use configuration::encode;
pub use configuration::{Configuration, decode};
pub use segment::{Entry, Segment};

/// The end of a log. A later term is more advanced, then a higher index.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Position {
    /// The highest term in the log.
    pub term: u64,
    /// The index of the last entry.
    pub index: u64,
}

/// A snapshot and its description, both complete.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Snapshot {
    /// The name of the file with the data.
    pub file: String,
    /// The last entry in it.
    pub end: Position,
    /// The members at that time.
    pub configuration: Configuration,
}

/// A file that a node needs to continue this log, and what to keep of it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UsableFile {
    /// Its name.
    pub file: String,
    /// The name that fits the kept part.
    pub kept_as: String,
    /// The number of bytes to keep, if not all.
    pub bytes: Option<u64>,
}

/// The readable part of a node's log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RaftLog {
    /// The last term in which the node took part.
    pub term: u64,
    /// The snapshot from which the log is readable.
    pub snapshot: Option<Snapshot>,
    /// The last readable entry, or the end of the snapshot. `None` if there is neither.
    pub end: Option<Position>,
    /// The last configuration.
    pub configuration: Configuration,
    /// True if the members were replaced in the files, and the node has not led since.
    pub replaced: bool,
    /// True if the node has written entries after the readable ones.
    pub cut: bool,
    /// The term and a hash of each readable entry, by index. They are equal in all logs of a
    /// cluster, wherever the terms are equal.
    pub history: BTreeMap<u64, (u64, u64)>,
    /// The files with the readable part.
    pub usable: Vec<UsableFile>,
}

/// Whether two logs belong to the same cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SharedHistory {
    /// They have equal entries.
    Equal,
    /// They have different entries in the same place.
    Different,
    /// They have no entry of the same index and term.
    Unknown,
}

impl RaftLog {
    /// Reads the log in `directory`. Fails only if the files cannot be read; damaged ones end the
    /// log.
    pub fn read(directory: &Path) -> io::Result<Self> {
        let mut names = file_names::names(directory)?;
        let snapshots = snapshots(directory, &names)?;
        for name in leftovers(directory, &snapshots)?.into_names() {
            names.remove(&name);
        }
        let segments = segments(directory, &names)?;
        let starts = std::iter::once(None).chain(snapshots.iter().map(Some));
        let longest = starts
            .map(|snapshot| follow(snapshot, &segments))
            .max_by_key(|log| (log.end, log.snapshot.as_ref().map(|snapshot| snapshot.end)));
        let mut log = longest.unwrap_or_default();
        let checksum = log.snapshot.iter().map(|it| checksum_name(&it.file));
        let checksum = checksum.filter(|name| names.contains(name));
        log.usable.extend(checksum.map(UsableFile::whole));
        log.term = term(directory, &names)?;
        let end = log.end.map_or(0, |end| end.index);
        let closed = closed_segments(&names).map(|segment| segment.last);
        let ends = names
            .iter()
            .filter_map(|name| Some(snapshot_end(name)?.index));
        let written = segments
            .iter()
            .map(|segment| segment.end().saturating_sub(1));
        log.cut = closed
            .chain(ends)
            .chain(written)
            .any(|written| written > end)
            || !integrity::of_open_segments(directory)?.is_empty();
        Ok(log)
    }

    /// Compares the entries that both logs have.
    pub fn shared_history(&self, other: &Self) -> SharedHistory {
        let both = self.history.iter().filter_map(|(index, (term, hash))| {
            let (other_term, other_hash) = other.history.get(index)?;
            (term == other_term).then_some(hash == other_hash)
        });
        match both.reduce(|all, equal| all && equal) {
            Some(true) => SharedHistory::Equal,
            Some(false) => SharedHistory::Different,
            None => SharedHistory::Unknown,
        }
    }

    /// The member with this id.
    pub fn member(&self, id: u64) -> Option<&NodeInfo> {
        self.configuration
            .members
            .iter()
            .find(|member| member.id == id)
    }
}

/// The segments that are not read. A replaced log is still of use if the snapshot is damaged.
fn leftovers(directory: &Path, readable: &[Snapshot]) -> io::Result<Leftovers> {
    let mut leftovers = Leftovers::find(directory)?;
    if leftovers.replaced_by.as_ref() != readable.last().map(|it| &it.file) {
        leftovers.replaced.clear();
    }
    Ok(leftovers)
}

/// The log from a snapshot on, or from the first entry.
fn follow(snapshot: Option<&Snapshot>, segments: &[Segment]) -> RaftLog {
    let mut log = RaftLog {
        snapshot: snapshot.cloned(),
        end: snapshot.map(|snapshot| snapshot.end),
        configuration: snapshot.map_or_else(Configuration::default, |snapshot| {
            snapshot.configuration.clone()
        }),
        ..RaftLog::default()
    };
    for file in snapshot.iter().map(|snapshot| &snapshot.file) {
        log.usable
            .extend([file.clone(), format!("{file}.meta")].map(UsableFile::whole));
    }
    let mut next = snapshot.map_or(1, |snapshot| snapshot.end.index.saturating_add(1));
    for segment in segments {
        if segment.first > next {
            break;
        }
        for (index, entry) in (segment.first..).zip(&segment.entries) {
            log.history.insert(index, (entry.term, entry.hash));
            if index < next {
                continue;
            }
            let highest = log.end.map_or(0, |end| end.term);
            log.replaced = entry.term < highest;
            log.end = Some(Position {
                term: highest.max(entry.term),
                index,
            });
            if let Some(members) = &entry.members {
                log.configuration = Configuration {
                    index,
                    members: members.clone(),
                };
            }
        }
        if segment.end() > next {
            next = segment.end();
            log.usable.push(segment.usable());
            if !segment.complete {
                break;
            }
        }
    }
    log
}

/// The segments in the order of their entries. Raft continues the closed ones with the open
/// ones.
fn segments(directory: &Path, names: &BTreeSet<String>) -> io::Result<Vec<Segment>> {
    let read = |name: &str| fs::read(directory.join(name));
    let mut segments = Vec::new();
    let mut next = names
        .iter()
        .filter_map(|name| snapshot_end(name))
        .map(|end| end.index.saturating_add(1))
        .max()
        .unwrap_or(1);
    for closed in closed_segments(names) {
        segments.push(Segment::closed(closed, &read(closed.name)?));
        next = closed.last + 1;
    }
    for name in open_segments(names) {
        let segment = Segment::open(&name, next, &read(&name)?);
        next = segment.end();
        segments.push(segment);
    }
    Ok(segments)
}

/// The complete snapshots, oldest first.
fn snapshots(directory: &Path, names: &BTreeSet<String>) -> io::Result<Vec<Snapshot>> {
    let mut found = Vec::new();
    for ([term, index, _], file) in file_names::snapshots(names) {
        let meta = fs::read(directory.join(format!("{file}.meta")))?;
        let configuration = check_snapshot_meta(&meta)
            .ok()
            .and_then(|()| Configuration::of_snapshot(&meta));
        if let Some(configuration) = configuration
            && let SnapshotCheck::Intact | SnapshotCheck::Unchecked =
                integrity::snapshot(&directory.join(file))?
        {
            found.push(Snapshot {
                file: file.to_owned(),
                end: Position { term, index },
                configuration,
            });
        }
    }
    Ok(found)
}

/// Term and index in the name `snapshot-TERM-INDEX-MILLISECONDS`.
fn snapshot_end(name: &str) -> Option<Position> {
    file_names::snapshot_numbers(name).map(|[term, index, _]| Position { term, index })
}

/// The term in the newer metadata file.
fn term(directory: &Path, names: &BTreeSet<String>) -> io::Result<u64> {
    let mut newest = (0, 0);
    for name in METADATA.iter().filter(|name| names.contains(**name)) {
        let bytes = fs::read(directory.join(name))?;
        if let (Some(version), Some(term)) = (word(&bytes, 8), word(&bytes, 16)) {
            newest = newest.max((version, term));
        }
    }
    Ok(newest.1)
}

impl UsableFile {
    fn whole(file: String) -> Self {
        Self {
            kept_as: file.clone(),
            file,
            bytes: None,
        }
    }
}
