//! Decides when the page file is swept. PURE.

use std::time::{Duration, Instant};

/// Sweeps that are not urgent take at most this part of the time.
const TIME_PARTS: u32 = 100;
/// Urgent sweeps that fail take at most this part.
const FAILED_TIME_PARTS: u32 = 5;
const MIN_PAUSE: Duration = Duration::from_secs(1);
/// A sweep is urgent while the deleted data exceeds this part of the remaining data.
const DELETED_PARTS: u64 = 8;

pub(super) struct SweepSchedule {
    /// When the next sweep runs, unless one is urgent.
    next: Instant,
    /// After a failure, even an urgent sweep waits until then.
    retry: Option<Instant>,
    /// The largest size that the data has had, less the deleted data that sweeps have freed.
    peak_bytes: u64,
}

impl SweepSchedule {
    pub(in crate::replica) const fn new(now: Instant) -> Self {
        Self {
            next: now,
            retry: None,
            // Only the first sweep can tell how much was deleted before the start.
            peak_bytes: u64::MAX,
        }
    }

    /// Records the size of the data, and returns true if a sweep should run. `needs_space` is true
    /// if much was written since the last sweep, or if the disk is almost full.
    pub(in crate::replica) fn is_due(
        &mut self,
        now: Instant,
        data_bytes: u64,
        needs_space: bool,
    ) -> bool {
        self.peak_bytes = self.peak_bytes.max(data_bytes);
        let deleted_bytes = self.peak_bytes - data_bytes;
        let is_urgent = needs_space || deleted_bytes > data_bytes / DELETED_PARTS;

        // A failed sweep leaves the urgency as it is, so a damaged file would be swept endlessly.
        now >= self.next || (is_urgent && self.retry.is_none_or(|retry| now >= retry))
    }

    /// Records a sweep. `kept_bytes` is the size of the data, plus the deleted data that stays.
    ///
    /// Deleted data counts until a sweep has really freed it. After a VACUUM, for example, a reader
    /// can still hold the old pages. The sweep after that reader must be urgent, too.
    pub(super) fn succeeded(&mut self, now: Instant, took: Duration, kept_bytes: u64) {
        self.peak_bytes = self.peak_bytes.min(kept_bytes);
        self.retry = None;
        self.pause(now, took);
    }

    /// Records a sweep that has met damage. Such a sweep still frees the space of other databases.
    pub(in crate::replica) fn failed(&mut self, now: Instant, took: Duration) {
        self.retry = Some(now + (took * FAILED_TIME_PARTS).max(MIN_PAUSE));
        self.pause(now, took);
    }

    pub(in crate::replica) const fn has_failed(&self) -> bool {
        self.retry.is_some()
    }

    fn pause(&mut self, now: Instant, took: Duration) {
        self.next = now + (took * TIME_PARTS).max(MIN_PAUSE);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn sweeps_stay_urgent_until_one_has_freed_the_deleted_data() {
        let now = Instant::now();
        let mut schedule = SweepSchedule::new(now);
        assert!(schedule.is_due(now, 1000, false));
        schedule.succeeded(now, SECOND, 1000);
        assert!(!schedule.is_due(now, 1000, false));

        // A reader keeps the old pages beside the new ones.
        assert!(schedule.is_due(now, 500, false));
        schedule.succeeded(now, SECOND, 1500);
        assert!(schedule.is_due(now, 500, false));

        schedule.succeeded(now, SECOND, 500);
        assert!(!schedule.is_due(now, 500, false));
        assert!(schedule.is_due(now + 100 * SECOND, 500, false));
    }

    #[test]
    fn data_that_was_deleted_before_the_start_keeps_sweeps_urgent() {
        let now = Instant::now();
        let mut schedule = SweepSchedule::new(now);
        assert!(schedule.is_due(now, 100, false));

        schedule.succeeded(now, SECOND, 1000);
        assert!(schedule.is_due(now, 100, false));
    }

    #[test]
    fn failed_sweep_is_repeated_only_after_the_pause() {
        let now = Instant::now();
        let mut schedule = SweepSchedule::new(now);
        schedule.failed(now, Duration::ZERO);
        assert!(!schedule.is_due(now, 1000, true));
        assert!(schedule.is_due(now + MIN_PAUSE, 1000, true));

        schedule.failed(now, SECOND);
        assert!(schedule.is_due(now + 5 * SECOND, 1000, true));
    }
}
