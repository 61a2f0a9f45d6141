//! PURE: the statements that put, inspect and change jobs. Their first parameter is the queue.
//!
//! The statements of a list run in order with the same parameters, and the last gives the result.

/// The start of a query for whole jobs.
macro_rules! records {
    () => {
        "SELECT id, state, payload, priority, attempt, error, result, due_at, created_at, \
         started_at, ended_at FROM _dqlite_jobs WHERE queue = ?1"
    };
}

/// Stored tables may have a schedule only as its next job. This gives the schedule of the job with
/// a value in this column a row of its own.
macro_rules! adopt_schedule {
    ($column:literal) => {
        concat!(
            "INSERT INTO _dqlite_schedules (queue, name, period_ms, offset_ms, payload) \
             SELECT queue, schedule, period_ms, due_at % period_ms, payload FROM _dqlite_jobs \
             WHERE queue = ?1 AND schedule IS NOT NULL AND period_ms IS NOT NULL AND ",
            $column,
            " = ?2 ON CONFLICT DO NOTHING"
        )
    };
}

/// Adds a job and returns its id, unless its key is in use. Takes payload, priority, delay, key.
#[rustfmt::skip]
pub const PUT: &str = concat!(
    "INSERT INTO _dqlite_jobs (queue, payload, priority, key, created_at, ready_at, due_at) \
     VALUES (?1, ?2, ?3, ?5, ", now!(), ", ", now!(), ", ", now!(), " + ?4) \
     ON CONFLICT DO NOTHING RETURNING id"
);
/// Like [`PUT`]. But if the job with the key is running, one more job waits for that key.
#[rustfmt::skip]
pub const PUT_RERUN: &str = concat!(
    "INSERT INTO _dqlite_jobs (queue, payload, priority, key, next_key, created_at, ready_at, \
     due_at) SELECT ?1, ?2, ?3, iif(runs, NULL, ?5), iif(runs, ?5, NULL), now, now, now + ?4 \
     FROM (SELECT ", now!(), " AS now, EXISTS (SELECT 1 FROM _dqlite_jobs WHERE queue = ?1 \
     AND key = ?5 AND ended_at IS NULL AND state = 'running') AS runs) \
     WHERE NOT EXISTS (SELECT 1 FROM _dqlite_jobs INDEXED BY _dqlite_jobs_next_keys \
     WHERE queue = ?1 AND next_key = ?5 AND ended_at IS NULL AND state = 'waiting') \
     ON CONFLICT DO NOTHING RETURNING id"
);
/// Returns the job with an id.
pub const FIND: &str = concat!(records!(), " AND id = ?2");
/// Returns at most this many dead letters, the newest first.
pub const DEAD_LETTERS: &str = concat!(
    records!(),
    " AND state = 'dead' AND position IS NOT NULL ORDER BY position DESC LIMIT ?2"
);
/// Gives the dead letter with an id new attempts, unless its key is in use.
#[rustfmt::skip]
pub const RETRY: &[&str] = &[concat!(
    "UPDATE OR IGNORE _dqlite_jobs SET state = 'waiting', attempt = 0, ended_at = NULL, ",
    concat!("position = NULL, ready_at = ", now!(), ", due_at = ", now!()),
    " WHERE queue = ?1 AND id = ?2 AND state = 'dead'"
)];
/// Removes the job with an id.
pub const DELETE: &[&str] = &[
    adopt_schedule!("id"),
    "DELETE FROM _dqlite_jobs WHERE queue = ?1 AND id = ?2",
];
/// Makes the job with an id a dead letter, unless it has ended. The caller may not know the
/// workers' `max_dead`, so the statement takes that of the last dead letter, or else keeps all.
/// Version 0.4.0 has stored 10,000 there, although no program has asked for it.
pub const CANCEL: &[&str] = &[
    adopt_schedule!("id"),
    concat!(
        "UPDATE _dqlite_jobs SET error = 'cancelled', schedule = NULL, \
         key = coalesce(key, next_key), next_key = NULL, ",
        end!(
            "'dead'",
            "coalesce((SELECT nullif(history, 10000) FROM _dqlite_jobs WHERE queue = ?1 \
             AND state = 'dead' AND position IS NOT NULL ORDER BY position DESC), 4294967295)"
        ),
        " WHERE queue = ?1 AND id = ?2 AND ended_at IS NULL"
    ),
];
/// Keeps workers from claiming the jobs of the queue.
pub const PAUSE: &[&str] = &["INSERT OR IGNORE INTO _dqlite_paused_queues VALUES (?1)"];
/// Ends a pause.
pub const RESUME: &[&str] = &["DELETE FROM _dqlite_paused_queues WHERE queue = ?1"];

/// Precedes [`SCHEDULE`], and returns a row for [`plan`](crate::coordination::schedule::plan) if
/// the schedule gets other times while it has no job. SQL cannot compute a cron expression, so only
/// a job shows whether the former times have an overdue run. Takes name, period, offset, cron
/// expression, time zone.
///
/// It changes nothing. As a write, it sees the leader's state at any consistency level.
#[rustfmt::skip]
pub const FORMER_TIMES: &str = concat!(
    "UPDATE _dqlite_schedules SET error = error WHERE queue = ?1 AND name = ?2 \
     AND plan_at IS NOT NULL AND (period_ms, offset_ms, cron, zone) IS NOT (?3, ?4, ?5, ?6) \
     RETURNING ", plan_columns!()
);
/// Adds or changes a schedule. Takes name, payload, period, offset, cron expression, time zone, and
/// the priority, which stays if it is NULL.
#[rustfmt::skip]
pub const SCHEDULE: &str = concat!(
    "INSERT INTO _dqlite_schedules (queue, name, payload, period_ms, offset_ms, cron, zone, \
     priority, plan_at) VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7, ?8, \
     iif(?6 IS NULL, NULL, ", start_of_times!("?1", "?2"), ")) \
     ON CONFLICT (queue, name) DO UPDATE SET payload = ?3, period_ms = ?4, offset_ms = ?5, \
     cron = ?6, zone = ?7, priority = coalesce(?8, priority), error = NULL, plan_at = CASE \
     WHEN EXISTS (SELECT 1 FROM _dqlite_jobs WHERE queue = ?1 AND schedule = ?2) THEN NULL \
     WHEN (cron, zone) IS (?6, ?7) THEN coalesce(plan_at, excluded.plan_at) \
     ELSE excluded.plan_at END"
);
/// Removes the schedule with a name, its next job, and the overdue jobs of its former times.
pub const UNSCHEDULE: &[&str] = &[
    adopt_schedule!("schedule"),
    "DELETE FROM _dqlite_jobs WHERE queue = ?1 AND former_schedule = ?2 AND ended_at IS NULL",
    "DELETE FROM _dqlite_schedules WHERE queue = ?1 AND name = ?2",
];
