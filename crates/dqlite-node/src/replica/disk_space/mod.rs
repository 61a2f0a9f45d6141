//! Keeps a full disk from becoming a trap.
//!
//! A drop or a delete frees space only through a checkpoint, and a checkpoint needs space. Three
//! things keep that way open:
//!
//! 1. A transaction is admitted only if its entry and its checkpoint fit; see [`room`].
//! 2. The *reserve file* holds the space of the next snapshot, in case that another program fills
//!    the disk. It is removed when a write has failed for lack of space, and not earlier, because
//!    that program would take the space.
//! 3. While space is short, snapshots come early, and the node gives up its *fallback*: the older
//!    snapshot and the log behind the newest one. It also does so if that log would exceed
//!    `snapshot_trailing`, or up to twice its usual size.
//!
//! The reserve file usually has 12 to 52 MiB, and 150 MiB or more if commits change many different
//! pages. It grows five times a second between snapshots, so a large entry or a burst of updates
//! can exceed it for a while. An entry that is already committed can take its space.
//!
//! A sweep frees dropped data only after snapshots, and those need entries. So in an idle cluster,
//! a slow follower may return the space of a drop only after two more commits.

mod admission;
mod files;
mod room;
mod state;
pub(crate) mod wait;

use std::sync::Arc;
use std::time::Instant;

use dqlite_log::Directory;
use dqlite_raft::{DiskRoom, Raft, Status};
use dqlite_store::PageFile;
use parking_lot::Mutex;

use self::room::{Format, Statistics};
use self::state::State;
use super::sizes::Sizes;
use crate::resources::disk_health::DiskHealth;
use crate::resources::disk_health::assessment::Problem;

/// Less dropped data than this is not worth a snapshot.
const OUTDATED_BYTES: u64 = 16 << 20;

/// The space on the disk of this node.
pub(crate) struct DiskSpace {
    directory: Arc<dyn Directory>,
    page_file: Arc<PageFile>,
    disk: Arc<DiskHealth>,
    raft: Raft,
    sizes: Sizes,

    /// Held while snapshot files or the reserve file change. Raft's event loop never takes it.
    files: Mutex<()>,
    /// Raft's event loop takes this lock, so nobody holds it during I/O or a wait.
    state: Mutex<State>,
}

/// The disks on which a draft must fit.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Disks {
    Own,
    /// That of this node, and those of a majority of the voters.
    Majority,
}

impl DiskSpace {
    pub(super) fn new(
        directory: Arc<dyn Directory>,
        page_file: Arc<PageFile>,
        disk: Arc<DiskHealth>,
        raft: Raft,
        sizes: Sizes,
    ) -> Self {
        let state = State {
            fallback_removable: Some(Instant::now()),
            ..State::default()
        };
        let space = Self {
            directory,
            page_file,
            disk,
            raft,
            sizes,
            files: Mutex::default(),
            state: Mutex::new(state),
        };
        space.measure_files();
        space
    }
}

// What the disk can take. No method here touches the disk.
impl DiskSpace {
    /// The largest transactions that fit on this disk, if no other one has allocated space.
    pub(crate) fn room(&self) -> DiskRoom {
        self.room_in(&self.state.lock())
    }

    /// Returns true while the node should free all space that it can.
    pub(crate) fn is_short(&self) -> bool {
        let state = self.state.lock();
        state.is_short(self.room_in(&state), self.sizes)
    }

    /// Describes the room on this disk if the disk has just been too small for a transaction.
    pub(crate) fn problem(&self) -> Option<Problem> {
        let now = Instant::now();
        let state = self.state.lock();
        let mut refusals = state.refusals.iter().flatten();
        let refusal = refusals.find(|it| it.is_own && wait::is_recent(it.time, now))?;

        let grows = refusal.grows;
        let room_bytes = self.room_in(&state).bytes(grows);
        Some(Problem::Refused { grows, room_bytes })
    }

    /// Returns true if the page file can take so many more bytes, and still leave the reserve.
    pub(crate) fn fits_page_file(&self, bytes: u64) -> bool {
        let room = self.page_file_room();
        room >= self.sizes.disk_reserve_bytes.saturating_add(bytes)
    }

    /// Returns true if a transaction or a draft has allocated space.
    #[cfg(test)]
    pub(crate) fn has_allocations(&self) -> bool {
        self.state.lock().allocations.total_room_bytes() > 0
    }

    /// Records the size of the data. Returns after how much log the disk needs a snapshot.
    pub(super) fn log_limit(&self, data_bytes: u64) -> u64 {
        let mut state = self.state.lock();
        state.data_bytes = data_bytes;
        state.peak_data_bytes = state.peak_data_bytes.max(data_bytes);
        let room = self.room_in(&state);

        let has_shrunk = state.peak_data_bytes > data_bytes;
        if has_shrunk && state.is_short(room, self.sizes) {
            return 0;
        }

        // In format 1, both snapshot files keep dropped data. An idle node would keep it for ever.
        let files = state.file_sizes;
        let largest_bytes = files.newest_snapshot.max(files.older_snapshot);
        if !self.page_file.is_used() && largest_bytes > 2 * data_bytes + OUTDATED_BYTES {
            return 0;
        }

        let small = self.sizes.small_entry_bytes();
        if state.waiters > 0 {
            // A snapshot keeps the segment of its last entry, and only the next snapshot frees that
            // segment. With room for 7 KiB, the log never grows enough to cause the next snapshot.
            // With no room at all, the snapshot would not fit.
            let is_stuck = !self.page_file.is_used() && (1..small).contains(&room.change_bytes);
            return if is_stuck { 0 } else { small };
        }

        // The log must go before it has used up the room for the next transaction.
        (room.change_bytes / 2).max(small / 4)
    }

    /// Records the size of the data in the newest snapshot.
    pub(super) fn record_snapshot(&self, data_bytes: u64) {
        self.state.lock().record_snapshot(data_bytes);
    }

    fn page_file_room(&self) -> u64 {
        let free = self.disk.free_bytes();
        free.saturating_add(self.page_file.reusable_bytes())
    }

    fn room_in(&self, state: &State) -> DiskRoom {
        self.statistics(state, &self.raft.status()).room(self.sizes)
    }

    fn statistics(&self, state: &State, status: &Status) -> Statistics {
        let format = if self.page_file.is_used() {
            Format::Paged {
                reusable: self.page_file.provided_bytes(),
            }
        } else {
            Format::Whole {
                newest: state.file_sizes.newest_snapshot,
                older: state.file_sizes.older_snapshot,
                data_then: state.snapshot_data_bytes,
            }
        };

        Statistics {
            free: self.disk.free_bytes(),
            reserved: state.file_sizes.reserve,
            missing_segments: state.missing_segment_bytes,
            backlog: status.backlog_bytes,
            data: state.data_bytes,
            format,
        }
    }
}
