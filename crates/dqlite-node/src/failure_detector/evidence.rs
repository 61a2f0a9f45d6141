//! Decides what the silence of other voters means. Pure functions.

use std::time::Duration;

use crate::replica::clock::RaftTimes;

/// Raft is silent after this many heartbeat intervals without a message.
const SILENT_INTERVALS: u32 = 2;

/// The last signs of another voter, as times since the start of this process.
#[derive(Clone, Copy, Debug)]
pub(crate) struct VoterEvidence {
    pub(crate) id: u64,
    /// When it last sent raft messages.
    pub(crate) message: Option<Duration>,
    /// Until when it was alive while its or the own raft was busy.
    pub(crate) excused: Option<Duration>,
}

/// Everything on which the decision depends.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Observation<'a> {
    pub(crate) now: Duration,
    /// With the present election timeout.
    pub(crate) times: RaftTimes,
    pub(crate) own: u64,
    pub(crate) term: u64,
    pub(crate) leader: Option<u64>,
    /// Since when the own raft has been too busy to read messages.
    pub(crate) busy_since: Option<Duration>,
    /// All voters except this node.
    pub(crate) voters: &'a [VoterEvidence],
}

/// A time without the messages that raft needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Silence {
    pub(crate) since: Duration,
    /// Until then busy nodes explain it; not after `since` if nothing explains it.
    pub(crate) explained_until: Duration,
    /// The voters whose answers would explain it.
    pub(crate) ask: Vec<u64>,
}

/// Returns the silence if there is one.
///
/// A follower needs messages of the leader, a leader those of a majority, itself included. A node
/// without a leader excuses nobody.
pub(crate) fn assess(observed: &Observation<'_>) -> Option<Silence> {
    let (needed, count) = needed_voters(observed);
    let heard = nth_latest(needed.iter().map(|voter| voter.message), count)?;
    let silent = observed.now.saturating_sub(heard) > observed.times.heartbeat * SILENT_INTERVALS;
    let since = match observed.busy_since {
        Some(busy) => busy.min(heard),
        None if silent => heard,
        None => return None,
    };
    let alive = needed.iter().map(|voter| voter.excused.max(voter.message));
    Some(Silence {
        since,
        explained_until: nth_latest(alive, count)?,
        ask: needed.iter().map(|voter| voter.id).collect(),
    })
}

/// When a silence begins if no further message arrives.
pub(crate) fn earliest_silence(observed: &Observation<'_>) -> Option<Duration> {
    let (needed, count) = needed_voters(observed);
    let heard = nth_latest(needed.iter().map(|voter| voter.message), count)?;
    Some(heard + observed.times.heartbeat * SILENT_INTERVALS)
}

/// The voters whose messages count, and how many of them must be heard.
fn needed_voters<'a>(observed: &Observation<'a>) -> (Vec<&'a VoterEvidence>, usize) {
    let leads = observed.leader == Some(observed.own);
    let needed: Vec<&VoterEvidence> = observed
        .voters
        .iter()
        .filter(|voter| leads || observed.leader == Some(voter.id))
        .collect();
    let count = if leads {
        observed.voters.len().div_ceil(2)
    } else {
        1
    };
    (needed, count)
}

/// The time until which `count` of these were heard; `None` if fewer ever were.
fn nth_latest(times: impl Iterator<Item = Option<Duration>>, count: usize) -> Option<Duration> {
    let mut times: Vec<Duration> = times.flatten().collect();
    times.sort_unstable();
    times
        .len()
        .checked_sub(count)
        .and_then(|index| times.get(index).copied())
}

/// When the voter `own` starts another election, counted from the beginning of the one that failed.
///
/// A node with an older log cannot win, so all except `dead` have their turn in each round. They
/// have it one at a time: candidates that start together split the votes.
pub(crate) fn election_delay(
    own: u64,
    dead: u64,
    voters: &[u64],
    round: u32,
    election_timeout: Duration,
) -> Duration {
    let alive = voters.iter().filter(|id| **id != dead);
    let [count, rank] = [alive.clone().count(), alive.filter(|id| **id < own).count()]
        .map(|number| u32::try_from(number).unwrap_or_default());
    // A turn takes 2.5 heartbeat intervals, or more under pressure. Raft looks at its clock once in
    // an interval, and the rest is for the election.
    election_timeout / 4 * (round * count + rank + 1)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const HEARTBEAT: Duration = Duration::from_millis(30);
    const TIMEOUT: Duration = Duration::from_millis(300);

    const fn ms(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    const fn voter(id: u64, message: u64, excused: Option<u64>) -> VoterEvidence {
        VoterEvidence {
            id,
            message: Some(ms(message)),
            excused: match excused {
                Some(millis) => Some(ms(millis)),
                None => None,
            },
        }
    }

    fn assess_at(
        now: u64,
        leader: Option<u64>,
        busy_since: Option<u64>,
        voters: &[VoterEvidence],
    ) -> Option<(u64, u64)> {
        let silence = assess(&Observation {
            now: ms(now),
            times: RaftTimes::new(20),
            term: 1,
            own: 1,
            leader,
            busy_since: busy_since.map(ms),
            voters,
        })?;
        let millis = |time: Duration| u64::try_from(time.as_millis()).unwrap();
        Some((millis(silence.since), millis(silence.explained_until)))
    }

    #[test]
    fn regular_messages_are_no_silence() {
        let voters = [voter(2, 990, None), voter(3, 100, None)];
        assert_eq!(assess_at(1000, Some(2), None, &voters), None);
        assert_eq!(assess_at(1000, Some(1), None, &voters), None);
    }

    #[test]
    fn frozen_leader_is_not_excused() {
        let voters = [voter(2, 800, None), voter(3, 990, None)];
        assert_eq!(assess_at(1000, Some(2), None, &voters), Some((800, 800)));
    }

    #[test]
    fn busy_leader_is_excused_until_last_answer() {
        let voters = [voter(2, 800, Some(950)), voter(3, 100, None)];
        assert_eq!(assess_at(1000, Some(2), None, &voters), Some((800, 950)));
    }

    #[test]
    fn busy_follower_excuses_unread_messages() {
        let voters = [voter(2, 990, None)];
        assert_eq!(
            assess_at(1000, Some(2), Some(700), &voters),
            Some((700, 990))
        );
    }

    #[test]
    fn leader_needs_a_majority() {
        let cut_off = [voter(2, 500, None), voter(3, 500, Some(600))];
        assert_eq!(assess_at(1000, Some(1), None, &cut_off), Some((500, 600)));
        let five = [
            voter(2, 990, None),
            voter(3, 500, Some(960)),
            voter(4, 100, None),
            voter(5, 100, None),
        ];
        assert_eq!(assess_at(1000, Some(1), None, &five), Some((500, 960)));
    }

    #[test]
    fn node_without_leader_excuses_nobody() {
        let voters = [voter(2, 500, Some(990))];
        assert_eq!(assess_at(1000, None, Some(500), &voters), None);
    }

    #[test]
    fn survivors_repeat_the_election_in_turns() {
        let delays = |voters: &[u64], attempt| -> Vec<u64> {
            let delay = |id: &u64| election_delay(*id, 1, voters, attempt, TIMEOUT).as_millis();
            let alive = voters.iter().filter(|id| **id != 1);
            alive.map(|id| u64::try_from(delay(id)).unwrap()).collect()
        };
        assert_eq!(delays(&[1, 2, 3], 0), [75, 150]);
        assert_eq!(delays(&[1, 2, 3], 1), [225, 300]);
        assert_eq!(delays(&[1, 2, 3, 4, 5], 0), [75, 150, 225, 300]);
    }

    #[test]
    fn candidates_never_start_together() {
        for voters in [&[1, 2, 3][..], &[1, 2, 3, 4, 5]] {
            let turns = |attempt| {
                voters[1..]
                    .iter()
                    .map(move |id| election_delay(*id, 1, voters, attempt, TIMEOUT))
            };
            let times: Vec<Duration> = (0..5).flat_map(turns).collect();
            assert!(
                times.is_sorted_by(|one, next| *one + HEARTBEAT < *next),
                "{times:?}"
            );
        }
    }

    proptest! {
        /// Whatever was heard from whom and when: nothing is explained beyond the last sign of
        /// enough voters.
        #[test]
        fn explanation_ends_with_last_sign_of_a_majority(
            signs in prop::collection::vec((0..1000_u64, prop::option::of(0..1000_u64)), 1..8),
            leader in 1..9_u64,
            busy in prop::option::of(0..1000_u64),
        ) {
            let voters: Vec<VoterEvidence> = (2..)
                .zip(&signs)
                .map(|(id, (message, excused))| voter(id, *message, *excused))
                .collect();
            let Some((_, until)) = assess_at(1000, Some(leader), busy, &voters) else {
                return Ok(());
            };
            let last = |voter: &VoterEvidence| voter.excused.max(voter.message).unwrap();
            let alive = voters.iter().filter(|voter| last(voter) >= ms(until));
            if leader == 1 {
                prop_assert!((alive.count() + 1) * 2 > voters.len() + 1);
            } else {
                prop_assert!(alive.into_iter().any(|voter| voter.id == leader));
            }
        }
    }
}
