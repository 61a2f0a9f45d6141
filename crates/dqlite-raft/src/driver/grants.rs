//! Grants read permits as the leader, and lets commits wait for their holders.
//!
//! [`crate::read_permit`] has the rules. Raft knows nothing of permits, and commits an entry as
//! soon as the answers of a majority have it. So the driver lowers each answer to the last entry
//! that may commit, and delivers the answer again when that limit has risen. To raft, the rest of
//! the answer is only late.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::time::Duration;

use dqlite_log::message::{AppendResult, Message};

use super::Driver;
use crate::followers::{Follower, reached_by_majority};
use crate::read_permit::GRANT_TIME;
use crate::read_permit::grantor::{Candidate, Grantor, Leading};
use crate::read_permit::message::PermitMessage;
use crate::status::{Peer, Role};

/// Nobody replaces a running node by another version, and has it elected, in less time.
const MIN_REPLACEMENT_TIME: Duration = Duration::from_millis(270);

#[derive(Default)]
pub(super) struct Grants {
    grantor: RefCell<Grantor>,
    /// The answers of which raft has got only a part, by the id of their sender.
    held: RefCell<BTreeMap<u64, HeldAnswer>>,
    /// Since when a commit has waited for a holder.
    waiting_since: Cell<Option<Duration>>,
    /// The term and the log end of the last leader that has handed over without grants.
    none_at: Cell<(u64, u64)>,
    /// True if the statistics name a holder.
    has_listed_holders: Cell<bool>,
}

struct HeldAnswer {
    sender: Peer,
    answer: AppendResult,
    /// The index that raft was told.
    delivered: u64,
}

impl Grants {
    /// Returns true if a permit may be in use.
    pub(super) fn are_in_force(&self) -> bool {
        self.grantor.borrow().commit_limit().is_some()
    }

    /// The leader of this term has no grant in force, and grants none while its log ends here.
    pub(super) fn note_none(&self, term: u64, log_end: u64) {
        self.none_at.set((term, log_end));
    }

    pub(super) fn need_long_lease(&self, now: Duration) -> bool {
        self.grantor.borrow().needs_long_lease(now)
    }

    /// When the next grant ends.
    pub(super) fn wake_time(&self) -> Option<Duration> {
        self.grantor.borrow().next_expiry()
    }
}

// The beginning and the end of a leadership. Raft's callback calls both.
impl Driver {
    /// Rule 35. Call this when raft has become the leader, before it has appended an entry.
    pub(super) fn inherit_grants(&self) {
        let mut members = self.raft.members();
        let voters = members.iter().filter(|it| it.role == Role::Voter).count();
        if voters == 1 || !self.machine.knows_permits() {
            return;
        }

        // After a failed transfer, the predecessor commits an entry before it grants: rule 24.
        let log_end = self.raft.last_index();
        let last_term = self.raft.term_of(log_end);
        if last_term.map(|term| (term, log_end)) == Some(self.grants.none_at.get()) {
            return;
        }

        // The leader of this log's last term has no permit, so its death costs no wait. It could
        // have got one only from a later leader. But that one would have committed an entry of its
        // term first, and this log would have the entry.
        let (term, leader) = self.following.last_leader.get();
        let exempt = (last_term == Some(term)).then_some(leader);
        members.retain(|member| {
            member.role != Role::Spare
                && member.id != self.config.own.id
                && Some(member.id) != exempt
        });

        let ids = members.iter().map(|member| member.id).collect();
        let grantor = Grantor::inheriting(ids, log_end, self.host.boot_time());
        self.grants.grantor.replace(grantor);

        // A stand-by would hear of this term only after its first commit: rule 7.
        members.retain(|member| member.role == Role::StandBy);
        let own_term = self.raft.term();
        self.defer(move |driver| {
            if driver.is_elected() && driver.raft.term() == own_term {
                for member in &members {
                    driver.send_early_heartbeat(member.into());
                }
            }
        });
    }

    /// Raft has stepped down. The next leader inherits the grants.
    pub(super) fn forget_grants(&self) {
        // Rule 37. The long lease has counted on this node's own vote, too.
        let now = self.host.boot_time();
        if self.grants.need_long_lease(now) && self.grants.are_in_force() {
            self.lease.promise_until(now + GRANT_TIME);
        }

        self.grants.grantor.take();
        self.grants.held.take();
        self.publish_permit_statistics(false, now);
    }
}

impl Driver {
    pub(super) fn receive_as_grantor(&self, sender: &Peer, term: u64, message: PermitMessage) {
        let is_member = self.raft.role_of(sender.id).is_some();
        if !(self.is_elected() && term == self.raft.term() && is_member) {
            return;
        }

        // A request renews the lease as a read of this node does.
        if let PermitMessage::Request { .. } = message {
            self.want_lease();
        }
        let now = self.host.boot_time();
        (self.grants.grantor.borrow_mut()).receive(sender, message, now);
    }

    /// Rule 33. Returns what raft may know of an answer of this term.
    pub(super) fn limit_answer(&self, sender: &Peer, answer: AppendResult) -> AppendResult {
        self.grants.grantor.borrow_mut().note_answer(sender.id);

        // Each answer replaces the last one. After a rejection, the member may have lost its log.
        let mut held = self.grants.held.borrow_mut();
        held.remove(&sender.id);

        let limit = self.commit_limit();
        if answer.rejected != 0 || answer.last_index <= limit {
            return answer;
        }

        let rest = HeldAnswer {
            sender: sender.clone(),
            answer,
            delivered: limit,
        };
        held.insert(sender.id, rest);
        AppendResult {
            last_index: limit,
            ..answer
        }
    }

    /// Ends the expired grants, and commits what waits for no holder any more.
    pub(super) fn release_commits(&self) {
        let now = self.host.boot_time();
        if self.has_nothing_to_release(now) {
            return;
        }

        let stored = self.stored_by_majority();
        self.grants.grantor.borrow_mut().advance(stored, now);

        // An answer can end the leadership, which empties the list.
        while let Some((sender, answer)) = self.take_released_answer() {
            self.deliver(&sender, &Message::AppendResult(answer));
        }

        let is_waiting = stored > self.commit_limit();
        self.publish_permit_statistics(is_waiting, now);
    }

    /// Answers the requests for permits, and tells the holders of each commit.
    pub(super) fn serve_holders(&self) {
        let (term, now) = (self.raft.term(), self.host.boot_time());

        let has_requests = self.grants.grantor.borrow().has_requests(now);
        if has_requests && let Some(leading) = self.describe_leading() {
            let grants = self.grants.grantor.borrow_mut().grant(&leading, now);
            for (holder, message) in grants {
                self.send_permit_message(holder, term, message);
            }
        }

        let index = self.raft.commit_index();
        let uninformed = self.grants.grantor.borrow_mut().take_uninformed(index);
        for holder in uninformed {
            self.send_permit_message(holder, term, PermitMessage::Commit { index });
        }
    }

    /// Rule 37. Call this before a member is asked to take over. Returns false if it must not.
    pub(super) fn prepare_successor(&self, successor: &Peer) -> bool {
        let inherits = self.with_follower(successor.id, |it| it.knows_permits()) == Some(true);
        if self.grants.are_in_force() {
            return inherits;
        }

        if inherits && self.machine.knows_permits() {
            let log_end = self.raft.last_index();
            let message = PermitMessage::NoGrants { log_end };
            self.send_permit_message(successor.clone(), self.raft.term(), message);
        }
        true
    }

    fn has_nothing_to_release(&self, now: Duration) -> bool {
        let grants = &self.grants;
        grants.grantor.borrow().is_idle(now)
            && grants.held.borrow().is_empty()
            && grants.waiting_since.get().is_none()
            && !grants.has_listed_holders.get()
    }

    /// No later entry may commit now.
    fn commit_limit(&self) -> u64 {
        let limit = self.grants.grantor.borrow().commit_limit();
        limit.unwrap_or(u64::MAX)
    }

    /// The next answer of which raft may know more now.
    fn take_released_answer(&self) -> Option<(Peer, AppendResult)> {
        let (limit, mut held) = (self.commit_limit(), self.grants.held.borrow_mut());
        let (&id, released) = held.iter_mut().find(|(_, it)| it.delivered < limit)?;

        released.delivered = released.answer.last_index.min(limit);
        let part = AppendResult {
            last_index: released.delivered,
            ..released.answer
        };
        let sender = released.sender.clone();

        if part == released.answer {
            held.remove(&id);
        }
        Some((sender, part))
    }

    /// The last entry that would be committed without any permit.
    fn stored_by_majority(&self) -> u64 {
        let (members, followers) = (self.published.members(), self.followers.borrow());
        let mut indexes = Vec::new();
        for voter in members.iter().filter(|it| it.role == Role::Voter) {
            if voter.id == self.config.own.id {
                indexes.push(self.raft.last_stored());
            } else {
                indexes.push(followers.get(&voter.id).map_or(0, Follower::stored));
            }
        }
        reached_by_majority(indexes)
    }

    /// `None` while this node must grant no permit.
    fn describe_leading(&self) -> Option<Leading> {
        let lease_end = self.lease_end()?;
        if self.is_changing_members() || !self.machine.knows_permits() {
            return None;
        }

        let (members, followers) = (self.published.members(), self.followers.borrow());
        let others = |role| {
            let own_id = self.config.own.id;
            (members.iter()).filter(move |it| it.role == role && it.id != own_id)
        };
        let round_trip = |id| followers.get(&id).and_then(|it| it.lease.round_trip());

        // Rule 37.
        let (mut inherited_until, mut round_trips) = (Duration::MAX, Vec::new());
        for voter in others(Role::Voter) {
            let until = self.inherits_until(followers.get(&voter.id))?;
            inherited_until = inherited_until.min(until);
            round_trips.push(round_trip(voter.id).unwrap_or(Duration::MAX));
        }

        // The only voter commits without any answer, so nothing can make it wait.
        round_trips.sort_unstable();
        let majority_round_trip = *round_trips.get(round_trips.len().checked_sub(1)? / 2)?;

        let mut candidates = Vec::new();
        for member in others(Role::Voter).chain(others(Role::StandBy)) {
            let own_round_trip = round_trip(member.id).unwrap_or(Duration::MAX);
            candidates.push(Candidate {
                id: member.id,
                distance: own_round_trip.saturating_sub(majority_round_trip),
            });
        }

        Some(Leading {
            lease_end,
            inherited_until,
            log_end: self.raft.last_index(),
            members: candidates,
        })
    }

    /// Until when this voter inherits the grants if it is elected. `None` for an upstream node.
    fn inherits_until(&self, voter: Option<&Follower>) -> Option<Duration> {
        let Some((voter, knows_permits)) = voter.and_then(|it| Some((it, it.knows_permits()?)))
        else {
            return Some(Duration::ZERO);
        };
        if !knows_permits {
            return None;
        }

        // The process that has answered may end at once. But a node does not stand for an election
        // timeout after its start; a tenth of that is for the clocks.
        let replacement_time = MIN_REPLACEMENT_TIME.max(self.config.election_timeout / 10 * 9);
        Some(voter.lease.answered_request() + replacement_time)
    }

    fn publish_permit_statistics(&self, is_waiting: bool, now: Duration) {
        let holders = self.grants.grantor.borrow().holders();
        self.grants.has_listed_holders.set(!holders.is_empty());

        let mut statistics = self.shared.permit_statistics.lock();
        statistics.holders = holders;
        match self.grants.waiting_since.replace(is_waiting.then_some(now)) {
            Some(since) => statistics.commit_wait_time += now.saturating_sub(since),
            None => statistics.commit_waits += u64::from(is_waiting),
        }
    }
}
