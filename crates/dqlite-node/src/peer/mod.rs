//! Connections to other nodes: requests, links, the check of incoming streams, and whether the
//! others are in this node's cluster.

pub(crate) mod affiliation;
pub(crate) mod authorization;
pub(crate) mod certificates;
pub(crate) mod client;
pub(crate) mod cluster_id;
pub(crate) mod comparison;
pub(crate) mod first_stream;
pub(crate) mod introduction;
pub(crate) mod leader_search;
pub(crate) mod link_protocol;
pub(crate) mod log_limiter;
pub(crate) mod report;

use dqlite_proto::NodeInfo;

/// The cluster as this node's raft sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ClusterTopology {
    /// The leader, which may be this node.
    pub(crate) leader: Option<(u64, String)>,
    /// The members in its log, which may be out of date.
    pub(crate) members: Vec<NodeInfo>,
}
