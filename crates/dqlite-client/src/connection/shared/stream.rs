//! Statements whose rows are read one by one.

use std::time::Instant;

use dqlite_proto::outcome::Effect;

use super::driver::Driver;
use super::{ConnectionCore, PendingStatement};
use crate::decider::Call;
use crate::error::{Error, ErrorKind, Result};
use crate::statement::execution::{Chunk, Plan, StatementResult, StreamingStatement};
use crate::transport::exchange::SLOW_READER_HINT;

/// A statement whose rows are being read.
#[derive(Debug)]
pub(crate) struct Stream {
    statement: StreamingStatement<'static>,
    call: PendingStatement,
    /// True while a call waits for rows, and after such a call was dropped.
    is_waiting: bool,
    ended: bool,
}

impl Stream {
    /// Returns true if there are no more rows.
    pub(crate) const fn has_ended(&self) -> bool {
        self.ended
    }
}

impl<D: Driver> ConnectionCore<D> {
    /// Starts a statement whose rows are read one by one.
    pub(crate) async fn stream(&mut self, plan: Plan<'_>) -> Result<Stream> {
        let deadline = self.deadline();
        self.roll_back_dropped(deadline).await?;

        let mut attempts = Call::until(Some(deadline));
        self.queue_stream(plan.into_owned(), &mut attempts, deadline)
            .await
    }

    /// Returns the next rows of a stream. Reads only as much as necessary.
    pub(crate) async fn next_chunk(&mut self, stream: &mut Stream) -> Result<Chunk> {
        if stream.is_waiting {
            stream.ended = true;
            let text = "the query has ended, because a wait for its next row was cancelled";
            return Err(Error::usage(text));
        }

        // After a dropped wait, `ended` must be false. The caller would take the rows as complete.
        let deadline = self.deadline();
        stream.is_waiting = true;
        let result = self.read_or_restart(stream, deadline).await;
        stream.is_waiting = false;

        stream.ended = is_last(&result);
        result
    }

    /// Ends a stream early. A read that was cut short has no effect on the transaction.
    pub(crate) fn detach(&mut self, stream: &Stream) {
        if !stream.ended {
            self.driver.abandon();
            if stream.call.effect == Effect::Read {
                self.transaction.state = stream.call.before.after_part_of_read();
            }
        }
    }

    /// Queues the statement, on a new session if this one has ended.
    async fn queue_stream(
        &mut self,
        plan: Plan<'static>,
        attempts: &mut Call,
        deadline: Instant,
    ) -> Result<Stream> {
        loop {
            self.report_lost_objects()?;
            let before = self.transaction.state;
            let error = match self.start_stream(plan.clone(), deadline).await {
                Err(error) => error,
                stream => return stream,
            };

            let recovered = self.recover_statement(error, &plan, before, attempts);
            if recovered.await?.is_some() {
                return Err(ended_by_query());
            }
        }
    }

    async fn start_stream(&mut self, mut plan: Plan<'static>, deadline: Instant) -> Result<Stream> {
        self.confirm_before(&mut plan, deadline).await?;
        if plan.effect() != Effect::Read {
            self.last_row_id = None;
        }

        let call = PendingStatement::of(self, &plan);
        let started = self.start(plan, deadline).await;
        let started = started.and_then(|running| running.ok_or_else(ended_by_query));
        match started {
            Ok(running) => Ok(Stream {
                statement: running.stream(),
                call,
                is_waiting: false,
                ended: false,
            }),
            Err(error) => {
                self.settle(call, Some(&error));
                Err(error)
            }
        }
    }

    /// Reads rows. Until the first one, the stream goes on with a new session if this one ends.
    async fn read_or_restart(&mut self, stream: &mut Stream, deadline: Instant) -> Result<Chunk> {
        let mut attempts = Call::until(Some(deadline));
        loop {
            let error = match self.read_chunk(stream, deadline).await {
                Err(error) if !stream.statement.has_rows() => error,
                Err(error) if error.kind() == ErrorKind::Lost => {
                    return Err(error.with_suffix(SLOW_READER_HINT));
                }
                result => return result,
            };

            let (plan, before) = (
                stream.statement.running().plan().clone(),
                stream.call.before,
            );
            let recovered = self.recover_statement(error, &plan, before, &mut attempts);
            if let Some(StatementResult { done, rows, .. }) = recovered.await? {
                let end = Some(done);
                return Ok(Chunk { rows, end });
            }

            let again = Box::pin(self.queue_stream(plan, &mut attempts, deadline)).await?;
            (stream.statement, stream.call) = (again.statement, again.call);
        }
    }

    async fn read_chunk(&mut self, stream: &mut Stream, deadline: Instant) -> Result<Chunk> {
        let result = self.driver.run(&mut stream.statement, deadline).await;

        // The first rows are an answer. The caller may never read to the end, and a later loss is
        // no crash: a server also closes the connection of a slow reader.
        if stream.statement.has_rows() {
            self.record_survival(stream.call.statement.take());
        }

        if is_last(&result) {
            self.keep_statement_of(stream.statement.running(), result.is_ok());
            self.settle(stream.call, result.as_ref().err());
        }
        result.map_err(|error| self.add_doubt(error, stream.statement.running()))
    }
}

fn is_last(result: &Result<Chunk>) -> bool {
    result.as_ref().map_or(true, |chunk| chunk.end.is_some())
}

/// The error of a query that ends a transaction, if that needs no session any more.
fn ended_by_query() -> Error {
    Error::usage(
        "the transaction has ended with its session, and has stored nothing; end a transaction \
         with execute(), not with a query",
    )
}
