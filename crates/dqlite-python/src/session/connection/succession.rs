//! What a closed session leaves to the next one. `dqlite_proto::Successor` has the rules.

use std::sync::Arc;
use std::time::Instant;

use dqlite_proto::{Doubt, Session, Successor};

use super::{Connection, ConnectionState, SocketState};
use crate::errors::Loss;
use crate::session::lost_request::LostRequest;
use crate::session::pending_statement::PendingStatement;

impl ConnectionState {
    /// Keeps what the next session inherits. Call this before the socket is dropped.
    pub(crate) fn retire(&mut self, session: &mut Session) {
        self.successor = session.successor();
        self.last_transaction = session.transaction().clone();
    }

    /// Keeps the doubt of a statement that has ended with its session.
    pub(crate) fn keep_doubt(&mut self, call: &PendingStatement, doubt: Option<Doubt>) {
        self.lost_request = doubt.map(|doubt| LostRequest {
            doubt,
            statement: Arc::clone(&call.statement),
            context: call.context,
        });
    }

    /// The PRAGMAs that the program has set, also after the end of the session.
    pub(crate) fn settings(&mut self) -> Vec<String> {
        match self.link() {
            Some(link) => link.session().settings().map(str::to_owned).collect(),
            None => self.successor.settings().map(str::to_owned).collect(),
        }
    }

    /// What the next session inherits, if this one has ended.
    pub(crate) fn successor_if_lost(&mut self) -> Option<&Successor> {
        match &mut self.link {
            SocketState::Closed => {}
            SocketState::Available(link) if link.session().is_lost() => {
                self.successor = link.session_mut().successor();
            }
            SocketState::Available(_) | SocketState::Borrowed(_) => return None,
        }
        Some(&self.successor)
    }

    /// Returns true if an administrator has ended the session during a transaction.
    pub(crate) fn has_killed_transaction(&mut self) -> bool {
        match self.link() {
            Some(link) => link.session().has_killed_transaction(),
            None => self.successor.had_killed_transaction(),
        }
    }

    /// Takes note that a pool lends the connection.
    pub(crate) fn begin_loan(&mut self) {
        match self.link() {
            Some(link) => link.session_mut().begin_loan(),
            None => self.successor.forget_borrower(),
        }
    }

    /// The BEGIN of a lost transaction in which nothing else has run.
    pub(crate) fn lost_begin(&mut self) -> Option<&str> {
        // The refusal of a PREPARE ends a session, and no call is there to close its socket. A call
        // that is there must still find its request.
        if self.link().is_some_and(|it| it.session().pending() > 0) {
            return None;
        }
        self.successor_if_lost()?.begin()
    }
}

impl Connection {
    /// Continues a closed session, or none. Returns the settings that this session must run.
    pub(crate) fn follow(&self, previous: Option<&Self>) -> Vec<String> {
        let successor = previous.map_or_else(Successor::default, |it| it.state().successor.clone());
        let settings = successor.settings().map(str::to_owned).collect();

        let mut state = self.state();
        match state.link() {
            Some(link) => link.session_mut().follow_leader(&successor, Instant::now),
            // This session is lost already, and passes on what it should have got.
            None => state.successor = successor.inherited(),
        }
        settings
    }

    /// Returns true if the next session would lack temporary objects.
    pub(crate) fn has_temporary_objects(&self) -> bool {
        let mut state = self.state();
        state
            .link()
            .is_some_and(|link| link.session().has_temporary_objects())
    }
}

impl Loss {
    /// Returns true if the caller still wants the reply. It has given up after a timeout or an
    /// interrupt, and a server that breaks the protocol would send the same reply again.
    pub(crate) const fn leaves_question(&self) -> bool {
        matches!(self, Self::Connection(_) | Self::Replaced(_) | Self::Closed)
    }
}
