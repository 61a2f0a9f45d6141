//! Keeps the raft log small in relation to the data. PURE.
//!
//! Raft holds the log in memory, and reads it at every start. So a snapshot is taken as soon as the
//! log since the last one has a sixth of the size of the data, and as much stays behind it. If the
//! data leaves too little memory for such a log, snapshots come sooner.
//!
//! A snapshot writes all data. With gigabytes, one for every 1024 small transactions would keep the
//! disk busy without a pause, so this number grows with the data.

use dqlite_raft::Compaction;

use crate::config::{NodeConfig, TrailingStrategy};

/// A log of this size is never too large.
const MIN_LIMIT_BYTES: u64 = 32 << 20;
/// The limit is this part of the data.
const DATA_PARTS: u64 = 6;
/// The limit when the data fills the memory. The log then fits into the reserve above it.
const FULL_DATA_PARTS: u64 = 16;
/// The configured number of entries between two snapshots counts for so much data.
const DATA_PER_THRESHOLD: u64 = 128 << 20;
/// The number grows no further: three times as many entries still fit into one message.
const MAX_SCALED_THRESHOLD: u32 = 65_000;

#[derive(Clone, Copy, Debug)]
pub(super) struct LogLimit {
    threshold: u32,
    trailing: u32,
    strategy: TrailingStrategy,
    memory_limit: Option<u64>,
}

impl LogLimit {
    pub(super) const fn new(config: &NodeConfig, memory_limit: Option<u64>) -> Self {
        Self {
            threshold: config.snapshot_threshold,
            trailing: config.snapshot_trailing,
            strategy: config.snapshot_trailing_strategy,
            memory_limit,
        }
    }

    pub(super) fn for_data(self, data: u64) -> Compaction {
        let free = self.memory_limit.unwrap_or(u64::MAX).saturating_sub(data);
        let bytes = (free / 4)
            .clamp(data / FULL_DATA_PARTS, data / DATA_PARTS)
            .max(MIN_LIMIT_BYTES);
        let factor = u32::try_from(data / DATA_PER_THRESHOLD).unwrap_or(u32::MAX);
        let scaled = self
            .threshold
            .saturating_mul(factor)
            .min(MAX_SCALED_THRESHOLD);
        // Entries also arrive while a snapshot is written.
        let trailing = if scaled > self.threshold {
            self.trailing.max(scaled * 2)
        } else {
            self.trailing
        };
        Compaction {
            after_entries: self.threshold.max(scaled),
            after_bytes: bytes,
            keep_entries: trailing,
            keep_bytes: if self.strategy == TrailingStrategy::Dynamic {
                bytes.min(data)
            } else {
                bytes
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;
    const LIMIT: LogLimit = LogLimit {
        threshold: 1024,
        trailing: 8192,
        strategy: TrailingStrategy::Static,
        memory_limit: None,
    };

    #[test]
    fn little_data_has_the_configured_numbers() {
        let expected = Compaction {
            after_entries: 1024,
            after_bytes: 32 * MIB,
            keep_entries: 8192,
            keep_bytes: 32 * MIB,
        };
        assert_eq!(LIMIT.for_data(MIB), expected);
        let dynamic = LogLimit {
            strategy: TrailingStrategy::Dynamic,
            ..LIMIT
        };
        assert_eq!(dynamic.for_data(MIB).keep_bytes, MIB);
    }

    #[test]
    fn the_limits_grow_with_the_data_until_it_fills_the_memory() {
        let large = LIMIT.for_data(6144 * MIB);
        assert_eq!(
            (large.after_entries, large.keep_entries),
            (48 * 1024, 96 * 1024)
        );
        assert_eq!(large.after_bytes, 1024 * MIB);
        let full = LogLimit {
            memory_limit: Some(6200 * MIB),
            ..LIMIT
        };
        assert_eq!(full.for_data(6144 * MIB).after_bytes, 384 * MIB);
    }
}
