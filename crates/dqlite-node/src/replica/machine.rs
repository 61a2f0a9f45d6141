//! The store as raft's state machine.

use std::any::Any;
use std::collections::BTreeSet;
use std::io::{self, Read, Write};
use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use dqlite_log::snapshot::{self, Pace};
use dqlite_log::{Directory, File};
use dqlite_raft::{
    Compaction, Content, Differences, DiskRoom, Expansion, Raft, Snapshot, SnapshotTicket,
    StateMachine, WholeEntries, memory_advice,
};
use dqlite_store::{
    BlockRequest, DiskClaim, EntryForm, Error, FetchBlocks, Interrupt, PageFile, Receipts,
    Settings, State, Store,
};
use parking_lot::Mutex;

use super::disk_space::{DiskSpace, Disks};
use super::draft_pace::DraftPace;
use super::gate::Gate;
use super::outcomes::Outcomes;
use super::records::known_members::KnownMembers;
use super::repairs::DamagedDatabases;
use super::sizes::{Data, Sizes};
use crate::config::NodeConfig;
use crate::resources::disk_health::DiskHealth;
use crate::resources::memory_budget::{MemoryBudget, Need};
use crate::storage::format_mark::{self, Mark};
use crate::storage::{last_copy, whole_pages};

/// A commit copies its pages into an entry and into the buffer for the disk. A follower also keeps
/// the message, and it has as much memory as its leader.
const COPIES: u64 = 3;
/// The leader's snapshot leaves as much room as it adds data, up to this many segments.
const CATCH_UP_MARGIN_SEGMENTS: u64 = 4;

pub(crate) struct Machine {
    pub(crate) store: Arc<Store>,
    pub(crate) host: Arc<StoreHost>,
    directory: Arc<dyn Directory>,
    page_file: Arc<PageFile>,
    compresses_snapshots: bool,
    /// Set before the node accepts a stream or a client.
    differences: OnceLock<Differences>,
}

/// What the store may use.
pub(crate) struct StoreHost {
    raft: Raft,
    directory: Arc<dyn Directory>,
    page_file: Arc<PageFile>,
    pub(super) memory: Arc<MemoryBudget>,
    pub(super) disk: Arc<DiskHealth>,
    pub(crate) space: DiskSpace,
    pub(crate) damage: DamagedDatabases,
    pub(crate) members: KnownMembers,
    pub(crate) gate: Gate,
    pub(crate) outcomes: Outcomes,
    pace: DraftPace,
    /// The transactions that wait for the end of a snapshot, and a stop.
    snapshot_waiters: AtomicUsize,
    sizes: Sizes,
}

impl Machine {
    pub(crate) fn new(
        config: &NodeConfig,
        sizes: Sizes,
        raft: Raft,
        memory: Arc<MemoryBudget>,
        directory: Arc<dyn Directory>,
    ) -> Self {
        dqlite_store::prepare_chunks_with(memory_advice::use_huge_page);
        let page_file = Arc::new(PageFile::new(Arc::clone(&directory), sizes.cache_bytes));
        memory.set_page_file(&page_file);
        let disk = Arc::new(DiskHealth::new(raft.clone()));
        let space = DiskSpace::new(
            Arc::clone(&directory),
            Arc::clone(&page_file),
            Arc::clone(&disk),
            raft.clone(),
            sizes,
        );
        let host = Arc::new(StoreHost {
            members: KnownMembers::new(raft.clone()),
            pace: DraftPace::new(raft.clone(), sizes.snapshot_timeout),
            snapshot_waiters: AtomicUsize::new(0),
            raft,
            directory: Arc::clone(&directory),
            page_file: Arc::clone(&page_file),
            memory,
            disk,
            space,
            damage: DamagedDatabases::default(),
            gate: Gate::default(),
            outcomes: Outcomes::new(Receipts::default()),
            sizes,
        });
        let settings = Settings {
            group_commit: config.group_commit,
            page_file_threshold_bytes: sizes.threshold_bytes,
            spill_bytes: sizes.spill_bytes,
            draft_window_bytes: sizes.draft_window_bytes,
            pragmas: crate::pragmas::kind,
        };
        let store = Arc::new(Store::new(settings, host.clone(), Arc::clone(&page_file)));
        host.members.read_from(&store);
        Self {
            store,
            host,
            directory,
            page_file,
            compresses_snapshots: compresses_snapshots(config),
            differences: OnceLock::new(),
        }
    }

    /// Decides whether the node takes entries with differences. It may do so only if the mark in
    /// its directory keeps older versions away.
    pub(crate) fn choose_differences(&self, are_wanted: bool) {
        let directory = &*self.directory;
        let is_marked = format_mark::is_set(directory, Mark::Differences);
        let chosen = is_marked.and_then(|is_marked| match (are_wanted, is_marked) {
            (true, true) => Ok(Differences::Wanted),
            (true, false) => {
                // Without the mark, a member with a full disk would need a snapshot instead of the
                // log, and the snapshot would not fit.
                let set_mark = || format_mark::set(directory, Mark::Differences);
                self.host.space.store_with_reserve(&self.store, set_mark)?;
                Ok(Differences::Wanted)
            }
            (false, true) => Ok(Differences::Tolerated),
            (false, false) => Ok(Differences::Refused),
        });

        let differences = chosen.unwrap_or_else(|reason| {
            tracing::warn!("the log has whole pages until this node starts again: {reason}");
            Differences::Refused
        });
        self.differences.get_or_init(|| differences);
    }

    /// Gives the log on the disk whole pages. Raft must have stopped.
    pub(crate) fn leave_whole_pages(&self) -> io::Result<()> {
        if !format_mark::is_set(&*self.directory, Mark::Differences)? {
            return Ok(());
        }

        let (max_bytes, compress) = (self.host.sizes.segment_bytes, self.compresses_snapshots);
        let (directory, states) = (&*self.directory, self.store.snapshot());
        let rewrite =
            || whole_pages::rewrite_log(directory, &self.page_file, &states, max_bytes, compress);
        let space = &self.host.space;
        space.store_snapshot(&self.store, self.store.bytes(), &rewrite)
    }

    /// Takes the present states, and returns the work of [`dqlite_raft::Host::expand`] on them.
    /// Only raft's thread may call this. The work reads the disk.
    pub(crate) fn plan_expansion(
        &self,
        applied: u64,
        indexes: RangeInclusive<u64>,
    ) -> impl FnOnce() -> io::Result<WholeEntries> + use<> {
        let (directory, states) = (Arc::clone(&self.directory), self.store.snapshot());
        move || whole_pages::read_entries(&directory, &states, applied, &indexes)
    }

    /// A member whose threshold lets it keep the data in memory fetches all, and stays in format 1.
    pub(crate) fn fetches_pages(&self, ticket: SnapshotTicket) -> bool {
        ticket.is_paged && self.store.is_paged(ticket.bytes)
    }

    /// Fetches the pages by which the leader's snapshot with this root differs from the store.
    pub(crate) fn catch_up(
        &self,
        ticket: SnapshotTicket,
        root: &[u8],
        fetch: FetchBlocks<'_>,
    ) -> io::Result<Arc<dyn Snapshot>> {
        let shrinks = ticket.bytes < self.store.snapshot().size();
        let copy = || self.store.catch_up(root, fetch);
        let copied = self.host.space.fetch_pages(&self.store, shrinks, copy)?;
        self.admit(copied)
    }

    /// Refuses a snapshot of the leader that does not fit on the disk. Raft cannot undo a failed
    /// installation, and would stop.
    fn admit(&self, received: dqlite_store::Snapshot) -> io::Result<Arc<dyn Snapshot>> {
        let page_file_bytes = received.needed_page_file_bytes();
        let (received, space) = (self.wrap(received), &self.host.space);
        let is_paged = received.is_paged();
        let mut bytes = if is_paged {
            page_file_bytes
        } else {
            received.size()
        };

        // Growing data leaves room for the snapshot after a drop, which is the way out.
        let growth = received.size().saturating_sub(self.store.snapshot().size());
        let margin = growth.min(CATCH_UP_MARGIN_SEGMENTS * self.host.sizes.segment_bytes);

        if bytes + margin > space.room_for_snapshot(is_paged) {
            space.free_for_catching_up(&self.store);
            if !is_paged && self.compresses_snapshots {
                bytes = snapshot::compressed_bytes(&*received)?;
            }
        }

        let (needed, room) = (bytes + margin, space.room_for_snapshot(is_paged));
        if needed > room {
            let text = format!(
                "the snapshot needs {} KiB, and the disk has room for {} KiB; free some space, or \
                 drop a database",
                needed >> 10,
                room >> 10
            );
            return Err(io::Error::new(io::ErrorKind::StorageFull, text));
        }
        Ok(received)
    }

    fn wrap(&self, snapshot: dqlite_store::Snapshot) -> Arc<dyn Snapshot> {
        Arc::new(StoreSnapshot {
            size: snapshot.size(),
            data_bytes: snapshot.bytes(),
            snapshot: Mutex::new(Arc::new(snapshot)),
            storing: Mutex::default(),
            store: Arc::clone(&self.store),
            host: Arc::clone(&self.host),
            directory: Arc::clone(&self.directory),
        })
    }
}

pub(super) fn compresses_snapshots(config: &NodeConfig) -> bool {
    config.snapshot_compression.unwrap_or(true)
}

/// The states of a snapshot that raft offers to a member.
pub(super) fn offered_states(offer: &dyn Snapshot) -> Arc<dqlite_store::Snapshot> {
    StoreSnapshot::of(offer).get()
}

/// Stores a snapshot that raft offers to a member, so that it has hashes. Returns it with its root.
pub(crate) fn store_offer(
    offer: &dyn Snapshot,
    ask_peers: impl FnMut(BlockRequest) -> Vec<Vec<u8>>,
) -> io::Result<(Arc<dqlite_store::Snapshot>, Vec<u8>)> {
    let offer = StoreSnapshot::of(offer);

    // The member that has just returned may be the only one with a page that is damaged here.
    let states = offer.get();
    states.repair_differences(ask_peers);
    offer.host.damage.check_offer(&states)?;
    drop(states);

    // The majority may need this member. Then no entry commits before the member has the snapshot,
    // and so no checkpoint of this node frees any space. The next checkpoint needs no room for
    // these pages.
    let store = || offer.store_with(Store::store_pages);
    offer.host.space.store_with_reserve(&offer.store, store)
}

impl StateMachine for Machine {
    fn prepare_to_lead(&self, term: u64) {
        self.host.outcomes.lead(term);
    }

    fn lead(&self) {
        self.store.lead();
    }

    fn follow(&self) {
        self.store.follow();
    }

    fn delay_until(&self) -> Option<Instant> {
        self.store.delay_until()
    }

    fn next_entry(&self, members: Differences) -> Option<Box<dyn Content>> {
        let form = match members {
            Differences::Wanted => EntryForm::Differences,
            Differences::Refused | Differences::Tolerated => EntryForm::WholePages,
        };
        Some(Box::new(self.store.next_entry(form)?))
    }

    fn check(&self, entry: &[u8]) -> io::Result<()> {
        // The leader may still believe a late answer of this node's former process. Without its
        // mark, the directory would not keep an older version from that entry.
        if self.differences() == Differences::Refused && self.expanded_bytes(entry).is_some() {
            return Err(io::Error::other("this node takes only whole pages"));
        }
        dqlite_store::check_entry(entry).map_err(io::Error::other)
    }

    fn apply(&self, entry: &[u8]) -> io::Result<Expansion> {
        let dqlite_store::Expansion { pages, bytes } = self.store.apply(entry)?;
        Ok(Expansion { pages, bytes })
    }

    fn record_entry(&self, index: u64, entry: &[u8]) {
        self.host.outcomes.record_entry(index, entry);
    }

    fn record_snapshot(&self, index: u64) {
        self.host.outcomes.record_snapshot(index);
    }

    fn differences(&self) -> Differences {
        *self.differences.get().unwrap_or(&Differences::Refused)
    }

    fn expanded_bytes(&self, entry: &[u8]) -> Option<u64> {
        dqlite_store::expanded_bytes(entry)
    }

    fn is_portable(&self, entry: &[u8]) -> bool {
        dqlite_store::is_portable(entry)
    }

    fn snapshot(&self) -> Arc<dyn Snapshot> {
        self.wrap(self.store.begin_checkpoint())
    }

    fn read_snapshot(&self, input: &mut dyn Read) -> io::Result<Arc<dyn Snapshot>> {
        self.admit(self.store.read_snapshot(input)?)
    }

    fn load_snapshot(&self, input: &mut dyn Read) -> io::Result<Arc<dyn Snapshot>> {
        Ok(self.wrap(self.store.load_snapshot(input)?))
    }

    fn compaction(&self) -> Compaction {
        let data_bytes = self.store.bytes();
        let disk_limit_bytes = self.host.space.log_limit(data_bytes);
        let data = if self.store.is_paged(data_bytes) {
            Data::Paged(data_bytes)
        } else {
            Data::InMemory(data_bytes)
        };
        let mut limits = self.host.sizes.compaction(data, disk_limit_bytes);

        // An early checkpoint keeps its fallback like any other.
        if self.store.wants_checkpoint() {
            limits.after_bytes = 0;
        }
        limits
    }

    fn data_bytes(&self) -> u64 {
        self.store.bytes()
    }

    fn disk_room(&self) -> DiskRoom {
        self.host.space.room()
    }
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

    fn is_draining(&self) -> bool {
        self.gate.is_closed()
    }

    fn resize_grant(&self, old_bytes: u64, new_bytes: u64) -> bool {
        self.memory.resize_grant(old_bytes, new_bytes)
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

struct StoreSnapshot {
    /// A checkpoint replaces the snapshot by an equal one that holds no pages in memory.
    snapshot: Mutex<Arc<dqlite_store::Snapshot>>,
    /// Held while the pages are stored. A second caller would store them again.
    storing: Mutex<()>,
    size: u64,
    data_bytes: u64,
    store: Arc<Store>,
    host: Arc<StoreHost>,
    directory: Arc<dyn Directory>,
}

impl StoreSnapshot {
    fn of(snapshot: &dyn Snapshot) -> &Self {
        let snapshot: &dyn Any = snapshot;
        snapshot.downcast_ref().expect("the machine made it")
    }

    fn store_with(
        &self,
        store: impl FnOnce(&Store, &mut dqlite_store::Snapshot) -> io::Result<Vec<u8>>,
    ) -> io::Result<(Arc<dqlite_store::Snapshot>, Vec<u8>)> {
        let _storing = self.storing.lock();
        let mut snapshot = Arc::unwrap_or_clone(self.get());
        let root = store(&self.store, &mut snapshot)?;

        let stored = Arc::new(snapshot);
        let _unstored = std::mem::replace(&mut *self.snapshot.lock(), Arc::clone(&stored));
        Ok((stored, root))
    }

    fn get(&self) -> Arc<dqlite_store::Snapshot> {
        Arc::clone(&self.snapshot.lock())
    }
}

impl Content for StoreSnapshot {
    fn size(&self) -> u64 {
        self.size
    }

    fn write_to(&self, output: &mut dyn Write) -> io::Result<()> {
        self.get().write_to(output)
    }
}

impl Snapshot for StoreSnapshot {
    fn is_paged(&self) -> bool {
        // A fetched snapshot has taken its space in the page file already.
        self.store.is_paged(self.data_bytes) || self.snapshot.lock().has_stored_pages()
    }

    fn unstored_bytes(&self) -> u64 {
        self.get().unstored_bytes()
    }

    fn checkpoint(&self, pace: &dyn Pace) -> io::Result<Option<Vec<u8>>> {
        if !self.is_paged() {
            return Ok(None);
        }
        let (_, root) = self.store_with(|store, states| store.checkpoint(states, pace))?;
        if format_mark::set(&*self.directory, Mark::PageFile)? {
            tracing::info!(
                "the data is now in the page file (format 2); older versions open this directory \
                 only after `dqlite convert`"
            );
        }
        Ok(Some(root))
    }

    fn is_damaged(&self) -> bool {
        self.snapshot.lock().has_lost_first_page()
    }

    fn lost_parts(&self) -> BTreeSet<Vec<u8>> {
        self.get().with_lost_blocks()
    }

    fn store(&self, write: &dyn Fn() -> io::Result<()>) -> io::Result<()> {
        let space = &self.host.space;
        space.store_snapshot(&self.store, self.data_bytes, write)
    }

    fn install(&self) {
        self.store.restore(&self.get());
        self.host.space.record_snapshot(self.data_bytes);
    }
}
