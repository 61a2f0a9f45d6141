//! Reads more rows of an unfinished result.

use std::time::Instant;

use dqlite_proto::Progress;
use pyo3::prelude::*;

use super::BorrowedSocket;
use super::socket_io::WaitError;
use crate::errors::{self, Loss};
use crate::interpreter::wait::duration;
use crate::session::connection::{Connection, fail_streams};
use crate::session::row_stream::Stream;

/// Reads until the stream has rows, or ends.
pub(crate) fn wait_more(
    connection: &Connection,
    py: Python<'_>,
    stream: &Bound<'_, Stream>,
    timeout: Option<f64>,
) -> PyResult<()> {
    connection.affinity.check_process(py)?;
    let stream = stream.get();
    if stream.is_ready(py) {
        return Ok(());
    }

    let seconds = timeout.unwrap_or_default();
    let until = timeout.map(|seconds| Instant::now() + duration(seconds));
    let mut borrowed = BorrowedSocket::new(connection, py)?;
    match borrowed.next_event(py, until, Some(stream)) {
        Ok(_) => Ok(()),
        Err(WaitError::Raised(error)) => Err(error),
        Err(wait @ (WaitError::TimedOut | WaitError::Interrupted)) => {
            drop(borrowed);
            Err(end(connection, py, stream, &wait.loss(seconds)))
        }
        Err(WaitError::Lost(why)) => {
            borrowed.close(&why);
            let streams = std::mem::take(&mut connection.state().streams);
            fail_streams(py, streams, &why, &connection.address);
            Ok(())
        }
    }
}

/// Ends a stream whose reader was interrupted or has timed out. Returns the error, which later
/// reads of the stream raise as well.
fn end(connection: &Connection, py: Python<'_>, stream: &Stream, why: &Loss) -> PyErr {
    let mut state = connection.state();
    let streams = &state.streams;
    let at = streams
        .iter()
        .position(|one| std::ptr::eq(one.stream.get(), stream));
    let Some(left) = at.and_then(|at| state.streams.remove(at)) else {
        drop(state);
        return errors::interrupted(py, Some(&connection.address));
    };

    state.abandon_read(left.ticket);
    if let Some(link) = state.link() {
        // Send the INTERRUPT request now. If that fails, the next call notices.
        let _ = link.flush();
    }
    drop(state);

    let error = left
        .call
        .loss(py, Progress::Streaming, why, &connection.address);
    stream.fail(py, error.clone_ref(py));
    error
}
