//! PURE: the statistics of job queues. The queries also read tables of older versions.
//!
//! A queue without a worker may have no waiting job. Its last job is still `running`, and only a
//! worker puts the next job of a cron expression. So expired claims and overdue schedules count as
//! due jobs. SQL cannot compute the time of a cron expression, so the caller first reads
//! [`SCHEDULES`], and passes the rows to [`query`].

use std::collections::BTreeMap;

use dqlite_proto::Value::{self, Integer, Text};

use crate::coordination::next_run;

/// The versions of a query, the newest first. The caller runs the first that fits the tables.
pub const SCHEDULES: [&str; 2] = next_run::READ_UNSETTLED;

const MAX_QUEUES: usize = 100;

/// The job has a time that was counted before the clock was set back, and a worker would take the
/// job or start that time again. Delays and long pauses stay, and schedules have their own rule.
macro_rules! is_timed_ahead {
    () => {
        "CASE state WHEN 'running' THEN due_at - grace_ms > latest_past \
         WHEN 'waiting' THEN schedule IS NULL AND (created_at > latest_past \
         AND due_at = created_at OR started_at > latest_past \
         AND due_at BETWEEN started_at AND started_at + 3600000) END"
    };
}

/// Each job with `overdue_ms`, which is negative until the job needs a worker. A claim has two
/// halves of its ttl, and the second begins at `due_at` unless a warning has begun it already.
///
/// After a step back of the clock, `overdue_ms` is the time for which the job would stand still.
/// A failure in the future is left out, or its alert would fire until that time.
#[rustfmt::skip]
const JOBS: &str = concat!(
    "SELECT queue, state, attempt, iif(state = 'dead' AND NOT ", is_cancelled!(),
    " AND ended_at <= latest_past, ended_at, NULL) AS failed_at, \
     CASE WHEN ", is_timed_ahead!(), " THEN due_at - now WHEN state = 'waiting' THEN now - due_at \
     WHEN state = 'running' THEN now - due_at - iif(warned, 0, grace_ms) END AS overdue_ms \
     FROM (SELECT ", now!(), " AS now, ", latest_past!(), " AS latest_past LIMIT 1), _dqlite_jobs"
);

/// The statistics of [`JOBS`] by queue.
const OF_JOBS: &str = "queue, sum(overdue_ms >= 0) AS due, \
    sum(state = 'waiting' AND overdue_ms < 0) AS delayed, \
    sum(state = 'running' AND overdue_ms < 0) AS running, \
    sum(state = 'waiting' AND attempt > 0) AS retrying, sum(state = 'dead') AS dead, \
    max(overdue_ms) AS overdue_ms, max(failed_at) AS failed_at";

/// The result, from the statistics of jobs and those of schedules.
const TOTALS: &str = "queue, coalesce(sum(due), 0) AS due, sum(delayed) AS delayed, \
    sum(running) AS running, sum(retrying) AS retrying, sum(dead) AS dead, \
    max(coalesce(max(overdue_ms), 0), 0) / 1000 AS oldest_due_s, \
    max(failed_at) / 1000 AS last_dead_s";

/// The overdue schedules of one queue.
#[derive(Clone, Copy, Debug, Default)]
struct Overdue {
    count: i64,
    longest_ms: i64,
}

/// Returns the query for the statistics of the first 100 queues, and its parameters. It takes the
/// rows of [`SCHEDULES`]. The query reads all jobs.
pub fn query(schedules: &[Vec<Value>]) -> (String, Vec<Value>) {
    let mut queues = BTreeMap::<&str, Overdue>::new();
    for (queue, overdue_ms) in schedules.iter().filter_map(|row| next_run::overdue(row)) {
        let overdue = queues.entry(queue).or_default();
        if let Some(overdue_ms) = overdue_ms {
            overdue.count += 1;
            overdue.longest_ms = overdue.longest_ms.max(overdue_ms);
        }
    }

    let mut parts = format!("SELECT {OF_JOBS} FROM ({JOBS}) GROUP BY queue");
    let mut params = Vec::new();
    for (queue, overdue) in queues.into_iter().take(MAX_QUEUES) {
        parts.push_str(" UNION ALL SELECT ?, ?, 0, 0, 0, 0, ?, NULL");
        params.push(Text(queue.to_owned()));
        params.extend([overdue.count, overdue.longest_ms].map(Integer));
    }

    let sql =
        format!("SELECT {TOTALS} FROM ({parts}) GROUP BY queue ORDER BY queue LIMIT {MAX_QUEUES}");
    (sql, params)
}
