//! When the holder of a yielding write lock must give way to a waiter. PURE.
//!
//! ```text
//! held_since      first wait                             5 s after it
//!     ├───────────────┼──────────────────────────────────────┤ the holder yields
//!     ├──────┤ 0.25 s: from here on, it yields if readers or a drain leave a waiter little time
//! ```
//!
//! A holder that yields can fail at its first write, perhaps after it has charged a customer. So it
//! yields late: after 5 s, or when readers have used up most of a waiter's time.

use std::time::{Duration, Instant};

use crate::host::TimedWait;

/// How long a holder that has not written keeps others waiting.
const YIELD_TIMEOUT: Duration = Duration::from_secs(5);
/// Each holder has this time, so a short transaction also succeeds behind many reports.
const MIN_HOLD_TIME: Duration = Duration::from_millis(250);

/// The holder of a yielding lock, as its waiters see it.
#[derive(Clone, Copy)]
pub(super) struct Holder {
    pub(super) held_since: Instant,
    /// When the first writer has begun to wait for this holder. That writer may have given up.
    pub(super) first_wait: Instant,
}

/// The part of a writer's wait that is caused by holders that have not written.
///
/// The time behind other writers does not count. Otherwise, of 30 payments of 1 s, the last ten
/// would all yield, charge their customers, and then fail. A timeout fails them before the charge.
#[derive(Clone, Copy)]
pub(super) struct WaitForReaders {
    /// When the wait for the present holder has begun.
    pub(super) since: Instant,
    /// The time behind earlier holders.
    pub(super) earlier: Duration,
    /// The limit of the whole wait.
    pub(super) timeout: Duration,
}

/// When `waiter` takes the lock away from `holder`.
pub(super) fn yield_time(
    holder: Holder,
    waiter: WaitForReaders,
    drain: Option<TimedWait>,
) -> Instant {
    let mut time = holder.first_wait + YIELD_TIMEOUT;

    // Without the waiter's own timeout, six reports in a row would fail a writer that waits 25 s.
    // And two would starve jobs and leases, which wait in attempts of 5 s.
    let left = four_fifths(waiter.timeout).saturating_sub(waiter.earlier);
    if let Some(last_fifth) = waiter.since.checked_add(left) {
        time = time.min(last_fifth);
    }

    // In a drain, the waiter must commit before the handover.
    if let Some(drain) = drain
        && let Some(last_fifth) = drain.start.checked_add(four_fifths(drain.timeout))
    {
        time = time.min(last_fifth);
    }

    time.max(holder.held_since + MIN_HOLD_TIME)
}

fn four_fifths(timeout: Duration) -> Duration {
    timeout / 5 * 4
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn holder_yields_after_five_seconds_or_before_readers_fail_a_waiter() {
        let zero = Instant::now();
        let ms = Duration::from_millis;
        let at = |time| zero + ms(time);

        for (held_since, first_wait, (since, earlier, timeout), drain, expected) in [
            // The time runs from the first wait, also if that writer has given up.
            (0, 9_000, (9_000, 0, 25_000), None, 14_000),
            (0, 9_000, (12_000, 0, 25_000), None, 14_000),
            (0, 9_000, (9_000, 0, u64::MAX), None, 14_000),
            // Readers have used four fifths of the waiter's timeout.
            (0, 1_000, (1_000, 0, 5_000), None, 5_000),
            (18_000, 18_000, (18_000, 18_000, 25_000), None, 20_000),
            (21_000, 21_000, (21_000, 21_000, 25_000), None, 21_250),
            (4_000, 4_000, (4_000, 4_000, 5_000), None, 4_250),
            (0, 100, (100, 0, 0), None, 250),
            // Writers have used most of it.
            (21_000, 21_000, (21_000, 0, 25_000), None, 26_000),
            (21_000, 21_000, (21_000, 10_000, 25_000), None, 26_000),
            // A drain.
            (0, 6_000, (6_000, 0, 25_000), Some((9_500, 5_000)), 11_000),
            (900, 900, (900, 0, 25_000), Some((1_000, 5_000)), 5_000),
            (9_000, 9_000, (9_000, 0, 25_000), Some((9_000, 50)), 9_250),
        ] {
            let holder = Holder {
                held_since: at(held_since),
                first_wait: at(first_wait),
            };
            let waiter = WaitForReaders {
                since: at(since),
                earlier: ms(earlier),
                timeout: ms(timeout),
            };
            let running = drain.map(|(start, timeout)| TimedWait {
                start: at(start),
                timeout: ms(timeout),
            });

            let time = yield_time(holder, waiter, running);
            assert_eq!(time, at(expected), "{held_since}, {earlier}, {drain:?}");
        }
    }
}
