//! All that a node remembers about its disk space. PURE.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Instant;

use dqlite_raft::DiskRoom;
use dqlite_store::DiskClaim;

use super::wait::Demand;
use crate::replica::sizes::Sizes;

#[derive(Default)]
pub(super) struct State {
    /// Changes only under the lock `files`.
    pub(super) file_sizes: FileSizes,
    /// From when on the fallback may be removed; `None` if there is none.
    pub(super) fallback_removable: Option<Instant>,
    pub(super) fetch: Fetch,
    /// How much the open segment and the spare ones lacked of their usual size at the last look.
    pub(super) missing_segment_bytes: u64,

    /// The size of the data at the last look, in the newest snapshot, and the largest since then.
    pub(super) data_bytes: u64,
    pub(super) snapshot_data_bytes: u64,
    pub(super) peak_data_bytes: u64,

    pub(super) allocations: Allocations,
    /// The number of transactions that wait for room.
    pub(super) waiters: u32,
    /// The last refusal of each [`Demand`].
    pub(super) refusals: [Option<Refusal>; 3],
}

/// In bytes. A file that does not exist has the size 0.
#[derive(Clone, Copy, Default)]
pub(super) struct FileSizes {
    pub(super) reserve: u64,
    pub(super) newest_snapshot: u64,
    pub(super) older_snapshot: u64,
}

/// The fetch of the leader's pages, as far as the reserve file is concerned.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Fetch {
    #[default]
    NeedsNoReserve,
    HasLackedSpace,
    UsesReserve,
}

/// A transaction that has not fit.
#[derive(Clone, Copy)]
pub(super) struct Refusal {
    /// False if the disks of the followers were the limit.
    pub(super) is_own: bool,
    pub(super) grows: bool,
    /// When the last wait for such a transaction has failed.
    pub(super) time: Instant,
}

/// The sums of the allocations, in bytes.
///
/// A sum rises only under the lock of the [`State`]. It falls without that lock, because the store
/// drops an allocation wherever its transaction ends, and that can only add room.
#[derive(Default)]
pub(super) struct Allocations {
    /// Of entries: transactions in memory, and pieces of drafts.
    small: Arc<AtomicU64>,
    large: Arc<AtomicU64>,
    /// Of the pages that drafts have not sent yet.
    drafts: Arc<AtomicU64>,
}

impl State {
    /// Returns true if a node with this room should free all space that it can.
    pub(super) const fn is_short(&self, room: DiskRoom, sizes: Sizes) -> bool {
        self.waiters > 0 || room.growth_bytes < 2 * sizes.segment_bytes
    }

    pub(super) const fn record_snapshot(&mut self, data_bytes: u64) {
        self.snapshot_data_bytes = data_bytes;
        self.peak_data_bytes = data_bytes;
    }

    pub(super) const fn last_refusal(&mut self, demand: Demand) -> &mut Option<Refusal> {
        &mut self.refusals[demand as usize]
    }
}

/// Returns true if an entry of this size must fit beside the allocations of drafts.
///
/// A piece need not, because the drafts were admitted beside each other. Otherwise the piece would
/// count twice, and two drafts would wait for each other.
pub(super) fn counts_drafts(bytes: u64, demand: Demand, sizes: Sizes) -> bool {
    bytes > sizes.small_entry_bytes() && demand != Demand::Piece
}

impl Allocations {
    /// Gives the allocation of an entry this size. Returns the room that the others take from it.
    pub(super) fn resize_entry(
        &mut self,
        allocation: &mut DiskClaim,
        bytes: u64,
        demand: Demand,
        sizes: Sizes,
    ) -> u64 {
        // A large transaction leaves a margin, so its allocation need not stop the small ones.
        if bytes <= sizes.small_entry_bytes() {
            return allocation.resize(&self.small, bytes);
        }
        let entry_bytes = allocation.resize(&self.large, bytes) + self.small.load(Relaxed);

        if counts_drafts(bytes, demand, sizes) {
            entry_bytes + self.draft_room_bytes()
        } else {
            entry_bytes
        }
    }

    pub(super) fn add_draft(&mut self, bytes: u64) -> DiskClaim {
        let mut allocation = DiskClaim::default();
        allocation.resize(&self.drafts, bytes);
        allocation
    }

    pub(super) fn has_draft(&self) -> bool {
        self.draft_room_bytes() > 0
    }

    /// The room that all allocations take.
    pub(super) fn total_room_bytes(&self) -> u64 {
        self.small.load(Relaxed) + self.large.load(Relaxed) + self.draft_room_bytes()
    }

    /// Room is the size of an entry, which needs space twice. A draft needs space once.
    fn draft_room_bytes(&self) -> u64 {
        self.drafts.load(Relaxed).div_ceil(2)
    }
}

#[cfg(test)]
mod tests {
    use dqlite_control::Options;

    use super::*;
    use crate::config::NodeConfig;

    const MIB: u64 = 1 << 20;

    /// The room that the present allocations take from a new entry.
    fn taken_from(allocations: &mut Allocations, bytes: u64, demand: Demand) -> u64 {
        let options = Options::new();
        let config = NodeConfig::read_checked(&options);
        let sizes = Sizes::new(&config, None);
        allocations.resize_entry(&mut DiskClaim::default(), bytes, demand, sizes)
    }

    #[test]
    fn draft_counts_against_large_transactions_but_not_against_small_ones_or_pieces() {
        let allocations = &mut Allocations::default();
        let _draft = allocations.add_draft(100 * MIB);

        assert_eq!(taken_from(allocations, 2 * MIB, Demand::Space), 50 * MIB);
        assert_eq!(taken_from(allocations, MIB, Demand::Space), 0);
        assert_eq!(taken_from(allocations, 2 * MIB, Demand::Piece), 0);
    }

    #[test]
    fn draft_gives_back_what_it_has_sent_and_the_rest_at_its_end() {
        let mut allocations = Allocations::default();
        let mut first = allocations.add_draft(100 * MIB);
        let mut second = allocations.add_draft(20 * MIB);

        first.shrink(40 * MIB);
        assert_eq!(allocations.total_room_bytes(), 40 * MIB);
        second.shrink(21 * MIB);
        assert_eq!(allocations.total_room_bytes(), 30 * MIB);

        drop((first, second));
        assert!(!allocations.has_draft());
    }
}
