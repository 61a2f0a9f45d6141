//! All that we use of libdqlite beyond raft's header: nine functions, and four fields that we
//! overwrite.
//!
//! Upstream may change any of these in any release, and a changed signature would still link. So
//! `self_test.rs` runs each method of this file, and checks its effect. A new method needs a check
//! there.
//!
//! | method | private part | needed for |
//! |---|---|---|
//! | `term_of` | `logTermOf` | rules 7, 11, 13, 14 and 21; snapshots |
//! | `committed_members` | `membershipFetchLastCommittedConfiguration` | offers, retries |
//! | `has_election_timed_out` | `electionTimerExpired` | rule 5 |
//! | `reset_election_timer` | `electionResetTimer` | rule 29 |
//! | `restart_election` | `convertToFollower` | rule 5 |
//! | `begin_election` | `convertToCandidate` | rules 5 and 31 |
//! | `deliver_as_voter` | writes `raft_server.role` | rule 3 |
//! | `overwrite_term_and_vote` | writes `raft.current_term`, `raft.voted_for` | rule 8 |
//! | `confirmed_index` | `progressMatchIndex` | rule 16 |
//! | `forget_progress` | `progressRebuildArray`; writes `raft_server.id` | rule 16 |
//! | `decode_header` | `uvDecodeMessage` | the self-test of messages |
//!
//! The numbers are those of the driver's [rules](crate::driver::rules).

use dqlite_log::message::{Message, RequestVote};
use dqlite_raft_sys as sys;

use super::Consensus;
use super::callbacks::{Callbacks, RaftState};
use super::memory::{self, Buffer, Configuration, Guarded};
use crate::error::Error;
use crate::status::{Member, Peer, Role};

impl<C: Callbacks> Consensus<C> {
    /// The term of an entry of the log, or of the last entry of the snapshot. `None` for all other
    /// indexes. Callbacks may use this.
    pub(crate) fn term_of(&self, index: u64) -> Option<u64> {
        // Raft asserts that the index is not 0.
        if index == 0 {
            return None;
        }

        let log = self.read(|raft| raft.log);
        // SAFETY: the log of an initialized raft. The call only reads it, and raft makes no
        // callback while it changes the log.
        match unsafe { sys::logTermOf(log, index) } {
            0 => None,
            term => Some(term),
        }
    }

    /// The last committed list of members. Raft asserts that it has one, as each leader does, and
    /// each node that has begun a snapshot.
    pub(crate) fn committed_members(&self) -> Result<Vec<Member>, Error> {
        self.assert_outside_callbacks();
        let mut list = Configuration::EMPTY.into_raw();

        // SAFETY: an initialized raft, and a place for the list. Raft fills the list with a copy if
        // it succeeds.
        unsafe {
            let raft = self.raft.as_ptr();
            let code = sys::membershipFetchLastCommittedConfiguration(raft, &raw mut list);
            memory::result(code)?;
            Ok(Configuration::from_raw(list).members())
        }
    }

    /// Returns true if this node is a candidate, and its next tick would begin another election.
    pub(crate) fn has_election_timed_out(&self, owner: &C) -> bool {
        if self.state() != RaftState::Candidate {
            return false;
        }
        // SAFETY: a candidate has an election timer.
        self.call(owner, |raft| unsafe { sys::electionTimerExpired(raft) })
    }

    /// Starts the timer of a follower or a candidate again, with a new random length.
    pub(crate) fn reset_election_timer(&self, owner: &C) {
        let state = self.state();
        assert!(matches!(state, RaftState::Follower | RaftState::Candidate));
        // SAFETY: both states have an election timer.
        self.call(owner, |raft| unsafe { sys::electionResetTimer(raft) });
    }

    /// Lets a candidate begin again with a pre-vote, and keeps its term.
    pub(crate) fn restart_election(&self, owner: &C) {
        assert_eq!(self.state(), RaftState::Candidate);

        // SAFETY: raft allows this change of state.
        self.call(owner, |raft| unsafe { sys::convertToFollower(raft) });
        self.begin_election(owner);
    }

    /// Lets a follower that is a voter ask for pre-votes now.
    pub(crate) fn begin_election(&self, owner: &C) {
        assert_eq!(self.state(), RaftState::Follower);
        assert_eq!(self.role_of(self.read(|raft| raft.id)), Some(Role::Voter));

        // SAFETY: a follower that is a voter in its own list of members, as the call demands.
        let code = self.call(owner, |raft| unsafe {
            sys::convertToCandidate(raft, false)
        });
        assert_eq!(code, 0, "a pre-vote needs only memory");
    }

    /// Gives a follower the request of a candidate, and lets raft judge it as a voter would. This
    /// node must be a member.
    pub(crate) fn deliver_as_voter(&self, owner: &C, sender: &Peer, request: RequestVote) {
        self.assert_outside_callbacks();
        // Candidates and leaders have lists whose length depends on the roles.
        assert_eq!(self.state(), RaftState::Follower);
        let own_id = self.read(|raft| raft.id);
        let (_, own) = self.find_server(own_id).expect("this node is a member");

        // SAFETY: `own` is in raft's list. A request for a vote does not replace the list, and no
        // callback can.
        unsafe {
            let role = (*own).role;
            (*own).role = sys::RAFT_VOTER;
            self.deliver(owner, sender, &Message::RequestVote(request));
            (*own).role = role;
        }
    }

    /// Sets a term and a vote that the caller has stored. Callbacks may use this.
    pub(crate) fn overwrite_term_and_vote(&self, term: u64, vote: u64) {
        assert!(term > self.term(), "the term goes back to {term}");

        let raft = self.raft.as_ptr();
        // SAFETY: two numbers of an initialized raft, on which no pointer and no length depends.
        unsafe {
            (*raft).current_term = term;
            (*raft).voted_for = vote;
        }
    }

    /// The last entry that a member has confirmed to this leader in this term: raft's match index.
    /// `None` if the node is not a member.
    pub(crate) fn confirmed_index(&self, id: u64) -> Option<u64> {
        self.assert_has_progress();
        let (position, _) = self.find_server(id)?;

        // SAFETY: a leader has the progress of each position in its list of members.
        Some(unsafe { sys::progressMatchIndex(self.raft.as_ptr(), position) })
    }

    /// Lets this leader treat a member like a new one, which has confirmed nothing.
    ///
    /// Raft has no function for that. But when it changes to a new list of members, it keeps only
    /// the progress of the ids that are in both lists. So raft gets a copy of its list as the new
    /// one, while the id is hidden in the old one.
    pub(crate) fn forget_progress(&self, id: u64) {
        self.assert_has_progress();
        let Some((_, server)) = self.find_server(id) else {
            return;
        };
        let copy = Configuration::of(&self.members());

        // SAFETY: `server` is in raft's list. The call makes no callback, and replaces only the
        // progress, by an array of the same length. Without memory it keeps the old array.
        unsafe {
            (*server).id = 0;
            sys::progressRebuildArray(self.raft.as_ptr(), &copy.as_raw());
            (*server).id = id;
        }
    }

    /// Only a leader has the progress of the members, and not yet in its first callback.
    fn assert_has_progress(&self) {
        self.assert_outside_callbacks();
        assert_eq!(self.state(), RaftState::Leader);
    }
}

/// Lets the library decode the header of a message. Returns the body if its kind and size fit our
/// declaration. The caller frees the lists in the body.
///
/// # Safety
/// The words are a whole header of this kind. The decoder does not check their number.
pub(super) unsafe fn decode_header(kind: u16, words: &[u64]) -> Option<sys::raft_message_body> {
    let bytes: Vec<u8> = words.iter().flat_map(|word| word.to_le_bytes()).collect();
    let header = Buffer::of(&bytes);
    let message = Guarded::<sys::raft_message>::new();
    let mut data_bytes = 0;

    // SAFETY: a header that is only read, and places for both results. Zeros are a valid message.
    unsafe {
        let (header, raw) = (header.as_raw(), message.as_ptr());
        let code = sys::uvDecodeMessage(kind, &raw const header, raw, &raw mut data_bytes);
        if code != 0 || !message.is_intact() || (*raw).kind != kind {
            return None;
        }
        Some((*raw).body)
    }
}
