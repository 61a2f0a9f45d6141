//! The context of the running node.

use std::sync::Arc;
use std::time::Duration;

use dqlite_proto::{Metadata, NodeInfo};
use tokio::task::JoinSet;

use crate::config::NodeConfig;
use crate::config::address::canonical;
use crate::config::runtime::RuntimeOptions;
use crate::peer::client::PeerClient;
use crate::peer::comparison::Own;
use crate::peer::leader_search::{self, LeaderClient, REQUEST_TIMEOUT};
use crate::peer::report::{Log, Report};
use crate::replica::Replica;
use crate::server::LocalConnector;
use crate::status::node_state::NodeState;
use crate::storage::data_dir::DataDir;
use crate::tls::Security;
use dqlite_control::Missing;

/// The number of nodes that are asked for the leader at the same time.
const MAX_PROBES: usize = 10;

/// The running node, shared by its loops.
#[derive(Debug)]
pub(crate) struct NodeContext {
    pub(crate) id: u64,
    pub(crate) config: NodeConfig,
    pub(crate) dir: Arc<DataDir>,
    pub(crate) state: Arc<NodeState>,
    pub(crate) replica: Arc<Replica>,
    pub(crate) local: LocalConnector,
    pub(crate) security: Security,
    pub(crate) live: Arc<RuntimeOptions>,
}

impl NodeContext {
    /// Connects to the leader of this node's cluster. Asks this node first, then all `addresses`,
    /// up to [`MAX_PROBES`] at the same time.
    ///
    /// The error lists the reason for each address.
    pub(crate) async fn find_leader(
        &self,
        addresses: &[String],
    ) -> Result<LeaderClient, Vec<Missing>> {
        let mut hint = None;
        if let Ok(mut peer) = self.local.connect(REQUEST_TIMEOUT) {
            match peer.leader().await {
                Ok(Some((id, address))) if id == self.id => {
                    return Ok(LeaderClient { peer, id, address });
                }
                Ok(Some((_, address))) => hint = Some(address),
                _ => {}
            }
        }
        let own = Arc::new(self.own());
        let ask = |address: String| {
            let (security, own) = (self.security.clone(), Arc::clone(&own));
            let affiliation = Arc::clone(&self.replica.affiliation);
            async move {
                let leader = leader_search::ask(security, address).await?;
                let verified = leader_search::verify(leader, &own, &affiliation).await;
                verified.map_err(leader_search::failed)
            }
        };
        let mut others = addresses.to_vec();
        others.retain(|address| !self.is_own(address));
        leader_search::find(hint.as_deref(), &others, MAX_PROBES, ask).await
    }

    /// This node, for a comparison with others.
    pub(crate) fn own(&self) -> Own {
        let status = self.replica.raft.status();
        // An idle leader has no lease between some of its heartbeats.
        let lately = dqlite_raft::boot_time().saturating_sub(self.replica.times.election * 3 / 4);
        Own {
            node: (self.id, self.config.address.clone()),
            report: Report {
                cluster: self.replica.affiliation.cluster(),
                members: self.replica.members(),
                extensions: dqlite_store::extension_names(),
                ..Report::default()
            },
            log: Log {
                term: status.term,
                committed: status.committed,
                end: status.log_end(),
            },
            has_majority: status.has_lease(lately),
            listed: self.config.canonical_cluster(),
        }
    }

    /// Returns true if this is the advertised address of this node.
    pub(crate) fn is_own(&self, address: &str) -> bool {
        canonical(address) == canonical(&self.config.address)
    }

    /// Requests the metadata of all members at the same time.
    pub(crate) async fn describe(
        &self,
        members: &[NodeInfo],
        limit: Duration,
    ) -> Vec<(u64, Option<Metadata>)> {
        let mut tasks = JoinSet::new();
        for NodeInfo { id, address, .. } in members.iter().cloned() {
            let own = (id == self.id).then(|| self.local.clone());
            let security = self.security.clone();
            tasks.spawn(async move {
                let peer = match own {
                    Some(local) => local.connect(limit).map_err(Into::into),
                    None => PeerClient::connect(&security, &address, limit).await,
                };
                match peer {
                    Ok(mut peer) => (id, peer.describe().await.ok()),
                    Err(_) => (id, None),
                }
            });
        }
        tasks.join_all().await
    }
}
