//! The entries of one segment.

use std::hash::{DefaultHasher, Hasher as _};

use dqlite_proto::NodeInfo;
use dqlite_raft::file_formats::{BatchHeader, EntryHeader, FORMAT, word};
use dqlite_raft::file_names::ClosedSegment;

use super::UsableFile;
use super::configuration::decode;
use crate::storage::file_sizes::used;
use crate::storage::integrity::batch;

/// The type of an entry that changes the members.
const CHANGE: u8 = 3;
const HEADER_BYTES: usize = 8;

/// What is kept of an entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The term in which it was written.
    pub term: u64,
    /// A hash of its type and content.
    pub hash: u64,
    /// The members, if it changes them.
    pub members: Option<Vec<NodeInfo>>,
}

/// The readable entries of a segment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Segment {
    /// Its name.
    pub file: String,
    /// The index of its first entry.
    pub first: u64,
    /// The entries before the first damaged batch.
    pub entries: Vec<Entry>,
    /// False if the segment should have more entries, or ends with an incomplete batch.
    pub complete: bool,
    /// The size of the readable part.
    bytes: usize,
    size: usize,
}

impl Segment {
    /// Reads a closed segment.
    pub(super) fn closed(file: ClosedSegment<'_>, bytes: &[u8]) -> Self {
        let mut segment = Self::read(file.name, file.first, bytes, bytes.len());
        segment.complete = segment.entries.len() as u64 == file.entries();
        segment
    }

    /// Reads an open segment, which ends with zeros.
    pub(super) fn open(file: &str, first: u64, bytes: &[u8]) -> Self {
        Self::read(file, first, bytes, used(bytes))
    }

    fn read(file: &str, first: u64, bytes: &[u8], used: usize) -> Self {
        let mut at = HEADER_BYTES;
        let mut segment = Self {
            file: file.to_owned(),
            first,
            entries: Vec::new(),
            complete: true,
            bytes: at,
            size: bytes.len(),
        };
        let readable = word(bytes, 0) == Some(FORMAT);
        while readable && at < used {
            let Some((next, entries)) = batch(bytes, at)
                .ok()
                .and_then(|(next, header)| Some((next, entries(bytes.get(at..next)?, &header)?)))
            else {
                break;
            };
            segment.entries.extend(entries);
            (at, segment.bytes) = (next, next);
        }
        segment.complete = at >= used;
        segment
    }

    /// The index after the last readable entry.
    pub fn end(&self) -> u64 {
        self.first.saturating_add(self.entries.len() as u64)
    }

    /// The readable part as a closed segment.
    pub(super) fn usable(&self) -> UsableFile {
        let last = self.end().saturating_sub(1);
        UsableFile {
            file: self.file.clone(),
            kept_as: ClosedSegment::name_of(self.first, last),
            bytes: (self.bytes != self.size).then_some(self.bytes as u64),
        }
    }
}

/// The entries of a batch with correct checksums; `None` if it has an impossible list of members.
fn entries(batch: &[u8], header: &BatchHeader) -> Option<Vec<Entry>> {
    let mut rest = batch.get(header.bytes()..)?;
    let mut entries = Vec::new();
    for EntryHeader { term, kind, bytes } in header.entries() {
        let (data, after) = rest.split_at_checked(bytes as usize)?;
        rest = after;
        let mut hasher = DefaultHasher::new();
        hasher.write_u8(kind);
        hasher.write(data);
        entries.push(Entry {
            term,
            hash: hasher.finish(),
            members: match kind {
                CHANGE => Some(decode(data)?),
                _ => None,
            },
        });
    }
    Some(entries)
}
