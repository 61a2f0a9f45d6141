//! Decides how large a transaction the disk can take, and how much space the node reserves. PURE.
//!
//! A changed page needs space twice: in the log, and in the next checkpoint. Its old slot and the
//! log become free only after that checkpoint. So a transaction is admitted only if both fit beside
//! what earlier transactions still need. Then each checkpoint fits, and returns the space.
//!
//! | transaction | must leave |
//! | --- | --- |
//! | small, such as most deletes | nothing; its entry goes into a segment that exists already |
//! | large | two segments, because the log prepares those at any time |
//! | one that makes a database larger | the room for deletes, updates and the reserve file |

use dqlite_raft::DiskRoom;

use crate::replica::sizes::Sizes;

/// The inner nodes of a tree, with both copies, take this part of the data.
const INNER_NODE_PARTS: u64 = 64;

/// The largest draft for a disk with this room.
///
/// A draft needs space only once, because checkpoints remove its entries while it grows. A growing
/// one leaves the reserve, which has the room for that log. Any other must leave that room itself.
pub(super) const fn largest_draft(room: DiskRoom, grows: bool, sizes: Sizes) -> u64 {
    let log_bytes = if grows {
        0
    } else {
        sizes.checkpoint_log_bytes()
    };
    let bytes = room.bytes(grows).saturating_mul(2);
    bytes.saturating_sub(log_bytes)
}

/// What is known of the disk and the data, in bytes.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Statistics {
    pub(super) free: u64,
    /// The size of the reserve file.
    pub(super) reserved: u64,
    /// The free space that the log will take back for its open segment and its spare ones.
    pub(super) missing_segments: u64,
    /// The entries that the newest snapshot lacks, or the pages that they have changed.
    pub(super) backlog: u64,
    pub(super) data: u64,
    pub(super) format: Format,
}

/// What the next snapshot writes.
#[derive(Clone, Copy, Debug)]
pub(super) enum Format {
    /// All data. The two newest snapshot files have these sizes, and the newest has so much data.
    Whole {
        newest: u64,
        older: u64,
        data_then: u64,
    },
    /// The changed pages. The page file has so much space for them already.
    Paged { reusable: u64 },
}

impl Default for Format {
    fn default() -> Self {
        Self::Whole {
            newest: 0,
            older: 0,
            data_then: 0,
        }
    }
}

impl Statistics {
    pub(super) fn room(self, sizes: Sizes) -> DiskRoom {
        if self.free == u64::MAX {
            return DiskRoom::UNLIMITED;
        }

        let reusable = match self.format {
            Format::Whole { .. } => 0,
            Format::Paged { reusable } => reusable,
        };
        let available = self.free + self.reserved + reusable;
        let beside_checkpoint = available.saturating_sub(self.checkpoint_bytes());
        let beside_segments = beside_checkpoint.saturating_sub(2 * sizes.segment_bytes);
        let beside_reserve = available.saturating_sub(self.growth_reserve(sizes));

        // The log can use neither free slots nor the reserve file.
        let small = sizes.small_entry_bytes();
        let max_entry = self.free + small;

        let small_change = self.largest_within(beside_checkpoint).min(small);
        let large_change = self.largest_within(beside_segments).min(max_entry);
        let large_growth = self.largest_within(beside_reserve).min(large_change);

        // Small data must fit on a small disk, so it leaves only one segment of free space.
        let unreserved = beside_reserve.min(self.free.saturating_sub(sizes.segment_bytes));
        let small_growth = match self.format {
            Format::Whole { .. } => self.largest_within(unreserved).min(small),
            Format::Paged { .. } => 0,
        };
        DiskRoom {
            change_bytes: small_change.max(large_change),
            growth_bytes: small_growth.max(large_growth),
        }
    }

    /// The size of a reserve file with which the next snapshot fits, even if another program takes
    /// all free space now. An unusually large backlog has been admitted against the free space.
    pub(super) fn wanted_reserve(self, sizes: Sizes) -> u64 {
        let changes = self.backlog.min(sizes.checkpoint_bytes());

        // The older snapshot makes way for the new one.
        let unchanged = match self.format {
            Format::Whole { newest, older, .. } => newest.saturating_sub(older),
            Format::Paged { .. } => 0,
        };

        // The snapshot closes the open segment, which stays until the next snapshot. The log then
        // takes a whole new segment from the freed space, also if it had no open one before.
        // Without these two, the first snapshot on a full disk would be the last.
        let segments = self.backlog.min(sizes.segment_bytes) + sizes.segment_bytes;

        // The remainder of a step is for the root and for the entry of a drop.
        let step = sizes.segment_bytes / 2;
        (changes + unchanged + segments + step / 2).next_multiple_of(step)
    }

    /// The space that growing databases must leave.
    fn growth_reserve(self, sizes: Sizes) -> u64 {
        match self.format {
            // Two segments stay free, and two belong to the reserve file. Small data leaves less.
            // After a snapshot or a full disk, the log can lack three segments. Data that grew into
            // their space would leave a reserve file that is smaller than the next snapshot.
            Format::Whole { .. } => {
                let more_segments = 3 * sizes.segment_bytes + self.missing_segments;
                self.checkpoint_bytes() + sizes.segment_bytes + self.data.min(more_segments)
            }
            Format::Paged { .. } => sizes.disk_reserve_bytes,
        }
    }

    /// The most that the next snapshot writes.
    fn checkpoint_bytes(self) -> u64 {
        match self.format {
            // A copy by reference adds data without an entry of that size.
            Format::Whole {
                newest, data_then, ..
            } => newest.min(self.data) + self.backlog.max(self.data.saturating_sub(data_then)),
            Format::Paged { .. } => self.backlog + self.inner_node_bytes().min(2 * self.backlog),
        }
    }

    /// The largest transaction whose entry, pages and inner nodes fit into so many bytes. At worst,
    /// each page lies below an inner node of its own, which is stored twice.
    fn largest_within(self, bytes: u64) -> u64 {
        let with_all_inner_nodes = bytes.saturating_sub(self.inner_node_bytes()) / 2;
        with_all_inner_nodes.max(bytes / 4)
    }

    const fn inner_node_bytes(self) -> u64 {
        match self.format {
            Format::Whole { .. } => 0,
            Format::Paged { .. } => self.data / INNER_NODE_PARTS,
        }
    }
}

#[cfg(test)]
mod tests {
    use dqlite_control::Options;

    use super::*;
    use crate::config::NodeConfig;

    const MIB: u64 = 1 << 20;

    fn sizes() -> Sizes {
        let options = Options::new();
        let config = NodeConfig::read_checked(&options);
        Sizes::new(&config, None)
    }

    fn paged(free: u64, reusable: u64) -> Statistics {
        Statistics {
            free: free * MIB,
            data: 256 * MIB,
            format: Format::Paged {
                reusable: reusable * MIB,
            },
            ..Statistics::default()
        }
    }

    fn mebibytes(statistics: Statistics) -> (u64, u64) {
        let room = statistics.room(sizes());
        (room.change_bytes / MIB, room.growth_bytes / MIB)
    }

    #[test]
    fn update_needs_twice_its_size_and_growth_leaves_the_reserve() {
        assert_eq!(mebibytes(paged(520, 0)), (250, 98));
        assert_eq!(mebibytes(paged(320, 0)), (150, 0));
    }

    #[test]
    fn changes_that_wait_for_a_checkpoint_count_against_the_room() {
        let statistics = Statistics {
            backlog: 250 * MIB,
            ..paged(270, 0)
        };
        assert_eq!(mebibytes(statistics), (1, 0));
        let without_space = Statistics {
            free: 200 * MIB,
            ..statistics
        };
        assert_eq!(without_space.room(sizes()).change_bytes, 0);
    }

    #[test]
    fn small_data_grows_on_a_small_disk() {
        let statistics = Statistics {
            free: 12 * MIB,
            ..Statistics::default()
        };
        assert_eq!(mebibytes(statistics), (1, 1));
    }

    #[test]
    fn copy_counts_until_a_snapshot_of_format_1_has_it() {
        let format = Format::Whole {
            newest: 128 * MIB,
            older: 0,
            data_then: 128 * MIB,
        };
        let statistics = Statistics {
            format,
            ..paged(312, 0)
        };
        assert_eq!(mebibytes(statistics), (20, 12));
    }

    #[test]
    fn data_in_format_1_does_not_grow_into_the_space_of_missing_segments() {
        let with_missing = |mebibytes| Statistics {
            free: (24 + mebibytes) * MIB,
            reserved: 52 * MIB,
            missing_segments: mebibytes * MIB,
            data: 48 * MIB,
            format: Format::Whole {
                newest: 48 * MIB,
                older: 0,
                data_then: 48 * MIB,
            },
            ..Statistics::default()
        };
        for missing in [0, 8, 16, 24] {
            assert_eq!(mebibytes(with_missing(missing)).1, 0, "{missing} MiB");
        }
    }

    #[test]
    fn free_slots_take_pages_but_no_large_entry() {
        assert_eq!(mebibytes(paged(0, 900)), (1, 1));
    }

    #[test]
    fn reserve_lets_a_full_disk_take_small_changes() {
        let whole = Format::Whole {
            newest: 50 * MIB,
            older: 0,
            data_then: 256 * MIB,
        };
        for format in [whole, Format::Paged { reusable: 0 }] {
            for backlog in [0, MIB, 30 * MIB] {
                let mut statistics = Statistics {
                    backlog,
                    format,
                    ..paged(0, 0)
                };
                statistics.reserved = statistics.wanted_reserve(sizes());

                let room = statistics.room(sizes());
                assert!(room.change_bytes >= MIB / 4, "{statistics:?}");
                assert_eq!(room.growth_bytes, 0, "{statistics:?}");
            }
        }
    }
}
