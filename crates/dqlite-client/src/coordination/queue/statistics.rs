//! PURE: the statistics of job queues. The queries also read stored tables before their migration.
//!
//! A queue without a worker may have no waiting job. Its last job is still `running`, and only a
//! worker puts the next job of a cron expression. So expired claims and overdue schedules count as
//! due jobs. SQL cannot compute the time of a cron expression, so the caller first reads
//! [`SCHEDULES`], and passes the rows to [`query`].
//!
//! A backlog may have a million jobs. A `GROUP BY` of the table would sort them in a temporary
//! file, but the index `_dqlite_jobs_due` has them in order. So the query first counts each job of
//! that index as a new one, and then corrects the counts for the other jobs. It sorts only those.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use dqlite_proto::Value::{self, Integer, Text};

use crate::coordination::next_run;

/// The versions of a query, the newest first. The caller runs the first that fits the tables.
pub const SCHEDULES: [&str; 2] = next_run::READ_UNSETTLED;

/// The number of queues whose overdue schedules count. SQLite limits the terms of a `UNION`.
const MAX_SCHEDULED_QUEUES: usize = 100;
/// The `steady_ms` where the query cannot tell when the counts will change.
const UNKNOWN_STEADY_MS: i64 = 60_000;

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

/// The time for all parts of the query.
#[rustfmt::skip]
const CLOCK: &str = concat!(
    "SELECT ", now!(), " AS now, ", latest_past!(), " AS latest_past LIMIT 1"
);

/// A program may use the time as a priority, and seeks for each job would take longer than a scan.
const MAX_SOUGHT_PRIORITIES: usize = 1000;

/// Each queue and priority in the index. A step seeks the next pair, and passes over the jobs in
/// between.
const PRIORITIES: &str = "SELECT * FROM (SELECT queue AS own_queue, priority AS own_priority \
    FROM _dqlite_jobs WHERE ended_at IS NULL ORDER BY queue, priority LIMIT 1) \
    UNION ALL SELECT queue, priority FROM priorities JOIN _dqlite_jobs ON id = coalesce(\
    (SELECT id FROM _dqlite_jobs WHERE ended_at IS NULL AND queue = own_queue \
    AND priority > own_priority ORDER BY priority LIMIT 1), \
    (SELECT id FROM _dqlite_jobs WHERE ended_at IS NULL AND queue > own_queue \
    ORDER BY queue, priority LIMIT 1))";

/// The jobs of one row of [`PRIORITIES`]. The index has them in the order of `due_at`.
const OF_PRIORITY: &str = "FROM _dqlite_jobs \
    WHERE queue = own_queue AND priority = own_priority AND ended_at IS NULL";

/// Each job that has had an attempt, has ended, or has a time in the future that should be past.
/// `overdue_ms` is negative until the job needs a worker. A claim has two halves of its ttl, and
/// the second begins at `due_at` unless a warning has begun it already.
///
/// After a step back of the clock, `overdue_ms` is the time for which the job would stand still.
/// A failure in the future is left out, or its alert would fire until that time.
#[rustfmt::skip]
const OTHER_JOBS: &str = concat!(
    "SELECT queue, state, attempt, iif(state = 'dead' AND NOT ", is_cancelled!(),
    " AND ended_at <= latest_past, ended_at, NULL) AS failed_at, \
     CASE WHEN ", is_timed_ahead!(), " THEN due_at - now WHEN state = 'waiting' THEN now - due_at \
     WHEN state = 'running' THEN now - due_at - iif(warned, 0, grace_ms) END AS overdue_ms, \
     ended_at IS NULL AND due_at <= now AS was_due, \
     ended_at IS NULL AND due_at > now AS was_delayed, \
     (", is_timed_ahead!(), " OR ended_at > latest_past) AS is_ahead \
     FROM clock CROSS JOIN _dqlite_jobs NOT INDEXED WHERE state <> 'waiting' OR attempt > 0 \
     OR due_at > latest_past AND (created_at > latest_past OR started_at > latest_past)"
);

/// The result, from the rows of all parts. The counts stay the same for `steady_ms`, or until
/// the next commit; NULL means that only a commit changes them.
const TOTALS: &str = "queue, coalesce(sum(due), 0) AS due, sum(delayed) AS delayed, \
    sum(running) AS running, sum(retrying) AS retrying, sum(dead) AS dead, \
    max(coalesce(max(overdue_ms), 0), 0) / 1000 AS oldest_due_s, \
    max(failed_at) / 1000 AS last_dead_s, min(steady_ms) AS steady_ms";

/// The overdue schedules of one queue.
#[derive(Clone, Copy, Debug, Default)]
struct Overdue {
    count: i64,
    longest_ms: i64,
}

/// Returns the query for the statistics of each queue, and its parameters. It takes the rows of
/// [`SCHEDULES`]. The query reads all jobs.
pub fn query(schedules: &[Vec<Value>]) -> (String, Vec<Value>) {
    let mut parts = [
        as_new_jobs(),
        as_new_jobs_of_other_priorities(),
        corrections(),
    ]
    .join(" UNION ALL ");

    let mut params = Vec::new();
    for (queue, overdue) in most_overdue(schedules) {
        parts.push_str(" UNION ALL SELECT ?, ?, 0, 0, 0, 0, ?, NULL, ?");
        params.push(Text(queue.to_owned()));
        params.extend([overdue.count, overdue.longest_ms, UNKNOWN_STEADY_MS].map(Integer));
    }

    let sql = format!(
        "WITH RECURSIVE clock AS ({CLOCK}), \
         priorities AS ({PRIORITIES} LIMIT {MAX_SOUGHT_PRIORITIES}) \
         SELECT {TOTALS} FROM ({parts}) GROUP BY queue ORDER BY queue"
    );
    (sql, params)
}

/// The statistics of each queue and priority, if all jobs that have not ended were new ones.
fn as_new_jobs() -> String {
    let due = format!("SELECT count(*) {OF_PRIORITY} AND due_at <= now");
    let delayed = format!("SELECT count(*) {OF_PRIORITY} AND due_at > now");
    let next = format!("SELECT min(due_at) {OF_PRIORITY} AND due_at > now");
    // A maximum cannot be corrected later, so this one leaves the running jobs out.
    let oldest = format!("SELECT due_at {OF_PRIORITY} AND state = 'waiting' ORDER BY due_at");

    format!(
        "SELECT own_queue AS queue, ({due}) AS due, ({delayed}) AS delayed, 0 AS running, \
         0 AS retrying, 0 AS dead, now - ({oldest}) AS overdue_ms, NULL AS failed_at, \
         ({next}) - now AS steady_ms FROM clock, priorities"
    )
}

/// The same for each queue, from a scan of the index behind the last priority that was sought.
fn as_new_jobs_of_other_priorities() -> String {
    // With fewer priorities, both values are NULL, and the scan ends at once.
    let [last_queue, last_priority] = ["own_queue", "own_priority"].map(|column| {
        format!("(SELECT {column} FROM priorities LIMIT 1 OFFSET {MAX_SOUGHT_PRIORITIES} - 1)")
    });
    let now = "(SELECT now FROM clock)";

    format!(
        "SELECT queue, sum(due_at <= {now}), sum(due_at > {now}), 0, 0, 0, \
         {now} - min(iif(state = 'waiting', due_at, NULL)), NULL, \
         min(iif(due_at > {now}, due_at, NULL)) - {now} FROM _dqlite_jobs \
         WHERE ended_at IS NULL AND queue >= {last_queue} \
         AND (queue > {last_queue} OR priority > {last_priority}) GROUP BY queue"
    )
}

/// What [`OTHER_JOBS`] add to the statistics of new jobs, for each queue.
fn corrections() -> String {
    // The OFFSET keeps the subquery apart. SQLite would otherwise sort the columns of the table.
    format!(
        "SELECT queue, count(iif(overdue_ms >= 0, 1, NULL)) - sum(was_due), \
         sum(state = 'waiting' AND overdue_ms < 0) - sum(was_delayed), \
         sum(state = 'running' AND overdue_ms < 0), sum(state = 'waiting' AND attempt > 0), \
         sum(state = 'dead'), max(overdue_ms), max(failed_at), \
         min(CASE WHEN is_ahead THEN {UNKNOWN_STEADY_MS} WHEN overdue_ms < 0 THEN -overdue_ms END) \
         FROM ({OTHER_JOBS} LIMIT -1 OFFSET 0) GROUP BY queue"
    )
}

/// The queues that the rows of [`SCHEDULES`] name, the longest overdue first.
fn most_overdue(schedules: &[Vec<Value>]) -> Vec<(&str, Overdue)> {
    let mut queues = BTreeMap::<&str, Overdue>::new();
    for (queue, overdue_ms) in schedules.iter().filter_map(|row| next_run::overdue(row)) {
        let overdue = queues.entry(queue).or_default();
        if let Some(overdue_ms) = overdue_ms {
            overdue.count += 1;
            overdue.longest_ms = overdue.longest_ms.max(overdue_ms);
        }
    }

    let mut queues: Vec<_> = queues.into_iter().collect();
    queues.sort_by_key(|(_, overdue)| Reverse((overdue.longest_ms, overdue.count)));
    queues.truncate(MAX_SCHEDULED_QUEUES);
    queues
}
