//! The progress and the speed limit of a snapshot that this node fetches.

use std::time::{Duration, Instant};

use dqlite_control::status::CopyProgress;

use crate::status::node_state::NodeState;

const REPORT_INTERVAL: Duration = Duration::from_secs(1);
const LOG_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub(super) struct Progress<'a> {
    state: &'a NodeState,
    /// The most bytes per second; 0 is no limit.
    rate: u64,
    source: &'a str,
    begun: Instant,
    received: u64,
    total: u64,
    reported: Instant,
    logged: Instant,
}

impl<'a> Progress<'a> {
    pub(in crate::replica) fn new(
        state: &'a NodeState,
        rate: u64,
        source: &'a str,
        total: u64,
    ) -> Self {
        tracing::info!("fetches a snapshot of {} MiB from {source}", total >> 20);
        let now = Instant::now();
        Self {
            state,
            rate,
            source,
            begun: now,
            received: 0,
            total,
            reported: now,
            logged: now,
        }
    }

    pub(in crate::replica) const fn received(&self) -> u64 {
        self.received
    }

    /// Counts received bytes. Returns the pause that the speed limit demands.
    pub(super) fn add(&mut self, bytes: u64) -> Duration {
        self.received += bytes;
        if self.reported.elapsed() >= REPORT_INTERVAL {
            self.report();
        }
        scaled(Duration::from_secs(1), self.received, self.rate)
            .saturating_sub(self.begun.elapsed())
    }

    fn report(&mut self) {
        self.reported = Instant::now();
        let left = scaled(
            self.begun.elapsed(),
            self.total.saturating_sub(self.received),
            self.received,
        )
        .as_secs();
        let (source, received, total) = (self.source, self.received >> 20, self.total >> 20);
        let text = format!("copies data from {source}: {received} of {total} MiB, {left} s left");
        if self.logged.elapsed() >= LOG_INTERVAL {
            self.logged = self.reported;
            tracing::info!("{text}");
        }
        let copy = CopyProgress {
            source: source.to_owned(),
            received_bytes: self.received,
            total_bytes: self.total,
            left_s: left,
        };
        self.state.set_copy(Some((text, copy)));
    }
}

impl Drop for Progress<'_> {
    fn drop(&mut self) {
        self.state.set_copy(None);
    }
}

/// `time * times / parts`; zero without parts.
fn scaled(time: Duration, times: u64, parts: u64) -> Duration {
    let micros = (time.as_micros() * u128::from(times)).checked_div(parts.into());
    Duration::from_micros(u64::try_from(micros.unwrap_or(0)).unwrap_or(u64::MAX))
}
