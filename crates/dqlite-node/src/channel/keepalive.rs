//! Tracks the holders that have a guarded transaction; see [`dqlite_proto::keepalive`].

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use dqlite_proto::{ParamsRef, keepalive};
use parking_lot::Mutex;

use super::Channel;

/// When each of these holders has last shown that it is alive.
#[derive(Debug, Default)]
pub(super) struct Holders(Mutex<HashMap<i64, Weak<Mutex<Instant>>>>);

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
    /// Call this before a statement, because a renewal then waits for the guarded transaction.
    pub(crate) fn note_renewal(&self, sql: &str, params: ParamsRef<'_>) {
        let Some(ids) = keepalive::renewal(sql, params) else {
            return;
        };
        let state = self.state.lock();
        let holders = state.settings.holders.0.lock();
        for alive_at in ids.filter_map(|id| holders.get(&id)?.upgrade()) {
            *alive_at.lock() = Instant::now();
        }
    }

    /// Call this after a successful statement. A guard lasts while the client holds the write lock.
    pub(crate) fn note_guard(&self, sql: &str, params: ParamsRef<'_>) {
        let Some((id, timeout)) = keepalive::guard(sql, params) else {
            return;
        };
        let state = &mut *self.state.lock();
        let mut holders = state.settings.holders.0.lock();
        holders.retain(|_, it| it.strong_count() > 0);
        let alive_at = holders.get(&id).and_then(Weak::upgrade);
        let alive_at = alive_at.unwrap_or_else(|| Arc::new(Instant::now().into()));
        holders.insert(id, Arc::downgrade(&alive_at));
        state.guard = Some(Guard { timeout, alive_at });
    }
}
