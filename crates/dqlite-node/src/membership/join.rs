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
    /// The node had data under this id. Raft counts on that data, so the node needs another id.
    Lost,
    /// Another node, at this address, has the id.
    Taken(String),
}

/// Decides for the node `id` at `own`. `listed` has the entries of all member lists that were seen.
/// The leader's must be among them, because the others may be old.
pub(crate) fn id_use<'a>(
    listed: impl Iterator<Item = &'a NodeInfo>,
    (id, own): (u64, &str),
) -> IdUse {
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

/// The reason why a node does not join with an id that another node has.
pub(crate) fn id_taken(id: u64, other: &str) -> String {
    format!("the id {id} belongs to {other}: choose another node_id, or none")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn id_is_free_unless_any_list_has_it_with_data() {
        let member = |id, address: &str, role| NodeInfo {
            id,
            address: address.to_owned(),
            role,
        };
        let listed = [
            member(1, "a:1", Role::Voter),
            member(2, "b:1", Role::Spare),
            member(3, "c:1", Role::Spare),
            member(3, "c:1", Role::StandBy),
        ];
        for (node, wanted) in [
            ((1, "a:1"), IdUse::Lost),
            ((2, "b:1"), IdUse::Free),
            ((3, "c:1"), IdUse::Lost),
            ((4, "a:1"), IdUse::Free),
            ((2, "d:1"), IdUse::Taken("b:1".to_owned())),
        ] {
            assert_eq!(id_use(listed.iter(), node), wanted, "{node:?}");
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
