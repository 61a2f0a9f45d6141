//! The clock for deadlines. Tests can control it through tokio's paused time.

use std::time::{Duration, Instant};

/// Longer waits are shortened to this: an `Instant` cannot represent every sum.
const LONGEST: Duration = Duration::from_hours(24 * 365);

/// The current time. With tokio, its clock, which tests can pause and advance.
pub(crate) fn now() -> Instant {
    #[cfg(feature = "tokio")]
    return tokio::time::Instant::now().into_std();
    #[cfg(not(feature = "tokio"))]
    Instant::now()
}

/// The moment `time` from now.
pub(crate) fn after(time: Duration) -> Instant {
    later(now(), time)
}

/// The moment `time` after `moment`.
pub(crate) fn later(moment: Instant, time: Duration) -> Instant {
    moment + time.min(LONGEST)
}
