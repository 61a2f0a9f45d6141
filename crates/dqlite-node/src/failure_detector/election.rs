//! Brings the election of a new leader forward.
//!
//! A voter supports a candidate only after its own timeout. A candidate first asks whether it would
//! win (a pre-vote), and only then begins a new term. The question changes nothing, so the voters
//! skip their timeouts again and again until a term begins. One skip is often not enough: raft
//! ignores a timeout while it stores entries.
//!
//! If the new term brings no leader, the votes were split. Then the voters try in turns.

use std::sync::Arc;
use std::time::Duration;

use dqlite_proto::{NodeInfo, Role};
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep, sleep_until};

use super::evidence::election_delay;
use crate::node_context::NodeContext;
use crate::replica::clock::RaftTimes;
use crate::time::process_time;

/// If this many rounds of turns bring no new leader, the normal timeouts decide.
const ROUNDS: u32 = 4;

/// The elections that this node brings forward, one at a time.
#[derive(Debug)]
pub(super) struct Elections {
    node: Arc<NodeContext>,
    times: RaftTimes,
    running: Mutex<()>,
}

impl Elections {
    pub(super) fn new(node: Arc<NodeContext>) -> Self {
        Self {
            times: node.replica.times,
            node,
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
            silent_from: process_time() + self.times.heartbeat,
        };
        self.skip_until_new_term(lost).await;
        self.take_turns(lost, members).await;
    }

    /// Returns true if this node follows this node.
    pub(super) fn follows(&self, id: u64) -> bool {
        self.leader() == Some(id)
    }

    async fn skip_until_new_term(&self, lost: LostLeader) {
        let term = || self.node.replica.raft.status().term;
        let (first, deadline) = (term(), Instant::now() + self.times.election);
        while Instant::now() < deadline && self.lacks_leader(lost) && term() == first {
            self.skip_timeout();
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
            if !self.lacks_leader(lost) {
                return;
            }
            tracing::info!("no leader was elected: starting another election");
            self.skip_timeout();
        }
    }

    fn skip_timeout(&self) {
        self.node
            .replica
            .signals
            .clock
            .skip(self.times.election * 2);
    }

    /// Returns true if this node knows no leader, or only the lost one, which is not back.
    fn lacks_leader(&self, lost: LostLeader) -> bool {
        let is_back =
            self.node.replica.signals.traffic.last_message(lost.id) > Some(lost.silent_from);
        self.leader().is_none_or(|id| id == lost.id && !is_back)
    }

    fn leader(&self) -> Option<u64> {
        self.node.replica.raft.view().leader.map(|leader| leader.id)
    }
}

/// The leader that is replaced.
#[derive(Clone, Copy, Debug)]
struct LostLeader {
    id: u64,
    /// A message after this time means that it is back.
    silent_from: Duration,
}
