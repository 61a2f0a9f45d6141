//! Chooses between the near node and the leader, at the level `fresh`. PURE.
//!
//! A connection has two sessions at this level. The one that has run the last statement is the
//! current one. The other one is parked, and idle.

use std::mem;

use dqlite_proto::Session;
use dqlite_proto::session::{Place, Route};
use dqlite_proto::sql::StatementKind;

use super::{Decider, LostTransaction};

/// The sessions of a connection, as far as they decide about a route.
#[derive(Clone, Copy, Debug)]
pub enum Sessions<'a> {
    /// The near node has no transaction. This is the session with the leader, if there is one yet.
    Outside(Option<&'a Session>),
    /// The same, and the session with the leader is lost.
    LostLeader,
    /// The near node has a transaction.
    NearTransaction,
    /// The same, after the loss of that session.
    LostNearTransaction,
}

#[derive(Debug, Default)]
pub(super) struct Routing {
    /// True if the leader must run the next statement.
    needs_leader: bool,
}

impl<'a> Sessions<'a> {
    /// The sessions of a driver that keeps a [`Session`] after its loss.
    pub fn of(current: &'a Session, parked: Option<&'a Session>) -> Self {
        match (current.has_near_transaction(), current.is_lost()) {
            (true, false) => Self::NearTransaction,
            (true, true) => Self::LostNearTransaction,
            (false, _) if current.is_near() => Self::Outside(parked),
            (false, _) => Self::Outside(Some(current)),
        }
    }
}

impl Decider {
    /// Decides where a statement runs. A driver that finds no near node uses the leader.
    pub fn route(&mut self, kind: StatementKind, sql: &str, sessions: Sessions<'_>) -> Route {
        let needs_leader = mem::take(&mut self.routing.needs_leader);

        match sessions {
            Sessions::LostNearTransaction => Route::of(kind, sql, Place::LostTransaction),
            _ if needs_leader || self.has_lost_objects() => Route::Leader,
            Sessions::LostLeader => Route::Leader,
            Sessions::Outside(leader) => Route::of(kind, sql, Place::Outside(leader)),
            Sessions::NearTransaction => Route::of(kind, sql, Place::NearTransaction),
        }
    }

    /// Sends the next statement to the leader, whatever it is.
    pub const fn require_leader(&mut self) {
        self.routing.needs_leader = true;
    }

    /// Returns true if [`require_leader`](Self::require_leader) applies to the next statement.
    pub const fn needs_leader(&self) -> bool {
        self.routing.needs_leader
    }

    /// Takes note that the parked session has become the current one.
    pub const fn switch_sessions(&mut self) {
        self.lost_transaction = LostTransaction::Unreported;
    }
}
