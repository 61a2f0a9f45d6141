//! The connections whose server is silent, for the thread that asks for the leader meanwhile.

use std::process;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError, Weak};
use std::thread;
use std::time::{Duration, Instant};

use crate::transport::silence::SilentConnection;

/// The silent connections of all clones of a configuration.
#[derive(Debug, Default)]
pub(crate) struct SilenceMonitor {
    state: Mutex<MonitorState>,
    added: Condvar,
}

#[derive(Debug, Default)]
struct MonitorState {
    connections: Vec<Weak<SilentConnection>>,
    has_new: bool,
    /// The process in which the thread runs. A forked process has no copy of the thread.
    process: Option<u32>,
}

impl SilenceMonitor {
    fn state(&self) -> MutexGuard<'_, MonitorState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Adds a connection. Calls `start_thread` if no thread runs; it returns true on success.
    pub(crate) fn add(
        &self,
        connection: &Arc<SilentConnection>,
        start_thread: impl FnOnce() -> bool,
    ) {
        let mut state = self.state();
        state.connections.push(Arc::downgrade(connection));
        state.has_new = true;
        self.added.notify_one();
        if state.process != Some(process::id()) && start_thread() {
            state.process = Some(process::id());
        }
    }

    /// The connections that are still silent. If there are none, the thread must end.
    pub(crate) fn silent_connections(&self) -> Option<Vec<Weak<SilentConnection>>> {
        let (mut state, now) = (self.state(), Instant::now());
        state.has_new = false;
        state.connections.retain(|connection| {
            let connection = connection.upgrade();
            connection.is_some_and(|connection| connection.is_observed(now))
        });
        if state.connections.is_empty() {
            state.process = None;
            return None;
        }
        Some(state.connections.clone())
    }

    /// Waits for `min`, then until `max` or a new silent connection. Returns true if there is one.
    pub(crate) fn pause(&self, min: Duration, max: Duration) -> bool {
        thread::sleep(min);
        let rest = max.saturating_sub(min);
        let waited = self
            .added
            .wait_timeout_while(self.state(), rest, |state| !state.has_new);
        waited.unwrap_or_else(PoisonError::into_inner).0.has_new
    }
}
