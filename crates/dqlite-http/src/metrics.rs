//! The counters of SQL over HTTP.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use hyper::StatusCode;
use parking_lot::Mutex;
use serde_json::{Value, json};

/// The counters of one node.
#[derive(Debug, Default)]
pub struct Metrics {
    /// By endpoint, status, and whether the request has gone to another node.
    requests: Mutex<BTreeMap<(&'static str, u16, bool), u64>>,
    streams: AtomicUsize,
    losses: [AtomicU64; 4],
    unknown_outcomes: AtomicU64,
}

/// Why a stream has lost its state.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Loss {
    IdleInTransaction,
    Idle,
    /// Other streams have needed its place.
    Evicted,
    /// Its session has ended: by a failover, an administrator, or a limit of the request.
    Ended,
}

impl Metrics {
    /// The part `http` of the status document.
    pub fn to_json(&self) -> Value {
        let mut requests = self.requests.lock().clone();
        // A rate needs a sample from before the first request.
        requests.entry(("pipeline", 200, false)).or_default();
        let describe = |((endpoint, status, relayed), count)| {
            json!({
                "endpoint": endpoint,
                "status": status,
                "relayed": relayed,
                "count": count,
            })
        };

        let lost = |loss: Loss| self.losses[loss as usize].load(Ordering::Relaxed);
        json!({
            "requests": requests.into_iter().map(describe).collect::<Value>(),
            "streams": self.streams.load(Ordering::Relaxed),
            "streams_lost": {
                "idle_in_transaction": lost(Loss::IdleInTransaction),
                "idle": lost(Loss::Idle),
                "evicted": lost(Loss::Evicted),
                "ended": lost(Loss::Ended),
            },
            "unknown_outcomes": self.unknown_outcomes.load(Ordering::Relaxed),
        })
    }

    pub(crate) fn count_request(&self, endpoint: &'static str, status: StatusCode, relayed: bool) {
        let key = (endpoint, status.as_u16(), relayed);
        *self.requests.lock().entry(key).or_default() += 1;
    }

    pub(crate) fn set_streams(&self, count: usize) {
        self.streams.store(count, Ordering::Relaxed);
    }

    pub(crate) fn count_loss(&self, loss: Loss) {
        self.losses[loss as usize].fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn count_unknown_outcome(&self) {
        self.unknown_outcomes.fetch_add(1, Ordering::Relaxed);
    }
}
