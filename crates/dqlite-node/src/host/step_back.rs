//! Prepares a shared node for a kill when its last program leaves.
//!
//! The end of a container kills the node at once. A reload looks the same until its new workers
//! come, so the node does the first steps of a stop, and keeps running.

use std::sync::Arc;
use std::time::{Duration, Instant};

use dqlite_proto::Role;
use serde_json::json;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use super::stop::StopPlan;
use crate::membership::handover;
use crate::node_context::NodeContext;

/// The node looks this often whether its readers have finished.
const READER_INTERVAL: Duration = Duration::from_millis(10);

/// Answers command `n` within `limit`.
pub(super) async fn answer(node: Arc<NodeContext>, n: u32, limit: Duration) {
    let (begun, plan) = (Instant::now(), StopPlan::within(true, limit));

    let archiver = node.state.archiver.lock().upgrade();
    if let Some(archiver) = archiver {
        // It fails only while the runtime stops.
        let _ = spawn_blocking(move || archiver.flush(plan.drain)).await;
    }

    let members = node.state.members();
    if node.replica.raft.status().is_elected() && members.len() > 1 && node.config.hands_over() {
        // A voter that gave its role away at each reload would have to fetch all data again. But
        // the only voter has no other way to hand over.
        let with_role = members.iter().filter(|it| it.role == Role::Voter).count() == 1;
        let timeout = Duration::from_secs_f64(node.config.handover_timeout);
        let timeout = timeout.min(limit.saturating_sub(begun.elapsed()));

        match handover::run(&node, with_role, timeout).await {
            Ok(_) => sleep(plan.time_as_follower(node.replica.times.heartbeat)).await,
            Err(reason) => reason.log(&node.state),
        }
    }

    // A node that still leads gets new readers all the time.
    if !node.replica.raft.status().is_elected() {
        wait_for_readers(&node, limit.saturating_sub(begun.elapsed())).await;
    }
    node.state.reply(n, Ok(json!({})));
}

/// Waits at most for `limit` until the present readers have finished.
pub(super) async fn wait_for_readers(node: &NodeContext, limit: Duration) {
    let begun = Instant::now();
    while begun.elapsed() < limit && node.state.sessions.has_readers_from(begun) {
        sleep(READER_INTERVAL).await;
    }
}
