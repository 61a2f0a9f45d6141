//! Checks raft's files without raft.

mod silent;

use std::collections::BTreeSet;
use std::fs;
use std::io::{self, ErrorKind};
use std::path::Path;

use dqlite_raft::file_formats::{BadHeader, BatchHeader, FORMAT, check_snapshot_meta, word};
use dqlite_raft::file_names::{ClosedSegment, METADATA, SNAPSHOT_PREFIX, is_history, names};
use dqlite_raft::{Leftovers, snapshot_file};

pub use self::silent::{half_snapshot, of_open_segments, of_snapshots, open_segment};

/// A damaged file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Damage {
    /// Its name. If two files contradict each other, the later one.
    pub file: String,
    /// The problem.
    pub what: String,
}

impl std::fmt::Display for Damage {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}: {}", self.file, self.what)
    }
}

/// What the check of all files has found.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Examination {
    /// The damaged files.
    pub damage: Vec<Damage>,
    /// The snapshots without a checksum.
    pub unchecked: Vec<String>,
}

/// The state of the data of a snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SnapshotCheck {
    /// Its checksum is right.
    Intact,
    /// Its structure is right, but it has no checksum that would show a changed page.
    Unchecked,
    /// It has this problem.
    Damaged(String),
}

const METADATA_BYTES: usize = 32;
/// Raft gives damaged segments a name with this prefix.
pub(super) const ASIDE: &str = "corrupt-";

/// Reads and checks all files of raft in `directory`, except those that a start removes.
pub fn examine(directory: &Path) -> io::Result<Examination> {
    let mut names = names(directory)?;
    for name in Leftovers::find(directory)?.into_names() {
        names.remove(&name);
    }
    let read = |name: &str| fs::read(directory.join(name));
    let (mut damage, mut unchecked) = (of_metadata(directory)?, Vec::new());
    let mut next = None;
    for name in &names {
        if let Some(closed) = ClosedSegment::parse(name) {
            damage.extend(gap(name, closed.first, next));
            next = Some(closed.last + 1);
            damage.extend(wrong(name, segment(&read(name)?, closed.entries())));
        } else if let Some(data) = name.strip_suffix(".meta")
            && data.starts_with(SNAPSHOT_PREFIX)
        {
            damage.extend(wrong(name, check_snapshot_meta(&read(name)?)));
            if names.contains(data) {
                match snapshot(&directory.join(data))? {
                    SnapshotCheck::Intact => {}
                    SnapshotCheck::Unchecked => unchecked.push(data.to_owned()),
                    SnapshotCheck::Damaged(what) => damage.extend(wrong(data, Err(what))),
                }
            }
        }
    }
    Ok(Examination { damage, unchecked })
}

/// Checks the two metadata files, which are small enough to read at every start.
///
/// Without them raft would start at term 0 over a log of later terms, or create a new
/// cluster.
pub fn of_metadata(directory: &Path) -> io::Result<Vec<Damage>> {
    let names = names(directory)?;
    let has_log = names.iter().any(|name| is_history(name));
    let mut files = [None, None];
    for (file, name) in files.iter_mut().zip(METADATA) {
        if names.contains(name) {
            *file = Some(fs::read(directory.join(name))?);
        }
    }
    Ok(metadata(&files, has_log))
}

/// The names of segments that raft has put aside.
pub fn aside(directory: &Path) -> io::Result<BTreeSet<String>> {
    let mut names = names(directory)?;
    names.retain(|name| name.starts_with(ASIDE));
    Ok(names)
}

/// Copies a segment before raft cuts its damaged end, with the same kind of name.
pub fn keep(directory: &Path, name: &str, unix_ms: u64) -> io::Result<()> {
    let copy = format!("{ASIDE}{unix_ms}000000-{name}");
    fs::copy(directory.join(name), directory.join(&copy))?;
    fs::File::open(directory.join(copy))?.sync_all()
}

/// A message about segments that were put aside, and the entries that may be lost.
pub fn report(names: &BTreeSet<String>) -> Option<String> {
    let entries = |name: &String| {
        let original = name.splitn(3, '-').nth(2)?;
        Some(ClosedSegment::parse(original)?.entries())
    };
    let lost = |name: &String| match entries(name) {
        Some(entries) => format!("{name} (up to {entries} entries)"),
        None => format!("{name} (the latest entries)"),
    };
    let list: Vec<String> = names.iter().map(lost).collect();
    (!list.is_empty()).then(|| {
        format!(
            "the log was corrupt; moved aside: {}; writes that were acknowledged may be missing",
            list.join(", ")
        )
    })
}

/// Checks the metadata files. `has_log` is true if there are segments or snapshots.
pub fn metadata(files: &[Option<Vec<u8>>; 2], has_log: bool) -> Vec<Damage> {
    let mut found = Vec::new();
    let mut versions = Vec::new();
    for (file, name) in files.iter().zip(METADATA) {
        let Some(bytes) = file else { continue };
        match (word(bytes, 0), word(bytes, 8)) {
            // A write that a crash cut off was not acknowledged; the other file is valid.
            _ if bytes.len() < METADATA_BYTES => {}
            (Some(FORMAT), Some(version)) => versions.push(version),
            (format, _) => {
                let what = format!("format {}, not {FORMAT}", format.unwrap_or_default());
                found.extend(wrong(name, Err(what)));
            }
        }
    }
    if let [one, other] = versions[..]
        && one == other
    {
        found.extend(wrong(METADATA[1], Err(format!("both are version {one}"))));
    }
    if versions.is_empty() && found.is_empty() && has_log {
        let what = match files {
            [None, None] => "missing, although there is a log",
            _ => "cut off, although there is a log",
        };
        found.extend(wrong("metadata1 and metadata2", Err(what.to_owned())));
    }
    found
}

/// Checks that a closed segment has `wanted` entries with correct checksums.
pub fn segment(bytes: &[u8], wanted: u64) -> Result<(), String> {
    let cut = |at: usize| format!("cut off at byte {at}");
    match word(bytes, 0) {
        Some(FORMAT) => {}
        Some(format) => return Err(format!("format {format}, not {FORMAT}")),
        None => return Err(cut(bytes.len())),
    }
    let (mut at, mut entries) = (8, 0);
    while at < bytes.len() && entries < wanted {
        let (next, header) = batch(bytes, at).map_err(|(_, what)| what)?;
        at = next;
        entries += header.entries().len() as u64;
    }
    if entries == wanted {
        Ok(())
    } else {
        Err(format!("{entries} of {wanted} entries"))
    }
}

/// Returns the end of the batch at `at` and its header. The error is the position where the next
/// batch may start, and the problem.
pub(in crate::storage) fn batch(
    bytes: &[u8],
    at: usize,
) -> Result<(usize, BatchHeader), (usize, String)> {
    let cut = || (bytes.len(), format!("cut off at byte {}", bytes.len()));
    let header = BatchHeader::read(bytes.get(at..).ok_or_else(cut)?).map_err(|bad| match bad {
        BadHeader::CutOff => cut(),
        BadHeader::TooLong => (at + 8, format!("an impossible batch at byte {at}")),
        BadHeader::WrongChecksum => (at + 8, format!("wrong sum of the header at byte {at}")),
    })?;
    let begin = at + header.bytes();
    let size = usize::try_from(header.data_bytes()).map_err(|_| cut())?;
    let end = begin.checked_add(size).ok_or_else(cut)?;
    let data = bytes.get(begin..end).ok_or_else(cut)?;
    if !header.matches(data) {
        return Err((end, format!("wrong sum of the data at byte {begin}")));
    }
    Ok((end, header))
}

/// Reads the data of a snapshot to its end.
pub fn snapshot(path: &Path) -> io::Result<SnapshotCheck> {
    let mut reader = snapshot_file::open(path)?;
    if !reader.has_checksum() {
        return Ok(match dqlite_store::Snapshot::read(&mut reader) {
            Ok(_) => SnapshotCheck::Unchecked,
            Err(reason) => SnapshotCheck::Damaged(reason.to_string()),
        });
    }
    match io::copy(&mut reader, &mut io::sink()) {
        Ok(_) => Ok(SnapshotCheck::Intact),
        Err(reason) if reason.kind() == ErrorKind::InvalidData => {
            Ok(SnapshotCheck::Damaged(reason.to_string()))
        }
        Err(reason) => Err(reason),
    }
}

fn gap(name: &str, first: u64, wanted: Option<u64>) -> Option<Damage> {
    let wanted = wanted.filter(|wanted| *wanted != first)?;
    Some(Damage {
        file: name.to_owned(),
        what: format!("begins with entry {first}, the one before ends before {wanted}"),
    })
}

fn wrong(file: &str, checked: Result<(), String>) -> Option<Damage> {
    checked.err().map(|what| Damage {
        file: file.to_owned(),
        what,
    })
}
