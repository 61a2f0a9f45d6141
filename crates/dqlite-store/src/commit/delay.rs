//! Decides whether the next entries wait for more transactions. PURE.
//!
//! PostgreSQL has the setting `commit_delay` for this. Here it follows from what the writers do:
//!
//! * **They queue for the write lock.** Then the lock limits them, and raft does not. Fewer entries
//!   leave more CPU time to its holder. But half of the writers must stay in the queue, so that the
//!   lock is in use while the others wait for their commit.
//! * **They write again right after each commit.** They would form two groups that take turns, and
//!   each transaction would wait for two rounds of raft. One group is faster if all of them can
//!   write in about the time of a round.

use std::time::{Duration, Instant};

/// The longest wait for either reason.
const MAX_DELAY: Duration = Duration::from_millis(10);
/// Fewer writers are no queue.
const MIN_QUEUE: u32 = 4;
/// Confidence rises by one if the writers return in time, and is halved if they do not.
const MIN_CONFIDENCE: u8 = 8;
const MAX_CONFIDENCE: u8 = 32;

#[derive(Default)]
pub(crate) struct CommitDelay {
    /// The transactions since the last proposal, and the time of the first one.
    waiting: u32,
    waiting_since: Option<Instant>,
    /// The writers that were queued behind the last of them.
    next_writers: u32,
    /// The writers that should come back soon.
    expected: Option<Expected>,
    /// How reliably they have come back in the last rounds.
    confidence: u8,
}

/// The writers of the last round, until they have written again.
struct Expected {
    since: Instant,
    /// The writers that got their answer.
    answered: u32,
    /// The writers that were waiting for the next round already.
    others: u32,
    /// How many of the answered writers have written again.
    returned: u32,
    /// The time from the proposal to the commit of their entry.
    latency: Duration,
}

impl Expected {
    /// The expected writers' share of the time for all writers. That time is a round and a half,
    /// because half of the rounds are saved, and with those rounds CPU time that slows the writers.
    fn deadline(&self) -> Instant {
        let time_for_all = self.latency * 3 / 2;
        let share = time_for_all * self.answered / (self.answered + self.others);
        self.since + share.min(MAX_DELAY)
    }
}

impl CommitDelay {
    /// Returns the time until which entries wait, unless more transactions end the wait before.
    pub(crate) fn until(&self, now: Instant) -> Option<Instant> {
        let until = self.deadline_for_queue().max(self.deadline_for_return());
        until.filter(|until| now < *until)
    }

    /// The first reason to wait: more writers queue for the write lock than wait for an entry.
    fn deadline_for_queue(&self) -> Option<Instant> {
        let since = self.waiting_since?;
        let has_queue = self.next_writers >= MIN_QUEUE && self.next_writers > self.waiting;
        has_queue.then(|| since + MAX_DELAY)
    }

    /// The second reason to wait: the writers of the last round are about to write again.
    fn deadline_for_return(&self) -> Option<Instant> {
        let expected = self.expected.as_ref()?;
        // A single writer has nobody to share an entry with.
        let is_group = expected.answered + expected.others > 1;
        (is_group && self.confidence >= MIN_CONFIDENCE).then(|| expected.deadline())
    }

    /// A transaction has ended, and `next_writers` wait for its lock.
    pub(crate) fn record_transaction(&mut self, next_writers: u32, now: Instant) {
        self.expire(now);

        self.waiting += 1;
        self.waiting_since.get_or_insert(now);
        self.next_writers = next_writers;

        if let Some(expected) = &mut self.expected {
            expected.returned += 1;
            if expected.returned == expected.answered {
                self.expected = None;
                self.confidence = (self.confidence + 1).min(MAX_CONFIDENCE);
            }
        }
    }

    pub(crate) const fn record_proposal(&mut self) {
        self.waiting = 0;
        self.waiting_since = None;
    }

    /// An entry with this many transactions is committed, `latency` after its proposal.
    pub(crate) fn record_commit(&mut self, transactions: u32, latency: Duration, now: Instant) {
        self.expire(now);

        // Entries of several databases can be committed together, and their writers add up.
        let expected = self.expected.get_or_insert(Expected {
            since: now,
            answered: 0,
            others: self.waiting,
            returned: 0,
            latency,
        });
        expected.answered += transactions;
    }

    /// Gives up on the expected writers if their time has passed.
    fn expire(&mut self, now: Instant) {
        let is_late = self
            .expected
            .as_ref()
            .is_some_and(|expected| expected.deadline() <= now);
        if is_late {
            self.expected = None;
            self.confidence /= 2;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::mem;

    use super::*;

    const ROUND_TICKS: u32 = 100;
    const TICK: Duration = Duration::from_micros(10);

    /// The mean number of rounds that a transaction takes, with the delay and without it. At each
    /// tick, `writes` gets the number of uncommitted transactions, and may add one.
    fn rounds(writes: impl FnMut(u32, u32) -> bool + Clone) -> [f64; 2] {
        [true, false].map(|obeys| {
            let (mut delay, mut writes, start) =
                (CommitDelay::default(), writes.clone(), Instant::now());
            let (mut waiting, mut proposed, mut round_end) = (0, 0, 0);
            let (mut transactions, mut waited_ticks) = (0, 0);
            for tick in 0..1000 * ROUND_TICKS {
                let now = start + TICK * tick;
                if writes(tick, waiting + proposed) {
                    delay.record_transaction(0, now);
                    (waiting, transactions) = (waiting + 1, transactions + 1);
                }
                if proposed > 0 && tick == round_end {
                    delay.record_commit(mem::take(&mut proposed), TICK * ROUND_TICKS, now);
                }
                if proposed == 0 && waiting > 0 && !(obeys && delay.until(now).is_some()) {
                    delay.record_proposal();
                    (proposed, round_end) = (mem::take(&mut waiting), tick + ROUND_TICKS);
                }
                waited_ticks += waiting + proposed;
            }
            f64::from(waited_ticks) / f64::from(transactions * ROUND_TICKS)
        })
    }

    /// Writers that repeat at once, and need the write lock for this many ticks.
    fn rounds_of_writers(writers: u32, ticks: u32) -> [f64; 2] {
        rounds(move |tick, uncommitted| uncommitted < writers && tick % ticks == 0)
    }

    #[test]
    fn quick_writers_wait_for_one_round_instead_of_two() {
        for writers in [2, 3, 8, 20] {
            let [with, without] = rounds_of_writers(writers, 2);
            assert!(
                with < 1.25 && without > 1.75,
                "{writers}: {with}, {without}"
            );
        }
    }

    #[test]
    fn a_single_writer_and_slow_writers_are_not_delayed() {
        for (writers, ticks) in [(1, 1), (1, 500), (2, 200), (64, 5)] {
            let [with, without] = rounds_of_writers(writers, ticks);
            assert!(with <= without, "{writers}: {with}, {without}");
        }
    }

    #[test]
    fn independent_transactions_are_hardly_delayed_at_any_rate() {
        for mean_ticks in [2, 10, 30, 50, 100, 200, 1000] {
            let mut random = fastrand::Rng::with_seed(1);
            let [with, without] = rounds(move |_, _| random.u32(..mean_ticks) == 0);
            assert!(with < without * 1.02, "{mean_ticks}: {with}, {without}");
        }
    }

    #[test]
    fn a_queue_delays_until_half_of_it_has_written_or_the_time_is_up() {
        let (mut delay, now) = (CommitDelay::default(), Instant::now());
        for next_writers in (7..12).rev() {
            delay.record_transaction(next_writers, now);
            assert_eq!(delay.until(now), Some(now + MAX_DELAY));
        }
        assert_eq!(delay.until(now + MAX_DELAY), None);
        delay.record_transaction(6, now);
        assert_eq!(delay.until(now), None);
    }
}
