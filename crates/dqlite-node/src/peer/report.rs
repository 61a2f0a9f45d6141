//! What a node says about itself and its cluster.

use std::time::Duration;

use dqlite_control::status::Raft;
use dqlite_proto::NodeInfo;

use super::client::{PeerClient, PeerError};
use super::cluster_id::ClusterId;
use crate::config::address::canonical;

/// Upstream nodes tell only their leader and their members.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Report {
    /// Its id and its advertised address.
    pub(crate) node: Option<(u64, String)>,
    pub(crate) cluster: Option<ClusterId>,
    pub(crate) leader: Option<(u64, String)>,
    pub(crate) members: Vec<NodeInfo>,
    pub(crate) log: Option<Log>,
    /// The names of its SQLite extensions, sorted. Nodes that do not tell have none.
    pub(crate) extensions: Vec<String>,
}

/// The progress of a node's raft.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Log {
    pub(crate) term: u64,
    pub(crate) committed: u64,
    /// The last entry that is stored or committed.
    pub(crate) end: u64,
}

impl Report {
    pub(crate) async fn ask(peer: &mut PeerClient) -> Result<Self, PeerError> {
        let status = peer.status(Duration::ZERO).await?;
        let mut report = Self {
            leader: peer.leader().await?,
            members: peer.members().await?,
            ..Self::default()
        };

        if let Some(status) = status {
            let node = status.node;
            report.node = Some((node.id, node.address));
            report.cluster = node.cluster_id.as_deref().and_then(ClusterId::parse);
            report.log = status.raft.map(Log::of);
            report.extensions = node.extensions;
        }
        Ok(report)
    }

    /// Returns true if its members include this node.
    pub(crate) fn lists(&self, (id, address): &(u64, String)) -> bool {
        self.member_at(address).is_some_and(|it| it.id == *id)
    }

    /// Returns true if this is the advertised address of the node.
    pub(crate) fn is_at(&self, address: &str) -> bool {
        let own = self.node.as_ref();
        own.is_some_and(|(_, own)| canonical(own) == canonical(address))
    }

    pub(crate) fn member_at(&self, address: &str) -> Option<&NodeInfo> {
        let is_there = |member: &&NodeInfo| canonical(&member.address) == canonical(address);
        self.members.iter().find(is_there)
    }

    /// Its advertised address, if that is not the one at which it has answered.
    pub(crate) fn other_address(&self, dialled: &str) -> Option<&str> {
        let (_, address) = self.node.as_ref()?;
        (canonical(address) != canonical(dialled)).then_some(address)
    }
}

impl Log {
    fn of(raft: Raft) -> Self {
        Self {
            term: raft.term,
            committed: raft.committed,
            end: raft.stored.max(raft.committed),
        }
    }
}
