//! Brings the election of a new leader forward. PURE.
//!
//! A voter supports a candidate only after its own timeout. A candidate first asks whether it would
//! win (a pre-vote), and only then begins a new term. The question changes nothing, so the voters
//! skip their timeouts again and again until a term begins. One skip is often not enough: raft
//! ignores a timeout while it stores entries, and no voter asks or answers during the leader's
//! lease.
//!
//! If the new term brings no leader, the votes were split. Then the voters try in turns. A skip
//! would end an election that still runs, so the turns begin again with each new term.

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
    /// The term at the last step, and at first that of the lost leader.
    term: u64,
    phase: Phase,
    /// The time of the next step.
    pub(super) due: Duration,
}

#[derive(Clone, Copy, Debug)]
enum Phase {
    /// All voters skip their timeouts while the term lasts, but not beyond the deadline.
    Together { deadline: Duration },
    /// This node has had so many turns.
    InTurns { turns: u32 },
}

/// What a step asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    Wait,
    SkipTimeout,
    End,
}

impl Election {
    pub(super) fn new(
        (lost, term): (u64, u64),
        silent_from: Duration,
        observed: &Observation<'_>,
    ) -> Self {
        Self {
            lost,
            silent_from,
            term,
            phase: Phase::Together {
                deadline: observed.now + observed.times.election,
            },
            due: observed.now,
        }
    }

    pub(super) fn step(&mut self, observed: &Observation<'_>) -> Step {
        let now = observed.now;
        let is_new_term = std::mem::replace(&mut self.term, observed.term) != observed.term;
        match self.phase {
            Phase::Together { .. } if is_new_term => {
                self.wait_for_turn(0, observed);
                Step::Wait
            }
            Phase::InTurns { turns } if is_new_term => {
                self.wait_for_turn(turns, observed);
                Step::Wait
            }
            _ if now < self.due => Step::Wait,
            Phase::Together { deadline } if now < deadline && self.lacks_leader(observed) => {
                self.due = now + observed.times.heartbeat / 2;
                Step::SkipTimeout
            }
            Phase::Together { .. } => {
                self.wait_for_turn(0, observed);
                Step::Wait
            }
            Phase::InTurns { turns } if turns < ROUNDS && self.lacks_leader(observed) => {
                self.due += self
                    .delay(1, observed)
                    .saturating_sub(self.delay(0, observed));
                self.phase = Phase::InTurns { turns: turns + 1 };
                Step::SkipTimeout
            }
            Phase::InTurns { .. } => Step::End,
        }
    }

    /// Begins the first round now.
    fn wait_for_turn(&mut self, turns: u32, observed: &Observation<'_>) {
        self.phase = Phase::InTurns { turns };
        self.due = observed.now + self.delay(0, observed);
    }

    fn delay(&self, round: u32, observed: &Observation<'_>) -> Duration {
        let others = observed.voters.iter().map(|voter| voter.id);
        let voters: Vec<u64> = others.chain([observed.own]).collect();
        election_delay(
            observed.own,
            self.lost,
            &voters,
            round,
            observed.times.election,
        )
    }

    /// Returns true if this node knows no leader, or only the lost one, which is not back.
    fn lacks_leader(&self, observed: &Observation<'_>) -> bool {
        let lost = observed.voters.iter().find(|voter| voter.id == self.lost);
        let is_back = lost.is_some_and(|lost| lost.message > Some(self.silent_from));
        observed.leader.is_none_or(|id| id == self.lost && !is_back)
    }
}
