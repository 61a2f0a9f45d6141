//! The timer of a connection on an event loop.

use std::time::Instant;

use dqlite_client::internal::fd::{MIN_SILENCE, SILENCE_TIMEOUT};
use pyo3::prelude::*;

use crate::gil::once::intern;
use crate::session::connection::{PyConnection, Timer};

/// The time at which the timer must look at a call: its deadline, or earlier if the server may be
/// silent then.
pub(crate) fn next_check(sent: Instant, deadline: Option<Instant>, now: Instant) -> Instant {
    let silent_at = sent + SILENCE_TIMEOUT;
    let silent_at = if silent_at > now {
        silent_at
    } else {
        now + SILENCE_TIMEOUT
    };
    deadline.map_or(silent_at, |deadline| deadline.min(silent_at))
}

/// Returns true if a call has waited long enough to ask whether the server still leads.
pub(crate) fn is_silent(sent: Instant, deadline: Option<Instant>, now: Instant) -> bool {
    let is_overdue = deadline.is_some_and(|deadline| deadline <= now);
    let limit = if is_overdue {
        MIN_SILENCE
    } else {
        SILENCE_TIMEOUT
    };
    now >= sent + limit
}

/// Starts the timer for this deadline, unless it fires earlier.
pub(crate) fn arm(slf: PyConnection<'_, '_>, by: Instant) -> PyResult<()> {
    let (py, connection) = (slf.py(), slf.get());
    let old = {
        let mut state = connection.state();
        if state.timer.as_ref().is_some_and(|timer| timer.at <= by) {
            return Ok(());
        }
        state.timer.take()
    };
    if let Some(old) = old {
        old.handle.call_method0(py, intern!(py, "cancel"))?;
    }

    let Some(event_loop) = connection.affinity.event_loop(py) else {
        return Ok(());
    };
    let seconds = by.saturating_duration_since(Instant::now()).as_secs_f64();
    let callback = slf.getattr(intern!(py, "_on_timer"))?;
    let handle = event_loop.call_method1(intern!(py, "call_later"), (seconds, callback))?;
    connection.state().timer = Some(Timer {
        at: by,
        handle: handle.unbind(),
    });
    Ok(())
}
