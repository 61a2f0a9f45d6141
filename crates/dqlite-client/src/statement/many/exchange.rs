//! Drives [`Executions`] with the parameter sets of a Rust iterator.

use dqlite_proto::outcome::{self, Effect, RequestContext};
use dqlite_proto::sql::Parameters;
use dqlite_proto::{Event, FailureKind, Session, Ticket};

use super::{BatchResult, Executions};
use crate::error::{Error, Result};
use crate::statement::params::Params;
use crate::transport::exchange::Exchange;

/// A running `execute_many`.
pub(crate) struct ExecuteMany<'s, I> {
    pub(crate) executions: Executions,
    pub(crate) parameters: Parameters<'s>,
    pub(crate) sets: I,
    pub(crate) address: String,
    /// The error of the failed set with the lowest index.
    pub(crate) error: Option<Error>,
}

impl<I: Iterator<Item: Params>> ExecuteMany<'_, I> {
    /// Queues as many executions as the send window permits. Returns the result at the end.
    pub(crate) fn advance(&mut self, session: &mut Session) -> Result<Option<BatchResult>> {
        if self.executions.has_room()
            && let Err(error) = self.fill(session)
        {
            self.executions.stop();
            self.error = Some(error);
        }
        if !self.executions.is_over() {
            return Ok(None);
        }
        match self.error.take() {
            Some(error) => Err(error),
            // Only the deadline stops the executions without an error. The transport reports it.
            None => Ok((!self.executions.is_stopped).then_some(self.executions.result)),
        }
    }

    /// Returns the error of a failed execution, which says more than the `last` error after it. A
    /// failure that only reports the end of the session does not.
    pub(crate) fn first_error(self, last: Error) -> Error {
        use FailureKind::{LeadershipLost, NoStatement, NotLeader};
        match self.error.as_ref().and_then(Error::failure_kind) {
            None | Some(NotLeader | LeadershipLost | NoStatement) => last,
            Some(_) => self.error.unwrap_or(last),
        }
    }

    fn fill(&mut self, session: &mut Session) -> Result<()> {
        loop {
            while self.executions.needs_set() {
                let index = self.executions.pushed() as u64;
                let encoded = self.sets.next().map(|set| {
                    let mut params = dqlite_proto::Params::new();
                    set.write(&self.parameters, &mut params).map(|()| params)
                });
                let set = encoded.transpose().map_err(|e| e.with_index(index))?;
                self.executions.push(set);
            }
            let index = self.executions.sent() as u64;
            let queued = self.executions.queue(session);
            if !queued.map_err(|violation| Error::from(violation).with_index(index))? {
                return Ok(());
            }
        }
    }
}

impl<I: Iterator<Item: Params>> Exchange for ExecuteMany<'_, I> {
    type Output = BatchResult;

    fn event(&mut self, session: &mut Session, event: Event) -> Result<Option<BatchResult>> {
        let (call, status) = (self.call(), session.status_after_failure());
        if let Some(refusal) = self.executions.event(&event, call, status)
            && self.error.as_ref().and_then(Error::failure).is_none()
        {
            let verdict = outcome::of_failure(&refusal.failure, call);
            let error = Error::rejected(&self.address, refusal.failure, verdict, call);
            self.error = Some(match refusal.index {
                Some(index) => error.with_index(index as u64),
                None => error,
            });
        }
        self.advance(session)
    }

    fn ticket(&self) -> Option<Ticket> {
        self.executions.tickets().next()
    }

    fn call(&self) -> RequestContext {
        RequestContext {
            effect: Effect::Write,
            in_transaction: true,
            one_query: false,
        }
    }

    /// An INTERRUPT may roll the transaction back, so no execution follows it.
    fn stop(&mut self) -> bool {
        self.executions.stop();
        true
    }
}
