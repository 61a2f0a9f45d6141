//! Brings the election of a new leader forward.
//!
//! Raft elects a leader after random timeouts, and after more of them if the first candidate lacks
//! entries that another voter has. Here the voters skip their timeouts in turns instead.

use std::sync::Arc;
use std::time::Duration;

use dqlite_proto::{NodeInfo, Role};
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep_until};

use super::RaftTimes;
use super::evidence::election_delay;
use crate::engine::raft_clock;
use crate::node_context::NodeContext;
use crate::peer::client::PeerClient;

/// Time limit of a request to the own engine.
const ENGINE_TIMEOUT: Duration = Duration::from_millis(200);
/// If this many attempts bring no new leader, the normal timeouts decide.
const ATTEMPTS: u32 = 5;

/// The elections that this node brings forward, one at a time.
#[derive(Debug)]
pub(super) struct Elections {
    node: Arc<NodeContext>,
    times: RaftTimes,
    running: Mutex<()>,
}

impl Elections {
    pub(super) fn new(node: Arc<NodeContext>, times: RaftTimes) -> Self {
        Self {
            node,
            times,
            running: Mutex::default(),
        }
    }

    /// Has a successor of the leader `lost` elected. `reason` is for the log.
    pub(super) async fn replace(&self, lost: u64, members: &[NodeInfo], reason: &str) {
        let Ok(_running) = self.running.try_lock() else {
            return;
        };
        let voters: Vec<u64> = members
            .iter()
            .filter(|member| member.role == Role::Voter)
            .map(|member| member.id)
            .collect();
        let begun = Instant::now();
        for attempt in 0..ATTEMPTS {
            let delay = election_delay(self.node.id, lost, &voters, attempt, self.times.heartbeat);
            sleep_until(begun + delay).await;
            if !self.lacks_leader(lost).await {
                return;
            }
            tracing::info!("leader {lost} {reason}: starting an election");
            raft_clock::skip(self.times.election * 2);
        }
    }

    /// Returns true if the own engine knows no leader, or still the lost one.
    async fn lacks_leader(&self, lost: u64) -> bool {
        let asked = async {
            let engine = &self.node.engine;
            let mut engine = PeerClient::connect_to_engine(engine, ENGINE_TIMEOUT).await?;
            engine.leader().await
        };
        match asked.await {
            Ok(leader) => leader.is_none_or(|(id, _)| id == lost),
            Err(_) => false,
        }
    }
}
