//! Spreads the writing of a snapshot over time, as PostgreSQL spreads a checkpoint.
//!
//! At full speed, a snapshot takes a CPU and fills the disk's queue, and each commit waits behind
//! it. So the writer rests after each small step, while it is ahead of two things:
//!
//! * **The log.** The entries after a running snapshot make the next one due, or they must pause.
//!   The snapshot must end before either, so it keeps up with the growth of the log.
//! * **The clock.** No rest comes after [`MAX_SPREAD`].
//!
//! The writer never rests while anybody waits for the snapshot, nor after a failure or a crash.

use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use dqlite_log::snapshot::Pace;
use parking_lot::Mutex;

/// A snapshot holds old pages in memory, and keeps sweeps from the page file.
const MAX_SPREAD: Duration = Duration::from_secs(10);
/// A rest lasts at most this many times as long as its step. So a small snapshot ends soon.
const MAX_REST_FACTOR: u32 = 15;
/// A resting writer looks this often whether it is still ahead.
const LOOK_INTERVAL: Duration = Duration::from_millis(5);

/// The part of the running snapshot that should be done by now. Raft's thread sets it.
#[derive(Default)]
pub(crate) struct DuePart(AtomicU64);

/// The pace of one snapshot, which begins now.
pub(crate) struct Spreading<'a> {
    due: &'a DuePart,
    is_awaited: &'a (dyn Fn() -> bool + Sync),
    begun: Instant,
    step_begun: Mutex<Instant>,
}

impl DuePart {
    pub(crate) fn set(&self, part: f64) {
        self.0.store(part.to_bits(), Ordering::Relaxed);
    }

    pub(crate) fn get(&self) -> f64 {
        f64::from_bits(self.0.load(Ordering::Relaxed))
    }
}

impl<'a> Spreading<'a> {
    pub(crate) fn new(due: &'a DuePart, is_awaited: &'a (dyn Fn() -> bool + Sync)) -> Self {
        let begun = Instant::now();
        Self {
            due,
            is_awaited,
            begun,
            step_begun: Mutex::new(begun),
        }
    }
}

impl Pace for Spreading<'_> {
    fn is_ahead(&self, done: f64) -> bool {
        is_ahead(done, self.due.get(), self.begun.elapsed()) && !(self.is_awaited)()
    }

    fn rest(&self, done: f64) {
        let mut step_begun = self.step_begun.lock();
        let end = Instant::now() + step_begun.elapsed() * MAX_REST_FACTOR;

        while let Some(left) = end.checked_duration_since(Instant::now())
            && self.is_ahead(done)
        {
            thread::sleep(left.min(LOOK_INTERVAL));
        }
        *step_begun = Instant::now();
    }
}

fn is_ahead(done: f64, due: f64, elapsed: Duration) -> bool {
    done > due && done > elapsed.div_duration_f64(MAX_SPREAD)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writer_rests_only_while_it_is_ahead_of_the_log_and_of_the_clock() {
        assert!(is_ahead(0.5, 0.4, MAX_SPREAD / 4));
        assert!(!is_ahead(0.5, 0.6, MAX_SPREAD / 4));
        assert!(!is_ahead(0.2, 0.1, MAX_SPREAD / 4));

        assert!(!is_ahead(1.0, 1.0, Duration::ZERO));
        assert!(!is_ahead(1.0, 0.0, MAX_SPREAD));
    }

    #[test]
    fn rest_ends_when_somebody_begins_to_wait() {
        let (due, looks) = (DuePart::default(), AtomicU64::new(0));
        let is_awaited = || looks.fetch_add(1, Ordering::Relaxed) >= 2;

        // Neither the length of the step nor the clock ends this rest within an hour.
        let (now, hour) = (Instant::now(), Duration::from_hours(1));
        let pace = Spreading {
            due: &due,
            is_awaited: &is_awaited,
            begun: now + hour,
            step_begun: Mutex::new(now.checked_sub(hour).unwrap()),
        };
        pace.rest(1.0);
        assert_eq!(looks.into_inner(), 3);
    }
}
