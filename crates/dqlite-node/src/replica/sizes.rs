//! Divides the node's memory between the data, the cache and the log. PURE.
//!
//! Raft holds the log in memory, and the store holds the pages that the log has changed. Each takes
//! the part that a checkpoint is writing, and up to `pause_bytes` behind that part.

use std::time::Duration;

use dqlite_raft::Compaction;

use crate::config::{ExtraConfig, NodeConfig, TrailingStrategy};

const MIB: u64 = 1 << 20;
const DEFAULT_THRESHOLD_BYTES: u64 = 128 * MIB;
/// The cache of a node without a memory limit.
const UNLIMITED_CACHE_BYTES: u64 = 1 << 30;
/// The data in memory, and later the cache, take this part of the memory limit.
const DATA_PARTS: u64 = 4;
const MAX_LOG_BYTES: u64 = 32 * MIB;
/// The log between two checkpoints does not exceed this part of the memory limit.
const LOG_PARTS: u64 = 16;
const MAX_PAUSE_BYTES: u64 = 64 * MIB;
/// The disk keeps so much for the log, in addition to the room for two checkpoints.
const LOG_RESERVE_BYTES: u64 = 64 * MIB;
/// A transaction spills at this part of the memory limit. Its entry would take four times as much.
const SPILL_PARTS: u64 = 8;
const MAX_SPILL_BYTES: u64 = 16 * MIB;
const MAX_DRAFT_WINDOW_BYTES: u64 = 8 * MIB;
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, Debug)]
pub(crate) struct Sizes {
    pub(crate) threshold_bytes: u64,
    pub(crate) cache_bytes: u64,
    pub(crate) segment_bytes: u64,
    /// Databases in the page file do not grow into the last so many bytes of the disk. Deleting
    /// needs log and checkpoints, too.
    pub(crate) disk_reserve_bytes: u64,
    /// A transaction that lacks memory or disk space waits at most so long for a snapshot.
    pub(crate) snapshot_timeout: Duration,
    /// See [`dqlite_store::Settings`] for these two.
    pub(crate) spill_bytes: u64,
    pub(crate) draft_window_bytes: u64,
    /// A checkpoint is due after so much log, and as much stays behind it.
    log_bytes: u64,
    /// See [`Compaction`] for these three.
    after_entries: u32,
    keep_entries: u32,
    pause_bytes: u64,
    strategy: TrailingStrategy,
}

impl Sizes {
    pub(crate) fn new(config: &NodeConfig, extra: &ExtraConfig, memory_limit: Option<u64>) -> Self {
        let data_bytes = memory_limit.map(|limit| limit / DATA_PARTS);
        let default_threshold = data_bytes.unwrap_or(u64::MAX).min(DEFAULT_THRESHOLD_BYTES);
        let log_bytes = (memory_limit.unwrap_or(u64::MAX) / LOG_PARTS).max(MIB);
        let pause_bytes = (log_bytes / 2).min(MAX_PAUSE_BYTES);
        let spill_bytes = memory_limit.unwrap_or(u64::MAX) / SPILL_PARTS;
        Self {
            spill_bytes: spill_bytes.clamp(MIB, MAX_SPILL_BYTES),
            // A draft waits at half of the pause. What it has sent by then must leave some room.
            draft_window_bytes: (pause_bytes / 4).clamp(MIB, MAX_DRAFT_WINDOW_BYTES),
            segment_bytes: dqlite_log::SEGMENT_BYTES,
            disk_reserve_bytes: LOG_RESERVE_BYTES + 4 * pause_bytes,
            snapshot_timeout: SNAPSHOT_TIMEOUT,
            threshold_bytes: extra.page_file_threshold_bytes.unwrap_or(default_threshold),
            cache_bytes: (extra.page_cache_bytes.or(data_bytes)).unwrap_or(UNLIMITED_CACHE_BYTES),
            log_bytes: log_bytes.min(MAX_LOG_BYTES),
            after_entries: config.snapshot_threshold,
            keep_entries: config.snapshot_trailing,
            pause_bytes,
            strategy: config.snapshot_trailing_strategy,
        }
    }

    /// `disk_limit_bytes` is the amount of log after which the disk needs a checkpoint.
    pub(super) fn compaction(self, data_bytes: u64, disk_limit_bytes: u64) -> Compaction {
        let after_bytes = self.log_bytes.min(disk_limit_bytes);
        let keep_bytes = match self.strategy {
            TrailingStrategy::Dynamic => self.log_bytes.min(data_bytes),
            TrailingStrategy::Static => self.log_bytes,
        };

        Compaction {
            after_entries: self.after_entries,
            after_bytes,
            keep_entries: self.keep_entries,
            keep_bytes,
            fallback_bytes: 2 * after_bytes,
            pause_bytes: self.pause_bytes,
        }
    }

    /// A checkpoint is due after so much log.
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
        self
    }

    /// The sizes of a simulated node that makes a checkpoint after so much log, and keeps as much.
    #[cfg(test)]
    pub(crate) const fn with_log_of(mut self, bytes: u64) -> Self {
        self.log_bytes = bytes;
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
        let (config, extra) = (
            NodeConfig::read_checked(&options),
            ExtraConfig::read_checked(&options),
        );
        for (limit, expected) in [
            (Some(96), [24, 24, 6, 3]),
            (Some(768), [128, 192, 32, 24]),
            (Some(16_384), [128, 4096, 32, 64]),
            (None, [128, 1024, 32, 64]),
        ] {
            let sizes = Sizes::new(&config, &extra, limit.map(|it| it * MIB));
            let log = sizes.compaction(MIB, u64::MAX);
            let found = [
                sizes.threshold_bytes,
                sizes.cache_bytes,
                log.keep_bytes,
                log.pause_bytes,
            ];
            assert_eq!(found, expected.map(|it| it * MIB));
            let dynamic = Sizes {
                strategy: TrailingStrategy::Dynamic,
                ..sizes
            };
            assert_eq!(dynamic.compaction(MIB, u64::MAX).keep_bytes, MIB);
        }
    }
}
