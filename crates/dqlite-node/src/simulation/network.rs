//! Decides whether and when a message arrives.

use std::time::Duration;

use fastrand::Rng;

use super::scenario::SERVERS;

pub(super) struct Network {
    latency: Duration,
    /// By sender and recipient.
    links: [[Link; SERVERS]; SERVERS],
}

/// One direction between two servers. Each fault lasts until its time.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Link {
    pub(super) cut: Duration,
    /// Unlike a cut, the sender notices this fault.
    pub(super) refused: Duration,
    pub(super) lossy: Duration,
    /// Also by how much messages are late.
    pub(super) late: (Duration, Duration),
    last_arrival: Duration,
}

impl Network {
    pub(super) fn new(latency: Duration) -> Self {
        Self {
            latency,
            links: Default::default(),
        }
    }

    pub(super) fn link(&mut self, from: usize, to: usize) -> &mut Link {
        &mut self.links[from][to]
    }

    pub(super) fn repair(&mut self) {
        *self = Self::new(self.latency);
    }

    /// Returns true if a request gets an answer.
    pub(super) fn connects(&self, one: usize, other: usize, now: Duration) -> bool {
        let (out, back) = (&self.links[one][other], &self.links[other][one]);
        one == other || out.refused.max(out.cut).max(back.cut) <= now
    }

    pub(super) fn refuses(&self, from: usize, to: usize, now: Duration) -> bool {
        now < self.links[from][to].refused
    }

    /// The time that a message needs; `None` if it is lost.
    pub(super) fn delay(
        &mut self,
        (from, to): (usize, usize),
        now: Duration,
        random: &mut Rng,
    ) -> Option<Duration> {
        let link = &mut self.links[from][to];
        if now < link.cut || (now < link.lossy && random.u8(..3) == 0) {
            return None;
        }
        let mut delay = self.latency.mul_f64(random.f64());
        let (late_until, lateness) = link.late;
        if now < late_until {
            delay += lateness;
            if random.u8(..4) == 0 {
                // Its stream has broken, and later messages pass it on a new one.
                return Some(delay + lateness.mul_f64(random.f64()));
            }
        }
        link.last_arrival = link.last_arrival.max(now + delay);
        Some(link.last_arrival.saturating_sub(now))
    }
}
