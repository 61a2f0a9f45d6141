//! PURE: judges the stored next run of a schedule by the leader's present clock.
//!
//! A run that was planned while the clock was ahead lies too far in the future once the clock is
//! corrected. But every run looks like that while the clock is behind, and nobody knows which of
//! the two clocks is right. So a *review* has two steps:
//!
//! 1. A worker finds the run too far ahead. It stores the next occurrence in `resume_at`, and
//!    leaves the run as it is.
//! 2. At `resume_at`, a worker moves the run to that time, unless the clock has come back.
//!
//! With one step, a clock that is a year behind for a second would move the run of a daily schedule
//! into the last year. That run would then start as soon as the clock is right again.

use dqlite_proto::Value::{self, Integer, Null, Text};

use super::calls::Statement;
use super::schedule::Times;
use super::{MAX_STEP_BACK, millis};
use crate::error::Result;

/// A query for the given values, followed by the columns of [`NextRun::of`].
#[rustfmt::skip]
macro_rules! select_next_runs {
    ($first:literal, $resume_at:literal, $plan_at:expr) => {
        concat!(
            "SELECT ", $first, ", ", now!(), ", ", $resume_at, ", due_at, ", $plan_at, ", \
             schedules.period_ms, offset_ms, cron, zone FROM _dqlite_schedules AS schedules \
             LEFT JOIN _dqlite_jobs AS jobs ON jobs.queue = schedules.queue AND schedule = name "
        )
    };
}

/// Returns id and `counted_from` of a schedule that needs a review, and its [`NextRun`]. Takes the
/// queue.
#[rustfmt::skip]
pub(super) const READ: &str = concat!(
    select_next_runs!("schedules.id, counted_from", "resume_at", "plan_at"),
    "WHERE schedules.id = coalesce(\
     (SELECT id FROM _dqlite_schedules WHERE queue = ?1 AND resume_at <= ", now!(), "), \
     (SELECT id FROM _dqlite_schedules WHERE queue = ?1 AND counted_from > ", latest_past!(), "))"
);
pub(super) const READ_COLUMNS: usize = 10;

/// Returns the queue and the [`NextRun`] of each schedule that may be overdue without a due job.
/// The second version is for stored tables before their migration.
#[rustfmt::skip]
pub(super) const READ_UNSETTLED: [&str; 2] = [
    concat!(
        select_next_runs!("schedules.queue", "resume_at", plan_start!()),
        "WHERE plan_at IS NOT NULL OR resume_at IS NOT NULL OR created_at > ", latest_past!()
    ),
    concat!(
        select_next_runs!("schedules.queue", "NULL", "plan_at"),
        "WHERE plan_at IS NOT NULL OR created_at > ", latest_past!()
    ),
];

/// Returns the id and the [`NextRun`] of each schedule that has no job yet.
pub(super) const READ_UNPLANNED: &str = concat!(
    select_next_runs!("schedules.id", "NULL", "plan_at"),
    "WHERE plan_at IS NOT NULL"
);

/// Ends a review. Takes id, `counted_from` and `resume_at` as read, and the new values of the two.
const END_REVIEW: &str = "UPDATE _dqlite_schedules SET counted_from = ?4, resume_at = ?5 \
    WHERE id = ?1 AND (counted_from, resume_at) IS (?2, ?3)";
/// Moves the next job. Takes the id of the schedule, the due time as read, and the new one.
#[rustfmt::skip]
const MOVE_JOB: &str = concat!(
    "UPDATE _dqlite_jobs SET due_at = ?3, created_at = ", now!(), " WHERE due_at = ?2 \
     AND (queue, schedule) = (SELECT queue, name FROM _dqlite_schedules WHERE id = ?1)"
);
/// The same for a schedule whose next job does not exist yet.
const MOVE_PLAN: &str = "UPDATE _dqlite_schedules SET plan_at = ?3 WHERE id = ?1 AND plan_at = ?2";

/// A worker that cannot compute the times of a schedule leaves its review to any worker this much
/// later.
const RETRY_PAUSE_MS: i64 = 60_000;

/// Returns the write that follows a row of [`READ`], unless there is no row.
pub(super) fn review(row: &[Value]) -> Option<Statement> {
    let [id, counted_from, columns @ ..] = row else {
        return None;
    };
    let (now, resume_at) = (columns.first()?.clone(), columns.get(1)?.clone());

    // A damaged row has nothing to move, and must not stop the queue.
    let verdict = match NextRun::of(columns) {
        Some(run) => run.verdict(),
        None => Verdict::Keep,
    };

    let end_review = |new_resume_at| {
        let seen = [id.clone(), counted_from.clone(), resume_at];
        Statement::new(END_REVIEW, seen.into_iter().chain([now, new_resume_at]))
    };
    let move_run = |sql, from, to| Statement::new(sql, [id.clone(), Integer(from), Integer(to)]);

    // A move leaves `resume_at` due. The following review finds the run in place, and clears it.
    Some(match verdict {
        Verdict::Keep => end_review(Null),
        Verdict::ResumeAt(time) => end_review(Integer(time)),
        Verdict::Move(Stored::Job(from), due_at) => move_run(MOVE_JOB, from, due_at),
        Verdict::Move(Stored::Plan(from), due_at) => move_run(MOVE_PLAN, from, due_at - 1),
    })
}

/// Returns the queue of a row of [`READ_UNSETTLED`], and [`NextRun::overdue_ms`].
pub(super) fn overdue(row: &[Value]) -> Option<(&str, Option<i64>)> {
    let [Text(queue), columns @ ..] = row else {
        return None;
    };
    Some((queue, NextRun::of(columns)?.overdue_ms()))
}

/// Returns the id of a row of [`READ_UNPLANNED`], and the next two times of that schedule.
pub(super) fn upcoming(row: &[Value]) -> Option<[i64; 3]> {
    let [Integer(id), columns @ ..] = row else {
        return None;
    };
    let run = NextRun::of(columns)?;
    let first = run.due_at().ok()?;
    Some([*id, first, run.times.next_after(first).ok()?])
}

/// What the tables say about the next run of a schedule. Times are milliseconds since 1970.
#[derive(Clone, Copy, Debug)]
struct NextRun<'a> {
    now: i64,
    resume_at: Option<i64>,
    stored: Stored,
    times: Times<'a>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stored {
    /// The next job is due at this time.
    Job(i64),
    /// A worker has yet to put the job for the first occurrence after this time.
    Plan(i64),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verdict {
    Keep,
    ResumeAt(i64),
    /// The run gets this due time.
    Move(Stored, i64),
}

impl<'a> NextRun<'a> {
    fn of(columns: &'a [Value]) -> Option<Self> {
        let [Integer(now), resume_at, due_at, plan_at, times @ ..] = columns else {
            return None;
        };
        let stored = match (due_at, plan_at) {
            (Integer(due_at), _) => Stored::Job(*due_at),
            (_, Integer(plan_at)) => Stored::Plan(*plan_at),
            _ => return None,
        };
        let resume_at = match resume_at {
            Integer(time) => Some(*time),
            _ => None,
        };

        Some(Self {
            now: *now,
            resume_at,
            stored,
            times: Times::of(times).ok()?,
        })
    }

    fn verdict(&self) -> Verdict {
        let verdict = match self.resume_at {
            Some(resume_at) if resume_at <= self.now => self.second_step(resume_at),
            _ => self.first_step(),
        };
        verdict.unwrap_or(Verdict::ResumeAt(self.now + RETRY_PAUSE_MS))
    }

    /// The run may be the second occurrence from now: the first was cancelled, or has run early.
    fn first_step(&self) -> Result<Verdict> {
        let second_occurrence = self.times.next_after(self.first_occurrence()?)?;
        if self.due_at()? <= second_occurrence {
            return Ok(Verdict::Keep);
        }
        Ok(Verdict::ResumeAt(self.times.next_after(self.now)?))
    }

    /// The bound is tighter than in the first step, because the run is one occurrence nearer now.
    /// Otherwise a daily run on Thursday would be too far ahead on Monday, but not on Tuesday.
    fn second_step(&self, resume_at: i64) -> Result<Verdict> {
        let (Stored::Job(stored) | Stored::Plan(stored)) = self.stored;
        if stored <= self.first_occurrence()? {
            return Ok(Verdict::Keep);
        }

        // After a retry or a change of the times, `resume_at` is not an occurrence itself.
        let due_at = self.times.next_after(resume_at.saturating_sub(1))?;
        Ok(Verdict::Move(self.stored, due_at))
    }

    /// For how long the schedule has waited for a worker, unless a due job shows that already.
    fn overdue_ms(&self) -> Option<i64> {
        let since = |time: i64| (time <= self.now).then(|| self.now.saturating_sub(time));

        match (self.verdict(), self.stored, self.due_at()) {
            // The workers may know a time zone that this program lacks.
            (_, Stored::Plan(plan_at), Err(_)) => since(plan_at),
            // Nobody knows when the clock was set back. So this is the time for which the schedule
            // stands still unless a worker reviews it.
            (Verdict::ResumeAt(_), _, Ok(due_at)) if self.resume_at.is_none() => {
                Some(due_at.saturating_sub(self.now))
            }
            (Verdict::Move(_, due_at), ..) | (_, Stored::Plan(_), Ok(due_at)) => since(due_at),
            (_, Stored::Job(_), _) => None,
        }
    }

    fn due_at(&self) -> Result<i64> {
        match self.stored {
            Stored::Job(due_at) => Ok(due_at),
            Stored::Plan(plan_at) => self.times.next_after(plan_at),
        }
    }

    /// The next occurrence by a clock that is ahead of the present one by the tolerated step.
    fn first_occurrence(&self) -> Result<i64> {
        self.times.next_after(self.now + millis(MAX_STEP_BACK))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const DAY: i64 = 86_400_000;
    const NOON: i64 = DAY / 2;

    fn daily(now: i64, resume_at: Option<i64>, stored: Stored) -> NextRun<'static> {
        NextRun {
            now,
            resume_at,
            stored,
            times: Times::Every(Duration::from_hours(24), Duration::ZERO),
        }
    }

    #[test]
    fn run_beyond_the_second_occurrence_moves_in_two_steps() {
        for stored in [Stored::Job(3 * DAY), Stored::Plan(2 * DAY + NOON)] {
            assert_eq!(daily(NOON, None, stored).verdict(), Verdict::ResumeAt(DAY));
            let second = daily(DAY, Some(DAY), stored).verdict();
            assert_eq!(second, Verdict::Move(stored, DAY));
        }
    }

    #[test]
    fn run_after_an_early_or_cancelled_one_stays() {
        for stored in [Stored::Job(2 * DAY), Stored::Plan(DAY)] {
            assert_eq!(daily(NOON, None, stored).verdict(), Verdict::Keep);
        }
    }

    #[test]
    fn run_stays_if_the_clock_has_come_back() {
        for stored in [Stored::Job(366 * DAY), Stored::Plan(366 * DAY)] {
            let run = daily(365 * DAY + NOON, Some(DAY), stored);
            assert_eq!((run.verdict(), run.overdue_ms()), (Verdict::Keep, None));
        }
    }

    #[test]
    fn worker_that_cannot_compute_the_times_leaves_the_review_to_others() {
        let run = NextRun {
            times: Times::Cron("0 9 * * *", "Mars/Olympus"),
            ..daily(NOON, None, Stored::Job(9 * DAY))
        };
        assert_eq!(run.verdict(), Verdict::ResumeAt(NOON + RETRY_PAUSE_MS));
    }

    #[test]
    fn schedule_is_overdue_from_its_run_and_not_from_its_plan() {
        let overdue = |now, resume_at, stored| daily(now, resume_at, stored).overdue_ms();
        assert_eq!(overdue(NOON, None, Stored::Plan(1)), None);
        assert_eq!(overdue(DAY + 5, None, Stored::Plan(1)), Some(5));

        let far = Stored::Job(9 * DAY);
        assert_eq!(overdue(NOON, None, far), Some(9 * DAY - NOON));
        assert_eq!(overdue(NOON, Some(DAY), far), None);
        assert_eq!(overdue(DAY + 5, Some(DAY), far), Some(5));
    }
}
