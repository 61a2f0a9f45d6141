//! Timeouts from Python, and signals during calls that wait without the GIL.

use std::time::Duration;

use pyo3::prelude::*;

use crate::gil::attach;
use crate::gil::main_thread;

/// Converts seconds from Python. A negative number or NaN is zero.
pub(crate) fn duration(seconds: f64) -> Duration {
    const LONGEST: Duration = Duration::from_hours(365 * 24);
    Duration::try_from_secs_f64(seconds).map_or(
        if seconds > 0.0 {
            LONGEST
        } else {
            Duration::ZERO
        },
        |duration| duration.min(LONGEST),
    )
}

/// Returns the exception of a signal handler, if a signal has arrived. The caller does not hold the
/// GIL.
pub(crate) fn signalled() -> Option<PyErr> {
    // Python runs signal handlers in the main thread only.
    if !main_thread::is_current() {
        return None;
    }

    attach(|py| py.check_signals().err()).flatten()
}
