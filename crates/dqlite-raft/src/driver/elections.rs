//! Adds the rules for elections that libdqlite's raft lacks. Raft itself still judges each vote.
//!
//! | rule | without it |
//! |---|---|
//! | A node neither votes nor stands during its promise. | A replaced leader still has a lease. |
//! | A node votes once in a term. | A leader that hands over also votes for its successor. |
//! | A member votes whatever its role. | A new voter that lacks its promotion blocks elections. |
//! | A refusal tells a newer term. | One voter has the log, the other the term, and none wins. |
//! | Each election begins with a pre-vote. | A candidate that cannot win ends each term. |
//! | A node that still hands over does not take over. | Raft stops when it has won. |
//! | Only voters get an uncommitted term or change. | A non-voter can have the newest log. |
//! | The only voter begins a new term. | It can write two entries with one term and index. |

use dqlite_log::message::{AppendEntries, Message, RequestVote, VoteResult};
use dqlite_log::{Entry, EntryKind};
use dqlite_raft_sys as sys;

use super::Driver;
use crate::libdqlite::memory;
use crate::status::{Member, Peer, Role};

impl Driver {
    /// Gives raft the request of a candidate, unless it must not get this node's vote.
    pub(super) fn receive_candidate(&self, sender: &Peer, mut request: RequestVote) {
        let (state, term, vote) = self.read(|raft| (raft.state, raft.current_term, raft.voted_for));
        let (now, timeout) = (self.host.now(), self.config.election_timeout);
        // A leader gives up its lease before it lets a successor disrupt it.
        let is_early = self.has_promised() && !request.disrupts_leader;
        let is_second = request.term == term && ![0, request.candidate].contains(&vote);
        if is_early || request.candidate != sender.id || (is_second && !request.is_pre_vote) {
            return;
        }
        let own = self.own_server();
        // SAFETY: `own` is null or in raft's list, which a request for a vote does not replace.
        unsafe {
            let role = own.as_ref().map_or(sys::RAFT_VOTER, |own| own.role);
            if role == sys::RAFT_VOTER || state != sys::RAFT_FOLLOWER {
                return self.deliver(sender, &Message::RequestVote(request));
            }
            // Only a voter forgets its leader after the timeout.
            request.disrupts_leader |= now >= self.leader_heard.get() + timeout;
            (*own).role = sys::RAFT_VOTER;
            self.deliver(sender, &Message::RequestVote(request));
            (*own).role = role;
        }
    }

    /// Returns false for a late answer to a pre-vote, which would let this node vote for itself
    /// during its promise. The first version of the message lacks the flag.
    pub(super) fn may_count(&self, answer: VoteResult) -> bool {
        !(answer.is_pre_vote == Some(true) && self.has_promised())
    }

    /// Lets a candidate begin again with a pre-vote after its election has timed out. Raft would
    /// raise the term at each timeout, and so depose each leader that the others elect.
    pub(super) fn restart_expired_election(&self) {
        let raft = self.raft();
        // SAFETY: an initialized raft, outside of its callbacks. A candidate is a voter in its own
        // list of members, and raft allows both changes of state.
        unsafe {
            if (*raft).state == sys::RAFT_CANDIDATE && sys::electionTimerExpired(raft) {
                sys::convertToFollower(raft);
                let code = sys::convertToCandidate(raft, false);
                assert_eq!(code, 0, "a pre-vote needs only memory");
            }
        }
    }

    /// Returns true if the member may get these entries.
    ///
    /// An election can need the vote of a member that is no voter here: this leader may be demoting
    /// the member, or a former leader may have promoted it. Such a member never stands, so no
    /// uncommitted change of the members and no uncommitted term may make its log the newest.
    pub(super) fn may_replicate(&self, id: u64, message: &AppendEntries<'_>) -> bool {
        let entries = message.entries.iter().zip(message.previous.index + 1..);
        let mut uncommitted = entries.filter(|(_, index)| *index > message.committed);
        let committed_term = self.term_of(message.committed);
        let is_risky = |entry: &Entry<&[u8]>| {
            entry.kind == EntryKind::Members || Some(entry.term) > committed_term
        };
        let votes = |it: &Member| it.id == id && it.role == Role::Voter;
        !uncommitted.any(|(entry, _)| is_risky(entry)) || self.latest_members().iter().any(votes)
    }

    /// Returns true if this node may follow a leader's request to become its successor.
    pub(super) fn may_take_over(&self) -> bool {
        !self.is_unwritable() && !self.leadership.is_transferring.get()
    }

    /// Raft answers a pre-vote with the term that was asked for, even if its own is newer.
    pub(super) fn complete_vote(&self, candidate: u64, mut answer: VoteResult) -> VoteResult {
        let stored = self.metadata.get();
        if answer.is_granted && answer.is_pre_vote == Some(false) {
            assert_eq!(
                (stored.term(), stored.vote()),
                (answer.term, candidate),
                "a vote is not stored"
            );
        }
        answer.term = answer.term.max(stored.term());
        answer
    }

    /// Call this when raft has become the leader. The only voter does so without an election.
    ///
    /// Other members may have entries of the present term that this node lacks, because a leader
    /// sends them before it has stored them. Entries of a new term replace them.
    pub(super) fn begin_own_term(&self) {
        let members = self.latest_members();
        let voters = members.iter().filter(|it| it.role == Role::Voter);
        if members.len() == 1 || voters.count() > 1 {
            return;
        }
        let (term, id) = (self.metadata.get().term() + 1, self.config.own.id);
        if self.store_vote(term, id) {
            // SAFETY: an initialized raft. It has not used its term as a leader yet.
            unsafe { ((*self.raft()).current_term, (*self.raft()).voted_for) = (term, id) };
        }
    }

    /// The members that raft uses at this moment.
    fn latest_members(&self) -> Vec<Member> {
        // SAFETY: raft's own list.
        unsafe { memory::members(self.read(|raft| raft.configuration)) }
    }

    /// This node in raft's list of members, or null.
    fn own_server(&self) -> *mut sys::raft_server {
        let list = self.read(|raft| raft.configuration);
        // SAFETY: raft's own list.
        let mut servers = unsafe { memory::items(list.servers, list.n as usize) }.iter();
        let own = servers.position(|server| server.id == self.config.own.id);
        own.map_or(std::ptr::null_mut(), |own| list.servers.wrapping_add(own))
    }
}
