//! How busy a thread of this process is.

use std::fs;
use std::time::Duration;

/// Ticks of the kernel's CPU clocks per second; the same on all supported platforms.
const TICKS: u64 = 100;

/// The id of the current thread.
pub(crate) fn current_thread() -> u32 {
    thread_local!(static ID: u32 = nix::unistd::gettid().as_raw().cast_unsigned());
    ID.with(|id| *id)
}

/// The CPU time of a thread of this process, and whether it wants a CPU or waits for the disk.
pub(crate) fn activity(thread: u32) -> (Duration, bool) {
    let stat = fs::read_to_string(format!("/proc/self/task/{thread}/stat")).unwrap_or_default();
    // The second field is the name in parentheses, which may contain anything. User and system time
    // are fields 14 and 15.
    let fields = stat.rsplit_once(')').map_or("", |(_, rest)| rest);
    let mut fields = fields.split_ascii_whitespace();
    let at_work = matches!(fields.next(), Some("R" | "D"));
    let ticks = fields.skip(10).take(2);
    let ticks: u64 = ticks.filter_map(|field| field.parse::<u64>().ok()).sum();
    (Duration::from_millis(ticks * (1000 / TICKS)), at_work)
}

/// How long the main thread has waited for a CPU since its start; 0 if Linux does not count that.
pub(crate) fn wait_of_main_thread() -> Duration {
    let numbers = fs::read_to_string("/proc/self/schedstat").unwrap_or_default();
    let nanoseconds = numbers.split_ascii_whitespace().nth(1);
    Duration::from_nanos(nanoseconds.and_then(|it| it.parse().ok()).unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use super::*;

    #[test]
    fn cpu_time_of_a_running_thread_is_found() {
        let (found, deadline) = (current_thread(), Instant::now() + Duration::from_mins(1));
        while activity(found).0 < Duration::from_millis(50) {
            assert!(Instant::now() < deadline, "no time counted");
        }
        assert!(activity(found).1);
    }
}
