//! Decides who takes over from a leader with a bad disk. PURE.
//!
//! A successor must prove that its disk is better. So leadership stays where it is while all disks
//! are equally slow or full.

use std::time::Duration;

use super::assessment::Problem;

/// A sound disk passes a test within this time.
pub(crate) const MAX_TEST_TIME: Duration = Duration::from_millis(250);

/// What another voter has said about its disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Report {
    /// The voter's disk has no problem, has just passed a test, and has the log up to this entry.
    Sound(u64),
    /// The voter is an upstream node, and cannot tell.
    Unknown,
    /// The voter's disk is full or no better than the leader's, but the voter may still vote.
    Full,
    /// The voter's disk is slow, stalls or has failed, or the voter does not answer.
    Unfit,
}

/// The voter that should lead, given the reports of all other voters by their ids. `committed` is
/// the last committed entry before they were asked.
pub(crate) fn successor(
    problem: &Problem,
    committed: u64,
    others: &[(u64, Report)],
) -> Option<u64> {
    // A node whose disk stalls cannot store its vote.
    let own_vote = usize::from(!matches!(problem, Problem::Stalled(_)));
    let votes = others.iter().filter(|(_, it)| *it != Report::Unfit).count() + own_vote;
    let candidates = others.iter().filter_map(|&(id, report)| match report {
        Report::Sound(stored) if stored >= committed => Some((Some(stored), id)),
        Report::Unknown => Some((None, id)),
        _ => None,
    });
    let (_, id) = candidates.max()?;
    (2 * votes > others.len() + 1).then_some(id)
}

#[cfg(test)]
mod tests {
    use super::Report::{Full, Sound, Unfit, Unknown};
    use super::*;

    const STALLED: Problem = Problem::Stalled(Duration::from_secs(1));
    const FULL: Problem = Problem::AlmostFull(0);

    fn choose(problem: &Problem, reports: &[Report]) -> Option<u64> {
        let others: Vec<_> = (2..).zip(reports.iter().copied()).collect();
        successor(problem, 10, &others)
    }

    #[test]
    fn sound_voter_with_the_longest_log_takes_over() {
        assert_eq!(choose(&STALLED, &[Sound(11), Sound(10)]), Some(2));
        assert_eq!(choose(&STALLED, &[Sound(10), Unknown]), Some(2));
        assert_eq!(choose(&STALLED, &[Full, Unknown]), Some(3));
        assert_eq!(choose(&FULL, &[Sound(9), Full]), None);
    }

    #[test]
    fn leader_stays_among_equally_bad_disks() {
        assert_eq!(choose(&STALLED, &[Unfit, Unfit]), None);
        assert_eq!(choose(&FULL, &[Full, Full]), None);
        assert_eq!(choose(&FULL, &[]), None);
    }

    #[test]
    fn successor_needs_the_votes_of_a_majority() {
        assert_eq!(choose(&STALLED, &[Sound(10), Unfit]), None);
        assert_eq!(choose(&FULL, &[Sound(10), Unfit]), Some(2));
    }
}
