//! Synchronous calls: they poll the socket with the GIL released, and check for signals.

mod executemany;
mod read_more;
mod socket_io;
mod staleness;

use std::time::{Duration, Instant};

use dqlite_client::internal::fd::{Filled, Link, interrupt_timeout};
use dqlite_proto::outcome::SessionAfter;
use dqlite_proto::reply_matching::closing_reason;
use dqlite_proto::{Abandoned, Event, Progress, Ticket, Violation};
use pyo3::prelude::*;
use pyo3::types::PyTuple;

use crate::errors::{self, Loss};
use crate::interpreter::interrupt::Waker;
use crate::interpreter::wait::duration;
use crate::session::connection::{
    Connection, DRAIN_TIMEOUT, SocketState, Step, StreamEvent, cancel_request, end_statement,
    note_status, stream_event,
};
use crate::session::functions;
use crate::session::pending_statement::{PendingStatement, SendOptions};
use crate::session::row_stream::Stream;
use crate::session::statement_batch::{must_send, statement_and_payload};
use crate::statement::Statement;
use crate::values::result_shape::ResultShape;

use socket_io::{WaitError, exchange};

pub(crate) use executemany::run_many;
pub(crate) use read_more::wait_more;
pub(crate) use staleness::staleness;

/// Sends a statement and waits for its reply.
pub(crate) fn run(
    connection: &Connection,
    py: Python<'_>,
    projection: ResultShape,
    sql: &str,
    args: &Bound<'_, PyTuple>,
    SendOptions { timeout, barrier }: SendOptions,
) -> PyResult<Py<PyAny>> {
    let started = Instant::now();
    connection.affinity.check_process(py)?;
    if connection.affinity.event_loop(py).is_some() {
        return Err(errors::interface(
            py,
            "a connection of an event loop must not block",
        ));
    }

    let statement = Statement::parse(py, sql)?;
    let (statement, payload) = statement_and_payload(statement, args, projection.is_strict())?;
    if !must_send(py, connection, &statement, &payload)? {
        return PendingStatement::nothing(py, &statement, projection, 0, 0);
    }

    let mut borrowed = BorrowedSocket::new(connection, py)?;
    let seconds = timeout.unwrap_or_default();
    let until = timeout.map(|seconds| started + duration(seconds));
    borrowed.drain(py, until, seconds)?;
    borrowed.notice_end(py)?;

    let (call, ticket) = borrowed.queue(py, |link| {
        let context = statement.context(link.session().transaction());
        let mut call = PendingStatement::new(statement, projection, context);
        let prepared = &mut connection.state().prepared;
        let ticket = call.queue(link.session_mut(), prepared, &payload, barrier)?;
        Ok((call, ticket))
    })?;
    borrowed.answer(py, call, ticket, started, until, seconds)
}

/// Ends the synchronous call that uses the socket. The call sees the end of the stream.
pub(crate) fn cut(connection: &Connection) {
    let mut state = connection.state();
    if let SocketState::Borrowed(socket) = &state.link {
        socket.close();
        state.link = SocketState::Closed;
    }
}

/// Interrupts the synchronous call: the running statement, or else the next one. The request stays
/// until it is cleared.
pub(crate) fn interrupt(connection: &Connection) {
    connection.interrupt_flag.set();
}

/// A socket that always has data ends each wait at once. Such a wait notices neither signals nor
/// the deadline, so both are checked after this many reads, about 512 KiB.
const READS_PER_CHECK: u32 = 8;

/// The socket while a synchronous call uses it. It is returned on drop, unless it was closed.
struct BorrowedSocket<'a> {
    home: &'a Connection,
    link: Option<Box<Link>>,
    drain_until: Option<Instant>,
    reads: u32,
    waker: Waker,
}

impl Drop for BorrowedSocket<'_> {
    fn drop(&mut self) {
        let mut state = self.home.state();
        state.drain_until = self.drain_until;
        state.link = match (self.link.take(), &state.link) {
            (Some(link), SocketState::Borrowed(_)) => SocketState::Available(link),
            (Some(mut link), _) => {
                state.retire(link.session_mut());
                SocketState::Closed
            }
            (None, _) => SocketState::Closed,
        };
        if matches!(state.link, SocketState::Closed) {
            self.home.interrupt_flag.close();
        }
    }
}

impl<'a> BorrowedSocket<'a> {
    fn new(home: &'a Connection, py: Python<'_>) -> PyResult<Self> {
        let mut state = home.state();
        let Some(link) = state.take_link() else {
            let is_closed = matches!(state.link, SocketState::Closed);
            drop(state);
            if is_closed {
                return Err(home.closed_error(py));
            }
            let text = "another operation is in progress on this connection";
            return Err(errors::interface(py, text));
        };

        let waker = home.interrupt_flag.begin();
        state.link = SocketState::Borrowed(link.closer());
        Ok(Self {
            home,
            link: Some(link),
            drain_until: state.drain_until,
            reads: 0,
            waker,
        })
    }

    /// Queues a request. If the session is lost, the socket is closed.
    fn queue<T>(
        &mut self,
        py: Python<'_>,
        queue: impl FnOnce(&mut Link) -> Result<T, Violation>,
    ) -> PyResult<T> {
        let Some(link) = self.link.as_deref_mut() else {
            return Err(self.home.closed_error(py));
        };
        match queue(link) {
            Ok(queued) => Ok(queued),
            Err(Violation::Lost) => {
                self.retire();
                Err(self.home.closed_error(py))
            }
            Err(violation) => Err(errors::violation(py, &violation)),
        }
    }

    /// Reads the replies to cancelled statements. If they do not arrive in time, the session is
    /// closed. The timeout of the call may be shorter.
    fn drain(&mut self, py: Python<'_>, late: Option<Instant>, seconds: f64) -> PyResult<()> {
        let Some(until) = self.drain_until else {
            return Ok(());
        };

        let sooner = late.filter(|late| *late < until);
        match self.next_event(py, sooner.or(Some(until)), None) {
            Err(WaitError::TimedOut) if sooner.is_some() => {
                Err(errors::drained_too_long(py, &self.home.address, seconds))
            }
            Ok(_) => {
                self.drain_until = None;
                self.home.note_drained();
                Ok(())
            }
            Err(WaitError::Raised(error)) => Err(error),
            Err(WaitError::Interrupted) => Err(errors::interrupted(py, Some(&self.home.address))),
            Err(WaitError::Lost(_) | WaitError::TimedOut) => {
                self.retire();
                Err(self.home.closed_error(py))
            }
        }
    }

    /// Closes a session that the server has ended in the meantime. A statement sent on it would
    /// have an unknown outcome without need.
    fn notice_end(&mut self, py: Python<'_>) -> PyResult<()> {
        let alive = self.link.as_deref_mut().is_some_and(|link| {
            !link.session().is_idle() || matches!(link.fill(), Ok(Filled::WouldBlock))
        });
        if alive {
            return Ok(());
        }
        let link = self.retire();
        let reason = link.and_then(|mut link| closing_reason(link.session_mut().input()));
        self.home.state().close_reason = reason;
        Err(self.home.closed_error(py))
    }

    /// Waits for the complete reply to the only outstanding request.
    fn answer(
        &mut self,
        py: Python<'_>,
        mut call: PendingStatement,
        ticket: Ticket,
        started: Instant,
        mut until: Option<Instant>,
        seconds: f64,
    ) -> PyResult<Py<PyAny>> {
        // The reason why the server was asked to end the statement.
        let mut ending = None;
        loop {
            match self.next_event(py, until, None) {
                Ok(Some(event)) => match self.home.step(py, &mut call, event, ending.as_ref()) {
                    Step::MoreRows if call.is_stream() => {
                        return Ok(self.home.open_stream(py, ticket, &mut call)?.into_any());
                    }
                    Step::MoreRows => {}
                    Step::LastRows => {
                        if let Some(link) = &self.link {
                            call.take_reported_row_id(link.session());
                        }
                        return call.finish_rows(py);
                    }
                    Step::Reply(response) => return call.finish(py, &response),
                    Step::Failed(error, after) => {
                        if after == SessionAfter::Lost {
                            self.keep_doubt(&call, ticket);
                            self.retire();
                        }
                        return Err(error);
                    }
                    Step::Broken(why) => return Err(self.lost(py, &call, ticket, &why)),
                },
                // The INTERRUPT also ends an unread result in front of the statement, and with that
                // result the session. The caller must still learn why the INTERRUPT was sent.
                Ok(None) | Err(WaitError::Lost(Loss::Closed)) => {
                    return Err(self.lost(py, &call, ticket, &ending.unwrap_or(Loss::Closed)));
                }
                Err(WaitError::Lost(why)) => return Err(self.lost(py, &call, ticket, &why)),
                Err(WaitError::Raised(error)) => {
                    self.abandon(ticket, Some(&call.statement));
                    return Err(error);
                }
                Err(wait @ (WaitError::TimedOut | WaitError::Interrupted)) => {
                    let was_asked = ending.is_some();
                    let why = ending.unwrap_or_else(|| wait.loss(seconds));
                    let patience = interrupt_timeout(call.context, started.elapsed());
                    if was_asked || !self.end_statement(ticket, patience) {
                        let progress = self.abandon(ticket, Some(&call.statement));
                        return Err(self.home.lose(py, &call, progress, &why));
                    }
                    until = Some(Instant::now() + patience);
                    ending = Some(why);
                }
            }
        }
    }

    /// Asks the server to end the running statement, whose reply is awaited for `patience`.
    /// Returns false if the server cannot be asked.
    fn end_statement(&mut self, ticket: Ticket, patience: Duration) -> bool {
        let Some(link) = self.link.as_deref_mut() else {
            return false;
        };
        let asked = end_statement(link.session_mut(), ticket);
        if asked {
            self.home.interrupt_flag.clear();
            self.drain_until = Some(Instant::now() + patience + DRAIN_TIMEOUT);
        }
        asked
    }

    /// Closes the socket and returns the error of the call.
    fn lost(
        &mut self,
        py: Python<'_>,
        call: &PendingStatement,
        ticket: Ticket,
        why: &Loss,
    ) -> PyErr {
        let link = self.link.as_ref();
        let progress = link.and_then(|link| link.session().progress(ticket));
        if why.leaves_question() {
            self.keep_doubt(call, ticket);
        }
        self.close(why);
        self.home
            .lose(py, call, progress.unwrap_or(Progress::Sent), why)
    }

    /// Gives the socket up. It stays open only if closing it would crash the server.
    fn close(&mut self, why: &Loss) {
        std::mem::forget(self.retire().filter(|_| why.must_park()));
    }

    /// Ends the session, and keeps what the next one inherits. Dropping the result closes the
    /// socket.
    fn retire(&mut self) -> Option<Box<Link>> {
        let mut link = self.link.take()?;
        self.home.state().retire(link.session_mut());
        Some(link)
    }

    fn keep_doubt(&self, call: &PendingStatement, ticket: Ticket) {
        let link = self.link.as_deref();
        let doubt = link.and_then(|link| link.session().doubt(ticket));
        self.home.state().keep_doubt(call, doubt);
    }

    /// Cancels a request and returns its progress.
    fn abandon(&mut self, ticket: Ticket, statement: Option<&Statement>) -> Progress {
        let Some(link) = self.link.as_deref_mut() else {
            return Progress::Sent;
        };
        let progress = link.session().progress(ticket).unwrap_or(Progress::Sent);
        let first = self.drain_until.is_none();
        match cancel_request(link.session_mut(), ticket, first) {
            Abandoned::Draining => {
                // Send the INTERRUPT request now, although no call waits for it.
                let _ = link.flush();
                self.drain_until = Some(Instant::now() + DRAIN_TIMEOUT);

                if let Some(statement) = statement {
                    self.home.state().cancelled.add(statement);
                }
            }
            // The server waits for the rest of this request, which is never sent.
            Abandoned::Cut => drop(self.retire()),
            Abandoned::NotSent | Abandoned::Gone => {}
        }
        progress
    }

    /// Waits for the next event with the GIL released. Ctrl-C is noticed within 100 ms. Returns
    /// `None` when no request is outstanding, or when `wanted` has rows.
    fn next_event(
        &mut self,
        py: Python<'_>,
        until: Option<Instant>,
        wanted: Option<&Stream>,
    ) -> Result<Option<Event>, WaitError> {
        let Some(link) = self.link.as_deref_mut() else {
            return Err(WaitError::Lost(Loss::Closed));
        };
        let (interrupt_flag, waker) = (&self.home.interrupt_flag, &self.waker);
        loop {
            match link.session_mut().event() {
                Ok(Some(event)) => {
                    let mut home = self.home.state();
                    note_status(&mut home.status_after_failure, &event, link.session());
                    let event = home.prepared.event(event, link.session_mut());
                    drop(home);
                    let Some(event) = event else { continue };
                    match stream_event(py, self.home, event, wanted.is_none()) {
                        StreamEvent::Unrelated(event) => return Ok(Some(event)),
                        StreamEvent::Handled => {}
                        StreamEvent::ConnectionBroken(why) => return Err(WaitError::Lost(why)),
                        StreamEvent::SessionOver => return Err(WaitError::Lost(Loss::Closed)),
                    }

                    if let Some(stream) = wanted
                        && stream.is_ready(py)
                    {
                        return Ok(None);
                    }
                    continue;
                }
                Ok(None) if link.session().pending() == 0 => return Ok(None),
                Ok(None) => {}
                Err(error) => return Err(WaitError::Lost(Loss::of(&error))),
            }

            if let Some((call, is_first)) = link.session_mut().take_call() {
                let answer = functions::run(py, self.home, &call, is_first);
                link.session_mut().answer(&call, answer.result);
                if let Some(error) = answer.raised {
                    return Err(WaitError::Raised(error));
                }
                // During a series of calls there is always something to read.
                if until.is_some_and(|until| Instant::now() >= until) {
                    return Err(WaitError::TimedOut);
                }
            }

            exchange(py, link, until, interrupt_flag, waker)?;
            self.reads = self.reads.wrapping_add(1);
            if self.reads.is_multiple_of(READS_PER_CHECK) {
                py.check_signals().map_err(WaitError::Raised)?;
                if until.is_some_and(|until| Instant::now() >= until) {
                    return Err(WaitError::TimedOut);
                }
            }
        }
    }
}
