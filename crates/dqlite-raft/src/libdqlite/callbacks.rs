//! All that raft asks of its owner.

use std::ops::RangeInclusive;

use dqlite_log::snapshot::Description;
use dqlite_raft_sys as sys;

use super::loans::{Append, LentMessage, SnapshotRead, SnapshotWrite};
use crate::status::Peer;

/// The clock, the disk, the network and the state machine of a raft.
///
/// Each method runs in the middle of a step of raft. It may read raft's numbers and members, but
/// it must not start another step. So it cannot give a loan back, either; it keeps the loan for
/// later.
pub(crate) trait Callbacks {
    /// The time for raft's timeouts.
    fn now_ms(&self) -> u64;
    /// The length of the next election timeout.
    fn random(&self, range: RangeInclusive<i32>) -> i32;

    /// Raft has taken its log and has restored the snapshot. It has applied no entry yet.
    fn log_loaded(&self);
    /// Raft has become follower, candidate or leader, or has stopped.
    fn state_changed(&self, old: RaftState, new: RaftState);

    /// Makes a new term durable, without a vote. Raft stops if the result is false.
    fn store_term(&self, term: u64) -> bool;
    /// Makes the vote of the stored term durable. Raft stops if the result is false.
    fn store_vote(&self, candidate: u64) -> bool;

    /// Sends a message, or drops it.
    fn send(&self, recipient: Peer, message: LentMessage);

    /// Begins to write entries. Raft expects appends to end in their order.
    fn append(&self, append: Append);
    /// Removes the entries from this index on, before any later append. Raft waits for no result.
    fn truncate(&self, index: u64);

    /// Begins to write a snapshot: the leader's, or that of the present state. Raft has no data.
    fn write_snapshot(&self, description: Description, request: SnapshotWrite);
    /// Raft wants a snapshot for a member. Only the message that follows says for which one.
    fn read_snapshot(&self, request: SnapshotRead);

    /// Applies the entry after the last applied one. Returns false if that fails.
    fn apply(&self, entry: &[u8]) -> bool;
    /// Makes a snapshot the state: that of the start, or the leader's once it is written.
    fn restore_snapshot(&self);
}

/// What raft does in the current term.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RaftState {
    /// Raft has not started, is closed, or has stopped after an error.
    Unavailable,
    Follower,
    /// The node asks for pre-votes or for votes.
    Candidate,
    Leader,
}

impl RaftState {
    pub(super) const fn from_number(number: u16) -> Self {
        match number {
            sys::RAFT_FOLLOWER => Self::Follower,
            sys::RAFT_CANDIDATE => Self::Candidate,
            sys::RAFT_LEADER => Self::Leader,
            _ => Self::Unavailable,
        }
    }
}
