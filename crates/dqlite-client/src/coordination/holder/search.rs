//! PURE: decides what a worker does next while it wants a job.

use std::time::Duration;

use crate::coordination::queue::MAX_WAIT;

/// A worker claims one job after another without a `LOOK` for at most this time. Only `LOOK` finds
/// a step back of the clock, and a queue may never be empty.
pub(super) const LOOK_INTERVAL: Duration = Duration::from_secs(1);

/// The statement with which the search continues.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Search {
    /// The time is that of the first `LOOK` that has found a ready job. The worker handles only the
    /// timers up to then before its claim, so a stream of timers cannot keep it from claiming.
    Look(Option<i64>),
    Claim(Option<i64>),
    /// The worker waits for other values than `heard`, while the time is from `since` to `until`.
    Listen {
        heard: [Option<i64>; 3],
        since: i64,
        until: i64,
    },
}

/// What the worker does before that statement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Task {
    None,
    Promote,
    Plan,
    Review,
    Rewind,
    Warn(Overdue),
    Expire(Overdue),
    Wait(Duration),
}

/// The claim of another worker that has passed its deadline.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Overdue {
    pub(super) claim: i64,
    pub(super) attempt: u32,
    pub(super) due_at: i64,
}

impl Search {
    pub(super) const START: Self = Self::Look(None);

    /// Takes the row of `LOOK`, which is empty if there is no table.
    pub(super) fn after_look(self, row: &[Option<i64>]) -> (Self, Task) {
        let &[
            Some(now),
            plan_at,
            is_paused,
            signal,
            job,
            timer,
            claim,
            attempt,
            warned,
            needs_rewind,
            review_at,
        ] = row
        else {
            return (Self::START, Task::Wait(MAX_WAIT));
        };

        let has_job = job.is_some() && is_paused == Some(0);
        let looked_at = has_job.then(|| self.looked_at().unwrap_or(now).min(now));
        let is_due = |time: &i64| *time <= looked_at.unwrap_or(now);

        let task = match (timer.filter(is_due), claim) {
            _ if needs_rewind == Some(1) => Task::Rewind,
            (Some(due_at), Some(claim)) => {
                let attempt = attempt
                    .and_then(|it| it.try_into().ok())
                    .unwrap_or(u32::MAX);
                let overdue = Overdue {
                    claim,
                    attempt,
                    due_at,
                };
                if warned == Some(1) {
                    Task::Expire(overdue)
                } else {
                    Task::Warn(overdue)
                }
            }
            (Some(_), None) => Task::Promote,
            (None, _) if plan_at.as_ref().is_some_and(is_due) => Task::Plan,
            (None, _) if review_at.as_ref().is_some_and(is_due) => Task::Review,
            (None, _) if has_job => return (Self::Claim(looked_at), Task::None),
            (None, _) => {
                let latest = now.saturating_add(crate::coordination::millis(MAX_WAIT));
                let until = [timer, plan_at, review_at]
                    .into_iter()
                    .flatten()
                    .fold(latest, i64::min);
                let listen = Self::Listen {
                    heard: [plan_at, is_paused, signal],
                    since: now,
                    until,
                };
                return (listen, wait(now, until));
            }
        };
        (Self::Look(looked_at), task)
    }

    /// Takes the row of `LISTEN`.
    pub(super) fn after_listen(self, row: &[Option<i64>]) -> (Self, Task) {
        match (self, row) {
            (
                Self::Listen {
                    heard,
                    since,
                    until,
                },
                &[Some(now), ref values @ ..],
            ) if values == heard && (since..until).contains(&now) => (self, wait(now, until)),
            _ => (Self::START, Task::None),
        }
    }

    /// The search after a claim without a row.
    pub(super) const fn after_refusal(self) -> Self {
        Self::Look(self.looked_at())
    }

    /// The search of a new call. Only a claim is worth repeating.
    pub(super) const fn restarted(self) -> Self {
        match self {
            Self::Claim(_) => Self::Claim(None),
            _ => Self::START,
        }
    }

    const fn looked_at(self) -> Option<i64> {
        match self {
            Self::Look(time) | Self::Claim(time) => time,
            Self::Listen { .. } => None,
        }
    }
}

fn wait(now: i64, until: i64) -> Task {
    Task::Wait(Duration::from_millis(until.abs_diff(now)).min(MAX_WAIT))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn look(search: Search, now: i64, job: Option<i64>, timer: i64) -> (Search, Task) {
        search.after_look(&[
            Some(now),
            None,
            Some(0),
            Some(7),
            job,
            Some(timer),
            None,
            None,
            None,
            Some(0),
            None,
        ])
    }

    #[test]
    fn only_timers_up_to_the_first_look_precede_the_claim() {
        let (search, task) = look(Search::START, 100, Some(1), 100);
        assert_eq!(task, Task::Promote);
        assert_eq!(look(search, 105, Some(1), 99).1, Task::Promote);
        assert_eq!(look(search, 105, Some(1), 101).0, Search::Claim(Some(100)));
        assert_eq!(look(search, 105, None, 101).1, Task::Promote);
    }

    #[test]
    fn worker_looks_again_only_after_a_signal_or_at_its_timer() {
        let (search, task) = look(Search::START, 100, None, 400);
        assert_eq!(task, Task::Wait(Duration::from_millis(300)));
        let listen = |now, signal| search.after_listen(&[Some(now), None, Some(0), Some(signal)]);
        assert_eq!(
            listen(300, 7),
            (search, Task::Wait(Duration::from_millis(100)))
        );
        assert_eq!([listen(300, 8).0, listen(400, 7).0], [Search::START; 2]);
    }

    #[test]
    fn worker_looks_again_after_a_step_back_of_the_clock() {
        let (search, _) = look(Search::START, 100, None, 400);
        let row = [Some(99), None, Some(0), Some(7)];
        assert_eq!(search.after_listen(&row), (Search::START, Task::None));
    }
}
