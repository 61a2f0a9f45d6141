//! Brings the election of a new leader forward.
//!
//! A voter supports a candidate only after its own timeout. A candidate first asks whether it would
//! win (a pre-vote), and only then begins a new term. The question changes nothing, so the voters
//! skip their timeouts again and again until a term begins. One skip is often not enough: *Engine*,
//! it ignores a timeout while it stores entries, and loses its first message to a restarted node.
//!
//! If the new term brings no leader, the votes were split. Then the voters try in turns.

use std::sync::Arc;
use std::time::Duration;

use dqlite_proto::{NodeInfo, Role};
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep, sleep_until};

use super::evidence::election_delay;
use super::{RaftTimes, RaftTraffic};
use crate::engine::{raft_clock, raft_memory};
use crate::node_context::NodeContext;
use crate::peer::client::{PeerClient, PeerError};

/// Time limit of a request to the own engine.
const ENGINE_TIMEOUT: Duration = Duration::from_millis(200);
/// If this many rounds of turns bring no new leader, the normal timeouts decide.
const ROUNDS: u32 = 4;

/// The elections that this node brings forward, one at a time.
#[derive(Debug)]
pub(super) struct Elections {
    node: Arc<NodeContext>,
    traffic: Arc<RaftTraffic>,
    times: RaftTimes,
    running: Mutex<()>,
}

impl Elections {
    pub(super) fn new(node: Arc<NodeContext>, traffic: Arc<RaftTraffic>, times: RaftTimes) -> Self {
        Self {
            node,
            traffic,
            times,
            running: Mutex::default(),
        }
    }

    /// Has a successor of the leader `lost` elected. `reason` is for the log.
    pub(super) async fn replace(&self, lost: u64, members: &[NodeInfo], reason: &str) {
        let Ok(_running) = self.running.try_lock() else {
            return;
        };
        tracing::info!("leader {lost} {reason}: starting an election");
        let lost = LostLeader {
            id: lost,
            // Its last messages may still be on their way.
            silent_from: raft_clock::process_time() + self.times.heartbeat,
        };
        self.skip_until_new_term(lost).await;
        self.take_turns(lost, members).await;
    }

    /// Returns true if the own engine follows this node.
    pub(super) async fn follows(&self, id: u64) -> bool {
        self.leader().await.is_ok_and(|leader| leader == Some(id))
    }

    async fn skip_until_new_term(&self, lost: LostLeader) {
        let term = || raft_memory::read().map(|raft| raft.term);
        let (first, deadline) = (term(), Instant::now() + self.times.election);
        while Instant::now() < deadline && self.lacks_leader(lost).await && term() == first {
            self.skip_timeout();
            if first.is_none() {
                // The term of this engine is unknown, so another skip might end a real election.
                return;
            }
            sleep(self.times.heartbeat / 2).await;
        }
    }

    async fn take_turns(&self, lost: LostLeader, members: &[NodeInfo]) {
        let voters: Vec<u64> = members
            .iter()
            .filter(|member| member.role == Role::Voter)
            .map(|member| member.id)
            .collect();
        let begun = Instant::now();
        for round in 0..ROUNDS {
            let delay = election_delay(self.node.id, lost.id, &voters, round, self.times.heartbeat);
            sleep_until(begun + delay).await;
            if !self.lacks_leader(lost).await {
                return;
            }
            tracing::info!("no leader was elected: starting another election");
            self.skip_timeout();
        }
    }

    fn skip_timeout(&self) {
        raft_clock::skip(self.times.election * 2);
    }

    /// Returns true if the own engine knows no leader, or only the lost one, which is not back.
    async fn lacks_leader(&self, lost: LostLeader) -> bool {
        let Ok(leader) = self.leader().await else {
            return false;
        };
        let is_back = self.traffic.last_message(lost.id) > Some(lost.silent_from);
        leader.is_none_or(|id| id == lost.id && !is_back)
    }

    async fn leader(&self) -> Result<Option<u64>, PeerError> {
        let mut engine = PeerClient::connect_to_engine(&self.node.engine, ENGINE_TIMEOUT).await?;
        Ok(engine.leader().await?.map(|(id, _)| id))
    }
}

/// The leader that is replaced.
#[derive(Clone, Copy, Debug)]
struct LostLeader {
    id: u64,
    /// A message after this time means that it is back.
    silent_from: Duration,
}
