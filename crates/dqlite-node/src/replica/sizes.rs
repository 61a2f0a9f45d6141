//! Divides the node's memory between the data, the cache and the log. PURE.
//!
//! Raft holds the log in memory, and the store holds the pages that the log has changed. Each takes
//! the part that a checkpoint is writing, and up to `pause_bytes` after that part.
//!
//! A checkpoint is due when it is worth its price, or when the log must go:
//!
//! | the entries since the last one | limit |
//! | --- | --- |
//! | are as large as a snapshot of format 1 | the size of the data |
//! | take their share of the memory | [`LOG_PARTS`], for the log and for the changed pages each |
//! | would delay a start after a crash by about 2 s | [`MAX_REPLAYED_PAGES`] |
//!
//! A checkpoint into the page file always waits for one of the last two. The longer it waits, the
//! more changes of a hot page share one write.

use std::time::Duration;

use dqlite_raft::Compaction;

use crate::config::NodeConfig;

const MIB: u64 = 1 << 20;
pub(crate) const DEFAULT_THRESHOLD_BYTES: u64 = 128 * MIB;
/// The cache of a node without a memory limit.
const UNLIMITED_CACHE_BYTES: u64 = 1 << 30;
/// The data in memory, and later the cache, take this part of the memory limit.
const DATA_PARTS: u64 = 4;
const MAX_LOG_BYTES: u64 = 32 * MIB;
/// The log between two checkpoints does not exceed this part of the memory limit.
const LOG_PARTS: u64 = 16;
/// The changed pages take as much as the log, or half of that part, up to this size. A failed
/// checkpoint then still has the other half, before the log counts as full.
const MAX_CHANGED_BYTES: u64 = 128 * MIB;
/// Less log is not worth the syncs of a snapshot, however small the data is.
const MIN_LOG_BYTES: u64 = 4 * MIB;
/// The number of differences that a start applies in about 2 s.
const MAX_REPLAYED_PAGES: u64 = 400_000;
/// Raft needs about half as much memory for each entry, besides its data.
const BYTES_PER_ENTRY: u64 = 512;
const MAX_PAUSE_BYTES: u64 = 64 * MIB;
/// The space that the disk keeps for the log, in addition to the room for two checkpoints.
const LOG_RESERVE_BYTES: u64 = 64 * MIB;
/// A transaction spills at this part of the memory limit. Its entry would take four times as much.
const SPILL_PARTS: u64 = 8;
const MAX_SPILL_BYTES: u64 = 16 * MIB;
const MAX_DRAFT_WINDOW_BYTES: u64 = 8 * MIB;
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(10);

/// Where the databases are, and their size in memory.
#[derive(Clone, Copy, Debug)]
pub(super) enum Data {
    InMemory(u64),
    Paged,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Sizes {
    pub(crate) threshold_bytes: u64,
    pub(crate) cache_bytes: u64,
    pub(crate) segment_bytes: u64,
    /// The space at the end of the disk into which databases in the page file do not grow. Deleting
    /// needs log and checkpoints, too.
    pub(crate) disk_reserve_bytes: u64,
    /// The longest wait for a snapshot by a transaction that lacks memory or disk space.
    pub(crate) snapshot_timeout: Duration,
    /// See [`dqlite_store::Settings`] for these two.
    pub(crate) spill_bytes: u64,
    pub(crate) draft_window_bytes: u64,
    /// The size of the log after which a checkpoint is due. As much log is kept before the
    /// checkpoint.
    log_bytes: u64,
    /// The most log between two snapshots of format 1. Each writes all data again, so it waits for
    /// more log if the memory allows. The log counts as full at twice `pause_bytes`.
    small_data_log_bytes: u64,
    /// The size of the changed pages after which a checkpoint into the page file is due.
    changed_bytes: u64,
    /// See [`Compaction`] for these four.
    after_entries: u32,
    keep_entries: u32,
    pause_bytes: u64,
    pause_backlog_bytes: u64,
    /// Only the simulation turns this off. Writers then keep the lock as they do under a backlog.
    pub(crate) group_commit: bool,
    /// Only the simulation turns this off. Stored data can have snapshots without compression.
    pub(crate) compresses_snapshots: bool,
}

impl Sizes {
    pub(crate) fn new(config: &NodeConfig, memory_limit: Option<u64>) -> Self {
        let data_bytes = memory_limit.map(|limit| limit / DATA_PARTS);
        let default_threshold = data_bytes.unwrap_or(u64::MAX).min(DEFAULT_THRESHOLD_BYTES);
        let log_bytes = (memory_limit.unwrap_or(u64::MAX) / LOG_PARTS).max(MIB);
        let pause_bytes = (log_bytes / 2).min(MAX_PAUSE_BYTES);
        let spill_bytes = memory_limit.unwrap_or(u64::MAX) / SPILL_PARTS;
        let max_entries = u32::try_from(log_bytes / BYTES_PER_ENTRY).unwrap_or(u32::MAX);
        Self {
            spill_bytes: spill_bytes.clamp(MIB, MAX_SPILL_BYTES),
            // A draft waits at half of the pause. What it has sent by then must leave some room.
            draft_window_bytes: (pause_bytes / 4).clamp(MIB, MAX_DRAFT_WINDOW_BYTES),
            segment_bytes: dqlite_log::SEGMENT_BYTES,
            disk_reserve_bytes: LOG_RESERVE_BYTES + 4 * pause_bytes,
            snapshot_timeout: SNAPSHOT_TIMEOUT,
            threshold_bytes: config
                .page_file_threshold_bytes
                .unwrap_or(default_threshold),
            cache_bytes: (config.page_cache_bytes.or(data_bytes)).unwrap_or(UNLIMITED_CACHE_BYTES),
            log_bytes: log_bytes.min(MAX_LOG_BYTES),
            small_data_log_bytes: pause_bytes.max(log_bytes.min(MAX_LOG_BYTES)),
            changed_bytes: (log_bytes / 2).clamp(log_bytes.min(MAX_LOG_BYTES), MAX_CHANGED_BYTES),
            after_entries: config.snapshot_threshold.min(max_entries),
            keep_entries: config.snapshot_trailing.min(max_entries.saturating_mul(2)),
            pause_bytes,
            pause_backlog_bytes: (log_bytes / 2).min(MAX_CHANGED_BYTES),
            group_commit: true,
            compresses_snapshots: true,
        }
    }

    /// `disk_limit_bytes` is the amount of log after which the disk needs a checkpoint.
    pub(super) fn compaction(self, data: Data, disk_limit_bytes: u64) -> Compaction {
        let log_bytes = match data {
            Data::InMemory(_) => self.small_data_log_bytes,
            Data::Paged => self.log_bytes,
        };
        let max_log_bytes = log_bytes.min(disk_limit_bytes);

        // In memory, a changed page replaces the old one, and takes no more.
        let (after_bytes, after_backlog_bytes) = match data {
            Data::InMemory(bytes) => (bytes.max(MIN_LOG_BYTES), u64::MAX),
            Data::Paged => (u64::MAX, self.changed_bytes),
        };

        Compaction {
            after_entries: self.after_entries,
            after_bytes: after_bytes.min(max_log_bytes),
            after_backlog_bytes: after_backlog_bytes.min(disk_limit_bytes),
            after_pages: MAX_REPLAYED_PAGES,
            keep_entries: self.keep_entries,
            keep_bytes: self.log_bytes,
            // The surplus is for the entry that makes the snapshot due.
            fallback_bytes: max_log_bytes + self.log_bytes.min(max_log_bytes),
            pause_bytes: self.pause_bytes,
            pause_backlog_bytes: self.pause_backlog_bytes,
        }
    }

    /// The most that an ordinary checkpoint adds to the disk.
    pub(super) const fn checkpoint_bytes(self) -> u64 {
        self.changed_bytes
    }

    /// The size of the log after which a checkpoint is due.
    pub(super) const fn checkpoint_log_bytes(self) -> u64 {
        self.log_bytes
    }

    /// An entry of this size fits into the segments that the log has prepared.
    pub(super) const fn small_entry_bytes(self) -> u64 {
        self.segment_bytes / 8
    }

    /// The sizes of a simulated node, whose writers pause after a few pages.
    #[cfg(test)]
    pub(crate) const fn pausing_after(mut self, bytes: u64) -> Self {
        self.pause_bytes = bytes;
        self.pause_backlog_bytes = bytes;
        self
    }

    /// The sizes of a simulated node that makes a checkpoint after this much log, and keeps as
    /// much.
    #[cfg(test)]
    pub(crate) const fn with_log_of(mut self, bytes: u64) -> Self {
        self.log_bytes = bytes;
        self.small_data_log_bytes = bytes;
        self.changed_bytes = bytes;
        self
    }
}

#[cfg(test)]
mod tests {
    use dqlite_control::Options;

    use super::*;

    #[test]
    fn sizes_follow_the_memory_limit_up_to_their_maximum() {
        let options = Options::new();
        let config = NodeConfig::read_checked(&options);
        for (limit, expected) in [
            (Some(96), [24, 24, 6, 3]),
            (Some(768), [128, 192, 32, 24]),
            (Some(16_384), [128, 4096, 32, 64]),
            (None, [128, 1024, 32, 64]),
        ] {
            let sizes = Sizes::new(&config, limit.map(|it| it * MIB));
            let log = sizes.compaction(Data::Paged, u64::MAX);
            let found = [
                sizes.threshold_bytes,
                sizes.cache_bytes,
                log.keep_bytes,
                log.pause_bytes,
            ];
            assert_eq!(found, expected.map(|it| it * MIB));
        }
    }

    #[test]
    fn checkpoint_waits_until_it_is_worth_its_price() {
        let options = Options::new();
        let config = NodeConfig::read_checked(&options);
        let limits = |memory: u64, data| {
            let sizes = Sizes::new(&config, Some(memory));
            let log = sizes.compaction(data, 1000 * MIB);
            (log.after_bytes / MIB, log.after_backlog_bytes / MIB)
        };

        assert_eq!(limits(8192 * MIB, Data::InMemory(MIB)), (4, 1000));
        assert_eq!(limits(8192 * MIB, Data::InMemory(20 * MIB)), (20, 1000));
        assert_eq!(limits(8192 * MIB, Data::InMemory(100 * MIB)), (64, 1000));
        assert_eq!(limits(1024 * MIB, Data::InMemory(100 * MIB)), (32, 1000));
        assert_eq!(limits(8192 * MIB, Data::Paged), (32, 128));
        assert_eq!(limits(96 * MIB, Data::Paged), (6, 6));
    }
}
