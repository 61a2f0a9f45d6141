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
//!    snapshot and the log behind the newest one.

mod room;

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering::Relaxed};
use std::thread;
use std::time::{Duration, Instant};

use dqlite_log::names::{self, RESERVE, SPARE_PREFIX};
use dqlite_log::{Directory, is_lack_of_space, snapshot};
use dqlite_raft::{DiskRoom, Raft, Status};
use dqlite_store::{DiskClaim, Error, PageFile, Store};
use parking_lot::Mutex;

use self::room::{Figures, Format};
use super::sizes::Sizes;
use crate::resources::disk_health::DiskHealth;
use crate::resources::disk_health::assessment::Problem;

/// A transaction measures the disk each time that it has grown by so much.
const MEASURE_BYTES: u64 = 1 << 20;
/// Less dropped data than this is not worth a snapshot.
const OUTDATED_BYTES: u64 = 16 << 20;
/// A transaction waits so long for more room to appear. An idle node needs a second for a snapshot.
const QUIET_TIMEOUT: Duration = Duration::from_secs(2);
/// The snapshot that is running, and the next one, which has all earlier entries.
const AWAITED_SNAPSHOTS: u32 = 2;
/// After a refusal, the node has freed what it can. So for this time, the next ones come at once.
const REFUSAL_MEMORY: Duration = Duration::from_secs(10);
/// The pause after the fallback could not be removed. Each attempt reads the newest snapshot.
const FALLBACK_RETRY_DELAY: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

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

    /// The size of the data at the last look, in the newest snapshot, and the largest since then.
    data_bytes: AtomicU64,
    snapshot_data_bytes: AtomicU64,
    peak_data_bytes: AtomicU64,

    /// The sums of the claims of small transactions, and of all others.
    small_claims: Arc<AtomicU64>,
    large_claims: Arc<AtomicU64>,
    /// The number of transactions that wait for room.
    waiters: AtomicU32,
    last_refusal: Mutex<Option<(Refusal, Instant)>>,
}

/// The disks on which a draft must fit.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Disks {
    Own,
    /// That of this node, and those of a majority of the voters.
    Majority,
}

/// A transaction that has not fit.
#[derive(Clone, Copy)]
struct Refusal {
    /// False if the disks of the followers were the limit.
    is_own: bool,
    grows: bool,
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
        let Refusal { is_own, grows } = self.recent_refusal()?;
        let room_bytes = self.room().bytes(grows);
        is_own.then_some(Problem::Refused { grows, room_bytes })
    }

    fn recent_refusal(&self) -> Option<Refusal> {
        let (refusal, time) = (*self.last_refusal.lock())?;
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
            backlog: status.backlog_bytes,
            data: self.data_bytes.load(Relaxed),
            format,
        }
    }
}

// The admission of transactions.
impl DiskSpace {
    /// Raises the claim of a transaction, if it fits here and on a majority of the voters.
    pub(super) fn claim(
        &self,
        claim: &mut DiskClaim,
        bytes: u64,
        grows: bool,
    ) -> Result<(), Error> {
        if bytes.is_multiple_of(MEASURE_BYTES) {
            self.measure();
        }

        // The claim counts before it is checked, so two transactions cannot miss each other.
        let check = |claim: &mut DiskClaim| {
            let claimed_by_others = self.resize_claim(claim, bytes);
            self.check(bytes, grows, claimed_by_others)
        };
        if check(claim).is_ok() {
            return Ok(());
        }

        // A waiting transaction claims nothing, or many would keep each other waiting.
        self.wait_for_room(|| check(claim).inspect_err(|_| *claim = DiskClaim::default()))
    }

    /// Fails unless a draft with so many new pages fits. It claims nothing: each piece does that.
    pub(super) fn admit_draft(&self, bytes: u64, grows: bool, disks: Disks) -> Result<(), Error> {
        let check = || {
            let status = self.raft.status();
            let own = self.figures(&status).room(self.sizes);
            for (room, is_own) in [(own, true), (status.followers_room, false)] {
                let room_bytes = room::largest_draft(room, grows, self.sizes);
                if bytes > room_bytes && (is_own || disks == Disks::Majority) {
                    return Err(Error::LacksRoomForDraft {
                        is_own,
                        needed_bytes: bytes,
                        room_bytes,
                    });
                }
            }
            Ok(())
        };

        // The space of the last large transaction may be about to return.
        self.measure();
        check().or_else(|_| self.wait_for_room(check))
    }

    /// Returns the size of the other claims that count against this one.
    fn resize_claim(&self, claim: &mut DiskClaim, bytes: u64) -> u64 {
        // A large transaction leaves a margin, so its claim need not stop the small ones.
        if bytes <= self.sizes.small_entry_bytes() {
            return claim.resize(&self.small_claims, bytes);
        }
        claim.resize(&self.large_claims, bytes) + self.small_claims.load(Relaxed)
    }

    fn check(&self, bytes: u64, grows: bool, claimed_by_others: u64) -> Result<(), Error> {
        let status = self.raft.status();
        let own = self.figures(&status).room(self.sizes);
        for (room, is_own) in [(own, true), (status.followers_room, false)] {
            let room_bytes = room.bytes(grows).saturating_sub(claimed_by_others);
            if bytes > room_bytes {
                return Err(Error::LacksDiskSpace {
                    is_own,
                    grows,
                    room_bytes,
                });
            }
        }
        Ok(())
    }

    /// Repeats `check` while snapshots and sweeps free space. The node frees all that it can
    /// meanwhile.
    fn wait_for_room(&self, mut check: impl FnMut() -> Result<(), Error>) -> Result<(), Error> {
        let began = Instant::now();
        let mut quiet_until = began;
        let waits = self.recent_refusal().is_none();
        if waits {
            quiet_until += QUIET_TIMEOUT;
        }

        // The transaction holds its write lock meanwhile, and other databases can cause snapshots
        // without end. So it waits only for those that free the space of earlier transactions.
        let mut awaited_snapshots = if waits { AWAITED_SNAPSHOTS } else { 0 };
        let mut was_pending = false;

        self.waiters.fetch_add(1, Relaxed);
        let result = loop {
            self.measure();
            let (result, now) = (check(), Instant::now());
            let is_pending = self.raft.status().has_pending_snapshot;
            if was_pending && !is_pending {
                awaited_snapshots = awaited_snapshots.saturating_sub(1);
            }
            if is_pending && awaited_snapshots > 0 {
                quiet_until = now + QUIET_TIMEOUT;
            }
            was_pending = is_pending;

            if result.is_ok() || now >= quiet_until.min(began + self.sizes.snapshot_timeout) {
                break result;
            }
            thread::sleep(POLL_INTERVAL);
        };
        self.waiters.fetch_sub(1, Relaxed);

        if let Err(Error::LacksDiskSpace { is_own, grows, .. }) = result {
            // Only a wait renews the time. Otherwise steady refusals would end all waits for ever.
            let mut last_refusal = self.last_refusal.lock();
            let time = match *last_refusal {
                Some((_, time)) if !waits => time,
                _ => Instant::now(),
            };
            *last_refusal = Some((Refusal { is_own, grows }, time));
        }
        result
    }
}

// The files. All methods here wait for the disk.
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
            data_bytes: AtomicU64::new(0),
            snapshot_data_bytes: AtomicU64::new(0),
            peak_data_bytes: AtomicU64::new(0),
            small_claims: Arc::default(),
            large_claims: Arc::default(),
            waiters: AtomicU32::new(0),
            last_refusal: Mutex::default(),
        };
        space.measure_files();
        space
    }

    /// Measures the free space. Returns how many more bytes the page file can take.
    pub(crate) fn measure(&self) -> u64 {
        self.disk.record_free_bytes(self.directory.free_bytes());
        self.page_file_room()
    }

    /// Adjusts the reserve file and the fallback to the free space. Call this regularly.
    pub(crate) fn maintain(&self) {
        // A running snapshot does the same when it ends.
        let Some(_files) = self.files.try_lock() else {
            return;
        };

        let writes = self.raft.disk_writes();
        let log_lacks_space = writes.failure.is_some_and(|failure| failure.lacks_space);
        if log_lacks_space {
            self.remove_reserve();
        }
        if log_lacks_space || self.is_short() {
            // The last measurement may have failed, and a full disk causes no other.
            self.measure_files();
            self.remove_fallback();
        }

        // A failed snapshot needs all space for its next attempt.
        if !log_lacks_space
            && writes.failed_snapshot_bytes.is_none()
            && let Err(reason) = self.resize_reserve()
        {
            tracing::debug!("reserve space for the next snapshot: {reason}");
        }
    }

    /// Runs `write`, which writes a snapshot of so much data. It may use the reserve.
    pub(super) fn store_snapshot(
        &self,
        store: &Store,
        data_bytes: u64,
        write: &dyn Fn() -> io::Result<()>,
    ) -> io::Result<()> {
        let _files = self.files.lock();
        self.write_with_reserve(store, write)?;

        // A node that takes a snapshot has the entries, and no longer catches up.
        store.forget_partial_copy();
        self.record_snapshot(data_bytes);
        *self.fallback_removable.lock() = Some(Instant::now());
        self.measure_files();
        Ok(())
    }

    /// Runs `write`, which stores the changed pages for a member that catches up. It may use the
    /// reserve, because the next checkpoint then has those pages already.
    pub(super) fn store_offer<T>(
        &self,
        store: &Store,
        write: impl Fn() -> io::Result<T>,
    ) -> io::Result<T> {
        let _files = self.files.lock();
        self.write_with_reserve(store, write)
    }

    /// If the disk is full, frees space and tries once more. The caller holds the lock `files`, so
    /// that `maintain` does not take the reserve back between the attempts.
    fn write_with_reserve<T>(
        &self,
        store: &Store,
        write: impl Fn() -> io::Result<T>,
    ) -> io::Result<T> {
        match write() {
            Err(reason) if is_lack_of_space(&reason) && self.free_all(store) => write(),
            written => written,
        }
    }

    /// Measures how much data the leader's snapshot can write. It gets the space of the reserve
    /// file and of the spare segments.
    pub(super) fn room_for_snapshot(&self, is_paged: bool) -> u64 {
        let page_file_room = self.measure();
        let room = if is_paged {
            page_file_room
        } else {
            self.disk.free_bytes()
        };

        let mut removable = self.reserved_bytes.load(Relaxed);
        for name in self.directory.list().unwrap_or_default() {
            if name.starts_with(SPARE_PREFIX) {
                let file = self.directory.open(&name);
                removable += file.and_then(|file| file.size()).unwrap_or(0);
            }
        }

        // The margin is for the description, the root and the inner nodes.
        let room = room.saturating_add(removable);
        room.saturating_sub(self.sizes.small_entry_bytes())
    }

    /// Makes room after the leader's snapshot has not fit. The reserve stays for the own log.
    pub(super) fn free_for_catching_up(&self, store: &Store) {
        if let Some(_files) = self.files.try_lock() {
            self.remove_fallback();
        }
        self.sweep(store);
    }

    /// Returns true if that has gained any space.
    fn free_all(&self, store: &Store) -> bool {
        let before = self.measure();

        store.forget_partial_copy();
        self.remove_reserve();
        self.remove_fallback();
        self.sweep(store);

        self.measure() > before
    }

    fn sweep(&self, store: &Store) {
        // The regular sweeps report their errors.
        if self.page_file.has_garbage().unwrap_or(true) {
            let _ = store.sweep();
        }
    }

    fn remove_fallback(&self) {
        let now = Instant::now();
        let due = self.fallback_removable.lock().take_if(|time| *time <= now);
        if due.is_none() {
            return;
        }

        if let Err(reason) = snapshot::remove_fallback(&*self.directory) {
            tracing::warn!("the older snapshot and its log stay on the full disk: {reason}");
            *self.fallback_removable.lock() = Some(Instant::now() + FALLBACK_RETRY_DELAY);
        }
        self.measure_files();
    }

    fn remove_reserve(&self) {
        if self.reserved_bytes.load(Relaxed) == 0 {
            return;
        }

        if let Err(reason) = self.directory.remove(RESERVE) {
            tracing::warn!("the reserved space cannot be used: {reason}");
        }
        self.measure_files();
    }

    fn resize_reserve(&self) -> io::Result<()> {
        let figures = self.figures(&self.raft.status());
        let wanted = figures.wanted_reserve(self.sizes);

        // The file keeps its size from one snapshot to the next, so a busy node extends it only a
        // few times. It shrinks only after a drop of data in format 1.
        let usual_bytes = self.sizes.checkpoint_log_bytes() + 2 * self.sizes.segment_bytes;
        if figures.reserved > wanted + usual_bytes {
            let truncated = self.directory.edit(RESERVE)?.truncate(wanted);
            self.measure_files();
            return truncated;
        }

        // The spare segments come first. A part of the reserve still takes a smaller snapshot.
        let spare_bytes = figures.free.saturating_sub(2 * self.sizes.segment_bytes);
        let possible = figures.reserved.saturating_add(spare_bytes);
        let step = self.sizes.small_entry_bytes();
        let wanted = wanted.min(possible - possible % step);
        if wanted <= figures.reserved || figures.free == u64::MAX {
            return Ok(());
        }

        let file = if figures.reserved == 0 {
            self.directory.create(RESERVE)?
        } else {
            self.directory.edit(RESERVE)?
        };
        let allocated = file.allocate(wanted);
        self.measure_files();
        allocated
    }

    /// A file that cannot be measured counts as empty, until the next call.
    fn measure_files(&self) {
        let size = |name: &str| self.directory.open(name).and_then(|file| file.size());
        self.reserved_bytes
            .store(size(RESERVE).unwrap_or(0), Relaxed);

        let mut snapshots = names::snapshots(&self.directory.list().unwrap_or_default());
        for place in [&self.newest_snapshot_bytes, &self.older_snapshot_bytes] {
            let bytes = snapshots
                .pop_last()
                .and_then(|name| size(&name.data()).ok());
            place.store(bytes.unwrap_or(0), Relaxed);
        }
        self.measure();
    }
}
