//! Leases and job queues: tables in the user's database, and ordinary transactions.
//!
//! [`lease`] and [`queue`] have the statements, and [`holder`] is the state machine that chooses
//! among them; these modules are PURE. The machine has three drivers: `api` for both modes of this
//! crate, the Python package, and the simulated cluster.
//!
//! A lease and a running job are both *held*: a row stores a random id of the holder, who renews it
//! in the background. Each write of a holder names this id. So it changes nothing once the row has
//! another holder, and it can be repeated if its reply is lost.

pub mod blocking;
pub mod calls;
pub mod holder;
pub mod lease;
pub mod queue;
pub(crate) mod record;
#[cfg(feature = "tokio")]
pub mod tokio;

use std::time::Duration;

use crate::error::{Error, Result};

/// The shortest time to live.
pub const MIN_TTL: Duration = Duration::from_millis(100);
/// The longest time to live.
pub const MAX_TTL: Duration = Duration::from_hours(24);
/// The longest name of a lease, a queue or a schedule, and the longest key of a job.
pub const MAX_NAME_BYTES: usize = 1024;
/// How long a statement is repeated while the cluster cannot serve it.
pub const REPEAT_TIMEOUT: Duration = Duration::from_secs(30);
/// The longest pause before a statement is repeated.
pub const MAX_REPEAT_PAUSE: Duration = Duration::from_millis(50);

/// Returns the time between two renewals.
pub fn renewal_interval(ttl: Duration) -> Duration {
    ttl / 4
}

/// Returns the time after which a renewal is tried on a new connection.
pub fn renewal_timeout(ttl: Duration) -> Duration {
    (ttl / 2).max(Duration::from_secs(1))
}

/// Returns an error of kind Usage for a time to live outside the limits.
pub fn check_ttl(ttl: Duration) -> Result<()> {
    if (MIN_TTL..=MAX_TTL).contains(&ttl) {
        return Ok(());
    }
    Err(Error::usage(format!(
        "ttl must be from {MIN_TTL:?} to {MAX_TTL:?}, not {ttl:?}"
    )))
}

/// Returns an error of kind Usage for an empty or too long name; `what` says whose it is.
pub fn check_name(what: &str, name: &str) -> Result<()> {
    if (1..=MAX_NAME_BYTES).contains(&name.len()) {
        return Ok(());
    }
    Err(Error::usage(format!(
        "{what} has 1 to {MAX_NAME_BYTES} bytes, not {}",
        name.len()
    )))
}

/// Converts a time to the unit of the tables. The result leaves room for sums in SQL.
pub fn millis(time: Duration) -> i64 {
    const LONGEST: i64 = 1 << 47;
    i64::try_from(time.as_millis()).map_or(LONGEST, |millis| millis.min(LONGEST))
}
