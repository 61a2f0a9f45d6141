//! Lets TCP repeat a lost reply about once a second, so that it arrives soon after a partition.
//!
//! The client does the same for its request; see [`Retransmissions`].

use std::sync::Arc;
use std::time::{Duration, Instant};

use dqlite_client::internal::Retransmissions;
use socket2::Socket;

use super::State;

/// TCP's own pauses are short enough until then. A busy session has its next request before.
const FIRST_LOOK: Duration = Duration::from_secs(1);

/// The reply after which a session waits for its client.
pub(super) struct LastReply {
    /// `None` once nothing is left to do, so that an idle session sleeps.
    next_look: Option<Instant>,
    retransmissions: Retransmissions,
}

impl LastReply {
    pub(super) fn sent_at(time: Instant) -> Self {
        Self {
            next_look: Some(time + FIRST_LOOK),
            retransmissions: Retransmissions::default(),
        }
    }

    pub(super) const fn next_look(&self) -> Option<Instant> {
        self.next_look
    }
}

impl State {
    /// Call this whenever the wait for the client has timed out.
    pub(super) fn hasten(&mut self, reply: &mut LastReply, now: Instant) {
        if reply.next_look.is_none_or(|due| now < due) {
            return;
        }

        let is_on_its_way = match self.socket_with_timeout() {
            Some((socket, limit)) => reply.retransmissions.hasten(&socket, limit),
            None => false,
        };
        reply.next_look = is_on_its_way.then(|| now + Retransmissions::INTERVAL);
    }

    /// Call this before the session runs the next request.
    pub(super) fn stop_hastening(&mut self, reply: &mut LastReply) {
        if let Some((socket, limit)) = self.socket_with_timeout() {
            reply.retransmissions.stop(&socket, limit);
        }
    }

    /// The socket and its usual user timeout. A slow reader must not get one.
    fn socket_with_timeout(&mut self) -> Option<(Arc<Socket>, Duration)> {
        if self.reader.is_some() {
            return None;
        }
        let limit = self.settings.tcp.user_timeout(self.probing);
        Some((self.line.socket().ok()?.handle(), limit))
    }
}
