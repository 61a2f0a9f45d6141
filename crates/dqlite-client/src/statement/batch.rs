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
use dqlite_proto::{Event, FailureKind, Request, Response, Session, Ticket, Violation};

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
    /// The statement failed.
    Statement,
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
        })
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

    /// Returns the error of a failed execution, which says more than the `last` error after it.
    pub(crate) fn first_error(self, last: Error) -> Error {
        match self.error {
            Some((ErrorOrigin::Statement, refused)) => refused,
            _ => last,
        }
    }

    /// Queues as many executions as the send window permits.
    fn fill(&mut self, session: &mut Session) {
        let BatchStage::Running { id, next } = &mut self.stage else {
            return;
        };
        while self.error.is_none() && self.remaining == RemainingSets::More {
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
            match session.queue_in_transaction(&request) {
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

    /// An INTERRUPT may roll the transaction back, so no execution follows it.
    fn stop(&mut self) -> bool {
        self.remaining = RemainingSets::Stopped;
        true
    }
}
