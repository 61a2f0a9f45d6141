//! The sessions that no stream uses, and the limit for all sessions.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::Semaphore;

use crate::error::Refusal;
use crate::host::Host;
use crate::session::Session;
use crate::tokens::{Client, Key};

const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) struct Pool {
    host: Arc<dyn Host>,
    places: Arc<Semaphore>,
    max_sessions: usize,
    /// Each list has its oldest session first. No session has a transaction or a setting.
    idle: Mutex<HashMap<Key, Vec<(Session, Instant)>>>,
}

impl Pool {
    pub(crate) fn new(host: Arc<dyn Host>, max_sessions: usize) -> Self {
        Self {
            host,
            places: Arc::new(Semaphore::new(max_sessions)),
            max_sessions,
            idle: Mutex::default(),
        }
    }

    pub(crate) fn take(&self, key: &Key) -> Option<Session> {
        let mut idle = self.idle.lock();
        let sessions = idle.get_mut(key)?;
        while let Some((mut session, _)) = sessions.pop() {
            if session.is_usable() {
                return Some(session);
            }
        }
        None
    }

    pub(crate) async fn open(&self, client: &Client) -> Result<Session, Refusal> {
        if self.places.available_permits() == 0 {
            self.close_oldest();
        }
        let Ok(place) = Arc::clone(&self.places).try_acquire_owned() else {
            return Err(Refusal::unavailable(format_args!(
                "the leader has {} streams, which is half of its max_connections",
                self.max_sessions
            )));
        };
        Session::open(&*self.host, client, place).await
    }

    pub(crate) fn give_back(&self, key: &Key, session: Session) {
        let (mut idle, entry) = (self.idle.lock(), (session, Instant::now()));
        match idle.get_mut(key) {
            Some(sessions) => sessions.push(entry),
            None => drop(idle.insert(key.clone(), vec![entry])),
        }
    }

    /// Returns true if a new stream would find no session.
    pub(crate) fn is_exhausted(&self) -> bool {
        self.places.available_permits() == 0 && self.idle.lock().values().all(Vec::is_empty)
    }

    pub(crate) fn close_idle(&self) {
        self.idle.lock().retain(|_, sessions| {
            sessions.retain(|(_, since)| since.elapsed() < IDLE_TIMEOUT);
            !sessions.is_empty()
        });
    }

    fn close_oldest(&self) {
        let mut idle = self.idle.lock();
        let lists = idle.values_mut().filter(|sessions| !sessions.is_empty());
        if let Some(sessions) = lists.min_by_key(|sessions| sessions[0].1) {
            sessions.remove(0);
        }
    }
}
