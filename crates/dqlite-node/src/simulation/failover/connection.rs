//! One socket of a client, and the real [`Session`] on it.

use std::time::Duration;

use dqlite_proto::{
    Capabilities, Event as SessionEvent, FRESH_SESSION, Failure, Limits, Request, Response,
    Session, Ticket,
};

use super::wire::{Input, Leader, Link, Reply};
use crate::simulation::scenario::pick;
use crate::simulation::{Event, Step, World};

/// With the longest delay, a question on a new connection overtakes the write.
const DELAYS_US: [u64; 4] = [200, 200, 5000, 80_000];

pub(super) struct Connection {
    pub(super) session: Session,
    pub(super) link: Link,
    /// The server, and the number of its process.
    process: (usize, u64),
    /// The leadership in which the database was opened.
    pub(super) leader: Leader,
    /// The last entry whose receipts the server may lack, as of its last reply.
    pub(super) last_gap: u64,
    /// The last position that has arrived, and the one that had at the last sending.
    position: u64,
    pub(super) position_before_request: u64,
    /// True once the server was told that the connection has ended.
    is_closed: bool,
}

impl Connection {
    /// Returns the result of a request, if `reply` completes one that is awaited.
    pub(super) fn receive(&mut self, reply: &Reply) -> Option<Result<Response, Failure>> {
        self.position = reply.position.unwrap_or(self.position);
        (self.leader, self.last_gap) = (reply.leader, reply.last_gap);
        self.session.input().extend_from_slice(&reply.bytes);

        match self.session.event().expect("a valid reply")? {
            SessionEvent::Reply { response, .. } => Some(Ok(response)),
            SessionEvent::Failed { failure, .. } => Some(Err(failure)),
            SessionEvent::Rows { .. } => unreachable!("no reply has rows"),
        }
    }
}

impl World {
    /// Connects to a running server, and returns the ticket of the OPEN.
    pub(super) fn dial(
        &mut self,
        client: usize,
        server: usize,
        is_near: bool,
    ) -> (Connection, Ticket) {
        let mut session = Session::new(Limits::default());
        if !self.servers[server].running().receipts().is_older {
            session.assume_capabilities(Capabilities::NODE);
        }
        if is_near {
            session.read_near();
        }

        let opening = session.queue(&Request::Open {
            name: super::DATABASE,
            flags: if is_near { FRESH_SESSION } else { 0 },
            vfs: "",
        });
        let connection = Connection {
            session,
            link: Link {
                number: self.next_number(),
                client,
                delay: Duration::from_micros(pick(&mut self.random, &DELAYS_US)),
            },
            process: (server, self.servers[server].starts),
            leader: Leader::default(),
            last_gap: 0,
            position: 0,
            position_before_request: 0,
            is_closed: false,
        };
        (connection, opening.expect("a new session opens"))
    }

    /// Sends what the session has queued, or closes the socket of a lost session.
    pub(super) fn flush(&mut self, connection: &mut Connection) {
        if connection.session.is_lost() {
            return self.hang_up(connection);
        }

        let bytes = connection.session.output().to_vec();
        if !bytes.is_empty() {
            connection.session.sent(bytes.len());
            connection.position_before_request = connection.position;
            self.send_to_server(connection, Some(bytes));
        }
    }

    /// Drops a connection, if there is one.
    pub(super) fn disconnect(&mut self, connection: &mut Option<Connection>) {
        if let Some(mut connection) = connection.take() {
            self.hang_up(&mut connection);
        }
    }

    fn hang_up(&mut self, connection: &mut Connection) {
        if !connection.is_closed {
            connection.is_closed = true;
            self.send_to_server(connection, None);
        }
    }

    fn send_to_server(&mut self, connection: &Connection, bytes: Option<Vec<u8>>) {
        let (link, (server, start)) = (connection.link, connection.process);
        let step = Step::Input(Input { link, bytes });
        self.plan(link.delay, Event::Step(server, start, step));
    }
}
