//! What raft knows on this node: its progress, the leader and the members.

use std::time::Duration;

pub use dqlite_log::{Member, Role};

use crate::disk_room::DiskRoom;
use crate::patience::Pressure;

/// A node of a cluster.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Peer {
    /// The id of the node.
    pub id: u64,
    /// The address of the node.
    pub address: String,
}

impl From<&Member> for Peer {
    fn from(member: &Member) -> Self {
        let (id, address) = (member.id, member.address.clone());
        Self { id, address }
    }
}

/// The cluster as this node sees it. The topology may be out of date.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Topology {
    /// The leader, which may be this node.
    pub leader: Option<Peer>,
    /// The members in the newest configuration of the log.
    pub members: Vec<Member>,
}

/// What this node does in the current term.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum State {
    /// Raft has not started, or has stopped.
    #[default]
    Unavailable,
    /// The node follows a leader, or waits for one.
    Follower,
    /// The node asks for votes.
    Candidate,
    /// The node has won the election, and has not applied all older entries yet.
    Elected,
    /// The node leads and accepts proposals.
    Leader,
}

/// Why a leader should delay entries that can wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Congestion {
    /// The entries after the running snapshot have used half of their room.
    Snapshot,
    /// A member that takes entries will soon need some that the log no longer has.
    Member,
}

/// What lets a follower answer a read without asking the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadPermit {
    /// The permit covers the reads that arrive before this [`boot_time`](crate::boot_time).
    pub end: Duration,
    /// No later entry was committed when such a read arrived.
    pub received: u64,
}

/// The progress of raft on this node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Status {
    /// What the node does.
    pub state: State,
    /// The current term.
    pub term: u64,
    /// The last entry that is known to be committed. The state machine never shows a later one.
    pub committed: u64,
    /// The state machine has all entries up to this index.
    pub applied: u64,
    /// The last entry on the disk.
    pub stored: u64,
    /// True once the node has applied the log that it had at its start.
    pub is_restored: bool,
    /// True from the offer of a leader's snapshot until the node has caught up.
    pub needs_snapshot: bool,
    /// True while a snapshot is being written, or the size of the log has made one due.
    pub has_pending_snapshot: bool,
    /// The size of the entries that the newest snapshot lacks, or of their pages. A leader counts
    /// only the applied ones, because its host knows the others.
    pub backlog_bytes: u64,
    /// While this node leads: the room on the disks of the followers that a majority needs.
    pub followers_room: DiskRoom,
    /// Only a leader has one.
    pub congestion: Option<Congestion>,
    /// No other leader is elected before this [`boot_time`](crate::boot_time).
    pub lease_end: Option<Duration>,
    /// From this time on, [`Raft::use_lease`](crate::Raft::use_lease) asks for a renewal.
    pub lease_renewal: Option<Duration>,
    /// The read permit of a follower, which may have ended; see [`Self::permit_at`].
    pub permit: Option<ReadPermit>,
    /// The present election timeout, which grows under pressure. It is 0 before raft has started.
    pub election_timeout: Duration,
    /// What has made that timeout longer than the configured one.
    pub pressure: Pressure,
}

impl Status {
    /// Returns true if this node has won the current term.
    pub fn is_elected(&self) -> bool {
        matches!(self.state, State::Elected | State::Leader)
    }

    /// Returns true if this node leads, and had no successor at this time.
    ///
    /// A read passes the time of its arrival, because it need not see later writes. So a renewal
    /// serves the waiting reads even if its round trip is longer than the lease.
    pub fn has_lease(&self, at: Duration) -> bool {
        self.state == State::Leader && self.lease_end.is_some_and(|end| at < end)
    }

    /// The read permit of this follower, if it covers a read that has arrived at this time.
    pub fn permit_at(&self, arrived: Duration) -> Option<ReadPermit> {
        self.permit.filter(|permit| arrived < permit.end)
    }

    /// Returns true if a read may begin whose client knows this position of the log.
    pub const fn has_applied(&self, position: u64) -> bool {
        self.is_restored && self.applied >= position
    }

    /// The last entry that is stored here or committed. Followers can be faster than the leader's
    /// own disk.
    pub fn log_end(&self) -> u64 {
        self.stored.max(self.committed)
    }
}
