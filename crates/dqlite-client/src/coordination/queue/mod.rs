//! PURE: the statements of job queues, and their options.
//!
//! ```text
//!   PUT ─► waiting ─► CLAIM ─► running ─► COMPLETE ─► done
//!            ▲ ▲                 │ └────► BURY ─────► dead
//!            │ └─ POSTPONE, UNCLAIM                    │
//!            └─────────────────── RETRY ───────────────┘
//! ```
//!
//! `due_at` is the time when a worker must look at a row: the start of a waiting job, or the
//! deadline of a running one. It is on the leader's clock, so that workers need no memory and their
//! clocks do not matter. A claim expires in two steps of half its ttl each, `WARN` and then a
//! failure. So after an outage, a long transaction or a jump of that clock, its holder still has
//! half the ttl to renew it. After a step back of that clock, `REWIND` starts the deadlines of
//! claims and the pauses between attempts again.
//!
//! A waiting job is *ready* while `ready_at` equals `due_at`; any other job that has not ended is a
//! *timer*. One index has the ready jobs by priority, and after them the timers by time. So each
//! search takes logarithmic time. Times are milliseconds.

/// The priority of a ready job; NULL for a timer.
macro_rules! ready_priority {
    () => {
        "CASE WHEN ready_at = due_at AND state = 'waiting' THEN priority END"
    };
}

/// The job has not ended, and does not wait for the key of another job.
macro_rules! is_pending {
    () => {
        "ended_at IS NULL AND (next_key IS NULL OR started_at IS NOT NULL)"
    };
}

/// A worker has given the job back, for a pause of at most [`MAX_BACKOFF`].
macro_rules! is_returned {
    () => {
        "state = 'waiting' AND due_at >= returned_at AND due_at <= returned_at + 3600000"
    };
}

/// Gives a job its last state, and the next position in the history of that state.
#[rustfmt::skip]
macro_rules! end {
    ($state:literal, $history:literal) => {
        concat!(
            "state = ", $state, ", history = ", $history, ", ended_at = ", now!(),
            ", position = 1 + coalesce((SELECT max(position) FROM _dqlite_jobs \
             WHERE queue = ?1 AND state = ", $state, " AND position IS NOT NULL), 0)"
        )
    };
}

/// The error of the job comes from a cancellation. A handler may fail with the same text, so a dead
/// letter must also lack the mark of [`attempts::BURY`]. Any other job was retried after its
/// cancellation, and has not failed since.
macro_rules! is_cancelled {
    () => {
        "(error IS 'cancelled' AND iif(state = 'dead', attempt = 0 OR grace_ms IS NOT NULL, \
         attempt <= (state = 'running')))"
    };
}

/// The time after which new times of a schedule give their first run. That is the present, unless a
/// small step back of the clock has put the last run into the future: that run must not repeat.
#[rustfmt::skip]
macro_rules! start_of_times {
    ($queue:literal, $name:literal) => {
        concat!(
            "coalesce((SELECT last_run_at FROM _dqlite_schedules WHERE queue = ", $queue,
            " AND name = ", $name, " AND last_run_at BETWEEN ", now!(), " AND ", latest_past!(),
            "), ", now!(), ")"
        )
    };
}

pub mod attempts;
pub mod listing;
mod schema;
pub mod statements;
pub mod statistics;

use std::time::Duration;

use super::{MIN_TTL, check_name, check_ttl};
use crate::error::{Error, Result};

pub use schema::{JOBS, SCHEMA, SIGNALS};

/// The largest payload or result. Each change of a job's state rewrites its row.
pub const MAX_PAYLOAD_BYTES: usize = 1 << 20;
/// The longest error text that is stored.
pub const MAX_ERROR_BYTES: usize = 16 << 10;
/// The longest pause before another attempt.
pub const MAX_BACKOFF: Duration = Duration::from_hours(1);
/// The longest wait between two reads of a worker. The leader's clock may have been set meanwhile.
pub const MAX_WAIT: Duration = Duration::from_secs(30);
/// The number of interruptions of a job that do not count as attempts.
pub const FREE_INTERRUPTIONS: i64 = 2;
/// The error of an attempt whose claim has expired.
pub const EXPIRED: &str = "the worker stopped renewing its claim: it was killed, frozen or cut off";

/// How a worker treats the jobs that it takes. Give all workers of a queue the same options.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct QueueOptions {
    /// The time without a renewal after which a job goes to another worker; default 30 s.
    pub ttl: Duration,
    /// The number of attempts before a job becomes a dead letter; default 5.
    pub attempts: u32,
    /// The pause after the first failed attempt, which then doubles up to an hour; default 1 s.
    pub backoff: Duration,
    /// The number of completed jobs that are kept; default 1,000.
    pub history: u32,
    /// The number of dead letters that are kept; by default `u32::MAX`, which keeps all.
    pub max_dead: u32,
    /// The time after which an attempt fails; by default there is none.
    pub timeout: Option<Duration>,
}

impl Default for QueueOptions {
    fn default() -> Self {
        Self {
            ttl: Duration::from_secs(30),
            attempts: 5,
            backoff: Duration::from_secs(1),
            history: 1000,
            max_dead: u32::MAX,
            timeout: None,
        }
    }
}

/// Defines a method that sets each field.
macro_rules! setters {
    ($($method:ident($field:ident: $type:ty);)*) => {$(
        #[doc = concat!("Sets [`", stringify!($field), "`](Self::", stringify!($field), ").")]
        #[must_use]
        pub const fn $method(mut self, $field: $type) -> Self {
            self.$field = $field;
            self
        }
    )*};
}

impl QueueOptions {
    setters! {
        with_ttl(ttl: Duration);
        with_attempts(attempts: u32);
        with_backoff(backoff: Duration);
        with_history(history: u32);
        with_max_dead(max_dead: u32);
    }

    /// Sets [`timeout`](Self::timeout).
    #[must_use]
    pub const fn with_timeout(mut self, timeout: Duration) -> Self {
        self.timeout = Some(timeout);
        self
    }

    /// The pause after the failed attempt with this number, from 1; `None` after the last attempt.
    pub(super) fn pause_after(&self, attempt: u32) -> Option<Duration> {
        let factor = 2_u32.saturating_pow(attempt.saturating_sub(1));
        (attempt < self.attempts).then(|| self.backoff.saturating_mul(factor).min(MAX_BACKOFF))
    }

    /// Returns an error of kind Usage for an invalid option.
    pub fn check(&self) -> Result<()> {
        if self.attempts == 0 {
            return Err(Error::usage("attempts must be at least 1"));
        }
        if self.timeout.is_some_and(|it| it < MIN_TTL) {
            let text = format!("the timeout of a job must be at least {MIN_TTL:?}");
            return Err(Error::usage(text));
        }
        check_ttl(self.ttl)
    }
}

/// The place of a new job in its queue.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct PutOptions<'k> {
    /// The time before the job may start.
    pub delay: Duration,
    /// Jobs with a higher priority start first.
    pub priority: i64,
    /// The job is not added while another one with this key is waiting or running.
    pub key: Option<&'k str>,
    /// If the job with the key is running, one job is still added, and starts after that job.
    pub rerun: bool,
}

impl<'k> PutOptions<'k> {
    setters! {
        with_delay(delay: Duration);
        with_priority(priority: i64);
        with_rerun(rerun: bool);
    }

    /// Sets [`key`](Self::key).
    #[must_use]
    pub const fn with_key(mut self, key: &'k str) -> Self {
        self.key = Some(key);
        self
    }

    /// Returns the statement that puts the job, or an error of kind Usage.
    #[doc(hidden)]
    pub fn statement(&self) -> Result<&'static str> {
        match self.key {
            Some(key) => check_name("the key of a job", key)?,
            None if self.rerun => return Err(Error::usage("a job with `rerun` needs a key")),
            None => {}
        }
        Ok(if self.rerun {
            statements::PUT_RERUN
        } else {
            statements::PUT
        })
    }
}

/// Returns an error of kind Convert for a payload or result of too many bytes.
pub fn check_payload(bytes: usize) -> Result<()> {
    if bytes <= MAX_PAYLOAD_BYTES {
        return Ok(());
    }
    Err(Error::convert(format!(
        "a job's payload or result has at most {MAX_PAYLOAD_BYTES} bytes, not {bytes}; \
         store the data in a table, and put its id"
    )))
}

/// Returns an error text as it is stored. Upstream servers refuse NUL.
pub fn stored_error(text: &str) -> String {
    let mut fitting = text.char_indices().map(|(at, c)| at + c.len_utf8());
    let end = fitting.rfind(|end| *end <= MAX_ERROR_BYTES).unwrap_or(0);
    text[..end].replace('\0', " ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_double_up_to_an_hour_and_the_last_attempt_buries() {
        let options = QueueOptions::default().with_attempts(100);
        let pauses = [1, 2, 3, 13, 99].map(|it| options.pause_after(it).unwrap().as_secs());
        assert_eq!(pauses, [1, 2, 4, 3600, 3600]);
        assert_eq!(options.pause_after(100), None);
    }

    #[test]
    fn long_error_is_cut_between_characters() {
        let stored = stored_error(&"€".repeat(MAX_ERROR_BYTES));
        assert_eq!(stored.len(), MAX_ERROR_BYTES / 3 * 3);
        assert_eq!(stored_error("a\0b"), "a b");
    }
}
