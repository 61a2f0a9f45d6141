//! Calls from an event loop: callbacks read and write the socket, replies resolve futures, and one
//! timer serves all deadlines.

pub(crate) mod backpressure;
pub(crate) mod cancellation;
pub(crate) mod executemany;
mod socket;
mod timer;

use std::sync::Arc;
use std::time::{Duration, Instant};

use dqlite_client::internal::fd::{Filled, Link};
use dqlite_proto::outcome::SessionAfter;
use dqlite_proto::{Event, Violation};
use pyo3::prelude::*;
use pyo3::types::PyTuple;

use crate::errors::{self, Loss};
use crate::gil::once::intern;
use crate::interpreter::future::{StatementFuture, in_callback, resolve};
use crate::interpreter::wait::duration;
use crate::session::connection::{PendingReply, PyConnection, SocketState, Step, note_status};
use crate::session::functions;
use crate::session::pending_statement::{PendingStatement, SendOptions};
use crate::session::statement_batch::{must_send, statement_and_payload};
use crate::session::statement_queue::StatementLockGuard;
use crate::statement::Statement;
use crate::values::result_shape::ResultShape;

use self::socket::{close_with, flush_or_report, resume, resume_reading};

pub(crate) use self::socket::{attach, close, is_closed};

/// The limits of one callback. The rest waits for the next round of the event loop, so that other
/// tasks can run.
const MAX_BYTES_PER_CALLBACK: usize = 256 << 10;
const MAX_TIME_PER_CALLBACK: Duration = Duration::from_millis(2);
/// A read that returns less than this has emptied the socket.
const READ_BYTES: usize = 64 << 10;

/// Returns true if the running trio task would be cancelled at its first wait. Nothing is sent
/// then.
fn is_cancelled(event_loop: &Bound<'_, PyAny>) -> PyResult<bool> {
    event_loop
        .call_method0(intern!(event_loop.py(), "is_cancelled"))?
        .is_truthy()
}

fn release(py: Python<'_>, held: Option<StatementLockGuard>) {
    if let Some(held) = held {
        held.release(py);
    }
}

/// Sends a statement. Returns `None` if the session is closed or still reads cancelled replies;
/// nothing was sent then. `held` is released when the statement succeeds. Without `answer` the
/// running task gets a new future.
pub(crate) fn submit<'py>(
    slf: PyConnection<'_, 'py>,
    projection: ResultShape,
    statement: Arc<Statement>,
    args: &Bound<'py, PyTuple>,
    SendOptions { timeout, barrier }: SendOptions,
    held: Option<StatementLockGuard>,
    answer: Option<Bound<'py, StatementFuture>>,
) -> PyResult<Option<Bound<'py, PyAny>>> {
    let (py, connection) = (slf.py(), slf.get());
    connection.affinity.check_process(py)?;
    let (statement, payload) = statement_and_payload(statement, args, projection.is_strict())?;
    let event_loop = connection.affinity.check_loop(py)?;

    let trio = connection.affinity.is_trio();
    let future = match answer {
        Some(answer) => answer,
        None if trio && is_cancelled(event_loop)? => return Ok(None),
        None => Bound::new(py, StatementFuture::new(event_loop.clone().unbind(), trio))?,
    }
    .into_any();

    if !must_send(py, connection, &statement, &payload)? {
        let nothing = PendingStatement::nothing(py, &statement, projection, 0, 0)?;
        release(py, held);
        resolve(py, future.as_unbound(), Ok(nothing));
        return Ok(Some(future));
    }

    let sent = Instant::now();
    let deadline = timeout.map(|seconds| sent + duration(seconds));
    let (queued, armed) = {
        let mut guard = connection.state();
        let state = &mut *guard;
        let SocketState::Available(link) = &mut state.link else {
            return Ok(None);
        };
        if state.drain_until.is_some() {
            return Ok(None);
        }

        let context = statement.context(link.session().transaction());
        let mut call = PendingStatement::new(statement, projection, context);
        let queued = call.queue(link.session_mut(), &mut state.prepared, &payload, barrier);
        let queued = queued.map(|ticket| {
            let row_id = call.queue_row_id(link.session_mut());
            let future = future.clone().unbind();
            state.waiting.push_back(PendingReply {
                ticket,
                row_id,
                is_complete: false,
                call,
                future,
                sent,
                deadline,
                ending: None,
                held,
            });
        });
        (queued, state.timer.as_ref().map(|timer| timer.at))
    };

    match queued {
        Ok(()) => {}
        Err(Violation::Lost) => {
            close(slf);
            return Ok(None);
        }
        Err(violation) => return Err(errors::violation(py, &violation)),
    }

    // The statement is queued, so the caller must get its future even if a step below fails.
    flush_or_report(slf);
    if let Err(error) = resume_reading(slf) {
        error.write_unraisable(py, Some(slf.as_any()));
    }
    let check = timer::next_check(sent, deadline, sent);
    if armed.is_none_or(|at| at > check)
        && let Err(error) = timer::arm(slf, check)
    {
        error.write_unraisable(py, Some(slf.as_any()));
    }
    Ok(Some(future))
}

/// Called when the socket is writable.
pub(crate) fn on_writable(slf: PyConnection<'_, '_>) {
    flush_or_report(slf);
}

/// Called when the socket is readable.
pub(crate) fn on_readable(slf: PyConnection<'_, '_>) {
    if !slf.get().state().resuming {
        in_callback(|| read(slf, Instant::now() + MAX_TIME_PER_CALLBACK));
    }
}

/// Called in the next round of the event loop, to continue the last callback.
pub(crate) fn on_resume(slf: PyConnection<'_, '_>) {
    slf.get().state().resuming = false;
    let until = Instant::now() + MAX_TIME_PER_CALLBACK;
    in_callback(|| {
        if pump(slf, until) {
            read(slf, until);
        }
    });
}

fn read(slf: PyConnection<'_, '_>, until: Instant) {
    let connection = slf.get();
    let mut left = MAX_BYTES_PER_CALLBACK;
    while left > 0 {
        let filled = connection.state().link().map(Link::fill);
        match filled {
            None | Some(Ok(Filled::WouldBlock)) => return,
            Some(Ok(Filled::Bytes(read))) if read < READ_BYTES => left = 0,
            Some(Ok(Filled::Bytes(read))) => left = left.saturating_sub(read),
            Some(Ok(Filled::Eof)) => {
                let text = "closed by the server".to_owned();
                return close_with(slf, &Loss::Connection(text));
            }
            Some(Err(error)) => return close_with(slf, &Loss::of_socket(&error)),
        }

        if !pump(slf, until) {
            return;
        }
    }
}

/// Handles all events that were read. Returns false if the connection is closed or the time of this
/// callback is used up.
fn pump(slf: PyConnection<'_, '_>, until: Instant) -> bool {
    let connection = slf.get();
    loop {
        if Instant::now() >= until {
            if let Err(error) = resume(slf) {
                error.write_unraisable(slf.py(), Some(slf.as_any()));
            }
            return false;
        }

        let event = connection
            .state()
            .link()
            .map(|link| link.session_mut().event());
        match event {
            None => return false,
            Some(Ok(None)) => break,
            Some(Ok(Some(event))) => act(slf, event),
            Some(Err(error)) => {
                connection.state().store_close_reason();
                close_with(slf, &Loss::of(&error));
                return false;
            }
        }
    }

    answer_call(slf);
    settle(slf)
}

/// Runs the function that the server waits for, if there is one.
fn answer_call(slf: PyConnection<'_, '_>) {
    let (py, connection) = (slf.py(), slf.get());
    let link_call = |link: &mut Link| link.session_mut().take_call();
    let Some((call, is_first)) = connection.state().link().and_then(link_call) else {
        return;
    };
    // Any exception reaches the task as the cause of the statement's error.
    let answer = functions::run(py, connection, &call, is_first);
    if let Some(link) = connection.state().link() {
        link.session_mut().answer(&call, answer.result);
    }
}

/// Passes an event to the statement cache, a stream, an `executemany` or a statement.
fn act(slf: PyConnection<'_, '_>, event: Event) {
    let event = {
        let state = &mut *slf.get().state();
        let SocketState::Available(link) = &mut state.link else {
            return;
        };
        note_status(&mut state.status_after_failure, &event, link.session());
        state.prepared.event(event, link.session_mut())
    };

    let event = event.and_then(|event| backpressure::act(slf, event));
    let Some(event) = event.and_then(|event| executemany::event(slf, event)) else {
        return;
    };

    let (ticket, mut state) = (event.ticket(), slf.get().state());
    let at = state.waiting.iter().position(|one| one.ticket == ticket);
    if let Some(waiting) = at.and_then(|at| state.waiting.remove(at)) {
        drop(state);
        statement_event(slf, waiting, event);
    }
}

/// Resolves the future of a statement, or lets the statement wait for its next event.
fn statement_event(slf: PyConnection<'_, '_>, mut waiting: PendingReply, event: Event) {
    let (py, connection) = (slf.py(), slf.get());
    if waiting.is_complete {
        if let Event::Rows { frame, .. } = &event {
            waiting.call.set_row_id(frame);
        }
        return waiting.answer_with_rows(py);
    }

    match connection.step(py, &mut waiting.call, event, waiting.ending.as_ref()) {
        Step::MoreRows if waiting.call.is_stream() => begin_stream(slf, waiting),
        Step::MoreRows => {
            let mut state = connection.state();
            // Decoding may have run Python code that closed the connection or cancelled the call.
            let progress = |link: &mut Link| link.session().progress(waiting.ticket);
            if state.link().and_then(progress).is_some() {
                return state.waiting.push_front(waiting);
            }
            drop(state);
            waiting.refuse(py, connection.closed_error(py));
        }
        Step::LastRows => {
            let Some(row_id) = waiting.row_id.take() else {
                if let Some(link) = connection.state().link() {
                    waiting.call.take_reported_row_id(link.session());
                }
                return waiting.answer_with_rows(py);
            };
            (waiting.ticket, waiting.is_complete) = (row_id, true);
            connection.state().waiting.push_front(waiting);
        }
        Step::Reply(response) => {
            let result = waiting.call.finish(py, &response);
            waiting.answer(py, result);
        }
        Step::Failed(error, after) => {
            connection.state().discard(waiting.row_id);
            if after == SessionAfter::Lost {
                let mut state = connection.state();
                let doubt = state
                    .link()
                    .and_then(|it| it.session().doubt(waiting.ticket));
                state.keep_doubt(&waiting.call, doubt);
                drop(state);
                close(slf);
            }
            waiting.refuse(py, error);
        }
        Step::Broken(why) => {
            connection.state().waiting.push_front(waiting);
            close_with(slf, &why);
        }
    }
}

/// Hands out the first rows of an unfinished result.
fn begin_stream(slf: PyConnection<'_, '_>, mut waiting: PendingReply) {
    let py = slf.py();
    let made = slf.get().open_stream(py, waiting.ticket, &mut waiting.call);
    let future = waiting.future.clone_ref(py);
    let stream = made.as_ref().ok().map(|stream| stream.clone_ref(py));
    waiting.answer(py, made.map(Py::into_any));
    let given_up = future.bind(py).call_method0(intern!(py, "cancelled"));
    let given_up = given_up.and_then(|answer| answer.is_truthy());
    if let (Ok(true), Some(stream)) = (given_up, stream) {
        // Leaving fails only if the event loop is closed.
        let _ = backpressure::leave(slf, stream.bind(py));
    }
}

/// After events: resolves the futures of `drained`, and sends the next requests.
fn settle(slf: PyConnection<'_, '_>) -> bool {
    let connection = slf.get();
    let (drained, lost) = {
        let mut state = connection.state();
        let Some(link) = state.link() else {
            return false;
        };
        let idle = link.session().pending() == 0;
        let lost = link.session().is_lost() && idle;
        if state.drain_until.is_none() || !idle {
            (Vec::new(), lost)
        } else {
            state.drain_until = None;
            let drained = std::mem::take(&mut state.drained);
            drop(state);
            connection.note_drained();
            (drained, lost)
        }
    };

    for future in drained {
        resolve(slf.py(), &future, Ok(slf.py().None()));
    }
    if lost {
        close(slf);
        return false;
    }

    backpressure::pause_reading(slf);
    if connection.state().many.is_some() {
        executemany::advance(slf);
        return connection.state().link().is_some();
    }
    flush_or_report(slf);
    true
}
