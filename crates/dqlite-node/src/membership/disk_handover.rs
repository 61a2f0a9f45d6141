//! Gives leadership away while the disk of this node is full, stalls or has failed, or has
//! damage that stays.
//!
//! Raft transfers it if its thread runs. If that waits for the disk, this node stops excusing its
//! silence, so that the others elect a leader as if it had frozen.

use std::sync::Arc;
use std::time::Duration;

use dqlite_control::status::Status;
use dqlite_proto::{NodeInfo, Role};
use dqlite_raft::{Change, Error};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::node_context::NodeContext;
use crate::peer::client::{PeerClient, PeerError};
use crate::replica::Replica;
use crate::resources::disk_health::INTERVAL;
use crate::resources::disk_health::assessment::Problem;
use crate::resources::disk_health::succession::{MAX_TEST_TIME, Report, successor};
use crate::time::process_time;
use crate::tls::Security;

/// The pause after a search that has found no successor.
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// The pause after a transfer from a disk that still works. Writes wait during each attempt.
const TRANSFER_DELAY: Duration = Duration::from_secs(5);
/// The successor of a leader whose disk is almost full has room for a transaction of this size.
const MIN_ROOM_BYTES: u64 = 2 * dqlite_log::SEGMENT_BYTES;

/// Runs as long as the node.
pub(crate) async fn run(node: Arc<NodeContext>) {
    let replica = &*node.replica;
    let problem = || find_problem(replica).filter(|_| replica.raft.status().is_elected());
    loop {
        sleep(replica.disk.interval()).await;
        let Some(found) = problem() else { continue };
        let Some(next) = find_successor(&node, &found).await else {
            sleep(RETRY_DELAY).await;
            continue;
        };
        // If all disks have stalled together, the end of that has let the other one pass its test.
        sleep(INTERVAL).await;
        let Some(found) = problem() else { continue };
        tracing::warn!(
            "leadership goes to {}, because the disk {found}",
            next.address
        );
        if let Err(reason) = hand_over(replica, next.id).await {
            tracing::debug!("transfer to {}: {reason}", next.address);
        }
        if !matches!(found, Problem::Stalled(_)) {
            sleep(TRANSFER_DELAY).await;
        }
    }
}

/// Clients read on the leader, so its damage fails their statements although other voters have the
/// pages.
fn find_problem(replica: &Replica) -> Option<Problem> {
    let damage = || replica.resources.damage.unrepaired().map(Problem::Damaged);
    let refusal = || replica.resources.space.problem();
    replica.disk.problem().or_else(damage).or_else(refusal)
}

async fn find_successor(node: &NodeContext, problem: &Problem) -> Option<NodeInfo> {
    let committed = node.replica.raft.status().committed;
    let mut others = node.replica.members();
    others.retain(|member| member.role == Role::Voter && member.id != node.id);
    let limit = MAX_TEST_TIME + node.replica.times.election / 2;
    let mut asked = JoinSet::new();
    for NodeInfo { id, address, .. } in others.iter().cloned() {
        let (security, problem) = (node.security.clone(), problem.clone());
        asked.spawn(async move {
            let answer = timeout(limit, ask(&security, &address, &problem, limit)).await;
            (
                id,
                answer.ok().and_then(Result::ok).unwrap_or(Report::Unfit),
            )
        });
    }
    let id = successor(problem, committed, &asked.join_all().await)?;
    others.into_iter().find(|member| member.id == id)
}

/// Lets a voter test its disk.
async fn ask(
    security: &Security,
    address: &str,
    problem: &Problem,
    limit: Duration,
) -> Result<Report, PeerError> {
    let mut peer = PeerClient::connect(security, address, limit).await?;
    let status = peer.status(MAX_TEST_TIME).await?;
    Ok(match status {
        Some(status) => report(&status, problem),
        // This leader still works, so it gives way only to a voter that is known to have more room.
        None if matches!(problem, Problem::Refused { .. }) => Report::Full,
        None => Report::Unknown,
    })
}

fn report(status: &Status, problem: &Problem) -> Report {
    let Some(disk) = status.disk_health() else {
        return Report::Unfit;
    };

    // Full disks are `ok` for a moment after each snapshot. Leadership would go round among them.
    let is_no_better = match problem {
        Problem::AlmostFull(_) => disk.room_bytes.is_some_and(|room| room < MIN_ROOM_BYTES),
        Problem::Damaged(_) => disk.damaged_count > 0,
        Problem::Refused { grows, room_bytes } => {
            let told = if *grows {
                disk.growth_bytes
            } else {
                disk.room_bytes
            };
            told.is_some_and(|told| told <= MIN_ROOM_BYTES.max(room_bytes.saturating_mul(2)))
        }
        _ => false,
    };

    let has_passed = status.disk_test.is_some_and(|test| test.took_ms.is_some());
    match (disk.state.as_str(), status.raft) {
        ("ok", _) if is_no_better => Report::Full,
        ("ok", Some(raft)) if has_passed => Report::Sound(raft.stored),
        ("full", _) => Report::Full,
        _ => Report::Unfit,
    }
}

/// Returns when raft has ended the transfer, which it cannot do while it waits for the disk.
async fn hand_over(replica: &Replica, successor: u64) -> Result<(), Error> {
    let transfer = replica.change(Change::Transfer(successor));
    tokio::pin!(transfer);
    let transferred = loop {
        if let Ok(transferred) = timeout(INTERVAL, &mut transfer).await {
            break transferred;
        }
        let stalls = matches!(replica.disk.problem(), Some(Problem::Stalled(_)));
        if stalls && is_blocked(replica) {
            replica.disk.set_handing_over(true);
            replica.raft.resign(|| replica.store.follow());
        }
    };
    replica.disk.set_handing_over(false);
    transferred
}

/// Raft's thread reads its clock at each heartbeat interval.
fn is_blocked(replica: &Replica) -> bool {
    process_time().saturating_sub(replica.signals.clock.read_at()) > replica.times.heartbeat * 2
}
