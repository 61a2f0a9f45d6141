//! Adds the [rules](super::rules) for elections that libdqlite's raft lacks. Raft itself still
//! judges each vote.

use std::time::Instant;

use dqlite_log::EntryKind;
use dqlite_log::message::{AppendEntries, Message, RequestVote, VoteResult};

use super::Driver;
use crate::disk_writes::DiskFitness;
use crate::libdqlite::RaftState;
use crate::status::{Peer, Role};

/// The number of election timeouts for which a node with a doubtful disk lets the others try.
const HEAD_START: u32 = 6;

// This node as a voter.
impl Driver {
    /// Gives raft the request of a candidate, unless it must not get this node's vote.
    pub(super) fn receive_candidate(&self, sender: &Peer, mut request: RequestVote) {
        let now = self.host.now();

        // Rule 1. The request of a chosen successor is an exception, because a leader gives up its
        // lease before it hands over.
        if self.has_promised() && !request.disrupts_leader {
            return;
        }

        // Rule 2. Raft records the vote for the candidate, but answers the sender, so both must be
        // the same node. A pre-vote is not recorded, and binds nobody.
        let vote = self.raft.vote();
        let has_other_vote =
            request.term == self.raft.term() && vote != 0 && vote != request.candidate;
        if request.candidate != sender.id || (has_other_vote && !request.is_pre_vote) {
            return;
        }

        // Rule 31. Raft refuses all candidates while it knows a leader, even that leader.
        if sender.id == self.raft.leader_id() && request.term > self.raft.term() {
            request.disrupts_leader = true;
        }

        let own_role = self.raft.role_of(self.config.own.id);
        let lacks_vote = matches!(own_role, Some(Role::StandBy | Role::Spare));
        if !lacks_vote || self.raft.state() != RaftState::Follower {
            return self.deliver(sender, &Message::RequestVote(request));
        }

        // Rule 3. Raft refuses all candidates while it knows a leader, and only a voter forgets its
        // leader after the timeout. The flag lets raft disregard the leader.
        if now >= self.leader_heard() + self.election_timeout() {
            request.disrupts_leader = true;
        }
        self.raft.deliver_as_voter(self, sender, request);
    }

    /// Corrects raft's answer to a candidate.
    pub(super) fn complete_vote(&self, candidate: u64, mut answer: VoteResult) -> VoteResult {
        if answer.is_granted && answer.is_pre_vote == Some(false) {
            self.assert_vote_is_stored(answer.term, candidate);
        }
        if answer.is_granted && answer.is_pre_vote == Some(true) {
            self.give_way(candidate);
        }

        // Rule 4. Raft answers a pre-vote with the term that was asked for, even if its own is
        // newer.
        answer.term = answer.term.max(self.disk.newest_term());
        answer
    }

    /// Rule 32. Of two nodes that ask at the same time, the one with the lower id goes on.
    fn give_way(&self, candidate: u64) {
        let term = self.raft.term();
        let goes_first = self.current_pre_vote().is_some() && self.config.own.id < candidate;

        // A candidate that cannot win must not hold the others back again and again.
        let has_given_way = self
            .following
            .gives_way
            .get()
            .is_some_and(|it| it.0 == term);
        if self.is_under_pressure() && !goes_first && !has_given_way {
            let until = self.host.instant() + self.election_timeout() / 2;
            self.following.gives_way.set(Some((term, until)));
        }
    }

    fn is_giving_way(&self) -> bool {
        let gives_way = self.following.gives_way.get();
        gives_way
            .is_some_and(|(term, until)| term == self.raft.term() && self.host.instant() < until)
    }

    /// A node that forgot its vote in a crash could vote again in the same term.
    fn assert_vote_is_stored(&self, term: u64, candidate: u64) {
        assert_eq!(
            (self.disk.term(), self.disk.vote()),
            (term, candidate),
            "a vote is not stored"
        );
    }
}

// This node as a candidate.
impl Driver {
    /// Returns true if raft's request for a vote may be sent.
    ///
    /// Raft becomes a candidate by its own timer. But without answers to its pre-vote it neither
    /// raises its term nor votes for itself, so it is enough to hold the pre-vote back.
    pub(super) fn may_ask_for_votes(&self, request: RequestVote) -> bool {
        let pre_vote = request.is_pre_vote.then(|| (request, self.host.instant()));
        self.following.pre_vote.set(pre_vote);
        if !request.is_pre_vote {
            self.assert_vote_is_stored(request.term, self.config.own.id);
            return true;
        }

        // Rules 1, 9 and 32.
        !self.has_promised() && self.disk_allows_candidacy() && !self.is_giving_way()
    }

    /// Rules 1 and 32. Returns false for an answer to a pre-vote that would let this node vote for
    /// itself while it must not. The first version of the message lacks the flag.
    pub(super) fn may_count(&self, answer: VoteResult) -> bool {
        let is_pre_vote = answer.is_pre_vote == Some(true);
        !(is_pre_vote && (self.has_promised() || self.is_giving_way()))
    }

    /// Rule 5. Call this before each tick. After an election has timed out, raft's tick would raise
    /// the term without a pre-vote.
    pub(super) fn restart_expired_election(&self) {
        if self.raft.has_election_timed_out(self) {
            self.raft.restart_election(self);
        }
    }

    /// Rule 31. Call this after a tick in which a leader has stepped down.
    pub(super) fn stand_again(&self) {
        let is_voter = self.raft.role_of(self.config.own.id) == Some(Role::Voter);
        if self.is_under_pressure() && self.is_running() && is_voter {
            self.raft.begin_election(self);
        }
    }

    /// Rule 31. A pre-vote changes nothing, so its request need not wait for a long timeout. The
    /// answers to the earlier requests still count.
    pub(super) fn repeat_pre_vote(&self) {
        let Some((request, sent)) = self.current_pre_vote() else {
            return;
        };
        let is_due = self.host.instant() >= sent + self.config.election_timeout;
        if !(self.is_under_pressure() && is_due && self.may_ask_for_votes(request)) {
            return;
        }

        for member in self.raft.members() {
            if member.role == Role::Voter && member.id != self.config.own.id {
                self.transmit((&member).into(), &Message::RequestVote(request));
            }
        }
    }

    /// The last request and its time, while this node waits for pre-votes.
    fn current_pre_vote(&self) -> Option<(RequestVote, Instant)> {
        let is_candidate = self.raft.state() == RaftState::Candidate;
        let last = self.following.pre_vote.get();
        last.filter(|(request, _)| is_candidate && request.term == self.raft.term() + 1)
    }

    /// Rules 6 and 9. Returns true if this node may follow a leader's request to succeed it.
    pub(super) fn may_take_over(&self) -> bool {
        !self.is_unwritable() && !self.leadership.is_transferring.get()
    }

    /// The next election of this node begins with a whole head start for the others again.
    pub(super) fn forget_ended_candidacy(&self) {
        if self.raft.state() != RaftState::Candidate {
            self.following.candidate_since.set(None);
        }
    }

    /// Rule 9. A majority with sound disks can elect one of its own. Without such a majority,
    /// nothing can be committed.
    fn disk_allows_candidacy(&self) -> bool {
        let now = self.host.instant();
        let since = self.following.candidate_since.get().unwrap_or(now);
        self.following.candidate_since.set(Some(since));

        match self.host.disk() {
            DiskFitness::Sound => true,
            DiskFitness::Doubtful => now - since >= self.config.election_timeout * HEAD_START,
            DiskFitness::Unwritable => false,
        }
    }
}

// This node as a leader.
impl Driver {
    /// Rule 7. Returns true if the member may get these entries.
    ///
    /// An election can need the vote of a member that is no voter here: this leader may be demoting
    /// the member, or a former leader may have promoted it. Such a member never stands, so no
    /// uncommitted change of the members and no uncommitted term may make its log the newest.
    pub(super) fn may_replicate(&self, id: u64, message: &AppendEntries<'_>) -> bool {
        if self.raft.role_of(id) == Some(Role::Voter) {
            return true;
        }

        let committed_term = self.raft.term_of(message.committed);
        for (index, entry) in (message.previous.index + 1..).zip(&message.entries) {
            let is_committed = index <= message.committed;
            let has_new_term = committed_term.is_none_or(|term| entry.term > term);
            if !is_committed && (has_new_term || entry.kind == EntryKind::Members) {
                return false;
            }
        }
        true
    }

    /// Rule 8. Call this when raft has become the leader, before it has used its term.
    pub(super) fn begin_own_term(&self) {
        // Among several voters, the election has begun a term. And a node without any other member
        // has sent its entries to nobody.
        let members = self.raft.members();
        let voters = members.iter().filter(|it| it.role == Role::Voter);
        if members.len() == 1 || voters.count() > 1 {
            return;
        }

        let (term, own_id) = (self.disk.newest_term() + 1, self.config.own.id);
        if self.store_term_and_vote(term, own_id) {
            self.raft.overwrite_term_and_vote(term, own_id);
        }
    }
}
