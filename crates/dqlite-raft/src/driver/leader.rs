//! What a node does while it leads: proposals and barriers.
//!
//! A node that wins an election is only *elected*. It is *established* once it has applied all
//! entries of former leaders, and only then does the state machine hear `lead`.
//!
//! An established leader proposes in *rounds*. It takes all entries that wait in the state machine,
//! and gives them to raft at once, so that they share one write and one message to each follower.

use std::cell::{Cell, RefCell};
use std::time::{Duration, Instant};

use super::Driver;
use super::changes::WaitingChange;
use super::promotion::Promotion;
use crate::error::Error;
use crate::followers::PART_BYTES;
use crate::interface::Done;
use crate::libdqlite::{Buffer, ENTRY_ALIGNMENT};
use crate::status::State;

/// The pause between two entries that only let a snapshot begin.
const EMPTY_ENTRY_INTERVAL: Duration = Duration::from_secs(1);

/// Entries share a write until they have this size.
const ROUND_BYTES: u64 = 1 << 20;

type BarrierWaiter = Done<Result<(), Error>>;

pub(super) struct Leadership {
    /// True between the state machine's `lead` and `follow`.
    is_established: Cell<bool>,
    /// Raft refuses entries during a transfer, so they wait for its end.
    pub(super) is_transferring: Cell<bool>,
    pub(super) promotion: Cell<Option<Promotion>>,
    /// The changes of the members that wait for the end of all grants.
    pub(super) waiting_changes: RefCell<Vec<WaitingChange>>,
    /// The size of the rounds whose first entry is not applied yet.
    uncommitted_bytes: Cell<u64>,
    /// The requests that wait for the next barrier. The running barrier may have begun before they
    /// came.
    barrier_waiters: RefCell<Vec<BarrierWaiter>>,
    is_barrier_running: Cell<bool>,
    /// When this node last proposed, or asked for an empty entry.
    last_entry: Cell<Instant>,
    /// Until then the state machine waits for more changes.
    delayed_until: Cell<Option<Instant>>,
}

impl Leadership {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            is_established: Cell::new(false),
            is_transferring: Cell::new(false),
            promotion: Cell::new(None),
            waiting_changes: RefCell::default(),
            uncommitted_bytes: Cell::new(0),
            barrier_waiters: RefCell::default(),
            is_barrier_running: Cell::new(false),
            last_entry: Cell::new(now),
            delayed_until: Cell::new(None),
        }
    }

    pub(super) const fn is_established(&self) -> bool {
        self.is_established.get()
    }
}

impl Driver {
    /// When the state machine wants to be asked for entries again.
    pub(super) fn proposal_time(&self) -> Option<Instant> {
        if self.may_propose() {
            self.leadership.delayed_until.get()
        } else {
            None
        }
    }

    /// Begins to lead when all older entries are applied, and proposes what is waiting.
    pub(super) fn lead(&self) {
        let leadership = &self.leadership;
        if self.state() == State::Elected {
            self.establish();
        }

        leadership.delayed_until.set(None);
        while self.may_propose() && !self.is_round_running() && !self.is_paused() {
            // The state machine can ask to wait for more changes. The loop wakes at that time.
            if let Some(until) = self.machine.delay_until() {
                leadership.delayed_until.set(Some(until));
                break;
            }

            let entries = self.next_entries();
            if entries.is_empty() {
                break;
            }
            self.propose(entries);
        }

        // Rule 23. Raft would let these waiters share the running barrier.
        let has_waiters = !leadership.barrier_waiters.borrow().is_empty();
        if has_waiters && self.may_propose() && !leadership.is_barrier_running.get() {
            self.append_barrier();
        }
    }

    /// Tells the state machine and all waiters that this node does not lead.
    pub(super) fn end_leadership(&self) {
        // The lease ends first: whoever is woken below must not find one.
        self.shared.update(|status| status.lease_end = None);

        if self.leadership.is_established() {
            self.leadership.is_established.set(false);
            self.machine.follow();
        }
        for done in self.leadership.barrier_waiters.take() {
            done(Err(Error::NotLeader));
        }
        for (_, done) in self.leadership.waiting_changes.take() {
            done(Err(Error::NotLeader));
        }
    }

    /// Raft has stepped down. Offers, promises and answers count only for the term that has ended.
    pub(super) fn forget_followers(&self) {
        self.shared.offers.lock().clear();
        for follower in self.followers.borrow_mut().values_mut() {
            follower.begin_term();
        }
    }

    /// `done` gets the result of a barrier that begins after this call.
    pub(super) fn queue_barrier(&self, done: BarrierWaiter) {
        match self.state() {
            State::Elected | State::Leader => {
                self.leadership.barrier_waiters.borrow_mut().push(done);
            }
            _ => done(Err(Error::NotLeader)),
        }
    }

    /// Appends an empty entry unless there are others. Raft begins a snapshot only when it has
    /// applied an entry, so an idle cluster would never compact its log.
    pub(super) fn want_entry(&self) {
        let now = self.host.instant();
        let last_entry = &self.leadership.last_entry;
        if self.may_propose() && now - last_entry.get() >= EMPTY_ENTRY_INTERVAL {
            last_entry.set(now);
            self.queue_barrier(Box::new(drop));
        }
    }

    pub(super) fn may_propose(&self) -> bool {
        self.state() == State::Leader && !self.leadership.is_transferring.get()
    }

    /// Rule 21. An elected node has all committed entries, but does not know which those are. It
    /// learns that by committing an entry of its own term, which commits all entries before it.
    fn establish(&self) {
        let (applied, last) = (self.raft.last_applied(), self.raft.last_index());
        let has_own_entry = self.raft.term_of(last) == Some(self.raft.term());

        if !has_own_entry {
            // Raft appends a barrier when it wins an election, unless it is the only voter.
            self.append_barrier();
        } else if applied == last {
            self.leadership.is_established.set(true);
            self.machine.prepare_to_lead(self.raft.term());
            self.machine.lead();
        }
    }

    /// Returns true while the newest entry is neither on this node's disk nor committed.
    /// The entries of other databases wait for that, and then share one write and one message.
    fn is_round_running(&self) -> bool {
        let last = self.raft.last_index();
        self.raft.last_stored() < last && self.raft.commit_index() < last
    }

    /// The entries of the next round, each copied once, into raft's heap.
    fn next_entries(&self) -> Vec<Buffer> {
        // A follower may need all uncommitted entries in one message.
        let room = PART_BYTES.saturating_sub(self.leadership.uncommitted_bytes.get());
        let limit = room.min(ROUND_BYTES);

        // The last entry may pass the limit, because the state machine cannot take it back.
        let (mut entries, mut bytes) = (Vec::new(), 0);
        let differences = self.common_differences();
        while bytes < limit
            && let Some(entry) = self.machine.next_entry(differences)
        {
            let size = entry.size();
            assert!(
                size > 0 && size.is_multiple_of(ENTRY_ALIGNMENT as u64),
                "raft cannot store an entry of {size} bytes"
            );
            entries.push(Buffer::of(&*entry));
            bytes += size;
        }
        entries
    }

    /// Gives raft a round. Raft queues its write, and sends it to the followers at the same time.
    fn propose(&self, entries: Vec<Buffer>) {
        // An entry has the pages that differ from the state before it. So it is right only if the
        // state machine has seen all entries that precede it.
        assert_eq!(
            self.raft.term_of(self.raft.last_applied()),
            Some(self.raft.term()),
            "entries of former leaders are not applied"
        );

        let bytes: u64 = entries.iter().map(Buffer::size).sum();
        self.leadership.uncommitted_bytes.update(|sum| sum + bytes);
        self.leadership.last_entry.set(self.host.instant());

        // Raft reports the end of the first entry only. The others can fail only with the
        // leadership. The state machine learns of each commit through `apply`.
        self.raft.propose(self, entries, move |driver, result| {
            let uncommitted_bytes = &driver.leadership.uncommitted_bytes;
            uncommitted_bytes.update(|sum| sum - bytes);
            if let Err(reason) = result {
                tracing::debug!("a proposal has failed: {reason}");
                driver.end_leadership();
            }
        });
    }

    /// Appends one barrier for all that wait now.
    fn append_barrier(&self) {
        let waiters = self.leadership.barrier_waiters.take();
        self.leadership.is_barrier_running.set(true);

        self.raft.barrier(self, move |driver, result| {
            driver.leadership.is_barrier_running.set(false);
            for done in waiters {
                done(result.clone());
            }
        });
    }
}
