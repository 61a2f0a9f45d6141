//! A leader's time, small enough for the spare bits of an answer. PURE.
//!
//! Raft's answers do not say which message they belong to. So a leader sends a stamp before some
//! of its messages, and a follower returns the newest one with each answer. The stamp is the end of
//! the lease that the leader asks for. Followers do not interpret it.

use std::time::Duration;

use dqlite_log::message::AppendResult;

/// The term that marks an answer as a [`LeaseRequest`]. No leader has this term, so every raft
/// ignores such an answer, also that of an upstream node.
const LEASE_REQUEST_TERM: u64 = 0;
/// The bits of an answer's features below the stamp.
const SHIFT: u32 = 40;
/// The flags beside the stamp of a request.
const ANSWERS_QUESTIONS: u64 = 1;
const GRANTS_PERMITS: u64 = 2;
/// The number of milliseconds after which stamps repeat: 4.6 hours. 0 means that there is none.
const PERIOD_MS: u128 = (1 << (u64::BITS - SHIFT)) - 1;

/// A leader's request for a lease.
///
/// Libdqlite has no message for it. So it travels in the fields of an answer:
///
/// | field | content |
/// |---|---|
/// | `term` | [`LEASE_REQUEST_TERM`] |
/// | `rejected` | the term of the leader |
/// | `last_index` | the stamp, [`ANSWERS_QUESTIONS`] and [`GRANTS_PERMITS`] |
/// | `features` | the length of the promise in milliseconds, or 0 |
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LeaseRequest {
    pub(crate) stamp: u64,
    /// How long the follower must support no candidate. `None` for an invalid length.
    pub(crate) promise: Option<Duration>,
    /// True if the leader answers the questions of [`read_index`](crate::read_index).
    pub(crate) answers_questions: bool,
    /// True if the leader takes the requests of [`read_permit`](crate::read_permit).
    pub(crate) grants_permits: bool,
}

impl LeaseRequest {
    /// The message with which the leader of this term asks.
    pub(crate) fn encode(self, term: u64) -> AppendResult {
        let promise_ms = self.promise.unwrap_or_default().as_millis();
        let mut flags = 0;
        if self.answers_questions {
            flags |= ANSWERS_QUESTIONS;
        }
        if self.grants_permits {
            flags |= GRANTS_PERMITS;
        }

        AppendResult {
            term: LEASE_REQUEST_TERM,
            rejected: term,
            last_index: self.stamp | flags,
            features: u32::try_from(promise_ms).unwrap_or(u32::MAX).into(),
        }
    }

    /// The term of the leader and its request. `None` if the message is a real answer.
    pub(crate) fn decode(message: &AppendResult) -> Option<(u64, Self)> {
        if message.term != LEASE_REQUEST_TERM {
            return None;
        }

        let promise = match u32::try_from(message.features) {
            Ok(0) | Err(_) => None,
            Ok(promise_ms) => Some(Duration::from_millis(promise_ms.into())),
        };
        // The follower returns the stamp among its flags, so no other bit may be set.
        let request = Self {
            stamp: message.last_index >> SHIFT << SHIFT,
            promise,
            answers_questions: message.last_index & ANSWERS_QUESTIONS != 0,
            grants_permits: message.last_index & GRANTS_PERMITS != 0,
        };
        Some((message.rejected, request))
    }
}

/// The stamp of a time on the leader's clock, in the bits that it has in an answer.
pub(crate) fn of(time: Duration) -> u64 {
    let number = u64::try_from(time.as_millis() % PERIOD_MS).expect("less than the period");
    (number + 1) << SHIFT
}

/// The latest time until `limit` that has the stamp in these features, if they have one.
pub(crate) fn time(features: u64, limit: Duration) -> Option<Duration> {
    // A stamp is one more than its number, so that 0 can mean none.
    let number = u128::from((features >> SHIFT).checked_sub(1)?);

    // With a period of 100 ms, the number 97 and the limit 1203 ms give an age of 6 ms: 1197 ms.
    let age_ms = (limit.as_millis() + PERIOD_MS - number) % PERIOD_MS;
    let time_ms = limit.as_millis().checked_sub(age_ms)?;
    Some(Duration::from_millis(time_ms.try_into().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stamp_gives_its_time_back_also_across_the_end_of_a_period() {
        let period = u64::try_from(PERIOD_MS).unwrap();
        for sent in [0, 1, period - 1, period, 5 * period + 7].map(Duration::from_millis) {
            for age in [0, 1, 300, period - 1].map(Duration::from_millis) {
                assert_eq!(time(of(sent) | 0xff_ffff_ffff, sent + age), Some(sent));
            }
        }
    }

    #[test]
    fn a_request_travels_as_an_answer_of_term_0() {
        let request = LeaseRequest {
            stamp: 7 << SHIFT,
            promise: Some(Duration::from_millis(45)),
            answers_questions: true,
            grants_permits: true,
        };
        let message = AppendResult {
            term: 0,
            rejected: 5,
            last_index: 7 << SHIFT | 3,
            features: 45,
        };
        assert_eq!(request.encode(5), message);
        assert_eq!(LeaseRequest::decode(&message), Some((5, request)));

        let answer = AppendResult { term: 5, ..message };
        assert_eq!(LeaseRequest::decode(&answer), None);
    }

    #[test]
    fn missing_stamps_and_those_from_before_the_start_give_no_time() {
        let second = Duration::from_secs(1);
        assert_eq!(time(0xff_ffff_ffff, second), None);
        assert_eq!(time(of(second * 2), second), None);
    }
}
