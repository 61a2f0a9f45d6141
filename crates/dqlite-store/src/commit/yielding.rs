//! When the holder of a yielding write lock must give way to a waiter. PURE.
//!
//! ```text
//! held_since      first wait                             5 s after it
//!     ├───────────────┼──────────────────────────────────────┤ the holder yields
//!     ├──────┤ 0.25 s: it yields from here on if a waiter or a drain is running out of time
//! ```
//!
//! A holder that yields can fail at its first write, perhaps after it has charged a customer. So it
//! yields late: only when a waiter with SQLite's usual timeout would fail.

use std::time::{Duration, Instant};

use crate::host::TimedWait;

/// How long a holder that has not written keeps others waiting.
const YIELD_TIMEOUT: Duration = Duration::from_secs(5);
/// Each holder has this time, so a short transaction also succeeds in a long queue.
const MIN_HOLD_TIME: Duration = Duration::from_millis(250);

/// The holder of a yielding lock, as its waiters see it.
#[derive(Clone, Copy)]
pub(super) struct Holder {
    pub(super) held_since: Instant,
    /// When the first writer has begun to wait for this holder. That writer may have given up.
    pub(super) first_wait: Instant,
}

/// When `waiter` takes the lock away from `holder`.
pub(super) fn yield_time(holder: Holder, waiter: TimedWait, drain: Option<TimedWait>) -> Instant {
    let mut time = holder.first_wait + YIELD_TIMEOUT;

    // Without the waiter's own timeout, six reports in a row would fail a writer that waits 25 s.
    // And in a drain, the waiter must commit before the handover.
    for wait in [Some(waiter), drain].into_iter().flatten() {
        if let Some(last_fifth) = wait.start.checked_add(wait.timeout / 5 * 4) {
            time = time.min(last_fifth);
        }
    }

    time.max(holder.held_since + MIN_HOLD_TIME)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn holder_yields_after_five_seconds_or_before_a_wait_fails() {
        let zero = Instant::now();
        let at = |ms| zero + Duration::from_millis(ms);
        let wait = |(start, timeout)| TimedWait {
            start: at(start),
            timeout: Duration::from_millis(timeout),
        };

        for (held_since, first_wait, waiter, drain, expected) in [
            // The time runs from the first wait, also if that writer has given up.
            (0, 9_000, (9_000, 25_000), None, 14_000),
            (0, 9_000, (12_000, 25_000), None, 14_000),
            (0, 9_000, (9_000, u64::MAX), None, 14_000),
            // The waiter has used four fifths of its timeout.
            (0, 1_000, (1_000, 5_000), None, 5_000),
            (18_000, 18_000, (0, 25_000), None, 20_000),
            (21_000, 21_000, (0, 25_000), None, 21_250),
            (0, 100, (100, 0), None, 250),
            // A drain.
            (0, 6_000, (6_000, 25_000), Some((9_500, 5_000)), 11_000),
            (9_000, 9_000, (9_000, 25_000), Some((9_500, 5_000)), 13_500),
            (9_000, 9_000, (9_000, 25_000), Some((9_000, 50)), 9_250),
        ] {
            let holder = Holder {
                held_since: at(held_since),
                first_wait: at(first_wait),
            };
            let time = yield_time(holder, wait(waiter), drain.map(wait));
            assert_eq!(time, at(expected), "{held_since}, {waiter:?}, {drain:?}");
        }
    }
}
