//! PURE: the statement that each call of a holder begins with, and those that follow a read.

use std::time::Duration;

use dqlite_proto::Value::{self, Integer, Null, Text};

use super::search::{Search, Task};
use super::{Awaited, Holder, State, Step, Subject};
use crate::coordination::calls::{Action, Call, Ending, Finish, Statement};
use crate::coordination::lease::{self, Seen, Silence};
use crate::coordination::queue::{self, attempts};
use crate::coordination::{
    MIN_WRITE_TIMEOUT, keepalive_timeout, millis, next_run, renewal_timeout, schedule,
};

impl Holder {
    /// The first write of the caller's own transaction: it renews the lease, or completes the job.
    /// If the write changes no row, the row has another holder. The node ends the transaction when
    /// the renewals of this holder stop.
    pub fn guard(&self) -> Statement {
        match self.subject {
            Subject::Lease(_) => self.renewing_guard(),
            Subject::Job(_) => self.statement(attempts::GUARD, [self.history(), self.keepalive()]),
        }
    }

    /// Like [`Self::guard`], but a job stays running, so that it can get a result later.
    pub fn renewing_guard(&self) -> Statement {
        self.statement(
            self.either(lease::GUARD, attempts::RENEWING_GUARD),
            [self.keepalive()],
        )
    }

    /// The write that publishes the value of a lease, or completes a job with this result. If the
    /// write changes no row, the row has another holder.
    pub fn store(&self, value: Value) -> Statement {
        match self.subject {
            Subject::Lease(_) => self.statement(lease::PUBLISH, [value]),
            Subject::Job(_) => self.statement(attempts::COMPLETE, [self.history(), value]),
        }
    }

    /// One statement for the [`Call::Renew`] of this holder and of others of its kind. It returns
    /// the [id](Self::id) of each holder whose row it has renewed.
    pub fn renewal_with<'a>(&'a self, others: impl Iterator<Item = &'a Self>) -> Statement {
        let row = |it: &Self| [Text(it.name.clone()), Integer(it.own_id)];
        let params: Vec<_> = [self].into_iter().chain(others).flat_map(row).collect();
        let rows = vec!["(?, ?)"; params.len() / 2].join(", ");
        Statement {
            sql: self
                .either(lease::RENEW, attempts::RENEW)
                .join(&rows)
                .into(),
            params,
            columns: 1,
            timeout: Some(renewal_timeout(self.options.ttl)),
        }
    }

    pub(super) fn first_step(&self) -> Step {
        match (&self.call, &self.subject) {
            (Call::Acquire(_), Subject::Lease(_)) => {
                (Awaited::LeaseRow, self.by_name(lease::READ).reading(6))
            }
            (Call::Acquire(_), Subject::Job(search)) => self.search_step(*search),
            (Call::Renew, _) if let Some(error) = self.timeout_error() => {
                let timeout = Some(renewal_timeout(self.options.ttl));
                (Awaited::Timeout, self.own_failure(&error).within(timeout))
            }
            (Call::Renew, _) => (
                Awaited::Renewal,
                Action::Run(self.renewal_with([].into_iter())),
            ),
            (Call::Check, _) => (Awaited::Check, self.by_name(lease::READ).reading(4)),
            (Call::Release | Call::Abandon, _) if self.state == State::Free => {
                (Awaited::Nothing, Action::Finish(Finish::Done))
            }
            (Call::Release | Call::Abandon, Subject::Lease(_)) => {
                let timeout = Some(renewal_timeout(self.options.ttl));
                (
                    Awaited::End,
                    self.statement(lease::RELEASE, []).within(timeout),
                )
            }
            (Call::Release | Call::Abandon, _) => self.end_step(&Ending::Release(Duration::ZERO)),
            (Call::End(ending) | Call::Settle { ending, .. }, _) => self.end_step(ending),
        }
    }

    fn search_step(&self, search: Search) -> Step {
        let process = Text(self.process.clone());
        match search {
            Search::Look(_) => {
                let look = Statement::new(attempts::LOOK, [Text(self.name.clone()), process]);
                (Awaited::Look, look.reading(11))
            }
            Search::Listen { .. } => (Awaited::Listen, self.by_name(attempts::LISTEN).reading(4)),
            // A claim without a reply is repeated here, and returns the same job.
            Search::Claim(looked_at) => {
                let more = [self.ttl(), process, looked_at.map_or(Null, Integer)];
                (
                    Awaited::Claim,
                    self.statement(attempts::CLAIM, more).reading(4),
                )
            }
        }
    }

    pub(super) fn end_step(&self, ending: &Ending) -> Step {
        let statement = match ending {
            Ending::Completion(result) => self.store(result.clone()),
            Ending::Failure(error) => self.own_failure(error),
            Ending::Rejection(error) => self.failure(self.own_id, u32::MAX, error, Null),
            Ending::Release(delay) => self.statement(attempts::UNCLAIM, [Integer(millis(*delay))]),
            Ending::Interruption(_) if let Some(error) = self.timeout_error() => {
                self.own_failure(&error)
            }
            Ending::Interruption(_) => {
                let most = Integer(queue::FREE_INTERRUPTIONS);
                let interrupt = self.statement(attempts::INTERRUPT, [most]);
                return (Awaited::Interruption, Action::Run(interrupt));
            }
        };
        (Awaited::End, Action::Run(statement))
    }

    pub(super) fn after_read(&mut self, row: &[Option<i64>]) -> Step {
        let Subject::Lease(observation) = &mut self.subject else {
            unreachable!("only the waiter for a lease reads its row");
        };

        let seen = Seen::of(row);
        // The timeout of the call also bounds the wait for the write lock.
        let left = self.deadline.saturating_duration_since(self.now);
        let timeout = (self.call != Call::Acquire(None)).then(|| left.max(MIN_WRITE_TIMEOUT));
        let (token, renewals) = (Integer(seen.token), Integer(seen.renewals));

        let (awaited, statement) = match observation.step(seen, Silence::of(row), self.now) {
            lease::Step::Renew => (Awaited::Take { token: seen.token }, self.guard()),
            lease::Step::Take => {
                let more = [self.ttl(), token, renewals, Text(self.process.clone())];
                let token = seen.token.saturating_add(1);
                let take = self.statement(lease::TAKE, more).taking_over(seen.holder);
                (Awaited::Take { token }, take)
            }
            lease::Step::Warn => {
                let params = [Text(self.name.clone()), token, renewals];
                (Awaited::Nothing, Statement::new(lease::WARN, params))
            }
            lease::Step::Rewind => (Awaited::Nothing, self.by_name(lease::REWIND)),
            lease::Step::Wait(time) => return self.wait(time),
            lease::Step::PassLock if self.is_late() => return self.wait(Duration::ZERO),
            lease::Step::PassLock => (Awaited::Nothing, Statement::new(lease::PASS_LOCK, [])),
        };
        (awaited, statement.within(timeout))
    }

    pub(super) fn continue_search(&mut self, (search, task): (Search, Task)) -> Step {
        self.subject = Subject::Job(search);
        let statement = match task {
            Task::None => return self.first_step(),
            Task::Wait(time) => return self.wait(time),
            Task::Plan => {
                let read = self.by_name(schedule::READ);
                return (Awaited::Schedule, read.reading(schedule::READ_COLUMNS));
            }
            Task::Review => {
                let read = self.by_name(next_run::READ);
                return (Awaited::NextRun, read.reading(next_run::READ_COLUMNS));
            }
            Task::Rewind => self.by_name(attempts::REWIND),
            Task::Promote => self.by_name(attempts::PROMOTE),
            Task::Warn(it) => self.statement_of(attempts::WARN, it.claim, [Integer(it.due_at)]),
            Task::Expire(it) => {
                let expiry = self.failure(it.claim, it.attempt, queue::EXPIRED, Integer(it.due_at));
                expiry.taking_over(Some(it.claim))
            }
        };
        (Awaited::Nothing, Action::Run(statement))
    }

    pub(super) fn after_schedule(&self, row: &[Value]) -> Step {
        match schedule::plan(row, &self.process) {
            Some(statement) => (Awaited::Nothing, Action::Run(statement)),
            None => self.first_step(),
        }
    }

    pub(super) fn after_next_run(&self, row: &[Value]) -> Step {
        match next_run::review(row) {
            Some(statement) => (Awaited::Nothing, Action::Run(statement)),
            None => self.first_step(),
        }
    }

    fn wait(&self, time: Duration) -> Step {
        let action = match self.call {
            Call::Acquire(None) => Action::Wait(time),
            _ if self.is_late() => Action::Finish(Finish::TimedOut),
            _ => Action::Wait(time.min(self.deadline - self.now)),
        };
        (Awaited::Nothing, action)
    }

    fn timeout_error(&self) -> Option<String> {
        let timeout = self
            .options
            .timeout
            .filter(|_| self.has_timed_out(self.now))?;
        Some(format!(
            "the attempt has exceeded its timeout of {timeout:?}"
        ))
    }

    fn own_failure(&self, error: &str) -> Statement {
        self.failure(self.own_id, self.attempt, error, Null)
    }

    fn failure(&self, claim: i64, attempt: u32, error: &str, due_at: Value) -> Statement {
        let error = Text(queue::stored_error(error));
        let Some(pause) = self.options.pause_after(attempt) else {
            let max_dead = Integer(self.options.max_dead.into());
            return self.statement_of(attempts::BURY, claim, [max_dead, error, due_at]);
        };
        let is_next_last = Integer((attempt + 1 == self.options.attempts).into());
        let more = [Integer(millis(pause)), error, due_at, is_next_last];
        self.statement_of(attempts::POSTPONE, claim, more)
    }

    fn ttl(&self) -> Value {
        Integer(millis(self.options.ttl))
    }

    fn keepalive(&self) -> Value {
        Integer(millis(keepalive_timeout(self.options.ttl)))
    }

    fn history(&self) -> Value {
        Integer(self.options.history.into())
    }

    fn by_name(&self, sql: &'static str) -> Statement {
        Statement::new(sql, [Text(self.name.clone())])
    }

    pub(super) fn statement<const N: usize>(
        &self,
        sql: &'static str,
        more: [Value; N],
    ) -> Statement {
        self.statement_of(sql, self.own_id, more)
    }

    fn statement_of<const N: usize>(
        &self,
        sql: &'static str,
        id: i64,
        more: [Value; N],
    ) -> Statement {
        let row = [Text(self.name.clone()), Integer(id)];
        Statement::new(sql, row.into_iter().chain(more))
    }
}
