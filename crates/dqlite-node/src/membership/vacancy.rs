//! Keeps the voters while a removed member may still be replaced. PURE.
//!
//! A replacement is a removal and an addition. In between, three members are two, or five are four,
//! and the [rules](roles) would demote a voter. The leader would then acknowledge writes that have
//! a copy less than before. Only time tells a replacement from a cluster that shrinks:
//!
//! | the removed member | the voters stay for |
//! |---|---|
//! | ran until its removal | `offline_after` |
//! | was gone, or this node does not know | 60 times as long |

use std::time::{Duration, Instant};

use dqlite_proto::{NodeInfo, Role};

use crate::membership::roles::{self, Member, RuleFinding, Targets};

/// A member that was gone needs a new machine or disk. By default it has ten minutes for that.
const REPAIR_FACTOR: u32 = 60;

/// Follows the members, and knows whether one is missing.
#[derive(Clone, Debug)]
pub(crate) struct Vacancy {
    targets: Targets,
    offline_after: Duration,
    state: State,
}

#[derive(Clone, Debug)]
enum State {
    /// No list was seen yet.
    Unknown,
    /// No member is missing. These are the ids of the last list.
    Filled(Vec<u64>),
    /// A member is expected until then.
    Open(Instant),
}

impl Vacancy {
    pub(crate) const fn new(targets: Targets, offline_after: Duration) -> Self {
        Self {
            targets,
            offline_after,
            state: State::Unknown,
        }
    }

    /// Takes each list of the leader, also while this node follows. `retired` is the last member
    /// that this node has removed while that member ran.
    pub(crate) fn observe(&mut self, members: &[NodeInfo], retired: Option<u64>, now: Instant) {
        let ids: Vec<u64> = members.iter().map(|member| member.id).collect();
        let lacks_one = members.len().is_multiple_of(2)
            && members.len() < self.targets.voters
            && members.iter().all(|member| member.role == Role::Voter);
        self.state = match &self.state {
            _ if !lacks_one => State::Filled(ids),
            State::Open(_) => return,
            // Nobody has gone: a handover or an operator has made the even voter.
            State::Filled(before) if before.len() <= ids.len() => State::Filled(ids),
            State::Filled(before) if retired.is_some_and(|id| before.contains(&id)) => {
                State::Open(now + self.offline_after)
            }
            State::Filled(_) | State::Unknown => {
                State::Open(now + self.offline_after * REPAIR_FACTOR)
            }
        };
    }

    /// When the cluster stops waiting for a member; `None` if it does not wait.
    pub(crate) fn end(&self, now: Instant) -> Option<Instant> {
        match self.state {
            State::Open(end) if now < end => Some(end),
            _ => None,
        }
    }

    /// Like [`roles::explain`], but no voter is demoted only because a member is missing.
    pub(crate) fn explain(
        &self,
        leader: u64,
        members: &[Member],
        now: Instant,
    ) -> Vec<RuleFinding> {
        let mut findings = roles::explain(self.targets, leader, members);
        if let (Some(end), Some(last)) = (self.end(now), findings.last_mut())
            && last.demotes_surplus_voter()
        {
            let (voters, seconds) = (members.len(), (end - now).as_secs());
            *last = RuleFinding::Waits {
                rule: last.rule(),
                why: format!(
                    "all {voters} voters stay for {seconds} s more, because the removed member \
                     may be replaced; if it is not, demote one"
                ),
            };
        }
        findings
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::membership::roles::{Health, TwoNode};

    const OFFLINE_AFTER: Duration = Duration::from_secs(10);

    /// `V` is a voter, any other letter a stand-by. Ids start at 1.
    fn list(letters: &str) -> Vec<NodeInfo> {
        let one = |(letter, id): (char, u64)| NodeInfo {
            id,
            address: format!("n{id}:1"),
            role: if letter == 'V' {
                Role::Voter
            } else {
                Role::StandBy
            },
        };
        letters.chars().zip(1..).map(one).collect()
    }

    /// The seconds after which a voter of the last list is demoted.
    fn seconds_until_demotion(voters: usize, lists: &[&str], retired: Option<u64>) -> u64 {
        let targets = Targets {
            voters,
            standbys: 3,
            two_node: TwoNode::StandBy,
        };
        let (mut vacancy, begin) = (Vacancy::new(targets, OFFLINE_AFTER), Instant::now());
        for letters in lists {
            vacancy.observe(&list(letters), retired, begin);
        }
        let last = list(lists.last().unwrap());
        let online = |member: &NodeInfo| Member {
            id: member.id,
            address: member.address.clone(),
            role: member.role,
            health: Health::Online {
                domain: 0,
                weight: 0,
            },
            silent: Duration::ZERO,
        };
        let probed: Vec<Member> = last.iter().map(online).collect();
        let demotes = |seconds: &u64| {
            let now = begin + Duration::from_secs(*seconds);
            vacancy.observe(&last, retired, now);
            let finding = vacancy.explain(1, &probed, now).pop();
            matches!(finding, Some(RuleFinding::Asks(change)) if change.role == Role::StandBy)
        };
        (0..1000).find(demotes).unwrap()
    }

    #[test]
    fn voters_stay_while_a_member_may_be_replaced() {
        let cases: [(usize, &[&str], Option<u64>, u64); 9] = [
            (3, &["VVV", "VV"], None, 600),
            (3, &["VVV", "VV"], Some(3), 10),
            (3, &["VVV", "VV"], Some(9), 600),
            (5, &["VVVVV", "VVVV"], None, 600),
            // The leader has started after the removal.
            (3, &["VV"], None, 600),
            // The successor was removed, too.
            (3, &["VVV", "VV", "VVB", "VV"], None, 600),
            // No member is missing.
            (3, &["VB", "VV"], None, 0),
            (3, &["VVVVB", "VVVV"], None, 0),
            (1, &["VVV", "VV"], None, 0),
        ];
        for (voters, lists, retired, wanted) in cases {
            let seconds = seconds_until_demotion(voters, lists, retired);
            assert_eq!(seconds, wanted, "{voters} voters, {lists:?}, {retired:?}");
        }
    }
}
