//! How a connection goes on after it has lost its session: the rules for all drivers. PURE.
//!
//! A driver does the I/O, in these steps:
//!
//! 1. It takes the [`Doubt`] of a request that has failed with an unknown outcome, and the
//!    [`Successor`] of the session.
//! 2. It opens a session with the leader, and runs the program's `on_connect`.
//! 3. It calls [`Session::follow_leader`], and runs the [settings](Successor::settings).
//! 4. It sends the doubt with [`Session::queue_question`]. The events of that ticket are those of
//!    the lost request. If they end with a failure, [`Answer::of`] says what to do.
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
use std::time::{Duration, Instant};

use super::statement_class::{Class, Setting};
use super::transaction::Transaction;
use super::{Pending, Progress, Purpose, Session, Ticket};
use crate::error::{DecodeError, Failure, ProtocolError, Violation};
use crate::extensions::session_state::{ABSENT, Counters, Question, SessionState};
use crate::extensions::transaction_status::TransactionStatus;
use crate::message::{AnyRequest, RequestKind, Response, ResponseKind};
use crate::outcome::{CLOSED, FailureKind, Outcome, RequestContext, Retry, STOPPED};
use crate::reply_matching::closing_reason;
use crate::result_code::Code;
use crate::sql::Tokens;

/// A write first asks for the position if the last one is older. Otherwise an idle connection of a
/// pool would get "unknown" after each deployment, because a restart raises the floor of a node's
/// receipts. The clock decides only when to ask.
const MAX_POSITION_AGE: Duration = Duration::from_secs(5);
/// An error names at most this many temporary objects.
const MAX_TEMPORARY_OBJECTS: usize = 8;

/// What the next session of a connection inherits. The default is for the first session.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Successor {
    settings: Vec<Setting>,
    counters: Option<Counters>,
    temporary_objects: Vec<Box<str>>,
    transaction: Transaction,
}

/// A request that was sent, may have committed, and has no reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Doubt {
    question: Question,
    /// `None` if an earlier write is in doubt, too.
    counters_before: Option<Counters>,
    in_transaction: bool,
    was_seen: bool,
    /// True if the session had temporary objects. Those of `on_connect` count, too: the program may
    /// have filled a table, and `DELETE … NOT IN (SELECT …)` must not run on the empty one.
    has_objects: bool,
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

/// What a session keeps for its successor.
#[derive(Debug)]
pub(super) struct Succession {
    clock: fn() -> Instant,
    /// What the next session would inherit after the last complete reply.
    successor: Successor,
    /// True if the node lacks these counters.
    must_send_counters: bool,
    /// True while a server that takes no counters has 0 in place of the id of the last insert.
    lacks_rowid: bool,
    /// The last state before a complete reply, and when it has arrived.
    state: Option<(SessionState, Instant)>,
    /// A state whose reply is not complete yet.
    announced: Option<SessionState>,
    /// The number of temporary objects that `on_connect` has made. The next session has them, too.
    own_temporary_objects: Option<u64>,
    answered_statements: u64,
    /// The number of statements that the end of the session has hit.
    lost_statements: usize,
    /// The doubts of requests that have left the queue just now.
    doubts: Vec<(Ticket, Doubt)>,
    /// True while a write waits in the output for the reply to a RESUME.
    is_holding: bool,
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

    /// Returns true if a transaction was open, or may have been. Its later statements must not run
    /// on the next session, except after its [`begin`](Self::begin).
    pub const fn had_transaction(&self) -> bool {
        self.transaction.is_open()
    }

    /// The BEGIN of a transaction that has run nothing else and has no lock. It can begin again.
    pub fn begin(&self) -> Option<&str> {
        match &self.transaction {
            Transaction::Begun(sql) if self.temporary_objects.is_empty() => Some(sql),
            _ => None,
        }
    }

    fn set(&mut self, setting: &Setting) {
        // SQLite ignores this PRAGMA in a transaction.
        if setting.key == "foreign_keys" && self.transaction.is_open() {
            return;
        }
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

impl Session {
    /// Continues the session of `successor`, and keeps from now on what the next one needs.
    ///
    /// Call this once, after `on_connect`. The next session runs that function again, so what it
    /// has set up is not inherited. The session reads `clock` only when it sends or ends a write.
    pub fn follow_leader(&mut self, successor: &Successor, clock: fn() -> Instant) {
        let successor = Successor {
            settings: successor.settings.clone(),
            counters: successor.counters,
            ..Successor::default()
        };

        self.succession = Some(Box::new(Succession {
            clock,
            must_send_counters: successor.counters.is_some(),
            lacks_rowid: !self.has_receipts() && successor.counters().last_insert_id != Some(0),
            successor,
            state: None,
            announced: None,
            own_temporary_objects: None,
            answered_statements: 0,
            lost_statements: 0,
            doubts: Vec::new(),
            is_holding: false,
        }));
    }

    /// Ends the session like [`lose`](Self::lose), and returns what the next one inherits.
    pub fn successor(&mut self) -> Successor {
        self.lose();
        let Some(succession) = &self.succession else {
            return Successor::default();
        };

        // A driver repeats one statement after the BEGIN. Of several, some may have been sent for
        // a later transaction.
        let has_lost_several = succession.lost_statements > 1;
        let was_closed = closing_reason(&self.inbox).is_some_and(|it| is_on_purpose(&it));

        let mut successor = succession.successor.clone();
        if (has_lost_several || was_closed) && successor.transaction.is_open() {
            successor.transaction = Transaction::Open;
        }
        successor
    }

    /// Returns true if the server writes receipts, and answers [questions](Self::queue_question).
    pub const fn has_receipts(&self) -> bool {
        self.capabilities.supports(RequestKind::OUTCOME) && !self.is_local()
    }

    /// The [settings](Successor::settings) that the next session would get.
    pub fn settings(&self) -> impl Iterator<Item = &str> {
        self.succession
            .iter()
            .flat_map(|it| it.successor.settings())
    }

    /// The counters after the last complete reply; `None` unless the server reports them.
    pub fn reported_counters(&self) -> Option<Counters> {
        let succession = self.succession.as_ref().filter(|_| self.has_receipts())?;
        Some(succession.successor.counters())
    }

    /// Returns true if the session has temporary objects, whose rows the next session would lack.
    pub fn has_temporary_objects(&self) -> bool {
        let Some(succession) = &self.succession else {
            return false;
        };
        match succession.state {
            Some((state, _)) => state.temporary_objects > 0,
            None => !succession.successor.temporary_objects.is_empty(),
        }
    }

    /// Records that the next session need not report the present temporary objects. Either a pool
    /// has made them, or a query has found none on a server without [receipts](Self::has_receipts).
    pub fn forget_temporary_objects(&mut self) {
        if let Some(succession) = &mut self.succession {
            succession.successor.temporary_objects.clear();
            succession.own_temporary_objects = succession.state.map(|(it, _)| it.temporary_objects);
        }
    }

    /// Returns the doubt of a request that is outstanding or lost, or whose failure was the last
    /// event. With `None`, no leader can tell its outcome.
    pub fn doubt(&self, ticket: Ticket) -> Option<Doubt> {
        let ended = &self.succession.as_ref()?.doubts;
        let mut doubts = ended.iter().copied().chain(self.outstanding_doubts());
        doubts.find_map(|(its_ticket, doubt)| (its_ticket == ticket).then_some(doubt))
    }

    /// Asks for the outcome of a request of an earlier session. An error means "unknown".
    pub fn queue_question(&mut self, doubt: &Doubt) -> Result<Ticket, Violation> {
        let request = doubt.question.to_request();
        self.check(&request)?;

        let class = Class::Question(doubt.counters_before);
        self.resume_before(&class)?;
        let ticket = self.enqueue(&request, 0, Purpose::Wanted)?;
        self.classify_last(class);
        self.follow_statement(&request);
        Ok(ticket)
    }

    /// Refuses a statement that would silently read another `last_insert_rowid()`.
    pub(super) fn check_rowid(&self, request: &AnyRequest<'_>) -> Result<(), Violation> {
        if !self.succession.as_ref().is_some_and(|it| it.lacks_rowid) {
            return Ok(());
        }
        let (AnyRequest::ExecSql { sql, .. }
        | AnyRequest::QuerySql { sql, .. }
        | AnyRequest::Prepare { sql }) = request
        else {
            return Ok(());
        };

        let reads_rowid = Tokens::new(sql.as_bytes()).any(|it| it.is("last_insert_rowid"));
        let follows_write = self.queue.iter().any(|it| it.class == Class::Write);
        if reads_rowid && !follows_write {
            return Err(Violation::LostRowid);
        }
        Ok(())
    }

    pub(super) fn class_of(&self, request: &AnyRequest<'_>) -> Class {
        match *request {
            _ if self.succession.is_none() => Class::Untracked,
            AnyRequest::ExecSql { sql, .. } | AnyRequest::QuerySql { sql, .. } => Class::of(sql),
            // Drivers prepare only queries, and statements that change rows.
            AnyRequest::Query { statement, .. }
                if !self.writing_statements.contains(&statement) =>
            {
                Class::Read
            }
            AnyRequest::Exec { .. } | AnyRequest::Query { .. } | AnyRequest::Batch { .. } => {
                Class::Write
            }
            _ => Class::Untracked,
        }
    }

    /// Gives the request that was queued just now its class.
    pub(super) fn classify_last(&mut self, class: Class) {
        if let Some(last) = self.queue.back_mut() {
            last.class = class;
        }
    }

    /// Queues a RESUME if a request of this class needs one.
    pub(super) fn resume_before(&mut self, class: &Class) -> Result<(), Violation> {
        let is_tracked = *class != Class::Untracked && self.has_receipts();
        let Some(succession) = self.succession.as_ref().filter(|_| is_tracked) else {
            return Ok(());
        };

        let needs_position = class.may_commit(succession.successor.transaction.is_open())
            && succession.lacks_position();
        let needs_state = needs_position || succession.state.is_none();
        let counters = succession.successor.counters;
        let counters = counters.filter(|_| succession.must_send_counters);

        if counters.is_some() || (needs_state && self.first_resume().is_none()) {
            let [present, last_insert_id, changes, total_changes] =
                counters.map(Counters::to_words).unwrap_or_default();
            let resume = AnyRequest::Resume {
                present,
                last_insert_id,
                changes,
                total_changes,
            };
            self.enqueue(&resume, 0, Purpose::Precondition)?;
        }

        // A frozen leader answers nothing, so the write must wait for the position. It cannot wait
        // after another statement, whose INTERRUPT or RETURN would wait behind the write.
        let holds = needs_position && !self.queue.iter().any(|it| it.class.is_statement());
        if let Some(succession) = &mut self.succession {
            succession.must_send_counters = false;
            succession.is_holding |= holds;
        }
        Ok(())
    }

    /// The position in the output after which nothing may be sent yet.
    pub(super) fn end_of_sendable(&self) -> Option<u64> {
        if !self.succession.as_ref()?.is_holding {
            return None;
        }
        self.first_resume().map(|resume| resume.end)
    }

    fn first_resume(&self) -> Option<&Pending> {
        self.queue.iter().find(|it| it.kind == RequestKind::RESUME)
    }

    /// Takes the state that precedes or is the reply to the oldest request.
    pub(super) fn receive_state(&mut self, state: SessionState) -> Result<(), ProtocolError> {
        let is_of_statement = self.queue.front().is_some_and(|it| it.class.is_statement());
        let Some(succession) = &mut self.succession else {
            return Ok(());
        };

        // A question with a wrong number would get the answer for another request.
        let answered = succession.answered_statements;
        if state.request != answered.saturating_add(is_of_statement.into()) {
            let what = "the number of another request";
            return Err(ProtocolError::Malformed {
                kind: ResponseKind::SESSION_STATE,
                error: DecodeError { what, at: 32 },
            });
        }
        succession.announced = Some(state);
        Ok(())
    }

    /// Follows a complete reply. `response` is `None` for the last message of a result.
    pub(super) fn follow_reply(&mut self, head: &Pending, response: Option<&Response>) {
        let was_seen = self.was_seen(head);
        let (has_states, status) = (self.has_receipts(), self.status_after_failure);
        let Some(succession) = &mut self.succession else {
            return;
        };

        // The reply can still be lost: it may be a failure, or wait for its position.
        if head
            .class
            .may_commit(succession.successor.transaction.is_open())
        {
            let doubt = succession.doubt(1, was_seen, true);
            succession.doubts.clear();
            succession.doubts.extend(doubt.map(|it| (head.ticket, it)));
        }
        if head.class.is_statement() {
            succession.answered_statements = succession.answered_statements.saturating_add(1);
        }
        if head.kind == RequestKind::RESUME {
            succession.is_holding = false;
        }

        match response {
            Some(Response::Failure(failure)) if ends_leadership(failure) => {
                let may_have_run = failure.kind() == FailureKind::LeadershipLost;
                succession.announced = None;
                succession.lost(&head.class, may_have_run, was_seen);

                let transaction = &mut succession.successor.transaction;
                if transaction.is_open() && is_on_purpose(&failure.message) {
                    *transaction = Transaction::Open;
                }
                return;
            }
            Some(Response::Failure(failure)) => succession.failed(&head.class, failure, status),
            _ => succession.succeeded(&head.class),
        }

        if !has_states && head.class == Class::Write {
            succession.count_without_state(response);
        }
        succession.accept_state();
    }

    /// Follows the loss of the connection. Call this before the queue is emptied.
    pub(super) fn follow_loss(&mut self) {
        let doubts: Vec<_> = self.outstanding_doubts().collect();
        let unsent = self.send_buffer.position();
        let lost: Vec<_> = (self.queue.iter())
            .map(|it| (it.class.clone(), it.is_sent(unsent), self.was_seen(it)))
            .collect();

        if let Some(succession) = &mut self.succession {
            succession.doubts.extend(doubts);
            for (class, is_sent, was_seen) in lost {
                succession.lost(&class, is_sent, was_seen);
            }
        }
    }

    fn outstanding_doubts(&self) -> impl Iterator<Item = (Ticket, Doubt)> {
        let unsent = self.send_buffer.position();
        let statements = self.queue.iter().filter(|it| it.class.is_statement());

        let mut is_first_write = true;
        (1..).zip(statements).filter_map(move |(nth, pending)| {
            // An outstanding COMMIT may have ended the transaction, so each write counts.
            if !pending.is_sent(unsent) || !pending.class.may_commit(false) {
                return None;
            }
            let is_first = mem::take(&mut is_first_write);
            let succession = self.succession.as_ref()?;
            let doubt = succession.doubt(nth, self.was_seen(pending), is_first)?;
            Some((pending.ticket, doubt))
        })
    }

    /// Returns true if the request has sent rows, or has called a function of the program.
    fn was_seen(&self, pending: &Pending) -> bool {
        pending.has_sent_part || self.has_called(pending.ticket)
    }
}

impl Succession {
    fn lacks_position(&self) -> bool {
        match self.state {
            Some((_, time)) => (self.clock)().saturating_duration_since(time) > MAX_POSITION_AGE,
            None => true,
        }
    }

    /// The doubt of the `nth` statement without a reply, counted from 1.
    fn doubt(&self, nth: u64, was_seen: bool, is_first_write: bool) -> Option<Doubt> {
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
            in_transaction: self.successor.transaction.is_open(),
            was_seen,
            has_objects: state.temporary_objects > 0,
        })
    }

    fn succeeded(&mut self, class: &Class) {
        let successor = &mut self.successor;
        match class {
            Class::Untracked | Class::Question(_) => return,
            Class::Setting(setting) => successor.set(setting),
            Class::Temporary(sql) if successor.temporary_objects.len() < MAX_TEMPORARY_OBJECTS => {
                successor.temporary_objects.push(sql.clone());
            }
            _ => {}
        }
        successor.transaction.succeeded(class);
    }

    fn failed(&mut self, class: &Class, failure: &Failure, status: Option<TransactionStatus>) {
        match class {
            // A later write has set the counters, if they are known again.
            Class::Question(Some(counters))
                if Answer::of(failure) == Answer::Absent
                    && self.successor.counters().changes.is_none() =>
            {
                self.successor.counters = Some(*counters);
                self.must_send_counters = true;
            }
            Class::Untracked | Class::Question(_) => {}
            _ => self.successor.transaction.failed(class, status),
        }
    }

    /// Follows a request that the end of the session has hit.
    fn lost(&mut self, class: &Class, may_have_run: bool, was_seen: bool) {
        if !class.is_statement() {
            return;
        }
        self.lost_statements = self.lost_statements.saturating_add(1);

        let successor = &mut self.successor;
        match successor.transaction {
            Transaction::None if may_have_run && *class == Class::Write => {
                successor.counters = Some(successor.counters().after_unknown_write());
            }
            // After a cancelled ROLLBACK, nobody would end the transaction of the next write.
            Transaction::Begun(_)
                if was_seen || matches!(class, Class::Commit | Class::Rollback) =>
            {
                successor.transaction = Transaction::Open;
            }
            _ => {}
        }
    }

    /// Follows a write on a server that reports its counters only in a RESULT.
    fn count_without_state(&mut self, response: Option<&Response>) {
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

    fn accept_state(&mut self) {
        if let Some(state) = self.announced.take() {
            self.state = Some((state, (self.clock)()));
            if !self.must_send_counters {
                self.successor.counters = Some(state.counters);
            }
        }

        // Only the node knows what a DROP or a rollback has left. An open transaction may still
        // undo its DROP.
        if let Some((state, _)) = &self.state {
            let own = *(self.own_temporary_objects).get_or_insert(state.temporary_objects);
            if state.temporary_objects <= own && !self.successor.transaction.is_open() {
                self.successor.temporary_objects.clear();
            }
        }
    }
}

impl Pending {
    fn is_sent(&self, unsent: u64) -> bool {
        matches!(self.progress(unsent), Progress::Sent | Progress::Streaming)
    }
}

/// Returns true if a limit or an administrator has closed the session. Its transaction must not
/// begin again, because the program should learn of that.
fn is_on_purpose(message: &str) -> bool {
    let reason = message.strip_prefix(CLOSED);
    reason.is_some_and(|reason| !reason.starts_with(STOPPED))
}

fn ends_leadership(failure: &Failure) -> bool {
    matches!(
        failure.kind(),
        FailureKind::NotLeader | FailureKind::LeadershipLost
    )
}
