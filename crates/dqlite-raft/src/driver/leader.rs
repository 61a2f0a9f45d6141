//! What a node does while it leads: proposals and barriers.

use std::cell::{Cell, RefCell};
use std::time::{Duration, Instant};

use dqlite_raft_sys as sys;

use super::{Driver, Phase};
use crate::error::Error;
use crate::followers::{Follower, PART_BYTES};
use crate::interface::Done;
use crate::libdqlite::memory::{Buffer, ENTRY_ALIGNMENT};
use crate::status::State;

/// The pause between two entries that only let a snapshot begin.
const EMPTY_ENTRY_INTERVAL: Duration = Duration::from_secs(1);

/// Entries share a write until they have this size.
const ROUND_BYTES: u64 = 1 << 20;

type Waiter = Done<Result<(), Error>>;

pub(super) struct Leadership {
    /// True between the state machine's `lead` and `follow`.
    is_established: Cell<bool>,
    /// Raft refuses entries during a transfer, so they wait for its end.
    pub(super) is_transferring: Cell<bool>,
    /// The member that catches up to become a voter, and the time of its last answer.
    pub(super) promotion: Cell<Option<(u64, Duration)>>,
    uncommitted_bytes: Cell<u64>,
    /// The requests that wait for the next barrier. The running barrier may have begun before they
    /// came.
    waiters: RefCell<Vec<Waiter>>,
    has_barrier: Cell<bool>,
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
            uncommitted_bytes: Cell::new(0),
            waiters: RefCell::default(),
            has_barrier: Cell::new(false),
            last_entry: Cell::new(now),
            delayed_until: Cell::new(None),
        }
    }

    pub(super) const fn is_established(&self) -> bool {
        self.is_established.get()
    }
}

impl Driver {
    /// When [`Self::settle`] has work even without an event.
    pub(crate) fn wake_time(&self) -> Option<Instant> {
        self.leadership
            .delayed_until
            .get()
            .filter(|_| self.may_propose())
    }

    /// Begins to lead when all older entries are applied, and proposes what is waiting.
    pub(super) fn lead(&self) {
        let leadership = &self.leadership;
        leadership.delayed_until.set(None);
        if self.state() == State::Elected {
            self.establish();
        }
        while self.may_propose()
            && !self.is_round_running()
            && !self.is_paused()
            && !self.is_delayed()
            && let entries = self.next_entries()
            && !entries.is_empty()
        {
            self.propose(entries);
        }
        let has_waiters = !leadership.waiters.borrow().is_empty();
        if has_waiters && self.may_propose() && !leadership.has_barrier.get() {
            self.append_barrier();
        }
    }

    /// Raft appends a barrier when it wins an election, unless it is the only voter.
    fn establish(&self) {
        let (term, applied) = self.read(|raft| (raft.current_term, raft.last_applied));
        let last = self.last_index();
        if self.term_of(last) != Some(term) {
            self.append_barrier();
        } else if applied == last {
            self.leadership.is_established.set(true);
            self.machine.lead();
        }
    }

    /// Tells the state machine and all waiters that this node does not lead.
    pub(super) fn end_leadership(&self) {
        // Whoever is woken must not find a lease.
        self.shared.update(|status| status.lease_end = None);
        if self.leadership.is_established.replace(false) {
            self.machine.follow();
        }
        for done in self.leadership.waiters.take() {
            done(Err(Error::NotLeader));
        }
    }

    pub(super) fn queue_barrier(&self, done: Waiter) {
        match self.state() {
            State::Elected | State::Leader => self.leadership.waiters.borrow_mut().push(done),
            _ => done(Err(Error::NotLeader)),
        }
    }

    /// Appends an empty entry unless there are others, so that a snapshot can begin.
    pub(super) fn want_entry(&self) {
        let Leadership {
            last_entry,
            waiters,
            ..
        } = &self.leadership;
        let now = self.host.instant();
        if self.may_propose() && now - last_entry.get() >= EMPTY_ENTRY_INTERVAL {
            last_entry.set(now);
            waiters.borrow_mut().push(Box::new(drop));
        }
    }

    pub(super) fn may_propose(&self) -> bool {
        self.state() == State::Leader && !self.leadership.is_transferring.get()
    }

    /// Returns true while the newest entry is neither on this node's disk nor committed.
    /// The entries of other databases wait for that, and then share one write and one message.
    fn is_round_running(&self) -> bool {
        self.read(|raft| raft.last_stored.max(raft.commit_index)) < self.last_index()
    }

    /// Returns true while the state machine waits for more changes. The loop wakes at the end.
    fn is_delayed(&self) -> bool {
        let until = self.machine.delay_until();
        self.leadership.delayed_until.set(until);
        until.is_some()
    }

    /// The waiting entries. A follower may need all uncommitted ones in one message.
    fn next_entries(&self) -> Vec<Buffer> {
        let room = PART_BYTES.saturating_sub(self.leadership.uncommitted_bytes.get());
        let (mut entries, mut bytes) = (Vec::new(), 0);
        while bytes < room.min(ROUND_BYTES)
            && let Some(entry) = self.machine.next_entry()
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

    /// Raft reports the end of the first entry only. The others can fail only with the leadership.
    fn propose(&self, entries: Vec<Buffer>) {
        let (term, applied) = self.read(|raft| (raft.current_term, raft.last_applied));
        assert_eq!(
            self.term_of(applied),
            Some(term),
            "entries of former leaders are not applied"
        );
        let buffers: Vec<_> = entries.into_iter().map(Buffer::into_raw).collect();
        let bytes: u64 = buffers.iter().map(|buffer| buffer.len as u64).sum();
        let count = u32::try_from(buffers.len()).expect("the size of a round is limited");
        self.leadership.uncommitted_bytes.update(|sum| sum + bytes);
        self.leadership.last_entry.set(self.host.instant());
        self.request(
            // SAFETY: a leading raft, outside of its callbacks. Its log takes the buffers.
            |request, cb| unsafe {
                sys::raft_apply(self.raft(), request, buffers.as_ptr(), count, cb)
            },
            move |driver, result| {
                driver
                    .leadership
                    .uncommitted_bytes
                    .update(|sum| sum - bytes);
                if let Err(reason) = result {
                    tracing::debug!("a proposal has failed: {reason}");
                    driver.end_leadership();
                }
            },
        );
    }

    fn append_barrier(&self) {
        let waiters = self.leadership.waiters.take();
        self.leadership.has_barrier.set(true);
        self.request(
            // SAFETY: a leading raft, outside of its callbacks.
            |request, cb| unsafe { sys::raft_barrier(self.raft(), request, cb) },
            move |driver, result| {
                driver.leadership.has_barrier.set(false);
                for done in waiters {
                    done(result.clone());
                }
            },
        );
    }
}

/// Raft calls this when it becomes follower, candidate or leader, and when it stops.
pub(super) unsafe extern "C" fn state_changed(raft: *mut sys::raft, old: u16, new: u16) {
    // SAFETY: raft's `data` is the driver, which outlives its callbacks.
    let driver = unsafe { &*(*raft).data.cast::<Driver>() };
    if old == sys::RAFT_LEADER {
        driver.end_leadership();
        driver.shared.offers.lock().clear();
        driver
            .followers
            .borrow_mut()
            .values_mut()
            .for_each(Follower::begin_term);
    }
    if new == sys::RAFT_LEADER {
        driver.begin_own_term();
    }
    if new == sys::RAFT_UNAVAILABLE && driver.phase.get() == Phase::Running {
        driver.fail(Error::Other("it cannot continue its log".to_owned()));
    }
}
