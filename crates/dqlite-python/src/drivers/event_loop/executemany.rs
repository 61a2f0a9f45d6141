//! `executemany` on an event loop: one future for the whole batch.

use std::sync::Arc;
use std::time::Instant;

use dqlite_proto::{Event, Ticket, Violation};
use pyo3::prelude::*;

use crate::drivers::event_loop::socket::{close, close_with, flush_or_report, resume_reading};
use crate::drivers::event_loop::timer;
use crate::errors::{self, Loss};
use crate::interpreter::future::resolve;
use crate::interpreter::wait::duration;
use crate::session::connection::{PendingBatch, PyConnection, SocketState};
use crate::session::executemany::{Batch, Step};
use crate::statement::Statement;
use crate::values::result_shape::ResultShape;

/// Starts a batch. Returns `None` if the session is closed or still reads cancelled replies;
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
    connection.circuit_breaker.check(py, &statement)?;
    let context = connection.state().transaction.context(&statement);
    let mut batch = Batch::new(statement, projection, sets, context)?;
    let future = connection.affinity.future(py)?;
    let sent = Instant::now();
    let deadline = timeout.map(|seconds| sent + duration(seconds));
    let started = {
        let mut guard = connection.state();
        let state = &mut *guard;
        let SocketState::Available(link) = &mut state.link else {
            return Ok(None);
        };
        if state.drain_until.is_some() || state.batch.is_some() {
            return Ok(None);
        }
        batch.start(link.session_mut()).map(|()| {
            state.batch = Some(Box::new(PendingBatch {
                batch,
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

/// Handles a reply to one of its requests. Returns any other event.
pub(crate) fn event(slf: PyConnection<'_, '_>, ticket: Ticket, event: Event) -> Option<Event> {
    let (py, connection) = (slf.py(), slf.get());
    let mut state = connection.state();
    let Some(mut pending) = state.batch.take_if(|pending| pending.batch.expects(ticket)) else {
        return Some(event);
    };
    drop(state);
    let handled = connection.batch_event(py, &mut pending.batch, event);
    connection.state().batch = Some(pending);
    if let Err(why) = handled {
        close_with(slf, &why);
    }
    None
}

/// Sends more executions, and resolves the future when all are answered.
pub(crate) fn feed(slf: PyConnection<'_, '_>) {
    let (py, connection) = (slf.py(), slf.get());
    let taken = connection.state().batch.take();
    let Some(mut pending) = taken else { return };
    if pending.batch.wants_more_sets() {
        while pending.batch.pull(py) {
            let mut state = connection.state();
            let Some(link) = state.link() else { break };
            if !pending.batch.queue(py, link.session_mut()) {
                break;
            }
        }
    }
    let mut state = connection.state();
    let Some(link) = state.link() else {
        drop(state);
        // The iterator of the caller has closed the connection.
        let lost = connection.fail_batch(py, &mut pending.batch, &Loss::Closed);
        resolve(py, &pending.future, Err(lost));
        return;
    };
    if matches!(pending.batch.step(), Step::Wait) {
        state.batch = Some(pending);
        drop(state);
        flush_or_report(slf);
        return;
    }
    pending.batch.finalize(link.session_mut());
    drop(state);
    flush_or_report(slf);
    let PendingBatch { batch, future, .. } = *pending;
    resolve(py, &future, batch.finish(py));
}

/// Cancels the batch of a cancelled future. Returns false if there is none.
pub(crate) fn forget(slf: PyConnection<'_, '_>, future: &Bound<'_, PyAny>) -> bool {
    let connection = slf.get();
    let mut state = connection.state();
    let taken = state.batch.take_if(|pending| pending.future.is(future));
    let Some(pending) = taken else { return false };
    for ticket in pending.batch.tickets() {
        state.abandon(ticket);
    }
    drop(state);
    drop(pending);
    true
}

/// Fails a batch whose deadline has passed.
pub(crate) fn expire(slf: PyConnection<'_, '_>, now: Instant) {
    let (py, connection) = (slf.py(), slf.get());
    let overdue =
        |pending: &mut Box<PendingBatch>| pending.deadline.is_some_and(|deadline| deadline <= now);
    let mut state = connection.state();
    let Some(mut pending) = state.batch.take_if(overdue) else {
        return;
    };
    for ticket in pending.batch.tickets() {
        state.abandon(ticket);
    }
    drop(state);
    let deadline = pending.deadline.unwrap_or(now);
    let why = Loss::Deadline((deadline - pending.sent).as_secs_f64());
    let error = connection.fail_batch(py, &mut pending.batch, &why);
    resolve(py, &pending.future, Err(error));
}
