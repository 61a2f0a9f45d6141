//! Asks the leader for a role change that this node has decided, unless the decision is outdated.
//!
//! ASSIGN names only the new role, and waits while raft makes another change. That other change can
//! outdate the decision:
//!
//! 1. A leads, and B is a spare. A decides to make B a stand-by.
//! 2. C joins. B sees three members and makes itself a voter. The request of A waits meanwhile.
//! 3. The request of A now demotes a voter.
//!
//! So each attempt reads the members first. A change that commits between these two requests stays
//! unnoticed. The leader then corrects the roles in its next round.

use std::time::Duration;

use dqlite_proto::{FailureKind, NodeInfo, Request, Role};
use tokio::time::Instant;

use crate::peer::client::PeerError;
use crate::peer::leader_search::LeaderClient;

/// The result of one change.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum ChangeOutcome {
    Made,
    /// The member has the role already, or the decision is outdated.
    Unnecessary,
    Refused(String),
    NotLeading,
    /// The change may still be running in raft and block all others. Its answer is outstanding, so
    /// further requests need another connection.
    Unknown(String),
}

/// Assigns a role while the leader's members are still `basis`. Waits `limit` for raft.
pub(super) async fn assign(
    leader: &mut LeaderClient,
    basis: &[NodeInfo],
    id: u64,
    role: Role,
    limit: Duration,
) -> ChangeOutcome {
    assign_if(leader, id, role, limit, |members| members == basis).await
}

/// Assigns a role, unless that would demote a voter. Changes of other members do not matter.
pub(super) async fn promote(
    leader: &mut LeaderClient,
    id: u64,
    role: Role,
    limit: Duration,
) -> ChangeOutcome {
    // The list can show a promotion that is not committed yet. So a repeated promotion to voter is
    // sent anyway: raft answers it only after that commit.
    let is_no_demotion = |members: &[NodeInfo]| {
        let is_voter = |member: &NodeInfo| member.id == id && member.role == Role::Voter;
        role == Role::Voter || !members.iter().any(is_voter)
    };
    assign_if(leader, id, role, limit, is_no_demotion).await
}

/// Interprets the leader's reply to a role change.
pub(super) fn judge(answer: Result<(), PeerError>) -> ChangeOutcome {
    match answer {
        Ok(()) => ChangeOutcome::Made,
        Err(PeerError::Refused(failure)) => match failure.kind() {
            FailureKind::NotLeader | FailureKind::LeadershipLost => ChangeOutcome::NotLeading,
            _ if failure.message.contains("role is not valid") => ChangeOutcome::Unnecessary,
            _ => ChangeOutcome::Refused(failure.to_string()),
        },
        Err(reason) => ChangeOutcome::Unknown(reason.to_string()),
    }
}

async fn assign_if(
    leader: &mut LeaderClient,
    id: u64,
    role: Role,
    limit: Duration,
    is_wanted: impl Fn(&[NodeInfo]) -> bool,
) -> ChangeOutcome {
    let deadline = Instant::now() + limit;
    loop {
        let Some(members) = leader.members().await else {
            return ChangeOutcome::NotLeading;
        };
        if !is_wanted(&members) {
            return ChangeOutcome::Unnecessary;
        }

        let request = Request::Assign { id, role };
        if let Some(answer) = leader.attempt_change(&request, deadline).await {
            return judge(answer);
        }
    }
}

#[cfg(test)]
mod tests {
    use dqlite_proto::{Code, RequestKind, Response};
    use dqlite_testkit::fake_server::{self, Act, FakeServer};
    use tokio::net::TcpStream;

    use super::*;
    use crate::peer::client::PeerClient;

    const LIMIT: Duration = Duration::from_mins(1);
    const B: u64 = 2;

    /// The members A, B and C with these roles.
    fn members(roles: [Role; 3]) -> Vec<NodeInfo> {
        let member = |(id, role)| NodeInfo {
            id,
            address: format!("h{id}:1"),
            role,
        };
        (1..).zip(roles).map(member).collect()
    }

    fn two_spares() -> Vec<NodeInfo> {
        members([Role::Voter, Role::Spare, Role::Spare])
    }

    /// A leader with two spares. It refuses the first ASSIGN because of another change, which ends
    /// with the members `after`.
    async fn busy_leader(after: Vec<NodeInfo>) -> (FakeServer, LeaderClient) {
        let (mut now, mut next) = (two_spares(), Some(after));
        let server = FakeServer::start(move |call| match call.request {
            Request::Cluster { .. } => Act::reply(&Response::Servers(now.clone())),
            Request::Assign { .. } => match next.take() {
                Some(after) => {
                    now = after;
                    Act::failure(Code::BUSY, "a configuration change is already in progress")
                }
                None => call.usual(),
            },
            _ => call.usual(),
        })
        .unwrap();

        let stream = TcpStream::connect(server.address()).await.unwrap();
        let leader = LeaderClient {
            peer: PeerClient::over(Box::new(stream), LIMIT),
            id: fake_server::ID,
            address: server.address().to_owned(),
        };
        (server, leader)
    }

    #[tokio::test]
    async fn waiting_promotion_to_stand_by_never_demotes_a_new_voter() {
        let (server, mut leader) =
            busy_leader(members([Role::Voter, Role::Voter, Role::Spare])).await;
        let outcome = promote(&mut leader, B, Role::StandBy, LIMIT).await;
        assert_eq!(outcome, ChangeOutcome::Unnecessary);
        assert_eq!(server.count(RequestKind::ASSIGN), 1);
    }

    #[tokio::test]
    async fn waiting_promotion_goes_on_after_the_change_of_another_member() {
        let (server, mut leader) =
            busy_leader(members([Role::Voter, Role::Spare, Role::Voter])).await;
        let outcome = promote(&mut leader, B, Role::Voter, LIMIT).await;
        assert_eq!(outcome, ChangeOutcome::Made);
        assert_eq!(server.count(RequestKind::ASSIGN), 2);
    }

    #[tokio::test]
    async fn waiting_decision_of_the_leader_is_dropped_after_any_change() {
        let (server, mut leader) =
            busy_leader(members([Role::Voter, Role::Spare, Role::Voter])).await;
        let outcome = assign(&mut leader, &two_spares(), B, Role::StandBy, LIMIT).await;
        assert_eq!(outcome, ChangeOutcome::Unnecessary);
        assert_eq!(server.count(RequestKind::ASSIGN), 1);
    }

    #[tokio::test]
    async fn waiting_decision_of_the_leader_holds_if_the_other_change_has_failed() {
        let (server, mut leader) = busy_leader(two_spares()).await;
        let outcome = assign(&mut leader, &two_spares(), B, Role::StandBy, LIMIT).await;
        assert_eq!(outcome, ChangeOutcome::Made);
        assert_eq!(server.count(RequestKind::ASSIGN), 2);
    }
}
