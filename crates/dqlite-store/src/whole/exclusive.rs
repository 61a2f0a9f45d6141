//! Changes of a whole database: it is dropped, or gets the pages of another one or of a file.
//!
//! Each takes effect with one entry, so clients see the old database or the new one. Its author
//! holds the write lock from a committed tip until the outcome.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::commit::changes::Changes;
use crate::commit::database::Database;
use crate::commit::outcome::Commit;
use crate::commit::row_locks::LockOwner;
use crate::commit::transaction::{SMALL_PAGES, fits_entry};
use crate::commit::versions::Presence;
use crate::commit::whole_lock::Waiter;
use crate::commit::write_lock::{WriteGuard, WriteLock};
use crate::error::{Error, in_database};
use crate::format::trailer::Receipt;
use crate::host::{DiskClaim, Host, Interrupt, TimedWait};
use crate::invariant::invariant;
use crate::page::header;
use crate::page::pool::{PAGE_BYTES, Page};
use crate::state::State;
use crate::store::{Shared, Store};
use crate::sync::lock;

/// A larger entry would delay the commits of other databases.
const PREFERRED_MAX_ENTRY_BYTES: u64 = 64 << 20;

/// What happens to a database that has a schema.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IfExists {
    /// The call fails with [`Error::NotEmpty`].
    Fail,
    /// The existing database is replaced.
    Replace,
}

/// How the pages of a whole database reach the other nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Transfer {
    /// In one entry of format 1.
    Entry,
    /// The entry names a database that has the pages already. Such an entry is not
    /// [portable](crate::is_portable).
    Reference,
}

impl Transfer {
    /// Chooses by the size, and by whether an entry of that size would lack memory. Fails with the
    /// reason why a member cannot apply a reference, if no entry is large enough.
    pub fn choose<E>(
        bytes: u64,
        lacks_memory: bool,
        check_members: impl FnOnce() -> Result<(), E>,
    ) -> Result<Self, E> {
        if bytes <= PREFERRED_MAX_ENTRY_BYTES && !lacks_memory {
            return Ok(Self::Entry);
        }

        match check_members() {
            Ok(()) => Ok(Self::Reference),
            Err(_) if fits_entry(bytes / PAGE_BYTES as u64) => Ok(Self::Entry),
            Err(reason) => Err(reason),
        }
    }
}

/// A database to change as a whole.
#[derive(Clone, Copy)]
pub struct TargetDatabase<'a> {
    /// The store that has it.
    pub store: &'a Store,
    /// The name of the database.
    pub name: &'a str,
    /// How long to wait for its write lock.
    pub busy_timeout: Duration,
    /// Ends that wait.
    pub interrupt: &'a dyn Interrupt,
}

impl TargetDatabase<'_> {
    /// Deletes the database. Its connections then fail with [`Error::Dropped`].
    pub fn drop_database(self) -> Result<(), Error> {
        self.lock(self.name.as_bytes())?.begin_drop()?.wait()
    }

    /// The first half of [`Self::drop_database`], for a caller that also runs raft. It fails with
    /// [`Error::Busy`] where the whole call would wait for an earlier commit.
    pub fn begin_drop(self) -> Result<PendingDrop, Error> {
        let exclusive = self.lock_tip(self.name.as_bytes())?;
        let earlier = exclusive.database.tip().commit;
        if earlier.is_some_and(|commit| !commit.has_ended()) {
            return Err(Error::Busy);
        }

        exclusive.wait_for_tip()?;
        exclusive.begin_drop()
    }

    /// Gives the database the committed content of another one.
    pub fn copy(self, source: &str, existing: IfExists, transfer: Transfer) -> Result<(), Error> {
        let exclusive = self.lock_for(existing)?;
        let state = self.store.stored_state(source).ok_or(Error::NoDatabase)?;

        match transfer {
            Transfer::Entry => exclusive.write(source.as_bytes(), &state),
            Transfer::Reference => {
                // A reference to a source whose first page is lost would destroy the target.
                if let Err(reason) = state.page(1) {
                    return Err(Error::Damaged(in_database(source.as_bytes(), &reason)));
                }

                // The copy shares only stored pages. A snapshot of format 1 has all pages twice.
                let (host, mut allocation) = (&self.store.shared.host, DiskClaim::default());
                host.claim_disk_space(&mut allocation, unstored_bytes(&state), true)?;
                exclusive.refer_to(source.as_bytes())
            }
        }
    }

    /// Fails if the database may not be replaced.
    pub(crate) fn check(self, existing: IfExists) -> Result<(), Error> {
        let state = self.store.state(self.name);
        let has_schema = state.is_some_and(|state| header::has_schema(state.first_page()));
        if existing == IfExists::Fail && has_schema {
            return Err(Error::NotEmpty);
        }
        Ok(())
    }

    /// Takes the write lock of the database, and fails if the database may not be replaced.
    pub(crate) fn lock_for(self, existing: IfExists) -> Result<Exclusive, Error> {
        // The check follows the lock. Otherwise a writer could create a table in between.
        let exclusive = self.lock(self.name.as_bytes())?;
        self.check(existing)?;
        Ok(exclusive)
    }

    /// Takes the write lock of any database, and waits until its tip is committed.
    pub(crate) fn lock(self, name: &[u8]) -> Result<Exclusive, Error> {
        // The former holder has passed the lock on before its commit.
        let exclusive = self.lock_tip(name)?;
        exclusive.wait_for_tip()?;
        Ok(exclusive)
    }

    /// Takes the write lock of any database. Its tip may not be committed yet.
    pub(crate) fn lock_tip(self, name: &[u8]) -> Result<Exclusive, Error> {
        Exclusive::lock(&self.store.shared, name, self.busy_timeout, self.interrupt)
    }
}

/// The entry that drops a database, on its way to raft.
pub struct PendingDrop {
    commit: Commit,
    _lock: Exclusive,
}

impl PendingDrop {
    /// Returns true if [`Self::wait`] returns at once.
    pub fn is_decided(&self) -> bool {
        self.commit.has_ended()
    }

    /// Waits until the entry is committed.
    pub fn wait(self) -> Result<(), Error> {
        self.commit.wait()
    }
}

/// Holds the write lock of a database.
pub(crate) struct Exclusive {
    store: Arc<Shared>,
    database: Arc<Database>,
    write_lock: Arc<WriteLock>,
    guard: Option<WriteGuard>,
}

impl Exclusive {
    /// Takes the write lock of any database. Its tip may not be committed yet.
    pub(crate) fn lock(
        store: &Arc<Shared>,
        name: &[u8],
        timeout: Duration,
        interrupt: &dyn Interrupt,
    ) -> Result<Self, Error> {
        let (database, write_lock) = store.open_whole(name)?;
        let waiter = Waiter {
            owner: LockOwner::unique(),
            wait: TimedWait {
                start: Instant::now(),
                timeout,
            },
            interrupt,
            drain: &|| store.host.drain(),
        };
        let guard = write_lock.acquire(&waiter).ok();
        Self::with_guard(store, database, write_lock, guard)
    }

    /// Takes over a guard of the write lock. Fails without one, or if the lock is closed.
    pub(crate) fn with_guard(
        store: &Arc<Shared>,
        database: Arc<Database>,
        write_lock: Arc<WriteLock>,
        guard: Option<WriteGuard>,
    ) -> Result<Self, Error> {
        // The value exists before the checks, because its `drop` closes the database.
        let exclusive = Self {
            store: Arc::clone(store),
            database,
            write_lock,
            guard,
        };
        if exclusive.write_lock.is_closed() {
            return Err(Error::NotLeader);
        }
        if exclusive.guard.is_none() {
            return Err(Error::Busy);
        }
        Ok(exclusive)
    }

    pub(crate) fn name(&self) -> &[u8] {
        &self.database.name
    }

    /// The size of the tip.
    pub(crate) fn page_count(&self) -> u32 {
        self.database.tip().state.page_count()
    }

    /// The size of the pages that the tip has only in memory.
    pub(crate) fn unstored_bytes(&self) -> u64 {
        unstored_bytes(&self.database.tip().state)
    }

    /// The commit of the tip, unless the tip is committed.
    pub(crate) fn last_commit(&self) -> Option<Commit> {
        self.database.tip().commit
    }

    /// Tells concurrent transactions that the inserts of this writer are committed. Releasing the
    /// lock would forget them.
    pub(crate) fn publish_rowids(&self) {
        let number = self.database.committed_number();
        lock(&self.write_lock.rowids).publish(number, number);
    }

    /// Commits all pages of a state in one entry.
    pub(crate) fn write(&self, source: &[u8], state: &State) -> Result<(), Error> {
        if !fits_entry(state.page_count().into()) {
            return Err(Error::TransactionTooLarge);
        }
        let grows = state.page_count() > self.database.committed().state.page_count();
        let allocation = check_room(&*self.store.host, state.page_count() as usize, grows)?;

        // The pages of the source may lie in the page file, and an entry needs them in memory.
        let pages: io::Result<Vec<Page>> = state.pages().collect();
        let mut pages = pages.map_err(|reason| Error::Damaged(in_database(source, &reason)))?;

        let before = self.state_to_replace()?;
        pages[0] = header::replacing(&pages[0], state.page_count(), before.first_page());
        let mut changes = Changes::whole(&before, pages);
        changes.allocation = allocation;
        self.commit(changes, None)
    }

    /// Commits an entry that takes the pages of another database.
    pub(crate) fn refer_to(&self, source: &[u8]) -> Result<(), Error> {
        self.state_to_replace()?;
        self.finish_reference(&self.publish_reference(source, None)?)
    }

    /// Waits for a reference, and then for its first page.
    pub(crate) fn finish_reference(&self, reference: &Commit) -> Result<(), Error> {
        reference.wait()?;

        // The change has taken effect, so a failure of this entry is no error of the caller's.
        if let Some(commit) = self.repeat_first_page() {
            let _ = commit.wait();
        }
        Ok(())
    }

    /// Publishes the first page that a committed reference has just made. The reference stands
    /// whatever becomes of this entry.
    ///
    /// A reference makes that page from two stored ones. If a start could not read one of those,
    /// the node could neither write a checkpoint nor offer a snapshot, for any database.
    pub(crate) fn repeat_first_page(&self) -> Option<Commit> {
        let state = self.database.committed().state;
        let page = state.page(1).ok()??;

        // Like a drop, the entry fits into the margin of each log.
        let allocation = DiskClaim::default();
        let appended = self.append_allocated(vec![(1, page)], state.page_count(), allocation);
        appended.ok()
    }

    /// Publishes such an entry. The tip is committed, and the caller keeps the lock until the
    /// outcome.
    pub(crate) fn publish_reference(
        &self,
        source: &[u8],
        receipt: Option<Receipt>,
    ) -> Result<Commit, Error> {
        // The new state is made when the entry is applied, from what the source has then.
        let unchanged = Changes {
            state: self.database.committed().state,
            numbers: [].into(),
            old_pages: [].into(),
            allocation: DiskClaim::default(),
            receipts: receipt.into_iter().collect(),
        };
        self.publish(unchanged, Some(source.to_owned()))
    }

    /// The committed state, which a copy or a restore replaces.
    ///
    /// The new content needs a schema version that no connection knows, and only the first page
    /// tells the old one. So a database whose first page is lost is dropped first.
    pub(crate) fn state_to_replace(&self) -> Result<State, Error> {
        if self.database.committed().state.has_lost_first_page() {
            self.commit(Changes::deletion(), None)?;
        }
        Ok(self.database.committed().state)
    }

    /// The tip; `None` if the database has no pages.
    pub(crate) fn stored_tip(&self) -> Option<State> {
        self.database.state(Presence::Stored)?;
        Some(self.database.tip().state)
    }

    /// Moves the tip by these pages, and does not wait for raft. With `grows`, the pages may not
    /// use the reserves of memory and disk.
    pub(crate) fn append(
        &self,
        pages: Vec<(u32, Page)>,
        page_count: u32,
        grows: bool,
    ) -> Result<Commit, Error> {
        let allocation = check_room(&*self.store.host, pages.len(), grows)?;
        self.append_allocated(pages, page_count, allocation)
    }

    /// The same, without a check of the room.
    pub(crate) fn append_allocated(
        &self,
        pages: Vec<(u32, Page)>,
        page_count: u32,
        allocation: DiskClaim,
    ) -> Result<Commit, Error> {
        let numbers = pages.iter().map(|(number, _)| *number).collect();
        let state = self
            .database
            .tip()
            .state
            .with(pages.into_iter(), page_count);
        self.publish_grouped(Changes {
            state,
            numbers,
            old_pages: [].into(),
            allocation,
            receipts: Vec::new(),
        })
    }

    /// Waits until the tip is committed. If that fails, the caller's own change has not begun.
    pub(crate) fn wait_for_tip(&self) -> Result<(), Error> {
        let Some(commit) = self.last_commit() else {
            return Ok(());
        };

        // The outcome of the tip may be unknown, but the caller's change surely has no effect.
        commit.wait().map_err(|_| Error::NotLeader)
    }

    /// Deletes what a draft has, or is about to get, and does not wait for raft. The next holder of
    /// the lock must wait for the tip: pages that joined the entry of the deletion would undo it.
    pub(crate) fn discard(&self) {
        // In the other order, the first entry could be committed between the two looks.
        if self.last_commit().is_some() || self.database.state(Presence::Stored).is_some() {
            // This fails only if leadership has ended, and then the next leader deletes the draft.
            let _ = self.publish_grouped(Changes::deletion());
        }
    }

    fn publish_grouped(&self, changes: Changes) -> Result<Commit, Error> {
        let published = self.database.publish(changes, &self.write_lock)?;
        if published.became_ready {
            self.store.announce(&self.database);
        }
        Ok(published.commit)
    }

    fn begin_drop(self) -> Result<PendingDrop, Error> {
        if self.database.state(Presence::Opened).is_none() {
            return Err(Error::NoDatabase);
        }

        Ok(PendingDrop {
            commit: self.publish(Changes::deletion(), None)?,
            _lock: self,
        })
    }

    fn commit(&self, changes: Changes, source: Option<Vec<u8>>) -> Result<(), Error> {
        self.publish(changes, source)?.wait()
    }

    /// The caller keeps the lock until the outcome, so no writer builds on this commit group or
    /// joins it.
    fn publish(&self, changes: Changes, source: Option<Vec<u8>>) -> Result<Commit, Error> {
        invariant(
            self.guard.is_some(),
            "only the holder of the write lock replaces a database",
        );
        let commit = self
            .database
            .publish_alone(changes, source, &self.write_lock)?;
        self.store.announce(&self.database);
        Ok(commit)
    }
}

impl Drop for Exclusive {
    fn drop(&mut self) {
        self.store.close(&self.database);
    }
}

/// A state counts with at least its first page.
fn unstored_bytes(state: &State) -> u64 {
    state.unstored_bytes().max(PAGE_BYTES as u64)
}

pub(super) fn check_memory(host: &dyn Host, pages: usize, grows: bool) -> Result<(), Error> {
    if grows && !host.may_grow() {
        return Err(Error::GrowthForbidden);
    }
    if pages >= SMALL_PAGES && !host.has_room((pages * PAGE_BYTES) as u64, grows) {
        return Err(Error::LacksMemory);
    }
    Ok(())
}

fn check_room(host: &dyn Host, pages: usize, grows: bool) -> Result<DiskClaim, Error> {
    check_memory(host, pages, grows)?;

    let mut allocation = DiskClaim::default();
    host.claim_disk_space(&mut allocation, (pages * PAGE_BYTES) as u64, grows)?;
    Ok(allocation)
}
