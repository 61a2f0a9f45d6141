//! Lengthens the election timeout while a node is slow, and shortens it afterwards. PURE.
//!
//! The machines of a cluster run the same application, so they are often overloaded together. With
//! a fixed timeout, each node then takes the others for dead, and no election ends in time.
//!
//! The timeout **doubles** if a delay of this node exceeds a quarter of it, or if terms bring no
//! leader. It **halves** once the shorter timeout would have been enough for [`CALM_TIME`].
//!
//! No guarantee depends on this timeout, and the nodes need not agree on it. Heartbeats, promises
//! and the lease keep their configured lengths. Healthy followers keep their short timeout, so they
//! still replace a leader that is starved alone.

use std::time::{Duration, Instant};

/// The timeout doubles only up to this length.
const MAX_TIMEOUT: Duration = Duration::from_secs(5);
const CALM_TIME: Duration = Duration::from_secs(30);
/// An election takes two syncs and two round trips in a row, and each of them can be late.
const DELAYS_PER_TIMEOUT: u32 = 4;

/// Why the election timeout is longer than the configured one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Pressure {
    /// The longest wait of raft's thread for a CPU.
    pub cpu_wait: Duration,
    /// The longest sync of a small write.
    pub sync: Duration,
    /// The terms that have brought no leader, without the first of each series.
    pub failed_terms: u32,
}

/// A time for which a node has waited.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Delay {
    Cpu(Duration),
    Sync(Duration),
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Patience {
    configured: Duration,
    timeout: Duration,
    /// When the present timeout was last needed.
    needed_at: Instant,
    pressure: Pressure,
    /// The terms that have begun since this node last knew a leader.
    leaderless_terms: u32,
}

impl Patience {
    pub(crate) fn new(configured: Duration, now: Instant) -> Self {
        Self {
            configured,
            timeout: configured,
            needed_at: now,
            pressure: Pressure::default(),
            leaderless_terms: 0,
        }
    }

    pub(crate) const fn timeout(&self) -> Duration {
        self.timeout
    }

    /// The timeout that the lack of CPU alone would have caused. A follower with a slow disk lags,
    /// and must leave its reads to the leader. A busy one must keep them.
    pub(crate) fn timeout_without_disk(&self) -> Duration {
        (self.pressure.cpu_wait * DELAYS_PER_TIMEOUT).clamp(self.configured, self.timeout)
    }

    pub(crate) const fn pressure(&self) -> Pressure {
        self.pressure
    }

    pub(crate) fn note_delay(&mut self, delay: Delay, now: Instant) {
        let (Delay::Cpu(time) | Delay::Sync(time)) = delay;
        let wanted = time * DELAYS_PER_TIMEOUT;
        if wanted <= self.shorter_timeout() {
            return;
        }

        let longest = match delay {
            Delay::Cpu(_) => &mut self.pressure.cpu_wait,
            Delay::Sync(_) => &mut self.pressure.sync,
        };
        *longest = time.max(*longest);

        self.needed_at = now;
        if wanted > self.timeout {
            self.double();
        }
    }

    /// A healthy cluster often splits its votes once, so only the next failed term counts.
    pub(crate) fn note_new_term(&mut self, now: Instant) {
        let failed_terms = self.leaderless_terms;
        self.leaderless_terms = failed_terms.saturating_add(1);

        if failed_terms > 1 {
            self.pressure.failed_terms = self.pressure.failed_terms.saturating_add(1);
            self.needed_at = now;
            self.double();
        }
    }

    pub(crate) const fn note_leader(&mut self) {
        self.leaderless_terms = 0;
    }

    /// Halves the timeout if that is due.
    pub(crate) fn relax(&mut self, now: Instant) {
        if self.timeout == self.configured || now < self.needed_at + CALM_TIME {
            return;
        }

        (self.timeout, self.needed_at) = (self.shorter_timeout(), now);
        if self.timeout == self.configured {
            self.pressure = Pressure::default();
        }
    }

    fn shorter_timeout(&self) -> Duration {
        self.configured.max(self.timeout / 2)
    }

    fn double(&mut self) {
        if self.timeout * 2 <= MAX_TIMEOUT {
            self.timeout *= 2;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn ms(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    #[test]
    fn timeout_doubles_until_it_has_room_for_four_delays() {
        let now = Instant::now();
        let mut patience = Patience::new(ms(300), now);
        patience.note_delay(Delay::Sync(ms(75)), now);
        assert_eq!(patience.pressure(), Pressure::default());

        for timeout in [600, 1200, 2400, 2400] {
            patience.note_delay(Delay::Sync(ms(400)), now);
            assert_eq!(patience.timeout(), ms(timeout));
        }
        assert_eq!(patience.timeout_without_disk(), ms(300));
        for _ in 0..3 {
            patience.note_delay(Delay::Cpu(ms(9000)), now);
            assert_eq!(patience.timeout(), ms(4800));
        }

        let pressure = patience.pressure();
        assert_eq!((pressure.sync, pressure.cpu_wait), (ms(400), ms(9000)));
    }

    #[test]
    fn timeout_halves_only_if_the_half_would_have_been_enough() {
        let mut now = Instant::now();
        let mut patience = Patience::new(ms(300), now);
        for _ in 0..5 {
            patience.note_delay(Delay::Cpu(ms(200)), now);
            patience.note_delay(Delay::Cpu(ms(200)), now + CALM_TIME / 2);
            now += CALM_TIME;
            patience.relax(now);
            assert_eq!(patience.timeout(), ms(1200));
        }

        for timeout in [600, 300, 300] {
            now += CALM_TIME;
            patience.relax(now);
            assert_eq!(patience.timeout(), ms(timeout));
        }
        assert_eq!(patience.pressure(), Pressure::default());
    }

    #[test]
    fn only_repeated_terms_without_a_leader_count() {
        let now = Instant::now();
        let mut patience = Patience::new(ms(300), now);
        for _ in 0..3 {
            patience.note_new_term(now);
            patience.note_new_term(now);
            patience.note_leader();
        }

        for timeout in [300, 300, 600, 1200] {
            patience.note_new_term(now);
            assert_eq!(patience.timeout(), ms(timeout));
        }
    }

    #[test]
    fn long_configured_timeout_stays() {
        let now = Instant::now();
        let mut patience = Patience::new(ms(15_000), now);
        patience.note_delay(Delay::Cpu(ms(9000)), now);
        patience.relax(now + CALM_TIME);
        assert_eq!(patience.timeout(), ms(15_000));
    }
}
