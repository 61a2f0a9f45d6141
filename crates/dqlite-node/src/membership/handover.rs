//! Transfers leadership, and optionally the role, to other members while the node still serves.

use std::sync::Arc;
use std::time::{Duration, Instant};

use dqlite_control::State;
use dqlite_control::status::DiskHealth;
use dqlite_proto::{Failure, FailureKind, NodeInfo, Request, Response, Role};
use serde_json::json;
use tokio::task::JoinSet;

use crate::membership::member_health::MemberProbes;
use crate::membership::role_change::{self, ChangeOutcome};
use crate::membership::roles;
use crate::node_context::NodeContext;
use crate::peer::client::{PeerClient, PeerError};
use crate::peer::leader_search::{LeaderClient, REQUEST_TIMEOUT};
use crate::replica::gate::state::DRAIN_TIMEOUT;
use crate::status::node_state::NodeState;

/// Members that do not answer in this time are not considered.
const PROBE_TIMEOUT: Duration = Duration::from_millis(500);
const RETRY: Duration = Duration::from_millis(100);

/// The result of a handover.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct HandoverResult {
    /// True if this node transferred leadership.
    pub(crate) leadership: bool,
    /// The leader afterwards, if it is known.
    pub(crate) leader: Option<String>,
}

/// Why a handover has failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum HandoverError {
    #[error("no leader found")]
    NoLeader,
    #[error("the leader is unreachable")]
    LeaderUnreachable,
    #[error("no other voter is online")]
    NoSuccessor,
    #[error("{0}")]
    Unfinished(String),
}

impl HandoverError {
    /// Logs the failure of a node that stops. The last nodes of a cluster have nobody to hand over
    /// to, and that needs no action.
    pub(crate) fn log(&self, state: &NodeState) {
        match self {
            Self::NoLeader | Self::LeaderUnreachable | Self::NoSuccessor => {
                tracing::info!("no handover: {self}");
            }
            Self::Unfinished(reason) => {
                let text = format!("leadership stays here: {reason}");
                state.warn("not_handed_over", text);
            }
        }
    }
}

/// Answers command `n`.
pub(crate) async fn answer(node: Arc<NodeContext>, n: u32, with_role: bool, limit: Duration) {
    let answer = match run(&node, with_role, limit).await {
        Ok(given) => Ok(json!({ "moved": given.leadership, "leader": given.leader })),
        Err(reason) => Err(("not_handed_over", reason.to_string())),
    };
    node.state.reply(n, answer);
}

/// Transfers leadership if this node leads, and with `with_role` also its role if another member
/// can take it.
///
/// Takes at most `limit`.
pub(crate) async fn run(
    node: &NodeContext,
    with_role: bool,
    limit: Duration,
) -> Result<HandoverResult, HandoverError> {
    let given = tokio::time::timeout(limit, give(node, with_role, Instant::now() + limit)).await;
    given.unwrap_or_else(|_| {
        let reason = format!("not done within {} ms", limit.as_millis());
        Err(HandoverError::Unfinished(reason))
    })
}

async fn give(
    node: &NodeContext,
    with_role: bool,
    deadline: Instant,
) -> Result<HandoverResult, HandoverError> {
    let mut leader = find_leader(node).await.ok_or(HandoverError::NoLeader)?;
    if leader.id != node.id && !with_role {
        return Ok(HandoverResult {
            leadership: false,
            leader: Some(leader.address),
        });
    }
    let Some(members) = leader.members().await else {
        return Err(HandoverError::LeaderUnreachable);
    };
    let (mut plan, others) = tokio::join!(plan(node, &members), ask_others(node, &members));
    caught_up_first(&mut plan.leadership, &others.followers);
    if let Some((_, candidates)) = &mut plan.role {
        candidates.retain(|id| !others.stopping.contains(id));
    }
    let successor = match plan.role.filter(|_| with_role) {
        Some((role, candidates)) => give_role(node, &mut leader, role, &candidates, deadline).await,
        None => None,
    };
    let mut given = HandoverResult {
        leadership: false,
        leader: Some(leader.address.clone()),
    };
    if leader.id == node.id {
        // It may be the only other voter.
        plan.leadership.extend(successor);

        let time = deadline.saturating_duration_since(Instant::now());
        node.replica.resources.gate.allow(time_for_drains(time));
        let next = give_leadership(&mut leader, &plan.leadership, &members, deadline).await?;
        given = HandoverResult {
            leadership: true,
            leader: next,
        };
    }
    if successor.is_some() || with_role && plan.resigns {
        become_spare(node).await;
    }
    Ok(given)
}

/// The part of a handover's remaining time that the drains of all its attempts share.
fn time_for_drains(time: Duration) -> Duration {
    time.saturating_sub(REQUEST_TIMEOUT).max(time / 2)
}

async fn find_leader(node: &NodeContext) -> Option<LeaderClient> {
    let members = node.state.members().into_iter();
    let addresses: Vec<String> = members.map(|member| member.address).collect();
    node.find_leader(&addresses).await.ok()
}

/// The timeout of the handover ends this.
async fn wait_for_leader(node: &NodeContext) -> LeaderClient {
    loop {
        match find_leader(node).await {
            Some(leader) => return leader,
            None => tokio::time::sleep(RETRY).await,
        }
    }
}

async fn plan(node: &NodeContext, members: &[NodeInfo]) -> roles::HandoverPlan {
    let mut probes = MemberProbes::default();
    for (id, answer) in node.describe(members, PROBE_TIMEOUT).await {
        probes.note(id, answer, Instant::now());
    }
    let probed = probes.members(members, Duration::ZERO, Instant::now());
    roles::handover(roles::Targets::from(&node.config), node.id, &probed)
}

/// What the other members say of themselves.
#[derive(Debug, Default)]
struct Others {
    /// They report this node as their leader, their disk has no problem, and they do not stop.
    followers: Vec<u64>,
    /// They stop, too, and would take a vote with them.
    stopping: Vec<u64>,
}

async fn ask_others(node: &NodeContext, members: &[NodeInfo]) -> Others {
    let mut asked = JoinSet::new();
    for NodeInfo { id, address, .. } in members.iter().cloned() {
        if id == node.id {
            continue;
        }
        let security = node.security.clone();
        asked.spawn(async move {
            let mut peer = PeerClient::connect(&security, &address, PROBE_TIMEOUT)
                .await
                .ok()?;
            let leader = peer.leader().await.ok()?.map(|(leader, _)| leader);
            Some((id, leader, peer.status(Duration::ZERO).await.ok()?))
        });
    }
    let mut others = Others::default();
    for (id, leader, status) in asked.join_all().await.into_iter().flatten() {
        match status {
            Some(status) if status.node.is(State::Draining) => {
                others.stopping.push(id);
            }
            Some(status) if !status.disk_health().is_some_and(DiskHealth::is_ok) => {}
            _ if leader == Some(node.id) => others.followers.push(id),
            _ => {}
        }
    }
    others
}

/// Sorts the followers to the front. If the leader's stream does not reach a voter, such as one
/// that was just restarted, a transfer to it blocks all writes for an election timeout and then
/// fails. A follower is always reachable.
fn caught_up_first(targets: &mut [u64], followers: &[u64]) {
    targets.sort_by_key(|id| !followers.contains(id));
}

/// Returns the member that has taken the role. Each candidate gets a third of the remaining time,
/// because a promotion may hang.
async fn give_role(
    node: &NodeContext,
    leader: &mut LeaderClient,
    role: Role,
    candidates: &[u64],
    deadline: Instant,
) -> Option<u64> {
    let time = || deadline.saturating_duration_since(Instant::now()) / 3;
    for &id in candidates {
        let mut outcome = role_change::promote(leader, id, role, time()).await;

        // The change may be in the log. Of two voters, the other could then not go on alone.
        if outcome == ChangeOutcome::NotLeading {
            *leader = wait_for_leader(node).await;
            outcome = role_change::promote(leader, id, role, time()).await;
            if has_role(&outcome) {
                return Some(id);
            }
        }

        match outcome {
            ChangeOutcome::Made => return Some(id),
            ChangeOutcome::Unnecessary => tracing::info!("node {id} already has a role"),
            ChangeOutcome::Refused(reason) => {
                tracing::info!("cannot make node {id} a {role}: {reason}");
            }
            ChangeOutcome::NotLeading => *leader = wait_for_leader(node).await,
            // The leader answers the requests of a connection in order. The next promotion and the
            // transfer would wait behind this one.
            ChangeOutcome::Unknown(reason) => {
                tracing::info!("cannot make node {id} a {role}: {reason}");
                *leader = wait_for_leader(node).await;
            }
        }
    }
    None
}

/// Returns true if a member has the assigned role now, or had it already.
const fn has_role(outcome: &ChangeOutcome) -> bool {
    matches!(outcome, ChangeOutcome::Made | ChangeOutcome::Unnecessary)
}

/// Returns the address of the next leader if it is known.
async fn give_leadership(
    leader: &mut LeaderClient,
    targets: &[u64],
    members: &[NodeInfo],
    deadline: Instant,
) -> Result<Option<String>, HandoverError> {
    if targets.is_empty() {
        return Err(HandoverError::NoSuccessor);
    }
    let begun = Instant::now();
    let latest = begun + deadline.saturating_duration_since(begun) * 4 / 5;
    // The last attempt of a round lets the leader choose the most advanced voter. Under load a
    // voter may need several rounds to catch up.
    for id in targets.iter().copied().chain([0]).cycle() {
        let asked_at = Instant::now();
        let asked = transfer(leader, id).await;
        tracing::debug!("transfer to node {id}: {:?}", asked_at.elapsed());
        match asked {
            Ok(_) => {
                let target = members.iter().find(|member| member.id == id);
                return Ok(target.map(|member| member.address.clone()));
            }
            Err(PeerError::Refused(failure)) if has_lost_leadership(&failure) => return Ok(None),
            Err(reason) if Instant::now() >= latest => {
                let tried = begun.elapsed().as_millis();
                return Err(HandoverError::Unfinished(format!(
                    "no other voter has caught up with this node within {tried} ms ({reason})"
                )));
            }
            Err(_) if id == 0 => tokio::time::sleep(RETRY).await,
            Err(_) => {}
        }
    }
    Err(HandoverError::NoSuccessor)
}

/// The leader drains before it transfers.
async fn transfer(leader: &mut LeaderClient, id: u64) -> Result<Response, PeerError> {
    let (request, limit) = (Request::Transfer { id }, DRAIN_TIMEOUT + REQUEST_TIMEOUT);
    leader.peer.call_within(&request, limit).await
}

fn has_lost_leadership(failure: &Failure) -> bool {
    matches!(
        failure.kind(),
        FailureKind::NotLeader | FailureKind::LeadershipLost
    )
}

/// Makes this node a spare. The new leader accepts that only after it has committed an entry.
async fn become_spare(node: &NodeContext) {
    let spare = Request::Assign {
        id: node.id,
        role: Role::Spare,
    };
    loop {
        let mut leader = wait_for_leader(node).await;
        if leader.id == node.id {
            tracing::info!("this node leads again, and repeats the transfer");
            // The next search for the leader shows the result.
            let _ = transfer(&mut leader, 0).await;
        } else {
            let answer = leader.peer.call(&spare).await;
            if has_role(&role_change::judge(answer.map(drop))) {
                return;
            }
        }
        tokio::time::sleep(RETRY).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn drains_leave_time_for_the_transfer() {
        for (time, drains) in [(1000, 500), (3000, 1500), (7000, 5000)] {
            let found = time_for_drains(Duration::from_millis(time));
            assert_eq!(found, Duration::from_millis(drains));
        }
    }

    #[test]
    fn followers_are_preferred_for_transfer() {
        let mut targets = [1, 2, 3, 4];
        caught_up_first(&mut targets, &[4, 2]);
        assert_eq!(targets, [2, 4, 1, 3]);
        caught_up_first(&mut targets, &[]);
        assert_eq!(targets, [2, 4, 1, 3]);
    }
}
