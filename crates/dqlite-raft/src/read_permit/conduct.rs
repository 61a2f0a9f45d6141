//! Decides whether a member is quick enough for a read permit. PURE.
//!
//! A member reports its entries from its first request on. So the leader can judge a member for
//! which no commit waits. A report is *late* if it comes more than [`MAX_LATENESS`] after a
//! majority has stored the entry.
//!
//! | the member | is refused |
//! |---|---|
//! | lags | while a report is late |
//! | is far | while its round trip is that much longer, unless its last report was in time |
//! | stutters | while its late reports would take more than a twentieth of the leader's time |
//! | has let a commit wait until the end of its grant | for five seconds |

use std::time::Duration;

const MAX_LATENESS: Duration = Duration::from_millis(10);
/// A member pays a millisecond of its debt back in this many milliseconds.
const REPAYMENT_FACTOR: u32 = 20;
/// A busy machine is late now and then. A member keeps its permit with this much debt.
const TOLERATED_DEBT: Duration = Duration::from_millis(50);
/// The least debt of a member whose grant has ended under a waiting commit.
const EXPIRY_DEBT: Duration = Duration::from_millis(300);
/// With more debt, a member that has been quick for nine seconds would still be refused.
const MAX_DEBT: Duration = Duration::from_millis(500);

/// What a leader knows about the speed of one member.
#[derive(Debug, Default)]
pub(super) struct Conduct {
    /// The last entry that the member has reported. `None` while the member wants no permit.
    received: Option<u64>,
    /// An entry that a majority has stored and the member has not reported, and since when.
    awaited: Option<(u64, Duration)>,
    /// True if the last report of a new entry was in time.
    was_prompt: bool,
    /// When the member will have paid back the time by which its reports were late.
    repaid_at: Duration,
}

impl Conduct {
    /// The member has begun a tenure. It has not owed any report until now.
    pub(super) const fn begin(&mut self, received: u64) {
        self.received = Some(received);
        self.awaited = None;
    }

    /// The member has returned its permit, and reports no more.
    pub(super) const fn end(&mut self) {
        self.received = None;
        self.awaited = None;
    }

    /// A majority has stored the log up to this index.
    pub(super) fn note_majority(&mut self, index: u64, now: Duration) {
        if self.received.is_some_and(|received| received < index) {
            self.awaited.get_or_insert((index, now));
        }
    }

    pub(super) fn note_report(&mut self, received: u64, now: Duration) {
        if self.received.is_none_or(|known| received <= known) {
            return;
        }
        self.received = Some(received);

        let lateness = match self.awaited {
            Some((index, _)) if received < index => return,
            Some((_, since)) => now.saturating_sub(since),
            None => Duration::ZERO,
        };
        self.awaited = None;
        self.was_prompt = lateness <= MAX_LATENESS;

        let debt = self.debt(now) + lateness.saturating_sub(MAX_LATENESS);
        self.set_debt(debt, now);
    }

    /// The member's grant has ended while a commit waited for its report.
    pub(super) fn note_expiry(&mut self, now: Duration) {
        self.set_debt(self.debt(now).max(EXPIRY_DEBT), now);
    }

    /// `distance` is the time by which the member's round trip exceeds that of a majority.
    pub(super) fn is_quick(&self, distance: Duration, now: Duration) -> bool {
        let lags = (self.awaited).is_some_and(|(_, since)| now > since + MAX_LATENESS);

        // A slow disk lengthens the round trip, too. But it delays no report.
        let is_far = distance > MAX_LATENESS && !self.was_prompt;

        !lags && !is_far && self.debt(now) <= TOLERATED_DEBT
    }

    fn debt(&self, now: Duration) -> Duration {
        self.repaid_at.saturating_sub(now) / REPAYMENT_FACTOR
    }

    fn set_debt(&mut self, debt: Duration, now: Duration) {
        self.repaid_at = now + debt.min(MAX_DEBT) * REPAYMENT_FACTOR;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NEAR: Duration = Duration::ZERO;

    const fn ms(milliseconds: u64) -> Duration {
        Duration::from_millis(milliseconds)
    }

    fn reporting() -> Conduct {
        let mut conduct = Conduct::default();
        conduct.begin(0);
        conduct
    }

    /// A majority stores an entry at `at`, and the member reports it this much later.
    fn report(conduct: &mut Conduct, index: u64, at: u64, lateness: u64) {
        conduct.note_majority(index, ms(at));
        conduct.note_report(index, ms(at + lateness));
    }

    #[test]
    fn member_that_lags_is_refused_until_its_report() {
        let mut conduct = reporting();
        conduct.note_majority(1, ms(100));
        assert!(conduct.is_quick(NEAR, ms(110)) && !conduct.is_quick(NEAR, ms(111)));

        conduct.note_report(1, ms(130));
        assert!(conduct.is_quick(NEAR, ms(130)));
    }

    #[test]
    fn long_round_trip_refuses_a_member_unless_it_reports_in_time() {
        let mut conduct = reporting();
        assert!(!conduct.is_quick(ms(30), ms(0)));

        report(&mut conduct, 1, 100, 0);
        assert!(conduct.is_quick(ms(30), ms(100)));

        report(&mut conduct, 2, 200, 30);
        assert!(!conduct.is_quick(ms(30), ms(9000)));
    }

    #[test]
    fn member_that_stutters_is_refused_although_most_reports_are_in_time() {
        let mut conduct = reporting();
        for index in 1..=100 {
            let lateness = if index % 25 == 0 { 50 } else { 0 };
            report(&mut conduct, index, index * 4 + index / 26 * 50, lateness);
        }
        assert!(!conduct.is_quick(NEAR, ms(600)));
        assert!(conduct.is_quick(NEAR, ms(10_000)));
    }

    #[test]
    fn expiry_refuses_a_member_for_five_seconds_also_in_a_new_tenure() {
        let mut conduct = reporting();
        conduct.note_expiry(ms(1000));
        conduct.end();
        conduct.begin(9);
        assert!(!conduct.is_quick(NEAR, ms(5900)) && conduct.is_quick(NEAR, ms(6000)));
    }
}
