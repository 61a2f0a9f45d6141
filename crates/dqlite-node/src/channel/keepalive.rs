//! Tracks the renewals of leases and jobs; see [`dqlite_proto::keepalive`].

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use dqlite_proto::{Code, Failure, ParamsRef, keepalive, outcome};
use parking_lot::Mutex;

use super::{Channel, ChannelSettings};

/// A holder repeats a failed renewal within this time, on a new connection.
const REPEAT_TIMEOUT: Duration = Duration::from_secs(1);

/// What the node knows of the holders of leases and jobs.
#[derive(Debug, Default)]
pub(super) struct Holders {
    /// When each holder with a guarded transaction has last shown that it is alive.
    guarded: Mutex<HashMap<i64, Weak<Mutex<Instant>>>>,
    renewals: Mutex<Renewals>,
}

/// The ids of the holders in the renewals that have not succeeded.
#[derive(Debug, Default)]
struct Renewals {
    running: Vec<Weak<[i64]>>,
    /// When the last renewal of each holder has given up its wait for the lock.
    failed: HashMap<i64, Instant>,
}

/// A renewal that is running.
pub(crate) struct Renewal {
    ids: Arc<[i64]>,
    settings: Arc<ChannelSettings>,
}

impl Renewals {
    fn is_trying(&self, holder: i64) -> bool {
        let mut running = self.running.iter().filter_map(Weak::upgrade);
        let failed_at = self.failed.get(&holder);
        failed_at.is_some_and(|at| at.elapsed() < REPEAT_TIMEOUT)
            || running.any(|ids| ids.contains(&holder))
    }
}

impl Renewal {
    /// If the wait for the lock has ended, the holders count as alive until they can try again.
    pub(crate) fn note_failure(self, failure: &Failure) {
        if ![Code::BUSY, Code::INTERRUPT].contains(&failure.code) {
            return;
        }

        let now = Instant::now();
        let failed = &mut self.settings.holders.renewals.lock().failed;
        failed.retain(|_, at| now.saturating_duration_since(*at) < REPEAT_TIMEOUT);
        failed.extend(self.ids.iter().map(|id| (*id, now)));
    }
}

/// Bounds the open transaction of a channel.
#[derive(Debug)]
pub(super) struct Guard {
    pub(super) timeout: Duration,
    alive_at: Arc<Mutex<Instant>>,
}

impl Guard {
    /// When the transaction ends without a further renewal. A request is a sign of life, too.
    pub(super) fn deadline(&self, idle_since: Instant) -> Instant {
        idle_since.max(*self.alive_at.lock()) + self.timeout
    }
}

impl Channel {
    /// Call this before a statement, because a renewal then waits for the guarded transaction. Keep
    /// the result until the statement has ended.
    pub(crate) fn note_renewal(&self, sql: &str, params: ParamsRef<'_>) -> Option<Renewal> {
        let ids: Vec<_> = keepalive::renewal(sql, params)?.collect();
        let settings = Arc::clone(&self.state.lock().settings);

        let guarded = settings.holders.guarded.lock();
        for alive_at in ids.iter().filter_map(|id| guarded.get(id)?.upgrade()) {
            *alive_at.lock() = Instant::now();
        }
        drop(guarded);

        let ids: Arc<[i64]> = ids.into();
        let mut renewals = settings.holders.renewals.lock();
        renewals.running.retain(|it| it.strong_count() > 0);
        renewals.running.push(Arc::downgrade(&ids));
        drop(renewals);

        self.state.lock().renewal = Some(Arc::downgrade(&ids));
        Some(Renewal { ids, settings })
    }

    /// Returns true while the result of [`Self::note_renewal`] is kept.
    pub(super) fn is_renewing(&self) -> bool {
        let renewal = &self.state.lock().renewal;
        renewal.as_ref().is_some_and(|it| it.strong_count() > 0)
    }

    /// Refuses to end the hold of a holder whom only the write lock keeps from renewing.
    ///
    /// Clients give a silent holder more time after they have passed the write lock. That is not
    /// enough if a second long transaction follows at once, as in a series of migrations.
    pub(crate) fn check_takeover(&self, sql: &str) -> Result<(), Failure> {
        let Some(holder) = keepalive::takeover(sql) else {
            return Ok(());
        };
        let settings = Arc::clone(&self.state.lock().settings);
        if !settings.holders.renewals.lock().is_trying(holder) {
            return Ok(());
        }

        Err(Failure {
            code: Code::BUSY,
            message: format!("{}: the holder is waiting to renew", outcome::LOCKED),
        })
    }

    /// Call this after a successful statement. A guard lasts while the client holds the write lock.
    pub(crate) fn note_guard(&self, sql: &str, params: ParamsRef<'_>) {
        let Some((id, timeout)) = keepalive::guard(sql, params) else {
            return;
        };
        let state = &mut *self.state.lock();
        let mut holders = state.settings.holders.guarded.lock();
        holders.retain(|_, it| it.strong_count() > 0);
        let alive_at = holders.get(&id).and_then(Weak::upgrade);
        let alive_at = alive_at.unwrap_or_else(|| Arc::new(Instant::now().into()));
        holders.insert(id, Arc::downgrade(&alive_at));
        state.guard = Some(Guard { timeout, alive_at });
    }
}
