//! Handles received replies.

use std::sync::Arc;

use bytes::{Buf, Bytes};

use super::following::ends_leadership;
use super::statement_class::Class;
use super::{Database, Event, Pending, Purpose, Session, SessionState};
use crate::encoding::WORD;
use crate::error::{DecodeError, Failure, ProtocolError};
use crate::extensions::capability::Capabilities;
use crate::extensions::log_position::LogPosition;
use crate::extensions::session_state;
use crate::extensions::transaction_status::{TransactionStatus, WriteLock};
use crate::extensions::wait::Waited;
use crate::framing::{FrameError, Header};
use crate::message::{DecodeContext, Request, RequestKind, Response, ResponseKind};
use crate::outcome::FailureKind;
use crate::reply_matching;
use crate::result_code::Code;
use crate::server_class::ServerClass;

impl Session {
    pub(super) fn next_event(&mut self) -> Result<Option<Event>, ProtocolError> {
        while let Some((header, body)) = self.frame()? {
            // A server that sends anything else has stopped waiting.
            self.calls.open = None;
            if ResponseKind(header.kind) == ResponseKind::CALL {
                self.receive_call(&body)?;
                continue;
            }
            if ResponseKind(header.kind) == ResponseKind::SESSION_STATE {
                self.receive_state(session_state::SessionState::decode(header, &body)?)?;
                // Only for a RESUME is the state the reply.
                if self.queue.front().map(|head| head.kind) != Some(RequestKind::RESUME) {
                    continue;
                }
            }

            let event = match self.reply(header, &body)? {
                Some(event) => self.hold_back(event),
                None if self.is_position_next() => None,
                None => self.held.take(),
            };
            if event.is_some() {
                return Ok(event);
            }
        }
        Ok(None)
    }

    fn frame(&mut self) -> Result<Option<(Header, Bytes)>, ProtocolError> {
        let Some(&word) = self.inbox.first_chunk::<WORD>() else {
            return Ok(None);
        };
        let header = Header::decode(word);
        self.check_header(header)?;
        let request = self.queue.front().map(|head| head.kind);
        let max = match (request, ResponseKind(header.kind)) {
            (Some(RequestKind::DUMP), ResponseKind::FILES) => self.limits.dump_bytes_max,
            _ => self.limits.reply_bytes_max,
        };
        header.check(max as u64)?;
        let body = usize::try_from(header.body_bytes()).unwrap_or(usize::MAX);
        let whole = body.saturating_add(WORD);
        if self.inbox.len() < whole {
            return Ok(None);
        }

        // The message of a kill answers all outstanding requests. A COMMIT behind a RESUME would
        // otherwise look lost, and its transaction would run again.
        let answers_more =
            self.queue.len() > 1 && self.transaction.is_open() && self.is_kill_next();
        let mut frame = if answers_more {
            self.inbox.clone().split_to(whole).freeze()
        } else {
            self.inbox.split_to(whole).freeze()
        };
        frame.advance(WORD);
        self.record_status(ResponseKind(header.kind), word);
        Ok(Some((header, frame)))
    }

    /// Returns true if the unread input begins with the last message of a killed session.
    pub(super) fn is_kill_next(&self) -> bool {
        reply_matching::closing_failure(&self.inbox).is_some_and(|it| it.closes_killed_session())
    }

    fn record_status(&mut self, kind: ResponseKind, header: [u8; WORD]) {
        self.last_header = header;

        // The byte has no meaning in the replies of other servers.
        let status = || TransactionStatus::of_header(header).filter(|_| self.has_sized_text());
        match kind {
            ResponseKind::DB => self.aborts_transactions = status().is_some(),
            ResponseKind::FAILURE => self.status_after_failure = status(),
            _ => {}
        }
    }

    /// Checks a reply before its body has arrived and is stored.
    fn check_header(&self, header: Header) -> Result<(), ProtocolError> {
        let kind = ResponseKind(header.kind);
        if kind.name().is_none() {
            let unknown = FrameError::Unknown {
                kind: header.kind,
                schema: header.schema,
            };
            return Err(unknown.into());
        }
        let Some(head) = self.queue.front() else {
            return Err(ProtocolError::Unsolicited(kind));
        };
        let is_call = kind == ResponseKind::CALL && self.expects_calls();
        let is_state = kind == ResponseKind::SESSION_STATE && self.succession.is_some();
        if !is_call && !is_state && !reply_matching::answers(head.kind, kind) {
            return Err(ProtocolError::Unexpected {
                request: head.kind,
                reply: kind,
            });
        }
        Ok(())
    }

    fn reply(&mut self, header: Header, body: &Bytes) -> Result<Option<Event>, ProtocolError> {
        let kind = ResponseKind(header.kind);
        let Some(head) = self.queue.front_mut() else {
            return Err(ProtocolError::Unsolicited(kind));
        };
        let asked = DecodeContext {
            legacy: false,
            roles: head.roles,
            first: head.columns.as_ref(),
            known: self.columns.as_ref(),
            limits: &self.limits,
        };
        let response = if kind == ResponseKind::LOG_POSITION {
            self.last_position = Some(LogPosition::decode(header, body)?);
            Response::Empty
        } else if kind == ResponseKind::SESSION_STATE {
            Response::Empty
        } else {
            Response::decode(header, body, &asked)?
        };
        if let Response::Stmt { id, .. } = response
            && self.statements.contains_key(&id)
        {
            let what = "a statement id that is in use";
            let error = DecodeError { what, at: 4 };
            return Err(ProtocolError::Malformed { kind, error });
        }
        if let (Purpose::Precondition, Response::Failure(failure)) = (head.purpose, &response)
            && !matches!(
                failure.kind(),
                FailureKind::NotLeader | FailureKind::LeadershipLost
            )
        {
            // The server keeps the session, so it runs the next request nevertheless.
            let (request, reply) = (head.kind, kind);
            return Err(ProtocolError::Unexpected { request, reply });
        }
        if head.purpose == Purpose::Unwanted {
            self.drained = self.drained.saturating_add(header.body_bytes());
            if self.drained > self.limits.drain_bytes_max {
                return Err(ProtocolError::DrainLimit(self.drained));
            }
        } else {
            self.drained = 0;
        }
        if let Response::Rows(frame) = response {
            let (ticket, done) = (head.ticket, frame.is_done());
            let wanted = head.purpose == Purpose::Wanted;
            head.columns = Some(Arc::clone(frame.columns()));
            head.has_sent_part |= !done;
            self.columns = Some(Arc::clone(frame.columns()));
            if let Some(near) = &mut self.near {
                near.recorder.rows(ticket, header.encode(), body);
            }
            if done && let Some(head) = self.settle() {
                self.follow_end(&head, None);
            }
            return Ok(wanted.then_some(Event::Rows {
                ticket,
                frame,
                done,
            }));
        }
        if kind == ResponseKind::WELCOME {
            self.capabilities = Capabilities::from_welcome_body(body);
        }
        Ok(self.complete(response))
    }

    /// Removes the request whose reply is complete.
    fn settle(&mut self) -> Option<Pending> {
        let head = self.queue.pop_front()?;
        self.bytes_in_flight = self.bytes_in_flight.saturating_sub(head.size);
        if head.kind == RequestKind::PREPARE && !head.purpose.is_probe() {
            self.preparing = self.preparing.saturating_sub(1);
        }
        Some(head)
    }

    fn complete(&mut self, response: Response) -> Option<Event> {
        let head = self.settle()?;
        let ticket = head.ticket;
        let ended = (head.kind == RequestKind::QUERY || head.kind == RequestKind::QUERY_SQL)
            && response == Response::Empty;
        let response = if ended {
            Response::Failure(interrupted())
        } else {
            response
        };
        match head.purpose {
            Purpose::ProbePrepare => self.first_probe(&response),
            Purpose::ProbeQuery(first) => {
                self.class = Some(ServerClass::of_probes(first, probe_code(&response)));
            }
            Purpose::Wanted
            | Purpose::Unwanted
            | Purpose::PositionOfStatement
            | Purpose::Precondition => {
                self.follow(&head, &response);
                self.follow_end(&head, Some(&response));
            }
        }
        if head.purpose != Purpose::Wanted {
            return None;
        }
        Some(match response {
            // Outside a transaction the kill has hit nothing, so a new session may run the request.
            Response::Failure(it) if it.closes_killed_session() && self.transaction.is_open() => {
                let failure = Failure::killed();
                Event::Failed { ticket, failure }
            }
            Response::Failure(failure) => Event::Failed { ticket, failure },
            response => Event::Reply { ticket, response },
        })
    }

    /// Follows a complete reply. `response` is `None` for the last message of a result.
    fn follow_end(&mut self, head: &Pending, response: Option<&Response>) {
        // These two need the transaction in which the request has run.
        self.note_reply_for_near(head, response);
        self.follow_reply(head, response);

        self.follow_transaction(head, response);
        if !self.transaction.is_open() {
            self.note_no_transaction();
        }
    }

    fn follow_transaction(&mut self, head: &Pending, response: Option<&Response>) {
        let status = TransactionStatus::of_header(self.last_header);
        let status = status.filter(|_| self.has_sized_text());

        match response {
            // The transaction has ended with its leader, and the program must still learn of that.
            Some(Response::Failure(failure)) if ends_leadership(failure) => return,
            // A failed PREPARE can roll the transaction back.
            Some(Response::Failure(_))
                if head.kind == RequestKind::PREPARE
                    && status == Some(TransactionStatus::Aborted) => {}
            _ if !head.class.is_statement() => return,
            Some(Response::Failure(failure)) => {
                (self.transaction).failed(&head.class, failure, status.is_some());
            }
            // Most statements run alone, and change nothing here.
            _ if !self.transaction.is_open()
                && matches!(head.class, Class::Read | Class::Write { .. }) => {}
            _ => (self.transaction).succeeded(&head.class, self.attachment.has_other_schemas),
        }

        if let Some(status) = status {
            let lock = WriteLock::of_header(self.last_header);
            self.transaction.take_report(status, lock);
        }
    }

    fn first_probe(&mut self, response: &Response) {
        let code = probe_code(response);
        let second = self
            .queue
            .iter_mut()
            .find(|p| p.purpose == Purpose::ProbeQuery(Code::OK));
        if let Some(second) = second {
            second.purpose = Purpose::ProbeQuery(code);
        }
    }

    /// Updates the session after a reply.
    fn follow(&mut self, head: &Pending, response: &Response) {
        match *response {
            Response::Db { .. } => self.database = Database::Open,
            Response::Stmt { id, params, .. } => {
                self.statements.insert(id, params);
                if head.prepares_write {
                    self.writing_statements.insert(id);
                } else {
                    self.writing_statements.remove(&id);
                }
                if head.purpose == Purpose::Unwanted && self.state == SessionState::Live {
                    self.statements.remove(&id);
                    let finalize = Request::Finalize { statement: id };
                    // This cannot fail: the request is small, and the limit for outstanding
                    // requests does not apply.
                    let _ = self.enqueue(&finalize, 0, Purpose::Unwanted);
                }
            }
            Response::Empty if head.kind == RequestKind::POSITION => {
                if let Some(position) = self.last_position
                    && (head.purpose == Purpose::PositionOfStatement || self.is_local())
                {
                    self.record_position(position.index);
                }
            }
            _ if head.kind == RequestKind::WAIT
                && let Some(waited) = Waited::of(response) =>
            {
                self.record_position(waited.position.index());
            }
            Response::Failure(ref failure) => self.follow_failure(head, failure),
            _ => {}
        }
    }

    fn follow_failure(&mut self, head: &Pending, failure: &Failure) {
        let kind = failure.kind();
        let with_database = self.database != Database::Closed;
        if head.kind == RequestKind::OPEN && kind != FailureKind::AlreadyOpen {
            self.database = Database::Closed;
        }
        self.was_killed |= kind == FailureKind::Killed || failure.closes_killed_session();

        let over = match kind {
            FailureKind::NotLeader
            | FailureKind::LeadershipLost
            | FailureKind::NoStatement
            | FailureKind::Killed => true,
            // Another server may have what this one lacks.
            FailureKind::Stale => self.is_local(),
            // Our INTERRUPT ends one statement. Any other interruption ends the session.
            FailureKind::Interrupted => !self
                .queue
                .iter()
                .any(|later| later.kind == RequestKind::INTERRUPT),
            _ => failure.has_ended_session(),
        };
        if over && with_database {
            if self.state == SessionState::Live {
                self.state = SessionState::Lost;
            }
            self.statements.clear();
        }
    }
}

/// A class D server that shuts down answers a query with EMPTY, which stands for this failure.
fn interrupted() -> Failure {
    Failure {
        code: Code::INTERRUPT,
        message: "interrupted".to_owned(),
    }
}

const fn probe_code(response: &Response) -> Code {
    match response {
        Response::Failure(failure) => failure.code,
        _ => Code::OK,
    }
}
