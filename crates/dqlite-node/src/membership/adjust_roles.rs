//! Applies role changes on the leader, one after the other, until none is left.
//!
//! Raft makes one membership change at a time. A demotion takes milliseconds. A promotion to voter
//! lasts until the new voter has caught up, or has stopped answering. So a promotion runs in a task
//! of its own, and no other change is made meanwhile. Transferring leadership ends it at once.

use std::time::{Duration, Instant};

use dqlite_control::{Missing, RoleChange, State};
use dqlite_proto::{NodeInfo, Role};
use tokio::task::{JoinError, JoinSet};

use crate::membership::member_health::MemberProbes;
use crate::membership::role_change::{self, ChangeOutcome};
use crate::membership::roles::{ProposedChange, RuleFinding};
use crate::membership::vacancy::Vacancy;
use crate::node_context::NodeContext;
use crate::peer::client::{PeerClient, PeerError};
use crate::peer::leader_search::{LeaderClient, REQUEST_TIMEOUT};

/// Timeout of a change that does not wait for a node to catch up.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(5);
/// A longer promotion is reported.
const PROMOTION_TIMEOUT: Duration = Duration::from_secs(10);
/// Raft ends a promotion by itself. This limit only guards against a lost reply.
const MAX_CATCHING_UP: Duration = Duration::from_secs(5000);

/// The result of a round.
#[derive(Debug, Default)]
pub(crate) struct RoleAdjustment {
    pub(crate) changes: Vec<RoleChange>,
    pub(crate) failed: Vec<Missing>,
    /// The findings of the rules at the end.
    pub(crate) findings: Vec<RuleFinding>,
    /// True if the node no longer leads, or cannot tell.
    pub(crate) is_over: bool,
}

/// A running promotion to voter. Dropping it does not undo it.
#[derive(Debug)]
pub(crate) struct Promotion {
    change: RoleChange,
    address: String,
    begun: Instant,
    is_reported: bool,
    task: JoinSet<ChangeOutcome>,
    ended: Option<ChangeOutcome>,
}

enum ApplyResult {
    Done,
    Declined,
    Begun(Promotion),
    Over,
}

/// Makes the changes that [`Vacancy::explain`] proposes. Stops after starting a promotion, and does
/// nothing while one is running.
pub(crate) async fn adjust(
    node: &NodeContext,
    leader: &mut LeaderClient,
    probes: &mut MemberProbes,
    vacancy: &mut Vacancy,
    pending: &mut Option<Promotion>,
) -> RoleAdjustment {
    let mut round = RoleAdjustment::default();
    if !finish(pending, probes, &mut round) {
        return round;
    }
    let mut made = 0;
    while !round.is_over {
        let Some(members) = leader.members().await else {
            round.is_over = true;
            break;
        };
        let offline_after = Duration::from_secs_f64(node.config.offline_after);
        let now = Instant::now();
        vacancy.observe(&members, *node.replica.retired.lock(), now);
        let probed = probes.members(&members, offline_after, now);
        round.findings = vacancy.explain(node.id, &probed, now);
        let Some(RuleFinding::Asks(change)) = round.findings.last().cloned() else {
            break;
        };
        if made > 4 + 2 * members.len() {
            let text = format!("roles do not settle: {}", change.why);
            node.state.warn("roles_restless", text);
            break;
        }
        made += 1;
        match apply(&change, &members, node, leader, probes, &mut round).await {
            ApplyResult::Done => {}
            ApplyResult::Declined => break,
            ApplyResult::Begun(promotion) => {
                *pending = Some(promotion);
                break;
            }
            ApplyResult::Over => round.is_over = true,
        }
    }
    round
}

/// Handles the end of a promotion. Returns false while it is running.
fn finish(
    pending: &mut Option<Promotion>,
    probes: &mut MemberProbes,
    round: &mut RoleAdjustment,
) -> bool {
    let Some(mut promotion) = pending.take() else {
        return true;
    };
    let Some(ended) = promotion.poll() else {
        if promotion.is_overdue() {
            promotion.is_reported = true;
            round.failed.push(Missing::new(
                &promotion.address,
                "is still catching up; no other role changes until that ends",
            ));
        }
        *pending = Some(promotion);
        return false;
    };
    let id = promotion.change.id;
    match ended {
        ChangeOutcome::Made => round.changes.push(promotion.change),
        ChangeOutcome::Unnecessary => {}
        ChangeOutcome::NotLeading => round.is_over = true,
        ChangeOutcome::Refused(reason) | ChangeOutcome::Unknown(reason) => {
            round.failed.push(Missing::new(promotion.address, reason));
            probes.exclude(id, Instant::now());
        }
    }
    true
}

/// Tries the candidates in order until one gets the role.
async fn apply(
    change: &ProposedChange,
    members: &[NodeInfo],
    node: &NodeContext,
    leader: &mut LeaderClient,
    probes: &mut MemberProbes,
    round: &mut RoleAdjustment,
) -> ApplyResult {
    for id in &change.candidates {
        let Some(member) = members.iter().find(|member| member.id == *id) else {
            continue;
        };
        if member.role == Role::Spare && is_stopping(node, member).await.unwrap_or(true) {
            round.failed.push(Missing::new(
                &member.address,
                "is currently unreachable, or stops",
            ));
            continue;
        }
        let made = RoleChange {
            id: *id,
            from: member.role.into(),
            to: change.role.into(),
            rule: change.rule.to_owned(),
            why: change.why.clone(),
        };
        if change.role == Role::Voter {
            if answers(node, member, probes).await {
                let promotion = Promotion::begin(node, members, made, &member.address);
                return ApplyResult::Begun(promotion);
            }
            round
                .failed
                .push(Missing::new(&member.address, "is currently unreachable"));
            continue;
        }
        let (id, role) = (*id, change.role);
        match role_change::assign(leader, members, id, role, CHANGE_TIMEOUT).await {
            ChangeOutcome::Made => {
                round.changes.push(made);
                return ApplyResult::Done;
            }
            // Another node has changed the members first. The next decision sees the result.
            ChangeOutcome::Unnecessary => return ApplyResult::Done,
            ChangeOutcome::NotLeading => return ApplyResult::Over,
            ChangeOutcome::Refused(reason) => {
                round.failed.push(Missing::new(&member.address, reason));
                probes.give_up(id, Instant::now());
            }
            ChangeOutcome::Unknown(reason) => {
                round.failed.push(Missing::new(&member.address, reason));
                return ApplyResult::Over;
            }
        }
    }
    ApplyResult::Declined
}

/// A member that has given its role away for a stop still answers probes for a moment.
async fn is_stopping(node: &NodeContext, member: &NodeInfo) -> Result<bool, PeerError> {
    let mut peer = PeerClient::connect(&node.security, &member.address, REQUEST_TIMEOUT).await?;
    match peer.status(Duration::ZERO).await {
        Ok(status) => Ok(status.is_some_and(|it| it.node.is(State::Draining))),
        // It was away when this node was added, and may learn of that only from the log.
        Err(reason) if reason.is_not_trusted() => Ok(false),
        Err(reason) => Err(reason),
    }
}

/// Returns true if the member has answered within the last two seconds, or answers now.
async fn answers(node: &NodeContext, member: &NodeInfo, probes: &mut MemberProbes) -> bool {
    if !probes.is_fresh(member.id, Instant::now()) {
        let asked = node
            .describe(std::slice::from_ref(member), REQUEST_TIMEOUT)
            .await;
        for (id, answer) in asked {
            probes.note(id, answer, Instant::now());
        }
    }
    probes.is_fresh(member.id, Instant::now())
}

impl Promotion {
    fn begin(node: &NodeContext, members: &[NodeInfo], change: RoleChange, address: &str) -> Self {
        let (local, own) = (node.local.clone(), node.config.address.clone());
        let (leader, id, basis) = (node.id, change.id, members.to_vec());
        let mut task = JoinSet::new();
        task.spawn(async move {
            let peer = match local.connect(REQUEST_TIMEOUT) {
                Ok(peer) => peer,
                Err(reason) => return ChangeOutcome::Unknown(reason.to_string()),
            };
            let mut leader = LeaderClient {
                peer,
                id: leader,
                address: own,
            };
            role_change::assign(&mut leader, &basis, id, Role::Voter, MAX_CATCHING_UP).await
        });
        Self {
            change,
            address: address.to_owned(),
            begun: Instant::now(),
            is_reported: false,
            task,
            ended: None,
        }
    }

    /// Returns when the promotion has ended.
    pub(crate) async fn wait(&mut self) {
        if self.ended.is_none() {
            let joined = self.task.join_next().await;
            self.ended = Some(joined_or_lost(joined));
        }
    }

    fn poll(&mut self) -> Option<ChangeOutcome> {
        if let Some(ended) = self.ended.take() {
            return Some(ended);
        }
        let joined = self.task.try_join_next()?;
        Some(joined_or_lost(Some(joined)))
    }

    fn is_overdue(&self) -> bool {
        !self.is_reported && self.begun.elapsed() >= PROMOTION_TIMEOUT
    }

    /// The time when it must be reported as slow.
    pub(crate) fn report_due(&self) -> Option<Instant> {
        (!self.is_reported).then(|| self.begun + PROMOTION_TIMEOUT)
    }

    /// The address of the new voter, and the duration so far.
    pub(crate) fn subject(&self) -> (&str, Duration) {
        (&self.address, self.begun.elapsed())
    }
}

fn joined_or_lost(joined: Option<Result<ChangeOutcome, JoinError>>) -> ChangeOutcome {
    match joined {
        Some(Ok(ended)) => ended,
        Some(Err(panic)) => ChangeOutcome::Unknown(panic.to_string()),
        None => ChangeOutcome::Unknown("the task of the promotion is gone".to_owned()),
    }
}
