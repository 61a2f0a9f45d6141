//! Tracks which members answer. Pure functions of probe results and time.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use dqlite_proto::{Metadata, NodeInfo};

use crate::membership::roles::{Health, Member};
use crate::status::node_state::LastContact;

/// Delay after the first failed probe; it doubles with each further failure.
const PROBE_RETRY_DELAY: Duration = Duration::from_secs(1);

/// A member counts as available for this long after an answer.
const ANSWER_LIFETIME: Duration = Duration::from_secs(2);

/// A member that failed to become a voter is not promoted again for this long. The time doubles
/// with each further failure, because no other change is made during an attempt.
const PROMOTION_RETRY_DELAY: Duration = Duration::from_secs(1);
const MAX_PROMOTION_RETRY_DELAY: Duration = Duration::from_secs(16);

/// The results of probing all members.
#[derive(Debug, Default)]
pub(crate) struct MemberProbes {
    known: HashMap<u64, ProbeState>,
}

#[derive(Clone, Copy, Debug)]
struct ProbeState {
    metadata: Metadata,
    /// When the member last answered, or was first probed if it never did.
    answered: Instant,
    failures: u32,
    asked: Instant,
    /// The member failed to complete a change. Only an answer resets this.
    given_up: bool,
    /// Until then the member is not a candidate for any role, even if it answers.
    excluded_until: Option<Instant>,
    /// How long the next failed promotion excludes it.
    next_exclusion: Duration,
}

impl MemberProbes {
    /// Records an answer of a member, or a failed probe.
    pub(crate) fn note(&mut self, id: u64, answer: Option<Metadata>, now: Instant) {
        let new = ProbeState {
            metadata: Metadata::default(),
            answered: now,
            failures: 0,
            asked: now,
            given_up: false,
            excluded_until: None,
            next_exclusion: PROMOTION_RETRY_DELAY,
        };
        let probe = self.known.entry(id).or_insert(new);
        probe.asked = now;
        match answer {
            Some(metadata) => {
                (probe.metadata, probe.answered, probe.failures) = (metadata, now, 0);
                probe.given_up = false;
            }
            None => probe.failures = probe.failures.saturating_add(1),
        }
    }

    /// Removes nodes that are no longer members.
    pub(crate) fn keep(&mut self, members: &[NodeInfo]) {
        self.known
            .retain(|id, _| members.iter().any(|member| member.id == *id));
    }

    /// The members as input for role decisions.
    pub(crate) fn members(
        &self,
        members: &[NodeInfo],
        offline_after: Duration,
        now: Instant,
    ) -> Vec<Member> {
        let health = |id: u64| match self.known.get(&id) {
            None => Health::Suspect {
                domain: 0,
                weight: 0,
            },
            Some(probe) => {
                let Metadata {
                    failure_domain: domain,
                    weight,
                } = probe.metadata;
                match probe.failures {
                    0 if probe.excluded_until.is_some_and(|until| now < until) => {
                        Health::Suspect { domain, weight }
                    }
                    0 => Health::Online { domain, weight },
                    _ if !probe.given_up && now - probe.answered < offline_after => {
                        Health::Suspect { domain, weight }
                    }
                    _ => Health::Offline,
                }
            }
        };
        let silent = |id| {
            let known = self.known.get(&id);
            known.map_or(Duration::ZERO, |probe| {
                now.saturating_duration_since(probe.answered)
            })
        };
        let member = |info: &NodeInfo| Member {
            id: info.id,
            address: info.address.clone(),
            role: info.role,
            health: health(info.id),
            silent: silent(info.id),
        };
        members.iter().map(member).collect()
    }

    /// The last contact with each member.
    pub(crate) fn contacts(
        &self,
        offline_after: Duration,
        now: Instant,
    ) -> HashMap<u64, LastContact> {
        let contact = |probe: &ProbeState| LastContact {
            metadata: probe.metadata,
            answered: probe.answered,
            is_online: probe.failures == 0
                || !probe.given_up && now - probe.answered < offline_after,
        };
        let known = self.known.iter();
        known.map(|(id, probe)| (*id, contact(probe))).collect()
    }

    /// Returns true if a member answered recently enough to make a change that waits for it.
    pub(crate) fn is_fresh(&self, id: u64, now: Instant) -> bool {
        self.known.get(&id).is_some_and(|probe| {
            probe.failures == 0 && now.saturating_duration_since(probe.answered) <= ANSWER_LIFETIME
        })
    }

    /// Counts a member as offline until it answers again.
    pub(crate) fn give_up(&mut self, id: u64, now: Instant) {
        self.note(id, None, now);
        if let Some(probe) = self.known.get_mut(&id) {
            probe.given_up = true;
        }
    }

    /// Excludes a member that failed to become a voter for a while.
    pub(crate) fn exclude(&mut self, id: u64, now: Instant) {
        self.give_up(id, now);
        if let Some(probe) = self.known.get_mut(&id) {
            probe.excluded_until = Some(now + probe.next_exclusion);
            probe.next_exclusion = (probe.next_exclusion * 2).min(MAX_PROMOTION_RETRY_DELAY);
        }
    }

    /// The time of the next extra probe, if any member needs one.
    pub(crate) fn next_probe(&self) -> Option<Instant> {
        let due = |probe: &ProbeState| match probe.failures {
            0 => probe.excluded_until.filter(|until| probe.asked < *until),
            failures => Some(probe.asked + PROBE_RETRY_DELAY * (1 << failures.min(3)) / 2),
        };
        self.known.values().filter_map(due).min()
    }
}

#[cfg(test)]
mod tests {
    use dqlite_proto::Role;

    use super::*;

    fn health(probes: &MemberProbes, now: Instant) -> Health {
        let member = NodeInfo {
            id: 7,
            address: "a:1".to_owned(),
            role: Role::Voter,
        };
        probes.members(&[member], Duration::from_secs(10), now)[0].health
    }

    #[test]
    fn failed_promotion_is_retried_after_growing_pauses() {
        let (mut probes, mut now) = (MemberProbes::default(), Instant::now());
        for seconds in [1, 2, 4, 8, 16, 16] {
            probes.exclude(7, now);
            assert_eq!(health(&probes, now), Health::Offline);
            probes.note(7, Some(Metadata::default()), now);
            assert!(matches!(health(&probes, now), Health::Suspect { .. }));
            now += Duration::from_secs(seconds);
            assert_eq!(probes.next_probe(), Some(now));
            probes.note(7, Some(Metadata::default()), now);
            assert!(matches!(health(&probes, now), Health::Online { .. }));
            assert_eq!(probes.next_probe(), None);
        }
    }

    #[test]
    fn member_health_transitions() {
        let begin = Instant::now();
        let mut probes = MemberProbes::default();
        let answer = Metadata {
            failure_domain: 2,
            weight: 3,
        };
        probes.note(7, Some(answer), begin);
        assert_eq!(
            health(&probes, begin),
            Health::Online {
                domain: 2,
                weight: 3
            }
        );
        assert_eq!(probes.next_probe(), None);
        let later = begin + Duration::from_secs(4);
        probes.note(7, None, later);
        assert_eq!(
            health(&probes, later),
            Health::Suspect {
                domain: 2,
                weight: 3
            }
        );
        assert_eq!(probes.next_probe(), Some(later + Duration::from_secs(1)));
        let long = begin + Duration::from_secs(11);
        probes.note(7, None, long);
        assert_eq!(health(&probes, long), Health::Offline);
        assert_eq!(probes.next_probe(), Some(long + Duration::from_secs(2)));
        probes.note(7, Some(answer), long);
        assert_eq!(
            health(&probes, long),
            Health::Online {
                domain: 2,
                weight: 3
            }
        );
    }
}
