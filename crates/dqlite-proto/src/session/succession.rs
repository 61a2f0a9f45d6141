//! Collects from the replies of a session what its [`Successor`] needs. PURE.

use std::time::{Duration, Instant};

use super::Ticket;
use super::statement_class::Class;
use super::successor::{Answer, Doubt, Successor};
use super::transaction::Transaction;
use crate::error::Failure;
use crate::extensions::session_state::{Question, SessionState};
use crate::message::Response;

/// A write first asks for the position if the last one is older. Otherwise an idle connection of a
/// pool would get "unknown" after each deployment, because a restart raises the floor of a node's
/// receipts. The clock decides only when to ask.
const MAX_POSITION_AGE: Duration = Duration::from_secs(5);
/// An error names at most this many temporary objects.
const MAX_TEMPORARY_OBJECTS: usize = 8;

/// What a session keeps for its successor.
#[derive(Debug)]
pub(super) struct Succession {
    clock: fn() -> Instant,
    /// What the next session would inherit after the last complete reply, but the transaction.
    pub(super) successor: Successor,
    /// True if the node lacks these counters.
    pub(super) must_send_counters: bool,
    /// True while a server that takes no counters has 0 in place of the id of the last insert.
    pub(super) lacks_rowid: bool,
    /// The last state before a complete reply, and when it has arrived.
    pub(super) state: Option<(SessionState, Instant)>,
    /// A state whose reply is not complete yet.
    pub(super) announced: Option<SessionState>,
    /// The number of temporary objects that `on_connect` has made. The next session has them, too.
    pub(super) own_temporary_objects: Option<u64>,
    pub(super) set_up: SetUp,
    pub(super) answered_statements: u64,
    /// The number of statements that the end of the session has hit.
    pub(super) lost_statements: usize,
    /// The doubts of requests that have left the queue just now.
    pub(super) doubts: Vec<(Ticket, Doubt)>,
    /// True while a write waits in the output for the reply to a RESUME.
    pub(super) is_holding: bool,
    pub(super) owner: Owner,
}

/// What the node knows of the set-up, whose temporary rows the next session has, too.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SetUp {
    Known,
    /// A pool has written temporary tables after the first RESUME. The next RESUME must say so.
    Unannounced,
}

/// Who has made the settings and the temporary objects of a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Owner {
    Caller,
    /// A pool has lent the connection, and no statement of that loan has succeeded yet.
    FormerBorrower,
}

impl Succession {
    /// Begins with the settings and counters of an earlier session.
    pub(super) fn new(earlier: &Successor, has_receipts: bool, clock: fn() -> Instant) -> Self {
        let successor = earlier.inherited();

        Self {
            clock,
            must_send_counters: successor.counters.is_some(),
            lacks_rowid: !has_receipts && successor.counters().last_insert_id != Some(0),
            successor,
            state: None,
            announced: None,
            own_temporary_objects: None,
            set_up: SetUp::Known,
            answered_statements: 0,
            lost_statements: 0,
            doubts: Vec::new(),
            is_holding: false,
            owner: Owner::Caller,
        }
    }

    pub(super) fn lacks_position(&self) -> bool {
        match self.state {
            Some((_, time)) => (self.clock)().saturating_duration_since(time) > MAX_POSITION_AGE,
            None => true,
        }
    }

    /// Returns true if the next session would lack rows in the temporary tables of the set-up.
    pub(super) fn has_temporary_rows(&self) -> bool {
        let is_reported = self.state.is_some_and(|(it, _)| it.has_temporary_rows);
        is_reported && self.set_up == SetUp::Known
    }

    /// The doubt of the `nth` statement without a reply, counted from 1.
    pub(super) fn doubt(
        &self,
        nth: u64,
        was_seen: bool,
        is_first_write: bool,
        transaction: &Transaction,
    ) -> Option<Doubt> {
        let (state, _) = self.state?;
        let question = Question {
            leadership: state.leadership,
            session: state.session,
            request: self.answered_statements.saturating_add(nth),
            position: state.position,
        };

        let is_first = is_first_write && self.lost_statements == 0;
        Some(Doubt {
            question,
            counters_before: is_first.then(|| self.successor.counters()),
            in_transaction: transaction.is_open(),
            was_seen,
            has_objects: state.temporary_objects > 0,
        })
    }

    /// Follows a statement that has succeeded in `transaction`.
    pub(super) fn succeeded(&mut self, class: &Class, transaction: &Transaction) {
        let successor = &mut self.successor;
        match class {
            Class::Untracked | Class::Question(_) => return,
            // SQLite ignores this PRAGMA in a transaction.
            Class::Setting(setting) if setting.key == "foreign_keys" && transaction.is_open() => {}
            Class::Setting(setting) => successor.set(setting),
            Class::Temporary(sql) if successor.temporary_objects.contains(sql) => {}
            Class::Temporary(sql) if successor.temporary_objects.len() < MAX_TEMPORARY_OBJECTS => {
                successor.temporary_objects.push(sql.clone());
            }
            _ => {}
        }
        successor.near_transaction = None;
        self.owner = Owner::Caller;
    }

    pub(super) fn failed(&mut self, class: &Class, failure: &Failure) {
        // A later write has set the counters, if they are known again.
        if let Class::Question(Some(counters)) = class
            && Answer::of(failure) == Answer::Absent
            && self.successor.counters().changes.is_none()
        {
            self.successor.counters = Some(*counters);
            self.must_send_counters = true;
        }
    }

    /// Follows a request that the end of the session has hit.
    pub(super) fn lost(
        &mut self,
        class: &Class,
        may_have_run: bool,
        was_seen: bool,
        transaction: &mut Transaction,
    ) {
        if !class.is_statement() {
            return;
        }
        self.lost_statements = self.lost_statements.saturating_add(1);

        let successor = &mut self.successor;
        if !transaction.is_open() && may_have_run && class.is_write() {
            successor.counters = Some(successor.counters().after_unknown_write());
        }

        // After a cancelled ROLLBACK, nobody would end the transaction of the next write.
        if was_seen || matches!(class, Class::Commit | Class::Rollback) {
            transaction.bind_to_session();
        }
    }

    /// Follows a write on a server that reports its counters only in a RESULT.
    pub(super) fn count_without_state(&mut self, response: Option<&Response>) {
        let mut counters = self.successor.counters();
        if let Some(&Response::Result {
            last_insert_id,
            rows_affected,
        }) = response
        {
            // The server has not inherited an id, and reports 0 until its first insert.
            if last_insert_id != 0 {
                counters.last_insert_id = Some(last_insert_id);
                self.lacks_rowid = false;
            }
            counters.changes = Some(rows_affected);
        } else {
            // Most writes that return rows are inserts.
            self.lacks_rowid &= response.is_some();
            counters = counters.after_unknown_write();
        }
        self.successor.counters = Some(counters);
    }

    pub(super) fn accept_state(&mut self) {
        if let Some(state) = self.announced.take() {
            self.state = Some((state, (self.clock)()));
            if !self.must_send_counters {
                self.successor.counters = Some(state.counters);
            }
        }
        if let Some((state, _)) = &self.state {
            (self.own_temporary_objects).get_or_insert(state.temporary_objects);
        }
    }

    /// Only the node knows what a DROP or a rollback has left. Call this outside a transaction,
    /// which may still undo its DROP.
    pub(super) fn count_temporary_objects(&mut self) {
        if let (Some((state, _)), Some(own)) = (&self.state, self.own_temporary_objects)
            && state.temporary_objects <= own
        {
            self.successor.temporary_objects.clear();
        }
    }
}
