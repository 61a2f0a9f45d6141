//! What passes from a lost session to the next one. PURE.
//!
//! A new session [follows](Session::follow_leader) the [`Successor`] of the lost one, and is
//! [asked](Session::queue_question) about the [`Doubt`] of a request without a reply. The decider
//! of `dqlite-client` says when.
//!
//! `succession` collects all that from the replies, and `following` has the methods of [`Session`].
//!
//! # Invariants
//!
//! - A write is sent again only after [`Answer::Absent`] or a refusal, and only if the program has
//!   seen nothing of it.
//! - While a write is in doubt, each failure gives the program the *first* error, whose outcome is
//!   unknown. The refusal of a question says nothing about the write.
//! - A question has a position that the node has reported before it ran the request. So a state
//!   counts only once the reply after it is complete.

use std::mem;
use std::sync::Arc;

#[cfg(doc)]
use super::Session;
use super::near_transaction::NearTransaction;
use super::statement_class::Setting;
use super::transaction::Transaction;
use crate::error::Failure;
use crate::extensions::session_state::{ABSENT, Counters, Question};
use crate::outcome::{FailureKind, Outcome, RequestContext, Retry};
use crate::result_code::Code;

/// What the next session of a connection inherits. The default is for the first session.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Successor {
    pub(super) settings: Vec<Setting>,
    pub(super) counters: Option<Counters>,
    pub(super) temporary_objects: Vec<Box<str>>,
    pub(super) transaction: Transaction,
    had_killed_transaction: bool,
    /// What belongs to the BEGIN of a transaction that has run nothing else on the leader.
    pub(super) near_transaction: Option<Arc<NearTransaction>>,
}

/// A request that was sent, may have committed, and has no reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Doubt {
    pub(super) question: Question,
    /// `None` if an earlier write is in doubt, too.
    pub(super) counters_before: Option<Counters>,
    pub(super) in_transaction: bool,
    pub(super) was_seen: bool,
    /// True if the session had temporary objects. Those of `on_connect` count, too: the program may
    /// have filled a table, and `DELETE … NOT IN (SELECT …)` must not run on the empty one.
    pub(super) has_objects: bool,
}

/// The meaning of a failure that ends a question.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Answer {
    /// The failure is the request's own reply: `OR FAIL` has committed some rows.
    Reply,
    /// The request has no effect. See [`Doubt::after_absence`].
    Absent,
    /// This session is lost, too. Ask the next leader, as long as the call has time.
    AskAgain,
    /// Raise the first error.
    Unknown,
}

impl Successor {
    /// The PRAGMAs to run on the next session, in this order.
    pub fn settings(&self) -> impl Iterator<Item = &str> {
        self.settings.iter().map(|setting| setting.sql.as_str())
    }

    /// The counters of the connection.
    pub fn counters(&self) -> Counters {
        self.counters.unwrap_or(Counters::NEW)
    }

    /// Returns the statements that have made temporary objects or attached databases. If there are
    /// any, the program's next statement must fail: a name could now mean another table.
    pub fn take_temporary_objects(&mut self) -> Vec<Box<str>> {
        mem::take(&mut self.temporary_objects)
    }

    /// The same statements, which stay.
    pub fn temporary_objects(&self) -> &[Box<str>] {
        &self.temporary_objects
    }

    /// Returns true if a transaction was open, or may have been. Its later statements must not run
    /// on the next session, except after its [`begin`](Self::begin).
    pub const fn had_transaction(&self) -> bool {
        self.transaction.is_open()
    }

    /// Returns true if an administrator has ended that transaction, with its session.
    pub const fn had_killed_transaction(&self) -> bool {
        self.had_killed_transaction
    }

    /// The BEGIN of a transaction that has run nothing else and has no lock. It can begin again.
    pub fn begin(&self) -> Option<&str> {
        let begin = self.transaction.only_begin();
        begin.filter(|_| self.temporary_objects.is_empty())
    }

    /// The transaction of the near node that the next session must [carry](Session::carry), in
    /// place of its [`begin`](Self::begin).
    pub fn near_transaction(&self) -> Option<Arc<NearTransaction>> {
        self.begin().and(self.near_transaction.clone())
    }

    /// What the next session leaves in turn if it runs nothing. The transaction and the temporary
    /// objects have ended with the earlier session.
    #[must_use]
    pub fn inherited(&self) -> Self {
        Self {
            settings: self.settings.clone(),
            counters: self.counters,
            ..Self::default()
        }
    }

    /// Drops the settings and the temporary objects, which a pool's former borrower has made.
    pub fn forget_borrower(&mut self) {
        self.settings.clear();
        self.temporary_objects.clear();
    }

    /// What remains of a session with the near node.
    pub(super) fn of_near(transaction: Arc<NearTransaction>) -> Self {
        Self {
            transaction: Transaction::begun(transaction.begin.clone()),
            near_transaction: Some(transaction),
            ..Self::default()
        }
    }

    pub(super) fn with_transaction(self, transaction: Transaction, was_killed: bool) -> Self {
        Self {
            transaction,
            had_killed_transaction: was_killed,
            ..self
        }
    }

    pub(super) fn set(&mut self, setting: &Setting) {
        self.settings.retain(|earlier| earlier.key != setting.key);
        self.settings.push(setting.clone());
    }
}

impl Doubt {
    /// The fields of the OUTCOME.
    pub const fn question(&self) -> Question {
        self.question
    }

    /// Returns true if the request has sent rows, or has called a function of the program.
    pub const fn was_seen(&self) -> bool {
        self.was_seen
    }

    /// The outcome and the advice that replace those of the first error after [`Answer::Absent`].
    pub const fn after_absence(&self, call: RequestContext) -> (Outcome, Retry) {
        let retry = if call.in_transaction || self.in_transaction {
            Retry::Transaction
        } else if self.was_seen || self.has_objects {
            Retry::No
        } else {
            Retry::Elsewhere
        };
        (Outcome::Refused, retry)
    }
}

impl Answer {
    /// Judges the failure of a ticket from [`Session::queue_question`].
    pub fn of(failure: &Failure) -> Self {
        match failure.kind() {
            _ if failure.code == Code::NOTFOUND && failure.message == ABSENT => Self::Absent,
            FailureKind::Constraint => Self::Reply,
            FailureKind::NotLeader | FailureKind::LeadershipLost => Self::AskAgain,
            _ => Self::Unknown,
        }
    }
}
