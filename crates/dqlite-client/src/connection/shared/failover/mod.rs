//! Continues a call on a new session, by the rules of [`Successor`].
//!
//! The new session is a connection of its own until it has the settings, and the answer for a
//! request in doubt. Only then it replaces the lost one. So a call that fails or is dropped leaves
//! the connection lost, and the next call finds the same successor.

mod next_step;

use std::future::poll_fn;
use std::mem;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::{Duration, Instant};

use dqlite_proto::outcome::RequestContext;
use dqlite_proto::session::{Answer, Doubt, Successor};
use dqlite_proto::sql::StatementKind;
use dqlite_proto::{Outcome, Retry};

use self::next_step::{Ended, NextStep};
use super::driver::Driver;
use super::{ConnectionCore, SessionSetup};
use crate::backoff::Backoff;
use crate::clock;
use crate::error::{Error, ErrorKind, Result};
use crate::statement::execution::{Plan, StatementResult};
use crate::statement::transaction_state::TransactionState;

/// The number of sessions that one call opens at most.
const MAX_SESSIONS: u32 = 8;
/// A request that has crashed a leader must not crash all nodes.
const MAX_REPEATS_AFTER_CRASH: u32 = 1;
/// The pauses before the second and later sessions of a call.
const PAUSE_FIRST: Duration = Duration::from_millis(40);
const MAX_PAUSE: Duration = Duration::from_millis(500);

/// What the caller knows of the transaction of a lost session, if that had one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LostTransaction {
    /// No call has failed yet.
    Unreported,
    /// A call has failed, so the transaction must not begin again. Its statements fail.
    Reported,
    /// The caller has ended it. The next statement opens a new session.
    Ended,
}

/// The attempts of one call.
#[derive(Debug)]
pub(super) struct Attempts {
    deadline: Instant,
    sessions: u32,
    crashes: u32,
    pauses: Option<Backoff>,
}

/// A request whose attempt has failed.
struct Failed<'p, 's> {
    /// `None` if the request is no statement.
    plan: Option<&'p Plan<'s>>,
    call: RequestContext,
    /// The state before the attempt.
    before: TransactionState,
}

/// What a new session has found out.
enum Found {
    /// The request has had no effect, and is sent again.
    NoEffect,
    /// The reply that was lost.
    Reply(Result<StatementResult>),
}

/// Why a call cannot go on with a new session.
enum Obstacle {
    /// The new session has ended, too.
    LostAgain,
    NoSession(Error),
    /// The request has had no effect, but must not be sent again.
    Absent(Outcome, Retry),
    /// The first error stands.
    Unknown,
}

impl Attempts {
    pub(super) const fn until(deadline: Instant) -> Self {
        Self {
            deadline,
            sessions: 0,
            crashes: 0,
            pauses: None,
        }
    }

    /// Returns the pause before the next session; `None` if the call must end.
    fn next_pause(&mut self) -> Option<Duration> {
        let left = self.deadline.saturating_duration_since(clock::now());
        if self.sessions == MAX_SESSIONS || left.is_zero() {
            return None;
        }
        self.sessions += 1;

        let Some(pauses) = &mut self.pauses else {
            self.pauses = Some(Backoff::new(PAUSE_FIRST, MAX_PAUSE, fastrand::u64(..)));
            return Some(Duration::ZERO);
        };
        Some(pauses.next(left))
    }

    const fn may_repeat(&self) -> bool {
        self.crashes <= MAX_REPEATS_AFTER_CRASH
    }
}

impl<D: Driver> ConnectionCore<D> {
    /// Starts a session that inherits nothing, as that of a new connection.
    pub(crate) async fn reconnect(&mut self) -> Result<()> {
        let deadline = self.reconnection_deadline();
        let new = self.open_next(&Successor::default(), deadline).await?;
        self.close_near();
        self.replace_session(new);
        Ok(())
    }

    /// Continues on a new session, with the settings and counters of this one. A transaction is
    /// lost. This is for calls that have their own retries.
    pub(crate) async fn resume(&mut self) -> Result<()> {
        self.close_near();
        let mut successor = self.driver.session_mut().successor();
        let (begun, deadline) = (clock::now(), self.reconnection_deadline());
        let new = self.open_next(&successor, deadline).await?;

        let last_row_id = self.inherited_row_id(&new, &successor);
        self.continue_on(new, successor.take_temporary_objects(), begun);
        self.last_row_id = last_row_id;
        Ok(())
    }

    /// Fails once if temporary objects have ended with an earlier session. A name in the next
    /// statement could otherwise mean another table.
    pub(super) fn report_lost_objects(&mut self) -> Result<()> {
        if self.lost_objects.is_empty() {
            return Ok(());
        }
        let objects = mem::take(&mut self.lost_objects);
        Err(Error::lost_objects(&objects))
    }

    /// Goes on after a failed attempt of a statement. Returns its reply if it has committed, and
    /// `None` if `plan` must be sent again.
    pub(super) async fn recover_statement(
        &mut self,
        error: Error,
        plan: &Plan<'_>,
        before: TransactionState,
        attempts: &mut Attempts,
    ) -> Result<Option<StatementResult>> {
        let failed = Failed {
            call: plan.call(),
            plan: Some(plan),
            before,
        };
        // Boxed: the search for the leader would make the future of each statement large.
        let found = Box::pin(self.recover(error, failed, attempts)).await?;

        match found {
            Found::NoEffect => {
                plan.check_for_session(self.state, self.driver.session().class())?;
                Ok(None)
            }
            Found::Reply(reply) => {
                self.record_survival(plan.fingerprint());
                let reply = reply?;
                Ok(Some(self.follow_row_id(plan, reply)))
            }
        }
    }

    /// Returns `Ok` if a failed request that changes nothing must be sent again.
    pub(super) async fn recover_request(
        &mut self,
        error: Error,
        call: RequestContext,
        attempts: &mut Attempts,
    ) -> Result<()> {
        let failed = Failed {
            plan: None,
            call,
            before: self.state,
        };
        Box::pin(self.recover(error, failed, attempts)).await?;
        Ok(())
    }

    async fn recover(
        &mut self,
        error: Error,
        failed: Failed<'_, '_>,
        attempts: &mut Attempts,
    ) -> Result<Found> {
        if self.falls_back(&error, failed.before) {
            return Ok(Found::NoEffect);
        }
        if !self.is_lost() || self.is_near() || matches!(self.setup, SessionSetup::Running) {
            return Err(error);
        }
        self.config.forget(self.driver.address());
        if error.kind() == ErrorKind::Lost && error.outcome() != Outcome::NotSent {
            attempts.crashes += 1;
        }

        let successor = self.driver.session_mut().successor();
        let objects = successor.clone().take_temporary_objects();
        let ended = self.ended_with(&successor, failed.before, !objects.is_empty());
        let step = match failed.plan.map(Plan::kind) {
            Some(StatementKind::Rollback) if successor.had_transaction() => NextStep::Fail,
            _ => NextStep::after(&error, failed.call, ended),
        };

        // These states hold if the call fails, or is dropped while it waits.
        self.report_lost_transaction(&successor, failed.plan);
        let settled = self.state;
        if self.rolls_back_if_dropped && settled != TransactionState::None {
            self.state = TransactionState::Dropped;
        }

        let begun = clock::now();
        let search = self.find_session(&successor, step, &failed, attempts);
        let result = self.unless_ended_early(search).await;
        self.state = settled;
        let (new, found) = match result.unwrap_or(Err(Obstacle::Unknown)) {
            Ok(found) => found,
            Err(obstacle) => return Err(self.give_up(error, obstacle)),
        };

        tracing::debug!(target: "dqlite", %error, "continuing on a new session");
        let last_row_id = match step {
            // The answer has given the session the counters before or after this request.
            NextStep::Ask(_) => self.last_row_id,
            _ => self.inherited_row_id(&new, &successor),
        };
        self.continue_on(new, objects, begun);
        self.last_row_id = last_row_id;
        if matches!(found, Found::NoEffect) {
            self.state = failed.before;
        }
        Ok(found)
    }

    fn ended_with<'s>(
        &self,
        successor: &'s Successor,
        before: TransactionState,
        has_objects: bool,
    ) -> Ended<'s> {
        let had_transaction = before != TransactionState::None
            || (successor.had_transaction() && self.lost_transaction != LostTransaction::Ended);

        match successor.begin() {
            _ if !had_transaction && has_objects => Ended::TemporaryObjects,
            _ if !had_transaction => Ended::Nothing,
            Some(sql) if self.lost_transaction == LostTransaction::Unreported => Ended::Begin(sql),
            _ => Ended::Transaction,
        }
    }

    /// Follows a failed request of the transaction. No statement of it can follow its end, even if
    /// the end has failed.
    fn report_lost_transaction(&mut self, successor: &Successor, plan: Option<&Plan<'_>>) {
        if !successor.had_transaction() || self.lost_transaction == LostTransaction::Ended {
            return;
        }
        self.lost_transaction = match plan.map(Plan::kind) {
            Some(StatementKind::Commit | StatementKind::Rollback) => LostTransaction::Ended,
            _ => LostTransaction::Reported,
        };
    }

    /// Opens sessions until one of them has taken the step.
    async fn find_session(
        &self,
        successor: &Successor,
        step: NextStep<'_>,
        failed: &Failed<'_, '_>,
        attempts: &mut Attempts,
    ) -> Result<(Self, Found), Obstacle> {
        let may_go_on = match step {
            NextStep::Fail => false,
            NextStep::Repeat | NextStep::BeginAgain(_) => attempts.may_repeat(),
            NextStep::Ask(_) => true,
        };
        if !may_go_on {
            return Err(Obstacle::Unknown);
        }

        while let Some(pause) = attempts.next_pause() {
            if !pause.is_zero() {
                D::sleep(pause).await;
            }
            match self.try_session(successor, step, failed, attempts).await {
                Err(Obstacle::LostAgain) => {}
                result => return result,
            }
        }
        Err(Obstacle::Unknown)
    }

    async fn try_session(
        &self,
        successor: &Successor,
        step: NextStep<'_>,
        failed: &Failed<'_, '_>,
        attempts: &Attempts,
    ) -> Result<(Self, Found), Obstacle> {
        let deadline = attempts.deadline;
        let opened = self.open_next(successor, deadline.min(self.reconnection_deadline()));
        let mut new = opened.await.map_err(Obstacle::of_preparation)?;

        let found = match (step, failed.plan) {
            (NextStep::BeginAgain(sql), _) => {
                let begun = new.begin_again(sql, successor, deadline).await;
                begun.map_err(Obstacle::of_preparation)?;
                Found::NoEffect
            }
            (NextStep::Ask(doubt), Some(plan)) => new.ask(plan, doubt, attempts).await?,
            (NextStep::Repeat, _) => Found::NoEffect,
            (NextStep::Ask(_) | NextStep::Fail, _) => return Err(Obstacle::Unknown),
        };
        Ok((new, found))
    }

    async fn begin_again(
        &mut self,
        sql: &str,
        successor: &Successor,
        deadline: Instant,
    ) -> Result<()> {
        if let Some(transaction) = successor.near_transaction() {
            return Ok(self.driver.session_mut().carry(transaction)?);
        }

        self.require_leader();
        let plan = self.internal_plan(sql, ())?;
        self.confirm_and_send(plan, deadline).await.map(drop)
    }

    /// Asks for the outcome of a statement of an earlier session.
    async fn ask(
        &mut self,
        plan: &Plan<'_>,
        doubt: Doubt,
        attempts: &Attempts,
    ) -> Result<Found, Obstacle> {
        let address = self.driver.address().clone();
        let session = self.driver.session_mut();
        let Ok(mut question) = plan.clone().ask(session, address.as_str(), &doubt) else {
            return Err(Obstacle::Unknown);
        };
        let error = match self.driver.run(&mut question, attempts.deadline).await {
            Ok(reply) => return Ok(Found::Reply(Ok(reply))),
            Err(error) => error,
        };

        let answer = match error.failure() {
            Some(failure) => Answer::of(failure),
            None if self.is_lost() && error.kind() != ErrorKind::Protocol => Answer::AskAgain,
            None => Answer::Unknown,
        };
        match answer {
            Answer::Reply => Ok(Found::Reply(Err(error))),
            Answer::Absent => match doubt.after_absence(plan.call()) {
                (_, Retry::Elsewhere) if attempts.may_repeat() => Ok(Found::NoEffect),
                (outcome, retry) => Err(Obstacle::Absent(outcome, retry)),
            },
            Answer::AskAgain => {
                self.config.forget(&address);
                Err(Obstacle::LostAgain)
            }
            Answer::Unknown => Err(Obstacle::Unknown),
        }
    }

    /// Returns the error of the call: the first one, with what is known by now.
    fn give_up(&mut self, first: Error, obstacle: Obstacle) -> Error {
        let error = match obstacle {
            Obstacle::Absent(outcome, retry) => first.after_absence(outcome, retry),
            Obstacle::NoSession(why) => first.with_failed_reconnection(why),
            Obstacle::LostAgain | Obstacle::Unknown => first,
        };
        if self.state != TransactionState::None && error.outcome() != Outcome::Unknown {
            self.last_error = Some((error.outcome(), error.retry()));
        }
        error
    }

    /// Returns `None` if the caller ends the call first.
    async fn unless_ended_early<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        let (mut ended, mut work) = (pin!(self.driver.ended_early()), pin!(work));
        poll_fn(|cx| match ended.as_mut().poll(cx) {
            Poll::Ready(()) => Poll::Ready(None),
            Poll::Pending => work.as_mut().poll(cx).map(Some),
        })
        .await
    }

    fn reconnection_deadline(&self) -> Instant {
        let deadline = clock::after(self.config.connect_timeout);
        self.limit.map_or(deadline, |limit| limit.min(deadline))
    }

    /// Opens another connection with the same hook and functions.
    async fn open_next(&self, successor: &Successor, deadline: Instant) -> Result<Self> {
        let hook = match &self.setup {
            SessionSetup::None => None,
            SessionSetup::Running => {
                return Err(Error::ended(self.driver.address().as_str(), None));
            }
            SessionSetup::Hook(hook) => Some(Arc::clone(hook)),
        };
        let functions = Arc::clone(&self.functions);
        Self::open_with(&self.config, hook, functions, successor, deadline).await
    }

    /// The row id that the server of `new` reports until its first insert.
    fn inherited_row_id(&self, new: &Self, successor: &Successor) -> Option<i64> {
        if !new.driver.session().has_receipts() {
            return Some(0);
        }
        let inherited = successor.counters().last_insert_id;
        inherited.filter(|_| inherited == self.last_row_id)
    }

    fn continue_on(&mut self, new: Self, objects: Vec<Box<str>>, lost_at: Instant) {
        let old = self.replace_session(new);
        self.last_gap = clock::now().saturating_duration_since(lost_at);
        self.lost_objects = old.lost_objects;
        self.lost_objects.extend(objects);
    }

    /// Returns the former connection.
    fn replace_session(&mut self, new: Self) -> Self {
        let mut old = mem::replace(self, new);
        // These belong to the call that reconnects.
        (self.within, self.limit) = (old.within, old.limit);
        self.near = mem::take(&mut old.near);
        self.migration = mem::take(&mut old.migration);
        self.rolls_back_if_dropped = old.rolls_back_if_dropped;
        self.driver.take_early_deadline(&mut old.driver);
        old
    }
}

impl Obstacle {
    /// Judges an error of the search for the leader, of the hook, of a setting or of the BEGIN.
    /// None of them has an effect that lasts beyond its session.
    fn of_preparation(error: Error) -> Self {
        let has_ended = match error.kind() {
            ErrorKind::Lost => true,
            ErrorKind::Rejected => error.retry() == Retry::Elsewhere,
            _ => false,
        };
        if has_ended {
            Self::LostAgain
        } else {
            Self::NoSession(error)
        }
    }
}
