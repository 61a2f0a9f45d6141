//! Backpressure for unfinished results: the socket is not read while enough rows wait, and is read
//! again when they are taken or another statement is outstanding.

use dqlite_client::internal::platform::AsRawFd as _;
use dqlite_proto::Event;
use pyo3::prelude::*;

use crate::drivers::event_loop::socket::{close, close_with, flush_or_report, resume_reading};
use crate::drivers::event_loop::timer;
use crate::gil::once::intern;
use crate::session::connection::{PyConnection, SocketState, StreamEvent, stream_event};
use crate::session::row_stream::Stream;

/// Stops reading if enough rows wait and no other statement is outstanding.
pub(crate) fn pause_reading(slf: PyConnection<'_, '_>) {
    let (py, connection) = (slf.py(), slf.get());
    let mut state = connection.state();
    let Some(first) = state.streams.front().map(|one| one.stream.clone_ref(py)) else {
        return;
    };
    let alone = state
        .link()
        .is_some_and(|link| link.session().pending() == 1);
    if !alone || state.paused || !first.bind(py).get().is_full(py) {
        return;
    }
    let socket = state.link().map(|link| link.as_raw_fd());
    state.paused = true;
    drop(state);
    if let (Some(selector), Some(socket)) = (connection.affinity.selector(py), socket) {
        let _ = selector.call_method1(intern!(py, "remove_reader"), (socket,));
    }
}

/// Returns a future for more rows, or `None` if rows wait or there are no more.
pub(crate) fn more<'py>(
    slf: PyConnection<'_, 'py>,
    stream: &Bound<'py, Stream>,
) -> PyResult<Option<Bound<'py, PyAny>>> {
    let (py, connection) = (slf.py(), slf.get());
    connection.affinity.check_process(py)?;
    connection.affinity.check_loop(py)?;
    resume_reading(slf)?;
    if stream.get().is_ready(py) {
        return Ok(None);
    }
    let future = connection.affinity.future(py)?;
    stream.get().call_back(future.clone().unbind());
    Ok(Some(future))
}

/// Cancels a stream. The rest of its rows is dropped; if possible the statement is interrupted.
pub(crate) fn leave(slf: PyConnection<'_, '_>, stream: &Bound<'_, Stream>) -> PyResult<()> {
    let (py, connection) = (slf.py(), slf.get());
    if connection.affinity.is_foreign() {
        return Ok(());
    }

    let left = {
        let mut state = connection.state();
        if matches!(state.link, SocketState::Borrowed(_)) {
            // The synchronous call that reads must still recognise these rows.
            drop(state);
            stream.get().cut_short(py);
            stream.get().discard();
            return Ok(());
        }
        let at = state.streams.iter().position(|one| one.stream.is(stream));
        let left = at.and_then(|at| state.streams.remove(at));
        if let Some(left) = &left {
            state.abandon_read(left.ticket);
        }
        left
    };
    if left.is_none() {
        return Ok(());
    }

    stream.get().cut_short(py);
    if connection.affinity.event_loop(py).is_none() {
        return Ok(());
    }

    flush_or_report(slf);
    resume_reading(slf)?;
    let until = connection.state().drain_until;
    until.map_or(Ok(()), |until| timer::arm(slf, until))
}

/// Handles an event of a stream, and closes the connection if necessary. Returns any other event.
pub(crate) fn act(slf: PyConnection<'_, '_>, event: Event) -> Option<Event> {
    match stream_event(slf.py(), slf.get(), event, false) {
        StreamEvent::Unrelated(event) => return Some(event),
        StreamEvent::Handled => {}
        StreamEvent::ConnectionBroken(why) => close_with(slf, &why),
        StreamEvent::SessionOver => close(slf),
    }
    None
}
