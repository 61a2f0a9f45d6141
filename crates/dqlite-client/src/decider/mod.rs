//! The decisions of a connection: where a statement runs, and what follows its failure. PURE.
//!
//! Rust's connections, Python's connections and the simulation are drivers of one [`Decider`]. A
//! driver has the sockets, the clock, the callbacks and the rows. It runs this loop for a call:
//!
//! ```text
//! route ─► send ─► reply
//!   ▲        └───► request_failed ─► Step ─► step_succeeded, step_failed ─┐
//!   │                                 │ ▲                                 │
//!   └─── Send, Wait, LeaveNear ───────┤ └─────────────────────────────────┘
//!                                     └─► Return, RolledBack, Fail
//! ```
//!
//! # Invariants
//!
//! - A write is sent again only after a refusal or a proof of its absence, and only if the program
//!   has seen nothing of it.
//! - No statement of a lost transaction runs on another session, unless only its BEGIN has run and
//!   the program has had no error.
//! - A new session replaces the lost one only at [`Step::Adopt`]. So a driver may drop a [`Call`]
//!   at any step, and the next call finds the same lost session.

mod recovery;
mod routing;
mod steps;
#[cfg(test)]
mod tests;

use std::mem;
use std::time::Duration;

use dqlite_proto::Successor;

pub use self::recovery::Call;
pub use self::routing::Sessions;
pub use self::steps::{Block, Cause, Request, Setback, Socket, Step, Verdict};

/// What an error says after [`Verdict::Committed`].
pub const COMMITTED_WITHOUT_REPLY: &str = "the next leader has confirmed that the write has \
    committed, but its rows were too large to keep; do not repeat the write";

/// The intended differences between the drivers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Policy {
    /// The number of sessions that one call opens at most. 0 turns reconnection off.
    pub max_sessions: u32,
    /// How long a call without a deadline looks for a new session.
    pub search_time: Duration,
    /// True if a lost transaction is over after its failed COMMIT. Otherwise the driver calls
    /// [`Decider::end_transaction`].
    pub failed_commit_ends_transaction: bool,
}

/// The state of one connection that outlives its sessions.
#[derive(Debug)]
pub struct Decider {
    /// A driver may change the policy between calls.
    pub policy: Policy,
    routing: routing::Routing,
    lost_transaction: LostTransaction,
    /// The statements whose temporary objects have ended with an earlier session, until the program
    /// is told.
    lost_objects: Vec<Box<str>>,
    /// For the length of pauses.
    random: fastrand::Rng,
}

/// What the program knows of the transaction of a lost session, if that had one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LostTransaction {
    /// No call has failed yet.
    Unreported,
    /// A call has failed, so the transaction must not begin again. Its statements fail.
    Reported,
    /// The program has ended it. The next statement opens a new session.
    Ended,
}

impl Policy {
    /// The policy of Rust's connections.
    pub const fn of_rust(search_time: Duration) -> Self {
        Self {
            max_sessions: 8,
            search_time,
            failed_commit_ends_transaction: true,
        }
    }

    /// The policy of Python's connections.
    pub const fn of_python(search_time: Duration) -> Self {
        Self {
            max_sessions: u32::MAX,
            search_time,
            failed_commit_ends_transaction: false,
        }
    }
}

impl Decider {
    /// The decider of a new connection. Equal seeds give equal pauses.
    pub fn new(policy: Policy, seed: u64) -> Self {
        Self {
            policy,
            routing: routing::Routing::default(),
            lost_transaction: LostTransaction::Unreported,
            lost_objects: Vec::new(),
            random: fastrand::Rng::with_seed(seed),
        }
    }

    /// What the program knows of the transaction of the current session, if that session is lost.
    pub const fn lost_transaction(&self) -> LostTransaction {
        self.lost_transaction
    }

    /// Takes note that the program has ended the transaction of the lost session.
    pub const fn end_transaction(&mut self) {
        self.lost_transaction = LostTransaction::Ended;
    }

    /// Takes note that a new session has replaced the one that has left `successor`. Call this only
    /// for a session that no [`Step::Open`] has asked for.
    pub fn replace_session(&mut self, successor: &Successor) {
        self.lost_transaction = LostTransaction::Unreported;
        self.lost_objects
            .extend_from_slice(successor.temporary_objects());
    }

    /// Returns true if the next statement must report the loss of temporary objects.
    pub const fn has_lost_objects(&self) -> bool {
        !self.lost_objects.is_empty()
    }

    /// Returns the statements that had made those objects. If there are any, the next statement
    /// must fail without being sent, because a name in it could now mean another table.
    pub fn take_lost_objects(&mut self) -> Vec<Box<str>> {
        mem::take(&mut self.lost_objects)
    }

    /// Forgets what a pool's last borrower has left.
    pub fn begin_loan(&mut self) {
        self.lost_objects.clear();
    }
}
