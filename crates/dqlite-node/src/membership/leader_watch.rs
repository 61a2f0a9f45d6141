//! Passes raft's topology on: at once if it has a leader, otherwise five times a second.
//!
//! A short election, as in a handover, is then mostly no event of its own.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::timeout;

use crate::node_context::NodeContext;
use crate::peer::ClusterTopology;
use crate::time::{process_time, until_next};

const INTERVAL: Duration = Duration::from_millis(200);

/// Runs until the receivers of the topologies are dropped.
pub(crate) async fn run(node: Arc<NodeContext>, topologies: watch::Sender<ClusterTopology>) {
    let (replica, state) = (&node.replica, &node.state);
    while !topologies.is_closed() {
        let silence = process_time().saturating_sub(replica.signals.clock.read_at());
        state.record_raft_pause(silence.saturating_sub(replica.times.heartbeat));
        let topology = replica.topology();
        state.set_raft_leader(
            topology
                .leader
                .clone()
                .filter(|_| replica.affiliation.is_sound()),
        );
        node.local.remember_members(&state.members());
        topologies.send_if_modified(|known| std::mem::replace(known, topology) != *known);
        // Either way it is time to look again.
        let _ = timeout(
            until_next(INTERVAL),
            replica.signals.topology_changed.notified(),
        )
        .await;
    }
}
