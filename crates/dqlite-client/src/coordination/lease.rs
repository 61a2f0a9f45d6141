//! PURE: the statements of leases, and the decision when a waiter takes one over.
//!
//! A holder counts its renewals, and a waiter measures on its own clock for how long the count
//! stays the same. A waiter whose timeout is too short for that uses stored times of the leader's
//! clock instead. The statements begin with the parameters name and holder.

use std::time::{Duration, Instant};

use super::{MAX_STEP_BACK, MAX_TTL, MIN_TTL, millis, renewal_interval};

/// Stores the time of a renewal of the row `new`, whichever version its holder has.
#[rustfmt::skip]
macro_rules! stamp {
    () => {
        concat!(
            "BEGIN DELETE FROM _dqlite_lease_holders WHERE name = new.name AND token <> new.token; \
             INSERT INTO _dqlite_lease_holders (name, token, renewed_at) \
             VALUES (new.name, new.token, ", now!(), ") \
             ON CONFLICT (name) DO UPDATE SET renewed_at = excluded.renewed_at, warned_at = NULL; \
             END"
        )
    };
}

/// Creates or migrates the tables. A released lease keeps its row, so that its token goes on
/// rising. The stored `_dqlite_leases` keeps its columns, and a second table has the others.
#[rustfmt::skip]
pub const SCHEMA: &[&str] = &[
    "CREATE TABLE IF NOT EXISTS _dqlite_leases (name TEXT PRIMARY KEY, token INTEGER NOT NULL, \
     holder INTEGER, ttl_ms INTEGER NOT NULL, renewals INTEGER NOT NULL) WITHOUT ROWID",
    "CREATE TABLE IF NOT EXISTS _dqlite_lease_holders (name TEXT PRIMARY KEY, \
     token INTEGER NOT NULL, renewed_at INTEGER NOT NULL, warned_at INTEGER, taker INTEGER, \
     taker_ttl_ms INTEGER, process TEXT, value)",
    concat!(
        "INSERT OR IGNORE INTO _dqlite_lease_holders (name, token, renewed_at) \
         SELECT name, token, ", now!(), " FROM _dqlite_leases WHERE holder IS NOT NULL"
    ),
    "CREATE TRIGGER IF NOT EXISTS _dqlite_leases_take AFTER INSERT ON _dqlite_lease_holders \
     WHEN new.taker IS NOT NULL BEGIN REPLACE INTO _dqlite_leases \
     VALUES (new.name, new.token, new.taker, new.taker_ttl_ms, 0); END",
    concat!(
        "CREATE TRIGGER IF NOT EXISTS _dqlite_leases_add AFTER INSERT ON _dqlite_leases ", stamp!()
    ),
    concat!(
        "CREATE TRIGGER IF NOT EXISTS _dqlite_leases_renew AFTER UPDATE OF renewals \
         ON _dqlite_leases ", stamp!()
    ),
];
/// Reads a [`Seen`] and a [`Silence`]. It takes only the name.
#[rustfmt::skip]
pub const READ: &str = concat!(
    "SELECT token, holder, ttl_ms, renewals, ", now!(), " - renewed_at, ", now!(), " - warned_at \
     FROM _dqlite_leases LEFT JOIN _dqlite_lease_holders USING (name, token) WHERE name = ?1"
);
/// Returns token, process and value of the holder, or no row. It takes only the name.
pub const HOLDER: &str = "SELECT token, process, value FROM _dqlite_leases \
    LEFT JOIN _dqlite_lease_holders USING (name, token) WHERE name = ?1 AND holder IS NOT NULL";
/// Returns all held leases, for operators. It has no parameters. The second version is for stored
/// tables before their migration.
#[rustfmt::skip]
pub const HOLDERS: [&str; 2] = [
    concat!(
        "SELECT name, token, process, ttl_ms / 1000.0 AS ttl_s, \
         (", now!(), " - renewed_at) / 1000.0 AS silent_s, value FROM _dqlite_leases \
         LEFT JOIN _dqlite_lease_holders USING (name, token) WHERE holder IS NOT NULL ORDER BY name"
    ),
    "SELECT name, token, NULL AS process, ttl_ms / 1000.0 AS ttl_s, NULL AS silent_s, \
     NULL AS value FROM _dqlite_leases WHERE holder IS NOT NULL ORDER BY name",
];
/// Takes the lease if its row has not changed. More parameters: ttl, token and renewals as seen,
/// and the process.
#[rustfmt::skip]
pub const TAKE: &str = concat!(
    "INSERT OR REPLACE INTO _dqlite_lease_holders (name, taker, taker_ttl_ms, token, process, \
     renewed_at) SELECT ?1, ?2, ?3, ?4 + 1, ?6, ", now!(), " WHERE NOT EXISTS \
     (SELECT 1 FROM _dqlite_leases WHERE name = ?1 AND (token, renewals) <> (?4, ?5))"
);
/// The text of a renewal before and after its rows of name and holder. Returns those holders.
pub const RENEW: [&str; 2] = [
    "UPDATE /* dqlite renewal */ _dqlite_leases SET renewals = renewals + 1 \
     WHERE (name, holder) IN (SELECT * FROM (VALUES ",
    ")) RETURNING holder",
];
/// Guards a transaction of the holder: the write lock keeps others from taking the lease until the
/// commit, which then renews it. Changes no row if the lease is lost. Takes the keepalive timeout.
pub const GUARD: &str = "UPDATE /* dqlite guard */ _dqlite_leases SET renewals = renewals + 1 \
    WHERE name = ?1 AND holder = ?2 AND ?3";
/// Stores a value, unless the lease is lost.
pub const PUBLISH: &str = "UPDATE _dqlite_lease_holders SET value = ?3 WHERE name = ?1 \
    AND EXISTS (SELECT 1 FROM _dqlite_leases WHERE name = ?1 AND holder = ?2)";
/// Releases the lease, unless it is lost.
pub const RELEASE: &str = "UPDATE _dqlite_leases SET holder = NULL WHERE name = ?1 AND holder = ?2";
/// Waits for the write lock, and changes nothing. It has no parameters.
pub const PASS_LOCK: &str = "UPDATE _dqlite_leases SET token = token WHERE 0";
/// Stores when a waiter has passed the write lock. Takes name, and token and renewals as seen.
#[rustfmt::skip]
pub const WARN: &str = concat!(
    "UPDATE _dqlite_lease_holders SET warned_at = ", now!(), " WHERE name = ?1 \
     AND warned_at IS NULL AND EXISTS (SELECT 1 FROM _dqlite_leases \
     WHERE name = ?1 AND token = ?2 AND renewals = ?3)"
);
/// Starts the silence again if its times were stored before the clock was set back. It takes only
/// the name.
#[rustfmt::skip]
pub const REWIND: &str = concat!(
    "UPDATE _dqlite_lease_holders SET warned_at = NULL, renewed_at = ", now!(), " WHERE name = ?1 \
     AND coalesce(warned_at, renewed_at) > ", latest_past!()
);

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
            [Some(token), holder, Some(ttl_ms), Some(renewals), ..] => Self {
                token,
                holder,
                ttl_ms,
                renewals,
            },
            _ => Self::default(),
        }
    }
}

/// For how long the holder has been silent, by the stored times.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Silence {
    /// No time is stored.
    Unknown,
    /// The stored time lies in the future: the clock was set back.
    Ahead,
    /// The time since the last renewal.
    SinceRenewal(Duration),
    /// The time since a [`WARN`] that no renewal has followed.
    SinceWarning(Duration),
}

impl Silence {
    /// Converts the row of [`READ`].
    pub fn of(row: &[Option<i64>]) -> Self {
        let time = |millis: i64| Duration::from_millis(millis.try_into().unwrap_or(0));
        match *row {
            [_, _, _, _, _, Some(since)] | [_, _, _, _, Some(since), None]
                if since < -millis(MAX_STEP_BACK) =>
            {
                Self::Ahead
            }
            [_, _, _, _, _, Some(millis)] => Self::SinceWarning(time(millis)),
            [_, _, _, _, Some(millis), _] => Self::SinceRenewal(time(millis)),
            _ => Self::Unknown,
        }
    }

    /// The two steps of an [`Observation`], with the stored times instead of the waiter's clock.
    fn step(self, ttl: Duration, longest_wait: Duration) -> Step {
        let interval = renewal_interval(ttl);
        let (left, then) = match self {
            Self::Unknown => return Step::Wait(longest_wait),
            Self::Ahead => return Step::Rewind,
            Self::SinceRenewal(time) => (ttl.saturating_sub(interval + time), Step::Warn),
            Self::SinceWarning(time) => (interval.saturating_sub(time), Step::Take),
        };
        if left.is_zero() {
            then
        } else {
            Step::Wait(left.min(longest_wait))
        }
    }
}

/// What a waiter does before it reads the row again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// It runs [`GUARD`]: its [`TAKE`] has succeeded, although the reply was lost.
    Renew,
    /// It runs [`TAKE`].
    Take,
    /// It runs [`PASS_LOCK`].
    PassLock,
    /// It runs [`WARN`].
    Warn,
    /// It runs [`REWIND`].
    Rewind,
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
    /// The timeout of the waiter. After an error, the stored times may include an outage, so a new
    /// observation has none.
    timeout: Duration,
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
            timeout: Duration::MAX,
        }
    }

    /// Takes the timeout of the waiter. Below twice the holder's ttl, the stored times count, too.
    pub const fn limit_to(&mut self, timeout: Duration) {
        self.timeout = timeout;
    }

    /// Returns the next step after a read of the row that has ended at `now`.
    pub fn step(&mut self, seen: Seen, silence: Silence, now: Instant) -> Step {
        match seen.holder {
            None => return Step::Take,
            Some(holder) if holder == self.me => return Step::Renew,
            Some(_) if seen == self.seen => {}
            Some(_) => {
                *self = Self {
                    seen,
                    timeout: self.timeout,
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
            left if self.timeout < 2 * ttl => silence.step(ttl, left.min(interval)),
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
        // A waiter without a timeout ignores the stored times.
        let silence = Silence::SinceWarning(MAX_TTL);
        let step = |&(at, seen)| observation.step(seen, silence, start + Duration::from_secs(at));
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
    fn waiter_with_a_short_timeout_takes_two_stored_steps() {
        let step = |silence| {
            let mut observation = Observation::new(2);
            observation.limit_to(Duration::ZERO);
            observation.step(HELD, silence, Instant::now())
        };
        let [one, two, five, six] = [1, 2, 5, 6].map(Duration::from_secs);
        assert_eq!(
            [five, six].map(Silence::SinceRenewal).map(step),
            [Step::Wait(one), Step::Warn]
        );
        assert_eq!(
            [one, two].map(Silence::SinceWarning).map(step),
            [Step::Wait(one), Step::Take]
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
