//! PURE: the statements with which a worker finds, claims and ends the attempt at a job.
//!
//! The first parameter of each statement is the name of the queue. The second is the id of the
//! claim, where there is one.

/// The jobs of the queue in `_dqlite_jobs_next`, up to a comparison of their `ready_priority`.
macro_rules! next_jobs {
    () => {
        concat!(
            concat!(
                "_dqlite_jobs INDEXED BY _dqlite_jobs_next WHERE queue = ?1 AND ",
                is_pending!()
            ),
            concat!(" AND ", ready_priority!())
        )
    };
}

/// The ready jobs. SQLite searches an index for a range, but not for `IS NOT NULL`.
macro_rules! ready {
    () => {
        concat!(next_jobs!(), " >= -9223372036854775808")
    };
}

/// The running jobs, and the waiting jobs that are not ready.
macro_rules! timers {
    () => {
        concat!(next_jobs!(), " IS NULL")
    };
}

/// The id of the job that this process claims next. A process runs one suspect job at a time.
#[rustfmt::skip]
macro_rules! next_job {
    ($process:literal) => {
        concat!(
            "(SELECT id FROM ", ready!(), " AND (is_suspect IS NOT 1 OR NOT EXISTS (SELECT 1 FROM \
             _dqlite_jobs INDEXED BY _dqlite_jobs_running WHERE state = 'running' AND is_suspect \
             AND process = ", $process, ")) ORDER BY ", ready_priority!(), " DESC, due_at, id)"
        )
    };
}

macro_rules! is_paused {
    () => {
        "EXISTS (SELECT 1 FROM _dqlite_paused_queues WHERE queue = ?1)"
    };
}

/// The first time at which a schedule needs its next job.
macro_rules! plan_at {
    () => {
        "(SELECT min(plan_at) FROM _dqlite_schedules WHERE queue = ?1 AND plan_at IS NOT NULL)"
    };
}

/// The first time at which a schedule needs a review. That is at once after a step back.
#[rustfmt::skip]
macro_rules! review_at {
    () => {
        concat!(
            "CASE WHEN EXISTS (SELECT 1 FROM _dqlite_schedules WHERE queue = ?1 \
             AND counted_from > ", latest_past!(), ") THEN 0 ELSE (SELECT min(resume_at) \
             FROM _dqlite_schedules WHERE queue = ?1 AND resume_at IS NOT NULL) END"
        )
    };
}

/// The ids of the jobs whose claim was renewed, or whose pause began, before a step back.
#[rustfmt::skip]
macro_rules! timed_ahead {
    () => {
        concat!(
            "SELECT id FROM _dqlite_jobs INDEXED BY _dqlite_jobs_running WHERE queue = ?1 \
             AND state = 'running' AND due_at - grace_ms > ", latest_past!(), " UNION ALL \
             SELECT id FROM _dqlite_jobs INDEXED BY _dqlite_jobs_returned WHERE queue = ?1 \
             AND returned_at > ", latest_past!(), " AND ", is_returned!()
        )
    };
}

/// Makes a running job wait again, for a pause from now.
macro_rules! wait_for {
    ($pause:literal) => {
        concat!("state = 'waiting', due_at = ", $pause, " + ", now!())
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

/// The columns of [`LISTEN`].
#[rustfmt::skip]
macro_rules! listen {
    () => {
        concat!(
            "SELECT ", now!(), ", ", plan_at!(), ", ", is_paused!(),
            ", (SELECT (id << 32) + changes FROM _dqlite_queue_signals WHERE queue = ?1)"
        )
    };
}

/// Returns the time, `plan_at`, whether the queue is paused, and its signal. The query reads no
/// page that the jobs of other queues change.
pub const LISTEN: &str = listen!();
/// Returns the columns of [`LISTEN`], the id of a ready job, and the first timer: its time, the
/// claim of a running job, the attempt, and whether the worker was warned. The last columns tell
/// whether [`REWIND`] is needed, and when a schedule needs a review. Takes the process.
#[rustfmt::skip]
pub const LOOK: &str = concat!(
    listen!(), ", ", next_job!("?2"), ", due_at, CASE state WHEN 'running' THEN claim END, \
     attempt, warned, EXISTS (", timed_ahead!(), "), ", review_at!(), " FROM (SELECT 1) \
     LEFT JOIN _dqlite_jobs ON id = (SELECT id FROM ", timers!(), " ORDER BY due_at)"
);
/// Starts deadlines and pauses again that were counted before the clock was set back.
///
/// It clears a warning. The clock may jump forward again before the next renewal, and the claim of
/// a live worker would then expire at once.
#[rustfmt::skip]
pub const REWIND: &str = concat!(
    "UPDATE _dqlite_jobs SET warned = 0, \
     due_at = ", now!(), " + iif(state = 'running', grace_ms, due_at - returned_at), \
     returned_at = ", now!(), ", started_at = min(started_at, ", now!(), ") \
     WHERE id IN (", timed_ahead!(), " LIMIT 1000)"
);
/// Makes waiting jobs ready whose time has come. The limit keeps the transaction small.
#[rustfmt::skip]
pub const PROMOTE: &str = concat!(
    "UPDATE _dqlite_jobs SET ready_at = due_at WHERE id IN (SELECT id FROM ", timers!(),
    " AND due_at <= ", now!(), " AND state = 'waiting' ORDER BY due_at LIMIT 1000)"
);
/// Claims the next job. Takes the ttl, the process, and NULL or the time of the first [`LOOK`].
/// Returns id, attempt, whether more jobs are ready, the due time, and the payload. A repetition
/// returns the same job.
///
/// It returns no row while a timer or a schedule is due at that time. So workers also handle these
/// while the queue is never empty.
#[rustfmt::skip]
pub const CLAIM: &str = concat!(
    "UPDATE _dqlite_jobs SET state = 'running', attempt = attempt + (state = 'waiting'), \
     claim = ?2, process = ?4, warned = 0, schedule = NULL, grace_ms = ?3 / 2, \
     first_due_at = coalesce(first_due_at, due_at), started_at = ", now!(), ", due_at = ", now!(),
    " + ?3 / 2 WHERE id = coalesce((SELECT id FROM _dqlite_jobs INDEXED BY _dqlite_jobs_running \
     WHERE queue = ?1 AND claim = ?2 AND state = 'running'), (SELECT ", next_job!("?4"),
    " FROM (SELECT min(coalesce(?5, 1 << 62), ", now!(), ") AS looked_at) WHERE NOT ", is_paused!(),
    " AND coalesce(", plan_at!(), " > looked_at, 1) AND NOT EXISTS (SELECT 1 FROM ", timers!(),
    " AND due_at <= looked_at))) RETURNING id, attempt, EXISTS (SELECT 1 FROM ", ready!(),
    "), first_due_at, payload"
);
/// The text of a renewal before and after its rows of queue and claim. Returns the renewed claims.
#[rustfmt::skip]
pub const RENEW: [&str; 2] = [
    concat!(
        "UPDATE /* dqlite renewal */ _dqlite_jobs INDEXED BY _dqlite_jobs_running \
         SET warned = 0, due_at = grace_ms + ", now!(),
        " WHERE state = 'running' AND (queue, claim) IN (SELECT * FROM (VALUES "
    ),
    ")) RETURNING claim",
];
/// Starts the second half of the ttl, if the deadline is still the third parameter.
pub const WARN: &str = concat!(
    update_held!("warned = 1, due_at = grace_ms + ", now!()),
    " AND due_at = ?3"
);
/// Puts a job back without counting the attempt. Takes the delay.
pub const UNCLAIM: &str = update_held!(wait_for!("?3"), ", attempt = attempt - 1");
/// The same without a delay, unless the job was interrupted as often as the third parameter says.
pub const INTERRUPT: &str = concat!(
    update_held!(
        wait_for!("0"),
        ", attempt = attempt - 1, interruptions = coalesce(interruptions, 0) + 1"
    ),
    " AND coalesce(interruptions, 0) < ?3"
);
/// Completes a job; changes no row if the claim has ended. Takes the history, and the result.
pub const COMPLETE: &str = update_held!(end!("'done'", "?3"), ", result = ?4");
/// Completes a job at the start of its transaction. Takes the history, and the keepalive timeout.
pub const GUARD: &str = concat!(
    "UPDATE /* dqlite guard */ _dqlite_jobs INDEXED BY _dqlite_jobs_running SET ",
    end!("'done'", "?3"),
    ", result = NULL WHERE queue = ?1 AND claim = ?2 AND state = 'running' AND ?4"
);
/// Renews a claim at the start of a transaction. Takes the keepalive timeout.
pub const RENEWING_GUARD: &str = concat!(
    "UPDATE /* dqlite guard */ _dqlite_jobs INDEXED BY _dqlite_jobs_running \
     SET warned = 0, due_at = grace_ms + ",
    now!(),
    " WHERE queue = ?1 AND claim = ?2 AND state = 'running' AND ?3"
);
/// Returns whether a claim has completed the job with the id in the third parameter.
pub const HAS_COMPLETED: &str =
    "SELECT state = 'done' AND claim = ?2 FROM _dqlite_jobs WHERE id = ?3 AND queue = ?1";
/// Ends a failed attempt. Takes the pause, the error, the deadline of an expired claim or NULL, and
/// whether the next attempt is the last one. A job is suspect after two expired claims in a row, or
/// after one before its last attempt.
pub const POSTPONE: &str = concat!(
    update_held!(
        wait_for!("?3"),
        ", is_suspect = ?5 IS NOT NULL AND (error IS ?4 OR ?6), error = ?4"
    ),
    " AND due_at = coalesce(?5, due_at)"
);
/// Ends the last attempt. Takes the number of dead letters to keep, the error, and that deadline.
///
/// Only this statement clears `grace_ms`. That distinguishes a failure from a cancellation, with a
/// column that the tables of all versions have.
pub const BURY: &str = concat!(
    update_held!(end!("'dead'", "?3"), ", error = ?4, grace_ms = NULL"),
    " AND due_at = coalesce(?5, due_at)"
);
