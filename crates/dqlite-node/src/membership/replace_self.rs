//! Replaces the old entry of this node in the member list after its disk was lost.
//!
//! The leader's list contains the address of this node with another id. Either it is the previous
//! identity of this node, or the address belongs to another node and was configured here by
//! mistake. So the entry is only replaced after a proof that the address leads to this process.

use std::sync::Arc;
use std::time::Duration;

use dqlite_proto::Request;

use crate::membership::bootstrap::InitialState;
use crate::node_context::NodeContext;
use crate::peer::client::{PeerClient, PeerError};
use crate::peer::leader_search::{LeaderClient, REQUEST_TIMEOUT};

const CHANGE_TIMEOUT: Duration = Duration::from_secs(5);

/// Removes the member `stale` and adds this node.
///
/// While there is a leader this never costs the majority, because removing the dead member lowers
/// the number needed. The other voters [stay](super::vacancy) meanwhile. After a crash between the
/// two changes, the node is added like any new one.
pub(crate) async fn replace(
    node: &NodeContext,
    leader: &mut LeaderClient,
    stale: u64,
) -> Result<(), String> {
    let address = &node.config.address;
    if node.config.initial_state == InitialState::New {
        return Err(format!(
            "{address} belongs to node {stale}, which is still a member; remove it, or start this \
             node without initial_state = \"new\""
        ));
    }
    prove(node).await.map_err(|reason| {
        format!(
            "{address} belongs to node {stale}: {reason}; if that node no longer exists, remove it"
        )
    })?;
    let remove = Request::Remove { id: stale };
    let add = Request::Add {
        id: node.id,
        address,
    };
    for request in [remove, add] {
        let changed = leader.change(&request, CHANGE_TIMEOUT).await;
        changed.map_err(|reason| format!("replace node {stale} at {address}: {reason}"))?;
    }
    let text = format!(
        "replaced node {stale}, whose data is gone, by node {}",
        node.id
    );
    node.state.warn("seat_replaced", text);
    Ok(())
}

/// Warns if this node cannot connect to its own advertised address, because other nodes probably
/// cannot either.
pub(crate) async fn check(node: Arc<NodeContext>) {
    let address = &node.config.address;
    if let Err(reason) = weight_at(&node, address).await {
        let text = format!(
            "{address} cannot be dialled from here: {reason}; others reach this node by that \
             address only"
        );
        node.state.warn("unreachable_self", text);
    }
}

/// Proves that the advertised address leads to this process: sets a random weight
/// through the private connection and reads it through the address.
async fn prove(node: &NodeContext) -> Result<(), String> {
    let address = &node.config.address;
    let mark = fastrand::u64(1 << 16..1 << 31);
    set_weight(node, mark)
        .await
        .map_err(|reason| reason.to_string())?;
    let seen = weight_at(node, address).await;
    set_weight(node, node.config.weight.into())
        .await
        .map_err(|reason| reason.to_string())?;
    match seen {
        Ok(weight) if weight == mark => Ok(()),
        Ok(_) => Err("the address answers, but it is not this node".to_owned()),
        Err(reason) => Err(format!("the address cannot be dialled from here: {reason}")),
    }
}

async fn set_weight(node: &NodeContext, weight: u64) -> Result<(), PeerError> {
    let mut peer = node.local.connect(REQUEST_TIMEOUT)?;
    peer.call(&Request::Weight { weight }).await.map(drop)
}

async fn weight_at(node: &NodeContext, address: &str) -> Result<u64, PeerError> {
    let mut peer = PeerClient::connect(&node.security, address, REQUEST_TIMEOUT).await?;
    Ok(peer.describe().await?.weight)
}
