//! Decides whether a concurrent transaction takes the write lock at its start. PURE.
//!
//! Transactions with the same first statement count as the same work, and share a [`Record`].
//!
//! ```text
//!             more than 1 in 26 has a conflict
//! Optimistic ──────────────────────────────────► Locking
//!            ◄──────────────────────────────────
//!             7 trials in a row have none
//! ```
//!
//! A transaction with the lock has no conflict, so it cannot show that the lock is still needed.
//! Only a *trial* can, which runs without the lock. One good trial proves little: its rivals may
//! have paused. So each good trial only halves the distance to the next one.
//!
//! A lock that was taken back has only delayed a writer, and counts as a good trial. A holder that
//! has not written counts less, and only brings the next trial nearer: of eight clients that get or
//! create the same row, seven write nothing just because they have waited for the lock.

use std::time::{Duration, Instant};

/// A conflict adds this to the score, and any other transaction subtracts 1.
const CONFLICT_SCORE: u32 = 25;
/// Eight conflicts in a row reach this score.
const LOCKING_SCORE: u32 = 8 * CONFLICT_SCORE;
/// The number of transactions that take the lock after a trial that has had a conflict.
const MAX_INTERVAL: u32 = 64;
/// A trial is due after this time at the latest, so that rare transactions get trials too.
const MAX_TRIAL_DELAY: Duration = Duration::from_secs(5);

/// What is known of the transactions that begin with one statement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Record {
    Optimistic {
        score: u32,
    },
    Locking {
        /// The number of transactions between two trials.
        interval: u32,
        /// The number of transactions since the last trial began.
        locked: u32,
        since: Instant,
    },
}

/// How a transaction starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Start {
    Optimistic,
    /// Without the lock, while the others take it.
    Trial,
    Locked,
}

/// How a transaction has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Ending {
    Conflict,
    NoConflict,
    /// It has held the lock, and had nothing to commit.
    UnusedLock,
    /// A waiting writer has taken the lock from it.
    PreemptedLock,
}

impl Default for Record {
    fn default() -> Self {
        Self::Optimistic { score: 0 }
    }
}

impl Record {
    pub(crate) fn begin(&mut self, now: Instant) -> Start {
        let Self::Locking {
            interval,
            locked,
            since,
        } = self
        else {
            return Start::Optimistic;
        };

        if *locked < *interval && now.duration_since(*since) < MAX_TRIAL_DELAY {
            *locked += 1;
            return Start::Locked;
        }
        (*locked, *since) = (0, now);
        Start::Trial
    }

    pub(crate) fn end(&mut self, start: Start, ending: Ending, now: Instant) {
        let locking = Self::Locking {
            interval: MAX_INTERVAL,
            locked: 0,
            since: now,
        };

        match (&mut *self, ending) {
            (Self::Optimistic { .. }, _) if start == Start::Locked => {}
            (Self::Optimistic { score }, Ending::Conflict) => {
                *score += CONFLICT_SCORE;
                if *score >= LOCKING_SCORE {
                    *self = locking;
                }
            }
            (Self::Optimistic { score }, _) => *score = score.saturating_sub(1),
            (Self::Locking { locked, .. }, Ending::UnusedLock) => *locked += 1,
            // The transaction has had the lock, or began before the locking. With many clients,
            // seven of the latter would soon end the locking again.
            (Self::Locking { .. }, Ending::Conflict | Ending::NoConflict)
                if start != Start::Trial => {}
            (Self::Locking { .. }, Ending::Conflict) => *self = locking,
            (Self::Locking { interval, .. }, Ending::NoConflict | Ending::PreemptedLock) => {
                *interval /= 2;
                if *interval == 0 {
                    *self = Self::default();
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ROUNDS: u32 = 5000;
    const CLIENTS: u32 = 8;

    /// Runs rounds in which all clients begin together. A transaction without the lock has a
    /// conflict with this chance. Returns the percentages of conflicts and of locks.
    fn simulate(record: &mut Record, percent: u32) -> (u32, u32) {
        let (mut rng, now) = (fastrand::Rng::with_seed(1), Instant::now());
        let (mut conflicts, mut locks) = (0, 0);
        for _ in 0..ROUNDS {
            let starts: Vec<_> = (0..CLIENTS).map(|_| record.begin(now)).collect();
            for start in starts {
                if start == Start::Locked {
                    locks += 1;
                } else if rng.u32(..100) < percent {
                    conflicts += 1;
                    record.end(start, Ending::Conflict, now);
                } else {
                    record.end(start, Ending::NoConflict, now);
                }
            }
        }

        let share = |count: u32| (100 * count).div_ceil(ROUNDS * CLIENTS);
        (share(conflicts), share(locks))
    }

    #[test]
    fn at_most_five_percent_have_a_conflict_whatever_the_chance_is() {
        for percent in [2, 4, 5, 6, 8, 10, 15, 25, 50, 85, 100] {
            let (conflicts, _) = simulate(&mut Record::default(), percent);
            assert!(conflicts <= 5, "{conflicts} % at a chance of {percent} %");
        }
    }

    #[test]
    fn rare_conflicts_cause_no_lock() {
        assert_eq!(simulate(&mut Record::default(), 0), (0, 0));
        assert_eq!(simulate(&mut Record::default(), 1).1, 0);
    }

    #[test]
    fn locking_ends_when_the_conflicts_have_ended() {
        let mut record = Record::default();
        assert!(simulate(&mut record, 100).1 > 95);
        assert_eq!(simulate(&mut record, 0), (0, 1));
        assert_eq!(record, Record::default());
    }

    #[test]
    fn holders_that_do_not_need_the_lock_end_the_locking_sooner() {
        let locks_until_the_end = |ending| {
            let (mut record, now) = (Record::default(), Instant::now());
            for _ in 0..8 {
                record.end(Start::Optimistic, Ending::Conflict, now);
            }

            let mut locks = 0;
            while record != Record::default() {
                let start = record.begin(now);
                if start == Start::Locked {
                    locks += 1;
                    record.end(start, ending, now);
                } else {
                    record.end(start, Ending::NoConflict, now);
                }
            }
            locks
        };

        assert_eq!(locks_until_the_end(Ending::NoConflict), 127);
        assert_eq!(locks_until_the_end(Ending::UnusedLock), 64);
        assert!(locks_until_the_end(Ending::PreemptedLock) <= 7);
    }

    #[test]
    fn rare_transaction_is_a_trial() {
        let (mut record, now) = (Record::default(), Instant::now());
        for _ in 0..8 {
            assert_eq!(record.begin(now), Start::Optimistic);
            record.end(Start::Optimistic, Ending::Conflict, now);
        }

        let later = now + MAX_TRIAL_DELAY;
        let starts = [now, later, later].map(|time| record.begin(time));
        assert_eq!(starts, [Start::Locked, Start::Trial, Start::Locked]);
    }
}
