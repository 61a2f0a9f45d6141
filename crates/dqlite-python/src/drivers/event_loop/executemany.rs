//! `executemany` on an event loop: one future for all executions.

use std::sync::Arc;
use std::time::Instant;

use dqlite_client::internal::fd::Link;
use dqlite_proto::{Event, Violation};
use pyo3::prelude::*;

use crate::drivers::event_loop::socket::{close, close_with, flush_or_report, resume_reading};
use crate::drivers::event_loop::timer;
use crate::errors::{self, Loss};
use crate::interpreter::future::resolve;
use crate::interpreter::wait::duration;
use crate::session::connection::{PendingMany, PyConnection, SocketState};
use crate::statement::Statement;
use crate::values::result_shape::ResultShape;

/// Starts the call. Returns `None` if the session is closed or still reads cancelled replies;
/// nothing was sent then.
pub(crate) fn submit<'py>(
    slf: PyConnection<'_, 'py>,
    projection: ResultShape,
    statement: Arc<Statement>,
    sets: &Bound<'py, PyAny>,
    timeout: Option<f64>,
) -> PyResult<Option<Bound<'py, PyAny>>> {
    let (py, connection) = (slf.py(), slf.get());
    connection.affinity.check_process(py)?;
    connection.affinity.check_loop(py)?;

    let mut many = connection.plan_many(statement, projection, sets)?;
    let future = connection.affinity.future(py)?;
    let sent = Instant::now();
    let deadline = timeout.map(|seconds| sent + duration(seconds));

    let started = {
        let mut guard = connection.state();
        let state = &mut *guard;
        let SocketState::Available(link) = &mut state.link else {
            return Ok(None);
        };
        if state.drain_until.is_some() || state.many.is_some() {
            return Ok(None);
        }
        many.start(link.session_mut()).map(|()| {
            state.many = Some(Box::new(PendingMany {
                many,
                future: future.clone().unbind(),
                sent,
                deadline,
            }));
        })
    };

    match started {
        Ok(()) => {}
        Err(Violation::Lost) => {
            close(slf);
            return Ok(None);
        }
        Err(violation) => return Err(errors::violation(py, &violation)),
    }

    flush_or_report(slf);
    resume_reading(slf)?;
    timer::arm(slf, timer::next_check(sent, deadline, sent))?;
    Ok(Some(future))
}

/// Handles a reply to the running `executemany`. Returns any other event.
pub(crate) fn event(slf: PyConnection<'_, '_>, event: Event) -> Option<Event> {
    let (py, connection) = (slf.py(), slf.get());
    let mut state = connection.state();
    let next = |pending: &PendingMany| pending.many.executions.tickets().next();
    let Some(mut pending) = state.many.take_if(|it| next(it) == Some(event.ticket())) else {
        return Some(event);
    };
    drop(state);
    let handled = connection.step_many(py, &mut pending.many, &event);
    connection.state().many = Some(pending);
    if let Err(why) = handled {
        close_with(slf, &why);
    }
    None
}

/// Sends more executions, and resolves the future when all are answered.
pub(crate) fn advance(slf: PyConnection<'_, '_>) {
    let (py, connection) = (slf.py(), slf.get());
    let taken = connection.state().many.take();
    let Some(mut pending) = taken else { return };

    pending.many.fill(py, |executions| {
        let queue = |link: &mut Link| executions.queue(link.session_mut());
        connection.state().link().map_or(Ok(false), queue)
    });

    let mut state = connection.state();
    let Some(link) = state.link() else {
        drop(state);
        // The iterator of the caller has closed the connection.
        let lost = connection.lose_many(py, &mut pending.many, &Loss::Closed);
        resolve(py, &pending.future, lost);
        return;
    };

    if !pending.many.executions.is_over() {
        state.many = Some(pending);
        drop(state);
        flush_or_report(slf);
        return;
    }

    pending.many.finalize(link.session_mut());
    drop(state);
    flush_or_report(slf);
    let result = connection.finish_many(py, &mut pending.many);
    resolve(py, &pending.future, result);
}

/// Cancels the `executemany` of a cancelled future. Returns false if there is none.
pub(crate) fn forget(slf: PyConnection<'_, '_>, future: &Bound<'_, PyAny>) -> bool {
    let connection = slf.get();
    let mut state = connection.state();
    let taken = state.many.take_if(|pending| pending.future.is(future));
    let Some(pending) = taken else { return false };
    for ticket in pending.many.executions.tickets().rev() {
        state.abandon(ticket, &pending.many.call.statement);
    }
    drop(state);
    drop(pending);
    true
}

/// Fails an `executemany` whose deadline has passed.
pub(crate) fn expire(slf: PyConnection<'_, '_>, now: Instant) {
    let (py, connection) = (slf.py(), slf.get());
    let overdue =
        |pending: &mut Box<PendingMany>| pending.deadline.is_some_and(|deadline| deadline <= now);
    let mut state = connection.state();
    let Some(mut pending) = state.many.take_if(overdue) else {
        return;
    };
    for ticket in pending.many.executions.tickets().rev() {
        state.abandon(ticket, &pending.many.call.statement);
    }
    drop(state);
    let deadline = pending.deadline.unwrap_or(now);
    let why = Loss::Deadline((deadline - pending.sent).as_secs_f64());
    let error = connection.lose_many(py, &mut pending.many, &why);
    resolve(py, &pending.future, error);
}
