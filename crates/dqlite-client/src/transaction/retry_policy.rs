//! The retry policy of transactions. No I/O.
//!
//! A transaction is repeated only if it certainly had no effect, and within limits. After a COMMIT
//! with an unknown outcome it is repeated only if it has a [`Token`](crate::Token), because the
//! next attempt can then find out whether it took effect.
//!
//! ```
//! use std::time::{Duration, Instant};
//! use dqlite_client::transaction::retry_policy::{AttemptError, RetryState};
//! use dqlite_client::{Outcome, Policy, Retry};
//!
//! let now = Instant::now();
//! let mut retries = RetryState::new(&Policy::default(), now, 7);
//! let busy = AttemptError { outcome: Outcome::Refused, retry: Retry::Transaction, commit: false };
//! assert!(retries.after(busy, now).is_some());
//! let in_doubt = AttemptError { outcome: Outcome::Unknown, retry: Retry::No, commit: true };
//! assert!(retries.after(in_doubt, now).is_none());
//! ```

use std::time::{Duration, Instant};

use dqlite_proto::{Outcome, Retry};

use crate::clock;
use crate::error::{Error, ErrorKind};
use crate::statement::transaction_state::Behavior;
use crate::support::backoff::Backoff;

const PAUSE_FIRST: Duration = Duration::from_millis(10);
const MAX_PAUSE: Duration = Duration::from_secs(1);

/// Locking behavior and retry limits of a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Policy {
    /// The locking behavior.
    pub behavior: Behavior,
    /// The maximum number of attempts.
    pub attempts: u32,
    /// The timeout of all attempts together. It also ends running statements.
    pub timeout: Duration,
    /// True if an attempt can find out whether an earlier one took effect.
    pub has_token: bool,
    /// True if the first attempt is a concurrent transaction. The others have `behavior`.
    pub is_concurrent: bool,
    /// True if each attempt locks rows, and `behavior` does not apply.
    pub is_read_committed: bool,
}

impl Default for Policy {
    /// Immediate, 8 attempts, 30 seconds, no token.
    fn default() -> Self {
        Self {
            behavior: Behavior::Immediate,
            attempts: 8,
            timeout: Duration::from_secs(30),
            has_token: false,
            is_concurrent: false,
            is_read_committed: false,
        }
    }
}

impl Policy {
    /// Like the default, but the first attempt is a concurrent transaction. A retry holds the write
    /// lock, so it cannot have a conflict.
    pub fn concurrent() -> Self {
        Self {
            is_concurrent: true,
            ..Self::default()
        }
    }

    /// Like the default, but each attempt locks only its rows. A deadlock is retried.
    pub fn read_committed() -> Self {
        Self {
            is_read_committed: true,
            ..Self::default()
        }
    }

    /// The statement that begins the next attempt.
    pub(crate) const fn begin(&self) -> &'static str {
        if self.is_concurrent {
            dqlite_proto::sql::BEGIN_CONCURRENT
        } else if self.is_read_committed {
            dqlite_proto::sql::BEGIN_READ_COMMITTED
        } else {
            self.behavior.sql()
        }
    }

    /// Sets the locking behavior.
    #[must_use]
    pub const fn with_behavior(mut self, behavior: Behavior) -> Self {
        self.behavior = behavior;
        self
    }

    /// Sets the maximum number of attempts.
    #[must_use]
    pub const fn with_attempts(mut self, attempts: u32) -> Self {
        self.attempts = attempts;
        self
    }

    /// Sets the timeout of all attempts together.
    #[must_use]
    pub const fn with_timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }
}

/// The failure of an attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AttemptError {
    /// Tells whether the failed statement may have taken effect.
    pub outcome: Outcome,
    /// Tells what can be retried.
    pub retry: Retry,
    /// True if the COMMIT failed.
    pub commit: bool,
}

impl AttemptError {
    /// The data of an error that matter for a retry.
    pub fn of(error: &Error) -> Self {
        Self {
            outcome: error.outcome(),
            retry: error.retry(),
            commit: error.kind() == ErrorKind::CommitUnknown,
        }
    }

    /// Returns true if the attempt had no effect and another one may succeed.
    pub fn is_harmless(self) -> bool {
        self.outcome != Outcome::Unknown && self.retry != Retry::No
    }
}

/// The state of the retries of one transaction.
#[derive(Clone, Debug)]
pub struct RetryState {
    deadline: Instant,
    attempts_left: u32,
    has_token: bool,
    pauses: Backoff,
}

impl RetryState {
    /// The state before the first attempt. Equal seeds give equal pauses.
    pub fn new(policy: &Policy, now: Instant, seed: u64) -> Self {
        Self {
            deadline: clock::later(now, policy.timeout),
            attempts_left: policy.attempts.saturating_sub(1),
            has_token: policy.has_token,
            pauses: Backoff::new(PAUSE_FIRST, MAX_PAUSE, seed),
        }
    }

    /// The deadline of the last attempt.
    pub const fn deadline(&self) -> Instant {
        self.deadline
    }

    /// Returns the pause before the next attempt; `None` if the transaction must not be repeated.
    pub fn after(&mut self, failure: AttemptError, now: Instant) -> Option<Duration> {
        let in_doubt = failure.commit && failure.outcome == Outcome::Unknown;
        let may = failure.is_harmless() || (in_doubt && self.has_token);
        let left = self.deadline.saturating_duration_since(now);
        if !may || self.attempts_left == 0 || left.is_zero() {
            return None;
        }
        self.attempts_left -= 1;
        Some(self.pauses.next(left))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn failure(outcome: Outcome, retry: Retry, commit: bool) -> AttemptError {
        AttemptError {
            outcome,
            retry,
            commit,
        }
    }

    #[test]
    fn only_safe_failures_are_retried() {
        use Outcome::{NotSent, Refused, Unknown};
        let now = Instant::now();
        let again = |failure, has_token| {
            let policy = Policy {
                has_token,
                ..Policy::default()
            };
            RetryState::new(&policy, now, 1)
                .after(failure, now)
                .is_some()
        };
        for (failure, without, with) in [
            (failure(NotSent, Retry::Elsewhere, false), true, true),
            (failure(NotSent, Retry::No, false), false, false),
            (failure(Refused, Retry::Transaction, false), true, true),
            (failure(Refused, Retry::Elsewhere, true), true, true),
            (failure(Refused, Retry::No, false), false, false),
            (failure(Unknown, Retry::No, true), false, true),
            (failure(Unknown, Retry::No, false), false, false),
        ] {
            assert_eq!(again(failure, false), without, "{failure:?}");
            assert_eq!(again(failure, true), with, "{failure:?} with a token");
        }
    }

    #[test]
    fn retries_are_limited() {
        let now = Instant::now();
        let busy = failure(Outcome::Refused, Retry::Transaction, false);
        let mut retry = RetryState::new(&Policy::default(), now, 1);
        let runs = std::iter::from_fn(|| retry.after(busy, now)).count();
        assert_eq!(runs, 7);
        let mut retry = RetryState::new(&Policy::default(), now, 1);
        let late = now + Duration::from_secs(29) + Duration::from_millis(999);
        assert!(retry.after(busy, late).unwrap() <= Duration::from_millis(1));
        assert_eq!(retry.after(busy, retry.deadline()), None);
    }
}
