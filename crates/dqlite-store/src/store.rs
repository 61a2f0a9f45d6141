//! All databases of a node: raft's state machine.

use std::collections::{BTreeMap, HashSet, VecDeque};
use std::io;
use std::ops::Bound;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use crate::commit::changes::Changes;
use crate::commit::database::Database;
use crate::commit::delay::CommitDelay;
use crate::commit::summary::{Subscription, Summary};
use crate::commit::versions::Presence;
use crate::commit::write_lock::WriteLock;
use crate::disk::{PageFile, forbid_access, page_checksum};
use crate::doubt::announced::Announced;
use crate::error::{Error, in_database};
use crate::format::FormatError;
use crate::format::differences::Differences;
use crate::format::entry::{Command, Entry, EntryForm, Frames, receipts_of};
use crate::format::snapshot::Snapshot;
use crate::host::Host;
use crate::invariant::invariant;
use crate::page::header;
use crate::page::pool::{PAGE_BYTES, Page};
use crate::state::State;
use crate::state::unresolved::{self, MismatchAlarm};
use crate::sync::lock;

/// The name of a draft; see `whole/draft.rs`. Drafts that exist at the same time add a number. The
/// name is not UTF-8, so no client can open it.
pub(crate) const FIRST_DRAFT: &[u8] = b"\xffdqlite-restore";

/// The database in which nodes replicate facts about their cluster, such as its id. Clients cannot
/// open it, and no list shows it.
pub const INTERNAL_DATABASE: &str = "dqlite-internal";

/// What a connection may do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// Reads and writes, for as long as the present leadership lasts.
    ReadWrite,
    /// Reads like `ReadWrite`, but never gets the write lock. SQLite sees a read-only file.
    LeaderReadOnly,
    /// The consistency level `local`: reads on any node, whoever leads.
    ReadOnly,
    /// The consistency level `fresh`: like `ReadOnly`, with transactions. It refuses each query
    /// about the connection itself, because its client writes on another connection.
    Fresh,
}

/// How a store works.
#[derive(Clone, Copy, Debug)]
pub struct Settings {
    /// If false, a writer keeps the write lock until its transaction is committed. Each entry then
    /// has one transaction.
    pub group_commit: bool,
    /// More data goes to the page file.
    pub page_file_threshold_bytes: u64,
    /// A larger transaction keeps its pages in a temporary file, and is committed through a draft.
    pub spill_bytes: u64,
    /// The number of bytes of a draft that may be on their way to raft.
    pub draft_window_bytes: u64,
    /// Classifies the PRAGMAs of all connections. It must refuse those that change the journal or
    /// the locks, on which the store relies.
    pub pragmas: PragmaRule,
}

/// Classifies a PRAGMA by its name, and by whether it has a value. The name need not be UTF-8.
pub type PragmaRule = fn(&[u8], bool) -> PragmaKind;

/// What the store must know of a PRAGMA.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PragmaKind {
    /// It changes neither the database nor the connection.
    Reads,
    /// It may write to the database, and leaves the connection as it is.
    Writes,
    /// With a value, it may change the connection.
    Other,
    /// No statement may use it, for this reason.
    Refused(&'static str),
}

/// Counts of this node's committed entries with more than one transaction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Statistics {
    /// The number of such entries.
    pub groups: u64,
    /// The transactions in all of them.
    pub grouped_transactions: u64,
    /// The transactions in the largest one.
    pub largest_group: u64,
}

/// What an applied entry costs until the next checkpoint, as far as its size does not tell.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Expansion {
    /// The number of its differences, which a start would apply again.
    pub pages: u64,
    /// The memory of the differences, and of the pages that no earlier entry since
    /// [`Store::begin_checkpoint`] has changed. The next checkpoint writes those pages.
    pub bytes: u64,
}

/// The databases of a node.
///
/// Only raft's event loop may lead, propose, apply and restore. The loop calls no method that
/// returns `io::Result`. Any thread may call [`Self::follow`]: a leader whose disk hangs must end
/// its sessions, although its event loop may hang too.
pub struct Store {
    pub(crate) shared: Arc<Shared>,
    pub(crate) page_file: Arc<PageFile>,
    /// The size of the data in the two newest snapshot files, the older one first; `None` for one
    /// that is no root.
    pub(crate) root_bytes: Mutex<[Option<u64>; 2]>,
    /// True if a sweep or a repair has found a reason for a checkpoint.
    pub(crate) has_outdated_root: AtomicBool,
    /// What a failed attempt to catch up has fetched.
    pub(crate) partial_copy: Mutex<Option<Snapshot>>,
    /// The attempts to catch up in which a read error may have hidden the last copy of a block.
    pub(crate) failed_searches: AtomicU32,
    pub(crate) mismatch_alarm: MismatchAlarm,
    /// How often the damage was taken for a repair.
    pub(crate) repair_rounds: AtomicU64,
    /// The pages of each database that an [`Expansion`] has counted since the last checkpoint.
    counted_pages: Mutex<BTreeMap<Vec<u8>, HashSet<u32>>>,
}

/// The part of the store that connections keep.
pub(crate) struct Shared {
    pub(crate) settings: Settings,
    /// The threshold of the settings, or a lower one.
    threshold_bytes: AtomicU64,
    pub(crate) host: Arc<dyn Host>,
    pub(crate) page_file: Arc<PageFile>,
    /// Locked before the lock of any database.
    catalog: Mutex<Catalog>,
    pub(crate) summary: Arc<Summary>,
    pub(crate) announced: Announced,
    outbox: Mutex<Outbox>,
    statistics: Mutex<Statistics>,
}

/// What raft's thread should propose next, and when.
#[derive(Default)]
struct Outbox {
    /// Databases that may have an entry to propose.
    ready: VecDeque<Arc<Database>>,
    delay: CommitDelay,
    /// The last result of [`Store::delay_until`].
    reported_delay: Option<Instant>,
}

/// The databases by name, also those that do not exist and that a connection has asked for.
struct Catalog {
    databases: BTreeMap<Vec<u8>, Arc<Database>>,
    blank: State,
    summary: Arc<Summary>,
    is_leader: bool,
}

impl Store {
    /// An empty store that follows.
    pub fn new(settings: Settings, host: Arc<dyn Host>, page_file: Arc<PageFile>) -> Self {
        let mut blank = State::default();
        blank.push(header::blank());
        let summary = Arc::<Summary>::default();
        let catalog = Catalog {
            databases: BTreeMap::new(),
            blank,
            summary: Arc::clone(&summary),
            is_leader: false,
        };

        let shared = Shared {
            threshold_bytes: settings.page_file_threshold_bytes.into(),
            settings,
            host,
            page_file: Arc::clone(&page_file),
            catalog: Mutex::new(catalog),
            summary,
            announced: Announced::default(),
            outbox: Mutex::default(),
            statistics: Mutex::default(),
        };
        Self {
            shared: Arc::new(shared),
            page_file,
            root_bytes: Mutex::default(),
            has_outdated_root: AtomicBool::new(false),
            partial_copy: Mutex::default(),
            failed_searches: AtomicU32::new(0),
            mismatch_alarm: MismatchAlarm::default(),
            repair_rounds: AtomicU64::new(0),
            counted_pages: Mutex::default(),
        }
    }

    /// Lowers [`Settings::page_file_threshold_bytes`]. It never rises, because a transaction that
    /// has spilled counts on the page file.
    pub fn lower_page_file_threshold(&self, bytes: u64) {
        self.shared
            .threshold_bytes
            .fetch_min(bytes, Ordering::Relaxed);
    }

    /// The committed bytes of the first databases that have pages or were opened for writing.
    pub fn first_sizes(&self, count: usize) -> Vec<(String, u64)> {
        let catalog = lock(&self.shared.catalog);
        let sizes = catalog
            .databases
            .values()
            .filter_map(|it| named_size(it, Presence::Opened));
        sizes.take(count).collect()
    }

    /// Names and sizes, without the databases that were only opened. All nodes agree on this list.
    pub fn stored_sizes(&self) -> Vec<(String, u64)> {
        let databases = self.shared.databases().into_iter();
        databases
            .filter_map(|it| named_size(&it, Presence::Stored))
            .collect()
    }

    /// The bytes of all committed pages, also those of drafts.
    pub fn bytes(&self) -> u64 {
        self.shared.bytes()
    }

    /// Tells from now on which databases have changed. At first, all count as changed.
    pub fn subscribe(&self) -> Subscription {
        // In the other order, a database that is created in between would be missed.
        let subscription = self.shared.summary.subscribe();
        let databases = self.shared.databases();
        subscription.add(databases.iter().map(|database| database.name.clone()));
        subscription
    }

    /// The committed state of a database. As on upstream, one that was only opened has one page.
    pub fn state(&self, name: impl AsRef<[u8]>) -> Option<State> {
        let catalog = lock(&self.shared.catalog);
        let database = catalog.databases.get(name.as_ref())?;
        database.state(Presence::Opened)
    }

    /// The committed state; `None` for a database that was only opened.
    pub fn stored_state(&self, name: impl AsRef<[u8]>) -> Option<State> {
        let catalog = lock(&self.shared.catalog);
        let database = catalog.databases.get(name.as_ref())?;
        database.state(Presence::Stored)
    }

    /// The entries that the log has, and this store lacks.
    pub fn announced(&self) -> &Announced {
        &self.shared.announced
    }

    /// What group commit has achieved.
    pub fn statistics(&self) -> Statistics {
        *lock(&self.shared.statistics)
    }

    /// Accepts writers. All entries of earlier leaderships must have been applied.
    pub fn lead(&self) {
        let mut catalog = lock(&self.shared.catalog);
        let mut tips = catalog.databases.values().map(|database| database.tip());
        invariant(
            catalog.is_leader || tips.all(|tip| tip.commit.is_none()),
            "the end of a leadership discards the tip",
        );

        // A draft does not outlive its leader. The deletion of its pages is queued before any
        // session can open a database, so it needs no place in the write lock's queue.
        let mut unfinished = Vec::new();
        for database in catalog.databases.values() {
            if is_draft(&database.name) && database.state(Presence::Stored).is_some() {
                let write_lock = database.open_for_writing(Presence::Absent);
                let published = database.publish_alone(Changes::deletion(), None, &write_lock);
                invariant(published.is_ok(), "a new write lock is open");
                unfinished.push(Arc::clone(database));
            }
        }
        catalog.is_leader = true;

        // The host is never called under a shared lock.
        drop(catalog);
        for draft in &unfinished {
            self.shared.announce(draft);
        }
    }

    /// Forgets what is not committed, wakes all waiters, and ends all connections that may write.
    /// Call it when leadership has ended or a proposal has failed.
    pub fn follow(&self) {
        // The flag comes first. Otherwise a session could open a database that the loop has passed,
        // and get a new write lock that nobody closes.
        lock(&self.shared.catalog).is_leader = false;

        for database in self.shared.databases() {
            database.abandon();
        }
        *lock(&self.shared.outbox) = Outbox::default();
    }

    /// More transactions are expected, so [`Self::next_entry`] should wait. Ask again at this time,
    /// or after [`Host::entry_ready`].
    pub fn delay_until(&self) -> Option<Instant> {
        let mut outbox = lock(&self.shared.outbox);
        outbox.reported_delay = outbox.delay.until(Instant::now());
        outbox.reported_delay
    }

    /// The next entry to propose. Each database has at most one on its way.
    pub fn next_entry(&self, form: EntryForm) -> Option<Entry> {
        loop {
            // A database in the list may have nothing to propose any more, as after a snapshot.
            let database = lock(&self.shared.outbox).ready.pop_front()?;
            if let Some(entry) = forbid_access(|| database.propose(form)) {
                lock(&self.shared.outbox).delay.record_proposal();
                return Some(entry);
            }
        }
    }

    /// Applies a committed entry, entirely or not at all.
    ///
    /// Afterwards [`Self::next_entry`] may have more, without a call of [`Host::entry_ready`].
    pub fn apply(&self, entry: &[u8]) -> Result<Expansion, FormatError> {
        forbid_access(|| {
            match Command::parse(entry)? {
                Command::Nothing => {}
                Command::Frames(frames) => self.apply_frames(&frames)?,
                Command::Differences(differences) => return self.apply_differences(&differences),
                Command::Reference {
                    database, source, ..
                } => self.apply_reference(&database, &source),
            }
            Ok(Expansion::default())
        })
    }

    /// Returns the entry with whole pages that has the same effect as one with differences, and
    /// `None` for any other entry. The store must have just applied it. This reads the disk.
    pub fn with_whole_pages(&self, entry: &[u8]) -> io::Result<Option<Entry>> {
        let Command::Differences(differences) = Command::parse(entry)? else {
            return Ok(None);
        };
        let name = &differences.database;
        let state = lock(&self.shared.catalog).database(name).committed().state;

        let mut pages = Vec::new();
        for (number, _) in differences.checksums() {
            let page = state.page(number).map_err(|it| in_database(name, &it))?;
            pages.extend(page.map(|page| (number, page)));
        }
        let pages = pages.iter().map(|(number, page)| (*number, page));
        let whole = Entry::new(name, pages);
        Ok(Some(match receipts_of(entry) {
            Some(receipts) => whole.with_receipts(&receipts),
            None => whole,
        }))
    }

    fn apply_reference(&self, database: &[u8], source: &[u8]) {
        let database = lock(&self.shared.catalog).database(database);
        let source = lock(&self.shared.catalog).database(source);
        let state = source.state(Presence::Stored);

        // This draft gives its pages away. It is emptied first, because the second step wakes its
        // author, who deletes what it still finds there. Other drafts need that deletion, because
        // stored logs rely on it, and all members must do the same.
        if source.name == FIRST_DRAFT {
            source.forget();
        }
        database.apply_reference(state);
    }

    fn apply_frames(&self, frames: &Frames<'_>) -> Result<(), FormatError> {
        let database = lock(&self.shared.catalog).database(&frames.database);

        let deletions = database.deletions();

        let has_changes = |changes: &Changes| {
            let proposed = changes.pages().map(|(number, page)| (number, &***page));
            proposed.eq(frames.pages())
        };
        let record = |transactions, latency| self.record_commit(&database, transactions, latency);
        if !database.apply_own(has_changes, record) {
            database.apply_foreign(frames.apply_to(&database.committed().state)?);
        }

        // The roots keep a dropped database with any damage that it has. `doctor` and `convert`
        // read the roots, and an idle node would never replace them.
        if database.deletions() != deletions && self.page_file.is_used() {
            self.want_checkpoint();
        }
        Ok(())
    }

    fn apply_differences(&self, differences: &Differences<'_>) -> Result<Expansion, FormatError> {
        let database = lock(&self.shared.catalog).database(&differences.database);

        let has_changes = |changes: &Changes| {
            let checksum = |(number, page): (u32, &Page)| (number, page_checksum(number, page));
            changes.pages().map(checksum).eq(differences.checksums())
        };
        let record = |transactions, latency| self.record_commit(&database, transactions, latency);
        if !database.apply_own(has_changes, record) {
            let before = database.committed().state;
            database.apply_foreign(Some(differences.apply_to(&before, &self.mismatch_alarm)?));
        }

        // A hot page takes its memory once, however often it changes.
        let mut counted_pages = lock(&self.counted_pages);
        let counted = counted_pages.entry(database.name.clone()).or_default();
        let mut expansion = Expansion::default();
        for (number, _) in differences.checksums() {
            expansion.pages += 1;
            expansion.bytes += unresolved::OVERHEAD_BYTES;
            if counted.insert(number) {
                expansion.bytes += PAGE_BYTES as u64;
            }
        }
        Ok(expansion)
    }

    fn record_commit(&self, database: &Arc<Database>, transactions: u32, latency: Duration) {
        // Transactions that have ended during the round did not announce their database, because
        // it had an entry on its way.
        let is_ready = database.is_ready();

        let mut outbox = lock(&self.shared.outbox);
        if is_ready {
            outbox.ready.push_back(Arc::clone(database));
        }
        outbox
            .delay
            .record_commit(transactions, latency, Instant::now());
        drop(outbox);

        if transactions > 1 {
            let transactions = u64::from(transactions);
            let mut statistics = lock(&self.shared.statistics);
            statistics.groups += 1;
            statistics.grouped_transactions += transactions;
            statistics.largest_group = statistics.largest_group.max(transactions);
        }
    }

    /// The committed states. No page is copied.
    pub fn snapshot(&self) -> Snapshot {
        let databases = self.shared.databases().into_iter();
        Snapshot::new(databases.filter_map(|database| {
            let state = database.state(Presence::Stored)?;
            Some((database.name.clone(), state))
        }))
    }

    /// The committed states for a checkpoint. Each page that changes from now on needs memory
    /// beside the snapshot, and goes into the next checkpoint. Only raft's thread may call this.
    pub fn begin_checkpoint(&self) -> Snapshot {
        lock(&self.counted_pages).clear();
        self.snapshot()
    }

    /// Replaces all databases. Readers keep their states.
    pub fn restore(&self, snapshot: &Snapshot) {
        lock(&self.counted_pages).clear();
        if snapshot.has_stored_pages() {
            self.page_file.mark_used();
        }

        // The new databases are held until the end. Otherwise `Shared::close` could remove one that
        // has no pages yet from the catalog, and the loop would miss it.
        let mut catalog = lock(&self.shared.catalog);
        let held: Vec<_> = snapshot
            .databases()
            .map(|(name, _)| catalog.database(name))
            .collect();
        drop(catalog);

        // A database that the snapshot lacks is deleted.
        for database in self.shared.databases() {
            forbid_access(|| database.restore(snapshot.state(&database.name)));
        }
        drop(held);
    }

    /// Moves a database to the checkpoint of one of its committed states.
    pub(crate) fn rebase(&self, name: &[u8], stored: &State) {
        let database = lock(&self.shared.catalog).databases.get(name).cloned();
        if let Some(database) = database {
            database.rebase(stored);
        }
    }

    /// Gives a database its first page back, which was read from the base of `lost`.
    pub(crate) fn recover_first_page(&self, name: &[u8], lost: &State, page: Page) {
        let database = lock(&self.shared.catalog).databases.get(name).cloned();
        if let Some(database) = database {
            database.recover_first_page(lost, page);
        }
    }

    /// The first stored database whose name is not below `from`, with its committed state.
    pub(crate) fn next_stored(&self, from: Bound<&[u8]>) -> Option<(Vec<u8>, State)> {
        let catalog = lock(&self.shared.catalog);
        let mut later = catalog.databases.range::<[u8], _>((from, Bound::Unbounded));
        later.find_map(|(name, database)| Some((name.clone(), database.state(Presence::Stored)?)))
    }
}

impl Drop for Store {
    /// Nobody would end the waits of the remaining connections.
    fn drop(&mut self) {
        self.follow();
    }
}

impl Shared {
    /// See [`Store::bytes`].
    pub(crate) fn bytes(&self) -> u64 {
        self.summary.bytes()
    }

    /// See [`Store::is_paged`].
    pub(crate) fn is_paged(&self, bytes: u64) -> bool {
        self.page_file.is_used()
            || (self.exceeds_threshold(bytes) && self.host.may_begin_page_file(bytes))
    }

    pub(crate) fn exceeds_threshold(&self, bytes: u64) -> bool {
        bytes > self.threshold_bytes.load(Ordering::Relaxed)
    }

    /// A copy of the list, so that the caller does not work under the lock of the catalog.
    fn databases(&self) -> Vec<Arc<Database>> {
        let catalog = lock(&self.catalog);
        catalog.databases.values().cloned().collect()
    }

    /// Returns a database, and its write lock if the access ends with the leadership.
    pub(crate) fn open(
        &self,
        name: &str,
        access: Access,
    ) -> Result<(Arc<Database>, Option<Arc<WriteLock>>), Error> {
        let mut catalog = lock(&self.catalog);
        let presence = match access {
            Access::ReadOnly | Access::Fresh => {
                return Ok((catalog.database(name.as_bytes()), None));
            }
            Access::ReadWrite => Presence::Opened,
            // Such a connection never takes the write lock. The lock tells it when leadership ends.
            Access::LeaderReadOnly => Presence::Absent,
        };

        // The catalog stays locked from this check on, so `follow` closes each lock given out here.
        if !catalog.is_leader {
            return Err(Error::NotLeader);
        }
        let database = catalog.database(name.as_bytes());
        let write_lock = database.open_for_writing(presence);
        Ok((database, Some(write_lock)))
    }

    /// Returns a database and its write lock, but does not create it.
    pub(crate) fn open_whole(&self, name: &[u8]) -> Result<(Arc<Database>, Arc<WriteLock>), Error> {
        let mut catalog = lock(&self.catalog);
        if !catalog.is_leader {
            return Err(Error::NotLeader);
        }

        let database = catalog.database(name);
        let write_lock = database.open_for_writing(Presence::Absent);
        Ok((database, write_lock))
    }

    /// Forgets a database that does not exist, if the caller is its last user. Otherwise each name
    /// that a client has ever asked for would stay in memory.
    pub(crate) fn close(&self, database: &Arc<Database>) {
        /// The catalog, and the caller.
        const LAST_OWNERS: usize = 2;

        // A new user needs the lock of the catalog, so the count cannot rise from there.
        let mut catalog = lock(&self.catalog);
        let is_last_user = Arc::strong_count(database) == LAST_OWNERS;
        if !is_last_user || database.state(Presence::Opened).is_some() {
            return;
        }

        // The author of a draft does not wait for its entries, which still need the database.
        if database.tip().commit.is_none() {
            catalog.databases.remove(&database.name);
        }
    }

    /// Tells the host that a database has an entry to propose.
    pub(crate) fn announce(&self, database: &Arc<Database>) {
        lock(&self.outbox).ready.push_back(Arc::clone(database));
        self.host.entry_ready();
    }

    /// Tells the host of a transaction, unless the next entry waits for more transactions. `ready`
    /// is the database of the transaction, if the database had no entry to propose before, and has
    /// one now.
    pub(crate) fn announce_transaction(&self, ready: Option<&Arc<Database>>, next_writers: u32) {
        let now = Instant::now();
        let mut outbox = lock(&self.outbox);
        if let Some(database) = ready {
            outbox.ready.push_back(Arc::clone(database));
        }
        if self.settings.group_commit {
            outbox.delay.record_transaction(next_writers, now);
        }

        // If raft's thread already waits until the right time, it need not wake. But a transaction
        // can also end the delay for an entry of another database, so `ready` alone does not tell.
        let until = outbox.delay.until(now);
        let host_knows_delay = until.is_some() && until == outbox.reported_delay;
        let must_wake = !outbox.ready.is_empty() && !host_knows_delay;
        drop(outbox);

        if must_wake {
            self.host.entry_ready();
        }
    }
}

/// Returns true for the name of a hidden database that collects the pages of a large change.
pub fn is_draft(name: &[u8]) -> bool {
    name.starts_with(FIRST_DRAFT)
}

/// The name and the committed bytes of a database that is at least that present, and no draft.
fn named_size(database: &Database, presence: Presence) -> Option<(String, u64)> {
    let state = database
        .state(presence)
        .filter(|_| !is_draft(&database.name))?;
    let name = String::from_utf8_lossy(&database.name).into_owned();
    Some((name, state.bytes()))
}

impl Catalog {
    fn database(&mut self, name: &[u8]) -> Arc<Database> {
        if let Some(database) = self.databases.get(name) {
            return Arc::clone(database);
        }

        let database = Arc::new(Database::new(name, &self.blank, &self.summary));
        self.databases
            .insert(name.to_owned(), Arc::clone(&database));
        database
    }
}
