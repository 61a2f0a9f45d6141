//! Removes this node from its cluster permanently.
//!
//! ```text
//!  transfer role and leadership ─► REMOVE(self) at the leader ─► write `left`, and stop raft
//!        ▲ while a member can take them
//! ```
//!
//! [`step`] decides from the current state. The loop calls it again after each step.

use std::sync::Arc;
use std::time::{Duration, Instant};

use dqlite_proto::{NodeInfo, Request, Role};
use serde_json::json;
use tokio::sync::mpsc;

use crate::membership::handover;
use crate::membership::member_health::MemberProbes;
use crate::membership::roles::{self, Member, Targets};
use crate::node_context::NodeContext;
use crate::peer::leader_search::REQUEST_TIMEOUT;
use crate::time::unix_ms;

const RETRY: Duration = Duration::from_millis(100);

/// The next step of a leaving node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaveStep {
    /// Transfer leadership, and the role if another member can take it.
    HandOver,
    /// Ask the leader, which is another node, to remove this one.
    Remove,
    /// The leader's list does not contain this node any more.
    Gone,
}

/// The reason why a node cannot leave.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LeaveRefusal {
    /// There is no other member.
    #[error("this is the only member: stop it, or delete its directory, to end the cluster")]
    OnlyMember,
    /// No other member votes, and none that answers could.
    #[error("this is the last voter, and no other member responds that could take its place")]
    LastVoter,
    /// The remaining voters would have no majority.
    #[error("only {online} of the {voters} other voters respond: without this one nothing works")]
    NoMajority {
        /// Number of other voters that answer.
        online: usize,
        /// Number of other voters.
        voters: usize,
    },
}

/// The next step of the node `me`, given the leader's list and the health of its members. `tried`
/// is true if the role was offered before.
pub fn step(
    targets: Targets,
    me: u64,
    leader: u64,
    members: &[Member],
    tried: bool,
) -> Result<LeaveStep, LeaveRefusal> {
    let Some(own) = members.iter().find(|member| member.id == me) else {
        return Ok(LeaveStep::Gone);
    };
    if members.len() == 1 {
        return Err(LeaveRefusal::OnlyMember);
    }
    if own.role != Role::Voter {
        return Ok(LeaveStep::Remove);
    }
    let plan = roles::handover(targets, me, members);
    let taker = plan.role.is_some();
    let others = members
        .iter()
        .filter(|member| member.id != me && member.role == Role::Voter);
    let (voters, online) = others.fold((0, 0), |(all, online), member| {
        (all + 1, online + usize::from(member.is_online()))
    });
    if voters == 0 && !taker {
        return Err(LeaveRefusal::LastVoter);
    }
    let works = |online, voters| online > voters / 2;
    // The successor replaces the lost vote, but only after it has become a voter.
    let (then_online, then_voters) = (online + usize::from(taker), voters + usize::from(taker));
    if !works(then_online, then_voters) {
        let (online, voters) = (then_online, then_voters);
        return Err(LeaveRefusal::NoMajority { online, voters });
    }
    if leader == me || taker && !tried || !works(online, voters) {
        return Ok(LeaveStep::HandOver);
    }
    Ok(LeaveStep::Remove)
}

/// Leaves the cluster, marks the directory and answers command `n`. Sends to `done` when the node
/// must stop.
pub(crate) async fn answer(
    node: Arc<NodeContext>,
    n: u32,
    limit: Duration,
    done: mpsc::Sender<()>,
) {
    let answer = match run(&node, limit).await {
        Ok(()) => Ok(json!({})),
        Err(reason) => Err(("not_left", reason)),
    };
    let is_gone = answer.is_ok();
    node.state.reply(n, answer);
    if is_gone {
        // The receiver is gone if the node is already stopping.
        let _ = done.send(()).await;
    }
}

/// Returns true if this node is a member only while it runs. It cannot tell whether a stop is
/// final, and after a final one nobody else could tell.
pub(crate) fn is_due_at_stop(node: &NodeContext) -> bool {
    let is_listed = node.config.cluster.iter().any(|entry| node.is_own(entry));
    !is_listed && node.config.elastic
}

/// Leaves within `limit`, and marks the directory. The error is the reason why this node is still a
/// member, as far as known.
pub(crate) async fn run(node: &NodeContext, limit: Duration) -> Result<(), String> {
    let deadline = Instant::now() + limit;
    let mut last = "no leader found".to_owned();
    let mut tried = false;
    while Instant::now() < deadline {
        let left = deadline.saturating_duration_since(Instant::now());
        match tokio::time::timeout(left, advance(node, &mut tried, left)).await {
            Ok(Ok(true)) => {
                mark(node, "left");
                return Ok(());
            }
            Ok(Ok(false)) => {}
            Ok(Err(LeaveError::Temporary(reason))) => {
                last = reason;
                tokio::time::sleep(RETRY.min(left)).await;
            }
            Ok(Err(LeaveError::Refused(stay))) => return Err(stay.to_string()),
            Err(_) => break,
        }
    }
    Err(format!("not done within {} ms: {last}", limit.as_millis()))
}

enum LeaveError {
    /// Another attempt may succeed.
    Temporary(String),
    Refused(LeaveRefusal),
}

/// Makes one step. Returns true when this node is no longer a member.
async fn advance(node: &NodeContext, tried: &mut bool, left: Duration) -> Result<bool, LeaveError> {
    let members = node.state.members();
    let addresses: Vec<String> = members.into_iter().map(|member| member.address).collect();
    let found = node.find_leader(&addresses).await;
    let mut leader = found.map_err(|_| LeaveError::Temporary("no leader found".to_owned()))?;
    let listed = leader.members().await;
    let listed =
        listed.ok_or_else(|| LeaveError::Temporary("the leader is unreachable".to_owned()))?;
    let probed = look(node, &listed).await;
    let next = step(
        Targets::from(&node.config),
        node.id,
        leader.id,
        &probed,
        *tried,
    );
    match next.map_err(LeaveError::Refused)? {
        LeaveStep::Gone => Ok(true),
        LeaveStep::HandOver => {
            if std::mem::replace(tried, true) {
                tokio::time::sleep(RETRY.min(left)).await;
            }

            // A follower may leave after a failed handover. A leader cannot, and must drain.
            let limit = if leader.id == node.id { left } else { left / 2 };
            match handover::run(node, true, limit).await {
                Ok(_) => Ok(false),
                Err(reason) => Err(LeaveError::Temporary(reason.to_string())),
            }
        }
        // The leader answers after the commit, so the list is not read again. That could fail for
        // ever: if two of three voters leave at once, `false_leader` rejects the third.
        LeaveStep::Remove => {
            let removed = leader.change(&Request::Remove { id: node.id }, left).await;
            match removed {
                Ok(()) => Ok(true),
                Err(reason) => {
                    let reason = format!("ask {}: {reason}", leader.address);
                    Err(LeaveError::Temporary(reason))
                }
            }
        }
    }
}

async fn look(node: &NodeContext, members: &[NodeInfo]) -> Vec<Member> {
    let mut probes = MemberProbes::default();
    for (id, answer) in node.describe(members, REQUEST_TIMEOUT / 2).await {
        probes.note(id, answer, Instant::now());
    }
    probes.members(members, Duration::ZERO, Instant::now())
}

/// Marks the directory so that it does not start again. `cause` is `left` or `removed`.
pub(crate) fn mark(node: &NodeContext, cause: &str) {
    let (id, address) = (node.id.to_string(), &node.config.address);
    let mark = json!({ "id": id, "address": address, "cause": cause, "at": unix_ms() });
    if let Err(failed) = node.dir.left(&mark) {
        let text = format!("write the mark `left`: {failed}");
        node.state.warn("left_mark", text);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::membership::roles::{Health, TwoNode};

    const TARGETS: Targets = Targets {
        voters: 3,
        standbys: 3,
        two_node: TwoNode::StandBy,
    };

    /// `V` is a voter that answers, `v` one that does not; likewise `B` for stand-bys and `S` for
    /// spares. Ids start at 1.
    fn members(letters: &str) -> Vec<Member> {
        let one = |(letter, id): (char, u64)| Member {
            id,
            address: format!("n{id}:1"),
            role: match letter.to_ascii_uppercase() {
                'V' => Role::Voter,
                'B' => Role::StandBy,
                _ => Role::Spare,
            },
            health: if letter.is_ascii_uppercase() {
                Health::Online {
                    domain: 0,
                    weight: 0,
                }
            } else {
                Health::Offline
            },
            silent: Duration::ZERO,
        };
        letters.chars().zip(1..).map(one).collect()
    }

    /// Members, leaving node, leader, whether the role was offered before, expected step.
    type Case = (
        &'static str,
        u64,
        u64,
        bool,
        Result<LeaveStep, LeaveRefusal>,
    );

    #[test]
    fn leave_steps_keep_majority() {
        let none = |online, voters| Err(LeaveRefusal::NoMajority { online, voters });
        let cases: &[Case] = &[
            ("V", 1, 1, false, Err(LeaveRefusal::OnlyMember)),
            ("V", 9, 1, false, Ok(LeaveStep::Gone)),
            ("VVV", 1, 1, false, Ok(LeaveStep::HandOver)),
            ("VVV", 1, 2, true, Ok(LeaveStep::Remove)),
            ("VVVS", 2, 1, false, Ok(LeaveStep::HandOver)),
            ("VVVS", 2, 1, true, Ok(LeaveStep::Remove)),
            ("VVVS", 4, 1, false, Ok(LeaveStep::Remove)),
            ("VB", 1, 1, false, Ok(LeaveStep::HandOver)),
            ("Vb", 1, 1, false, Err(LeaveRefusal::LastVoter)),
            ("VVv", 2, 1, false, none(1, 2)),
            ("VVvS", 2, 1, false, Ok(LeaveStep::HandOver)),
            // No member has taken the role.
            ("VVvS", 2, 1, true, Ok(LeaveStep::HandOver)),
            ("VVvVS", 2, 1, true, Ok(LeaveStep::Remove)),
            ("VVVvv", 2, 1, false, none(2, 4)),
        ];
        for (letters, me, leader, tried, wanted) in cases {
            let next = step(TARGETS, *me, *leader, &members(letters), *tried);
            assert_eq!(next, *wanted, "{letters}, {me} leaves");
        }
    }
}
