//! The committed state of one database, and the commit groups that wait for raft.
//!
//! All of this lies under one lock, which raft's thread and each statement take. So old states are
//! freed, and watchers are woken, only after the unlock: see [`Abandoned`] and [`Wakers`].

use std::collections::VecDeque;
use std::mem;
use std::sync::Arc;
use std::task::Waker;
use std::time::Instant;

use super::changes::Changes;
use super::outcome::{Commit, Outcome};
use super::watchers::Watchers;
use super::write_lock::WriteLock;
use crate::error::Error;
use crate::invariant::invariant;
use crate::page::pool::PAGE_BYTES;
use crate::state::State;

/// Transactions share an entry only up to this size.
const MAX_GROUP_PAGES: usize = (4 << 20) / PAGE_BYTES;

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
#[derive(Clone)]
pub(crate) struct Version {
    pub(crate) state: State,
    /// Never used for two states of a database.
    pub(crate) number: u64,
    /// `None` if the state is committed.
    pub(crate) commit: Option<Commit>,
}

/// The transactions of one entry.
pub(super) struct CommitGroup {
    /// The state after its last transaction, and the pages of all its transactions.
    pub(super) changes: Changes,
    /// If set, the entry has no pages, and names the database whose committed pages it takes.
    pub(super) source: Option<Vec<u8>>,
    /// The number of the state after its last transaction.
    pub(super) number: u64,
    pub(super) transactions: u32,
    pub(super) commit: Commit,
}

/// The states of a database, from the committed one to the tip.
pub(super) struct Versions {
    pub(super) presence: Presence,
    pub(super) committed: State,
    /// The newest checkpoint of the committed lineage. States that were on their way move to it.
    pub(super) stored: Option<State>,
    pub(super) committed_number: u64,
    /// The last number that a state has got. The numbers of a lost tip are not used again.
    pub(super) last_number: u64,
    /// The group whose entry raft has. It is shared, so that its pages are read without the lock.
    pub(super) proposed: Option<Arc<CommitGroup>>,
    pub(super) proposed_at: Instant,
    /// The groups after it, the oldest first. Only the last one takes more transactions.
    pub(super) queued: VecDeque<CommitGroup>,
    /// The write lock of the current term; created by the first writer.
    pub(super) write_lock: Option<Arc<WriteLock>>,
    /// `None` until a connection waits for a commit.
    pub(super) watchers: Option<Watchers>,
}

impl Versions {
    /// The uncommitted groups, the oldest first.
    pub(super) fn groups(&self) -> impl DoubleEndedIterator<Item = &CommitGroup> {
        self.proposed.as_deref().into_iter().chain(&self.queued)
    }

    /// Returns true if there is a group to propose, and no entry is on its way.
    pub(super) fn is_ready(&self) -> bool {
        self.proposed.is_none() && !self.queued.is_empty()
    }

    /// Fails if the leadership of a writer has ended. The write lock closes under the lock of the
    /// versions, so no group can be added after those that [`Self::abandon`] has ended.
    pub(super) fn check_leadership(&self, write_lock: &WriteLock) -> Result<(), Error> {
        if write_lock.is_closed() {
            return Err(Error::NotLeader);
        }

        let is_current = self
            .write_lock
            .as_deref()
            .is_some_and(|current| std::ptr::eq(current, write_lock));
        invariant(is_current, "only a writer of this leadership moves the tip");
        Ok(())
    }

    /// Adds a transaction to the last group or to a new one, and returns that.
    pub(super) fn enqueue(&mut self, changes: Changes, number: u64) -> &mut CommitGroup {
        let tip_number = self
            .groups()
            .next_back()
            .map_or(self.committed_number, |tip| tip.number);
        invariant(
            number > tip_number,
            "the numbers rise from the committed state to the tip",
        );

        let pages = changes.numbers.len();
        match self.queued.back_mut() {
            Some(last) if last.changes.numbers.len() + pages <= MAX_GROUP_PAGES => {
                // The entry of a reference has no pages, so these changes would be lost.
                invariant(last.source.is_none(), "a reference is never grouped");
                last.changes.merge(changes);
                last.number = number;
                last.transactions += 1;
            }
            _ => self.queued.push_back(CommitGroup {
                changes,
                source: None,
                number,
                transactions: 1,
                commit: Commit::default(),
            }),
        }
        self.queued.back_mut().expect("it has the transaction")
    }

    /// Moves a state to the newest checkpoint, if the state was made before that had ended.
    ///
    /// Without this, a database that is always being written would never free a page: each
    /// transaction continues the tip, which would keep the base that it once began with.
    pub(super) fn rebased(&self, state: State) -> State {
        let Some(stored) = &self.stored else {
            return state;
        };
        state.rebased(stored).unwrap_or(state)
    }

    pub(super) fn next_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    /// The state of a group, or else the committed one.
    pub(super) fn version(&self, group: Option<&CommitGroup>) -> Version {
        match group {
            Some(group) => Version {
                state: group.changes.state.clone(),
                number: group.number,
                commit: Some(group.commit.clone()),
            },
            None => Version {
                state: self.committed.clone(),
                number: self.committed_number,
                commit: None,
            },
        }
    }

    /// Ends the writers and their groups. The caller frees the result after the lock.
    #[must_use]
    pub(super) fn abandon(&mut self) -> Abandoned {
        // The write lock closes before the outcomes wake anybody, so a session that hears of the
        // failure also finds that its leadership has ended. The watchers must learn of that, too.
        // A follower has no write lock, and comes here for each entry: its watchers stay.
        let mut wakers = Wakers::default();
        if let Some(write_lock) = self.write_lock.take() {
            write_lock.close();
            if let Some(watchers) = &mut self.watchers {
                wakers.0 = watchers.take_all();
            }
        }

        let proposed = self.proposed.take();
        if let Some(group) = &proposed {
            group.commit.end(Outcome::Unknown);
        }

        let queued = mem::take(&mut self.queued);
        for group in &queued {
            group.commit.end(Outcome::Refused);
        }

        Abandoned {
            _proposed: proposed,
            _queued: queued,
            _wakers: wakers,
        }
    }
}

/// What [`Versions::abandon`] has taken. Dropping it frees the pages, and wakes the watchers.
pub(super) struct Abandoned {
    _proposed: Option<Arc<CommitGroup>>,
    _queued: VecDeque<CommitGroup>,
    _wakers: Wakers,
}

/// Watchers that are woken when this value is dropped, after the lock is released.
#[derive(Default)]
pub(super) struct Wakers(pub(super) Vec<Waker>);

impl Drop for Wakers {
    fn drop(&mut self) {
        for waker in self.0.drain(..) {
            waker.wake();
        }
    }
}
