//! Decides how raft's clock runs, from the signs of the other voters. PURE.

use std::time::Duration;

use super::election::{Election, Step};
use super::evidence::{Observation, assess, earliest_silence};
use super::followed_leader::FollowedLeader;
use crate::replica::clock::RaftClock;

/// The detector does not look more often, however short the heartbeat interval is.
const MIN_INTERVAL: Duration = Duration::from_millis(10);

/// What a voter remembers between two looks.
#[derive(Debug, Default)]
pub(crate) struct Detector {
    followed: FollowedLeader,
    election: Option<Election>,
}

/// The result of a look.
#[derive(Debug)]
pub(crate) struct Decision {
    /// The silence that busy nodes explain.
    excused: Option<(Duration, Duration)>,
    skipped: Duration,
    /// The voters to ask whether they are alive.
    pub(crate) ask: Vec<u64>,
    /// The time of the next look.
    pub(crate) next: Duration,
}

impl Detector {
    pub(crate) fn look(&mut self, observed: &Observation<'_>) -> Decision {
        let (now, times) = (observed.now, observed.times);
        self.followed.update(observed);
        if let Some(lost) = self.followed.take_lost(observed) {
            self.replace(lost, "is silent", now, observed);
        }
        let step = self.election.as_mut().map(|it| it.step(observed));
        self.election.take_if(|_| step == Some(Step::End));
        let silence = assess(observed);
        let calm_until = earliest_silence(observed).filter(|_| silence.is_none());
        let next = calm_until.unwrap_or(now) + times.heartbeat.max(MIN_INTERVAL);
        Decision {
            excused: (silence.as_ref())
                .map(|silence| (silence.since, silence.explained_until))
                .filter(|(since, until)| until > since),
            skipped: times.election * 2 * u32::from(step == Some(Step::SkipTimeout)),
            ask: silence.map_or_default(|silence| silence.ask),
            next: self.election.map_or(next, |it| it.due.min(next)),
        }
    }

    /// The process of this leader has ended. Look again after this call.
    pub(crate) fn leader_ended(&mut self, id: u64, observed: &Observation<'_>) {
        // Its last messages may still be on their way.
        let silent_from = observed.now + observed.times.heartbeat;
        self.replace((id, observed.term), "has ended", silent_from, observed);
    }

    fn replace(
        &mut self,
        (id, term): (u64, u64),
        why: &str,
        silent_from: Duration,
        observed: &Observation<'_>,
    ) {
        if self.election.is_none() {
            tracing::info!("leader {id} {why}: starting an election");
            self.election = Some(Election::new((id, term), silent_from, observed));
        }
    }
}

impl Decision {
    pub(crate) fn apply(&self, clock: &mut RaftClock) {
        if let Some((from, until)) = self.excused {
            clock.excuse(from, until);
        }
        clock.skip(self.skipped);
    }
}
