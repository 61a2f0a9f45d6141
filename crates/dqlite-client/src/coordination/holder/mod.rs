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

use std::time::{Duration, Instant};

use dqlite_proto::Value::{self, Integer, Null, Text};

use super::calls::{Action, Call, Ending, Finish, Statement, Trouble};
use super::lease::{self, Observation, Seen};
use super::queue::{self, Failure, QueueOptions};
use super::{MAX_REPEAT_PAUSE, REPEAT_TIMEOUT, check_name, millis};
use super::{renewal_interval, renewal_timeout};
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
    /// The random id that the row stores while it is held.
    own_id: i64,
    subject: Subject,
    state: State,
    call: Call,
    action: Action,
    awaited: Awaited,
    /// The time of the last input.
    now: Instant,
    deadline: Instant,
    first_error_at: Option<Instant>,
}

#[derive(Clone, Debug)]
enum Subject {
    Lease(Observation),
    /// With `expects_job`, the worker claims without first running the read-only `LOOK` query.
    Job {
        expects_job: bool,
    },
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
    Table,
    LeaseRow,
    Take {
        token: i64,
    },
    Look,
    Claim,
    Renewal,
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
            own_id: id,
            subject: Subject::Job { expects_job: false },
            state: State::Free,
            call: Call::Abandon,
            action: Action::Finish(Finish::Done),
            awaited: Awaited::Nothing,
            now,
            deadline: now,
            first_error_at: None,
        }
    }

    /// Returns the holder that wants the same lease, or the next job.
    #[must_use]
    pub fn successor(&self, id: i64) -> Self {
        match self.subject {
            Subject::Lease(_) => Self::of_lease(&self.name, self.options.ttl, id, self.now),
            Subject::Job { expects_job } => Self {
                subject: Subject::Job { expects_job },
                ..Self::of_job(&self.name, self.options, id, self.now)
            },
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

    /// The write for the caller's own transaction: it renews the lease, or completes the job with
    /// `result`. If the write changes no row, the row has another holder.
    pub fn guard(&self, result: Value) -> Statement {
        match self.subject {
            Subject::Lease(_) => self.statement(lease::RENEW, self.own_id, []),
            Subject::Job { .. } => {
                let history = Integer(self.options.history.into());
                self.statement(queue::COMPLETE, self.own_id, [history, result])
            }
        }
    }

    /// The text of the error after a guard has changed no row, or after [`Finish::Lost`].
    pub fn loss(&self) -> String {
        let (name, number, attempt) = (&self.name, self.number, self.attempt);
        match self.subject {
            Subject::Lease(_) => {
                format!("the lease {name:?} with token {number} has another holder")
            }
            Subject::Job { .. } => format!(
                "attempt {attempt} at job {number} of the queue {name:?} has expired or ended, or \
                 the job was deleted"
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
        (self.call, self.now) = (call, now);
        (self.deadline, self.first_error_at) = (later(now, timeout), None);
        (self.awaited, self.action) = self.first_step();
    }

    /// Takes the result of the action: whether a row has changed, and the
    /// [numbers](Statement::numbers) of the first row. A wait or a pause has neither.
    pub fn resume(&mut self, has_changed: bool, row: &[Option<i64>], now: Instant) {
        let held = State::Held {
            // The ttl runs from the time at which the statement was sent.
            until: self.now + self.options.ttl,
            renew_at: now + renewal_interval(self.options.ttl),
        };
        self.now = now;
        (self.awaited, self.action) = match (self.awaited, row) {
            (Awaited::LeaseRow, _) => self.after_read(Seen::of(row)),
            (Awaited::Take { token }, _) if has_changed => {
                self.number = token;
                self.finish(held, Finish::Done)
            }
            (Awaited::Look, _) => self.after_look(row),
            (Awaited::Claim, &[Some(job), Some(attempt), has_more]) => {
                (self.number, self.attempt) = (job, attempt.try_into().unwrap_or(u32::MAX));
                self.expect_job(has_more == Some(1));
                self.finish(held, Finish::Done)
            }
            (Awaited::Claim, _) => {
                self.state = State::Free;
                self.expect_job(false);
                self.first_step()
            }
            (Awaited::Nothing | Awaited::Table | Awaited::Take { .. }, _) => self.first_step(),
            (Awaited::Renewal, _) if has_changed => self.finish(held, Finish::Done),
            (Awaited::Check, _) if Seen::of(row).holder == Some(self.own_id) => {
                self.finish(self.state, Finish::Done)
            }
            (Awaited::End, _) if has_changed => self.finish(State::Free, Finish::Done),
            (Awaited::End, _) if let Call::Settle { is_in_doubt, .. } = self.call => {
                let query =
                    self.statement(queue::HAS_COMPLETED, self.own_id, [Integer(self.number)]);
                (Awaited::HasCompleted { is_in_doubt }, query.reading(1))
            }
            (Awaited::HasCompleted { .. }, [Some(1)]) => {
                self.finish(State::Free, Finish::CompletedBefore)
            }
            // The job may have left the history already.
            (Awaited::HasCompleted { is_in_doubt: true }, []) => {
                self.finish(State::Free, Finish::Unknown)
            }
            _ => self.finish(State::Free, Finish::Lost),
        };
    }

    /// Takes the error of the action. Returns false if the call ends with this error. Otherwise the
    /// driver continues, in a new session unless the trouble is `NoTable`.
    pub fn recover(&mut self, trouble: Trouble, now: Instant) -> bool {
        let is_acquiring = matches!(self.call, Call::Acquire(_));
        let wants_job = is_acquiring && matches!(self.subject, Subject::Job { .. });
        if wants_job && trouble == Trouble::NoTable {
            // The queue is empty. The creation of the table ends the wait.
            self.resume(false, &[], now);
            return true;
        }
        self.now = now;
        if trouble == Trouble::OutcomeUnknown {
            self.doubt();
        }
        if let Subject::Lease(observation) = &mut self.subject {
            *observation = Observation::new(self.own_id);
        }
        if let State::Held { renew_at, .. } = &mut self.state {
            let interval = renewal_interval(self.options.ttl);
            let is_lasting = matches!(trouble, Trouble::NoTable | Trouble::Permanent);
            *renew_at = now
                + if is_lasting {
                    interval
                } else {
                    interval.min(MAX_REPEAT_PAUSE)
                };
        }
        (self.awaited, self.action) = match trouble {
            Trouble::NoTable if is_acquiring => (
                Awaited::Table,
                Action::Run(Statement::new(lease::SCHEMA, [])),
            ),
            Trouble::Busy if wants_job && self.state == State::Free && self.is_late() => {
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
            // A renewal is scheduled again instead, so that other renewals do not wait for it.
            (Trouble::NoTable | Trouble::Permanent, _) | (_, Call::Renew) => false,
            // An idle session may have been lost long ago, which says nothing about the cluster.
            (Trouble::Transient | Trouble::OutcomeUnknown, _) if is_first => true,
            // A worker with a short timeout still waits for the end of a failover.
            (_, Call::Acquire(_)) if self.either(self.awaited == Awaited::Table, true) => {
                !self.is_late() || self.now < since + REPEAT_TIMEOUT
            }
            _ => !self.is_late(),
        }
    }

    fn first_step(&self) -> Step {
        let by_name = |sql| Statement::new(sql, [Text(self.name.clone())]);
        let timeout = Some(renewal_timeout(self.options.ttl));
        let end = |ending: &Ending| match ending {
            Ending::Completion(result) => self.guard(result.clone()),
            Ending::Failure(error) => self.failure(self.own_id, self.attempt, error, Null),
            Ending::Rejection(error) => self.failure(self.own_id, u32::MAX, error, Null),
        };
        match (&self.call, &self.subject) {
            (Call::Acquire(_), Subject::Lease(_)) => {
                (Awaited::LeaseRow, by_name(lease::READ).reading(4))
            }
            (Call::Acquire(_), Subject::Job { expects_job: false }) => {
                (Awaited::Look, by_name(queue::LOOK).reading(5))
            }
            // A claim without a reply is repeated here, and returns the same job.
            (Call::Acquire(_), Subject::Job { expects_job: true }) => {
                let claim = self.statement(queue::CLAIM, self.own_id, [self.ttl()]);
                (Awaited::Claim, claim.reading(3))
            }
            (Call::Renew, _) => {
                let renew =
                    self.statement(self.either(lease::RENEW, queue::RENEW), self.own_id, []);
                (Awaited::Renewal, renew.within(timeout))
            }
            (Call::Check, _) => (Awaited::Check, by_name(lease::READ).reading(4)),
            (Call::Release | Call::Abandon, _) if self.state == State::Free => {
                (Awaited::Nothing, Action::Finish(Finish::Done))
            }
            (Call::Release | Call::Abandon, _) => {
                let (sql, timeout) = self.either((lease::RELEASE, timeout), (queue::UNCLAIM, None));
                (
                    Awaited::End,
                    self.statement(sql, self.own_id, []).within(timeout),
                )
            }
            (Call::End(ending) | Call::Settle { ending, .. }, _) => {
                (Awaited::End, Action::Run(end(ending)))
            }
        }
    }

    fn after_read(&mut self, seen: Seen) -> Step {
        let Subject::Lease(observation) = &mut self.subject else {
            unreachable!("only the waiter for a lease reads its row");
        };
        let (token, statement) = match observation.step(seen, self.now) {
            lease::Step::Renew => (seen.token, self.guard(Null)),
            lease::Step::Take => {
                let more = [self.ttl(), Integer(seen.token), Integer(seen.renewals)];
                let take = self.statement(lease::TAKE, self.own_id, more);
                (seen.token.saturating_add(1), take)
            }
            lease::Step::Wait(time) => return self.wait(time),
            lease::Step::PassLock if self.is_late() => return self.wait(Duration::ZERO),
            lease::Step::PassLock => {
                let pass = Statement::new(lease::PASS_LOCK, []);
                return (Awaited::Nothing, Action::Run(pass));
            }
        };
        (Awaited::Take { token }, Action::Run(statement))
    }

    /// Handles the expired claim of another worker first.
    fn after_look(&mut self, row: &[Option<i64>]) -> Step {
        if let &[_, Some(claim), Some(attempt), Some(due_at), warned] = row {
            let statement = if warned == Some(1) {
                let attempt = attempt.try_into().unwrap_or(u32::MAX);
                self.failure(claim, attempt, queue::EXPIRED, Integer(due_at))
            } else {
                self.statement(queue::WARN, claim, [Integer(due_at)])
            };
            return (Awaited::Nothing, Action::Run(statement));
        }
        let wait = queue::wait_after(row.first().copied().flatten());
        self.expect_job(wait.is_none());
        wait.map_or_else(|| self.first_step(), |time| self.wait(time))
    }

    fn wait(&self, time: Duration) -> Step {
        let action = match self.call {
            Call::Acquire(None) => Action::Wait(time),
            _ if self.is_late() => Action::Finish(Finish::TimedOut),
            _ => Action::Wait(time.min(self.deadline - self.now)),
        };
        (Awaited::Nothing, action)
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

    fn expect_job(&mut self, expects_job: bool) {
        self.subject = Subject::Job { expects_job };
    }

    fn is_late(&self) -> bool {
        self.call != Call::Acquire(None) && self.now >= self.deadline
    }

    fn either<T>(&self, of_lease: T, of_job: T) -> T {
        match self.subject {
            Subject::Lease(_) => of_lease,
            Subject::Job { .. } => of_job,
        }
    }

    fn ttl(&self) -> Value {
        Integer(millis(self.options.ttl))
    }

    fn failure(&self, claim: i64, attempt: u32, error: &str, due_at: Value) -> Statement {
        let Failure { sql, number } = Failure::of(attempt, &self.options);
        let error = Text(queue::stored_error(error));
        self.statement(sql, claim, [Integer(number), error, due_at])
    }

    fn statement<const N: usize>(&self, sql: &'static str, id: i64, more: [Value; N]) -> Statement {
        let row = [Text(self.name.clone()), Integer(id)];
        Statement::new(sql, row.into_iter().chain(more))
    }
}
