//! The methods with which a [`Session`] follows the leader. `successor` has the rules. PURE.

use std::mem;
use std::time::Instant;

use super::statement_class::Class;
use super::succession::{Owner, SetUp, Succession};
use super::successor::{Doubt, Successor};
use super::{Pending, Progress, Purpose, Session, Ticket};
use crate::error::{DecodeError, Failure, ProtocolError, Violation};
use crate::extensions::session_state::{Counters, ENDS_SET_UP, SessionState};
use crate::message::{Request, RequestKind, Response, ResponseKind};
use crate::outcome::{CLOSED, FailureKind, STOPPED};
use crate::reply_matching::closing_reason;
use crate::sql::Tokens;

/// Stands for a statement in [`Successor::temporary_objects`].
const TEMPORARY_ROWS: &str = "the rows written to them since the connection was set up";

impl Session {
    /// Continues the session of `successor`, and keeps from now on what the next one needs.
    ///
    /// Call this once, after `on_connect`. The next session runs that function again, so what it
    /// has set up is not inherited. The session reads `clock` only when it sends or ends a write.
    pub fn follow_leader(&mut self, successor: &Successor, clock: fn() -> Instant) {
        let succession = Succession::new(successor, self.has_receipts(), clock);
        self.succession = Some(Box::new(succession));

        // The node numbers only the statements that follow.
        for abandoned in &mut self.queue {
            abandoned.class = Class::Untracked;
        }
    }

    /// Ends the session like [`lose`](Self::lose), and returns what the next one inherits.
    pub fn successor(&mut self) -> Successor {
        self.lose();

        let mut transaction = self.transaction.clone();
        let was_killed = self.has_killed_transaction();
        let Some(succession) = &self.succession else {
            if !was_killed && let Some(transaction) = self.near_transaction() {
                return Successor::of_near(transaction);
            }
            transaction.bind_to_session();
            return Successor::default().with_transaction(transaction, was_killed);
        };

        // A driver repeats one statement after the BEGIN. Of several, some may have been sent for
        // a later transaction.
        let has_lost_several = succession.lost_statements > 1;

        // The leader may have closed an idle session while the transaction ran on the near node.
        let was_closed = closing_reason(&self.inbox).is_some_and(|it| is_on_purpose(&it));
        let is_ended = was_closed && succession.successor.near_transaction.is_none();

        if has_lost_several || is_ended || was_killed {
            transaction.bind_to_session();
        }

        let mut successor =
            (succession.successor.clone()).with_transaction(transaction, was_killed);
        if succession.has_temporary_rows() && successor.temporary_objects.is_empty() {
            successor.temporary_objects.push(TEMPORARY_ROWS.into());
        }
        if succession.owner == Owner::FormerBorrower {
            successor.forget_borrower();
        }
        successor
    }

    /// Takes note that a pool lends the connection. If the session ends before a statement of this
    /// loan has succeeded, the next session starts as that of a new connection.
    pub fn begin_loan(&mut self) {
        if let Some(succession) = &mut self.succession {
            succession.owner = Owner::FormerBorrower;
        }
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

            if let Some((state, _)) = &mut succession.state
                && mem::take(&mut state.has_temporary_rows)
            {
                succession.set_up = SetUp::Unannounced;
            }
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
    pub(super) fn check_rowid(&self, request: &Request<'_>) -> Result<(), Violation> {
        if !self.succession.as_ref().is_some_and(|it| it.lacks_rowid) {
            return Ok(());
        }
        let (Request::ExecSql { sql, .. }
        | Request::QuerySql { sql, .. }
        | Request::Prepare { sql }) = request
        else {
            return Ok(());
        };

        let reads_rowid = Tokens::new(sql.as_bytes()).any(|it| it.is("last_insert_rowid"));
        let follows_write = self.queue.iter().any(|it| it.class.is_write());
        if reads_rowid && !follows_write {
            return Err(Violation::LostRowid);
        }
        Ok(())
    }

    pub(super) fn class_of(&self, request: &Request<'_>) -> Class {
        match *request {
            Request::ExecSql { sql, .. } | Request::QuerySql { sql, .. } => Class::of(sql),
            // Drivers prepare only queries, and statements that change rows.
            Request::Query { statement, .. } if !self.writing_statements.contains(&statement) => {
                Class::Read
            }
            Request::Exec { .. } | Request::Query { .. } | Request::Batch { .. } => {
                Class::Write { changes_rows: true }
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

        let needs_position =
            class.may_commit(self.transaction.is_open()) && succession.lacks_position();
        let needs_state = needs_position || succession.state.is_none();
        let counters = succession.successor.counters;
        let counters = counters.filter(|_| succession.must_send_counters);
        let ends_set_up = succession.set_up == SetUp::Unannounced;

        if counters.is_some() || ends_set_up || (needs_state && self.first_resume().is_none()) {
            let [present, last_insert_id, changes, total_changes] =
                counters.map_or_default(Counters::to_words);
            let resume = Request::Resume {
                present: present | if ends_set_up { ENDS_SET_UP } else { 0 },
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
            succession.set_up = SetUp::Known;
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
        if self.succession.is_none() {
            return;
        }
        let (was_seen, has_states) = (self.was_seen(head), self.has_receipts());
        let (Some(succession), transaction) = (&mut self.succession, &mut self.transaction) else {
            return;
        };

        // The reply can still be lost: it may be a failure, or wait for its position.
        if head.class.may_commit(transaction.is_open()) {
            let doubt = succession.doubt(1, was_seen, true, transaction);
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
                succession.lost(&head.class, may_have_run, was_seen, transaction);

                let is_from_near_node = succession.successor.near_transaction.is_some();
                if is_on_purpose(&failure.message) && !is_from_near_node {
                    transaction.bind_to_session();
                }
                return;
            }
            Some(Response::Failure(failure)) => succession.failed(&head.class, failure),
            _ => succession.succeeded(&head.class, transaction),
        }

        if !has_states && head.class.is_write() {
            succession.count_without_state(response);
        }
        succession.accept_state();
    }

    /// Follows a complete reply after which no transaction is open.
    pub(super) fn note_no_transaction(&mut self) {
        if let Some(near) = &mut self.near {
            near.recorder.end_transaction();
        }
        if let Some(succession) = &mut self.succession {
            succession.count_temporary_objects();
        }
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
                succession.lost(&class, is_sent, was_seen, &mut self.transaction);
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
            let was_seen = self.was_seen(pending);
            let doubt = succession.doubt(nth, was_seen, is_first, &self.transaction)?;
            Some((pending.ticket, doubt))
        })
    }

    /// Returns true if the request has sent rows, or has called a function of the program.
    fn was_seen(&self, pending: &Pending) -> bool {
        pending.has_sent_part || self.has_called(pending.ticket)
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

pub(super) fn ends_leadership(failure: &Failure) -> bool {
    matches!(
        failure.kind(),
        FailureKind::NotLeader | FailureKind::LeadershipLost
    )
}
