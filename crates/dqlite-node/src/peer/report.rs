//! What a node says about itself and its cluster.

use std::time::Duration;

use dqlite_proto::NodeInfo;
use serde::Deserialize as _;
use serde_json::Value;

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
        let status = peer.status(Duration::ZERO).await?.unwrap_or_default();
        let text = |name| status["node"].get(name).and_then(Value::as_str);
        let id = text("id").and_then(|id| id.parse().ok());
        Ok(Self {
            node: id.zip(text("address").map(str::to_owned)),
            cluster: text("cluster_id").and_then(ClusterId::parse),
            leader: peer.leader().await?,
            members: peer.members().await?,
            log: Log::of(&status["raft"]),
            extensions: Vec::deserialize(&status["node"]["extensions"]).unwrap_or_default(),
        })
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
    fn of(raft: &Value) -> Option<Self> {
        let committed = raft["committed"].as_u64()?;
        Some(Self {
            term: raft["term"].as_u64()?,
            committed,
            end: raft["stored"].as_u64()?.max(committed),
        })
    }
}
