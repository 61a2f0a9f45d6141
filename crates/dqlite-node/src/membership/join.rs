//! Decides how a node becomes a member, from the leader's list of members. Pure functions.
//!
//! Each step depends only on the current list, and each change is read back. So lost replies,
//! repetitions and crashes between steps do no harm.

use dqlite_proto::{NodeInfo, Role};

use crate::config::address::canonical;

/// The next step of a node that wants to join.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum JoinStep {
    /// The node is a member.
    Joined,
    /// Another node, at this address, has the id. Only a new configuration helps.
    Taken(String),
    /// The node's address belongs to a member with this id, which must be its previous identity.
    Replace(u64),
    /// Ask the leader to add the node.
    Add,
    /// Wait to be added by an operator, because no cluster was configured.
    Wait,
}

/// Decides for the node `id` at `own`. `invited` is true if the configuration names other nodes, or
/// if members were known before.
pub fn step(members: &[NodeInfo], (id, own): (u64, &str), invited: bool) -> JoinStep {
    let own = canonical(own);
    let is_own = |member: &&NodeInfo| canonical(&member.address) == own;
    if let Some(other) = members.iter().find(|one| one.id == id && !is_own(one)) {
        return JoinStep::Taken(other.address.clone());
    }
    match members.iter().find(is_own) {
        Some(member) if member.id == id => JoinStep::Joined,
        Some(member) => JoinStep::Replace(member.id),
        // An uninvited node does not add itself, even if it was added and removed before it looked.
        None if invited => JoinStep::Add,
        None => JoinStep::Wait,
    }
}

/// Whether a node without data may take its configured id.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum IdUse {
    /// No member has data under this id.
    Free,
    /// The node was a member under this id. Raft may count on its data, so it needs another id.
    Lost,
    /// Another node, at this address, has the id.
    Taken(String),
    /// No leader has a majority, so all lists may be out of date.
    Unknown,
}

/// What a probed node has answered.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ClusterView {
    pub(crate) address: String,
    /// The address of its leader.
    pub(crate) leader: Option<String>,
    pub(crate) members: Vec<NodeInfo>,
}

/// Decides for the node `id` at `own`.
///
/// An operator may add a node before its start, so the id of a spare is free. Its
/// [first stream](crate::peer::first_stream) shows whether it has had data.
pub(crate) fn id_use(answers: &[ClusterView], (id, own): (u64, &str)) -> IdUse {
    if !answers.iter().any(|answer| has_majority(answer, answers)) {
        return IdUse::Unknown;
    }
    let listed = answers.iter().flat_map(|answer| &answer.members);
    let mut found = IdUse::Free;
    for member in listed.filter(|member| member.id == id) {
        if canonical(&member.address) != canonical(own) {
            return IdUse::Taken(member.address.clone());
        }
        if member.role != Role::Spare {
            found = IdUse::Lost;
        }
    }
    found
}

/// Returns true if this node says that it leads, and a majority of its voters says so, too.
fn has_majority(node: &ClusterView, answers: &[ClusterView]) -> bool {
    let leader = Some(canonical(&node.address));
    let names_it = |answer: &ClusterView| answer.leader.as_deref().map(canonical) == leader;
    let follows = |voter: &&NodeInfo| {
        let is_of_voter =
            |answer: &&ClusterView| canonical(&answer.address) == canonical(&voter.address);
        answers.iter().find(is_of_voter).is_some_and(names_it)
    };
    let voters = node.members.iter().filter(|one| one.role == Role::Voter);
    names_it(node) && voters.clone().filter(follows).count() > voters.count() / 2
}

/// The reason why a node does not join with an id that another node has.
pub(crate) fn id_taken(id: u64, other: &str) -> String {
    format!("the id {id} belongs to {other}: choose another node_id, or none")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An answer of a node that lists three voters and the spare 4.
    fn answer(address: &str, leader: Option<&str>) -> ClusterView {
        let member = |(address, id): (&str, u64)| NodeInfo {
            id,
            address: address.to_owned(),
            role: if id == 4 { Role::Spare } else { Role::Voter },
        };
        let addresses = ["a:1", "b:1", "c:1", "d:1"].into_iter();
        ClusterView {
            address: address.to_owned(),
            leader: leader.map(str::to_owned),
            members: addresses.zip(1..).map(member).collect(),
        }
    }

    #[test]
    fn id_is_free_unless_a_list_gives_it_data() {
        let mut answers = [answer("a:1", Some("a:1")), answer("b:1", Some("a:1"))];
        answers[0].members.pop();
        for (node, wanted) in [
            ((3, "c:1"), IdUse::Lost),
            ((4, "d:1"), IdUse::Free),
            ((5, "c:1"), IdUse::Free),
            ((2, "e:1"), IdUse::Taken("b:1".to_owned())),
        ] {
            assert_eq!(id_use(&answers, node), wanted, "{node:?}");
        }
    }

    #[test]
    fn leader_without_a_majority_frees_no_id() {
        let deposed = answer("a:1", Some("a:1"));
        for other in [
            answer("b:1", None),
            answer("b:1", Some("c:1")),
            answer("d:1", Some("a:1")),
        ] {
            let answers = [deposed.clone(), other];
            assert_eq!(id_use(&answers, (5, "e:1")), IdUse::Unknown, "{answers:?}");
        }
    }

    #[test]
    fn join_steps() {
        let member = |id, address: &str| NodeInfo {
            id,
            address: address.to_owned(),
            role: Role::Spare,
        };
        let members = [member(1, "a:1"), member(2, "B:1")];
        let cases = [
            ((2, "b:1"), true, JoinStep::Joined),
            ((3, "b:1"), true, JoinStep::Replace(2)),
            ((2, "c:1"), true, JoinStep::Taken("B:1".to_owned())),
            ((3, "c:1"), true, JoinStep::Add),
            ((3, "c:1"), false, JoinStep::Wait),
        ];
        for (node, invited, wanted) in cases {
            assert_eq!(step(&members, node, invited), wanted, "{node:?}");
        }
    }
}
