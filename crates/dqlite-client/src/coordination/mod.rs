//! Leases and job queues: tables in the user's database, and ordinary transactions.
//!
//! [`lease`], [`queue`] and [`schedule`] have the statements, and [`holder`] is the state machine
//! that chooses among them. The machine has three drivers: `api` for both modes of this crate, the
//! Python package, and the simulated cluster.
//!
//! A lease and a running job are both *held*: a row stores a random id of the holder, who renews it
//! in the background. Each write of a holder names this id. So it changes nothing once the row has
//! another holder, and it can be repeated if its reply is lost.
//!
//! A holder begins its transaction with such a write, and the write lock then keeps the row until
//! the commit. So safety needs no clock. The drivers renew on *companions*, which are connections
//! beside those of the caller. Python's renewals run in threads of the blocking client.

/// The leader's time since 1970 in milliseconds. Older upstream servers lack `unixepoch`.
macro_rules! now {
    () => {
        "CAST(round((julianday('now') - 2440587.5) * 86400000) AS INTEGER)"
    };
}

/// [`MAX_STEP_BACK`] after the leader's time. A stored time of a past event that is later than
/// this shows that the clock was set back.
macro_rules! latest_past {
    () => {
        concat!("(60000 + ", now!(), ")")
    };
}

/// The time that the next run follows, for a schedule without a job. A worker that cannot compute
/// the times raises `plan_at`, but that must neither skip a run nor hide an overdue one.
macro_rules! plan_start {
    () => {
        "min(plan_at, coalesce(postponed_from, plan_at))"
    };
}

/// The columns of a schedule that [`schedule::plan`] takes.
#[rustfmt::skip]
macro_rules! plan_columns {
    () => {
        concat!("id, plan_at, period_ms, offset_ms, cron, zone, ", plan_start!())
    };
}

pub mod blocking;
pub mod calls;
pub mod holder;
pub mod lease;
mod next_run;
pub mod queue;
pub(crate) mod record;
pub mod schedule;
#[cfg(feature = "tokio")]
pub mod tokio;

use std::time::{Duration, SystemTime};

use crate::error::{Error, Result};

/// The shortest time to live.
pub const MIN_TTL: Duration = Duration::from_millis(100);
/// The longest time to live.
pub const MAX_TTL: Duration = Duration::from_hours(24);
/// The lease that lets one run of migrations work on a database at a time, whichever tool runs it.
pub const MIGRATION_LEASE: &str = "dqlite-migrations";
/// The time to live of that lease.
pub const MIGRATION_TTL: Duration = Duration::from_secs(10);
/// How long a run waits for others. One migration of a large table takes many minutes.
pub const MIGRATION_WAIT_TIMEOUT: Duration = Duration::from_hours(1);
/// The longest name of a lease, a queue or a schedule, and the longest key of a job.
pub const MAX_NAME_BYTES: usize = 1024;
/// How long a statement is repeated while the cluster cannot serve it.
pub const REPEAT_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a worker waits for the write lock to complete or end an attempt. A migration can hold
/// that lock for many minutes, and the job would run again if its worker gave up.
pub const JOB_LOCK_TIMEOUT: Duration = Duration::from_hours(1);
/// The longest pause before a statement is repeated.
pub const MAX_REPEAT_PAUSE: Duration = Duration::from_millis(50);
/// The number of calls of one queue or pool that try to claim a job at once, each on a connection.
pub const MAX_CLAIMING_CALLS: usize = 16;
/// Workers wait out a step back of the leader's clock up to this time, and so repeat no run. Each
/// failover is such a step if the clocks of the nodes differ.
const MAX_STEP_BACK: Duration = Duration::from_mins(1);
/// A write gets at least this time, however short the ttl or the timeout of its call is.
const MIN_WRITE_TIMEOUT: Duration = Duration::from_secs(1);

/// Returns the time between two renewals.
pub fn renewal_interval(ttl: Duration) -> Duration {
    ttl / 4
}

/// Returns the time after which a renewal is tried on a new connection.
pub fn renewal_timeout(ttl: Duration) -> Duration {
    (ttl / 2).max(MIN_WRITE_TIMEOUT)
}

/// Returns the time without a renewal after which the node ends the transaction of a holder. The
/// renewals wait for the write lock of that transaction, so one arrives after each timeout.
pub fn keepalive_timeout(ttl: Duration) -> Duration {
    2 * renewal_timeout(ttl)
}

/// Returns the host name and the id of this process.
pub fn process_name() -> String {
    format!("{}:{}", crate::platform::host_name(), std::process::id())
}

/// Returns the time of this machine in the unit of the tables.
pub fn now_millis() -> i64 {
    millis(SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default())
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn statements_tolerate_the_same_step_back_as_workers() {
        let start = format!("({} + ", millis(MAX_STEP_BACK));
        assert!(latest_past!().starts_with(&start));
    }
}
