//! PURE: the statements of leases, and the decision when a waiter takes one over.
//!
//! No time is stored. A holder counts its renewals, and a waiter measures on its own clock for how
//! long the count stays the same. The statements begin with the parameters name and holder.

use std::time::{Duration, Instant};

use super::{MAX_TTL, MIN_TTL, renewal_interval};

/// Creates the table. A released lease keeps its row, so that its token goes on rising.
pub const SCHEMA: &str = "CREATE TABLE IF NOT EXISTS _dqlite_leases (name TEXT PRIMARY KEY, \
    token INTEGER NOT NULL, holder INTEGER, ttl_ms INTEGER NOT NULL, renewals INTEGER NOT NULL) \
    WITHOUT ROWID";
/// Reads a [`Seen`].
pub const READ: &str = "SELECT token, holder, ttl_ms, renewals FROM _dqlite_leases WHERE name = ?1";
/// Takes the lease if its row has not changed. More parameters: ttl, token and renewals as seen.
pub const TAKE: &str = "INSERT INTO _dqlite_leases VALUES (?1, ?4 + 1, ?2, ?3, 0) \
    ON CONFLICT (name) DO UPDATE SET token = ?4 + 1, holder = ?2, ttl_ms = ?3, renewals = 0 \
    WHERE token = ?4 AND renewals = ?5";
/// Renews the lease; changes no row if it is lost. It also guards the holder's transactions: the
/// write lock keeps others from taking the lease until the commit, which then renews it.
pub const RENEW: &str =
    "UPDATE _dqlite_leases SET renewals = renewals + 1 WHERE name = ?1 AND holder = ?2";
/// Releases the lease, unless it is lost.
pub const RELEASE: &str = "UPDATE _dqlite_leases SET holder = NULL WHERE name = ?1 AND holder = ?2";
/// Waits for the write lock, and changes nothing. It has no parameters.
pub const PASS_LOCK: &str = "UPDATE _dqlite_leases SET token = token WHERE 0";

/// The row of a lease. The default stands for a lease that nobody has ever held.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Seen {
    /// The token of the last holder.
    pub token: i64,
    /// The id of the holder; `None` after a release.
    pub holder: Option<i64>,
    /// The time to live that the holder has chosen.
    pub ttl_ms: i64,
    /// The number of renewals by this holder.
    pub renewals: i64,
}

impl Seen {
    /// Converts the row of [`READ`], which is empty if nobody has ever held the lease.
    pub fn of(row: &[Option<i64>]) -> Self {
        match *row {
            [Some(token), holder, Some(ttl_ms), Some(renewals)] => Self {
                token,
                holder,
                ttl_ms,
                renewals,
            },
            _ => Self::default(),
        }
    }
}

/// What a waiter does before it reads the row again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// It runs [`RENEW`]: its [`TAKE`] has succeeded, although the reply was lost.
    Renew,
    /// It runs [`TAKE`].
    Take,
    /// It runs [`PASS_LOCK`].
    PassLock,
    /// It waits for a commit, at most for this time.
    Wait(Duration),
}

/// What a waiter has observed in one session. After any error it starts with a new one, because the
/// holder may have had the same trouble.
///
/// A holder cannot renew while anybody has the write lock. So the waiter passes through that lock
/// before the last quarter of the ttl, which leaves the holder this quarter to renew.
#[derive(Clone, Debug)]
pub struct Observation {
    me: i64,
    seen: Seen,
    /// For how long the row has been the same.
    unchanged: Duration,
    /// The last read, if the time since then counts.
    read_at: Option<Instant>,
    has_passed_lock: bool,
}

impl Observation {
    /// Starts the observation of the waiter with this id.
    pub fn new(me: i64) -> Self {
        Self {
            me,
            seen: Seen::default(),
            unchanged: Duration::ZERO,
            read_at: None,
            has_passed_lock: false,
        }
    }

    /// Returns the next step after a read of the row that has ended at `now`.
    pub fn step(&mut self, seen: Seen, now: Instant) -> Step {
        match seen.holder {
            None => return Step::Take,
            Some(holder) if holder == self.me => return Step::Renew,
            Some(_) if seen == self.seen => {}
            Some(_) => {
                *self = Self {
                    seen,
                    ..Self::new(self.me)
                };
            }
        }
        let ttl = Duration::from_millis(seen.ttl_ms.unsigned_abs()).clamp(MIN_TTL, MAX_TTL);
        let interval = renewal_interval(ttl);
        if let Some(before) = self.read_at.replace(now) {
            // A longer gap means that the server may have been frozen, and the holder with it.
            self.unchanged += now.saturating_duration_since(before).min(interval * 2);
        }
        let goal = if self.has_passed_lock {
            ttl
        } else {
            ttl.saturating_sub(interval)
        };
        match goal.saturating_sub(self.unchanged) {
            Duration::ZERO if self.has_passed_lock => Step::Take,
            Duration::ZERO => {
                (self.unchanged, self.read_at, self.has_passed_lock) = (goal, None, true);
                Step::PassLock
            }
            left => Step::Wait(left.min(interval)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HELD: Seen = Seen {
        token: 3,
        holder: Some(1),
        ttl_ms: 8000,
        renewals: 5,
    };
    const WAIT: Step = Step::Wait(Duration::from_secs(2));

    /// The steps of waiter 2 after reads at these seconds.
    fn steps(reads: &[(u64, Seen)]) -> Vec<Step> {
        let (start, mut observation) = (Instant::now(), Observation::new(2));
        let step = |&(at, seen)| observation.step(seen, start + Duration::from_secs(at));
        reads.iter().map(step).collect()
    }

    #[test]
    fn unchanged_lease_is_taken_after_its_ttl() {
        assert_eq!(
            steps(&[0, 2, 4, 6, 6, 8].map(|at| (at, HELD))),
            [WAIT, WAIT, WAIT, Step::PassLock, WAIT, Step::Take]
        );
    }

    #[test]
    fn renewal_restarts_the_observation() {
        let renewed = Seen {
            renewals: 6,
            ..HELD
        };
        let reads = [(0, HELD), (4, HELD), (6, HELD), (6, HELD), (8, renewed)];
        assert_eq!(steps(&reads)[2..], [Step::PassLock, WAIT, WAIT]);
    }

    #[test]
    fn frozen_server_and_wait_for_the_lock_do_not_expire_a_lease() {
        assert_eq!(
            steps(&[0, 100, 102, 200].map(|at| (at, HELD))),
            [WAIT, WAIT, Step::PassLock, WAIT]
        );
    }

    #[test]
    fn free_lease_is_taken_and_own_lease_is_recognized() {
        let with = |holder| (0, Seen { holder, ..HELD });
        assert_eq!(
            steps(&[with(None), with(Some(2))]),
            [Step::Take, Step::Renew]
        );
    }
}
