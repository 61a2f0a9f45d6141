//! Cancelled calls and timeouts. One timer of the event loop serves all deadlines of a connection.

use std::time::{Duration, Instant};

use dqlite_client::internal::fd::interrupt_timeout;
use dqlite_proto::Progress;
use pyo3::prelude::*;

use crate::drivers::event_loop::executemany;
use crate::drivers::event_loop::socket::{close, flush_or_report};
use crate::drivers::event_loop::timer::{arm, is_silent, next_check};
use crate::gil::once::intern;
use crate::interpreter::future::resolve;
use crate::session::connection::{
    ConnectionState, DRAIN_TIMEOUT, PyConnection, SocketState, end_statement,
};

/// A silent server is observed for this time if the call has no deadline. The timer repeats it.
const MAX_OBSERVATION: Duration = Duration::from_mins(1);

/// Cancels the request of a cancelled future.
///
/// Returns false if it was answered before. The statement lock is released then, unless the future
/// has an error.
pub(crate) fn forget(slf: PyConnection<'_, '_>, future: &Bound<'_, PyAny>) -> PyResult<bool> {
    let connection = slf.get();
    let (taken, drain_until) = {
        let mut state = connection.state();
        let found = state
            .waiting
            .iter()
            .position(|waiting| waiting.future.is(future));
        let taken = found.and_then(|at| state.waiting.remove(at));
        if let Some(waiting) = &taken {
            state.cancel(waiting);
            let now = Instant::now();
            if let Some(link) = state.link()
                && is_silent(waiting.sent, Some(now), now)
            {
                link.report_silence(now);
            }
        }
        (taken, state.drain_until)
    };

    let found = taken.is_some();
    drop(taken);
    let found = found || executemany::forget(slf, future);
    let drain_until = drain_until.or_else(|| connection.state().drain_until);

    flush_or_report(slf);
    if let Some(until) = drain_until {
        arm(slf, until)?;
    }
    Ok(found)
}

/// Returns a future that resolves when all replies to cancelled statements have been read.
pub(crate) fn drained<'py>(slf: PyConnection<'_, 'py>) -> PyResult<Bound<'py, PyAny>> {
    let (py, connection) = (slf.py(), slf.get());
    let event_loop = connection.affinity.check_loop(py)?;
    let future = event_loop.call_method0(intern!(py, "create_future"))?;
    let due = {
        let mut state = connection.state();
        let due = state.drain_until.is_some() && state.link().is_some();
        if due {
            state.drained.push(future.clone().unbind());
        }
        due
    };
    if !due {
        resolve(py, future.as_unbound(), Ok(py.None()));
    }
    Ok(future)
}

/// Called by the timer: fails overdue calls, and starts the timer for the next deadline.
pub(crate) fn on_timer(slf: PyConnection<'_, '_>) -> PyResult<()> {
    let (py, connection, now) = (slf.py(), slf.get(), Instant::now());
    let (timer, overdue, drain_over) = {
        let mut state = connection.state();
        let timer = state.timer.take();
        report_silence(&mut state, now);
        end_overdue(&mut state, now);

        let mut overdue = Vec::new();
        while let Some(at) = state
            .waiting
            .iter()
            .position(|w| w.deadline.is_some_and(|d| d <= now))
        {
            let Some(waiting) = state.waiting.remove(at) else {
                break;
            };
            let progress = state
                .link()
                .and_then(|link| link.session().progress(waiting.ticket));
            state.cancel(&waiting);
            overdue.push((waiting, progress.unwrap_or(Progress::Sent)));
        }

        let drain_over = state.drain_until.is_some_and(|until| until <= now);
        (timer, overdue, drain_over)
    };
    drop(timer);

    for (mut waiting, progress) in overdue {
        let why = waiting.ending.take().unwrap_or_else(|| waiting.overdue());
        waiting.lose(py, connection, progress, &why);
    }
    executemany::expire(slf, now);
    flush_or_report(slf);

    if drain_over {
        close(slf);
        return Ok(());
    }

    let next = {
        let mut state = connection.state();
        // Silence means nothing during a wait for a commit. The next request starts the timer.
        let session = state.link().map(|link| link.session());
        let is_waiting = session.is_some_and(|it| it.pending() > 0 && !it.expects_reply_soon());
        let calls = calls(&state).filter_map(|(sent, deadline)| {
            if is_waiting {
                deadline
            } else {
                Some(next_check(sent, deadline, now))
            }
        });
        calls.chain(state.drain_until).min()
    };
    next.map_or(Ok(()), |next| arm(slf, next))
}

/// Asks the server to end the statements whose deadline has passed, and waits for their replies a
/// little longer.
fn end_overdue(state: &mut ConnectionState, now: Instant) {
    let SocketState::Available(link) = &mut state.link else {
        return;
    };
    let overdue = state.waiting.iter_mut().filter(|waiting| {
        let is_over = waiting.deadline.is_some_and(|deadline| deadline <= now);
        is_over && !waiting.is_complete && waiting.ending.is_none()
    });
    for waiting in overdue {
        if end_statement(link.session_mut(), waiting.ticket) {
            waiting.ending = Some(waiting.overdue());
            let patience = interrupt_timeout(waiting.call.context, now - waiting.sent);
            waiting.deadline = Some(now + patience);
            state.drain_until = Some(now + patience + DRAIN_TIMEOUT);
        }
    }
}

/// The start and the deadline of each outstanding call.
fn calls(state: &ConnectionState) -> impl Iterator<Item = (Instant, Option<Instant>)> {
    let waiting = state.waiting.iter();
    let many = state.many.iter();
    waiting
        .map(|waiting| (waiting.sent, waiting.deadline))
        .chain(many.map(|many| (many.sent, many.deadline)))
}

/// Reports a server that has not answered a call for a while. Another node may lead now.
fn report_silence(state: &mut ConnectionState, now: Instant) {
    let silent = calls(state).filter(|(sent, deadline)| is_silent(*sent, *deadline, now));
    let until = silent.map(|(_, deadline)| deadline.unwrap_or(now + MAX_OBSERVATION));
    if let Some(until) = until.max()
        && let Some(link) = state.link()
    {
        link.report_silence(until);
    }
}
