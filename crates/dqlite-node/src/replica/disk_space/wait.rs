//! Decides how long a transaction waits for room on the disks. PURE.
//!
//! The transaction holds its write lock meanwhile. So it waits only while space is about to return,
//! and never beyond its deadline:
//!
//! | the transaction sees | it waits |
//! | --- | --- |
//! | nothing that frees space | for [`QUIET_TIMEOUT`] |
//! | a snapshot | until that long after [`AWAITED_SNAPSHOTS`] snapshots |
//! | the draft of another transaction | until that draft has ended, and then as above |
//! | that the last wait has just failed | not at all |

use std::time::{Duration, Instant};

/// The pause before each further check.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// A transaction waits this long for more room. An idle node needs a second for a snapshot.
const QUIET_TIMEOUT: Duration = Duration::from_secs(2);
/// The snapshot that is running, and the next one, which has all earlier entries. Later ones free
/// only the space of later transactions, and other databases can cause them without end.
const AWAITED_SNAPSHOTS: u32 = 2;
/// After a refusal, the node has freed what it can. So for this time, the next ones of the same
/// [`Demand`] come at once.
const REFUSAL_MEMORY: Duration = Duration::from_secs(10);

/// What a transaction needs of the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Demand {
    /// It is small and does not grow, so the next checkpoint usually makes room for it. It still
    /// waits for that checkpoint while an application keeps trying to insert into a full disk.
    SmallChange,
    /// It is large, or it makes a database larger.
    Space,
    /// It is a piece of a draft. It always waits, because its refusal would undo the whole draft.
    Piece,
}

/// What a transaction sees after a check that has found too little room.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Observation {
    pub(crate) now: Instant,
    pub(crate) has_pending_snapshot: bool,
    /// True if a draft has pages left to send.
    pub(crate) has_draft: bool,
}

/// The wait of one transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Wait {
    /// The last wait for the same demand has failed at this recent time.
    Skipped(Instant),
    Running(RunningWait),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RunningWait {
    demand: Demand,
    deadline: Instant,
    /// The wait ends here, unless something is about to free space.
    quiet_until: Instant,
    awaited_snapshots: u32,
    had_pending_snapshot: bool,
}

/// The decision after a check that has found too little room.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Decision {
    /// Check again after [`POLL_INTERVAL`], and go on with this wait.
    CheckAgain(Wait),
    /// Refuse the transaction. The next wait for the same demand gets this time.
    Refuse { failed_at: Instant },
}

/// Returns true if a wait that has failed at this time still tells that the disk is full.
pub(super) fn is_recent(failed_at: Instant, now: Instant) -> bool {
    now.saturating_duration_since(failed_at) < REFUSAL_MEMORY
}

impl Wait {
    /// `failed_at` is from the last refusal of this demand.
    pub(crate) fn begin(
        demand: Demand,
        failed_at: Option<Instant>,
        now: Instant,
        timeout: Duration,
    ) -> Self {
        match failed_at {
            Some(time) if is_recent(time, now) && demand != Demand::Piece => Self::Skipped(time),
            _ => Self::Running(RunningWait {
                demand,
                deadline: now + timeout,
                quiet_until: now + QUIET_TIMEOUT,
                awaited_snapshots: AWAITED_SNAPSHOTS,
                had_pending_snapshot: false,
            }),
        }
    }

    pub(crate) fn step(self, seen: Observation) -> Decision {
        let mut wait = match self {
            // Only a wait renews the time. Otherwise steady refusals would end all waits for ever.
            Self::Skipped(failed_at) => return Decision::Refuse { failed_at },
            Self::Running(wait) => wait,
        };

        if wait.had_pending_snapshot && !seen.has_pending_snapshot {
            wait.awaited_snapshots = wait.awaited_snapshots.saturating_sub(1);
        }
        wait.had_pending_snapshot = seen.has_pending_snapshot;

        // The end of a draft frees its spill, and the snapshots after it free the old pages. A
        // piece would wait for its own draft.
        let awaits_draft = seen.has_draft && wait.demand == Demand::Space;
        if awaits_draft {
            wait.awaited_snapshots = AWAITED_SNAPSHOTS;
        }

        let awaits_snapshot = seen.has_pending_snapshot && wait.awaited_snapshots > 0;
        if awaits_draft || awaits_snapshot {
            wait.quiet_until = seen.now + QUIET_TIMEOUT;
        }

        if seen.now >= wait.quiet_until.min(wait.deadline) {
            return Decision::Refuse {
                failed_at: seen.now,
            };
        }
        Decision::CheckAgain(Self::Running(wait))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(10);

    /// Returns the second in which a wait fails. It gets one observation in each second: `s` is a
    /// pending snapshot, `d` a draft, and `b` both. After the last one, it sees neither.
    fn refused_after(demand: Demand, seconds: &str) -> u64 {
        let began = Instant::now();
        let mut wait = Wait::begin(demand, None, began, TIMEOUT);
        for (second, sign) in (0..).zip(format!("{seconds:.<20}").chars()) {
            let seen = Observation {
                now: began + Duration::from_secs(second),
                has_pending_snapshot: matches!(sign, 's' | 'b'),
                has_draft: matches!(sign, 'd' | 'b'),
            };
            match wait.step(seen) {
                Decision::CheckAgain(next) => wait = next,
                Decision::Refuse { failed_at } => {
                    assert_eq!(failed_at, seen.now);
                    return second;
                }
            }
        }
        panic!("the wait does not end");
    }

    /// The first decision of a wait that begins so many seconds after a failed one.
    fn decision_after(demand: Demand, failed_at: Instant, seconds: u64) -> Decision {
        let now = failed_at + Duration::from_secs(seconds);
        Wait::begin(demand, Some(failed_at), now, TIMEOUT).step(Observation {
            now,
            has_pending_snapshot: true,
            has_draft: true,
        })
    }

    #[test]
    fn wait_is_short_if_nothing_frees_space() {
        assert_eq!(refused_after(Demand::Space, ""), 2);
    }

    #[test]
    fn wait_lasts_for_two_snapshots_and_no_more() {
        assert_eq!(refused_after(Demand::SmallChange, "sss"), 4);
        assert_eq!(refused_after(Demand::SmallChange, "sss.ss"), 7);
        assert_eq!(refused_after(Demand::SmallChange, "s.s.sssss"), 4);
    }

    #[test]
    fn wait_lasts_for_a_draft_and_the_snapshots_after_it() {
        assert_eq!(refused_after(Demand::Space, "dddd"), 5);
        assert_eq!(refused_after(Demand::Space, "bdbdbd.s"), 9);
    }

    #[test]
    fn pieces_and_small_changes_wait_for_no_draft() {
        assert_eq!(refused_after(Demand::Piece, "dddd"), 2);
        assert_eq!(refused_after(Demand::SmallChange, "dddd"), 2);
    }

    #[test]
    fn wait_ends_at_its_deadline() {
        for endless in ["s", "d"] {
            assert_eq!(refused_after(Demand::Space, &endless.repeat(20)), 10);
        }
    }

    #[test]
    fn recent_refusal_is_repeated_at_once_and_keeps_its_time() {
        let failed_at = Instant::now();
        let refusal = Decision::Refuse { failed_at };
        assert_eq!(decision_after(Demand::Space, failed_at, 9), refusal);

        let later = decision_after(Demand::Space, failed_at, 10);
        assert!(matches!(later, Decision::CheckAgain(_)));
    }

    #[test]
    fn piece_waits_despite_a_recent_refusal() {
        let decision = decision_after(Demand::Piece, Instant::now(), 1);
        assert!(matches!(decision, Decision::CheckAgain(_)));
    }
}
