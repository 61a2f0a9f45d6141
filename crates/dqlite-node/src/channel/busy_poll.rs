//! Decides when a connection polls for its next request instead of sleeping.
//!
//! A sleeping thread takes as long to wake up as a point query takes to run. So while a single
//! client is active and its requests follow quickly, its thread stays awake between them. So does
//! the thread that holds the write lock, because all other writers wait for it.

use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

/// Longer waits are spent sleeping. A client in an interpreted language takes about 100 µs between
/// a reply and its next request.
const WINDOW: Duration = Duration::from_micros(200);
/// If other programs keep the CPU for longer after a yield, polling pauses for a multiple of it.
const SLOW_YIELD: Duration = Duration::from_millis(1);
const PAUSE_FACTOR: u32 = 20;
const MAX_PAUSE: Duration = Duration::from_secs(1);

/// The number of the connection that has last waited for a request.
#[derive(Debug, Default)]
pub(crate) struct LastActive(AtomicU64);

/// Remembers how long the last wait of one connection took.
#[derive(Debug)]
pub(super) struct BusyPoll {
    number: u64,
    was_quick: bool,
    was_quick_as_writer: bool,
    paused_until: Option<Instant>,
}

impl BusyPoll {
    pub(super) const fn new(number: u64) -> Self {
        Self {
            number,
            was_quick: false,
            was_quick_as_writer: false,
            paused_until: None,
        }
    }

    /// Returns true if the next request probably arrives soon, and matters more than other work.
    pub(super) fn should_poll(&self, last: &LastActive, is_writer: bool, now: Instant) -> bool {
        let is_alone = last.0.swap(self.number, Ordering::Relaxed) == self.number;
        let is_useful = if is_writer {
            self.was_quick_as_writer
        } else {
            is_alone && self.was_quick
        };
        is_useful && self.paused_until.is_none_or(|until| now >= until)
    }

    /// Lets other threads run. Returns false when the polling that began at `begun` must end.
    pub(super) fn pause(&mut self, begun: Instant) -> bool {
        let before = Instant::now();
        thread::yield_now();
        let now = Instant::now();
        if now - before > SLOW_YIELD {
            self.paused_until = Some(now + ((now - before) * PAUSE_FACTOR).min(MAX_PAUSE));
        }
        now - begun < WINDOW
    }

    pub(super) fn record_wait(&mut self, is_writer: bool, took: Duration) {
        if is_writer {
            self.was_quick_as_writer = took <= WINDOW;
        } else {
            self.was_quick = took <= WINDOW;
        }
    }
}
