//! The lease: the time in which a leader knows that there is no other.
//!
//! # What stops the reads of a deposed leader
//!
//! A leader answers reads from its own state, without a round of messages. But a leader that is cut
//! off does not learn that the others have elected a successor, which may commit writes. So each
//! request asks [`Raft::use_lease`](crate::Raft::use_lease) first, and the lease ends before any
//! successor can be elected. A transaction that has its state already reads on without a lease.
//! With the default settings:
//!
//! ```text
//! leader A     0 ms  asks for promises of 45 ms, with the stamp "40 ms". C gets nothing.
//! follower B   1 ms  promises to support no candidate until 46 ms; answers with the stamp
//! leader A     2 ms  gets its stamp back. A and B are a majority: A has the lease until 40 ms.
//!             10 ms  A is cut off.
//! follower C  20 ms  takes A for dead, and asks for votes. B ignores C, and does not stand.
//! leader A    40 ms  The lease ends. New reads wait for a renewal, which never comes.
//! follower B  46 ms  The promise ends. Only now can B or C be elected.
//! ```
//!
//! 1. **Each election needs a voter that has promised,** because two majorities have a voter in
//!    common. The leader counts as one of its majority: it ends its lease before it votes.
//! 2. **A promise begins later than its lease.** The leader counts from the time when it *sent* the
//!    request, and the follower from the time when the request arrived. The follower returns the
//!    request's [stamp](crate::stamp), so a late answer cannot renew the lease.
//! 3. **A lease is shorter than its promise,** by a tenth. So the clocks may differ in speed by
//!    that much. They need not show the same time.
//! 4. **The lease ends by itself.** The status has its end, and each read compares that with the
//!    clock. So the lease also ends if raft's thread hangs, or the machine is suspended.
//! 5. **A follower cannot forget a promise.** After a restart it assumes the longest one.
//!
//! A promise lasts 2.25 times `network_latency_ms`, or four round trips if that is longer, up to an
//! election timeout.
//!
//! A successor that the leader has chosen need not wait for the promises. The leader ends its lease
//! before it hands over; rule 24 covers a transfer that fails. Writes and barriers need no lease,
//! because a deposed leader commits nothing.
//!
//! # Where the parts are
//!
//! [`FollowerLease`](crate::follower_lease::FollowerLease) is the leader's side for one follower,
//! and [`Promise`] is the follower's. `elections.rs` keeps the promise: rule 1. This file sends the
//! requests, and counts the majority.
//!
//! A [`LeaseRequest`] travels in front of a message of raft. An idle leader lets the lease end
//! between two requests. Reads renew it ahead of time.

use std::cell::{Cell, RefCell};
use std::sync::atomic::Ordering;
use std::time::Duration;

use dqlite_log::message::Message;

use super::Driver;
use crate::followers::{confirmed_by_majority, features};
use crate::promise::Promise;
use crate::stamp::LeaseRequest;
use crate::status::{Member, Peer, Role};

/// The only voter needs no answers. Its lease is renewed long before this ends.
const SOLE_VOTER_LEASE: Duration = Duration::from_hours(24);
/// Stamps repeat after 4.6 hours, so after a longer pause an old one could pass for a new one.
const MAX_PAUSE_FOR_STAMPS: Duration = Duration::from_hours(1);

/// All times are those of [`Host::boot_time`](crate::Host::boot_time).
pub(super) struct Lease {
    /// When this thread last ran.
    last_active: Cell<Duration>,
    /// The end and the length of the last long pause of this thread. The answers that arrive just
    /// after it may have waited in a socket.
    last_pause: Cell<(Duration, Duration)>,
    /// There is no lease until an entry beyond this index is committed.
    suspended_until: Cell<u64>,
    /// What this node has promised as a follower.
    promise: RefCell<Promise>,
}

impl Lease {
    pub(super) fn new(now: Duration) -> Self {
        Self {
            last_active: Cell::new(now),
            last_pause: Cell::default(),
            suspended_until: Cell::new(0),
            promise: RefCell::default(),
        }
    }

    /// The leader of this term asks for a promise. The promise is given with its next message.
    pub(super) fn receive_request(&self, term: u64, request: LeaseRequest) {
        self.promise.borrow_mut().receive(term, request);
    }

    /// This node supports no candidate until then, unless it follows a new leader.
    pub(super) fn promise_until(&self, end: Duration) {
        self.promise.borrow_mut().extend(end);
    }

    /// The features for an answer in this term, with the stamp of the last promise.
    pub(super) fn features(&self, term: u64) -> u64 {
        features::STAMPS | self.promise.borrow().stamp(term)
    }
}

// The follower's side.
impl Driver {
    /// Call this when raft has loaded its term.
    pub(super) fn restore_promise(&self) {
        let started = self.lease.last_active.get();
        let promise = Promise::after_start(self.raft.term(), started, self.config.election_timeout);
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
}

// The leader's side.
impl Driver {
    /// No other leader is elected before this time. `None` if this node cannot tell.
    pub(super) fn lease_end(&self) -> Option<Duration> {
        let is_suspended = self.raft.commit_index() <= self.lease.suspended_until.get();
        if !self.may_propose() || is_suspended {
            return None;
        }

        // The end of the lease from each other voter.
        let (members, followers) = (self.published.members(), self.followers.borrow());
        let mut others = Vec::new();
        let mut is_voter = false;
        for voter in members.iter().filter(|it| it.role == Role::Voter) {
            if voter.id == self.config.own.id {
                is_voter = true;
            } else {
                others.push(followers.get(&voter.id).and_then(|it| it.lease.end()));
            }
        }

        match (is_voter, others.len()) {
            (true, 0) => Some(self.lease.last_active.get() + SOLE_VOTER_LEASE),
            (true, _) => confirmed_by_majority(others),
            // This node is giving up its vote. A voter that remains alone leads without an
            // election, whatever it has promised.
            (false, 1) => None,
            // This node does not count for the majority, but `confirmed_by_majority` counts it. One
            // more voter that has promised nothing makes up for that.
            (false, _) => {
                others.push(None);
                confirmed_by_majority(others)
            }
        }
    }

    /// From when on a read asks for a renewal.
    pub(super) fn lease_renewal(&self) -> Option<Duration> {
        let members = self.published.members();
        members.iter().filter_map(|it| self.renewal_time(it)).min()
    }

    /// Asks for a renewal on behalf of a follower's reads.
    pub(super) fn want_lease(&self) {
        self.shared.wants_lease.store(true, Ordering::Relaxed);
    }

    /// Sends the voters a request and an early heartbeat, if a read has asked for a renewal.
    pub(super) fn renew_lease(&self) {
        if !self.shared.wants_lease.swap(false, Ordering::Relaxed) {
            return;
        }

        // A request may have gone out since the read has looked at the status.
        let now = self.host.boot_time();
        if self.lease_renewal().is_none_or(|due| now < due) {
            return;
        }

        // A follower does not answer the request itself, but the heartbeat after it.
        for member in self.published.members().iter() {
            if self.renewal_time(member).is_some() {
                self.request_lease(member.into(), self.raft.term(), now);
                self.send_early_heartbeat(member.into());
            }
        }
    }

    /// Rule 24. Call this after a transfer that has failed. The successor may still get its
    /// message, and no voter waits before it supports that one. But the successor cannot win
    /// without the newest committed entry.
    pub(super) fn suspend_lease(&self) {
        self.lease.suspended_until.set(self.raft.last_index());
        self.queue_barrier(Box::new(drop));
    }

    /// Sends a request in front of the next message of a leader, if one is due without any read.
    pub(super) fn request_lease_if_due(&self, recipient: &Peer, term: u64) {
        let now = self.host.boot_time();
        let is_due = self.with_follower(recipient.id, |follower| {
            // Each message is noted, because the lease from an upstream node counts from it.
            let is_due = follower.lease.note_message(now, self.config.heartbeat);
            let is_upstream = follower.returns_stamps() == Some(false);
            is_due && !is_upstream
        });

        if is_due {
            self.request_lease(recipient.clone(), term, now);
        }
    }

    /// Counts an answer of this term, with these features, for the lease.
    pub(super) fn confirm_lease(&self, id: u64, features: u64) {
        let now = self.host.boot_time();
        self.notice_pause(now);

        // A process that was frozen finds old answers in its sockets. A stamp tells their age, but
        // upstream's nodes send none. A starved leader pauses all the time, and needs its answers.
        let has_stamp = features & features::STAMPS != 0;
        let (pause_end, pause) = self.lease.last_pause.get();
        let may_be_old = !pause.is_zero() && now < pause_end + self.config.heartbeat;
        if may_be_old && (!has_stamp || pause >= MAX_PAUSE_FOR_STAMPS) {
            return;
        }

        self.with_follower(id, |follower| {
            if has_stamp {
                follower.lease.confirm(features, now);
            } else {
                follower
                    .lease
                    .confirm_without_stamp(self.config.election_timeout);
            }
        });
    }

    /// Records that this thread runs.
    pub(super) fn notice_pause(&self, now: Duration) {
        let pause = now.saturating_sub(self.lease.last_active.replace(now));
        if pause >= self.config.election_timeout.min(MAX_PAUSE_FOR_STAMPS) {
            self.lease.last_pause.set((now, pause));
        }
    }

    /// From when on a read asks this member for a renewal. `None` if reads never ask it.
    fn renewal_time(&self, member: &Member) -> Option<Duration> {
        if member.role != Role::Voter || !self.may_propose() {
            return None;
        }
        self.followers.borrow().get(&member.id)?.renewal_time()
    }

    fn request_lease(&self, recipient: Peer, term: u64, now: Duration) {
        // Rule 37.
        let timeout = self.config.election_timeout;
        let shortest_promise = if self.grants.need_long_lease(now) {
            timeout
        } else {
            self.config.heartbeat * 3 / 2
        };

        let mut request = self.with_follower(recipient.id, |follower| {
            follower.lease.request(now, shortest_promise, timeout)
        });
        request.grants_permits = self.machine.knows_permits();
        self.transmit(recipient, &Message::AppendResult(request.encode(term)));
    }
}
