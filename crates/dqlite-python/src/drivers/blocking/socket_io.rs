//! Socket I/O of synchronous calls without the GIL: one write, one wait, one read.

use std::time::Instant;

use dqlite_client::fd::{self, Filled, Link};
use pyo3::prelude::*;

use crate::errors::Loss;
use crate::interpreter::interrupt::{InterruptFlag, Waker};
use crate::interpreter::wait::{duration, signalled};

/// The reason why a wait ended without an event.
pub(super) enum WaitError {
    Lost(Loss),
    TimedOut,
    /// Another thread interrupted the call.
    Interrupted,
    Raised(PyErr),
}

impl WaitError {
    /// The reason why a reply is not awaited any more; `seconds` is the timeout of the call.
    pub(super) const fn loss(&self, seconds: f64) -> Loss {
        match self {
            Self::Interrupted => Loss::Interrupted,
            _ => Loss::Deadline(seconds),
        }
    }
}

/// Writes the pending bytes, waits for the socket, and reads once.
pub(super) fn exchange(
    link: &mut Link,
    until: Option<Instant>,
    interrupt_flag: &InterruptFlag,
    waker: &Waker,
) -> Result<(), WaitError> {
    let broken = |error: dqlite_client::Error| WaitError::Lost(Loss::of_socket(&error));
    let flushed = match link.flush() {
        Ok(flushed) => flushed,
        // The server may have sent a failure before it closed the connection.
        Err(error) => {
            return match link.fill() {
                Ok(Filled::Bytes(_)) => Ok(()),
                _ => Err(broken(error)),
            };
        }
    };

    let mut raised = None;
    let mut interrupt = || {
        raised = signalled();
        raised.is_some() || interrupt_flag.is_set()
    };
    let until = until.unwrap_or_else(|| Instant::now() + duration(f64::INFINITY));
    let ready = match waker.fd() {
        Some(wake) => fd::wait_or(link, true, !flushed, wake, until, &mut interrupt),
        None => fd::wait(link, true, !flushed, until, &mut interrupt).map(Some),
    };

    // An interrupt also makes the wait fail, and that must not count as a lost connection.
    if let Some(error) = raised {
        return Err(WaitError::Raised(error));
    }
    if interrupt_flag.is_set() {
        return Err(WaitError::Interrupted);
    }
    let Some(ready) = ready.map_err(broken)? else {
        waker.reset();
        return Ok(());
    };
    if ready.is_late() {
        return Err(WaitError::TimedOut);
    }
    if !ready.readable {
        return Ok(());
    }

    match link.fill().map_err(broken)? {
        Filled::Eof => Err(WaitError::Lost(Loss::Connection(
            "closed by the server".to_owned(),
        ))),
        Filled::Bytes(_) | Filled::WouldBlock => Ok(()),
    }
}
