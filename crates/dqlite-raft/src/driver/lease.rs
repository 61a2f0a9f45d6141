//! The lease: the time in which a leader knows that there is no other.
//!
//! The leader asks each follower for a [`Promise`] to support no candidate for a short time, and
//! has the lease while the promises of a majority hold. A request travels in front of a message of
//! raft, as an answer of term 0, which every raft ignores. The follower returns its [`stamp`].
//!
//! An idle leader lets the lease end between two requests. Reads renew it ahead of time.

use std::cell::{Cell, RefCell};
use std::sync::atomic::Ordering;
use std::time::Duration;

use dqlite_log::message::{AppendResult, Message};

use super::{Driver, milliseconds};
use crate::followers::{confirmed_by_majority, features};
use crate::promise::Promise;
use crate::stamp::{self, LeaseRequest};
use crate::status::{Member, Peer, Role};

/// The only voter needs no answers. Its lease is renewed long before this ends.
const SOLE_VOTER_LEASE: Duration = Duration::from_hours(24);

/// All times are those of [`Host::boot_time`](crate::Host::boot_time).
pub(super) struct Lease {
    /// When this thread last ran, and from when on answers of followers count.
    last_active: Cell<Duration>,
    trusts_answers_from: Cell<Duration>,
    /// There is no lease until an entry beyond this index is committed.
    suspended_until: Cell<u64>,
    /// What this node has promised as a follower.
    promise: RefCell<Promise>,
}

impl Lease {
    pub(super) fn new(now: Duration) -> Self {
        Self {
            last_active: Cell::new(now),
            trusts_answers_from: Cell::new(now),
            suspended_until: Cell::new(0),
            promise: RefCell::default(),
        }
    }

    pub(super) fn receive_request(&self, message: &AppendResult) {
        let promise_ms = u32::try_from(message.features).ok().filter(|it| *it > 0);
        let request = LeaseRequest {
            stamp: stamp::within(message.last_index),
            promise: promise_ms.map(|it| Duration::from_millis(it.into())),
        };
        self.promise.borrow_mut().receive(message.rejected, request);
    }

    /// The features for an answer in this term.
    pub(super) fn features(&self, term: u64) -> u64 {
        features::STAMPS | self.promise.borrow().stamp(term)
    }
}

impl Driver {
    /// Call this when raft has loaded its term.
    pub(super) fn restore_promise(&self) {
        let (term, started) = (
            self.read(|raft| raft.current_term),
            self.lease.last_active.get(),
        );
        let promise = Promise::after_start(term, started, self.config.election_timeout);
        self.lease.promise.replace(promise);
    }

    /// Call this before raft accepts a message of the leader of this term.
    pub(super) fn extend_promise(&self, term: u64) {
        let (now, timeout) = (self.host.boot_time(), self.config.election_timeout);
        self.lease.promise.borrow_mut().follow(term, now, timeout);
    }

    /// Returns true while this node must support no candidate, not even itself.
    pub(super) fn has_promised(&self) -> bool {
        self.lease.promise.borrow().holds(self.host.boot_time())
    }

    pub(super) fn lease_end(&self) -> Option<Duration> {
        let is_suspended = self.read(|raft| raft.commit_index) <= self.lease.suspended_until.get();
        if !self.may_propose() || is_suspended {
            return None;
        }
        let (members, followers) = (self.members.borrow(), self.followers.borrow());
        let voters = members.iter().filter(|member| member.role == Role::Voter);
        let mut others: Vec<_> = (voters.clone())
            .filter(|voter| voter.id != self.config.own.id)
            .map(|voter| followers.get(&voter.id).and_then(|it| it.lease.end()))
            .collect();
        if others.len() == voters.count() {
            // This node is giving up its vote, so it does not count for the majority. A voter that
            // remains alone leads without an election, whatever it has promised.
            if others.len() == 1 {
                return None;
            }
            others.push(None);
        }
        if others.is_empty() {
            return Some(self.lease.last_active.get() + SOLE_VOTER_LEASE);
        }
        confirmed_by_majority(others)
    }

    /// From when on a read asks for a renewal.
    pub(super) fn lease_renewal(&self) -> Option<Duration> {
        let members = self.members.borrow();
        members.iter().filter_map(|it| self.renewal_time(it)).min()
    }

    /// Sends the voters a request and an early heartbeat, if a read has asked for a renewal.
    pub(super) fn renew_lease(&self) {
        if !self.shared.wants_lease.swap(false, Ordering::Relaxed) {
            return;
        }
        let now = self.host.boot_time();
        if self.lease_renewal().is_none_or(|due| now < due) {
            return;
        }
        let (members, term) = (self.members.borrow(), self.read(|raft| raft.current_term));
        for voter in members.iter().filter(|it| self.renewal_time(it).is_some()) {
            self.request_lease(voter.into(), term, now);
            self.send_heartbeat(voter.into());
        }
    }

    fn renewal_time(&self, member: &Member) -> Option<Duration> {
        if member.role != Role::Voter || !self.may_propose() {
            return None;
        }
        self.followers.borrow().get(&member.id)?.renewal_time()
    }

    /// Call this after a transfer that has failed. The successor may still get its message, and no
    /// voter waits before it supports that one. But it cannot win without the newest entry.
    pub(super) fn suspend_lease(&self) {
        self.lease.suspended_until.set(self.last_index());
        self.queue_barrier(Box::new(drop));
    }

    /// Sends a request in front of the next message of a leader, if one is due without any read.
    pub(super) fn request_lease_if_due(&self, follower: &Peer, term: u64) {
        let now = self.host.boot_time();
        let is_due = self.with_follower(follower.id, |it| {
            it.lease.note_message(now, self.config.heartbeat) && it.returns_stamps() != Some(false)
        });
        if is_due {
            self.request_lease(follower.clone(), term, now);
        }
    }

    fn request_lease(&self, follower: Peer, term: u64, now: Duration) {
        let (heartbeat, timeout) = (self.config.heartbeat, self.config.election_timeout);
        let request =
            self.with_follower(follower.id, |it| it.lease.request(now, heartbeat, timeout));
        let message = AppendResult {
            term: 0,
            rejected: term,
            last_index: request.stamp,
            features: request.promise.map_or(0, milliseconds).into(),
        };
        self.transmit(follower, &Message::AppendResult(message));
    }

    /// Counts an answer with these features for the lease.
    pub(super) fn confirm_lease(&self, id: u64, features: u64) {
        let (now, timeout) = (self.host.boot_time(), self.config.election_timeout);
        if !self.notice_pause(now) {
            return;
        }
        self.with_follower(id, |follower| {
            if features & features::STAMPS == 0 {
                follower.lease.confirm_without_stamp(timeout);
            } else {
                follower.lease.confirm(features, now);
            }
        });
    }

    /// Records that this thread runs. Returns false shortly after a pause: a process that was
    /// frozen finds old answers in its sockets, and the answers of upstream's nodes have no stamp.
    pub(super) fn notice_pause(&self, now: Duration) -> bool {
        let Lease {
            last_active,
            trusts_answers_from,
            ..
        } = &self.lease;
        if now >= last_active.replace(now) + self.config.election_timeout {
            trusts_answers_from.set(now + self.config.heartbeat);
        }
        now >= trusts_answers_from.get()
    }
}
