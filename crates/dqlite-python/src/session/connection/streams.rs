//! The unfinished results of a connection.

use std::time::Instant;

use dqlite_client::internal::fd::SLOW_READER_HINT;
use dqlite_proto::outcome::SessionAfter;
use dqlite_proto::{Event, Progress, Ticket};
use pyo3::prelude::*;

use super::{Connection, ConnectionState, DRAIN_TIMEOUT, cancel_request};
use crate::errors::Loss;
use crate::session::pending_statement::PendingStatement;
use crate::session::row_stream::{OpenStream, Stream};

/// The effect of an event on the streams of a connection.
pub(crate) enum StreamEvent {
    /// The event belongs to no stream.
    Unrelated(Event),
    /// The event was handled.
    Handled,
    /// The connection cannot be used any more.
    ConnectionBroken(Loss),
    /// The server has ended the session, or may have ended its transaction.
    SessionOver,
}

/// Handles an event if it belongs to a stream. `defers` is true for a blocking call that reads the
/// rows only to reach its own reply.
pub(crate) fn stream_event(
    py: Python<'_>,
    connection: &Connection,
    event: Event,
    defers: bool,
) -> StreamEvent {
    let ticket = event.ticket();
    let mut state = connection.state();
    let Some(at) = state.streams.iter().position(|one| one.ticket == ticket) else {
        return StreamEvent::Unrelated(event);
    };
    let stream = state.streams[at].stream.clone_ref(py);
    let stream = stream.bind(py).get();

    match event {
        Event::Rows { frame, done, .. } => {
            let ended = if done { state.streams.remove(at) } else { None };
            if let Some(ended) = &ended {
                drop(state);
                connection.succeeded(&ended.call);
                state = connection.state();
            }

            let crowded = state
                .link()
                .is_some_and(|link| link.session().pending() > 1);
            drop(state);
            let taken = if defers {
                stream.defer(py, &frame)
            } else {
                stream.push(py, &frame)
            };

            let mut state = connection.state();
            let checked = match taken {
                Ok(()) => connection.check_rows(stream.seen()),
                Err(error) => Err(Loss::Protocol(error.to_string())),
            };
            if let Err(why) = checked {
                // Only open streams get the error of the connection, and this one must get it
                // after its last message, too.
                state.streams.extend(ended);
                return StreamEvent::ConnectionBroken(why);
            }

            if crowded && !done && stream.is_overflowing() {
                state.streams.retain(|one| one.ticket != ticket);
                state.abandon_read(ticket);
                drop(state);
                stream.fail(py, stream.overflow(py));
            }
            StreamEvent::Handled
        }
        // A query is answered by rows or a failure.
        Event::Reply { .. } => StreamEvent::Handled,
        Event::Failed { failure, .. } => {
            let Some(OpenStream { call, .. }) = state.streams.remove(at) else {
                return StreamEvent::Handled;
            };

            let verdict = call.verdict(&failure);
            // No call is under way that could mark the transaction as broken, and a server that
            // reports no status would run the next statement outside of the transaction.
            let is_unprotected = verdict.after == SessionAfter::TransactionUnknown
                && state.status_after_failure.is_none();
            let callee = state.callee.as_ref().map(|it| it.clone_ref(py));
            drop(state);

            let error = call.failure(py, &failure, &connection.address);
            if let Some(callee) = callee {
                // The error is complete without its cause.
                let _ = callee.call_method1(py, "add_cause", (error.value(py),));
            }
            stream.fail(py, error);

            if verdict.after == SessionAfter::Lost || is_unprotected {
                StreamEvent::SessionOver
            } else {
                StreamEvent::Handled
            }
        }
    }
}

/// Ends the streams of a closed connection with an error.
pub(crate) fn fail_streams(
    py: Python<'_>,
    streams: impl IntoIterator<Item = OpenStream>,
    why: &Loss,
    address: &str,
) {
    let why = match why {
        Loss::Connection(text) => &Loss::Connection(format!("{text}{SLOW_READER_HINT}")),
        why => why,
    };
    for OpenStream { call, stream, .. } in streams {
        let error = call.loss(py, Progress::Streaming, why, address);
        stream.bind(py).get().fail(py, error);
    }
}

impl Connection {
    /// Moves the first rows of an unfinished result into a stream, which gets the later events.
    pub(crate) fn open_stream(
        &self,
        py: Python<'_>,
        ticket: Ticket,
        call: &mut PendingStatement,
    ) -> PyResult<Py<Stream>> {
        // The caller may never read to the end, and the loss of a stream does not count as a crash.
        self.circuit_breaker.record_success(&call.statement);

        let stream = Stream::of(py, call.collector.take(), self.limits.buffered_bytes)?;
        self.state().streams.push_back(OpenStream {
            ticket,
            call: call.without_rows(),
            stream: stream.clone_ref(py),
        });
        Ok(stream)
    }
}

impl ConnectionState {
    /// Cancels a statement that only reads. In a transaction its reply is read to the end, because
    /// closing the session would roll back.
    pub(crate) fn abandon_read(&mut self, ticket: Ticket) {
        let first = self.drain_until.is_none();
        let patience = if self.transaction().is_open() { 60 } else { 1 };
        if let Some(link) = self.link() {
            cancel_request(link.session_mut(), ticket, first);
            self.drain_until
                .get_or_insert_with(|| Instant::now() + DRAIN_TIMEOUT * patience);
        }
    }
}
