//! PURE: the statements of job queues, their options, and what follows a failed attempt.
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
//! clocks do not matter. A claim expires in two steps of half its ttl each, [`WARN`] and then a
//! failure. So after an outage, a long transaction or a jump of that clock, its holder still has
//! half the ttl to renew it.
//!
//! The first parameter of each statement is the name of the queue. The second is the id of the
//! claim, where there is one. Times are milliseconds.

use std::time::Duration;

use super::{check_ttl, millis};
use crate::error::{Error, Result};

/// The largest payload or result. Each change of a job's state rewrites its row.
pub const MAX_PAYLOAD_BYTES: usize = 1 << 20;
/// The longest error text that is stored.
pub const MAX_ERROR_BYTES: usize = 16 << 10;
/// The longest pause before another attempt.
pub const MAX_BACKOFF: Duration = Duration::from_hours(1);
/// The longest wait between two reads of a worker. The leader's clock may have been set meanwhile.
pub const MAX_WAIT: Duration = Duration::from_secs(30);
/// The shortest period of a schedule.
pub const MIN_PERIOD: Duration = Duration::from_millis(100);
/// The error of an attempt whose claim has expired.
pub const EXPIRED: &str = "the worker stopped renewing its claim: it was killed, frozen or cut off";

/// The leader's time since 1970. Older upstream servers lack `unixepoch`.
macro_rules! now {
    () => {
        "CAST(round((julianday('now') - 2440587.5) * 86400000) AS INTEGER)"
    };
}

/// The jobs of the queue that have not ended.
macro_rules! pending {
    () => {
        "_dqlite_jobs INDEXED BY _dqlite_jobs_due WHERE queue = ?1 AND ended_at IS NULL"
    };
}

/// Their priorities in falling order, with one search for each. So no statement reads all delayed
/// jobs of a higher priority.
macro_rules! levels {
    () => {
        concat!(
            "WITH RECURSIVE levels (level) AS (SELECT (SELECT max(priority) FROM ",
            pending!(),
            ") UNION ALL SELECT (SELECT max(priority) FROM ",
            pending!(),
            " AND priority < level) FROM levels WHERE level IS NOT NULL) "
        )
    };
}

/// The id of the next due job with this priority.
macro_rules! next_due {
    ($($priority:expr),*) => {
        concat!(
            concat!("(SELECT id FROM ", pending!(), " AND priority = "),
            $($priority,)*
            concat!(" AND due_at <= ", now!(), " ORDER BY due_at, id)")
        )
    };
}

/// Changes the job of a claim, unless the claim has ended.
macro_rules! update_held {
    ($($assignments:expr),*) => {
        concat!(
            "UPDATE _dqlite_jobs INDEXED BY _dqlite_jobs_running SET ",
            $($assignments,)*
            " WHERE queue = ?1 AND claim = ?2 AND state = 'running'"
        )
    };
}

/// Gives a job its last state, and the next position in the history of that state.
macro_rules! end {
    ($state:literal, $history:literal) => {
        concat!(
            concat!(
                "state = ",
                $state,
                ", history = ",
                $history,
                ", ended_at = ",
                now!()
            ),
            ", position = 1 + coalesce((SELECT max(position) FROM _dqlite_jobs ",
            concat!(
                "WHERE queue = ?1 AND state = ",
                $state,
                " AND position IS NOT NULL), 0)"
            )
        )
    };
}

/// The start of a query for whole jobs.
macro_rules! records {
    () => {
        "SELECT id, state, payload, priority, attempt, error, result, due_at, created_at, \
         started_at, ended_at FROM _dqlite_jobs WHERE queue = ?1"
    };
}

/// Creates the table, as a script for one transaction. Triggers remove old history and put the next
/// job of a schedule, so that neither needs a statement or a commit of its own.
pub const SCHEMA: &str = "\
     CREATE TABLE IF NOT EXISTS _dqlite_jobs (id INTEGER PRIMARY KEY AUTOINCREMENT, \
       queue TEXT NOT NULL, state TEXT NOT NULL DEFAULT 'waiting', priority INTEGER NOT NULL, \
       due_at INTEGER NOT NULL, key TEXT, schedule TEXT, period_ms INTEGER, \
       attempt INTEGER NOT NULL DEFAULT 0, claim INTEGER, grace_ms INTEGER, warned INTEGER, \
       created_at INTEGER NOT NULL, started_at INTEGER, ended_at INTEGER, position INTEGER, \
       history INTEGER, error TEXT, result, payload);
     CREATE INDEX IF NOT EXISTS _dqlite_jobs_due ON _dqlite_jobs (queue, priority, due_at) \
       WHERE ended_at IS NULL;
     CREATE INDEX IF NOT EXISTS _dqlite_jobs_running ON _dqlite_jobs (queue, claim) \
       WHERE state = 'running';
     CREATE INDEX IF NOT EXISTS _dqlite_jobs_ended ON _dqlite_jobs (queue, state, position) \
       WHERE position IS NOT NULL;
     CREATE UNIQUE INDEX IF NOT EXISTS _dqlite_jobs_keys ON _dqlite_jobs (queue, key) \
       WHERE key IS NOT NULL AND ended_at IS NULL;
     CREATE UNIQUE INDEX IF NOT EXISTS _dqlite_jobs_schedules ON _dqlite_jobs (queue, schedule) \
       WHERE schedule IS NOT NULL;
     CREATE TRIGGER IF NOT EXISTS _dqlite_jobs_forget AFTER UPDATE OF history ON _dqlite_jobs \
     BEGIN DELETE FROM _dqlite_jobs \
       WHERE queue = new.queue AND state = new.state AND position <= new.position - new.history; \
     END;
     CREATE TRIGGER IF NOT EXISTS _dqlite_jobs_fire AFTER UPDATE OF schedule ON _dqlite_jobs \
     WHEN old.schedule IS NOT NULL AND new.schedule IS NULL \
     BEGIN INSERT INTO _dqlite_jobs \
       (queue, schedule, period_ms, priority, payload, created_at, due_at) \
       VALUES (old.queue, old.schedule, old.period_ms, old.priority, old.payload, new.started_at, \
       new.started_at - (new.started_at - old.due_at) % old.period_ms + old.period_ms); \
     END";

/// Adds a job and returns its id, unless its key is in use. Takes payload, priority, delay, key.
pub const PUT: &str = concat!(
    "INSERT INTO _dqlite_jobs (queue, payload, priority, key, created_at, due_at) ",
    concat!("VALUES (?1, ?2, ?3, ?5, ", now!(), ", ", now!(), " + ?4) "),
    "ON CONFLICT DO NOTHING RETURNING id"
);
/// Adds or changes a schedule, which is stored as its next job. It keeps the time of that job if
/// the times of the schedule are the same. Takes name, payload, period, offset.
pub const SCHEDULE: &str = concat!(
    "INSERT INTO _dqlite_jobs (queue, schedule, payload, period_ms, priority, created_at, due_at) ",
    "SELECT ?1, ?2, ?3, ?4, 0, now, now - (now + ?4 - ?5 % ?4) % ?4 + ?4 ",
    concat!("FROM (SELECT ", now!(), " AS now) WHERE 1 "),
    "ON CONFLICT (queue, schedule) WHERE schedule IS NOT NULL DO UPDATE SET payload = ?3, \
     period_ms = ?4, due_at = CASE WHEN period_ms = ?4 AND (due_at - excluded.due_at) % ?4 = 0 \
     THEN due_at ELSE excluded.due_at END"
);
/// Removes the schedule with a name.
pub const UNSCHEDULE: &str = "DELETE FROM _dqlite_jobs WHERE queue = ?1 AND schedule = ?2";

/// Returns the time until a row is due, or NULL. If a running job has passed its deadline, the
/// other columns are its claim, attempt, deadline, and whether it was warned.
pub const LOOK: &str = concat!(
    concat!(
        "SELECT (",
        levels!(),
        "SELECT min((SELECT min(due_at) FROM "
    ),
    concat!(pending!(), " AND priority = level)) FROM levels) - now, "),
    concat!(
        "claim, attempt, due_at, warned FROM (SELECT ",
        now!(),
        " AS now) "
    ),
    "LEFT JOIN _dqlite_jobs INDEXED BY _dqlite_jobs_running \
     ON queue = ?1 AND state = 'running' AND due_at <= now LIMIT 1"
);
/// Claims the next job, for the ttl in the third parameter. Returns id, attempt, whether more jobs
/// are due, and the payload. A repetition returns the same job.
///
/// It returns no row if a running job is next, so that workers also handle expired claims while
/// the queue is never empty.
pub const CLAIM: &str = concat!(
    "UPDATE _dqlite_jobs SET state = 'running', attempt = attempt + (state = 'waiting'), \
     claim = ?2, warned = 0, schedule = NULL, grace_ms = ?3 / 2, ",
    concat!("started_at = ", now!(), ", due_at = ", now!(), " + ?3 / 2 "),
    "WHERE id = coalesce((SELECT id FROM _dqlite_jobs INDEXED BY _dqlite_jobs_running \
     WHERE queue = ?1 AND claim = ?2 AND state = 'running'), ",
    // Mostly the highest priority has a due job, which saves the recursion.
    next_due!("(SELECT max(priority) FROM ", pending!(), ")"),
    concat!(", (", levels!(), "SELECT next FROM (SELECT "),
    next_due!("level"),
    " AS next FROM levels) WHERE next IS NOT NULL)) AND (state = 'waiting' OR claim = ?2) \
     RETURNING id, attempt, EXISTS (SELECT 1 FROM _dqlite_jobs AS other \
     INDEXED BY _dqlite_jobs_due WHERE other.queue = ?1 AND other.ended_at IS NULL \
     AND other.priority = _dqlite_jobs.priority AND other.due_at <= _dqlite_jobs.started_at), \
     payload"
);
/// Renews a claim; changes no row if it has ended.
pub const RENEW: &str = update_held!("warned = 0, due_at = grace_ms + ", now!());
/// Starts the second half of the ttl, if the deadline is still the third parameter.
pub const WARN: &str = concat!(
    update_held!("warned = 1, due_at = grace_ms + ", now!()),
    " AND due_at = ?3"
);
/// Puts a job back without counting the attempt.
pub const UNCLAIM: &str = update_held!(
    "state = 'waiting', attempt = attempt - 1, due_at = ",
    now!()
);
/// Completes a job; changes no row if the claim has ended. Takes the history, and the result.
pub const COMPLETE: &str = update_held!(end!("'done'", "?3"), ", result = ?4");
/// Returns whether a claim has completed the job with the id in the third parameter.
pub const HAS_COMPLETED: &str =
    "SELECT state = 'done' AND claim = ?2 FROM _dqlite_jobs WHERE id = ?3 AND queue = ?1";
/// See [`Failure`].
const POSTPONE: &str = concat!(
    update_held!("state = 'waiting', error = ?4, due_at = ?3 + ", now!()),
    " AND due_at = coalesce(?5, due_at)"
);
/// See [`Failure`].
const BURY: &str = concat!(
    update_held!(end!("'dead'", "?3"), ", error = ?4"),
    " AND due_at = coalesce(?5, due_at)"
);

/// Returns the job with an id.
pub const FIND: &str = concat!(records!(), " AND id = ?2");
/// Returns at most so many dead letters, the newest first.
pub const DEAD_LETTERS: &str = concat!(
    records!(),
    " AND state = 'dead' AND position IS NOT NULL ORDER BY position DESC LIMIT ?2"
);
/// Gives the dead letter with an id new attempts, unless its key is in use.
pub const RETRY: &str = concat!(
    "UPDATE OR IGNORE _dqlite_jobs SET state = 'waiting', attempt = 0, ended_at = NULL, ",
    concat!("position = NULL, due_at = ", now!()),
    " WHERE queue = ?1 AND id = ?2 AND state = 'dead'"
);
/// Removes the job with an id.
pub const DELETE: &str = "DELETE FROM _dqlite_jobs WHERE queue = ?1 AND id = ?2";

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
    /// The number of dead letters that are kept; default 10,000.
    pub max_dead: u32,
}

impl Default for QueueOptions {
    fn default() -> Self {
        Self {
            ttl: Duration::from_secs(30),
            attempts: 5,
            backoff: Duration::from_secs(1),
            history: 1000,
            max_dead: 10_000,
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

    /// Returns an error of kind Usage for an invalid option.
    pub fn check(&self) -> Result<()> {
        if self.attempts == 0 {
            return Err(Error::usage("attempts must be at least 1"));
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
}

impl<'k> PutOptions<'k> {
    setters! {
        with_delay(delay: Duration);
        with_priority(priority: i64);
    }

    /// Sets [`key`](Self::key).
    #[must_use]
    pub const fn with_key(mut self, key: &'k str) -> Self {
        self.key = Some(key);
        self
    }
}

/// The statement that ends a failed attempt. Its parameters are the queue, the claim, `number`, the
/// error, and NULL or the deadline that the job must still have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Failure {
    /// The statement.
    pub sql: &'static str,
    /// The pause before the next attempt, or the number of dead letters to keep.
    pub number: i64,
}

impl Failure {
    /// Decides what follows the attempt with this number, counted from 1.
    pub fn of(attempt: u32, options: &QueueOptions) -> Self {
        if attempt >= options.attempts {
            let number = options.max_dead.into();
            return Self { sql: BURY, number };
        }
        let factor = 2_u32.saturating_pow(attempt.saturating_sub(1));
        Self {
            sql: POSTPONE,
            number: millis(options.backoff.saturating_mul(factor).min(MAX_BACKOFF)),
        }
    }
}

/// Returns how long a worker waits for a commit after [`LOOK`]; `None` if a row is due.
pub fn wait_after(due_in_ms: Option<i64>) -> Option<Duration> {
    match due_in_ms {
        None => Some(MAX_WAIT),
        Some(..=0) => None,
        Some(left) => Some(Duration::from_millis(left.unsigned_abs()).min(MAX_WAIT)),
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

/// Returns an error of kind Usage if the period of a schedule is too short.
pub fn check_period(every: Duration) -> Result<()> {
    if every >= MIN_PERIOD {
        return Ok(());
    }
    Err(Error::usage(format!(
        "a schedule fires at most every {MIN_PERIOD:?}, not every {every:?}"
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
        let pauses = [1, 2, 3, 13, 99].map(|attempt| Failure::of(attempt, &options).number);
        assert_eq!(pauses, [1000, 2000, 4000, 3_600_000, 3_600_000]);
        assert_eq!(Failure::of(99, &options).sql, POSTPONE);
        assert_eq!(Failure::of(100, &options).sql, BURY);
    }

    #[test]
    fn long_error_is_cut_between_characters() {
        let stored = stored_error(&"€".repeat(MAX_ERROR_BYTES));
        assert_eq!(stored.len(), MAX_ERROR_BYTES / 3 * 3);
        assert_eq!(stored_error("a\0b"), "a b");
    }
}
