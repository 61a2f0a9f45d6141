//! What the store asks of the node: memory, disk space, and the pace of large transactions.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;

use dqlite_log::{Directory, File};
use dqlite_raft::Raft;
use dqlite_store::{DiskClaim, Error, Interrupt, PageFile, State, TimedWait};

use super::disk_space::{DiskSpace, Disks};
use super::draft_pace::DraftPace;
use super::gate::Gate;
use super::outcomes::Outcomes;
use super::records::known_members::KnownMembers;
use super::repairs::DamagedDatabases;
use super::sizes::Sizes;
use crate::resources::disk_health::DiskHealth;
use crate::resources::memory_budget::{MemoryBudget, Need};
use crate::storage::last_copy;

/// A commit copies its pages into an entry and into the buffer for the disk. A follower also keeps
/// the message, and it has as much memory as its leader.
const COPIES: u64 = 3;

/// What the store may use.
pub(crate) struct StoreHost {
    pub(super) raft: Raft,
    pub(super) directory: Arc<dyn Directory>,
    pub(super) page_file: Arc<PageFile>,
    pub(super) memory: Arc<MemoryBudget>,
    pub(super) disk: Arc<DiskHealth>,
    pub(crate) space: DiskSpace,
    pub(crate) damage: DamagedDatabases,
    pub(crate) members: KnownMembers,
    pub(crate) gate: Gate,
    pub(crate) outcomes: Outcomes,
    pub(super) pace: DraftPace,
    /// The transactions that wait for the end of a snapshot, and a stop.
    pub(super) snapshot_waiters: AtomicUsize,
    pub(super) sizes: Sizes,
}

impl StoreHost {
    /// Returns true if pages of this size, which are not in memory yet, cannot form one entry.
    pub(crate) fn lacks_memory_for_entry(&self, bytes: u64) -> bool {
        let needed_bytes = bytes.saturating_mul(COPIES + 1);
        bytes > self.sizes.spill_bytes && !self.memory.has_room(needed_bytes, Need::Growth)
    }

    /// See [`dqlite_raft::Host::awaits_snapshot`].
    pub(crate) fn awaits_snapshot(&self) -> bool {
        self.snapshot_waiters.load(Ordering::Relaxed) > 0
            || self.page_file.awaits_repair()
            || self.space.is_short()
            || self.raft.disk_writes().failure.is_some()
            || !self.memory.has_spare()
    }

    /// Lets snapshots run at full speed from now on. Raft has little time to stop.
    pub(crate) fn hurry_snapshots_for_stop(&self) {
        self.snapshot_waiters.fetch_add(1, Ordering::Relaxed);
    }

    /// Lets snapshots run at full speed during `wait`.
    fn hurrying_snapshots(&self, wait: impl FnOnce()) {
        self.snapshot_waiters.fetch_add(1, Ordering::Relaxed);
        wait();
        self.snapshot_waiters.fetch_sub(1, Ordering::Relaxed);
    }
}

impl dqlite_store::Host for StoreHost {
    fn entry_ready(&self) {
        self.raft.wake();
    }

    fn may_grow(&self) -> bool {
        self.memory.may_grow()
    }

    fn drain(&self) -> Option<TimedWait> {
        self.gate.running_drain()
    }

    fn grow_grant(&self, request: &dqlite_store::GrantRequest<'_>) -> bool {
        self.memory.grow_grant(request)
    }

    fn lend_memory(&self, old_bytes: u64, new_bytes: u64) -> bool {
        self.memory.lend(old_bytes, new_bytes)
    }

    fn shrink_grant(&self, old_bytes: u64, new_bytes: u64) {
        self.memory.shrink_grant(old_bytes, new_bytes);
    }

    fn has_room(&self, bytes: u64, grows: bool) -> bool {
        let need = if grows { Need::Growth } else { Need::Change };
        let has_room = || self.memory.has_room(bytes * COPIES, need);
        // A snapshot frees the log in memory, so a writer waits for it before it is refused.
        has_room() || {
            let deadline = Instant::now() + self.sizes.snapshot_timeout;
            self.hurrying_snapshots(|| {
                self.raft.wait_for(deadline, |it| !it.has_pending_snapshot);
            });
            has_room()
        }
    }

    fn claim_disk_space(
        &self,
        allocation: &mut DiskClaim,
        bytes: u64,
        grows: bool,
    ) -> Result<(), Error> {
        self.space.allocate(allocation, bytes, grows)
    }

    fn allocate_piece(&self, bytes: u64, grows: bool) -> Result<DiskClaim, Error> {
        self.space.allocate_piece(bytes, grows)
    }

    fn measure_page_file_room(&self) -> u64 {
        self.space.measure()
    }

    fn may_begin_page_file(&self, bytes: u64) -> bool {
        self.space.fits_page_file(bytes)
    }

    fn transaction_room_bytes(&self) -> u64 {
        let followers_room = self.raft.status().followers_room;
        self.space
            .room()
            .change_bytes
            .min(followers_room.change_bytes)
    }

    fn lacks_disk_space(&self) -> bool {
        self.space.is_short()
    }

    fn replay_log(&self, visit: &mut dyn FnMut(&[u8], &State)) -> io::Result<()> {
        last_copy::replay_log(&*self.directory, &self.page_file, visit)
    }

    fn set_aside(&self, database: &[u8], state: &State) -> io::Result<()> {
        let name = last_copy::file_name(database, self.raft.status().stored);
        if self.directory.list()?.contains(&name) {
            return Ok(());
        }

        let room = self.space.measure();
        if state.bytes() > room {
            let text = format!(
                "the leader has lost pages of which this node may have the last copy, and the disk \
                 has room for {} of the {} KiB of that copy; free some space, start the other \
                 members, or drop the database",
                room >> 10,
                state.bytes() >> 10
            );
            return Err(io::Error::new(io::ErrorKind::StorageFull, text));
        }

        last_copy::write(&*self.directory, &name, state)?;
        tracing::warn!(
            "the leader has lost pages of the database {:?}, so this node keeps its own, older \
             version as the SQLite file {name} in its data directory; delete that file once the \
             database is repaired or restored",
            String::from_utf8_lossy(database)
        );
        Ok(())
    }

    fn check_members(&self) -> Result<(), String> {
        self.members.check()
    }

    fn create_spill_file(&self) -> io::Result<Box<dyn File>> {
        self.directory.create_unnamed()
    }

    fn temporary_file_failed(&self, reason: &io::Error) {
        self.disk.record_bad_temporary_file(reason.to_string());
    }

    fn check_own_room_for_draft(&self, bytes: u64, grows: bool) -> Result<(), Error> {
        self.space.check_draft(bytes, grows, Disks::Own)
    }

    fn check_room_for_draft(&self, bytes: u64, grows: bool) -> Result<(), Error> {
        self.space.check_draft(bytes, grows, Disks::Majority)
    }

    fn allocate_draft(&self, bytes: u64, grows: bool) -> Result<DiskClaim, Error> {
        self.space.allocate_draft(bytes, grows)
    }

    fn pace_draft(&self, interrupt: &dyn Interrupt) {
        self.hurrying_snapshots(|| self.pace.wait(interrupt));
    }
}
