//! Knows the open connections of the port, to limit their number and their idle time.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::limits::IDLE_CONNECTION_TIMEOUT;

/// Connections beyond the limit for running requests. So one is always idle, and can make room for
/// a probe.
const RESERVE: usize = 32;
/// Longer than a request may take, with its waits for a leader.
const STALL_TIMEOUT: Duration = Duration::from_mins(3);

#[derive(Debug)]
pub(crate) struct Connections {
    max_requests: usize,
    table: Mutex<Table>,
}

#[derive(Debug, Default)]
struct Table {
    entries: HashMap<u64, Entry>,
    last_number: u64,
    requests: usize,
}

#[derive(Debug)]
struct Entry {
    /// A connection that still sends its request counts as idle, because nothing has run.
    is_busy: bool,
    active: Instant,
    closed: Arc<Notify>,
}

/// The place of one connection. It is free again when this is dropped.
#[derive(Debug)]
pub(crate) struct ConnectionPermit {
    connections: Arc<Connections>,
    number: u64,
    closed: Arc<Notify>,
}

/// A request that runs, until the last part of its response has left.
#[derive(Debug)]
pub(crate) struct Busy(Arc<ConnectionPermit>);

impl Connections {
    pub(crate) fn new(max_requests: usize) -> Self {
        Self {
            max_requests,
            table: Mutex::default(),
        }
    }

    /// Adds a connection. At the limit, it takes the place of the one that was idle longest.
    pub(crate) fn admit(self: &Arc<Self>) -> ConnectionPermit {
        let mut table = self.table.lock();
        if table.entries.len() >= self.max_requests + RESERVE {
            let idle = table.entries.iter().filter(|(_, entry)| !entry.is_busy);
            let oldest = idle
                .min_by_key(|(_, entry)| entry.active)
                .map(|(number, _)| *number);
            if let Some(entry) = oldest.and_then(|number| table.entries.remove(&number)) {
                entry.closed.notify_one();
            }
        }

        table.last_number += 1;
        let (number, closed) = (table.last_number, Arc::<Notify>::default());
        let entry = Entry {
            is_busy: false,
            active: Instant::now(),
            closed: Arc::clone(&closed),
        };
        table.entries.insert(number, entry);
        ConnectionPermit {
            connections: Arc::clone(self),
            number,
            closed,
        }
    }

    pub(crate) fn close_idle(&self) {
        self.close_if(|entry| {
            let limit = if entry.is_busy {
                STALL_TIMEOUT
            } else {
                IDLE_CONNECTION_TIMEOUT
            };
            entry.active.elapsed() >= limit
        });
    }

    pub(crate) fn close_all(&self) {
        self.close_if(|_| true);
    }

    pub(crate) fn has_requests(&self) -> bool {
        self.table.lock().requests > 0
    }

    fn close_if(&self, is_due: impl Fn(&Entry) -> bool) {
        let mut table = self.table.lock();
        for (_, entry) in table.entries.extract_if(|_, entry| is_due(entry)) {
            entry.closed.notify_one();
        }
    }
}

impl ConnectionPermit {
    /// Waits until the connection must be closed.
    pub(crate) async fn closed(&self) {
        self.closed.notified().await;
    }

    /// Returns `None` if too many requests run, or if the connection is being closed.
    pub(crate) fn begin_request(self: &Arc<Self>) -> Option<Busy> {
        let mut table = self.connections.table.lock();
        if table.requests >= self.connections.max_requests {
            return None;
        }
        let entry = table.entries.get_mut(&self.number)?;
        (entry.is_busy, entry.active) = (true, Instant::now());
        table.requests += 1;
        Some(Busy(Arc::clone(self)))
    }

    /// Notes that the connection has made progress.
    pub(crate) fn touch(&self) {
        if let Some(entry) = self.connections.table.lock().entries.get_mut(&self.number) {
            entry.active = Instant::now();
        }
    }
}

impl Busy {
    pub(crate) fn touch(&self) {
        self.0.touch();
    }
}

impl Drop for Busy {
    fn drop(&mut self) {
        let mut table = self.0.connections.table.lock();
        table.requests -= 1;
        if let Some(entry) = table.entries.get_mut(&self.0.number) {
            (entry.is_busy, entry.active) = (false, Instant::now());
        }
    }
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        self.connections.table.lock().entries.remove(&self.number);
    }
}
