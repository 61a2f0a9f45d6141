//! PURE: the lists of schedules and of failed jobs, for commands and for the console.
//!
//! Where a query has several versions, the caller runs the first that fits the tables.

use std::fmt::Write as _;

use dqlite_proto::Value;

use crate::coordination::next_run;

/// Returns the rows that [`schedules`] takes. The oldest tables of jobs have no such rows.
pub const UNPLANNED: &str = next_run::READ_UNPLANNED;

/// Returns the paused queues.
pub const PAUSED: &str = "SELECT queue FROM _dqlite_paused_queues";

/// Returns the versions of the query for all schedules. It takes the rows of [`UNPLANNED`], because
/// SQL cannot compute the next run of a schedule that has no job yet.
pub fn schedules(unplanned: &[Vec<Value>]) -> [String; 3] {
    // `VALUES` needs a row, and no schedule has the id NULL.
    let mut upcoming = "(NULL, NULL, NULL)".to_owned();
    for [id, first, second] in unplanned.iter().filter_map(|row| next_run::upcoming(row)) {
        write!(upcoming, ", ({id}, {first}, {second})").expect("a string takes any text");
    }

    let next_run = time(
        "coalesce(resume_at, next_jobs.due_at, iif(first_at IS skipped_at, second_at, first_at))",
    );
    let last_run = time("last_run_at");
    let select = |stored: &str| {
        format!(
            "WITH schedules (id, queue, name, cron, zone, period_ms, error, resume_at, skipped_at, \
             last_run_at, last_job) AS ({stored}), \
             upcoming (id, first_at, second_at) AS (VALUES {upcoming}), \
             next_jobs AS (SELECT queue, schedule AS name, period_ms, due_at FROM _dqlite_jobs \
             WHERE schedule IS NOT NULL) SELECT queue, name, cron, zone, \
             coalesce(next_jobs.period_ms, schedules.period_ms) / 1000.0 AS every_s, \
             {next_run} AS next_run, error, {last_run} AS last_run, \
             (SELECT state FROM _dqlite_jobs WHERE id = last_job) AS last_state \
             FROM (SELECT queue, name FROM schedules UNION SELECT queue, name FROM next_jobs) \
             LEFT JOIN schedules USING (queue, name) LEFT JOIN next_jobs USING (queue, name) \
             LEFT JOIN upcoming USING (id) ORDER BY queue, name"
        )
    };

    let versions = [
        "SELECT id, queue, name, cron, zone, period_ms, error, resume_at, skipped_at, last_run_at, \
         last_job FROM _dqlite_schedules",
        "SELECT id, queue, name, cron, zone, period_ms, error, NULL, NULL, NULL, NULL \
         FROM _dqlite_schedules",
        "SELECT 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0 WHERE 0",
    ];
    versions.map(select)
}

/// Returns the query for the dead letters and for the jobs that get another attempt, the latest
/// first. Cancelled jobs have not failed. The query reads all jobs.
pub fn failed_jobs(limit: usize) -> String {
    format!(
        "SELECT id, queue, state, attempt, {} AS last_attempt, error FROM _dqlite_jobs \
         WHERE state <> 'done' AND error IS NOT NULL AND NOT {} \
         ORDER BY started_at DESC, id DESC LIMIT {limit}",
        time("started_at"),
        is_cancelled!()
    )
}

/// Returns the expression that formats a stored time as in RFC 3339.
pub fn time(millis: &str) -> String {
    format!("strftime('%Y-%m-%dT%H:%M:%SZ', {millis} / 1000, 'unixepoch')")
}
