//! Decides how a call goes on after an error. PURE.

use std::time::{Duration, Instant};

use dqlite_proto::fresh::Refusal;
use dqlite_proto::outcome::{Effect, RequestContext};
use dqlite_proto::session_state;
use dqlite_proto::sql::StatementKind;
use dqlite_proto::{Answer, Doubt, FailureKind, Outcome, Retry, Successor};

use super::steps::{Block, Cause, Request, Setback, Socket, Step, Verdict};
use super::{Decider, LostTransaction};
use crate::support::backoff::Backoff;

/// A request that has crashed a leader must not crash all nodes.
const MAX_REPEATS_AFTER_CRASH: u32 = 1;
/// The first and the longest pause while the database is locked.
const BUSY_PAUSES: (Duration, Duration) = (Duration::from_millis(2), Duration::from_millis(100));
/// The same between the sessions of a call. The first session has no pause.
const SEARCH_PAUSES: (Duration, Duration) = (Duration::from_millis(40), Duration::from_millis(500));

/// The attempts of one request.
#[derive(Debug)]
pub struct Call {
    deadline: Option<Instant>,
    /// The end of the attempts while the database is locked.
    busy_until: Option<Instant>,
    busy_pauses: Option<Backoff>,
    search_pauses: Option<Backoff>,
    /// The number of sessions that the call has asked for.
    sessions: u32,
    /// The number of sessions that have ended while a server had the request.
    crashes: u32,
    /// Present while the call has no session.
    recovery: Option<Box<Recovery>>,
}

/// The search of a call for a new session.
#[derive(Debug)]
struct Recovery {
    successor: Successor,
    context: RequestContext,
    ended: Ended,
    goal: Goal,
    stage: Stage,
    until: Instant,
    /// The advice if the search fails.
    retry: Retry,
}

/// What has ended with a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Ended {
    Nothing,
    /// Temporary objects, but no transaction.
    TemporaryObjects,
    /// A transaction in which only its BEGIN has run.
    Begin,
    Transaction,
}

/// What the new session is for.
#[derive(Clone, Copy, Debug)]
enum Goal {
    /// The request is sent again.
    Repeat,
    /// The same, after the BEGIN of its transaction.
    BeginAgain,
    /// The leader is asked for the outcome of the request.
    Ask(Doubt),
}

/// The step whose result the driver reports next.
#[derive(Debug)]
enum Stage {
    Opening,
    Beginning,
    Asking(Doubt),
    /// This step follows.
    Adopting(Step),
}

impl Call {
    /// A call that ends at `deadline`, if it has one.
    pub const fn until(deadline: Option<Instant>) -> Self {
        Self {
            deadline,
            busy_until: None,
            busy_pauses: None,
            search_pauses: None,
            sessions: 0,
            crashes: 0,
            recovery: None,
        }
    }

    /// Lets the call send its request again until `time` while the database is locked.
    #[must_use]
    pub const fn waiting_for_lock(mut self, time: Instant) -> Self {
        self.busy_until = Some(time);
        self
    }

    /// The time at which the call ends.
    pub const fn deadline(&self) -> Option<Instant> {
        self.deadline
    }

    /// Ends the search for a session, because the program has interrupted it.
    ///
    /// # Panics
    ///
    /// If the last step of the call did not ask for a report.
    pub fn give_up(&mut self) -> Step {
        let recovery = self.recovery.take().expect("a step has run");
        Step::Fail(Verdict::Stands(recovery.retry))
    }
}

impl Decider {
    /// Decides what follows the failure of a request.
    pub fn request_failed(
        &mut self,
        call: &mut Call,
        request: Request,
        setback: Setback<'_>,
        socket: Socket,
        now: Instant,
    ) -> Step {
        match socket {
            Socket::Near => self.after_near_failure(setback),
            Socket::Live => self.after_refusal(call, request, setback, now),
            Socket::Lost(successor) => self.after_loss(call, request, setback, successor, now),
        }
    }

    /// Decides what follows a step that has succeeded.
    ///
    /// # Panics
    ///
    /// If the last step of the call did not ask for a report.
    pub fn step_succeeded(&mut self, call: &mut Call) -> Step {
        let recovery = call.recovery.as_mut().expect("a step has run");

        match (&recovery.stage, recovery.goal) {
            // Another task has ended the transaction meanwhile, so nobody would end the new one.
            (Stage::Beginning, _) if self.lost_transaction == LostTransaction::Ended => {
                Step::Fail(Verdict::Stands(recovery.retry))
            }
            (Stage::Opening, Goal::Repeat) | (Stage::Beginning, _) => recovery.adopt(Step::Send),
            (Stage::Opening, Goal::BeginAgain) => recovery.begin_again(),
            (Stage::Opening, Goal::Ask(doubt)) => {
                recovery.stage = Stage::Asking(doubt);
                Step::Ask(doubt)
            }
            (Stage::Asking(_), _) => recovery.adopt(Step::Return),
            (Stage::Adopting(next), _) => {
                let next = next.clone();
                self.replace_session(&recovery.successor);
                call.recovery = None;
                next
            }
        }
    }

    /// Decides what follows a step that has failed.
    ///
    /// # Panics
    ///
    /// If the last step of the call did not ask for a report.
    pub fn step_failed(&mut self, call: &mut Call, setback: Setback<'_>, now: Instant) -> Step {
        let recovery = call.recovery.as_ref().expect("a step has run");
        if let Stage::Asking(doubt) = recovery.stage {
            return self.after_question(call, doubt, setback.cause, now);
        }

        // No hook, setting or BEGIN has an effect that lasts beyond its session.
        match setback.cause {
            Cause::Loss => self.open_next(call, now),
            Cause::Failure(_) if setback.retry == Retry::Elsewhere => self.open_next(call, now),
            Cause::Failure(_) | Cause::Other => Step::Fail(Verdict::NoSession(recovery.retry)),
        }
    }

    fn after_near_failure(&mut self, setback: Setback<'_>) -> Step {
        let refusal = match setback.cause {
            // An interrupt that allows a retry is neither a timeout nor an operator's order.
            Cause::Failure(failure) if failure.kind() == FailureKind::Interrupted => {
                (setback.retry != Retry::No).then_some(Refusal::Statement)
            }
            Cause::Failure(failure) => Refusal::of(failure),
            Cause::Loss => Some(Refusal::Node),
            Cause::Other => None,
        };
        let Some(refusal) = refusal else {
            return Step::Fail(Verdict::Stands(setback.retry));
        };

        self.require_leader();
        Step::LeaveNear(refusal)
    }

    /// Follows a failure that has left the session with the leader open.
    fn after_refusal(
        &mut self,
        call: &mut Call,
        request: Request,
        setback: Setback<'_>,
        now: Instant,
    ) -> Step {
        let stands = Step::Fail(Verdict::Stands(setback.retry));
        let Cause::Failure(failure) = setback.cause else {
            return stands;
        };

        // A refused COMMIT leaves its transaction open. Any other statement may have ended it.
        let is_commit = request.kind == Some(StatementKind::Commit);
        if request.context.in_transaction && !is_commit {
            return stands;
        }

        let pause = match (failure.kind(), setback.retry) {
            (FailureKind::Busy | FailureKind::InProgress, Retry::Here) => {
                self.busy_pause(call, now)
            }
            _ => None,
        };
        match pause {
            Some(pause) if call.deadline.is_none_or(|it| now + pause < it) => Step::Wait(pause),
            _ => stands,
        }
    }

    fn after_loss(
        &mut self,
        call: &mut Call,
        request: Request,
        setback: Setback<'_>,
        successor: Successor,
        now: Instant,
    ) -> Step {
        let ended = self.ended_with(&successor, request.block);
        if matches!(setback.cause, Cause::Loss) && setback.outcome != Outcome::NotSent {
            call.crashes += 1;
        }

        // This state holds if the call fails, or is dropped while it waits. A program that catches
        // the error would otherwise commit the rest of its transaction without this statement.
        if successor.had_transaction() {
            self.report_lost_transaction(request.kind);
        }

        let is_rollback = request.kind == Some(StatementKind::Rollback);
        if is_rollback && successor.had_transaction() && !matches!(setback.cause, Cause::Other) {
            return Step::RolledBack;
        }

        // A statement of a lost transaction cannot run alone, here or elsewhere.
        let retry = match (ended, setback.retry) {
            (Ended::Begin | Ended::Transaction, Retry::Here | Retry::Elsewhere) => {
                Retry::Transaction
            }
            (_, retry) => retry,
        };

        let goal = match Goal::after(setback, request.context, ended) {
            Some(goal @ Goal::Ask(_)) => goal,
            Some(goal) if call.crashes <= MAX_REPEATS_AFTER_CRASH => goal,
            _ => return Step::Fail(Verdict::Stands(retry)),
        };
        call.recovery = Some(Box::new(Recovery {
            successor,
            context: request.context,
            ended,
            goal,
            stage: Stage::Opening,
            until: call.deadline.unwrap_or(now + self.policy.search_time),
            retry,
        }));
        self.open_next(call, now)
    }

    fn ended_with(&self, successor: &Successor, block: Block) -> Ended {
        let is_open =
            successor.had_transaction() && self.lost_transaction != LostTransaction::Ended;
        if block == Block::None && !is_open {
            return match successor.temporary_objects() {
                [] => Ended::Nothing,
                _ => Ended::TemporaryObjects,
            };
        }

        let is_sound =
            block != Block::Broken && self.lost_transaction == LostTransaction::Unreported;
        if is_sound && successor.begin().is_some() {
            Ended::Begin
        } else {
            Ended::Transaction
        }
    }

    /// No statement of a transaction can follow its end, even if the end has failed.
    fn report_lost_transaction(&mut self, kind: Option<StatementKind>) {
        let is_end = match kind {
            Some(StatementKind::Rollback) => true,
            Some(StatementKind::Commit) => self.policy.failed_commit_ends_transaction,
            _ => false,
        };

        if is_end {
            self.lost_transaction = LostTransaction::Ended;
        } else if self.lost_transaction == LostTransaction::Unreported {
            self.lost_transaction = LostTransaction::Reported;
        }
    }

    fn after_question(
        &mut self,
        call: &mut Call,
        doubt: Doubt,
        cause: Cause<'_>,
        now: Instant,
    ) -> Step {
        let may_repeat = call.crashes <= MAX_REPEATS_AFTER_CRASH;
        let recovery = call.recovery.as_mut().expect("a question was asked");
        let answer = match cause {
            Cause::Failure(failure) if session_state::is_committed(failure) => {
                return recovery.adopt(Step::Fail(Verdict::Committed));
            }
            Cause::Failure(failure) => Answer::of(failure),
            Cause::Loss => Answer::AskAgain,
            Cause::Other => Answer::Unknown,
        };

        match answer {
            Answer::Reply => recovery.adopt(Step::Return),
            Answer::AskAgain => self.open_next(call, now),
            Answer::Unknown => Step::Fail(Verdict::Stands(recovery.retry)),
            Answer::Absent => match doubt.after_absence(recovery.context).1 {
                // A transaction that has not committed stays with its lost session until the
                // program ends it. On the new session, its later statements would run alone.
                _ if recovery.ended == Ended::Transaction => {
                    Step::Fail(Verdict::Absent(Retry::Transaction))
                }
                Retry::Elsewhere if may_repeat => recovery.adopt(Step::Send),
                // Only the new session has the counters from before the request.
                retry => recovery.adopt(Step::Fail(Verdict::Absent(retry))),
            },
        }
    }

    /// Asks for another session, if the call may have one.
    fn open_next(&mut self, call: &mut Call, now: Instant) -> Step {
        let pause = self.search_pause(call);
        let recovery = call.recovery.as_mut().expect("the call has no session");

        // The first search is made even without time, so that its error says what has failed.
        let is_late = call.sessions > 0 && now + pause >= recovery.until;
        if is_late || call.sessions >= self.policy.max_sessions {
            return Step::Fail(Verdict::Stands(recovery.retry));
        }

        call.sessions += 1;
        recovery.stage = Stage::Opening;
        Step::Open(pause)
    }

    fn search_pause(&mut self, call: &mut Call) -> Duration {
        if let Some(pauses) = &mut call.search_pauses {
            return pauses.next(Duration::MAX);
        }

        call.search_pauses = Some(self.pauses(SEARCH_PAUSES));
        Duration::ZERO
    }

    fn busy_pause(&mut self, call: &mut Call, now: Instant) -> Option<Duration> {
        let left = call.busy_until?.saturating_duration_since(now);
        if left.is_zero() {
            return None;
        }

        let pauses = (call.busy_pauses).get_or_insert_with(|| self.pauses(BUSY_PAUSES));
        Some(pauses.next(Duration::MAX).min(left))
    }

    fn pauses(&mut self, (first, max): (Duration, Duration)) -> Backoff {
        Backoff::new(first, max, self.random.u64(..))
    }
}

impl Recovery {
    fn adopt(&mut self, next: Step) -> Step {
        self.stage = Stage::Adopting(next);
        Step::Adopt
    }

    fn begin_again(&mut self) -> Step {
        self.stage = Stage::Beginning;
        if let Some(transaction) = self.successor.near_transaction() {
            return Step::Carry(transaction);
        }

        let begin = self.successor.begin().expect("only a BEGIN has run");
        Step::BeginAgain(begin.into())
    }
}

impl Goal {
    /// Returns `None` if the call must fail.
    fn after(setback: Setback<'_>, context: RequestContext, ended: Ended) -> Option<Self> {
        // Without advice, a node has ended the statement on purpose, or the program has seen rows.
        let is_unknown = setback.outcome == Outcome::Unknown;
        if matches!(setback.cause, Cause::Other) || (setback.retry == Retry::No && !is_unknown) {
            return None;
        }

        match (ended, setback.doubt) {
            // The outcome does not matter, because nothing commits without a COMMIT.
            (Ended::Begin, _) => Some(Self::BeginAgain),
            (Ended::Transaction, _) if context.effect != Effect::Commit => None,
            (_, Some(doubt)) if is_unknown => Some(Self::Ask(doubt)),
            (Ended::Transaction, _) => None,
            _ if is_unknown => None,
            // The request belongs to a transaction that another task has ended since.
            _ if setback.retry == Retry::Transaction => None,
            // The refused write has called a function of the program.
            (Ended::Nothing, Some(doubt)) if doubt.was_seen() => None,
            // With temporary objects, the next attempt reports their loss and sends nothing.
            (Ended::Nothing | Ended::TemporaryObjects, _) => Some(Self::Repeat),
        }
    }
}
