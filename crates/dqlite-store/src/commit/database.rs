//! One database, and the way of its transactions to raft and back.
//!
//! ```text
//! committed ◄── proposed ◄── queued ◄── queued ◄── the writer
//!  readers      in raft's      batches that wait; the last one is the tip
//!               hands
//! ```

use std::collections::VecDeque;
use std::mem;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::Waker;
use std::time::{Duration, Instant};

use super::outcome::{Commit, Outcome};
use super::transaction::Changes;
use super::versions::{Presence, Version, Versions, Wakers};
use super::watchers::Watchers;
use super::write_lock::WriteLock;
use crate::error::Error;
use crate::format::FormatError;
use crate::format::entry::{Entry, Frames};
use crate::invariant::invariant;
use crate::page::header;
use crate::page::pool::PAGE_BYTES;
use crate::state::State;
use crate::state::read_set::ReadSet;
use crate::sync::lock;

/// With more uncommitted pages, the next writer waits.
const MAX_BACKLOG_PAGES: usize = (16 << 20) / PAGE_BYTES;

pub(crate) struct Database {
    pub(crate) name: Vec<u8>,
    blank: State,
    versions: Mutex<Versions>,
    /// How often the database was deleted. The count changes under the lock of the versions.
    deletions: AtomicU64,
    /// How often a snapshot has replaced the database. This count changes under that lock, too.
    snapshots: AtomicU64,
}

/// The result of [`Database::publish`].
pub(crate) struct Published {
    pub(crate) number: u64,
    pub(crate) commit: Commit,
    /// The database had no entry to propose before, and has one now.
    pub(crate) became_ready: bool,
    pub(crate) has_backlog: bool,
}

impl Database {
    pub(crate) fn new(name: &[u8], blank: &State) -> Self {
        let versions = Versions {
            presence: Presence::Absent,
            committed: blank.fork(),
            stored: None,
            committed_number: 0,
            last_number: 0,
            proposed: None,
            proposed_at: Instant::now(),
            queued: VecDeque::new(),
            write_lock: None,
            watchers: None,
        };
        Self {
            name: name.to_owned(),
            blank: blank.clone(),
            versions: Mutex::new(versions),
            deletions: AtomicU64::new(0),
            snapshots: AtomicU64::new(0),
        }
    }

    /// The committed state, if the database is at least that present.
    pub(crate) fn state(&self, presence: Presence) -> Option<State> {
        let versions = lock(&self.versions);
        (versions.presence >= presence).then(|| versions.committed.clone())
    }

    /// How often the database was deleted. Read the count after taking a version, to detect a drop
    /// in between.
    pub(crate) fn deletions(&self) -> u64 {
        self.deletions.load(Ordering::Acquire)
    }

    /// How often a snapshot has replaced the database. Read the count after taking a version.
    pub(crate) fn snapshots(&self) -> u64 {
        self.snapshots.load(Ordering::Acquire)
    }

    /// What readers see.
    pub(crate) fn committed(&self) -> Version {
        lock(&self.versions).version(None)
    }

    pub(crate) fn committed_number(&self) -> u64 {
        lock(&self.versions).committed_number
    }

    /// What the writer sees.
    pub(crate) fn tip(&self) -> Version {
        let versions = lock(&self.versions);
        versions.version(versions.batches().next_back())
    }

    /// Watches pages that were read in the state with this number, or else in the present one.
    pub(crate) fn watch(
        self: &Arc<Self>,
        pages: ReadSet,
        number: Option<u64>,
        waker: Waker,
    ) -> Option<Watch> {
        let mut versions = lock(&self.versions);
        let committed = versions.committed_number;
        let watchers = (versions.watchers).get_or_insert_with(|| Watchers::new(committed));
        Some(Watch {
            id: watchers.add(pages, number.unwrap_or(committed), waker)?,
            database: Arc::clone(self),
        })
    }

    /// Returns the write lock of the present leadership, and raises the database's presence to at
    /// least `presence`.
    pub(crate) fn open_for_writing(&self, presence: Presence) -> Arc<WriteLock> {
        let mut versions = lock(&self.versions);
        versions.presence = versions.presence.max(presence);
        Arc::clone(versions.write_lock.get_or_insert_default())
    }

    /// Moves the tip. The caller holds `write_lock`, and has made its changes to the tip.
    pub(crate) fn publish(
        &self,
        mut changes: Changes,
        write_lock: &WriteLock,
    ) -> Result<Published, Error> {
        let mut versions = lock(&self.versions);
        if write_lock.is_closed() {
            return Err(Error::NotLeader);
        }
        let is_current = versions
            .write_lock
            .as_deref()
            .is_some_and(|it| std::ptr::eq(it, write_lock));
        invariant(is_current, "only a writer of this leadership moves the tip");
        changes.state = versions.rebased(changes.state);
        let was_ready = versions.is_ready();
        let number = versions.next_number();
        let commit = versions.enqueue(changes, number).commit.clone();
        let backlog: usize = versions
            .batches()
            .map(|batch| batch.changes.numbers.len())
            .sum();
        Ok(Published {
            number,
            commit,
            became_ready: versions.is_ready() && !was_ready,
            has_backlog: backlog > MAX_BACKLOG_PAGES,
        })
    }

    /// Queues an entry that is never grouped: the caller holds `write_lock` from a
    /// committed tip until the outcome.
    pub(crate) fn publish_alone(
        &self,
        changes: Changes,
        source: Option<Vec<u8>>,
        write_lock: &WriteLock,
    ) -> Result<Commit, Error> {
        let mut versions = lock(&self.versions);
        if write_lock.is_closed() {
            return Err(Error::NotLeader);
        }
        invariant(versions.batches().next().is_none(), "the tip is committed");
        let number = versions.next_number();
        let batch = versions.enqueue(changes, number);
        batch.source = source;
        Ok(batch.commit.clone())
    }

    pub(crate) fn is_ready(&self) -> bool {
        lock(&self.versions).is_ready()
    }

    /// Closes the oldest batch, unless an entry is on its way.
    pub(crate) fn propose(&self) -> Option<Entry> {
        let mut versions = lock(&self.versions);
        if !versions.is_ready() {
            return None;
        }
        let batch = Arc::new(versions.queued.pop_front()?);
        versions.proposed = Some(Arc::clone(&batch));
        versions.proposed_at = Instant::now();
        drop(versions);
        Some(match &batch.source {
            Some(source) => Entry::reference(&self.name, source),
            None => Entry::new(&self.name, batch.changes.pages()),
        })
    }

    /// Commits the proposed batch if this is its entry. `before_waking` gets the number of its
    /// transactions and the time since its proposal.
    pub(crate) fn apply_own(
        &self,
        frames: &Frames<'_>,
        before_waking: impl FnOnce(u32, Duration),
    ) -> Option<()> {
        // Only this thread makes proposals, so the comparison needs no lock.
        let batch = lock(&self.versions).proposed.clone()?;
        let pages = batch
            .changes
            .pages()
            .map(|(number, page)| (number, &***page));
        if !pages.eq(frames.pages()) {
            return None;
        }
        let state = &batch.changes.state;
        let kept = (header::page_count(state.first_page()) > 0).then_some(state);
        let mut versions = lock(&self.versions);
        // Another thread may have ended the leadership meanwhile.
        versions.proposed.take()?;
        let _change = self.commit(&mut versions, kept.cloned(), batch.number);
        let round = versions.proposed_at.elapsed();
        drop(versions);
        before_waking(batch.transactions, round);
        batch.commit.end(Outcome::Committed);
        Some(())
    }

    /// Applies an entry that gives this database the pages of `source`, if that still exists.
    pub(crate) fn apply_reference(&self, source: Option<State>) {
        let mut versions = lock(&self.versions);
        let own = versions.proposed.take_if(|batch| batch.source.is_some());
        let _abandoned = own.is_none().then(|| versions.abandon());
        let change = source.map(|source| {
            let (state, number) = (
                replacing(&source.fork(), &versions.committed),
                versions.next_number(),
            );
            self.commit(&mut versions, Some(state), number)
        });
        drop(versions);
        if let Some(batch) = own {
            let outcome = change.as_ref().map(|_| Outcome::Committed);
            batch.commit.end(outcome.unwrap_or(Outcome::NoSource));
        }
    }

    /// Applies the entry of another leader, or of an earlier leadership.
    pub(crate) fn apply_foreign(&self, frames: &Frames<'_>) -> Result<(), FormatError> {
        let state = frames.apply_to(&self.committed().state)?;
        self.replace(lock(&self.versions), state);
        Ok(())
    }

    /// Commits a state that no writer here has made; `None` deletes the database.
    fn replace(&self, mut versions: MutexGuard<'_, Versions>, state: Option<State>) {
        let _abandoned = versions.abandon();
        let number = versions.next_number();
        let _change = self.commit(&mut versions, state, number);
        drop(versions);
    }

    /// Deletes the database, but keeps its write lock, whose holder has nothing uncommitted.
    pub(crate) fn forget(&self) {
        let mut versions = lock(&self.versions);
        let number = versions.next_number();
        let _change = self.commit(&mut versions, None, number);
        drop(versions);
    }

    /// Commits the state of a snapshot.
    ///
    /// A snapshot hides a deletion if the database was created again. The new database counts its
    /// schema versions from 0, and can reach the version that a connection remembers of the old
    /// one. SQLite would then read the pages of one table under the name of another. The first
    /// page shows only some such deletions, so each connection forgets its schema.
    pub(crate) fn restore(&self, state: Option<&State>) {
        let before = self.committed().state;
        if state
            .is_some_and(|it| header::reuses_schema_version(before.first_page(), it.first_page()))
        {
            self.replace(lock(&self.versions), None);
        }

        let state = state.map(State::fork);
        let versions = lock(&self.versions);
        self.snapshots.fetch_add(1, Ordering::Release);
        self.replace(versions, state);
    }

    /// Lets the committed state forget the pages that a checkpoint has stored.
    pub(crate) fn rebase(&self, stored: &State) {
        let mut versions = lock(&self.versions);
        if let Some(rebased) = versions.committed.rebased(stored) {
            let _before = mem::replace(&mut versions.committed, rebased);
            versions.stored = Some(stored.clone());
            drop(versions);
        }
    }

    /// Forgets what is not committed. If raft commits it after all, it arrives as a foreign entry.
    pub(crate) fn abandon(&self) {
        let _abandoned = lock(&self.versions).abandon();
    }

    /// Sets the committed state; `None` deletes the database.
    fn commit(&self, versions: &mut Versions, state: Option<State>, number: u64) -> Change {
        invariant(
            number > versions.committed_number,
            "commits keep their order",
        );
        if state.is_none() && versions.presence == Presence::Stored {
            self.deletions.fetch_add(1, Ordering::Release);
        }
        versions.presence = match state {
            Some(_) => Presence::Stored,
            None => Presence::Absent,
        };
        versions.committed_number = number;
        let after = versions.rebased(state.unwrap_or_else(|| self.blank.fork()));
        versions
            .stored
            .take_if(|stored| !stored.has_lineage_of(&after));
        let woken =
            (versions.watchers.as_mut()).map(|it| it.commit(&versions.committed, &after, number));
        Change {
            _woken: Wakers(woken.unwrap_or_default()),
            _before: mem::replace(&mut versions.committed, after),
        }
    }
}

/// `new` as the successor of `before`.
pub(crate) fn replacing(new: &State, before: &State) -> State {
    let first = header::replacing(new.first_page(), new.page_count(), before.first_page());
    new.with([(1, first)].into_iter(), new.page_count())
}

/// A step of the committed state. The old one is freed with it, after the lock.
struct Change {
    _woken: Wakers,
    _before: State,
}

/// A wait for a commit; see [`Connection::watch`](crate::Connection::watch).
pub struct Watch {
    database: Arc<Database>,
    id: u64,
}

impl Watch {
    /// Returns true once its waker is woken, or about to be.
    pub fn has_ended(&self) -> bool {
        let versions = lock(&self.database.versions);
        !versions.watchers.iter().any(|it| it.contains(self.id))
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        if let Some(watchers) = &mut lock(&self.database.versions).watchers {
            watchers.remove(self.id);
        }
    }
}
