//! Keeps the raft log small in relation to the data.
//!
//! The engine holds the log in memory and reads it at every start, besides the databases. It counts
//! entries: with large transactions, the last 8192 of them are many times the data. So a snapshot
//! is taken as soon as the log since the last one has a quarter of the size of the data, and only
//! the entries since the snapshot before remain. With them, the older snapshot can replace a
//! damaged one. If the data leaves too little memory for such a log, snapshots come sooner.
//!
//! A snapshot writes all data. With gigabytes, one for every 1024 small transactions would keep the
//! disk busy without a pause, so this number grows with the data.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::task::spawn_blocking;
use tokio::time::sleep;

use super::integrity::{closed, snapshot_numbers};
use super::older_snapshot;
use super::snapshot_file::{content_bytes, unfinished, wait_until_finished};
use crate::engine::{SnapshotNumbers, SnapshotSettings};

const INTERVAL: Duration = Duration::from_millis(500);
/// A log of this size is never too large.
const MIN_LIMIT_BYTES: u64 = 32 << 20;
/// The limit is this part of the data.
const DATA_PARTS: u64 = 4;
/// The limit when the data fills the memory. The log then fits into the reserve above it.
const FULL_DATA_PARTS: u64 = 16;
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
}

/// Adjusts the settings of the engine to the size of its log, for as long as the node runs.
pub(crate) async fn run(
    directory: PathBuf,
    settings: SnapshotSettings,
    most: SnapshotNumbers,
    memory_limit: Option<u64>,
) {
    let directory = Arc::new(directory);
    loop {
        let (directory, settings) = (Arc::clone(&directory), settings.clone());
        let checked = spawn_blocking(move || {
            settings.set(numbers(&LogFiles::read(&directory)?, most, memory_limit));
            let begun = Instant::now();
            if let Some(file) = unfinished(&directory)? {
                if let Err(reason) = older_snapshot::remove_if_large(&directory, &file) {
                    tracing::debug!("the older snapshot stays: {reason}");
                }
                wait_until_finished(&file);
            }
            io::Result::Ok(begun.elapsed())
        });
        // After a snapshot, the engine deletes files before it shortens the log in memory. Until
        // then the settings stay as they are.
        let pause = match checked.await {
            Ok(Ok(written)) => INTERVAL.max(written / 4),
            // A file was deleted meanwhile, or the disk fails, which the engine reports.
            _ => INTERVAL,
        };
        sleep(pause).await;
    }
}

impl LogFiles {
    fn read(directory: &Path) -> io::Result<Self> {
        let mut found = Self::default();
        let mut newest = None;
        for entry in fs::read_dir(directory)? {
            let entry = entry?;
            let name = entry.file_name().to_string_lossy().into_owned();
            if let Some((first, last)) = closed(&name) {
                found.segments.push((first, last, entry.metadata()?.len()));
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
    let new = files.segments.iter().filter(|(_, last, _)| *last > index);
    let bytes: u64 = new.map(|(.., bytes)| bytes).sum();
    let last = files.segments.last().map_or(index, |(_, last, _)| *last);
    let entries = last.saturating_sub(index);
    let threshold = if bytes >= limit {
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
        // With 800 MiB of data, the log may have 200 MiB.
        assert_eq!(pair(&files((60, 800 * MIB), &bulk)), (6144, 6144));
        assert_eq!(pair(&files((50, 800 * MIB), &bulk)), (50, 54));
    }

    #[test]
    fn log_gets_shorter_as_the_data_fills_the_memory() {
        let limit = |data| limit_bytes(data * MIB, Some(4000 * MIB)) / MIB;
        assert_eq!([100, 2000, 3000, 4800].map(limit), [32, 500, 250, 300]);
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
