//! How old the answer to a read may be.

use std::time::{Duration, Instant};

use dqlite_proto::session::LONGEST_AGE_MS;
use dqlite_proto::{Event, FailureKind};
use pyo3::prelude::*;

use super::BorrowedSocket;
use super::socket_io::WaitError;
use crate::errors;
use crate::interpreter::wait::duration;
use crate::session::connection::Connection;

/// Returns how old the next answer may be, in seconds; `None` if the node does not know it.
pub(crate) fn staleness(
    connection: &Connection,
    py: Python<'_>,
    timeout: Option<f64>,
) -> PyResult<Option<f64>> {
    connection.affinity.check_process(py)?;

    let seconds = timeout.unwrap_or_default();
    let until = timeout.map(|seconds| Instant::now() + duration(seconds));
    let mut borrowed = BorrowedSocket::new(connection, py)?;
    borrowed.drain(py, until, seconds)?;
    borrowed.notice_end(py)?;

    let known = borrowed.link.as_deref();
    if !known.is_some_and(|link| link.session().capabilities().reads_locally()) {
        let text = format!(
            "the server {} does not tell how old its data is",
            connection.address
        );
        return Err(errors::ExceptionBuilder::new(py, "NotSupportedError", text).error());
    }

    let ticket = borrowed.queue(py, |link| {
        link.session_mut().request_position(Some(LONGEST_AGE_MS))
    })?;

    let why = match borrowed.next_event(py, until, None) {
        Ok(Some(Event::Reply { .. })) => {
            let link = borrowed.link.as_deref();
            let age = link.and_then(|link| link.session().last_position()?.age());
            return Ok(age.as_ref().map(Duration::as_secs_f64));
        }
        Ok(Some(Event::Failed { failure, .. })) if failure.kind() == FailureKind::Stale => {
            return Ok(None);
        }
        Ok(Some(Event::Failed { failure, .. })) => failure.to_string(),
        Err(WaitError::Raised(error)) => {
            borrowed.abandon(ticket, None);
            return Err(error);
        }
        Err(WaitError::TimedOut) => {
            borrowed.abandon(ticket, None);
            return Err(errors::drained_too_long(py, &connection.address, seconds));
        }
        Err(WaitError::Interrupted) => {
            borrowed.abandon(ticket, None);
            return Err(errors::interrupted(py, Some(&connection.address)));
        }
        Ok(_) | Err(WaitError::Lost(_)) => {
            borrowed.retire();
            return Err(connection.closed_error(py));
        }
    };
    Err(errors::ExceptionBuilder::new(py, "OperationalError", why).error())
}
