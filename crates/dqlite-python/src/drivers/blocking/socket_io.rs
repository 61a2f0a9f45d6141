//! Socket I/O of synchronous calls without the GIL: one write, one wait, one read.

use std::time::Instant;

use dqlite_client::internal::fd::{self, Filled, Link, Ready};
use dqlite_client::internal::platform::{AsFd as _, AsRawFd as _};
use pyo3::prelude::*;

use crate::errors::Loss;
use crate::gil::detach;
use crate::interpreter::gevent;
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

/// Writes the pending bytes, waits for the socket, and reads once. Other threads or greenlets run
/// meanwhile.
pub(super) fn exchange(
    py: Python<'_>,
    link: &mut Link,
    until: Option<Instant>,
    interrupt_flag: &InterruptFlag,
    waker: &Waker,
) -> Result<(), WaitError> {
    let wait = Wait {
        until: until.unwrap_or_else(|| Instant::now() + duration(f64::INFINITY)),
        interrupt_flag,
        waker,
    };
    if gevent::is_active() {
        return exchange_with(link, &wait, |link, writes| {
            wait.as_greenlet(py, link, writes)
        });
    }
    detach(py, || {
        exchange_with(link, &wait, |link, writes| wait.as_thread(link, writes))
    })
}

/// What ends a wait, beside the socket.
struct Wait<'a> {
    until: Instant,
    interrupt_flag: &'a InterruptFlag,
    waker: &'a Waker,
}

/// Both methods return `None` if the waker is readable.
impl Wait<'_> {
    fn as_thread(&self, link: &mut Link, writes: bool) -> Result<Option<Ready>, WaitError> {
        // A greenlet must not poll like this: the others run only while it waits in gevent.
        if !writes && link.answers_at_once() {
            return Ok(Some(Ready {
                readable: true,
                writable: false,
            }));
        }

        let mut raised = None;
        let mut interrupt = || {
            raised = signalled();
            raised.is_some() || self.interrupt_flag.is_set()
        };
        let ready = match self.waker.fd() {
            Some(wake) => fd::wait_or(link, true, writes, wake, self.until, &mut interrupt),
            None => fd::wait(link, true, writes, self.until, &mut interrupt).map(Some),
        };

        match raised {
            Some(error) => Err(WaitError::Raised(error)),
            None => ready.map_err(|error| broken(&error)),
        }
    }

    fn as_greenlet(
        &self,
        py: Python<'_>,
        link: &Link,
        writes: bool,
    ) -> Result<Option<Ready>, WaitError> {
        let socket = link.as_fd().as_raw_fd();
        let wake = self.waker.fd().map(|fd| fd.as_raw_fd());
        let readers: Vec<_> = [socket].into_iter().chain(wake).collect();
        let writers = if writes { &readers[..1] } else { &[] };

        let (mut readable, mut writable) = (Vec::new(), Vec::new());
        let waited = fd::wait_with(link, self.until, |until| {
            (readable, writable) = gevent::wait(py, &readers, writers, until)?;
            Ok(!readable.is_empty() || !writable.is_empty())
        });
        waited.map_err(WaitError::Raised)?;

        let is_woken = wake.is_some_and(|fd| readable.contains(&fd));
        Ok((!is_woken).then(|| Ready {
            readable: readable.contains(&socket),
            writable: !writable.is_empty(),
        }))
    }
}

fn broken(error: &dqlite_client::Error) -> WaitError {
    WaitError::Lost(Loss::of_socket(error))
}

/// `poll` waits for the socket, and is told whether bytes are left to write.
fn exchange_with(
    link: &mut Link,
    wait: &Wait<'_>,
    poll: impl FnOnce(&mut Link, bool) -> Result<Option<Ready>, WaitError>,
) -> Result<(), WaitError> {
    let flushed = match link.flush() {
        Ok(flushed) => flushed,
        // The server may have sent a failure before it closed the connection.
        Err(error) => {
            return match link.fill() {
                Ok(Filled::Bytes(_)) => Ok(()),
                _ => Err(broken(&error)),
            };
        }
    };

    // An interrupt also makes the wait fail, and that must not count as a lost connection.
    let ready = poll(link, !flushed);
    if wait.interrupt_flag.is_set() && !matches!(ready, Err(WaitError::Raised(_))) {
        return Err(WaitError::Interrupted);
    }
    let Some(ready) = ready? else {
        wait.waker.reset();
        return Ok(());
    };
    if ready.is_late() {
        return Err(WaitError::TimedOut);
    }
    if !ready.readable {
        return Ok(());
    }

    match link.fill().map_err(|error| broken(&error))? {
        Filled::Eof => Err(WaitError::Lost(Loss::Connection(
            "closed by the server".to_owned(),
        ))),
        Filled::Bytes(_) | Filled::WouldBlock => Ok(()),
    }
}
