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
//!    `snapshot_trailing` or twice its usual size.
//!
//! The reserve file usually has 12 to 52 MiB, and 150 MiB or more if commits change many different
//! pages. It grows five times a second, so a large entry or a burst of updates can exceed it for a
//! moment. An entry that is already committed can take its space.
//!
//! A sweep frees dropped data only after snapshots, and those need entries. So in an idle cluster,
//! a slow follower may return the space of a drop only after two more commits.

mod admission;
mod files;
mod room;

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use dqlite_log::Directory;
use dqlite_raft::{DiskRoom, Raft, Status};
use dqlite_store::PageFile;
use parking_lot::Mutex;

use self::room::{Figures, Format};
use super::sizes::Sizes;
use crate::resources::disk_health::DiskHealth;
use crate::resources::disk_health::assessment::Problem;

/// Less dropped data than this is not worth a snapshot.
const OUTDATED_BYTES: u64 = 16 << 20;
/// After a refusal, the node has freed what it can. So for this time, the next ones of the same
/// [`Demand`] come at once.
const REFUSAL_MEMORY: Duration = Duration::from_secs(10);

/// The space on the disk of this node.
pub(crate) struct DiskSpace {
    directory: Arc<dyn Directory>,
    page_file: Arc<PageFile>,
    disk: Arc<DiskHealth>,
    raft: Raft,
    sizes: Sizes,

    /// Held while snapshot files or the reserve file change. Raft's event loop never takes it.
    files: Mutex<()>,
    /// These four change under that lock.
    reserved_bytes: AtomicU64,
    newest_snapshot_bytes: AtomicU64,
    older_snapshot_bytes: AtomicU64,
    /// From when on the fallback may be removed; `None` if there is none.
    fallback_removable: Mutex<Option<Instant>>,
    fetch: Mutex<Fetch>,

    /// How much the open segment and the spare ones lacked of their usual size at the last look.
    missing_segment_bytes: AtomicU64,

    /// The size of the data at the last look, in the newest snapshot, and the largest since then.
    data_bytes: AtomicU64,
    snapshot_data_bytes: AtomicU64,
    peak_data_bytes: AtomicU64,

    /// The sums of the claims of small transactions, and of all others.
    small_claims: Arc<AtomicU64>,
    large_claims: Arc<AtomicU64>,
    /// The number of transactions that wait for room.
    waiters: AtomicU32,
    /// The last refusal of each [`Demand`], and when the last wait for that demand has failed.
    refusals: Mutex<[Option<(Refusal, Instant)>; 2]>,
}

/// What a transaction needs of the disk.
#[derive(Clone, Copy)]
enum Demand {
    /// It is large, or it makes a database larger.
    Space,
    /// It is small and does not grow, so the next checkpoint usually makes room for it. It still
    /// waits for that checkpoint while an application keeps trying to insert into a full disk.
    SmallChange,
}

/// The disks on which a draft must fit.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Disks {
    Own,
    /// That of this node, and those of a majority of the voters.
    Majority,
}

/// The fetch of the leader's pages, as far as the reserve file is concerned.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Fetch {
    #[default]
    NeedsNoReserve,
    HasLackedSpace,
    UsesReserve,
}

/// A transaction that has not fit.
#[derive(Clone, Copy)]
struct Refusal {
    /// False if the disks of the followers were the limit.
    is_own: bool,
    grows: bool,
}

impl DiskSpace {
    pub(super) fn new(
        directory: Arc<dyn Directory>,
        page_file: Arc<PageFile>,
        disk: Arc<DiskHealth>,
        raft: Raft,
        sizes: Sizes,
    ) -> Self {
        let space = Self {
            directory,
            page_file,
            disk,
            raft,
            sizes,
            files: Mutex::default(),
            reserved_bytes: AtomicU64::new(0),
            newest_snapshot_bytes: AtomicU64::new(0),
            older_snapshot_bytes: AtomicU64::new(0),
            fallback_removable: Mutex::new(Some(Instant::now())),
            fetch: Mutex::default(),
            missing_segment_bytes: AtomicU64::new(0),
            data_bytes: AtomicU64::new(0),
            snapshot_data_bytes: AtomicU64::new(0),
            peak_data_bytes: AtomicU64::new(0),
            small_claims: Arc::default(),
            large_claims: Arc::default(),
            waiters: AtomicU32::new(0),
            refusals: Mutex::default(),
        };
        space.measure_files();
        space
    }
}

// What the disk can take. No method here touches the disk.
impl DiskSpace {
    /// The largest transactions that fit on this disk.
    pub(crate) fn room(&self) -> DiskRoom {
        self.figures(&self.raft.status()).room(self.sizes)
    }

    /// Returns true while the node should free all space that it can.
    pub(crate) fn is_short(&self) -> bool {
        self.waiters.load(Relaxed) > 0 || self.room().growth_bytes < 2 * self.sizes.segment_bytes
    }

    /// Describes the room on this disk if the disk has just been too small for a transaction.
    pub(crate) fn problem(&self) -> Option<Problem> {
        let refusals = [Demand::SmallChange, Demand::Space].map(|it| self.recent_refusal(it));
        let Refusal { grows, .. } = refusals.into_iter().flatten().find(|it| it.is_own)?;

        let room_bytes = self.room().bytes(grows);
        Some(Problem::Refused { grows, room_bytes })
    }

    fn recent_refusal(&self, demand: Demand) -> Option<Refusal> {
        let (refusal, time) = self.refusals.lock()[demand as usize]?;
        (time.elapsed() < REFUSAL_MEMORY).then_some(refusal)
    }

    /// Returns true if the page file can take so many more bytes, and still leave the reserve.
    pub(crate) fn fits_page_file(&self, bytes: u64) -> bool {
        let room = self.page_file_room();
        room >= self.sizes.disk_reserve_bytes.saturating_add(bytes)
    }

    /// Records the size of the data. Returns after how much log the disk needs a snapshot.
    pub(super) fn log_limit(&self, data_bytes: u64) -> u64 {
        self.data_bytes.store(data_bytes, Relaxed);
        let has_shrunk = self.peak_data_bytes.fetch_max(data_bytes, Relaxed) > data_bytes;
        if has_shrunk && self.is_short() {
            return 0;
        }

        // In format 1, both snapshot files keep dropped data. An idle node would keep it for ever.
        let newest_bytes = self.newest_snapshot_bytes.load(Relaxed);
        let largest_bytes = newest_bytes.max(self.older_snapshot_bytes.load(Relaxed));
        if !self.page_file.is_used() && largest_bytes > 2 * data_bytes + OUTDATED_BYTES {
            return 0;
        }

        let small = self.sizes.small_entry_bytes();
        let change_bytes = self.room().change_bytes;
        if self.waiters.load(Relaxed) > 0 {
            // A snapshot keeps the segment of its last entry, and only the next snapshot frees that
            // segment. With room for 7 KiB, the log never grows enough to cause the next snapshot.
            // With no room at all, the snapshot would not fit.
            let is_stuck = !self.page_file.is_used() && (1..small).contains(&change_bytes);
            return if is_stuck { 0 } else { small };
        }

        // The log must go before it has used up the room for the next transaction.
        (change_bytes / 2).max(small / 4)
    }

    /// Records the size of the data in the newest snapshot.
    pub(super) fn record_snapshot(&self, data_bytes: u64) {
        self.snapshot_data_bytes.store(data_bytes, Relaxed);
        self.peak_data_bytes.store(data_bytes, Relaxed);
    }

    fn page_file_room(&self) -> u64 {
        let free = self.disk.free_bytes();
        free.saturating_add(self.page_file.reusable_bytes())
    }

    fn figures(&self, status: &Status) -> Figures {
        let format = if self.page_file.is_used() {
            Format::Paged {
                reusable: self.page_file.provided_bytes(),
            }
        } else {
            Format::Whole {
                newest: self.newest_snapshot_bytes.load(Relaxed),
                older: self.older_snapshot_bytes.load(Relaxed),
                data_then: self.snapshot_data_bytes.load(Relaxed),
            }
        };

        Figures {
            free: self.disk.free_bytes(),
            reserved: self.reserved_bytes.load(Relaxed),
            missing_segments: self.missing_segment_bytes.load(Relaxed),
            backlog: status.backlog_bytes,
            data: self.data_bytes.load(Relaxed),
            format,
        }
    }
}
