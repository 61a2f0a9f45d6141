//! The one loader. The start, `doctor` and `recover` all get their verdict here.
//!
//! | step | module | job |
//! |---|---|---|
//! | 1 | `snapshots`, `segment` | read the newest intact snapshot and all segments |
//! | 2 | `placement` | gives the entries of each segment their indexes |
//! | 3 | `chain` | decides which segments continue the snapshot, and what the others are |
//! | 4 | this one | reports the damage |
//! | 5 | `repair` | makes the files say the same |
//!
//! [`load`] takes the first four steps, and changes no file. So a caller can refuse a damaged
//! directory, and leave it as it was.
//!
//! The files may hold any bytes, and what they hold is reported as [`Damage`]. The assertions of
//! the loader check only its own results.

mod chain;
mod placement;
mod repair;
mod rewrite;
mod snapshots;

use std::collections::BTreeSet;
use std::{io, panic, thread};

use self::chain::Verdict;
use self::placement::PlacedSegment;
use self::snapshots::{Defect, Snapshots, read_snapshots};
use crate::commit_file::CommitFile;
use crate::commit_history::CommitHistory;
use crate::damage::Damage;
use crate::directory::Directory;
use crate::entry::{Entry, Position};
use crate::metadata::Metadata;
use crate::names::{self, SnapshotName};
use crate::segment::Segment;
use crate::snapshot::{Decode, Description, THREADED_BYTES};

/// The readable part of a directory, and what is wrong with the rest.
#[derive(Debug)]
pub struct Loaded<T> {
    /// The term and the vote.
    pub metadata: Metadata,
    /// The newest intact snapshot.
    pub snapshot: Option<LoadedSnapshot<T>>,
    /// Damage to data that was synced. Only a salvage may use the log then.
    pub damage: Vec<Damage>,
    /// Damage that costs nothing, because the snapshot or another segment has the entries.
    pub harmless_damage: Vec<Damage>,
    /// The entries that the node has known as committed. The log has all of them.
    pub commits: CommitHistory,
    /// True if the node has stored entries after the readable ones.
    pub is_cut: bool,
    /// All segments, by the index of their first entry.
    segments: Vec<(PlacedSegment, Verdict)>,
    /// The files of unusable snapshots whose loss costs nothing.
    snapshot_files_to_remove: Vec<String>,
    /// The files of the snapshots that `damage` names.
    snapshot_files_to_set_aside: Vec<String>,
}

/// An intact snapshot.
#[derive(Debug)]
pub struct LoadedSnapshot<T> {
    /// The names of its files.
    pub name: SnapshotName,
    /// Its place in the log.
    pub description: Description,
    /// Its decoded content.
    pub state: T,
}

/// Reads and judges a directory, and changes nothing. Fails only if the disk does.
pub fn load<T: Send>(directory: &dyn Directory, decode: Decode<'_, T>) -> io::Result<Loaded<T>> {
    let names = directory.list()?;
    let commits = names.contains(names::COMMITTED);
    let commits = commits.then(|| CommitFile::read(directory)).flatten();
    let newest_snapshot = names::snapshots(&names).pop_last();
    let (snapshots, segments) = read_files(directory, &names, newest_snapshot, decode)?;

    let mut loaded = Loaded {
        metadata: Metadata::default(),
        snapshot: snapshots.intact,
        damage: Vec::new(),
        harmless_damage: Vec::new(),
        commits: CommitHistory::default(),
        is_cut: false,
        segments: Vec::new(),
        snapshot_files_to_remove: Vec::new(),
        snapshot_files_to_set_aside: Vec::new(),
    };

    let base = loaded.base();
    let placed = placement::place(segments, base, newest_snapshot);
    loaded.segments = chain::judge(base, placed);

    // The metadata is compared with the log, so it is read when the log is known.
    let (metadata, damage) = Metadata::load(directory, &names, loaded.end().term)?;
    loaded.metadata = metadata;
    loaded.damage = damage;

    // The snapshots come first. A damaged snapshot leaves a gap before the segments after it, and
    // the report names the cause instead of the gap.
    loaded.report_snapshots(&names, snapshots.unusable);
    loaded.report_segments();
    if let Some(commits) = commits {
        loaded.compare_with_commits(commits);
    }
    Ok(loaded)
}

/// Like [`load`], for a decoder that also accepts a snapshot of which parts are lost. An older
/// snapshot and the log replace such a snapshot, if they bring parts back and lose no others.
///
/// `lost_parts` may take long, and is called only if the newest snapshot `is_damaged`.
pub fn load_best<T: Send>(
    directory: &dyn Directory,
    decode: Decode<'_, T>,
    is_damaged: fn(&T) -> bool,
    lost_parts: fn(&T) -> BTreeSet<Vec<u8>>,
) -> io::Result<Loaded<T>> {
    let newest = load(directory, decode)?;
    let lost_in_newest = match &newest.snapshot {
        Some(snapshot) if is_damaged(&snapshot.state) => lost_parts(&snapshot.state),
        _ => return Ok(newest),
    };

    let decode_better = |input: &mut dyn io::Read, has_checksum| {
        let state = decode(input, has_checksum)?;
        let lost = lost_parts(&state);
        if !lost.is_subset(&lost_in_newest) || lost == lost_in_newest {
            return Err(io::Error::other("a database has lost its first page"));
        }
        Ok(state)
    };
    let older = load(directory, &decode_better)?;

    let is_usable = older.damage.is_empty() || !newest.damage.is_empty();
    let has_all = is_usable && older.end() == newest.end();
    Ok(if has_all { older } else { newest })
}

impl<T> Loaded<T> {
    /// The index of the first entry, which is at most the one after the snapshot.
    pub fn first_index(&self) -> u64 {
        match self.log().next() {
            Some(oldest) => oldest.first_index,
            None => self.base().index + 1,
        }
    }

    /// The readable entries.
    pub fn entries(&self) -> impl Iterator<Item = &Entry> {
        self.log().flat_map(|placed| &placed.segment.entries)
    }

    /// The readable entries, without a copy.
    pub fn into_entries(self) -> impl Iterator<Item = Entry> {
        let segments = self.segments.into_iter();
        let log = segments.filter(|(_, verdict)| verdict.is_in_log());
        log.flat_map(|(placed, _)| placed.segment.entries)
    }

    /// The highest term and the last index in snapshot and entries; zeros without both.
    pub fn end(&self) -> Position {
        let mut end = self.base();

        // The last entry need not have the highest term: libdqlite's recovery writes the term 1.
        for entry in self.entries() {
            end.term = end.term.max(entry.term);
        }

        if let Some(newest) = self.log().last() {
            end.index = newest.next_index() - 1;
        }
        end
    }

    /// The last entry of the intact snapshot; zeros without one.
    fn base(&self) -> Position {
        match &self.snapshot {
            Some(snapshot) => snapshot.name.last,
            None => Position::default(),
        }
    }

    /// The segments that form the log, oldest first.
    fn log(&self) -> impl Iterator<Item = &PlacedSegment> {
        let segments = self.segments.iter();
        let log = segments.filter(|(_, verdict)| verdict.is_in_log());
        log.map(|(placed, _)| placed)
    }

    /// Reports the unusable snapshots, and decides what the repair does with their files.
    fn report_snapshots(
        &mut self,
        names: &BTreeSet<String>,
        unusable: Vec<(SnapshotName, Defect)>,
    ) {
        let last_index = self.end().index;
        let has_page_file = names.contains(names::PAGES);

        let has_gap = (self.segments.iter()).any(|(_, it)| matches!(it, Verdict::Unreachable(_)));
        let log_is_detached = has_gap && last_index == self.base().index;

        for (name, defect) in unusable {
            let files = name.files().into_iter().filter(|it| names.contains(it));
            let is_needed = name.last.index > last_index;

            match defect.into_damage(name, is_needed, log_is_detached) {
                None => self.snapshot_files_to_remove.extend(files),
                // `snapshot-1-8-MS` is damaged, but `snapshot-1-4-MS` and the segment `5-9` have
                // all entries. The page file still has the pages of the older snapshot.
                Some(damage) if has_page_file && !is_needed => {
                    self.harmless_damage.push(damage);
                    self.snapshot_files_to_remove.extend(files);
                }
                Some(damage) => {
                    self.is_cut |= is_needed;
                    self.damage.push(damage);
                    self.snapshot_files_to_set_aside.extend(files);
                }
            }
        }
    }

    /// Reports the damaged and the misplaced segments.
    fn report_segments(&mut self) {
        for (placed, verdict) in &self.segments {
            let file = placed.segment.name.to_string();

            let Some(problem) = verdict.problem() else {
                if let Some(damage) = placed.damage() {
                    self.harmless_damage.push(Damage::new(file, damage));
                }
                continue;
            };

            // Damage in `5-9` also puts `10-12` and `open-013` out of reach. Only `5-9` is named.
            let is_consequence = self.is_cut && matches!(verdict, Verdict::Unreachable(_));
            if !is_consequence {
                self.damage.push(Damage::new(file, problem));
            }
            self.is_cut = true;
        }
    }

    /// Keeps the history if the log has its entries. Otherwise reports the end of the log as lost.
    ///
    /// The segments cannot show that the newest of them is gone, or has become zeros.
    fn compare_with_commits(&mut self, commits: CommitHistory) {
        let (committed, end) = (commits.last(), self.end().index);

        // Without a term, the history is left from raft's files that were moved away. And if
        // damage has cut the log, the report names that cause.
        if self.metadata.term() == 0 || self.is_cut {
            return;
        }

        if committed.index <= end {
            // A copy over an older copy can leave the history of another log.
            let entry = self.log().find_map(|placed| placed.entry(committed.index));
            if entry.is_none_or(|entry| entry.term == committed.term) {
                self.commits = commits;
            }
            return;
        }

        // The history names only synced entries, so even a single missing one is no torn write.
        let what = format!(
            "ends with entry {end}, but the entries up to {} were committed; its newest segment \
             is missing, or has lost its end",
            committed.index
        );
        self.damage.push(Damage::new("log", what));
        self.is_cut = true;
    }
}

/// Reads the snapshots and the segments. A large snapshot is read on a second thread.
fn read_files<T: Send>(
    directory: &dyn Directory,
    names: &BTreeSet<String>,
    newest_snapshot: Option<SnapshotName>,
    decode: Decode<'_, T>,
) -> io::Result<(Snapshots<T>, Vec<Segment>)> {
    let snapshot_bytes = match newest_snapshot {
        Some(name) => directory.open(&name.data())?.size()?,
        None => 0,
    };

    if snapshot_bytes < THREADED_BYTES {
        let snapshots = read_snapshots(directory, names, decode)?;
        let segments = read_segments(directory, names)?;
        return Ok((snapshots, segments));
    }

    thread::scope(|scope| {
        let snapshot_thread = thread::Builder::new()
            .name("dqlite-load".to_owned())
            .spawn_scoped(scope, || read_snapshots(directory, names, decode))?;

        let segments = read_segments(directory, names)?;

        match snapshot_thread.join() {
            Ok(snapshots) => Ok((snapshots?, segments)),
            Err(payload) => panic::resume_unwind(payload),
        }
    })
}

/// Reads all segments, in the order of their names.
fn read_segments(directory: &dyn Directory, names: &BTreeSet<String>) -> io::Result<Vec<Segment>> {
    let mut segments = Vec::new();
    for name in names::segments(names) {
        segments.push(Segment::read(directory, name)?);
    }
    Ok(segments)
}
