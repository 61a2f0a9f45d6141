//! The committed state of one database, and the batches that wait for raft.

use std::collections::VecDeque;
use std::mem;
use std::sync::Arc;
use std::task::Waker;
use std::time::Instant;

use super::outcome::{Commit, Outcome};
use super::transaction::Changes;
use super::watchers::Watchers;
use super::write_lock::WriteLock;
use crate::invariant::invariant;
use crate::page::pool::PAGE_BYTES;
use crate::state::State;

/// Transactions share an entry only up to this size.
const MAX_BATCH_PAGES: usize = (4 << 20) / PAGE_BYTES;

/// Whether a database exists.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Presence {
    /// Only readers have asked for it, or it was deleted.
    Absent,
    /// The database was opened for writing on this node, and is still blank.
    Opened,
    /// An entry or a snapshot has brought pages.
    Stored,
}

/// A state with its identity.
pub(crate) struct Version {
    pub(crate) state: State,
    /// Never used for two states of a database.
    pub(crate) number: u64,
    /// `None` if the state is committed.
    pub(crate) commit: Option<Commit>,
}

/// The transactions of one entry.
pub(super) struct Batch {
    pub(super) changes: Changes,
    /// If set, the entry has no pages, and names the database whose committed pages it takes.
    pub(super) source: Option<Vec<u8>>,
    pub(super) number: u64,
    pub(super) transactions: u32,
    pub(super) commit: Commit,
}

pub(super) struct Versions {
    pub(super) presence: Presence,
    pub(super) committed: State,
    /// The newest checkpoint of the committed lineage. States that were on their way move to it.
    pub(super) stored: Option<State>,
    pub(super) committed_number: u64,
    pub(super) last_number: u64,
    pub(super) proposed: Option<Arc<Batch>>,
    pub(super) proposed_at: Instant,
    pub(super) queued: VecDeque<Batch>,
    /// The write lock of the current term; created by the first writer.
    pub(super) write_lock: Option<Arc<WriteLock>>,
    /// `None` until a connection waits for a commit.
    pub(super) watchers: Option<Watchers>,
}

impl Versions {
    pub(super) fn batches(&self) -> impl DoubleEndedIterator<Item = &Batch> {
        self.proposed.as_deref().into_iter().chain(&self.queued)
    }

    pub(super) fn is_ready(&self) -> bool {
        self.proposed.is_none() && !self.queued.is_empty()
    }

    /// Adds a transaction to the last batch or to a new one, and returns that.
    pub(super) fn enqueue(&mut self, changes: Changes, number: u64) -> &mut Batch {
        let fits = |last: &&mut Batch| {
            last.changes.numbers.len() + changes.numbers.len() <= MAX_BATCH_PAGES
        };
        if let Some(last) = self.queued.back_mut().filter(fits) {
            invariant(last.source.is_none(), "a reference is never grouped");
            last.changes.merge(changes);
            last.number = number;
            last.transactions += 1;
        } else {
            self.queued.push_back(Batch {
                changes,
                source: None,
                number,
                transactions: 1,
                commit: Commit::default(),
            });
        }
        self.queued.back_mut().expect("it has the transaction")
    }

    pub(super) fn rebased(&self, state: State) -> State {
        let rebased = self
            .stored
            .as_ref()
            .and_then(|stored| state.rebased(stored));
        rebased.unwrap_or(state)
    }

    pub(super) fn next_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    pub(super) fn version(&self, batch: Option<&Batch>) -> Version {
        Version {
            state: batch
                .map_or(&self.committed, |batch| &batch.changes.state)
                .clone(),
            number: batch.map_or(self.committed_number, |batch| batch.number),
            commit: batch.map(|batch| batch.commit.clone()),
        }
    }

    /// Ends the writers and their batches. The caller frees the result after the lock.
    #[must_use]
    pub(super) fn abandon(&mut self) -> impl Sized + use<> {
        let mut woken = Wakers::default();
        if let Some(write_lock) = self.write_lock.take() {
            write_lock.close();
            woken
                .0
                .extend(self.watchers.iter_mut().flat_map(Watchers::take_all));
        }
        let (proposed, queued) = (self.proposed.take(), mem::take(&mut self.queued));
        if let Some(batch) = &proposed {
            batch.commit.end(Outcome::Unknown);
        }
        for batch in &queued {
            batch.commit.end(Outcome::Refused);
        }
        (proposed, queued, woken)
    }
}

/// Watchers that are woken when this value is dropped, after the lock is released.
#[derive(Default)]
pub(super) struct Wakers(pub(super) Vec<Waker>);

impl Drop for Wakers {
    fn drop(&mut self) {
        self.0.drain(..).for_each(Waker::wake);
    }
}
