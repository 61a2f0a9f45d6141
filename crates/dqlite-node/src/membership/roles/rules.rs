//! The rules of [`adjust`](super::adjust) in their order.

use std::cmp::Reverse;
use std::fmt::Write as _;

use dqlite_proto::Role;

use super::{Member, ProposedChange, RuleFinding, Targets, TwoNode};

/// The two rules that demote a voter that answers.
pub(super) const PAIR: &str = "A1";
pub(super) const TOO_MANY_VOTERS: &str = "A4";

/// The members and the targets.
pub(super) struct MemberSet<'a> {
    targets: Targets,
    members: &'a [Member],
}

pub(super) fn ids(members: &[&Member]) -> Vec<u64> {
    members.iter().map(|member| member.id).collect()
}

fn holds(rule: &'static str, why: impl Into<String>) -> RuleFinding {
    let why = why.into();
    RuleFinding::Holds { rule, why }
}

fn waits(rule: &'static str, why: impl Into<String>) -> RuleFinding {
    let why = why.into();
    RuleFinding::Waits { rule, why }
}

impl<'a> MemberSet<'a> {
    pub(super) fn new(targets: Targets, members: &'a [Member]) -> Self {
        Self { targets, members }
    }

    /// The findings of the rules, up to the first that asks for a change or waits.
    pub(super) fn findings(&self, leader: u64) -> Vec<RuleFinding> {
        match self.members.len() {
            0 => vec![holds("A0", "nobody to assign a role to")],
            1 => vec![holds("A0", "a lone member keeps its role")],
            2 => vec![self.pair(leader)],
            _ => self.many(leader),
        }
    }

    fn many(&self, leader: u64) -> Vec<RuleFinding> {
        type Rule<'a> = fn(&MemberSet<'a>, u64) -> RuleFinding;
        let rules: [Rule<'a>; 7] = [
            Self::too_few_voters,
            Self::uncovered_domain,
            Self::too_many_voters,
            Self::offline_voter,
            Self::too_few_standbys,
            Self::too_many_standbys,
            Self::offline_standby,
        ];
        let mut findings = Vec::new();
        for rule in rules {
            let finding = rule(self, leader);
            let goes_on = matches!(finding, RuleFinding::Holds { .. });
            findings.push(finding);
            if !goes_on {
                break;
            }
        }
        findings
    }

    pub(super) fn of(&self, wanted: impl Fn(&Member) -> bool) -> Vec<&'a Member> {
        let all = self.members.iter();
        all.filter(|member| wanted(member)).collect()
    }

    fn online(&self, role: Role) -> Vec<&'a Member> {
        self.of(|member| member.role == role && member.is_online())
    }

    /// The offline members with this role, sorted by id.
    fn offline(&self, role: Role) -> Vec<&'a Member> {
        let mut offline = self.of(|member| member.role == role && !member.counts());
        offline.sort_by_key(|member| member.id);
        offline
    }

    pub(super) fn holders(&self, role: Role) -> usize {
        self.of(|member| member.role == role && member.counts())
            .len()
    }

    fn holders_in(&self, role: Role, domain: Option<u64>) -> usize {
        self.of(|member| member.role == role && domain.is_some() && member.domain() == domain)
            .len()
    }

    pub(super) fn voters_wanted(&self) -> usize {
        super::voters_for(self.members.len(), self.targets.voters)
    }

    /// Sorts the best candidates first: no other member of the domain has the role, low weight, has
    /// data, low id.
    pub(super) fn promotion_order(&self, role: Role, mut able: Vec<&'a Member>) -> Vec<&'a Member> {
        able.sort_by_key(|member| {
            let crowd = self.holders_in(role, member.domain());
            let empty = member.role == Role::Spare;
            (crowd, member.weight(), empty, member.id)
        });
        able
    }

    fn demotion_order(&self, role: Role, mut able: Vec<&'a Member>) -> Vec<&'a Member> {
        able.sort_by_key(|member| {
            let crowd = self.holders_in(role, member.domain());
            Reverse((crowd, member.weight(), member.id))
        });
        able
    }

    fn pair(&self, leader: u64) -> RuleFinding {
        let Some(other) = self.members.iter().find(|member| member.id != leader) else {
            return waits(PAIR, "two members of one id");
        };
        let (from, online) = (other.role, other.is_online());
        let (to, reason) = match self.targets.two_node {
            TwoNode::StandBy => (
                Role::StandBy,
                "of two members one votes and the other keeps a copy",
            ),
            TwoNode::Spare => (Role::Spare, "of two members one votes"),
            TwoNode::Voters => (Role::Voter, "both of two members vote, as configured"),
        };
        if from == Role::Voter && to != Role::Voter || online && is_promotion(from, to) {
            return self.ask(to, &[other], PAIR, reason);
        }
        let other = other.describe();
        if is_promotion(from, to) {
            return waits(PAIR, format!("{other} should be a {to} and is unreachable"));
        }
        holds(PAIR, format!("{other} keeps its role: {reason}"))
    }

    fn too_few_voters(&self, _: u64) -> RuleFinding {
        let (present, wanted) = (self.holders(Role::Voter), self.voters_wanted());
        let reason = format!("{present} of {wanted} voters present");
        if present >= wanted {
            return holds("A2", reason);
        }
        let able = self.of(|member| member.role != Role::Voter && member.is_online());
        if able.is_empty() {
            return waits("A2", format!("{reason}, and no other member responds"));
        }
        let able = self.promotion_order(Role::Voter, able);
        self.ask(Role::Voter, &able, "A2", &reason)
    }

    fn uncovered_domain(&self, leader: u64) -> RuleFinding {
        let mut bare = self.of(|member| {
            member.role != Role::Voter
                && member.is_online()
                && self.holders_in(Role::Voter, member.domain()) == 0
        });
        if bare.is_empty() {
            return holds("A3", "no domain lacks a voter that it could have");
        }
        if self.holders(Role::Voter) > self.voters_wanted() || !self.is_crowded(leader) {
            return holds("A3", "no other domain has a voter to spare");
        }
        bare = self.promotion_order(Role::Voter, bare);
        let reason = "its domain has no voter, another has several";
        self.ask(Role::Voter, &bare, "A3", reason)
    }

    fn too_many_voters(&self, leader: u64) -> RuleFinding {
        let wanted = self.voters_wanted();
        let online = self.online(Role::Voter);
        let reason = format!("{} voters online, {wanted} wanted", online.len());
        if online.len() <= wanted {
            return holds(TOO_MANY_VOTERS, reason);
        }
        let all = self.of(|member| member.role == Role::Voter).len();
        if online.len() - 1 <= (all - 1) / 2 {
            return holds(
                TOO_MANY_VOTERS,
                format!("{reason}, and {all} must not lose their majority"),
            );
        }
        // The only voter of a domain stays while another domain has several. A3 would promote it.
        let is_crowded = self.is_crowded(leader);
        let is_needed = |it: &Member| is_crowded && self.holders_in(Role::Voter, it.domain()) == 1;
        let able = online.into_iter();
        let able = able.filter(|member| member.id != leader && !is_needed(member));
        let to = if self.holders(Role::StandBy) < self.targets.standbys {
            Role::StandBy
        } else {
            Role::Spare
        };
        let able = self.demotion_order(Role::Voter, able.collect());
        self.ask(to, &able, TOO_MANY_VOTERS, &reason)
    }

    fn offline_voter(&self, _: u64) -> RuleFinding {
        let (online, wanted) = (self.online(Role::Voter).len(), self.voters_wanted());
        let gone = self.offline(Role::Voter);
        match gone.first() {
            None => holds("A5", "no voter is offline"),
            Some(first) if online < wanted => {
                let why = format!(
                    "{} stays a voter until {wanted} others respond",
                    first.describe()
                );
                holds("A5", why)
            }
            Some(first) => {
                let reason = "offline, and enough others vote";
                self.ask(Role::Spare, &[first], "A5", reason)
            }
        }
    }

    fn too_few_standbys(&self, _: u64) -> RuleFinding {
        let reason = self.standbys();
        if self.holders(Role::StandBy) >= self.targets.standbys {
            return holds("A6", reason);
        }
        let able = self.online(Role::Spare);
        if able.is_empty() {
            return waits("A6", format!("{reason}, and no spare responds"));
        }
        let able = self.promotion_order(Role::StandBy, able);
        self.ask(Role::StandBy, &able, "A6", &reason)
    }

    fn too_many_standbys(&self, _: u64) -> RuleFinding {
        let reason = self.standbys();
        let able = self.demotion_order(Role::StandBy, self.online(Role::StandBy));
        if self.holders(Role::StandBy) <= self.targets.standbys || able.is_empty() {
            return holds("A7", reason);
        }
        self.ask(Role::Spare, &able, "A7", &reason)
    }

    fn offline_standby(&self, _: u64) -> RuleFinding {
        match self.offline(Role::StandBy).first() {
            None => holds("A8", "no stand-by is offline"),
            Some(first) => {
                let reason = "offline, and enough others stand by";
                self.ask(Role::Spare, &[first], "A8", reason)
            }
        }
    }

    fn standbys(&self) -> String {
        let (present, wanted) = (self.holders(Role::StandBy), self.targets.standbys);
        format!("{present} of {wanted} stand-bys present")
    }

    /// Returns true if a domain has more than one voter and can give one up.
    fn is_crowded(&self, leader: u64) -> bool {
        let gives = |member: &&Member| {
            member.id != leader && self.holders_in(Role::Voter, member.domain()) >= 2
        };
        self.online(Role::Voter).iter().any(gives)
    }

    /// A proposed change with its reason, which names the candidate, offline members and empty
    /// domains.
    fn ask(
        &self,
        role: Role,
        candidates: &[&Member],
        rule: &'static str,
        reason: &str,
    ) -> RuleFinding {
        let Some(first) = candidates.first() else {
            return waits(rule, reason);
        };
        let promotes = is_promotion(first.role, role);
        let verb = if promotes { "promote" } else { "demote" };
        let mut why = format!("{verb} {} to {role}: {reason}", first.describe());
        if promotes {
            for gone in self.offline(role) {
                // Writing to a String cannot fail.
                let _ = write!(why, "; {} {}", gone.address, gone.absence());
            }
            if let Some(domain) = first.domain()
                && self.holders_in(role, Some(domain)) == 0
                && self.holders(role) > 0
            {
                let _ = write!(why, "; domain {domain} has no {role}");
            }
        }
        RuleFinding::Asks(ProposedChange {
            role,
            candidates: ids(candidates),
            rule,
            why,
        })
    }
}

/// Returns true if `to` is a higher role. Higher roles have lower numbers in the protocol.
fn is_promotion(from: Role, to: Role) -> bool {
    to.to_wire() < from.to_wire()
}
