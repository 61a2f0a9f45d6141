//! Tells a loop that has waited for a CPU from one that has computed, as for a large entry.

use std::cell::Cell;
use std::time::{Duration, Instant};

use nix::time::ClockId;

/// The CPU time is read at most this often, because each reading is a system call.
const READING_INTERVAL: Duration = Duration::from_millis(10);

thread_local! {
    /// When this thread last read its CPU time, and the result. Two threads run the loop in turns.
    static LAST_READING: Cell<Option<(Instant, Duration)>> = const { Cell::new(None) };
}

/// Returns the time since `due`, without the CPU time of this thread since its last call.
pub(super) fn since(due: Instant, now: Instant) -> Duration {
    let last = LAST_READING.get();
    if last.is_some_and(|(read_at, _)| now < read_at + READING_INTERVAL) {
        return Duration::ZERO;
    }

    let clock = ClockId::CLOCK_THREAD_CPUTIME_ID;
    let cpu_time = Duration::from(clock.now().expect("Linux has this clock"));
    LAST_READING.set(Some((now, cpu_time)));

    let used = cpu_time.saturating_sub(last.map_or(Duration::ZERO, |(_, before)| before));
    now.saturating_duration_since(due).saturating_sub(used)
}
