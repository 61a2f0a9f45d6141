//! The wall clock, and the time since the start of the process.

use std::sync::LazyLock;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// The current time in milliseconds since 1970, for messages.
pub(crate) fn unix_ms() -> u64 {
    let since = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

/// The time since the first use of this function. All times of the failure detector count from
/// there.
pub(crate) fn process_time() -> Duration {
    static ORIGIN: LazyLock<Instant> = LazyLock::new(Instant::now);
    ORIGIN.elapsed()
}

pub(crate) fn micros(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}

/// The time until the next multiple of `interval`. Periodic tasks that sleep for this time share
/// their wake-ups.
pub(crate) fn until_next(interval: Duration) -> Duration {
    let interval = micros(interval);
    Duration::from_micros(interval - micros(process_time()) % interval)
}
