//! The lease: the time in which a leader knows that there is no other.
//!
//! A voter that has heard its leader supports no candidate for an election timeout; see
//! [`elections`](super::elections). So the lease begins when a message was sent that a majority has
//! answered. A [`stamp`] tells which one that was. It travels as an answer of term 0, which every
//! raft ignores.

use std::cell::Cell;
use std::time::{Duration, Instant};

use dqlite_raft_sys as sys;

use super::Driver;
use crate::followers::{Follower, confirmed_by_majority, features};
use crate::stamp;
use crate::status::Role;

/// The only voter needs no answers. Its lease is renewed long before this ends.
const SOLE_VOTER_LEASE: Duration = Duration::from_hours(24);
/// The lease is shorter than the election timeout by this part, for clocks of different speed.
const MARGIN_PARTS: u32 = 10;
/// A leader sends a stamp at most once in so many heartbeat intervals.
const STAMP_INTERVALS: u32 = 2;

pub(super) struct Lease {
    /// Stamps count from then.
    origin: Instant,
    /// When this thread last ran, and from when on answers of followers count.
    last_active: Cell<Instant>,
    trusts_answers_from: Cell<Instant>,
    /// There is no lease until an entry beyond this one is committed.
    suspended_until: Cell<u64>,
    /// The term and the stamp that a leader has last sent to this node, and the last of them behind
    /// which raft has got a message of that leader.
    received: Cell<(u64, u64)>,
    followed: Cell<(u64, u64)>,
}

impl Lease {
    pub(super) const fn new(now: Instant) -> Self {
        Self {
            origin: now,
            last_active: Cell::new(now),
            trusts_answers_from: Cell::new(now),
            suspended_until: Cell::new(0),
            received: Cell::new((0, 0)),
            followed: Cell::new((0, 0)),
        }
    }

    pub(super) fn receive_stamp(&self, message: &sys::raft_append_entries_result) {
        let (term, stamp) = (message.rejected, stamp::within(message.last_log_index));
        self.received.set((term, stamp));
    }

    /// Raft gets a message of the leader of this term, and restarts its election timeout.
    pub(super) fn follow(&self, term: u64) {
        if self.received.get().0 == term {
            self.followed.set(self.received.get());
        }
    }

    /// The features for an answer in this term.
    pub(super) const fn features(&self, term: u64) -> u64 {
        match self.followed.get() {
            (followed, stamp) if followed == term => features::STAMPS | stamp,
            _ => features::STAMPS,
        }
    }
}

impl Driver {
    pub(super) fn lease_end(&self) -> Option<Instant> {
        let is_suspended = self.read(|raft| raft.commit_index) <= self.lease.suspended_until.get();
        if !self.may_propose() || is_suspended {
            return None;
        }
        let (members, followers) = (self.members.borrow(), self.followers.borrow());
        let voters = members.iter().filter(|member| member.role == Role::Voter);
        let mut others: Vec<_> = (voters.clone())
            .filter(|voter| voter.id != self.config.own.id)
            .map(|voter| followers.get(&voter.id).and_then(Follower::confirmed))
            .collect();
        if others.len() == voters.count() {
            // This node is giving up its vote, so it does not count for the majority.
            others.push(None);
        }
        if others.is_empty() {
            return Some(self.lease.last_active.get() + SOLE_VOTER_LEASE);
        }
        let timeout = self.config.election_timeout;
        Some(confirmed_by_majority(others)? + timeout / MARGIN_PARTS * (MARGIN_PARTS - 1))
    }

    /// Call this after a transfer that has failed. The successor may still get its message, and no
    /// voter waits before it supports that one. But it cannot win without the newest entry.
    pub(super) fn suspend_lease(&self) {
        self.lease.suspended_until.set(self.last_index());
        self.queue_barrier(Box::new(drop));
    }

    /// Sends a stamp in front of this message of a leader, if one is due.
    ///
    /// # Safety
    /// The message has an address.
    pub(super) unsafe fn send_stamp(&self, message: &sys::raft_message, term: u64) {
        let (now, interval) = (self.host.instant(), self.config.heartbeat * STAMP_INTERVALS);
        if !self.with_follower(message.server_id, |it| it.take_stamp(now, interval)) {
            return;
        }
        let mut stamp = *message;
        stamp.kind = sys::RAFT_IO_APPEND_ENTRIES_RESULT;
        stamp.body.append_entries_result = sys::raft_append_entries_result {
            version: 1,
            term: 0,
            rejected: term,
            last_log_index: stamp::of(now - self.lease.origin),
            features: 0,
        };
        // SAFETY: a message without data, with the caller's address.
        unsafe { self.transmit(&stamp, (0, 0), None, Box::new(|_| ())) };
    }

    /// Counts an answer with these features for the lease.
    pub(super) fn renew_lease(&self, id: u64, features: u64) {
        let (now, origin) = (self.host.instant(), self.lease.origin);
        if !self.notice_pause(now) {
            return;
        }
        self.with_follower(id, |follower| {
            if features & features::STAMPS == 0 {
                follower.confirm_question();
            } else if let Some(sent) = stamp::time(features, now - origin) {
                follower.confirm(origin + sent);
            }
        });
    }

    /// Records that this thread runs. Returns false shortly after a pause: a process that was
    /// frozen finds old answers in its sockets, and those of upstream's nodes have no stamp.
    pub(super) fn notice_pause(&self, now: Instant) -> bool {
        let Lease {
            last_active,
            trusts_answers_from,
            ..
        } = &self.lease;
        if now - last_active.replace(now) >= self.config.election_timeout {
            trusts_answers_from.set(now + self.config.heartbeat);
        }
        now >= trusts_answers_from.get()
    }
}
