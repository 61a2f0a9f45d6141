//! Changes the members, unless that would harm the cluster. Raft itself allows all of these.

use std::time::Duration;

use dqlite_proto::{Code, Failure, NodeInfo, Request, Response, Role};
use dqlite_raft::{Change, Error};

use super::Shared;
use crate::config::address::{advertised, canonical};
use crate::peer::client::PeerClient;
use crate::replica::Replica;
use crate::session::failures::{failure, not_leader, refused};
use crate::status::counters::RefusalReason;
use crate::tls::Security;

/// The new member may not be running yet.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) async fn run(
    shared: &Shared,
    replica: &Replica,
    change: Change,
    is_checked: bool,
) -> Result<(), Failure> {
    if let Some(why) = invalid(&change) {
        shared.counters().refuse(RefusalReason::Membership);
        return Err(why);
    }
    if !replica.raft.status().is_elected() || !replica.affiliation.is_sound() {
        return Err(not_leader());
    }
    if !is_checked && let Some(why) = objection(&shared.security, &replica.members(), &change).await
    {
        return Err(why);
    }
    let members = replica.members();
    match &change {
        Change::Add(new) if members.iter().all(|member| member.id != new.id) => {
            replica.signals.traffic.forget(new.id);
        }
        Change::Remove(id) => {
            let runs = runs_with_its_log(&shared.security, &members, *id).await;
            *replica.retired.lock() = runs.then_some(*id);
        }
        _ => {}
    }

    // The waiters at the gate go on when the transfer has ended, and so the successor is known.
    let _closed_gate = match change {
        Change::Transfer(id) if is_worth_draining(replica, &members, id) => {
            Some(replica.resources.gate.drain().await)
        }
        _ => None,
    };

    replica.change(change).await.map_err(|error| match error {
        Error::NotLeader => failure(Code::NOT_LEADER, error.to_string()),
        Error::LeadershipLost => failure(Code::LEADERSHIP_LOST, error.to_string()),
        Error::Busy => failure(Code::BUSY, error.to_string()),
        Error::NotCaughtUp => failure(
            Code::ERROR,
            format!("{error}: the member went away, or has not caught up yet"),
        ),
        _ => failure(Code::ERROR, error.to_string()),
    })
}

/// Returns false if raft will refuse the transfer, or if no transaction can commit here anyway.
fn is_worth_draining(replica: &Replica, members: &[NodeInfo], target: u64) -> bool {
    let may_succeed = |member: &NodeInfo| {
        member.role == Role::Voter
            && member.id != replica.own.id
            && [0, member.id].contains(&target)
    };
    let has_failed_disk = replica.disk.problem().is_some_and(|it| it.refuses_writes());
    members.iter().any(may_succeed) && !has_failed_disk
}

fn invalid(change: &Change) -> Option<Failure> {
    match change {
        Change::Add(peer) if peer.id == 0 => Some(failure(Code::ERROR, "server ID is not valid")),
        Change::Add(peer) if peer.address.is_empty() => Some(refused("a server needs an address")),
        _ => None,
    }
}

/// The reason to refuse a change, if there is one.
async fn objection(security: &Security, members: &[NodeInfo], change: &Change) -> Option<Failure> {
    match change {
        Change::Add(peer) => match advertised(&peer.address) {
            Err(why) => Some(refused(why)),
            Ok(_) => is_of_another_cluster(security, members, &peer.address)
                .await
                .then(|| refused(format_args!("{} belongs to another cluster", peer.address))),
        },
        Change::Assign(id, dqlite_raft::Role::Voter) => silent(security, members, *id).await,
        Change::Assign(id, _) | Change::Remove(id) => last_voter(members, *id),
        Change::Transfer(_) => None,
    }
}

/// Refuses to remove or demote the last voter: the cluster would never have a leader again.
fn last_voter(members: &[NodeInfo], id: u64) -> Option<Failure> {
    let mut voters = members.iter().filter(|member| member.role == Role::Voter);
    let last = voters
        .next()
        .filter(|first| first.id == id && voters.next().is_none())?;
    let address = &last.address;
    Some(refused(format_args!(
        "{address} is the last voter; make another member a voter first"
    )))
}

/// Returns true if this voter answers, agrees with its peers, and finds itself in its own log. It
/// need not name a leader: it may just have become a voter, or have transferred leadership.
async fn runs_with_its_log(security: &Security, members: &[NodeInfo], id: u64) -> bool {
    let is_it = |member: &&NodeInfo| member.id == id && member.role == Role::Voter;
    let Some(voter) = members.iter().find(is_it) else {
        return false;
    };
    let in_its_log = async {
        let mut peer = PeerClient::connect(security, &voter.address, CONNECT_TIMEOUT).await?;
        // A node that disagrees refuses this.
        peer.leader().await?;
        // In the other format, a node without a log repeats the leader's list.
        peer.call(&Request::Cluster { format: 0 }).await
    };
    matches!(in_its_log.await, Ok(Response::Addresses(all)) if all.iter().any(|it| it.0 == id))
}

/// Refuses to promote a member that does not answer, and tells why it does not.
async fn silent(security: &Security, members: &[NodeInfo], id: u64) -> Option<Failure> {
    let member = members
        .iter()
        .find(|member| member.id == id && member.role != Role::Voter)?;
    let address = &member.address;
    let reason = match PeerClient::connect(security, address, CONNECT_TIMEOUT).await {
        Ok(mut peer) => peer.leader().await.err(),
        Err(reason) => Some(reason),
    }?;
    Some(refused(format_args!(
        "{address} cannot become a voter while it is unreachable ({reason})"
    )))
}

/// Returns true if the node at `address` belongs to another cluster. The entries of this cluster
/// would crash such a node at every start.
async fn is_of_another_cluster(security: &Security, members: &[NodeInfo], address: &str) -> bool {
    let Ok(mut peer) = PeerClient::connect(security, address, CONNECT_TIMEOUT).await else {
        return false;
    };
    let theirs = peer.members().await.unwrap_or_default();
    let is_known = |one: &NodeInfo| {
        members
            .iter()
            .any(|member| canonical(&member.address) == canonical(&one.address))
    };
    !theirs.is_empty() && !theirs.iter().any(is_known)
}
