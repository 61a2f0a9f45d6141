//! Decides which member should have which role. Pure functions.
//!
//! A voter stores data and votes, a stand-by stores data, a spare does neither. All decisions are
//! deterministic and do not depend on the order of the members. The membership loop makes one
//! change at a time and then decides again.
//!
//! A starting node calls [`assume`] for itself, the leader calls [`adjust`] for all members, and a
//! stopping node calls [`handover`]. [`explain`] returns the finding of each rule of [`adjust`],
//! even if nothing needs to change.

pub(crate) mod rules;

use std::time::Duration;

use dqlite_control::options::NodeConfig;
pub use dqlite_control::options::TwoNode;
use dqlite_proto::Role;

use rules::MemberSet;

/// The wanted number of members for each role.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Targets {
    /// Number of voters; odd.
    pub voters: usize,
    /// Number of stand-bys.
    pub standbys: usize,
    /// The role of the second member in a cluster of two.
    pub two_node: TwoNode,
}

impl From<&NodeConfig> for Targets {
    fn from(config: &NodeConfig) -> Self {
        Self {
            voters: config.voters as usize,
            standbys: config.standbys as usize,
            two_node: config.two_node,
        }
    }
}

/// A member as input for the decisions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// Its id.
    pub id: u64,
    /// Its address.
    pub address: String,
    /// Its role now.
    pub role: Role,
    /// Its health.
    pub health: Health,
    /// Time since its last answer. Only used in messages.
    pub silent: Duration,
}

/// Whether a member answers, and the metadata it has reported.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Health {
    /// It answered the last probe.
    Online {
        /// Its failure domain.
        domain: u64,
        /// Its weight; lower is promoted first.
        weight: u64,
    },
    /// A probe failed recently. It keeps its role and gets no new one.
    Suspect {
        /// Its failure domain.
        domain: u64,
        /// Its weight; lower is promoted first.
        weight: u64,
    },
    /// It has not answered for a long time.
    Offline,
}

/// A change for the leader to make: the first candidate that accepts gets the role.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProposedChange {
    /// The role to assign.
    pub role: Role,
    /// Ids of the candidates, best first.
    pub candidates: Vec<u64>,
    /// The rule that asks for the change.
    pub rule: &'static str,
    /// The reason.
    pub why: String,
}

/// The finding of a rule.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RuleFinding {
    /// The rule is satisfied; the next one is checked.
    Holds {
        /// The rule.
        rule: &'static str,
        /// The facts behind it.
        why: String,
    },
    /// The rule is violated, but no member can fix that now. No further rule is checked.
    Waits {
        /// The rule.
        rule: &'static str,
        /// What is missing.
        why: String,
    },
    /// The rule asks for a change.
    Asks(ProposedChange),
}

/// The members that can take over from a stopping node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HandoverPlan {
    /// The role to transfer and its candidates, best first. `None` keeps the role.
    pub role: Option<(Role, Vec<u64>)>,
    /// Candidates for the leadership, best first.
    pub leadership: Vec<u64>,
    /// True if the node gives up its vote although nobody takes it: of two voters, the other could
    /// not go on alone.
    pub resigns: bool,
}

/// How many members should vote in a cluster of this size. An even number has one voter less: a
/// fourth voter of four adds no fault tolerance.
pub(crate) fn voters_for(members: usize, target: usize) -> usize {
    target.min(members - (members + 1) % 2)
}

/// The role that the member `me` should take itself, without waiting for the leader.
///
/// `None` if it should keep its role, or if it is not a member.
pub fn assume(targets: Targets, me: u64, members: &[Member]) -> Option<Role> {
    let cluster = MemberSet::new(targets, members);
    let own = members.iter().find(|member| member.id == me)?;
    if members.len() < 3 || own.role != Role::Spare {
        return None;
    }
    if cluster.holders(Role::Voter) < cluster.voters_wanted() {
        return Some(Role::Voter);
    }
    (cluster.holders(Role::StandBy) < targets.standbys).then_some(Role::StandBy)
}

/// The next change that the leader should make; `None` if there is nothing to change, or no member
/// that can.
pub fn adjust(targets: Targets, leader: u64, members: &[Member]) -> Option<ProposedChange> {
    match explain(targets, leader, members).pop() {
        Some(RuleFinding::Asks(change)) => Some(change),
        _ => None,
    }
}

/// The findings of the rules in order, up to the first that asks for a change or waits.
///
/// ```
/// use dqlite_node::membership::roles::{Targets, TwoNode, explain};
///
/// let targets = Targets { voters: 3, standbys: 3, two_node: TwoNode::StandBy };
/// let findings = explain(targets, 1, &[]);
/// assert_eq!(findings[0].to_string(), "A0: nobody to assign a role to");
/// ```
pub fn explain(targets: Targets, leader: u64, members: &[Member]) -> Vec<RuleFinding> {
    MemberSet::new(targets, members).findings(leader)
}

/// The members that can take over the role and the leadership of `me`.
pub fn handover(targets: Targets, me: u64, members: &[Member]) -> HandoverPlan {
    let cluster = MemberSet::new(targets, members);
    let others: Vec<Member> = members
        .iter()
        .filter(|member| member.id != me)
        .cloned()
        .collect();
    let remaining = MemberSet::new(targets, &others);
    let mut leaders =
        cluster.of(|member| member.id != me && member.role == Role::Voter && member.is_online());
    leaders.sort_by_key(|member| (member.weight(), member.id));
    let role = members
        .iter()
        .find(|member| member.id == me)
        .and_then(|own| {
            let takes =
                |role| role == Role::Spare || role == Role::StandBy && own.role == Role::Voter;
            let able = remaining.of(|member| member.is_online() && takes(member.role));
            (own.role != Role::Spare && !able.is_empty()).then(|| {
                (
                    own.role,
                    rules::ids(&remaining.promotion_order(own.role, able)),
                )
            })
        });
    HandoverPlan {
        role,
        leadership: rules::ids(&leaders),
        resigns: members.len() == 2
            && members.iter().all(|member| member.role == Role::Voter)
            && targets.two_node != TwoNode::Voters
            && !leaders.is_empty(),
    }
}

impl Member {
    /// Returns true if the member answered the last probe.
    pub fn is_online(&self) -> bool {
        matches!(self.health, Health::Online { .. })
    }

    /// Returns true if the member counts towards the targets.
    fn counts(&self) -> bool {
        self.health != Health::Offline
    }

    fn domain(&self) -> Option<u64> {
        match self.health {
            Health::Online { domain, .. } | Health::Suspect { domain, .. } => Some(domain),
            Health::Offline => None,
        }
    }

    fn weight(&self) -> u64 {
        match self.health {
            Health::Online { weight, .. } | Health::Suspect { weight, .. } => weight,
            Health::Offline => 0,
        }
    }

    /// For example `10.0.0.4:9001 (stand-by, domain 2, weight 0)`.
    fn describe(&self) -> String {
        let (address, role, weight) = (&self.address, self.role, self.weight());
        match self.domain() {
            Some(domain) => format!("{address} ({role}, domain {domain}, weight {weight})"),
            None => format!("{address} ({role}, {})", self.absence()),
        }
    }

    /// For example `offline for 14 s`.
    fn absence(&self) -> String {
        match self.silent.as_secs() {
            0 => "offline".to_owned(),
            seconds => format!("offline for {seconds} s"),
        }
    }
}

impl RuleFinding {
    /// The rule.
    pub fn rule(&self) -> &'static str {
        match self {
            Self::Holds { rule, .. } | Self::Waits { rule, .. } => rule,
            Self::Asks(change) => change.rule,
        }
    }

    /// The reason.
    pub fn why(&self) -> &str {
        match self {
            Self::Holds { why, .. } | Self::Waits { why, .. } => why,
            Self::Asks(change) => &change.why,
        }
    }

    /// Returns true if it asks to demote a voter because there are too many for the members.
    pub(crate) fn demotes_surplus_voter(&self) -> bool {
        let counts_voters = [rules::PAIR, rules::TOO_MANY_VOTERS].contains(&self.rule());
        counts_voters && matches!(self, Self::Asks(change) if change.role != Role::Voter)
    }

    /// `holds`, `waits` or `asks`.
    pub const fn name(&self) -> &'static str {
        match self {
            Self::Holds { .. } => "holds",
            Self::Waits { .. } => "waits",
            Self::Asks(_) => "asks",
        }
    }
}

impl std::fmt::Display for RuleFinding {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}: {}", self.rule(), self.why())
    }
}
