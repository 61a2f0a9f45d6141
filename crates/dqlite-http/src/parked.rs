//! The streams that wait for their next request.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::baton::Baton;
use crate::limits::{BLOCKING_TRANSACTION_TIMEOUT, IDLE_STREAM_TIMEOUT};
use crate::metrics::{Loss, Metrics};
use crate::stream::Stream;
use crate::tokens::Key;

pub(crate) struct Parked {
    all: Mutex<HashMap<Baton, Entry>>,
    max_streams: usize,
    metrics: Arc<Metrics>,
}

struct Entry {
    stream: Stream,
    key: Key,
    since: Instant,
}

impl Parked {
    pub(crate) fn new(max_streams: usize, metrics: Arc<Metrics>) -> Self {
        Self {
            all: Mutex::default(),
            max_streams,
            metrics,
        }
    }

    /// A baton works once, and only with its token and its database.
    pub(crate) fn take(&self, baton: &Baton, key: &Key) -> Option<Stream> {
        let mut all = self.all.lock();
        if all.get(baton)?.key != *key {
            return None;
        }
        let entry = all.remove(baton)?;
        self.metrics.set_streams(all.len());
        Some(entry.stream)
    }

    pub(crate) fn add(&self, baton: Baton, key: &Key, stream: Stream) {
        let mut all = self.all.lock();

        // Each transaction has a session, so the limit for sessions bounds their number.
        if all.len() >= self.max_streams {
            let others = all
                .iter()
                .filter(|(_, it)| !it.stream.has_open_transaction());
            let oldest = others.min_by_key(|(_, it)| it.since);
            if let Some(oldest) = oldest.map(|(baton, _)| baton.clone()) {
                all.remove(&oldest);
                self.metrics.count_loss(Loss::Evicted);
            }
        }

        let (key, since) = (key.clone(), Instant::now());
        all.insert(baton, Entry { stream, key, since });
        self.metrics.set_streams(all.len());
    }

    /// Ends the streams that were idle for too long, which rolls their transactions back.
    pub(crate) fn expire(&self, lacks_sessions: bool) {
        let mut all = self.all.lock();
        all.retain(|_, entry| {
            entry.stream.notice_ended_session(&self.metrics);
            let loss = loss(&entry.stream, entry.since.elapsed(), lacks_sessions);
            if let Some(loss) = loss {
                self.metrics.count_loss(loss);
            }
            loss.is_none()
        });
        self.metrics.set_streams(all.len());
    }
}

fn loss(stream: &Stream, idle: Duration, lacks_sessions: bool) -> Option<Loss> {
    // A long cursor has sent its baton early, and may have left no state. Without its entry, that
    // baton would abort a transaction that has ended. The limit for streams bounds these entries.
    if idle < BLOCKING_TRANSACTION_TIMEOUT || stream.contents().is_none() {
        return None;
    }

    let is_in_the_way = stream.blocks_writers() || (lacks_sessions && stream.has_session());
    if idle < IDLE_STREAM_TIMEOUT && !is_in_the_way {
        None
    } else if stream.has_open_transaction() {
        Some(Loss::IdleInTransaction)
    } else if is_in_the_way {
        Some(Loss::Evicted)
    } else {
        Some(Loss::Idle)
    }
}
