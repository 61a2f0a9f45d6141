//! Tells other threads and the host what raft knows: the status, the leader and the members.

use std::cell::{Cell, Ref, RefCell};

use super::{Driver, Phase};
use crate::error::Error;
use crate::status::{Member, State, Status, Topology};

/// What the driver remembers in order to publish.
#[derive(Default)]
pub(super) struct Published {
    /// The members of the topology. This copy saves converting raft's list in each turn of the
    /// loop.
    members: RefCell<Vec<Member>>,
    topology_version: Cell<Option<TopologyVersion>>,
    /// The last entry that the log had at the start. Clients may have seen the log up to there, so
    /// the node is not restored before it has applied that entry.
    pub(super) restore_until: Cell<u64>,
    /// The reason that the host was given for a failure. A start returns it, too.
    pub(super) failure: RefCell<Option<Error>>,
}

/// Numbers that change whenever the topology does.
#[derive(Clone, Copy, PartialEq, Eq)]
struct TopologyVersion {
    leader: u64,
    committed_members_index: u64,
    uncommitted_members_index: u64,
}

impl Published {
    pub(super) fn members(&self) -> Ref<'_, Vec<Member>> {
        self.members.borrow()
    }

    /// Another thread has changed the topology, so it must be published again.
    pub(super) fn forget_topology(&self) {
        self.topology_version.set(None);
    }
}

impl Driver {
    pub(super) fn publish_status(&self) {
        if !self.is_running() {
            self.shared.update(|status| {
                status.state = State::Unavailable;
                status.permit = None;
            });
            return;
        }

        // A new leader may have removed entries that were never committed. The node would wait for
        // them for ever in an idle cluster.
        let restore_until = self.published.restore_until.get();
        let restore_until = restore_until.min(self.raft.last_index());
        self.published.restore_until.set(restore_until);

        let (state, applied) = (self.state(), self.raft.last_applied());
        let status = Status {
            state,
            term: self.raft.term(),
            committed: self.raft.commit_index(),
            applied,
            stored: self.raft.last_stored(),
            is_restored: applied > 0 && applied >= restore_until,
            needs_snapshot: self.needs_snapshot(),
            has_pending_snapshot: self.has_pending_snapshot(),
            backlog_bytes: self.backlog_bytes(),
            followers_room: self.followers_room(),
            congestion: self.congestion(),
            lease_end: self.lease_end(),
            lease_renewal: self.lease_renewal(),
            permit: self.holding.permit().filter(|_| state == State::Follower),
            election_timeout: self.election_timeout(),
            pressure: self.patience.get().pressure(),
        };
        self.shared.update(|published| {
            self.assert_progress(published, &status);
            *published = status;
        });
    }

    /// Call this before the state machine shows the entries up to `index`. A client that has read
    /// their effect must not find a commit index before them.
    pub(super) fn publish_commit(&self, index: u64) {
        self.shared
            .update(|status| status.committed = status.committed.max(index));
    }

    /// Publishes the leader and the members, if they have changed.
    pub(super) fn publish_topology(&self) {
        if self.is_closing() {
            return;
        }
        self.store_new_term();

        // Raft does not learn of every failure, and would name its last leader for ever.
        let has_failed = self.phase.get() == Phase::Failed;
        let version = TopologyVersion {
            leader: if has_failed { 0 } else { self.raft.leader_id() },
            committed_members_index: self.raft.committed_members_index(),
            uncommitted_members_index: self.raft.uncommitted_members_index(),
        };
        if self.published.topology_version.get() == Some(version) {
            return;
        }
        self.published.topology_version.set(Some(version));

        let topology = Topology {
            leader: if has_failed { None } else { self.raft.leader() },
            members: self.raft.members(),
        };
        self.published.members.replace(topology.members.clone());
        // The host may ask for the topology while it is told of the change.
        self.shared.set_topology(topology.clone());
        self.host.topology_changed(&topology);
    }

    /// Checks raft's numbers before any client or peer learns them.
    fn assert_progress(&self, before: &Status, now: &Status) {
        assert_eq!(now.term, self.disk.term(), "the term is not stored");
        assert!(
            now.term >= before.term
                && now.committed >= before.committed
                && now.applied >= before.applied,
            "raft goes back from {before:?} to {now:?}"
        );
        assert!(
            now.applied <= now.committed,
            "an uncommitted entry is applied: {now:?}"
        );
        assert!(
            now.log_end() <= self.raft.last_index(),
            "the log lacks entries: {now:?}"
        );
        assert!(
            now.lease_end.is_none() || now.state == State::Leader,
            "a node has a lease, and does not lead: {now:?}"
        );
    }
}
