//! A circuit breaker for statements that crash servers. No I/O.
//!
//! A client that repeats such a statement would crash one node after the other. A single crash
//! proves nothing, because a killed leader interrupts every running statement. Therefore a
//! statement is blocked after two sessions in a row ended while it ran, if the second session began
//! after the first one had ended and no server has answered the statement in between. An error is
//! an answer too, and so are the first rows of a result that the caller does not read to its end.
//!
//! A session that the client has left because its leader was silent does not count. A crash closes
//! the connection. But an overloaded cluster changes its leader twice in a second, and its most
//! frequent statements would then be blocked for 10 s.

use std::collections::HashMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::{Duration, Instant};

/// The time for which a statement is blocked and a crash is remembered.
pub const REFUSED_FOR: Duration = Duration::from_secs(10);
/// The maximum number of remembered statements.
const MAX_SUSPECTS: usize = 256;
const MAX_DEATHS: u32 = 2;

/// Identifies a statement by its text and the number of parameters.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Fingerprint(u64);

impl Fingerprint {
    /// The fingerprint of a statement with this number of parameters.
    ///
    /// ```
    /// use dqlite_client::internal::circuit_breaker::Fingerprint;
    /// assert_eq!(Fingerprint::of("SELECT ?", 1), Fingerprint::of("SELECT ?", 1));
    /// assert_ne!(Fingerprint::of("SELECT ?", 1), Fingerprint::of("SELECT 1", 0));
    /// ```
    pub fn of(sql: &str, parameters: usize) -> Self {
        let mut hasher = DefaultHasher::new();
        (sql, parameters).hash(&mut hasher);
        Self(hasher.finish())
    }
}

/// The sessions that ended while a statement ran.
///
/// ```
/// use std::time::{Duration, Instant};
/// use dqlite_client::internal::circuit_breaker::{Breaker, Fingerprint};
///
/// let (mut breaker, begun) = (Breaker::default(), Instant::now());
/// let query = Fingerprint::of("SELECT poison()", 0);
/// let later = |seconds| begun + Duration::from_secs(seconds);
/// breaker.died(query, begun, later(1));
/// assert!(!breaker.refuses(query, later(1)));
/// breaker.died(query, later(2), later(3));
/// assert!(breaker.refuses(query, later(4)));
/// assert!(!breaker.refuses(query, later(60)));
/// ```
#[derive(Clone, Debug, Default)]
pub struct Breaker {
    suspects: HashMap<Fingerprint, Suspect>,
}

#[derive(Clone, Copy, Debug)]
struct Suspect {
    deaths: u32,
    last: Instant,
}

impl Suspect {
    fn is_over(&self, now: Instant) -> bool {
        now.saturating_duration_since(self.last) > REFUSED_FOR
    }
}

impl Breaker {
    /// Returns true if no crash is remembered.
    pub fn is_empty(&self) -> bool {
        self.suspects.is_empty()
    }

    /// Returns true if the statement is blocked.
    pub fn refuses(&self, statement: Fingerprint, now: Instant) -> bool {
        let suspect = self.suspects.get(&statement);
        suspect.is_some_and(|suspect| suspect.deaths >= MAX_DEATHS && !suspect.is_over(now))
    }

    /// Records that a session, opened at `opened`, ended while the statement ran.
    pub fn died(&mut self, statement: Fingerprint, opened: Instant, now: Instant) {
        self.suspects.retain(|_, suspect| !suspect.is_over(now));
        if self.suspects.len() >= MAX_SUSPECTS && !self.suspects.contains_key(&statement) {
            let oldest = self.suspects.iter().min_by_key(|(_, suspect)| suspect.last);
            if let Some(oldest) = oldest.map(|(statement, _)| *statement) {
                self.suspects.remove(&oldest);
            }
        }

        let first = Suspect {
            deaths: 1,
            last: now,
        };
        let known = self.suspects.entry(statement);
        known
            .and_modify(|suspect| {
                // Sessions that were already open at the first crash ended for the same reason.
                if opened > suspect.last {
                    suspect.deaths += 1;
                    suspect.last = now;
                }
            })
            .or_insert(first);
    }

    /// Records that the statement got its reply.
    pub fn lived(&mut self, statement: Fingerprint) {
        self.suspects.remove(&statement);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SQL: Fingerprint = Fingerprint(1);

    #[test]
    fn concurrent_sessions_count_as_one_crash() {
        let mut breaker = Breaker::default();
        let begun = Instant::now();
        for n in 0..32 {
            breaker.died(SQL, begun, begun + Duration::from_millis(n));
        }
        assert!(!breaker.refuses(SQL, begun + Duration::from_secs(1)));
    }

    #[test]
    fn success_resets_circuit_breaker() {
        let mut breaker = Breaker::default();
        let at = |ms| Instant::now() + Duration::from_millis(ms);
        breaker.died(SQL, at(0), at(1));
        breaker.lived(SQL);
        breaker.died(SQL, at(2), at(3));
        assert!(!breaker.refuses(SQL, at(4)));
        breaker.died(SQL, at(5), at(6));
        assert!(breaker.refuses(SQL, at(7)));
        breaker.lived(SQL);
        assert!(breaker.is_empty());
    }

    #[test]
    fn circuit_breaker_memory_is_bounded() {
        let mut breaker = Breaker::default();
        let now = Instant::now();
        for n in 0..10_000 {
            breaker.died(Fingerprint(n), now, now + Duration::from_millis(n));
        }
        assert!(breaker.suspects.len() <= MAX_SUSPECTS);
    }
}
