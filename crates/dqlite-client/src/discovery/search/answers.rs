//! What a search learns from the answers of servers: members and redirects.

use dqlite_proto::{NodeInfo, Role};

use super::{Candidate, ProbeId, ProbeState, Search};
use crate::address::Address;
use crate::error::AttemptKind;

/// The maximum number of addresses in a search. Further ones that servers name are ignored.
const MAX_CANDIDATES: usize = 1024;

impl Search {
    pub(super) fn no_leader(
        &mut self,
        id: ProbeId,
        members: Option<Vec<NodeInfo>>,
    ) -> (AttemptKind, String) {
        if let Some(members) = &members {
            self.learn(members.iter());
        }
        if !self.asks_leader_only {
            self.ask_everybody();
        }

        let Some(candidate) = self.candidates.get_mut(id.0) else {
            return (AttemptKind::NoLeader, String::new());
        };
        candidate.asked_members |= members.is_some();
        if members.is_some_and(|members| members.is_empty()) {
            let text = "is not part of a cluster yet".to_owned();
            return (AttemptKind::NotVoter, text);
        }
        if let Some(role @ (Role::StandBy | Role::Spare)) = candidate.role {
            return (AttemptKind::NotVoter, format!("knows no leader ({role})"));
        }

        candidate.election_expected = true;
        let text = "knows no leader (voter, election under way)".to_owned();
        (AttemptKind::NoLeader, text)
    }

    pub(super) fn redirect(&mut self, id: ProbeId, to: String) -> (AttemptKind, String) {
        let hops = self.candidates.get(id.0).map_or(0, |from| from.hops);
        let address = match Address::advertised(&to) {
            Ok(address) => address,
            Err(error) => {
                return (
                    AttemptKind::NotDqlite,
                    format!("names an invalid leader: {error}"),
                );
            }
        };

        if !self.permits(&address) {
            if let Some(candidate) = self.candidates.get_mut(id.0) {
                candidate.redirect_rejected = true;
            }
            let text = format!("redirect to {to} rejected by the redirect policy");
            return (AttemptKind::Rejected, text);
        }

        let text = format!("says {to} leads");
        let hops = hops.saturating_add(1);
        if hops > self.bounds.hops_max {
            return (
                AttemptKind::Redirected { to },
                format!("{text}, too many redirects"),
            );
        }

        if let Some(candidate) = self.candidates.get_mut(id.0) {
            // If that leader is dead, its followers will soon hold an election.
            candidate.election_expected = true;
        }
        let known = self.add(address, None);
        if let Some(target) = known.and_then(|at| self.candidates.get_mut(at))
            && matches!(target.state, ProbeState::Idle | ProbeState::Waiting)
        {
            target.hops = hops;
            target.state = ProbeState::Waiting;
        }
        (AttemptKind::Redirected { to }, text)
    }

    /// Adds members and stores their roles.
    pub(super) fn learn<'m>(&mut self, members: impl Iterator<Item = &'m NodeInfo>) {
        for member in members {
            if let Ok(address) = Address::advertised(&member.address)
                && self.permits(&address)
            {
                self.add(address, Some(member.role));
            }
        }
    }

    /// Returns the index of an address and adds it if it is new. A configured Unix socket stands
    /// for the address of its node, so that the node is always reached through the socket.
    pub(super) fn add(&mut self, address: Address, role: Option<Role>) -> Option<usize> {
        let exactly = self.candidates.iter().position(|c| c.address == address);
        let behind = |c: &Candidate| c.address.path().is_some() && c.address.is_named(&address);
        let known = exactly.or_else(|| self.candidates.iter().position(behind));
        if let Some(at) = known {
            let candidate = self.candidates.get_mut(at)?;
            candidate.role = role.or(candidate.role);
            return known;
        }

        if self.candidates.len() >= MAX_CANDIDATES {
            return None;
        }
        self.candidates.push(Candidate {
            address,
            role,
            hops: 0,
            state: ProbeState::Idle,
            asked_members: false,
            election_expected: false,
            redirect_rejected: false,
            last: None,
        });
        Some(self.candidates.len() - 1)
    }
}
