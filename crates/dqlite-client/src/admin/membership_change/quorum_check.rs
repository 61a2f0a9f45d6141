//! Checks before a membership change, so that a majority of the voters stays reachable. No I/O.
//!
//! A voter that is removed is replaced first, a new voter must be reachable, and a reachable
//! majority must remain. `forced()` skips the checks, for disaster recovery.

use dqlite_proto::{NodeInfo, Request, Role};

use super::{MembershipChange, rejected};
use crate::error::Result;

/// The progress of the check.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) enum QuorumCheck {
    /// The check is turned off.
    None,
    /// No node was asked yet.
    #[default]
    Unseen,
    /// These addresses answered.
    Seen(Vec<String>),
    /// These addresses answered, and one of them is being promoted to replace a voter.
    Replacing(Vec<String>),
    /// These addresses answered, but the promotion failed.
    Alone(Vec<String>),
}

/// An action that is needed before a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Precondition {
    No,
    /// Check which of these addresses answer.
    Reach(Vec<String>),
    /// Promote this member to voter first.
    Promote(u64),
}

impl QuorumCheck {
    /// The action that is needed before a request to the leader.
    pub(super) fn before(
        &mut self,
        change: &MembershipChange,
        request: &Request<'_>,
        members: &[NodeInfo],
        leader: &NodeInfo,
    ) -> Result<Precondition> {
        let (MembershipChange::Add { role, .. } | MembershipChange::Assign { role, .. }) = change
        else {
            return match *request {
                Request::Remove { id } => self.before_removing(id, members, leader),
                _ => Ok(Precondition::No),
            };
        };
        match *request {
            Request::Add { address, .. } if *role == Role::Voter => self.before_promoting(address),
            Request::Assign { id, .. } if *role == Role::Voter => {
                let member = members.iter().find(|member| member.id == id);
                member.map_or(Ok(Precondition::No), |member| {
                    self.before_promoting(&member.address)
                })
            }
            _ => Ok(Precondition::No),
        }
    }

    /// Promoting an unreachable node would block all membership changes for a minute.
    fn before_promoting(&self, address: &str) -> Result<Precondition> {
        match self {
            Self::None => Ok(Precondition::No),
            Self::Unseen => Ok(Precondition::Reach(vec![address.to_owned()])),
            Self::Seen(up) | Self::Replacing(up) | Self::Alone(up) => {
                if up.iter().any(|up| up == address) {
                    return Ok(Precondition::No);
                }
                Err(rejected(format!(
                    "{address} is unreachable, so it cannot catch up as a voter; start it first, \
                     or force it"
                )))
            }
        }
    }

    /// A voter is replaced before it is removed, and a reachable majority must remain.
    fn before_removing(
        &mut self,
        id: u64,
        members: &[NodeInfo],
        leader: &NodeInfo,
    ) -> Result<Precondition> {
        let is_voter = |member: &&NodeInfo| member.role == Role::Voter;
        if !members
            .iter()
            .filter(is_voter)
            .any(|member| member.id == id)
        {
            return Ok(Precondition::No);
        }

        let others = members.iter().filter(|member| member.id != id);
        let up = match self {
            Self::None => return Ok(Precondition::No),
            Self::Unseen => {
                let others = others.filter(|member| member.id != leader.id);
                return Ok(Precondition::Reach(
                    others.map(|member| member.address.clone()).collect(),
                ));
            }
            Self::Seen(up) | Self::Replacing(up) | Self::Alone(up) => up.clone(),
        };

        let answers = |member: &&NodeInfo| member.id == leader.id || up.contains(&member.address);
        if let Self::Seen(_) = self {
            let with = |role| others.clone().filter(answers).find(move |m| m.role == role);
            if let Some(heir) = with(Role::StandBy).or_else(|| with(Role::Spare)) {
                *self = Self::Replacing(up);
                return Ok(Precondition::Promote(heir.id));
            }
        }

        let voters = others.filter(is_voter);
        let (all, alive) = (voters.clone().count(), voters.filter(answers).count());
        if alive * 2 > all {
            return Ok(Precondition::No);
        }
        Err(rejected(format!(
            "without node {id} only {alive} of {all} voters would answer, and none could lead; \
             force it to try nevertheless"
        )))
    }

    /// Records a failure. Returns true if it concerned the promotion, which is not repeated.
    pub(super) fn give_up_promotion(&mut self) -> bool {
        match self {
            Self::Replacing(up) => {
                *self = Self::Alone(std::mem::take(up));
                true
            }
            _ => false,
        }
    }
}
