//! Keeps the raft log small in relation to the data.
//!
//! The engine holds the log in memory and reads it at every start, besides the databases. It counts
//! entries: with large transactions, the last 8192 of them are many times the data. So a snapshot
//! is taken as soon as the log since the last one has a sixth of the size of the data, and only
//! the entries since the snapshot before remain. With them, the older snapshot can replace a
//! damaged one. If the data leaves too little memory for such a log, snapshots come sooner.
//!
//! A snapshot writes all data. With gigabytes, one for every 1024 small transactions would keep the
//! disk busy without a pause, so this number grows with the data.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio::task::spawn_blocking;
use tokio::time::{MissedTickBehavior, interval};

use super::integrity::{closed, snapshot_numbers};
use super::log_at_rest::{Look, Rest, write_entry};
use super::older_snapshot;
use super::snapshot_file::{content_bytes, unfinished};
use crate::engine::hooks::is_growth_forbidden;
use crate::engine::{SnapshotNumbers, SnapshotSettings, raft_memory};
use crate::node_context::NodeContext;

const INTERVAL: Duration = Duration::from_millis(500);
/// The engine is given so many intervals to delete the files that a snapshot has replaced.
const MAX_CLEANUP_INTERVALS: u32 = 120;
/// A log of this size is never too large.
const MIN_LIMIT_BYTES: u64 = 32 << 20;
/// The limit is this part of the data.
const DATA_PARTS: u64 = 6;
/// The limit when the data fills the memory. The log then fits into the reserve above it.
const FULL_DATA_PARTS: u64 = 16;
/// At rest, the logs in memory may have this share of the data in percent, and twice the minimum.
const REST_PERCENT: u64 = 40;
/// More than one segment of the log. The entries in an open segment are not counted, and new ones
/// arrive before the snapshot begins.
const UNCOUNTED_BYTES: u64 = 16 << 20;
/// The configured number of entries between two snapshots counts for so much data.
const DATA_PER_THRESHOLD: u64 = 128 << 20;
/// The number grows no further. *Engine*: a member that was away gets up to three times as many
/// entries in one message, which has room for 262,000.
const MAX_SCALED_THRESHOLD: u32 = 65_000;

/// The files that the log consists of.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct LogFiles {
    /// The last entry in the newest snapshot, and the size of the databases in it.
    snapshot: (u64, u64),
    /// First entry, last entry and size of the closed segments, oldest first.
    segments: Vec<(u64, u64, u64)>,
    /// The size of open segments that one large entry has overfilled. The next entry closes them.
    overfilled_bytes: u64,
    /// The snapshot that the engine is writing.
    unfinished: Option<PathBuf>,
}

/// The numbers that were set last.
///
/// *Engine*: it reads the number of trailing entries twice. The one at the beginning of a snapshot
/// counts for the disk. The one after the old files are deleted counts for the memory. If it rose
/// in between, all entries would stay in memory.
#[derive(Debug)]
struct Setting {
    numbers: SnapshotNumbers,
    /// The last entry in the newest snapshot.
    snapshot: u64,
    /// For how many more intervals the engine may be deleting files.
    cleanup: u32,
}

/// Adjusts the settings of the engine to the size of its log, for as long as the node runs.
pub(crate) async fn run(node: &NodeContext, settings: SnapshotSettings, memory_limit: Option<u64>) {
    let most = SnapshotNumbers {
        threshold: node.config.snapshot_threshold,
        trailing: node.config.snapshot_trailing,
    };
    let (mut setting, mut rest) = (None, Rest::default());
    let mut ticks = interval(INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        let directory = node.dir.path().to_owned();
        // It fails if a file was deleted meanwhile, or if the disk fails, which the engine reports.
        let Ok(Ok(files)) = spawn_blocking(move || read_and_make_room(&directory)).await else {
            continue;
        };
        let mut wanted = numbers(&files, most, memory_limit);
        let setting = setting.get_or_insert_with(|| Setting::new(&files, most));
        if let Some(raft) = raft_memory::read() {
            // A full node refuses most writes, so its log may never reach the limit.
            let blocks_growth = is_growth_forbidden() && files.new_bytes() > 0;
            rest.update(Look {
                raft,
                closed: files.last_closed(),
                keeps_too_much: files.keeps_too_much() || blocks_growth,
                is_busy: files.unfinished.is_some() || setting.is_cleaning(&files),
            });
            if rest.wants_snapshot() {
                wanted = numbers_at_rest(&files, raft.applied, most, memory_limit);
            }
        }
        let is_set = settings.set(setting.update(&files, wanted, files.is_too_long(memory_limit)));
        if is_set
            && rest.wants_entry()
            && let Err(reason) = write_entry(&node.engine).await
        {
            tracing::debug!("write an entry for a snapshot: {reason}");
        }
    }
}

fn read_and_make_room(directory: &Path) -> io::Result<LogFiles> {
    let files = LogFiles::read(directory)?;
    if let Some(file) = &files.unfinished
        && let Err(reason) = older_snapshot::remove_if_large(directory, file)
    {
        tracing::debug!("the older snapshot stays: {reason}");
    }
    Ok(files)
}

impl Setting {
    /// `numbers` are those of the start, at which the engine may have begun a snapshot.
    const fn new(files: &LogFiles, numbers: SnapshotNumbers) -> Self {
        Self {
            numbers,
            snapshot: files.snapshot.0,
            cleanup: 0,
        }
    }

    const fn is_cleaning(&self, files: &LogFiles) -> bool {
        self.cleanup > 0 || files.snapshot.0 != self.snapshot
    }

    /// Returns the numbers to set. If the next snapshot `is_due`, it begins as soon as it can.
    fn update(
        &mut self,
        files: &LogFiles,
        wanted: SnapshotNumbers,
        is_due: bool,
    ) -> SnapshotNumbers {
        let (index, _) = files.snapshot;
        let kept_from = index.saturating_sub(self.numbers.trailing.into());
        let has_old_files = (files.segments.first()).is_some_and(|(_, last, _)| *last <= kept_from);
        self.cleanup = match self.cleanup {
            0 if index != self.snapshot => MAX_CLEANUP_INTERVALS,
            left if has_old_files => left.saturating_sub(1),
            // The memory follows the files.
            left => left.saturating_sub(1).min(1),
        };
        self.snapshot = index;
        self.numbers.threshold = wanted.threshold;
        if files.unfinished.is_none() && (self.cleanup == 0 || is_due) {
            self.numbers.trailing = wanted.trailing;
        }
        self.numbers
    }
}

impl LogFiles {
    fn read(directory: &Path) -> io::Result<Self> {
        let mut found = Self {
            unfinished: unfinished(directory)?,
            ..Self::default()
        };
        let mut newest = None;
        for entry in fs::read_dir(directory)? {
            let entry = entry?;
            let name = entry.file_name().to_string_lossy().into_owned();
            if let Some((first, last)) = closed(&name) {
                found.segments.push((first, last, entry.metadata()?.len()));
            } else if name.starts_with("open-") {
                let bytes = Some(entry.metadata()?.len()).filter(|bytes| *bytes > UNCOUNTED_BYTES);
                found.overfilled_bytes += bytes.unwrap_or(0);
            } else if let Some((term, index, _)) = snapshot_numbers(&name) {
                newest = newest.max(Some((term, index, entry.path())));
            }
        }
        if let Some((_, index, path)) = newest {
            let file = File::open(path)?;
            let bytes = content_bytes(&file)?.unwrap_or(file.metadata()?.len());
            found.snapshot = (index, bytes);
        }
        found.segments.sort_unstable();
        Ok(found)
    }

    /// The size of the log since the newest snapshot.
    fn new_bytes(&self) -> u64 {
        let new = (self.segments.iter()).filter(|(_, last, _)| *last > self.snapshot.0);
        new.map(|(.., bytes)| bytes).sum()
    }

    fn last_closed(&self) -> u64 {
        (self.segments.last()).map_or(self.snapshot.0, |(_, last, _)| *last)
    }

    /// The new entries count twice, because SQLite's logs may still have them.
    fn keeps_too_much(&self) -> bool {
        let all: u64 = self.segments.iter().map(|(.., bytes)| bytes).sum();
        let kept = all + self.new_bytes() + 2 * self.overfilled_bytes;
        kept > self.snapshot.1 / 100 * REST_PERCENT + 2 * MIN_LIMIT_BYTES
    }

    fn is_too_long(&self, memory_limit: Option<u64>) -> bool {
        self.new_bytes() >= limit_bytes(self.snapshot.1, memory_limit)
    }
}

/// The settings that keep the log within its limit.
fn numbers(
    files: &LogFiles,
    configured: SnapshotNumbers,
    memory_limit: Option<u64>,
) -> SnapshotNumbers {
    let (index, data) = files.snapshot;
    let most = scaled(configured, data);
    let limit = limit_bytes(data, memory_limit);
    let bytes = files.new_bytes();
    let entries = files.last_closed().saturating_sub(index);
    let threshold = if files.is_too_long(memory_limit) {
        entries.max(1)
    } else {
        most.threshold.into()
    };
    let uncounted = (entries * UNCOUNTED_BYTES).checked_div(bytes);
    let trailing = uncounted.map_or(u64::MAX, |uncounted| {
        (entries + uncounted).max(within(&files.segments, limit))
    });
    let at_most = |number: u64, most: u32| u32::try_from(number).map_or(most, |n| n.min(most));
    let threshold = at_most(threshold, most.threshold);
    SnapshotNumbers {
        threshold,
        trailing: at_most(trailing, most.trailing).max(threshold),
    }
}

/// The settings for a snapshot at the entry after `applied`, with at most `most` trailing entries.
fn numbers_at_rest(
    files: &LogFiles,
    applied: u64,
    most: SnapshotNumbers,
    memory_limit: Option<u64>,
) -> SnapshotNumbers {
    let (index, data) = files.snapshot;
    let fitting = within(&files.segments, limit_bytes(data, memory_limit));
    let kept_after = index.min(files.last_closed().saturating_sub(fitting));
    let trailing = u32::try_from(applied.saturating_sub(kept_after) + 1).unwrap_or(u32::MAX);
    SnapshotNumbers {
        threshold: 1,
        trailing: trailing.min(scaled(most, data).trailing),
    }
}

/// The size of the log that causes a snapshot. The memory holds twice as much, and the entries that
/// arrive while the snapshot is written.
fn limit_bytes(data: u64, memory_limit: Option<u64>) -> u64 {
    let free = memory_limit.unwrap_or(u64::MAX).saturating_sub(data);
    let limit = (free / 4).clamp(data / FULL_DATA_PARTS, data / DATA_PARTS);
    limit.max(MIN_LIMIT_BYTES)
}

/// The highest numbers for so many bytes of data.
fn scaled(configured: SnapshotNumbers, data: u64) -> SnapshotNumbers {
    let factor = u32::try_from(data / DATA_PER_THRESHOLD).unwrap_or(u32::MAX);
    let threshold = configured
        .threshold
        .saturating_mul(factor)
        .min(MAX_SCALED_THRESHOLD);
    if threshold <= configured.threshold {
        return configured;
    }
    // Entries also arrive while the snapshot is written.
    let trailing = configured.trailing.max(threshold * 2);
    SnapshotNumbers {
        threshold,
        trailing,
    }
}

/// The number of entries in the newest segments that together have at most this size.
fn within(segments: &[(u64, u64, u64)], limit: u64) -> u64 {
    let mut left = limit;
    let fits = segments.iter().rev().take_while(|(.., bytes)| {
        let fits = *bytes <= left;
        left = left.saturating_sub(*bytes);
        fits
    });
    fits.map(|(first, last, _)| last.saturating_sub(*first) + 1)
        .sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    const MOST: SnapshotNumbers = SnapshotNumbers {
        threshold: 1024,
        trailing: 8192,
    };
    const MIB: u64 = 1 << 20;

    fn files(snapshot: (u64, u64), segments: &[(u64, u64, u64)]) -> LogFiles {
        LogFiles {
            snapshot,
            segments: segments.to_vec(),
            ..LogFiles::default()
        }
    }

    fn pair(files: &LogFiles) -> (u32, u32) {
        let numbers = numbers(files, MOST, None);
        (numbers.threshold, numbers.trailing)
    }

    #[test]
    fn small_transactions_leave_the_configured_numbers() {
        assert_eq!(pair(&files((0, 0), &[])), (1024, 8192));
        let small = [(1, 1000, 8 * MIB), (1001, 2000, 8 * MIB)];
        assert_eq!(pair(&files((1000, 10 * MIB), &small)), (1024, 3000));
    }

    #[test]
    fn large_log_causes_a_snapshot_and_only_its_entries_remain() {
        // Ten entries of 4 MiB in each segment.
        let bulk: Vec<_> = (0..10)
            .map(|n| (10 * n + 1, 10 * n + 10, 40 * MIB))
            .collect();
        assert_eq!(pair(&files((0, 0), &bulk[..1])), (10, 14));
        // With 1200 MiB of data, the log may have 200 MiB.
        assert_eq!(pair(&files((60, 1200 * MIB), &bulk)), (9216, 9216));
        assert_eq!(pair(&files((50, 1200 * MIB), &bulk)), (50, 54));
    }

    #[test]
    fn trailing_stays_until_the_engine_has_shortened_the_log() {
        let bulk: Vec<_> = (0..10)
            .map(|n| (10 * n + 1, 10 * n + 10, 40 * MIB))
            .collect();
        let before = files((50, 1200 * MIB), &bulk);
        let mut setting = Setting::new(&before, numbers(&before, MOST, None));
        let mut update = |files: &LogFiles| {
            let wanted = numbers(files, MOST, None);
            let set = setting.update(files, wanted, files.is_too_long(None));
            (set.threshold, set.trailing)
        };
        let mut writing = before.clone();
        writing.unfinished = Some("tmp-Ab3dE6".into());
        writing.segments.push((101, 900, MIB));
        assert_eq!(update(&writing), (850, 54));
        for _ in 0..20 {
            assert_eq!(update(&files((100, 1200 * MIB), &bulk)), (9216, 54));
        }
        let shortened = files((100, 1200 * MIB), &bulk[4..]);
        assert_eq!(update(&shortened), (9216, 54));
        assert_eq!(update(&shortened), (9216, 18_432));
    }

    #[test]
    fn two_snapshots_at_rest_free_a_transaction_as_large_as_the_data() {
        let trailing = |files: &LogFiles, applied| {
            assert!(files.keeps_too_much());
            numbers_at_rest(files, applied, MOST, None).trailing
        };
        let (large, small) = ((11, 11, 300 * MIB), (12, 12, 4096));
        // The first keeps the entries that the snapshot before it needs.
        assert_eq!(trailing(&files((10, MIB), &[large]), 11), 2);
        assert_eq!(trailing(&files((12, 300 * MIB), &[large, small]), 12), 2);
        assert!(!files((13, 300 * MIB), &[small]).keeps_too_much());
    }

    #[test]
    fn log_gets_shorter_as_the_data_fills_the_memory() {
        let limit = |data| limit_bytes(data * MIB, Some(4000 * MIB)) / MIB;
        assert_eq!([100, 2000, 3000, 4800].map(limit), [32, 333, 250, 300]);
    }

    #[test]
    fn much_data_gets_fewer_snapshots() {
        let numbers = |mebibytes| pair(&files((1000, mebibytes * MIB), &[]));
        assert_eq!(numbers(255), (1024, 8192));
        assert_eq!(numbers(2048), (16_384, 32_768));
        assert_eq!(numbers(100_000), (65_000, 130_000));
    }

    #[test]
    fn files_of_a_directory_are_read() {
        let directory = tempfile::tempdir().unwrap();
        for (name, size) in [
            ("0000000000000011-0000000000000012", 7),
            ("0000000000000001-0000000000000010", 5),
            ("snapshot-1-9-5", 3),
            ("snapshot-1-10-7", 4),
            ("snapshot-1-10-7.meta", 9),
            ("open-3", 8),
        ] {
            fs::write(directory.path().join(name), vec![0; size]).unwrap();
        }
        let read = LogFiles::read(directory.path()).unwrap();
        assert_eq!(read, files((10, 4), &[(1, 10, 5), (11, 12, 7)]));
    }
}
