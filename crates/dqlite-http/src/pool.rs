//! The sessions that no stream uses, and the limit for all sessions.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::error::Refusal;
use crate::stream::{Inbox, Worker};
use crate::tokens::Key;

const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) struct Pool {
    places: Arc<Semaphore>,
    max_sessions: usize,
    /// Each list has its oldest session first. No session has a transaction or a setting.
    idle: Mutex<HashMap<Key, Vec<(Worker, Instant)>>>,
}

/// What a request gets.
pub(crate) enum Found {
    Idle(Worker),
    /// Room for a new session.
    Place(OwnedSemaphorePermit),
}

impl Pool {
    pub(crate) fn new(max_sessions: usize) -> Self {
        Self {
            places: Arc::new(Semaphore::new(max_sessions)),
            max_sessions,
            idle: Mutex::default(),
        }
    }

    /// `own` is the session on whose thread the request has arrived.
    pub(crate) fn find(&self, key: &Key, own: Option<&Arc<Inbox>>) -> Result<Found, Refusal> {
        let mut idle = self.idle.lock();
        if let Some(workers) = idle.get_mut(key) {
            workers.retain(|(worker, _)| !worker.has_ended());
            let has_room = self.places.available_permits() > 0;
            if let Some(index) = choose(workers, own, has_room) {
                return Ok(Found::Idle(workers.remove(index).0));
            }
        }

        if self.places.available_permits() == 0 {
            let lists = idle.values_mut().filter(|workers| !workers.is_empty());
            if let Some(workers) = lists.min_by_key(|workers| workers[0].1) {
                workers.remove(0);
            }
        }
        match Arc::clone(&self.places).try_acquire_owned() {
            Ok(place) => Ok(Found::Place(place)),
            Err(_) => Err(Refusal::unavailable(format_args!(
                "the leader has {} streams, which is half of its max_connections",
                self.max_sessions
            ))),
        }
    }

    pub(crate) fn give_back(&self, key: &Key, worker: Worker) {
        let (mut idle, entry) = (self.idle.lock(), (worker, Instant::now()));
        match idle.get_mut(key) {
            Some(workers) => workers.push(entry),
            None => drop(idle.insert(key.clone(), vec![entry])),
        }
    }

    /// Returns true if a new stream would find no session.
    pub(crate) fn is_exhausted(&self) -> bool {
        self.places.available_permits() == 0 && self.idle.lock().values().all(Vec::is_empty)
    }

    pub(crate) fn close_idle(&self) {
        self.idle.lock().retain(|_, workers| {
            workers.retain(|(worker, since)| since.elapsed() < IDLE_TIMEOUT && !worker.has_ended());
            !workers.is_empty()
        });
    }

    /// Closes the idle sessions of a database and a token.
    pub(crate) fn close_all(&self, key: &Key) {
        self.idle.lock().remove(key);
    }
}

/// Returns the index of an idle session, or `None` if a new one is better.
///
/// A thread with a guest keeps it while there is room. Otherwise 16 busy connections would take 10
/// threads from each other, and each request would change threads.
fn choose(
    workers: &[(Worker, Instant)],
    own: Option<&Arc<Inbox>>,
    has_room: bool,
) -> Option<usize> {
    let last = |is_fit: &dyn Fn(&Worker) -> bool| workers.iter().rposition(|(it, _)| is_fit(it));

    if let Some(own) = own
        && let Some(index) = last(&|it| Arc::ptr_eq(it.inbox(), own))
    {
        return Some(index);
    }
    match last(&|it| !it.has_guest()) {
        None if !has_room => last(&|_| true),
        index => index,
    }
}
