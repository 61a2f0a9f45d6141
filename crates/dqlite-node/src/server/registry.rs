//! Knows all open connections, to limit their number and to end them.

use std::collections::HashMap;
use std::net::Shutdown;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;

/// Much more than the other nodes of a cluster need.
const MAX_PEER_STREAMS: usize = 1024;

/// Who is at the other end of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Origin {
    Client,
    /// A loop of this node.
    Own,
    /// The failure detector of another node. It is told when this node stops.
    Link,
    /// Raft or a snapshot of another node. It runs until the end.
    Peer,
}

#[derive(Debug)]
pub(super) struct Registry {
    max_clients: usize,
    connections: Arc<Connections>,
}

#[derive(Debug, Default)]
struct Connections {
    table: Mutex<Table>,
    ended: Notify,
}

#[derive(Debug, Default)]
struct Table {
    sockets: HashMap<u64, (Origin, Option<Arc<socket2::Socket>>)>,
    /// The number of connections of each origin.
    counts: [usize; 4],
    last_number: u64,
    is_closed: bool,
}

/// The place of one connection. It is free again when this is dropped.
#[derive(Debug)]
pub(super) struct Place {
    pub(super) number: u64,
    pub(super) origin: Origin,
    connections: Arc<Connections>,
}

impl Registry {
    pub(super) fn new(max_clients: usize) -> Self {
        Self {
            max_clients,
            connections: Arc::default(),
        }
    }

    /// `None` if there are too many connections of this origin, or if the node stops.
    pub(super) fn admit(&self, origin: Origin) -> Option<Place> {
        let most = if origin == Origin::Client {
            self.max_clients
        } else {
            MAX_PEER_STREAMS
        };
        let mut table = self.connections.table.lock();
        if table.is_closed || table.counts[origin as usize] >= most {
            return None;
        }
        table.last_number += 1;
        table.counts[origin as usize] += 1;
        let number = table.last_number;
        table.sockets.insert(number, (origin, None));
        Some(Place {
            number,
            origin,
            connections: Arc::clone(&self.connections),
        })
    }

    pub(super) fn clients(&self) -> usize {
        self.connections.table.lock().counts[Origin::Client as usize]
    }

    /// Ends the input of clients and links, and waits until they have ended.
    pub(super) async fn drain(&self, timeout: Duration) {
        let drains = |origin| matches!(origin, Origin::Client | Origin::Link);
        self.shut_down(Shutdown::Read, drains);
        let all_ended = async {
            while self
                .connections
                .table
                .lock()
                .sockets
                .values()
                .any(|(origin, _)| drains(*origin))
            {
                self.connections.ended.notified().await;
            }
        };
        // The caller counts those that are left.
        let _ = tokio::time::timeout(timeout, all_ended).await;
    }

    pub(super) fn disconnect_all(&self) {
        self.shut_down(Shutdown::Both, |_| true);
    }

    fn shut_down(&self, how: Shutdown, is_meant: impl Fn(Origin) -> bool) {
        let mut table = self.connections.table.lock();
        table.is_closed = true;
        let sockets = table
            .sockets
            .values()
            .filter(|(origin, _)| is_meant(*origin));
        for socket in sockets.filter_map(|(_, socket)| socket.as_ref()) {
            // It fails if the other side is gone.
            let _ = socket.shutdown(how);
        }
    }
}

impl Place {
    /// Returns false if the node has begun to stop since the connection was admitted.
    pub(super) fn attach(&self, socket: Arc<socket2::Socket>) -> bool {
        let mut table = self.connections.table.lock();
        table
            .sockets
            .insert(self.number, (self.origin, Some(socket)));
        !table.is_closed
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let mut table = self.connections.table.lock();
        table.sockets.remove(&self.number);
        table.counts[self.origin as usize] -= 1;
        drop(table);
        self.connections.ended.notify_one();
    }
}
