//! Takes the steps of the [`Decider`](crate::decider::Decider) after a failed request.
//!
//! The new session is a connection of its own until it is adopted, because the program's hook takes
//! a whole connection.

use std::future::poll_fn;
use std::mem;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Instant;

use dqlite_proto::Outcome;
use dqlite_proto::fresh::Refusal;
use dqlite_proto::outcome::RequestContext;
use dqlite_proto::session::{Doubt, Successor};

use super::driver::Driver;
use super::{ConnectionCore, SessionSetup};
use crate::clock;
use crate::decider::{Block, Call, Request, Socket, Step, Verdict};
use crate::error::{Error, Result};
use crate::statement::execution::{Plan, StatementResult};
use crate::statement::transaction_state::TransactionState;

/// A request whose attempt has failed.
struct Failed<'p, 's> {
    /// `None` if the request is no statement.
    plan: Option<&'p Plan<'s>>,
    context: RequestContext,
    /// The state before the attempt.
    before: TransactionState,
}

/// How a call goes on.
enum Sequel {
    /// The request has had no effect, and is sent again.
    SendAgain,
    /// The reply that was lost.
    Reply(Result<StatementResult>),
    RolledBack,
}

/// What the steps of a call have produced since the loss of its session.
struct Search<D> {
    successor: Successor,
    begun: Instant,
    /// The state of the transaction if the call fails.
    settled: TransactionState,
    new: Option<ConnectionCore<D>>,
    has_asked: bool,
    /// The result of the last step. Only a question has a reply.
    last: Result<StatementResult>,
}

impl<D: Driver> ConnectionCore<D> {
    /// Starts a session that inherits nothing, as that of a new connection.
    pub(crate) async fn reconnect(&mut self) -> Result<()> {
        let (nothing, deadline) = (Successor::default(), self.reconnection_deadline());
        let new = self.open_next(&nothing, deadline).await?;

        self.close_near();
        self.replace_session(new);
        self.decider.take_lost_objects();
        self.decider.replace_session(&nothing);
        Ok(())
    }

    /// Continues on a new session, with the settings and counters of this one. A transaction is
    /// lost. This is for calls that have their own retries.
    pub(crate) async fn resume(&mut self) -> Result<()> {
        self.close_near();
        let successor = self.driver.session_mut().successor();
        let (begun, deadline) = (clock::now(), self.reconnection_deadline());
        let mut new = self.open_next(&successor, deadline).await?;

        new.last_row_id = self.inherited_row_id(&new, &successor);
        self.replace_session(new);
        self.last_gap = clock::now().saturating_duration_since(begun);
        self.decider.replace_session(&successor);
        Ok(())
    }

    /// Fails once if temporary objects have ended with an earlier session.
    pub(super) fn report_lost_objects(&mut self) -> Result<()> {
        if !self.decider.has_lost_objects() {
            return Ok(());
        }
        Err(Error::lost_objects(&self.decider.take_lost_objects()))
    }

    /// Goes on after a failed attempt of a statement. Returns its reply if it has succeeded, and
    /// `None` if `plan` must be sent again.
    pub(super) async fn recover_statement(
        &mut self,
        error: Error,
        plan: &Plan<'_>,
        before: TransactionState,
        call: &mut Call,
    ) -> Result<Option<StatementResult>> {
        let failed = Failed {
            context: plan.call(),
            plan: Some(plan),
            before,
        };
        // Boxed: the search for the leader would make the future of each statement large.
        let sequel = Box::pin(self.recover(error, failed, call)).await?;

        match sequel {
            Sequel::SendAgain => {
                plan.check_for_session(self.transaction.state, self.driver.session().class())?;
                Ok(None)
            }
            Sequel::Reply(reply) => {
                self.record_survival(plan.fingerprint());
                let reply = reply?;
                Ok(Some(self.follow_row_id(plan, reply)))
            }
            Sequel::RolledBack => Ok(Some(StatementResult::default())),
        }
    }

    /// Returns `Ok` if a failed request that changes nothing must be sent again.
    pub(super) async fn recover_request(
        &mut self,
        error: Error,
        context: RequestContext,
        call: &mut Call,
    ) -> Result<()> {
        let failed = Failed {
            plan: None,
            context,
            before: self.transaction.state,
        };
        Box::pin(self.recover(error, failed, call)).await?;
        Ok(())
    }

    async fn recover(
        &mut self,
        error: Error,
        failed: Failed<'_, '_>,
        call: &mut Call,
    ) -> Result<Sequel> {
        let socket = if self.is_near() {
            Socket::Near
        } else if self.is_lost() {
            self.config.forget(self.driver.address());
            Socket::Lost(self.driver.session_mut().successor())
        } else {
            Socket::Live
        };

        let (request, setback) = (failed.request(), error.setback());
        match (self.decider).request_failed(call, request, setback, socket, clock::now()) {
            Step::LeaveNear(refusal) => {
                if refusal == Refusal::Node {
                    self.config.avoid_near_node();
                }
                self.transaction.state = failed.before;
                (self.transaction.last_error, self.transaction.first_error) = (None, None);
                Ok(Sequel::SendAgain)
            }
            Step::Wait(pause) => {
                D::sleep(pause).await;
                Ok(Sequel::SendAgain)
            }
            Step::RolledBack => Ok(Sequel::RolledBack),
            Step::Fail(Verdict::Stands(retry)) => Err(error.with_advice(retry)),
            step => self.continue_elsewhere(step, error, &failed, call).await,
        }
    }

    /// Takes steps until the call has a new session, or must fail.
    async fn continue_elsewhere(
        &mut self,
        mut step: Step,
        error: Error,
        failed: &Failed<'_, '_>,
        call: &mut Call,
    ) -> Result<Sequel> {
        let mut search = Search {
            successor: self.driver.session_mut().successor(),
            begun: clock::now(),
            settled: self.transaction.state,
            new: None,
            has_asked: false,
            last: Ok(StatementResult::default()),
        };

        loop {
            step = match step {
                Step::Open(_) | Step::BeginAgain(_) | Step::Carry(_) | Step::Ask(_) => {
                    self.try_step(step, failed, &mut search, call).await
                }
                Step::Adopt => {
                    tracing::debug!(target: "dqlite", %error, "continuing on a new session");
                    self.adopt(&mut search);
                    self.decider.step_succeeded(call)
                }
                Step::Send => {
                    self.transaction.state = failed.before;
                    return Ok(Sequel::SendAgain);
                }
                Step::Return => return Ok(Sequel::Reply(search.last)),
                Step::Fail(verdict) => return Err(self.give_up(error, verdict, search.last)),
                Step::Wait(_) | Step::LeaveNear(_) | Step::RolledBack => {
                    unreachable!("{step:?} follows only a request")
                }
            };
        }
    }

    /// Takes a step on the new session, and returns the next step.
    async fn try_step(
        &mut self,
        step: Step,
        failed: &Failed<'_, '_>,
        search: &mut Search<D>,
        call: &mut Call,
    ) -> Step {
        // This state holds if the call is dropped while it waits.
        if self.rolls_back_if_dropped && search.settled != TransactionState::None {
            self.transaction.state = TransactionState::Dropped;
        }
        let deadline = call.deadline().expect("each call has a deadline");
        let work = self.take_step(step, failed, search, deadline);
        let result = self.unless_ended_early(work).await;
        self.transaction.state = search.settled;

        let Some(result) = result else {
            return call.give_up();
        };
        search.last = result;
        let Err(error) = &search.last else {
            return self.decider.step_succeeded(call);
        };

        if let Some(new) = search.new.as_ref().filter(|it| it.is_lost()) {
            self.config.forget(new.driver.address());
        }
        (self.decider).step_failed(call, error.setback(), clock::now())
    }

    async fn take_step(
        &self,
        step: Step,
        failed: &Failed<'_, '_>,
        search: &mut Search<D>,
        deadline: Instant,
    ) -> Result<StatementResult> {
        if let Step::Open(pause) = step {
            search.new = None;
            if !pause.is_zero() {
                D::sleep(pause).await;
            }
            let deadline = deadline.min(self.reconnection_deadline());
            search.new = Some(self.open_next(&search.successor, deadline).await?);
            return Ok(StatementResult::default());
        }

        let new = search.new.as_mut().expect("a session was opened");
        match (step, failed.plan) {
            (Step::BeginAgain(sql), _) => {
                new.decider.require_leader();
                let plan = new.internal_plan(&sql, ())?;
                new.confirm_and_send(plan, deadline).await
            }
            (Step::Carry(transaction), _) => {
                new.driver.session_mut().carry(transaction)?;
                Ok(StatementResult::default())
            }
            (Step::Ask(doubt), Some(plan)) => {
                search.has_asked = true;
                new.ask(plan, &doubt, deadline).await
            }
            (step, _) => unreachable!("{step:?} needs no new session, or lacks its statement"),
        }
    }

    /// Asks for the outcome of a statement of an earlier session.
    async fn ask(
        &mut self,
        plan: &Plan<'_>,
        doubt: &Doubt,
        deadline: Instant,
    ) -> Result<StatementResult> {
        let address = self.driver.address().clone();
        let session = self.driver.session_mut();
        let mut question = plan.clone().ask(session, address.as_str(), doubt)?;
        self.driver.run(&mut question, deadline).await
    }

    fn adopt(&mut self, search: &mut Search<D>) {
        let mut new = search.new.take().expect("a session was opened");
        new.last_row_id = if search.has_asked {
            // The answer has given the session the counters before or after this request.
            self.last_row_id
        } else {
            self.inherited_row_id(&new, &search.successor)
        };

        self.replace_session(new);
        self.last_gap = clock::now().saturating_duration_since(search.begun);
    }

    /// Returns the error of the call: the first one, with what is known by now.
    fn give_up(&mut self, first: Error, verdict: Verdict, last: Result<StatementResult>) -> Error {
        let error = match (verdict, last) {
            (Verdict::NoSession(retry), Err(why)) => {
                first.with_advice(retry).with_failed_reconnection(why)
            }
            (Verdict::Stands(retry) | Verdict::NoSession(retry), _) => first.with_advice(retry),
            (Verdict::Absent(retry), _) => first.after_absence(Outcome::Refused, retry),
            (Verdict::Committed, _) => {
                self.last_row_id = None;
                first.after_commit()
            }
        };

        if self.transaction.state != TransactionState::None && error.outcome() != Outcome::Unknown {
            self.transaction.last_error = Some((error.outcome(), error.retry()));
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

    /// Takes what belongs to the session of `new`, and closes the present session.
    fn replace_session(&mut self, new: Self) {
        let mut old = mem::replace(&mut self.driver, new.driver);
        self.driver.take_early_deadline(&mut old);

        (self.cache, self.opened) = (new.cache, new.opened);
        self.last_row_id = new.last_row_id;
        self.transaction = new.transaction;
    }
}

impl Failed<'_, '_> {
    fn request(&self) -> Request {
        Request {
            kind: self.plan.map(Plan::kind),
            context: self.context,
            block: match self.before {
                TransactionState::None => Block::None,
                _ => Block::Open,
            },
        }
    }
}
