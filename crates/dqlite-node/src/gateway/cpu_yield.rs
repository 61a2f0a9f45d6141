//! Lets other threads have the gateway's CPU, as long as they give it back soon.
//!
//! The threads of a commit and of clients run for microseconds. A program that computes keeps the
//! CPU for milliseconds, in which the gateway serves nobody. After such a yield the gateway does
//! not yield for a while.

use std::cell::Cell;
use std::thread;
use std::time::Duration;

use tokio::time::Instant;

/// A longer yield begins a pause.
const SLOW_YIELD: Duration = Duration::from_millis(1);
/// The pause is so many times as long as the yield. This limits the share of time that is lost.
const PAUSE_FACTOR: u32 = 20;
const MAX_PAUSE: Duration = Duration::from_secs(1);

thread_local! {
    static PAUSED_UNTIL: Cell<Option<Instant>> = const { Cell::new(None) };
}

/// Returns true if other programs have kept the CPU recently.
pub(super) fn is_paused(now: Instant) -> bool {
    PAUSED_UNTIL.get().is_some_and(|until| now < until)
}

/// Lets waiting threads run, unless that is paused.
pub(super) fn yield_now() {
    let begun = Instant::now();
    if !is_paused(begun) {
        thread::yield_now();
        record(begun, Instant::now());
    }
}

fn record(begun: Instant, ended: Instant) {
    let took = ended - begun;
    if took > SLOW_YIELD {
        PAUSED_UNTIL.set(Some(ended + (took * PAUSE_FACTOR).min(MAX_PAUSE)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slow_yield_begins_a_limited_pause() {
        let start = Instant::now();
        let at = |millis| start + Duration::from_millis(millis);
        record(at(0), at(1));
        assert!(!is_paused(at(1)));
        record(at(0), at(3));
        assert!(is_paused(at(62)) && !is_paused(at(63)));
        record(at(0), at(60_000));
        assert!(is_paused(at(60_999)) && !is_paused(at(61_000)));
    }
}
