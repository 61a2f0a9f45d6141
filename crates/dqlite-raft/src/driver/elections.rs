//! Adds the rules for elections that libdqlite's raft lacks. Raft itself still judges each vote.
//!
//! | rule | without it |
//! |---|---|
//! | A node neither votes nor stands during its promise. | A replaced leader still has a lease. |
//! | A node votes once in a term. | A leader that hands over also votes for its successor. |
//! | A member votes whatever its role. | A new voter that lacks its promotion blocks elections. |
//! | A refusal tells a newer term. | One voter has the log, the other the term, and none wins. |
//! | A node that still hands over does not take over. | Raft stops when it has won. |
//! | The only voter begins a new term. | It can write two entries with one term and index. |

use dqlite_raft_sys as sys;

use super::Driver;
use crate::error::Error;
use crate::memory;

impl Driver {
    /// Gives raft the request of a candidate, unless it must not get this node's vote.
    ///
    /// # Safety
    /// The message has just arrived, and asks for a vote.
    pub(super) unsafe fn receive_candidate(&self, message: &mut sys::raft_message) {
        // SAFETY: the caller's promise.
        let request = unsafe { &mut message.body.request_vote };
        let (state, term, vote) = self.read(|raft| (raft.state, raft.current_term, raft.voted_for));
        let (now, timeout) = (self.host.now(), self.config.election_timeout);
        // A leader gives up its lease before it lets a successor disrupt it.
        let is_early = self.has_promised() && !request.disrupt_leader;
        let is_second = request.term == term && ![0, request.candidate_id].contains(&vote);
        if is_early || (is_second && !request.pre_vote) {
            return;
        }
        let own = self.own_server();
        // SAFETY: `own` is null or in raft's list, which a request for a vote does not replace.
        // The rest is the caller's promise.
        unsafe {
            let role = own.as_ref().map_or(sys::RAFT_VOTER, |own| own.role);
            if role == sys::RAFT_VOTER || state != sys::RAFT_FOLLOWER {
                return self.deliver(message);
            }
            // Only a voter forgets its leader after the timeout.
            request.disrupt_leader |= now >= self.leader_heard.get() + timeout;
            (*own).role = sys::RAFT_VOTER;
            self.deliver(message);
            (*own).role = role;
        }
    }

    /// Returns false for a late answer to a pre-vote, which would let this node vote for itself
    /// during its promise. The first version of the message lacks the flag.
    pub(super) fn may_count(&self, answer: &sys::raft_request_vote_result) -> bool {
        !(answer.version > 1 && answer.pre_vote && self.has_promised())
    }

    /// Returns true if this node may follow a leader's request to become its successor.
    pub(super) fn may_take_over(&self) -> bool {
        !self.is_unwritable() && !self.leadership.is_transferring.get()
    }

    /// Raft answers a pre-vote with the term that was asked for, even if its own is newer.
    pub(super) fn complete_vote(&self, answer: &mut sys::raft_request_vote_result) {
        answer.term = answer.term.max(self.read(|raft| raft.current_term));
    }

    /// Call this when raft has become the leader. The only voter does so without an election.
    ///
    /// Other members may have entries of the present term that this node lacks, because a leader
    /// sends them before it has stored them. Entries of a new term replace them.
    pub(super) fn begin_own_term(&self) {
        // SAFETY: raft's own list.
        let members = unsafe { memory::members(self.read(|raft| raft.configuration)) };
        let voters = members.iter().filter(|it| it.role == crate::Role::Voter);
        if members.len() == 1 || voters.count() > 1 {
            return;
        }
        let (raft, io, id) = (self.raft(), self.library.io.as_ptr(), self.config.own.id);
        // SAFETY: an initialized raft and its table. It has not used the term as a leader yet.
        unsafe {
            let term = (*raft).current_term + 1;
            if self.stored(((*io).set_term)(io, term)) && self.stored(((*io).set_vote)(io, id)) {
                ((*raft).current_term, (*raft).voted_for) = (term, id);
            }
        }
    }

    /// This node in raft's list of members, or null.
    fn own_server(&self) -> *mut sys::raft_server {
        let list = self.read(|raft| raft.configuration);
        // SAFETY: raft's own list.
        let mut servers = unsafe { memory::items(list.servers, list.n as usize) }.iter();
        let own = servers.position(|server| server.id == self.config.own.id);
        own.map_or(std::ptr::null_mut(), |own| list.servers.wrapping_add(own))
    }

    /// Returns true if a write of the term or the vote has succeeded. Raft stops otherwise.
    fn stored(&self, code: std::ffi::c_int) -> bool {
        let failed = |reason| self.fail(Error::Other(format!("store a new term: {reason}")));
        memory::result(code).map_err(failed).is_ok()
    }
}
