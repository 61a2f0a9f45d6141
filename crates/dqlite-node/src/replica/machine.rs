//! The store as raft's state machine.

use std::io::{self, Read};
use std::ops::RangeInclusive;
use std::sync::atomic::AtomicUsize;
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use dqlite_log::{Directory, snapshot};
use dqlite_raft::{
    Compaction, Content, Differences, DiskRoom, Expansion, Raft, Snapshot, SnapshotTicket,
    StateMachine, WholeEntries, memory_advice,
};
use dqlite_store::{EntryForm, FetchBlocks, PageFile, Receipts, Settings, Store};
use parking_lot::Mutex;

use super::disk_space::DiskSpace;
use super::draft_pace::DraftPace;
use super::gate::Gate;
use super::outcomes::Outcomes;
use super::records::known_members::KnownMembers;
use super::repairs::DamagedDatabases;
use super::sizes::{Data, Sizes};
use super::store_host::StoreHost;
use super::store_snapshot::StoreSnapshot;
use crate::resources::disk_health::DiskHealth;
use crate::resources::memory_budget::MemoryBudget;
use crate::storage::format_mark::{self, Mark};
use crate::storage::whole_pages;

/// The leader's snapshot leaves as much room as it adds data, up to this many segments.
const CATCH_UP_MARGIN_SEGMENTS: u64 = 4;

pub(crate) struct Machine {
    pub(crate) store: Arc<Store>,
    pub(crate) host: Arc<StoreHost>,
    directory: Arc<dyn Directory>,
    page_file: Arc<PageFile>,
    /// The sizes by which the log is compacted now.
    log_sizes: Mutex<Sizes>,
    /// Set before the node accepts a stream or a client.
    differences: OnceLock<Differences>,
}

impl Machine {
    pub(crate) fn new(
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
            group_commit: sizes.group_commit,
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
            log_sizes: Mutex::new(sizes),
            differences: OnceLock::new(),
        }
    }

    /// Follows the sizes for a new memory limit.
    pub(super) fn resize(&self, sizes: Sizes) {
        self.page_file.resize_cache(sizes.cache_bytes);
        self.store.lower_page_file_threshold(sizes.threshold_bytes);

        // The reserves on the disk are made for the first sizes, so the log never outgrows those.
        let first = self.host.sizes;
        let is_smaller = sizes.disk_reserve_bytes < first.disk_reserve_bytes;
        *self.log_sizes.lock() = if is_smaller { sizes } else { first };
    }

    /// Decides whether the node takes entries with differences. It may do so only if the mark in
    /// its directory keeps upstream away.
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
            if !is_paged && self.host.sizes.compresses_snapshots {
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
        // mark, the directory would not keep upstream from that entry.
        if self.differences() == Differences::Refused && self.expanded_bytes(entry).is_some() {
            return Err(io::Error::other("this node takes only whole pages"));
        }
        dqlite_store::check_entry(entry).map_err(io::Error::other)
    }

    fn knows_permits(&self) -> bool {
        true
    }

    fn announce(&self, index: u64, command: Option<&[u8]>) {
        self.store.announced().add(index, command);
    }

    fn announce_unknown(&self, log_end: u64) {
        self.store.announced().add_unknown(log_end);
    }

    fn apply(&self, index: u64, entry: &[u8]) -> io::Result<Expansion> {
        let apply = || self.store.apply(entry);
        let dqlite_store::Expansion { pages, bytes } =
            self.store.announced().resolve(index, apply)?;
        Ok(Expansion { pages, bytes })
    }

    fn record_entry(&self, index: u64, entry: &[u8]) {
        self.host.outcomes.record_entry(index, entry);
    }

    fn fingerprint(&self, entry: &[u8]) -> u64 {
        // Two clients can write the same pages, but their sessions have random ids.
        let pages = dqlite_store::summarize_entry(entry).map(|it| it.pages);
        let checksums = pages.into_iter().flatten().map(|(_, checksum)| checksum);
        let receipts = dqlite_store::receipts_of(entry).into_iter().flatten();
        let sessions = receipts.map(|receipt| receipt.session);
        checksums.chain(sessions).fold(0, u64::wrapping_add)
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
            Data::Paged
        } else {
            Data::InMemory(data_bytes)
        };
        let mut limits = self.log_sizes.lock().compaction(data, disk_limit_bytes);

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
