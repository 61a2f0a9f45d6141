//! The answers of all nodes of a cluster at one time. PURE.

use std::collections::BTreeMap;
use std::time::Duration;

use dqlite_client::admin::NodeView;
use dqlite_control::status::{Raft, Status};
use dqlite_proto::{Metadata, NodeInfo};

use dqlite_control::address::canonical;

/// The answers of all known nodes.
#[derive(Clone, Debug, Default)]
pub struct Survey {
    /// The answer from each address that was dialled, in its canonical form.
    pub answers: BTreeMap<String, Result<Answer, Silence>>,
    /// The members as a leader lists them or last listed them, voters first. Another node's list
    /// counts only if no leader was ever found.
    pub members: Vec<NodeInfo>,
    pub(super) commit: Option<Commit>,
}

/// The answer of one node.
#[derive(Clone, Debug)]
pub struct Answer {
    /// The address that it advertises, which need not be the one that was dialled.
    pub address: String,
    /// The leader and the members that it knows.
    pub view: NodeView,
    /// Its failure domain and weight.
    pub metadata: Option<Metadata>,
    /// How long it took to answer.
    pub took: Duration,
    /// `None` for an upstream node.
    pub report: Option<Status>,
}

/// Why there is no answer from an address.
#[derive(Clone, Debug)]
pub struct Silence {
    /// What that says about the node.
    pub kind: SilenceKind,
    /// The error, without the address.
    pub reason: String,
}

/// What a missing answer says about a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SilenceKind {
    /// Its machine says that nothing listens there.
    Down,
    /// It accepts the connection and refuses the caller, as for a wrong secret or at its limit of
    /// connections. It may serve others.
    Refusing,
    /// Nothing: the node may be dead, or the network between it and the caller.
    Unreached,
}

/// The leader's attempt to commit.
#[derive(Clone, Debug)]
pub(super) struct Commit {
    pub(super) term: u64,
    /// The entry that all members but spares have had time to store.
    pub(super) index: u64,
    pub(super) error: Option<String>,
}

impl Survey {
    /// The nodes that lead by their own account, with their addresses. The first has the most
    /// members, and then the newest term.
    pub fn leaders(&self) -> Vec<(&str, &Answer)> {
        let mut leaders: Vec<&Answer> = self.answering().filter(|node| node.leads()).collect();
        leaders.sort_by_key(|node| {
            let term = node.raft().map(|raft| raft.term);
            (
                std::cmp::Reverse((node.view.members.len(), term)),
                &node.address,
            )
        });
        leaders.dedup_by(|one, other| one.is_at(&other.address));
        leaders
            .into_iter()
            .map(|node| (&*node.address, node))
            .collect()
    }

    pub(super) fn leader(&self) -> Option<&Answer> {
        self.leaders().first().map(|(_, leader)| *leader)
    }

    pub(super) fn answering(&self) -> impl Iterator<Item = &Answer> {
        self.answers.values().flatten()
    }

    /// The answer of the node that advertises this address, by whichever way it was reached.
    pub(super) fn answer(&self, address: &str) -> Result<&Answer, Silence> {
        if let Some(answer) = self.answering().find(|node| node.is_at(address)) {
            return Ok(answer);
        }
        let reason = match self.answers.get(&canonical(address)) {
            Some(Err(silence)) => return Err(silence.clone()),
            Some(Ok(other)) => format!("the address leads to {}", other.address),
            None => "not asked".to_owned(),
        };
        let kind = SilenceKind::Unreached;
        Err(Silence { kind, reason })
    }

    /// The attempt to commit, if the present leader has made it.
    pub(super) fn commit(&self) -> Option<&Commit> {
        let term = self.leader()?.raft()?.term;
        self.commit.as_ref().filter(|commit| commit.term == term)
    }
}

impl Answer {
    /// Returns true if the node advertises this address.
    pub fn is_at(&self, address: &str) -> bool {
        canonical(&self.address) == canonical(address)
    }

    /// Returns true if the node leads by its own account.
    pub fn leads(&self) -> bool {
        let leader = self.view.leader.as_ref();
        leader.is_some_and(|leader| self.is_at(&leader.address))
    }

    pub(super) fn is_among(&self, members: &[NodeInfo]) -> bool {
        members.iter().any(|member| self.is_at(&member.address))
    }

    /// Returns true if both nodes know the id of their cluster, and the ids differ.
    pub(super) fn has_other_cluster_id(&self, other: &Self) -> bool {
        let id = |node: &Self| node.report.as_ref()?.node.cluster_id.clone();
        id(self)
            .zip(id(other))
            .is_some_and(|(ours, theirs)| ours != theirs)
    }

    pub(super) fn raft(&self) -> Option<Raft> {
        self.report.as_ref()?.raft
    }

    /// The members in its log. A node that intends to create a cluster has none yet.
    pub(super) fn members(&self) -> &[NodeInfo] {
        match &self.report {
            Some(report) if report.raft.is_none() => &[],
            _ => &self.view.members,
        }
    }
}
