//! The socket of a connection on an event loop: callbacks, writing, closing.

use dqlite_client::internal::platform::AsRawFd as _;
use dqlite_proto::Progress;
use pyo3::prelude::*;

use crate::errors::Loss;
use crate::gil::once::intern;
use crate::interpreter::future::resolve;
use crate::session::connection::{PyConnection, fail_streams};

/// Registers the connection with the running event loop and its selector, once.
pub(crate) fn attach(
    slf: PyConnection<'_, '_>,
    event_loop: &Bound<'_, PyAny>,
    selector: &Bound<'_, PyAny>,
) -> PyResult<()> {
    let (py, connection) = (slf.py(), slf.get());
    connection.affinity.check_process(py)?;
    let socket = connection.state().link().map(|link| link.as_raw_fd());
    let Some(socket) = socket else {
        return Err(connection.closed_error(py));
    };
    connection.affinity.bind(event_loop, selector)?;
    connection.affinity.make_futures(event_loop)?;
    let callback = slf.getattr(intern!(py, "_on_readable"))?;
    selector
        .call_method1(intern!(py, "add_reader"), (socket, callback))
        .map(drop)
}

/// Returns true if the event loop is closed. Its selector is gone then.
pub(crate) fn is_closed(event_loop: &Bound<'_, PyAny>) -> PyResult<bool> {
    event_loop
        .call_method0(intern!(event_loop.py(), "is_closed"))?
        .is_truthy()
}

/// Writes to the socket. If the kernel does not take everything, the rest waits for the socket to
/// become writable.
fn flush(slf: PyConnection<'_, '_>) -> PyResult<()> {
    let connection = slf.get();
    let (socket, change) = {
        let mut state = connection.state();
        let was_writing = state.writing;
        let Some(link) = state.link() else {
            return Ok(());
        };
        let socket = link.as_raw_fd();
        // After an error there is nothing to write. The end of the stream is read next, after a
        // failure that the server may have sent.
        let done = link.flush().unwrap_or(true);
        state.writing = !done;
        (socket, (done == was_writing).then_some(done))
    };

    let py = slf.py();
    let Some(selector) = connection.affinity.selector(py) else {
        return Ok(());
    };
    match change {
        Some(true) => selector
            .call_method1(intern!(py, "remove_writer"), (socket,))
            .map(drop),
        Some(false) => {
            let callback = slf.getattr(intern!(py, "_on_writable"))?;
            selector
                .call_method1(intern!(py, "add_writer"), (socket, callback))
                .map(drop)
        }
        None => Ok(()),
    }
}

/// Writes to the socket. An error of the event loop has no caller here, so it is reported as
/// unraisable.
pub(crate) fn flush_or_report(slf: PyConnection<'_, '_>) {
    if let Err(error) = flush(slf) {
        error.write_unraisable(slf.py(), Some(slf.as_any()));
    }
}

/// Schedules the continuation for the next round of the event loop, after other tasks.
pub(crate) fn resume(slf: PyConnection<'_, '_>) -> PyResult<()> {
    let py = slf.py();
    let Some(event_loop) = slf.get().affinity.event_loop(py) else {
        return Ok(());
    };
    let callback = slf.getattr(intern!(py, "_on_resume"))?;
    event_loop.call_method1(intern!(py, "call_soon"), (callback,))?;
    slf.get().state().resuming = true;
    Ok(())
}

/// Closes the socket on purpose.
pub(crate) fn close(slf: PyConnection<'_, '_>) {
    close_with(slf, &Loss::Closed);
}

/// Closes the socket and fails all outstanding statements.
pub(crate) fn close_with(slf: PyConnection<'_, '_>, why: &Loss) {
    let (py, connection) = (slf.py(), slf.get());
    let (link, waiting, drained, timer, pending, streams) = {
        let mut state = connection.state();
        let Some(mut link) = state.take_link() else {
            return;
        };

        // The end of the session forgets its requests, so these questions come first.
        let mut waiting = Vec::new();
        for pending in std::mem::take(&mut state.waiting) {
            if why.leaves_question() && pending.ending.is_none() {
                state.keep_doubt(&pending.call, link.session().doubt(pending.ticket));
            }
            let progress = link.session().progress(pending.ticket);
            waiting.push((pending, progress.unwrap_or(Progress::Sent)));
        }
        state.retire(link.session_mut());

        state.drain_until = None;
        let drained = std::mem::take(&mut state.drained);
        (
            link,
            waiting,
            drained,
            state.timer.take(),
            state.many.take(),
            std::mem::take(&mut state.streams),
        )
    };

    if let Some(selector) = connection.affinity.selector(py) {
        let socket = link.as_raw_fd();
        // A closed event loop refuses this; it has forgotten the socket already.
        let _ = selector.call_method1(intern!(py, "remove_reader"), (socket,));
        let _ = selector.call_method1(intern!(py, "remove_writer"), (socket,));
    }
    if let Some(timer) = timer {
        let _ = timer.handle.call_method0(py, intern!(py, "cancel"));
    }

    for (pending, progress) in waiting {
        pending.lose(py, connection, progress, why);
    }
    if let Some(mut pending) = pending {
        let error = connection.lose_many(py, &mut pending.many, why);
        resolve(py, &pending.future, error);
    }
    fail_streams(py, streams, why, &connection.address);
    for future in drained {
        resolve(py, &future, Ok(py.None()));
    }

    if why.must_park() {
        std::mem::forget(link);
    }
}

/// Continues to read.
pub(crate) fn resume_reading(slf: PyConnection<'_, '_>) -> PyResult<()> {
    let (py, connection) = (slf.py(), slf.get());
    let socket = {
        let mut state = connection.state();
        if !std::mem::take(&mut state.paused) {
            return Ok(());
        }
        state.link().map(|link| link.as_raw_fd())
    };
    if let (Some(selector), Some(socket)) = (connection.affinity.selector(py), socket) {
        let callback = slf.getattr(intern!(py, "_on_readable"))?;
        selector.call_method1(intern!(py, "add_reader"), (socket, callback))?;
        resume(slf)?;
    }
    Ok(())
}
