//! Brings the election of a new leader forward. PURE.
//!
//! A voter supports a candidate only after its own timeout. A candidate first asks whether it would
//! win (a pre-vote), and only then begins a new term. The question changes nothing, so the voters
//! skip their timeouts again and again until a term begins. One skip is often not enough: raft
//! ignores a timeout while it stores entries, and no voter asks or answers during the leader's
//! lease.
//!
//! If the new term brings no leader, the votes were split. Then the voters try in turns.

use std::time::Duration;

use super::evidence::{Observation, election_delay};

/// If this many rounds of turns bring no new leader, the normal timeouts decide.
const ROUNDS: u32 = 4;

/// The replacement of one leader.
#[derive(Clone, Copy, Debug)]
pub(super) struct Election {
    lost: u64,
    /// A message of the lost leader after this time means that it is back.
    silent_from: Duration,
    phase: Phase,
    /// The time of the next step.
    pub(super) due: Duration,
}

#[derive(Clone, Copy, Debug)]
enum Phase {
    /// All voters skip their timeouts while this term lasts, but not beyond the deadline.
    Together {
        term: u64,
        deadline: Duration,
    },
    InTurns {
        begun: Duration,
        round: u32,
    },
}

/// What a step asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    Wait,
    SkipTimeout,
    End,
}

impl Election {
    pub(super) fn new(lost: u64, silent_from: Duration, observed: &Observation<'_>) -> Self {
        Self {
            lost,
            silent_from,
            phase: Phase::Together {
                term: observed.term,
                deadline: observed.now + observed.times.election,
            },
            due: observed.now,
        }
    }

    pub(super) fn step(&mut self, observed: &Observation<'_>) -> Step {
        let now = observed.now;
        match self.phase {
            _ if now < self.due => Step::Wait,
            Phase::Together { term, deadline } => {
                if now < deadline && observed.term == term && self.lacks_leader(observed) {
                    self.due = now + observed.times.heartbeat / 2;
                    return Step::SkipTimeout;
                }
                self.wait_for_turn(now, 0, observed);
                Step::Wait
            }
            Phase::InTurns { begun, round } if round < ROUNDS && self.lacks_leader(observed) => {
                self.wait_for_turn(begun, round + 1, observed);
                Step::SkipTimeout
            }
            Phase::InTurns { .. } => Step::End,
        }
    }

    fn wait_for_turn(&mut self, begun: Duration, round: u32, observed: &Observation<'_>) {
        let (own, heartbeat) = (observed.own, observed.times.heartbeat);
        let others = observed.voters.iter().map(|voter| voter.id);
        let voters: Vec<u64> = others.chain([own]).collect();
        self.phase = Phase::InTurns { begun, round };
        self.due = begun + election_delay(own, self.lost, &voters, round, heartbeat);
    }

    /// Returns true if this node knows no leader, or only the lost one, which is not back.
    fn lacks_leader(&self, observed: &Observation<'_>) -> bool {
        let lost = observed.voters.iter().find(|voter| voter.id == self.lost);
        let is_back = lost.is_some_and(|lost| lost.message > Some(self.silent_from));
        observed.leader.is_none_or(|id| id == self.lost && !is_back)
    }
}
