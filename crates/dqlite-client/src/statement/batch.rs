//! Pipelined execution of one statement with many parameter sets. No I/O.
//!
//! ```text
//! PREPARE ─► id    EXEC 0 ─ EXEC 1 ─ .. ─ EXEC k      a limited number without a reply
//!                     └─ replies arrive in order; after an error nothing more is sent, and the
//!                        outstanding replies are read
//! ```
//!
//! An error does not stop the requests that were already sent. Therefore a batch always runs in a
//! transaction, which is then rolled back.

use dqlite_proto::outcome::{self, Call};
use dqlite_proto::sql::Parameters;
use dqlite_proto::{
    Event, FailureKind, Outcome, Request, Response, Retry, Session, Ticket, Violation,
};

use crate::error::{Error, Result};
use crate::statement::execution::check_server_support;
use crate::statement::params::Params;
use crate::statement::parse::only_statement;
use crate::statement::prepared_cache::{Advice, Cache};
use crate::transaction_state::TransactionState;
use crate::transport::exchange::{Exchange, unexpected};

/// The total result of many executions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BatchResult {
    /// The number of parameter sets.
    pub executions: u64,
    /// The number of inserted, changed or deleted rows.
    pub rows_affected: u64,
}

/// A statement with many parameter sets.
pub(crate) struct BatchExecution<'s, I> {
    sql: &'s str,
    parameters: Parameters<'s>,
    sets: I,
    call: Call,
    address: String,
    /// True if an error rolls the transaction back (`OR ROLLBACK`). Then each execution waits for
    /// the previous one, because later ones would take effect on their own.
    one_by_one: bool,
    known: Option<u32>,
    stage: BatchStage,
    /// A parameter set for which the send window had no room.
    waiting: Option<dqlite_proto::Params>,
    remaining: RemainingSets,
    sent: u64,
    answered: u64,
    result: BatchResult,
    /// The first error.
    error: Option<(ErrorOrigin, Error)>,
    applied_after: Vec<u64>,
}

/// The parameter sets that are left.
#[derive(Clone, Copy, PartialEq, Eq)]
enum RemainingSets {
    More,
    Ended,
    /// The rest must not be sent.
    Stopped,
}

/// The origin of an error.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ErrorOrigin {
    /// The parameter set was invalid. It was not sent.
    Caller,
    /// The session ended, so later executions did not run.
    Session,
    /// The statement failed. This may have ended the transaction; later executions then took effect
    /// on their own.
    Statement,
}

/// The failure of a batch.
pub(crate) struct BatchError {
    pub(crate) error: Error,
    /// The successful executions after the failed one. They stay in effect if the server had ended
    /// the transaction.
    pub(crate) applied_after: Vec<u64>,
    /// True if there are further executions whose result is unknown.
    pub(crate) is_in_doubt: bool,
}

impl BatchError {
    /// An error without later executions.
    pub(crate) const fn alone(error: Error) -> Self {
        Self {
            error,
            applied_after: Vec::new(),
            is_in_doubt: false,
        }
    }

    /// Returns true if executions after the failed one may have taken effect.
    pub(crate) const fn may_leave_traces(&self) -> bool {
        self.is_in_doubt || !self.applied_after.is_empty()
    }

    /// The error if the server had already ended the transaction.
    pub(crate) fn applied(self) -> Error {
        match (self.is_in_doubt, self.applied_after.is_empty()) {
            (false, true) => self.error,
            (true, true) => self.in_doubt(),
            _ => partly_applied(self.error, &self.applied_after),
        }
    }

    /// The error if the state of the transaction is unknown.
    pub(crate) fn in_doubt(self) -> Error {
        if !self.may_leave_traces() {
            return self.error;
        }
        let text = "; if this error made the server roll the transaction back, later executions \
                    may have taken effect on their own";
        let error = self.error.with_suffix(text);
        error.with_outcome(Outcome::Unknown, Retry::No)
    }
}

#[derive(Clone, Copy)]
enum BatchStage {
    Preparing(Ticket),
    Running { id: u32, next: Option<Ticket> },
}

impl<'s, I> BatchExecution<'s, I>
where
    I: Iterator<Item: Params>,
{
    /// Plans the batch. Returns an error if the statement cannot be run this way.
    pub(crate) fn new(
        sql: &'s str,
        sets: I,
        session: &Session,
        cache: &mut Cache,
        address: String,
    ) -> Result<Self> {
        let statement = only_statement(sql)?;
        if !statement.kind.counts_rows() || statement.returning {
            let text = "only INSERT, REPLACE, UPDATE and DELETE can be run many times, \
                        without RETURNING";
            return Err(Error::usage(text));
        }
        check_server_support(
            &statement,
            TransactionState::Open,
            session.class().unwrap_or_default(),
        )?;
        let call = Call {
            effect: statement.effect(true),
            in_transaction: true,
            one_query: false,
        };
        let known = match cache.advise(sql) {
            Advice::Run(id) => Some(id),
            Advice::Text | Advice::Prepare => None,
        };
        Ok(Self {
            sql,
            one_by_one: statement.or_rollback,
            parameters: statement.parameters,
            sets,
            call,
            address,
            known,
            stage: BatchStage::Running { id: 0, next: None },
            waiting: None,
            remaining: RemainingSets::More,
            sent: 0,
            answered: 0,
            result: BatchResult::default(),
            error: None,
            applied_after: Vec::new(),
        })
    }

    /// Returns true if a conflict rolls the transaction back.
    pub(crate) const fn rolls_back(&self) -> bool {
        self.one_by_one
    }

    /// Queues the first requests. Returns the result if there are no parameter sets.
    pub(crate) fn start(&mut self, session: &mut Session) -> Result<Option<BatchResult>> {
        let Some(id) = self.known else {
            self.stage = BatchStage::Preparing(session.queue(&Request::Prepare { sql: self.sql })?);
            return Ok(None);
        };
        self.stage = BatchStage::Running { id, next: None };
        self.fill(session);
        self.result()
    }

    /// The id of the newly prepared statement, for the cache.
    pub(crate) const fn prepared(&self) -> Option<u32> {
        match self.stage {
            BatchStage::Running { id, .. } if self.known.is_none() => Some(id),
            _ => None,
        }
    }

    /// Combines the error of the transport with the first failed execution.
    pub(crate) fn batch_error(mut self, error: Error) -> BatchError {
        // A failed execution says more than the lost connection after it.
        let refused = self.error.take_if(|(of, _)| *of == ErrorOrigin::Statement);
        BatchError {
            is_in_doubt: refused.is_some() && self.sent > self.answered,
            error: refused.map_or(error, |(_, refused)| refused),
            applied_after: self.applied_after,
        }
    }

    /// Queues as many executions as the send window permits.
    fn fill(&mut self, session: &mut Session) {
        let BatchStage::Running { id, next } = &mut self.stage else {
            return;
        };
        while self.error.is_none() && self.remaining == RemainingSets::More {
            if self.one_by_one && self.sent > self.answered {
                return;
            }
            let params = match self.waiting.take() {
                Some(params) => params,
                None => match self.sets.next() {
                    None => {
                        self.remaining = RemainingSets::Ended;
                        return;
                    }
                    Some(set) => {
                        let mut params = dqlite_proto::Params::new();
                        if let Err(error) = set.write(&self.parameters, &mut params) {
                            self.error = Some((ErrorOrigin::Caller, error.with_index(self.sent)));
                            return;
                        }
                        params
                    }
                },
            };
            let request = Request::Exec {
                statement: *id,
                params: params.as_ref(),
            };
            match session.queue(&request) {
                Ok(ticket) => {
                    next.get_or_insert(ticket);
                    self.sent += 1;
                }
                Err(Violation::WindowFull) => {
                    self.waiting = Some(params);
                    return;
                }
                Err(violation) => {
                    let error = Error::from(violation).with_index(self.sent);
                    self.error = Some((ErrorOrigin::Caller, error));
                    return;
                }
            }
        }
    }

    fn result(&mut self) -> Result<Option<BatchResult>> {
        if self.answered < self.sent {
            return Ok(None);
        }
        match self.error.take() {
            Some((_, error)) => Err(error),
            None => Ok((self.remaining == RemainingSets::Ended).then_some(self.result)),
        }
    }

    /// Counts a reply. The next outstanding request now decides the outcome.
    fn count(&mut self, session: &Session) {
        self.answered += 1;
        if let BatchStage::Running { next, .. } = &mut self.stage {
            *next = session.first_wanted();
        }
    }

    /// Records a failed execution. The first one is reported.
    fn failed(&mut self, origin: ErrorOrigin, error: Error) {
        if !matches!(
            self.error,
            Some((ErrorOrigin::Session | ErrorOrigin::Statement, _))
        ) {
            self.error = Some((origin, error.with_index(self.answered)));
        }
    }
}

impl<I> Exchange for BatchExecution<'_, I>
where
    I: Iterator<Item: Params>,
{
    type Output = BatchResult;

    fn event(&mut self, session: &mut Session, event: Event) -> Result<Option<BatchResult>> {
        match event {
            Event::Reply {
                response: Response::Stmt { id, .. },
                ..
            } if matches!(self.stage, BatchStage::Preparing(_)) => {
                self.stage = BatchStage::Running { id, next: None };
            }
            Event::Reply {
                response: Response::Result { rows_affected, .. },
                ..
            } => {
                if matches!(self.error, Some((ErrorOrigin::Statement, _))) {
                    self.applied_after.push(self.answered);
                }
                self.result.executions += 1;
                self.result.rows_affected += rows_affected;
                self.count(session);
            }
            Event::Reply { .. } | Event::Rows { .. } => return Err(unexpected(&self.address)),
            Event::Failed { failure, .. } => {
                let verdict = outcome::of_failure(&failure, self.call());
                let error = Error::rejected(&self.address, failure, verdict, self.call());
                if matches!(self.stage, BatchStage::Preparing(_)) {
                    return Err(error);
                }
                let origin = match verdict.kind {
                    FailureKind::NotLeader
                    | FailureKind::LeadershipLost
                    | FailureKind::NoStatement => ErrorOrigin::Session,
                    _ => ErrorOrigin::Statement,
                };
                self.failed(origin, error);
                self.count(session);
            }
        }
        self.fill(session);
        self.result()
    }

    fn ticket(&self) -> Option<Ticket> {
        match self.stage {
            BatchStage::Preparing(ticket) => Some(ticket),
            BatchStage::Running { next, .. } => next,
        }
    }

    fn call(&self) -> Call {
        self.call
    }

    /// Requests after an INTERRUPT would take effect on their own.
    fn stop(&mut self) -> bool {
        self.remaining = RemainingSets::Stopped;
        true
    }
}

/// The error if executions after the failed one took effect on their own.
fn partly_applied(error: Error, applied_after: &[u64]) -> Error {
    let list: Vec<String> = applied_after.iter().take(8).map(u64::to_string).collect();
    let more = if applied_after.len() > 8 { ", .." } else { "" };
    let text = format!(
        "; the error made the server roll the transaction back, and the later executions \
         {}{more} took effect on their own",
        list.join(", ")
    );
    error
        .with_suffix(&text)
        .with_outcome(Outcome::Unknown, Retry::No)
}
