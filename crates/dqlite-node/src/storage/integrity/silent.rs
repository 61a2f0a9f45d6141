//! Finds damage that raft does not report.
//!
//! libdqlite 1.18.7 ends an open segment at its first incomplete batch, as after a power failure,
//! and cuts everything after it, even complete batches. Complete entries after a damaged one prove
//! that it was no power failure. It also deletes a snapshot without its description, or a
//! description without its snapshot, before it checks whether the log is complete without it, and
//! it skips an empty snapshot.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::path::Path;

use dqlite_raft::file_formats::{FORMAT, word};
use dqlite_raft::file_names::{closed_segments, names, open_segments, snapshot_numbers};

use super::{Damage, batch};
use crate::storage::file_sizes::used;

/// More entries than any batch has.
const MAX_ENTRIES: u64 = 65_536;
/// Entry types: 1 is a command, 2 a barrier, 3 a change of the configuration.
const TYPES: std::ops::RangeInclusive<u64> = 1..=3;
const NOT_IN_LOG: &str = "the log does not reach back to its beginning";

/// Finds open segments that would lose completely written entries.
pub fn of_open_segments(directory: &Path) -> io::Result<Vec<Damage>> {
    let mut found = Vec::new();
    let mut unfinished: Option<Damage> = None;
    for file in open_segments(&names(directory)?) {
        let bytes = fs::read(directory.join(&file))?;
        if used(&bytes) > 0
            && let Some(Damage {
                file: earlier,
                what,
            }) = unfinished.take()
        {
            let what = format!("{what}, and {file} goes on");
            found.push(Damage {
                file: earlier,
                what,
            });
        }
        match open_segment(&bytes) {
            Ok(None) => {}
            Ok(Some(what)) => unfinished = Some(Damage { file, what }),
            Err(what) => found.push(Damage { file, what }),
        }
    }
    Ok(found)
}

/// Finds an incomplete snapshot that the log needs.
pub fn of_snapshots(directory: &Path) -> io::Result<Option<Damage>> {
    let mut names = names(directory)?;
    let is_empty = |name: &String| fs::metadata(directory.join(name)).is_ok_and(|it| it.len() == 0);
    let snapshots = names.iter().filter(|name| snapshot_numbers(name).is_some());
    let empty: Vec<String> = snapshots.filter(|name| is_empty(name)).cloned().collect();
    // An empty file was complete once, like data without a description.
    for name in &empty {
        names.remove(&format!("{name}.meta"));
    }
    Ok(half_snapshot(&names).map(|mut found| {
        if empty.contains(&found.file) {
            found.what = format!("is empty, and {NOT_IN_LOG}");
        }
        found
    }))
}

/// Finds a snapshot that the log needs, and of which one of two files is among these names.
pub fn half_snapshot(names: &BTreeSet<String>) -> Option<Damage> {
    let index = |name: &str| snapshot_numbers(name).map(|[_, index, _]| index);
    let (mut whole, mut halves) = (0, Vec::new());
    for name in names {
        let data = name.strip_suffix(".meta").unwrap_or(name);
        let other = match name.len() - data.len() {
            0 => format!("{name}.meta"),
            _ => data.to_owned(),
        };
        let Some(index) = index(data) else { continue };
        if names.contains(&other) {
            whole = whole.max(index);
        } else {
            halves.push((index, name, other));
        }
    }
    let (_, name, other) = halves
        .into_iter()
        .filter(|(index, ..)| *index > whole)
        .max()?;
    // The description is written first, so data without one was complete once.
    let needed = match closed_segments(names).next() {
        Some(oldest) => oldest.first > whole + 1,
        None => other.len() > name.len(),
    };
    needed.then(|| Damage {
        file: name.clone(),
        what: format!("{other} is missing, and {NOT_IN_LOG}"),
    })
}

/// The problem at the end of an open segment, if it has one. It is an error if complete batches
/// follow.
pub fn open_segment(bytes: &[u8]) -> Result<Option<String>, String> {
    let used = used(bytes);
    let mut at = 8;
    let unfinished = match word(bytes, 0) {
        _ if used == 0 => return Ok(None),
        Some(FORMAT) => loop {
            if at >= used {
                return Ok(None);
            }
            match batch(bytes, at) {
                Ok((next, _)) => at = next,
                Err((next, what)) => {
                    at = next;
                    break what;
                }
            }
        },
        Some(0) => "no format".to_owned(),
        // Raft refuses any other format, and shorter files.
        _ => return Ok(None),
    };
    let whole = |at: &usize| looks_like_one(bytes, *at) && batch(bytes, *at).is_ok();
    match (at..used).step_by(8).find(whole) {
        Some(next) => Err(format!(
            "{unfinished}, and whole entries follow at byte {next}"
        )),
        None => Ok(Some(unfinished)),
    }
}

/// Returns true if there may be a batch here, so that computing its checksums is worthwhile.
fn looks_like_one(bytes: &[u8], at: usize) -> bool {
    let entries = word(bytes, at + 8).unwrap_or(0);
    let kind = word(bytes, at + 24).unwrap_or(0) & 0xff;
    (1..=MAX_ENTRIES).contains(&entries) && TYPES.contains(&kind)
}
