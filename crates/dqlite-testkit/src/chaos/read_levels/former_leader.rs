//! Reads from a leader that was replaced, and may not know it yet.
//!
//! Other clients seldom make such a read. A read that waits at a frozen leader has begun before the
//! successor's first write, so the old value is correct. And writers wait at a leader that is cut
//! off until it steps down, so nothing newer exists while it could answer.
//!
//! So each node gets a writer and a reader that use no other node. The writer of the successor
//! writes at once. The reader keeps its session idle until then.

use std::panic::resume_unwind;
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;
use std::time::Duration;

use dqlite::Config;

use super::{Call, Observation, observe};
use crate::chaos::workloads::{PAUSE, Shared};

/// A search pauses longer after each round. A short one notices soon that its node leads.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// After this time without an increment, each writer tries its node. Trying all the time would take
/// the processor from the other clients.
const SILENCE: Duration = Duration::from_millis(200);

/// The latest increment that was acknowledged.
#[derive(Clone, Copy)]
struct Increment {
    node: usize,
    ended: Duration,
}

/// The writer and the reader of one node.
struct NodeClients<'a> {
    node: usize,
    config: Config,
    latest: &'a Mutex<Option<Increment>>,
    shared: &'a Shared,
}

/// Works until the run is over. Returns what the successful calls saw at all nodes.
pub(super) fn run(config: &Config, shared: &Shared) -> Vec<Observation> {
    let latest = Mutex::new(None);
    let mut nodes = Vec::new();
    for (node, host) in config.hosts.iter().enumerate() {
        let only_this_node = Config::new([host.clone()])
            .with_database(&config.database)
            .with_connect_timeout(CONNECT_TIMEOUT)
            .with_redirect_policy(Arc::new(|_| false));
        nodes.push(NodeClients {
            node,
            config: only_this_node,
            latest: &latest,
            shared,
        });
    }

    thread::scope(|scope| {
        let mut threads = Vec::new();
        for clients in &nodes {
            threads.push(scope.spawn(|| clients.write()));
            threads.push(scope.spawn(|| clients.read()));
        }

        let mut seen = Vec::new();
        for thread in threads {
            seen.extend(thread.join().unwrap_or_else(|panic| resume_unwind(panic)));
        }
        seen
    })
}

impl NodeClients<'_> {
    /// Increments the number whenever the node leads.
    fn write(&self) -> Vec<Observation> {
        let (mut connection, mut seen) = (None, Vec::new());
        while !self.shared.is_over() {
            thread::sleep(PAUSE);
            let is_recent = |latest: Increment| self.shared.now() < latest.ended + SILENCE;
            if connection.is_none() && self.latest().is_some_and(is_recent) {
                continue;
            }

            if let Ok(written) =
                observe(&mut connection, &self.config, Call::Increment, self.shared)
            {
                seen.push(written);
                *self.latest.lock().unwrap_or_else(PoisonError::into_inner) = Some(Increment {
                    node: self.node,
                    ended: written.ended,
                });
            }
        }
        seen
    }

    /// Opens a session when the node leads, and reads again once another node has written.
    fn read(&self) -> Vec<Observation> {
        let (mut connection, mut seen) = (None, Vec::new());
        while !self.shared.is_over() {
            thread::sleep(PAUSE);
            let leads = self.latest().is_some_and(|latest| latest.node == self.node);
            let needs_session = leads && connection.is_none();
            let is_replaced = !leads && connection.is_some();

            if needs_session || is_replaced {
                let read = observe(&mut connection, &self.config, Call::Read, self.shared);
                seen.extend(read);
            }
        }
        seen
    }

    fn latest(&self) -> Option<Increment> {
        *self.latest.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
