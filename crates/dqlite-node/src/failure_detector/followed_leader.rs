//! Decides when the leader that a node follows must be replaced. No I/O, no clock.

use std::time::Duration;

use super::evidence::Observation;

/// The leader that a node follows, or followed until an election began.
#[derive(Clone, Copy, Debug, Default)]
pub(super) enum FollowedLeader {
    #[default]
    None,
    Followed {
        id: u64,
        term: u64,
    },
    /// An election was brought forward. The leader counts again only if raft follows it after a
    /// later sign. Its request for a vote is a sign, too, and must not end a running election.
    Replaced {
        id: u64,
        last_sign: Option<Duration>,
    },
}

impl FollowedLeader {
    /// Takes the leader that raft knows.
    pub(super) fn update(&mut self, observed: &Observation<'_>) {
        let Some(leader) = observed.leader else {
            return;
        };

        match *self {
            _ if leader == observed.own => *self = Self::None,
            Self::Replaced { id, last_sign }
                if id == leader && last_sign == last_sign_of(id, observed) => {}
            _ => {
                let (id, term) = (leader, observed.term);
                *self = Self::Followed { id, term };
            }
        }
    }

    /// Returns the leader and its term if it must be replaced, once for each loss.
    ///
    /// Raft's followers wait between one and two election timeouts, each for another random time.
    /// All of them come here after the same time, the mean.
    pub(super) fn take_lost(&mut self, observed: &Observation<'_>) -> Option<(u64, u64)> {
        let Self::Followed { id, term } = *self else {
            return None;
        };
        let silence = observed.now.saturating_sub(last_sign_of(id, observed)?);
        if silence < observed.times.election * 3 / 2 {
            return None;
        }

        let last_sign = last_sign_of(id, observed);
        *self = Self::Replaced { id, last_sign };
        Some((id, term))
    }
}

fn last_sign_of(id: u64, observed: &Observation<'_>) -> Option<Duration> {
    let voter = observed.voters.iter().find(|voter| voter.id == id)?;
    voter.excused.max(voter.message)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::failure_detector::evidence::VoterEvidence;
    use crate::replica::clock::RaftTimes;

    const OWN: u64 = 1;
    const LEADER: u64 = 2;

    /// The times are those of the look, of the last message and of the last excuse.
    fn is_lost(followed: &mut FollowedLeader, leader: Option<u64>, times_ms: [u64; 3]) -> bool {
        let [now, message, excused] = times_ms.map(Duration::from_millis);
        let observed = Observation {
            now,
            times: RaftTimes::new(20),
            own: OWN,
            term: 7,
            leader,
            busy_since: None,
            voters: &[OWN + 2, LEADER].map(|id| VoterEvidence {
                id,
                message: Some(message),
                excused: Some(excused),
            }),
        };
        followed.update(&observed);
        followed.take_lost(&observed) == Some((LEADER, 7))
    }

    #[test]
    fn silent_leader_is_replaced_once() {
        let followed = &mut FollowedLeader::default();
        assert!(!is_lost(followed, Some(LEADER), [1449, 1000, 0]));
        assert!(is_lost(followed, Some(LEADER), [1450, 1000, 0]));
        assert!(!is_lost(followed, Some(LEADER), [1480, 1000, 0]));
    }

    #[test]
    fn former_leader_is_replaced_again_only_if_raft_has_followed_it() {
        let followed = &mut FollowedLeader::default();
        assert!(is_lost(followed, Some(LEADER), [1450, 1000, 0]));
        assert!(!is_lost(followed, None, [2450, 2000, 0]));
        assert!(is_lost(followed, Some(LEADER), [3450, 3000, 0]));
    }

    #[test]
    fn leader_is_replaced_after_raft_gave_it_up() {
        let followed = &mut FollowedLeader::default();
        assert!(!is_lost(followed, Some(LEADER), [1000, 1000, 0]));
        assert!(is_lost(followed, None, [1450, 1000, 0]));
    }

    #[test]
    fn busy_leader_is_not_replaced() {
        let followed = &mut FollowedLeader::default();
        assert!(!is_lost(followed, Some(LEADER), [1700, 1000, 1600]));
        assert!(is_lost(followed, Some(LEADER), [2050, 1000, 1600]));
    }

    #[test]
    fn leader_does_not_replace_itself() {
        let followed = &mut FollowedLeader::default();
        assert!(!is_lost(followed, None, [9000, 1000, 0]));
        assert!(!is_lost(followed, Some(LEADER), [1000, 1000, 0]));
        assert!(!is_lost(followed, Some(OWN), [9000, 1000, 0]));
    }
}
