//! Rounds of probes: who is asked next, how long the search waits, and the pause between rounds.

use std::time::{Duration, Instant};

use super::{Candidate, MAX_PAUSE, PAUSE_FIRST, Probe, ProbeId, ProbeState, Search, Step};

/// Other servers are asked if a server is silent for this long.
pub(super) const SILENT_SERVER_TIMEOUT: Duration = Duration::from_millis(300);
/// The longest pause if a voter answers, because elections are short.
pub(super) const MAX_ELECTION_PAUSE: Duration = Duration::from_millis(100);

impl Search {
    pub(super) fn begin_probe(&mut self, now: Instant) -> Option<Probe> {
        let waiting = |candidate: &Candidate| candidate.state == ProbeState::Waiting;
        // Servers that were named as the leader come first, then the order of the list.
        let hops = self
            .candidates
            .iter()
            .filter(|c| waiting(c))
            .map(|c| c.hops)
            .max()?;
        let next = |candidate: &Candidate| waiting(candidate) && candidate.hops == hops;
        let at = self.candidates.iter().position(next)?;

        let candidate = self.candidates.get_mut(at)?;
        candidate.state = ProbeState::Running(now);
        let until = now + self.bounds.probe_timeout;
        Some(Probe {
            id: ProbeId(at),
            address: candidate.address.clone(),
            until: self
                .bounds
                .deadline
                .map_or(until, |deadline| deadline.min(until)),
            ask_members: !candidate.asked_members,
        })
    }

    pub(super) fn running(&self) -> usize {
        let runs = |candidate: &&Candidate| matches!(candidate.state, ProbeState::Running(_));
        self.candidates.iter().filter(runs).count()
    }

    /// Waits for the results of this round; `None` if the round is over. A late result still
    /// counts, but the search no longer waits for it.
    pub(super) fn wait_for_round(&self, now: Instant) -> Option<Step> {
        let begun = self
            .candidates
            .iter()
            .filter_map(|candidate| match candidate.state {
                ProbeState::Running(since) => Some(since),
                _ => None,
            });
        let until = begun.max()? + SILENT_SERVER_TIMEOUT;
        let deadline = self.bounds.deadline;
        if now < until {
            return Some(Step::Wait(deadline.into_iter().chain([until]).min()));
        }
        let rests =
            |candidate: &Candidate| matches!(candidate.state, ProbeState::Done | ProbeState::Idle);
        let anybody = self.candidates.iter().any(rests);
        (!anybody).then_some(Step::Wait(deadline))
    }

    /// Ends a round: asks all servers if only the last known leader was asked, else pauses.
    pub(super) fn end_round(&mut self, now: Instant) {
        if self.asks_leader_only {
            self.ask_everybody();
            return;
        }
        let election = self
            .candidates
            .iter()
            .any(|candidate| candidate.election_expected);
        let cap = if election {
            // A pause makes the failover at most a quarter longer.
            (now.saturating_duration_since(self.started) / 4).clamp(PAUSE_FIRST, MAX_ELECTION_PAUSE)
        } else {
            MAX_PAUSE
        };
        self.pause = Some(now + self.backoff.next(cap).max(Duration::from_millis(1)));
    }

    pub(super) fn ask_everybody(&mut self) {
        self.asks_leader_only = false;
        for candidate in &mut self.candidates {
            if candidate.state == ProbeState::Idle {
                candidate.state = ProbeState::Waiting;
            }
        }
    }

    pub(super) fn begin_round(&mut self) {
        self.pause = None;
        self.rounds = self.rounds.saturating_add(1);
        for candidate in &mut self.candidates {
            candidate.hops = 0;
            candidate.election_expected = false;
            candidate.redirect_rejected = false;
            if !matches!(candidate.state, ProbeState::Running(_)) {
                candidate.state = ProbeState::Waiting;
            }
        }
    }
}
