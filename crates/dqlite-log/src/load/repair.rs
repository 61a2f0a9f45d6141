//! Makes the files of a directory say what the loader has decided.
//!
//! A crash can interrupt any step. The order of the steps makes the next load find the same log.

use std::io::{self, Write as _};
use std::thread;
use std::time::SystemTime;

use super::Loaded;
use super::chain::Verdict;
use super::placement::PlacedSegment;
use crate::block_writer::{PIECE_BYTES, create_atomically};
use crate::directory::{Directory, File};
use crate::encoding::to_usize;
use crate::entry::{Entry, EntryKind};
use crate::members::{self, Member};
use crate::names::{ASIDE_PREFIX, COMMITTED, RESERVE, SegmentName, TEMPORARY_PREFIX};
use crate::segment::{self, Tail};

/// A file system needs up to a second to free a gigabyte, so a thread frees larger files.
const SLOW_REMOVAL_BYTES: u64 = 64 << 20;

impl<T> Loaded<T> {
    /// Leaves only closed, synced segments with the readable entries. Damaged files are set aside,
    /// so the caller must first look at the [`damage`](Self::damage).
    pub fn repair(&self, directory: &dyn Directory) -> io::Result<()> {
        // A killed process leaves names that are not durable, and the verdict rests on them. If
        // `snapshot-2-20-MS` is such a name, a power failure could lose it, and keep our
        // removal of the segment `1-9` that the snapshot replaces.
        directory.sync()?;

        // A history that the loader has not kept goes before the log changes. Beside `5-6`, it
        // would prove the loss of an entry 7 that has passed for a torn write in `open-05`.
        if self.commits.last().index == 0 && directory.list()?.contains(COMMITTED) {
            directory.remove(COMMITTED)?;
            directory.sync()?;
        }

        // This frees space on a full disk before the later steps create files.
        remove_temporary_files(directory)?;

        self.metadata.repair(directory)?;

        for damage in &self.harmless_damage {
            tracing::warn!("{damage}; no entry is lost, but check the disk");
        }

        // The segments precede the snapshots. Without a closed segment, libdqlite's `open-1` begins
        // with entry 9 because `snapshot-1-8-MS` exists, even if that is damaged. If the snapshot
        // went first, the next load would take entry 9 for entry 5, after `snapshot-1-4-MS`.
        self.repair_segments(directory)?;

        // The data of a snapshot goes first, and each step is synced. Otherwise a crash could keep
        // a damaged `snapshot-1-7-MS` without `checksum-1-7-MS`, and the next load would accept it.
        for name in &self.snapshot_files_to_set_aside {
            set_aside(directory, name)?;
            directory.sync()?;
        }
        for name in &self.snapshot_files_to_remove {
            directory.remove(name)?;
            directory.sync()?;
        }

        directory.sync()
    }

    /// Repairs the directory, and appends a list of members without any election. This bootstraps
    /// a cluster in an empty directory, and recovers one in any other.
    ///
    /// The entry gets a new, stored term. Logs and snapshots are ordered by their terms first, so
    /// with an older term they would count as outdated.
    pub fn force_members(
        mut self,
        directory: &dyn Directory,
        members: &[Member],
    ) -> io::Result<()> {
        self.repair(directory)?;

        // The term precedes the entry. In the other order, a crash in a bootstrap would leave the
        // segment `1-1` without metadata, which is damage.
        let term = self.metadata.term() + 1;
        self.metadata.store(directory, term, 0)?;

        let entry = Entry {
            term,
            kind: EntryKind::Members,
            data: members::encode(members),
        };
        segment::create_closed(directory, self.end().index + 1, &[entry])
    }

    /// Repairs the segments in three passes. Each change is durable before the next begins.
    ///
    /// The order matters because a segment can depend on those before it: an open segment of
    /// libdqlite for its indexes, and a part of a replaced log for its verdict.
    fn repair_segments(&self, directory: &dyn Directory) -> io::Result<()> {
        // 1. The segments outside the log, except closed leftovers.
        //
        // `open-1` has the entries 5 and 6, and then damage. If it became `5-6` while `open-2`
        // exists, the next load would take the first entry of `open-2` for entry 7.
        //
        // The newest goes first. `5-9` is missing between `1-4` and `10-12`. If `10-12` went before
        // `open-3`, the next load would take the first entry of `open-3` for entry 5.
        for (placed, verdict) in self.segments.iter().rev() {
            if !verdict.is_in_log() && !is_closed_leftover(placed, verdict) {
                repair_segment(directory, placed, verdict)?;
            }
        }

        // 2. The segments of the log, oldest first.
        //
        // `open-1` has the entries 5 and 6, and `open-2` has 7 and 8. If `open-2` became `7-8`
        // first, the next load would place `open-1` after it, at entry 9.
        for (placed, verdict) in &self.segments {
            if verdict.is_in_log() {
                repair_segment(directory, placed, verdict)?;
            }
        }

        // 3. The closed leftovers.
        //
        // A snapshot up to entry 8 covers a damaged `2-4`, and `open-1` begins with entry 5. If
        // `2-4` went before pass 2, the next load would place `open-1` after the snapshot, at 9.
        //
        // The newest goes first. `10-12` is a leftover because it continues `5-9`, which
        // contradicts the leader's snapshot. Without `5-9`, it would seem to lie after a gap.
        for (placed, verdict) in self.segments.iter().rev() {
            // Pass 2 has renamed an intact `open-05` over a damaged `5-9`. The name of that
            // leftover now belongs to the log.
            let is_reused = || self.log().any(|it| it.closed_name() == placed.segment.name);

            if is_closed_leftover(placed, verdict) && !is_reused() {
                repair_segment(directory, placed, verdict)?;
            }
        }

        Ok(())
    }
}

impl PlacedSegment {
    /// The name of a closed segment with the readable entries.
    fn closed_name(&self) -> SegmentName {
        assert!(!self.is_empty(), "a closed segment has entries");
        SegmentName::Closed(self.first_index, self.next_index() - 1)
    }
}

fn is_closed_leftover(placed: &PlacedSegment, verdict: &Verdict) -> bool {
    *verdict == Verdict::Leftover && !placed.segment.name.is_open()
}

/// Carries out the verdict on one segment, durably.
fn repair_segment(
    directory: &dyn Directory,
    placed: &PlacedSegment,
    verdict: &Verdict,
) -> io::Result<()> {
    let segment = &placed.segment;
    let name = segment.name.to_string();

    if let Tail::Torn(what) = &segment.tail {
        tracing::info!("{name}: drops a write that a crash has interrupted ({what})");
    }

    match verdict {
        Verdict::Leftover => directory.remove(&name)?,
        Verdict::Unreachable(_) | Verdict::Inconsistent(_) => set_aside(directory, &name)?,

        Verdict::Used if segment.name.is_open() => close(directory, placed)?,
        Verdict::Cut(_) if segment.name.is_open() => {
            // Closing cuts off the damaged rest, so the operator's copy is made first.
            copy(directory, &name, &aside_name(&name))?;
            close(directory, placed)?;
        }

        Verdict::Used if segment.tail == Tail::Clean => return Ok(()),

        // In both cases the readable entries are durable in a new segment before the damaged one
        // goes. In the other order, a crash would lose them.
        Verdict::Used => {
            segment::create_closed(directory, placed.first_index, &segment.entries)?;

            // If the damage lies after the last entry, the new file has replaced the old one.
            if placed.closed_name() != segment.name {
                directory.remove(&name)?;
            }
        }
        Verdict::Cut(_) => {
            assert_ne!(
                placed.closed_name(),
                segment.name,
                "the repaired segment would be set aside"
            );
            segment::create_closed(directory, placed.first_index, &segment.entries)?;
            set_aside(directory, &name)?;
        }
    }

    directory.sync()
}

/// Closes an open segment after its readable entries.
fn close(directory: &dyn Directory, placed: &PlacedSegment) -> io::Result<()> {
    let name = placed.segment.name;
    let file = directory.edit(&name.to_string())?;

    let entries = placed.first_index..placed.next_index();
    segment::close(directory, name, &*file, entries, placed.segment.valid_bytes)
}

/// Removes spare segments and unfinished files. A file that stays does no harm.
fn remove_temporary_files(directory: &dyn Directory) -> io::Result<()> {
    for name in directory.list()? {
        // On a full disk, another program could take the space of the reserve at once.
        if !name.starts_with(TEMPORARY_PREFIX) || name == RESERVE || name == COMMITTED {
            continue;
        }

        // An open file keeps its blocks until it is closed, so the removal returns at once.
        let opened = directory.open(&name);
        if let Err(reason) = directory.remove(&name) {
            tracing::debug!("{reason}");
        }

        if let Ok(file) = opened
            && let Ok(size) = file.size()
            && size > SLOW_REMOVAL_BYTES
        {
            close_in_background(file);
        }
    }
    Ok(())
}

fn close_in_background(file: Box<dyn File>) {
    let thread = thread::Builder::new().name("dqlite-unlink".to_owned());
    // If no thread starts, the closure is dropped here, and closes the file.
    let _ = thread.spawn(move || drop(file));
}

/// Creates a durable copy of a file.
fn copy(directory: &dyn Directory, from: &str, to: &str) -> io::Result<()> {
    let source = directory.open(from)?;
    let size = source.size()?;
    let mut buffer = vec![0; PIECE_BYTES];

    create_atomically(directory, to, |output| {
        for offset in (0..size).step_by(PIECE_BYTES) {
            let length = to_usize(size - offset).min(PIECE_BYTES);
            source.read_at(&mut buffer[..length], offset)?;
            output.write_all(&buffer[..length])?;
        }
        Ok(())
    })
}

/// Renames a file so that no loader reads it. The caller syncs the directory.
fn set_aside(directory: &dyn Directory, name: &str) -> io::Result<()> {
    directory.rename(name, &aside_name(name))
}

fn aside_name(name: &str) -> String {
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    format!("{ASIDE_PREFIX}{}-{name}", now.as_nanos())
}
