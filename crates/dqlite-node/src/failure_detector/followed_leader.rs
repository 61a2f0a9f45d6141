//! Decides when the leader that a node follows must be replaced. No I/O, no clock.

use std::time::Duration;

use super::evidence::VoterEvidence;

/// The leader that a node follows, or followed until an election began.
#[derive(Debug, Default)]
pub(super) struct FollowedLeader {
    id: Option<u64>,
    /// The last sign of the leader for which an election was brought forward.
    replaced: Option<Duration>,
}

impl FollowedLeader {
    /// Sets the leader that raft on the node `own` knows.
    pub(super) fn set(&mut self, leader: Option<u64>, own: u64) {
        self.id = leader.or(self.id).filter(|id| *id != own);
    }

    /// Returns the leader if it must be replaced, once for each silence.
    ///
    /// Raft's followers wait between one and two election timeouts, each for another random time.
    /// All of them come here after the same time, the mean.
    pub(super) fn take_lost(
        &mut self,
        now: Duration,
        election: Duration,
        voters: &[VoterEvidence],
    ) -> Option<u64> {
        let leader = voters.iter().find(|voter| Some(voter.id) == self.id)?;
        let last_sign = leader.excused.max(leader.message)?;
        let is_lost = now.saturating_sub(last_sign) >= election * 3 / 2;
        if !is_lost || self.replaced == Some(last_sign) {
            return None;
        }
        self.replaced = Some(last_sign);
        Some(leader.id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWN: u64 = 1;
    const LEADER: u64 = 2;

    fn lost_at(followed: &mut FollowedLeader, now: u64, excused: Option<u64>) -> Option<u64> {
        let ms = Duration::from_millis;
        let voters = [OWN + 2, LEADER].map(|id| VoterEvidence {
            id,
            message: Some(ms(1000)),
            excused: excused.map(ms),
        });
        followed.take_lost(ms(now), ms(300), &voters)
    }

    #[test]
    fn silent_leader_is_replaced_once() {
        let mut followed = FollowedLeader::default();
        followed.set(Some(LEADER), OWN);
        assert_eq!(lost_at(&mut followed, 1449, None), None);
        assert_eq!(lost_at(&mut followed, 1450, None), Some(LEADER));
        assert_eq!(lost_at(&mut followed, 1480, None), None);
    }

    #[test]
    fn leader_is_replaced_after_raft_gave_it_up() {
        let mut followed = FollowedLeader::default();
        followed.set(Some(LEADER), OWN);
        followed.set(None, OWN);
        assert_eq!(lost_at(&mut followed, 1450, None), Some(LEADER));
    }

    #[test]
    fn busy_leader_is_not_replaced() {
        let mut followed = FollowedLeader::default();
        followed.set(Some(LEADER), OWN);
        assert_eq!(lost_at(&mut followed, 1700, Some(1600)), None);
        assert_eq!(lost_at(&mut followed, 2050, Some(1600)), Some(LEADER));
    }

    #[test]
    fn leader_does_not_replace_itself() {
        let mut followed = FollowedLeader::default();
        assert_eq!(lost_at(&mut followed, 9000, None), None);
        followed.set(Some(LEADER), OWN);
        followed.set(Some(OWN), OWN);
        assert_eq!(lost_at(&mut followed, 9000, None), None);
    }
}
