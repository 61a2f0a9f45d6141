//! PURE: the state machine that takes, holds, renews and releases a lease or a job.
//!
//! | state | call | next state |
//! |---|---|---|
//! | `Free`, `InDoubt` | `Acquire` | `Held`; `InDoubt` while a reply is missing |
//! | `Held` | `Renew`, `Check` | `Held`; `Free` if the row has another holder |
//! | `Held`, `InDoubt` | `Release`, `Abandon` | `Free` |
//! | `Held` | `End`, `Settle` | `Free` |
//!
//! A driver [begins](Holder::begin) a call. Then the driver performs each [`Action`] and reports
//! the result, until the action is `Finish`. Every call may be repeated from its first statement,
//! so that is how a call goes on after a wait or an error.

mod search;
mod steps;

use std::mem;
use std::time::{Duration, Instant};

use dqlite_proto::Value::{self, Integer};

use self::search::{LOOK_INTERVAL, Search};
use super::calls::{Action, Call, Ending, Finish, Trouble};
use super::lease::{self, Observation, Seen};
use super::queue::{self, QueueOptions, attempts};
use super::{JOB_LOCK_TIMEOUT, MAX_REPEAT_PAUSE, REPEAT_TIMEOUT, check_name, renewal_interval};
use crate::clock::later;
use crate::error::Result;

/// One who wants a lease or a job, or holds it. A clone can run a call beside the original.
#[derive(Clone, Debug)]
pub struct Holder {
    /// The name of the lease or of the queue.
    pub name: String,
    /// A lease uses only the ttl.
    pub options: QueueOptions,
    /// The token of the lease, or the id of the job; 0 until `Acquire` has succeeded.
    pub number: i64,
    /// The number of the attempt at the job.
    pub attempt: u32,
    /// When the job first became due, in milliseconds since 1970.
    pub due_at_ms: i64,
    /// The name of the process that the row shows to operators.
    pub process: String,
    /// How long the end of an attempt waits for the write lock.
    pub(crate) lock_timeout: Duration,
    /// When the attempt at the job exceeds its timeout.
    timeout_at: Option<Instant>,
    /// The random id that the row stores while it is held.
    own_id: i64,
    subject: Subject,
    state: State,
    call: Call,
    action: Action,
    awaited: Awaited,
    /// The time of the last input.
    now: Instant,
    /// The time of the last result of `LOOK`, also of a predecessor.
    last_look: Instant,
    deadline: Instant,
    first_error_at: Option<Instant>,
    /// True if the present call has migrated the tables, and has not waited since.
    has_migrated: bool,
}

#[derive(Clone, Debug)]
enum Subject {
    Lease(Observation),
    Job(Search),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Free,
    /// A statement that takes the row has had no reply, so the row may name this holder.
    InDoubt,
    Held {
        until: Instant,
        renew_at: Instant,
    },
}

/// What the result of the present action means.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Awaited {
    /// The result does not matter, and the call continues with its first statement.
    Nothing,
    Schema,
    LeaseRow,
    Take {
        token: i64,
    },
    Look,
    Listen,
    Schedule,
    NextRun,
    Claim,
    Renewal,
    Timeout,
    Interruption,
    Lost,
    Check,
    End,
    HasCompleted {
        is_in_doubt: bool,
    },
}

type Step = (Awaited, Action);

impl Holder {
    /// One who wants the lease with this name. No two holders may have the same `id`.
    pub fn of_lease(name: &str, ttl: Duration, id: i64, now: Instant) -> Self {
        Self {
            subject: Subject::Lease(Observation::new(id)),
            ..Self::of_job(name, QueueOptions::default().with_ttl(ttl), id, now)
        }
    }

    /// One who wants a job of the queue with this name.
    pub fn of_job(name: &str, options: QueueOptions, id: i64, now: Instant) -> Self {
        Self {
            name: name.to_owned(),
            options,
            number: 0,
            attempt: 0,
            due_at_ms: 0,
            process: String::new(),
            lock_timeout: JOB_LOCK_TIMEOUT,
            timeout_at: None,
            own_id: id,
            subject: Subject::Job(Search::START),
            state: State::Free,
            call: Call::Abandon,
            action: Action::Finish(Finish::Done),
            awaited: Awaited::Nothing,
            now,
            last_look: now,
            deadline: now,
            first_error_at: None,
            has_migrated: false,
        }
    }

    /// Returns the holder that wants the same lease, or the next job.
    #[must_use]
    pub fn successor(&self, id: i64) -> Self {
        Self {
            subject: match self.subject {
                Subject::Lease(_) => Subject::Lease(Observation::new(id)),
                Subject::Job(search) => Subject::Job(search),
            },
            process: self.process.clone(),
            last_look: self.last_look,
            ..Self::of_job(&self.name, self.options, id, self.now)
        }
    }

    /// Returns an error of kind Usage for an invalid name or option.
    pub fn check(&self) -> Result<()> {
        let what = self.either("the name of a lease", "the name of a queue");
        check_name(what, &self.name)?;
        self.options.check()
    }

    /// Returns true if the row may name this holder, who should then release the row.
    pub fn may_hold(&self) -> bool {
        self.state != State::Free || matches!(self.awaited, Awaited::Take { .. } | Awaited::Claim)
    }

    /// The expiry of the hold; `None` unless the row is held.
    pub const fn held_until(&self) -> Option<Instant> {
        match self.state {
            State::Held { until, .. } => Some(until),
            _ => None,
        }
    }

    /// When [`Call::Renew`] is due; `None` unless the row is held.
    pub const fn renew_at(&self) -> Option<Instant> {
        match self.state {
            State::Held { renew_at, .. } => Some(renew_at),
            _ => None,
        }
    }

    /// Takes note that a guard has found another holder. A running call has no more effect.
    pub fn lose(&mut self) {
        (self.awaited, self.action) = (Awaited::Lost, Action::Finish(Finish::Lost));
        self.state = State::Free;
    }

    /// The random id that the row stores while it is held.
    pub const fn id(&self) -> i64 {
        self.own_id
    }

    /// Returns true once the attempt at the job has exceeded its timeout. The next [`Call::Renew`]
    /// then fails the attempt.
    pub fn has_timed_out(&self, now: Instant) -> bool {
        self.timeout_at.is_some_and(|at| now >= at)
    }

    /// Returns true if both are renewed by one statement, and at the same intervals.
    pub fn renews_with(&self, other: &Self) -> bool {
        let kind = |it: &Self| (it.either(0, 1), it.options.ttl, it.options.timeout);
        kind(self) == kind(other)
    }

    /// The text of the error after a guard has changed no row, or after [`Finish::Lost`].
    pub fn loss(&self) -> String {
        let (name, number, attempt) = (&self.name, self.number, self.attempt);
        match self.subject {
            Subject::Lease(_) => {
                format!("the lease {name:?} with token {number} has another holder")
            }
            Subject::Job(_) => format!(
                "attempt {attempt} at job {number} of the queue {name:?} has expired, timed out or \
                 ended, or the job was cancelled or deleted"
            ),
        }
    }

    /// What the driver does next.
    pub const fn action(&self) -> &Action {
        &self.action
    }

    /// Begins a call. An unfinished call counts as cancelled, with an unknown outcome.
    pub fn begin(&mut self, call: Call, now: Instant) {
        self.doubt();
        let timeout = match call {
            Call::Acquire(timeout) => timeout.unwrap_or(Duration::MAX),
            // The lease has expired after its ttl. A worker that is stopped does not wait.
            Call::Abandon => self.either(self.options.ttl.min(REPEAT_TIMEOUT), Duration::ZERO),
            _ => REPEAT_TIMEOUT,
        };
        match (&call, &mut self.subject) {
            (Call::Acquire(_), Subject::Lease(observation)) => observation.limit_to(timeout),
            (Call::Acquire(_), Subject::Job(search)) => *search = search.restarted(),
            _ => {}
        }
        (self.call, self.now) = (call, now);
        (self.deadline, self.first_error_at) = (later(now, timeout), None);
        self.has_migrated = false;
        (self.awaited, self.action) = self.first_step();
    }

    /// Takes the result of the action: whether a row has changed, and the
    /// [columns](super::calls::Statement::columns) of the first row. Other actions have neither.
    pub fn resume(&mut self, has_changed: bool, values: &[Value], now: Instant) {
        let sent_at = mem::replace(&mut self.now, now);
        self.has_migrated = matches!(self.awaited, Awaited::Schema)
            || (self.has_migrated && !matches!(self.action, Action::Wait(_)));
        let row = numbers(values);

        (self.awaited, self.action) = match (self.awaited, &self.subject, &row[..]) {
            (Awaited::LeaseRow, ..) => self.after_read(&row),
            (Awaited::Take { token }, ..) if has_changed => {
                self.number = token;
                self.hold(sent_at)
            }
            (Awaited::Look, Subject::Job(it), _) => {
                self.last_look = now;
                self.continue_search(it.after_look(&row))
            }
            (Awaited::Listen, Subject::Job(it), _) => self.continue_search(it.after_listen(&row)),
            (Awaited::Schedule, ..) => self.after_schedule(values),
            (Awaited::NextRun, ..) => self.after_next_run(values),
            (Awaited::Claim, _, &[Some(job), Some(attempt), has_more, due_at]) => {
                (self.number, self.attempt) = (job, attempt.try_into().unwrap_or(u32::MAX));
                self.due_at_ms = due_at.unwrap_or_default();
                self.timeout_at = self.options.timeout.map(|it| later(now, it));
                if has_more != Some(1) || now >= self.last_look + LOOK_INTERVAL {
                    self.subject = Subject::Job(Search::START);
                }
                self.hold(sent_at)
            }
            (Awaited::Claim, Subject::Job(search), _) => {
                (self.state, self.subject) = (State::Free, Subject::Job(search.after_refusal()));
                self.first_step()
            }
            (Awaited::Nothing | Awaited::Schema | Awaited::Take { .. }, ..) => self.first_step(),
            (Awaited::Renewal, _, [_]) => self.hold(sent_at),
            (Awaited::Check, ..) if Seen::of(&row).holder == Some(self.own_id) => {
                self.finish(self.state, Finish::Done)
            }
            _ => self.after_end(has_changed, &row),
        };
    }

    fn after_end(&mut self, has_changed: bool, row: &[Option<i64>]) -> Step {
        let finish = match (self.awaited, &self.call, row) {
            (Awaited::End | Awaited::Interruption, ..) if has_changed => Finish::Done,
            (Awaited::Interruption, Call::End(Ending::Interruption(error)), _) => {
                return self.end_step(&Ending::Failure(error.clone()));
            }
            (Awaited::End, &Call::Settle { is_in_doubt, .. }, _) => {
                let query = self.statement(attempts::HAS_COMPLETED, [Integer(self.number)]);
                return (Awaited::HasCompleted { is_in_doubt }, query.reading(1));
            }
            (Awaited::HasCompleted { .. }, _, [Some(1)]) => Finish::CompletedBefore,
            // The job may have left the history already.
            (Awaited::HasCompleted { is_in_doubt: true }, _, []) => Finish::Unknown,
            _ => Finish::Lost,
        };
        self.finish(State::Free, finish)
    }

    /// Takes the error of the action. Returns false if the call ends with this error. Otherwise the
    /// driver continues, in a new session unless the trouble is one of the schema.
    pub fn recover(&mut self, trouble: Trouble, now: Instant) -> bool {
        let is_acquiring = matches!(self.call, Call::Acquire(_));
        if is_acquiring && trouble == Trouble::NoJobs {
            // The queue is empty. The creation of the table ends the wait.
            self.resume(false, &[], now);
            return true;
        }

        self.now = now;
        if trouble == Trouble::OutcomeUnknown {
            self.doubt();
        }
        match &mut self.subject {
            Subject::Lease(_) if trouble.is_of_schema() => {}
            Subject::Lease(observation) => *observation = Observation::new(self.own_id),
            Subject::Job(search) => *search = search.restarted(),
        }

        if let State::Held { renew_at, .. } = &mut self.state {
            let interval = renewal_interval(self.options.ttl);
            let is_lasting = trouble.is_lasting();
            *renew_at = now
                + if is_lasting {
                    interval
                } else {
                    interval.min(MAX_REPEAT_PAUSE)
                };
        }

        (self.awaited, self.action) = match trouble {
            // A migration that has not helped is not repeated.
            Trouble::OldSchema if is_acquiring && !self.has_migrated => {
                let schema = self.either(lease::SCHEMA, queue::SCHEMA);
                (Awaited::Schema, Action::Migrate(schema))
            }
            Trouble::Busy if is_acquiring && self.state == State::Free && self.is_late() => {
                self.finish(State::Free, Finish::TimedOut)
            }
            _ if self.repeats_after(trouble) => (Awaited::Nothing, Action::Pause(MAX_REPEAT_PAUSE)),
            _ => self.finish(self.state, Finish::Unknown),
        };
        self.action != Action::Finish(Finish::Unknown)
    }

    fn repeats_after(&mut self, trouble: Trouble) -> bool {
        let is_first = self.first_error_at.is_none();
        let since = *self.first_error_at.get_or_insert(self.now);

        match (trouble, &self.call) {
            _ if trouble.is_lasting() => false,
            // A renewal is scheduled again instead, so that other renewals do not wait for it.
            (_, Call::Renew) => false,
            // A worker that is stopped does not wait for a migration.
            (Trouble::Busy, Call::End(ending) | Call::Settle { ending, .. })
                if !matches!(ending, Ending::Interruption(_)) =>
            {
                // A failover after the wait gets its whole time.
                self.deadline = later(self.now, REPEAT_TIMEOUT);
                self.now < since + self.lock_timeout
            }
            // An idle session may have been lost long ago, which says nothing about the cluster.
            (Trouble::Transient | Trouble::OutcomeUnknown, _) if is_first => true,
            // A worker with a short timeout still waits for the end of a failover.
            (_, Call::Acquire(_)) if self.either(self.awaited == Awaited::Schema, true) => {
                !self.is_late() || self.now < since + REPEAT_TIMEOUT
            }
            _ => !self.is_late(),
        }
    }

    /// The ttl runs from the time at which the statement was sent.
    fn hold(&mut self, sent_at: Instant) -> Step {
        let renew_at = self.now + renewal_interval(self.options.ttl);
        let held = State::Held {
            until: sent_at + self.options.ttl,
            renew_at: renew_at.min(self.timeout_at.unwrap_or(renew_at)),
        };
        self.finish(held, Finish::Done)
    }

    fn finish(&mut self, state: State, finish: Finish) -> Step {
        self.state = state;
        (Awaited::Nothing, Action::Finish(finish))
    }

    /// Takes note that the present action may have taken effect without a reply.
    fn doubt(&mut self) {
        if self.state == State::Free && self.may_hold() {
            self.state = State::InDoubt;
        }
    }

    fn is_late(&self) -> bool {
        self.call != Call::Acquire(None) && self.now >= self.deadline
    }

    fn either<T>(&self, of_lease: T, of_job: T) -> T {
        match self.subject {
            Subject::Lease(_) => of_lease,
            Subject::Job(_) => of_job,
        }
    }
}

/// The integers of a row; `None` for each other value.
fn numbers(row: &[Value]) -> Vec<Option<i64>> {
    let number = |value: &Value| match value {
        Integer(number) => Some(*number),
        _ => None,
    };
    row.iter().map(number).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns for each of these errors, by its minute, whether the ending is tried again.
    fn repeats(ending: Ending, errors: &[(u64, Trouble)]) -> Vec<bool> {
        let start = Instant::now();
        let mut holder = Holder::of_job("q", QueueOptions::default(), 1, start);
        holder.begin(Call::End(ending), start);

        let at = |minute| start + Duration::from_mins(minute);
        let recover = |&(minute, trouble)| holder.recover(trouble, at(minute));
        errors.iter().map(recover).collect()
    }

    #[test]
    fn end_of_an_attempt_waits_an_hour_for_the_write_lock() {
        let errors = [0, 20, 59, 61].map(|minute| (minute, Trouble::Busy));
        let completion = Ending::Completion(Value::Null);
        assert_eq!(repeats(completion, &errors), [true, true, true, false]);

        let interruption = Ending::Interruption(String::new());
        assert_eq!(repeats(interruption, &errors[..2]), [true, false]);
    }

    #[test]
    fn failover_after_a_long_wait_for_the_lock_gets_its_own_time() {
        let errors = [
            (20, Trouble::Busy),
            (20, Trouble::NoLeader),
            (21, Trouble::NoLeader),
        ];
        let failure = Ending::Failure(String::new());
        assert_eq!(repeats(failure, &errors), [true, true, false]);
    }
}
