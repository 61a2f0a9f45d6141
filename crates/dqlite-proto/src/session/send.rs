//! Checks and queues requests.

use super::positions::may_write;
use super::statement_class::Class;
use super::{Database, Pending, Purpose, Session, SessionState, Ticket};
use crate::database_name;
use crate::encoding::WORD;
use crate::error::Violation;
use crate::message::{Request, RequestKind};

impl Session {
    /// Returns true if text with NUL arrives whole. Nodes gained that together with functions.
    pub const fn has_sized_text(&self) -> bool {
        self.has_functions()
    }

    pub(super) fn check(&self, request: &Request<'_>) -> Result<(), Violation> {
        if self.state != SessionState::Live {
            return Err(Violation::Lost);
        }
        if !self.has_sized_text() {
            request.params().check_standard()?;
        }
        match *request {
            Request::Open { name, .. } => {
                if self.database != Database::Closed {
                    return Err(Violation::AlreadyOpen);
                }
                database_name::check_database(name)
            }
            Request::Dump { name } => database_name::check_database(name),
            Request::Prepare { .. } => {
                let statements = self.statements.len().saturating_add(self.preparing);
                if statements >= self.limits.statements_max {
                    return Err(Violation::TooManyStatements(statements));
                }
                self.check_open()
            }
            Request::Exec { statement, params } | Request::Query { statement, params } => {
                let expected = self.check_statement(statement)?;
                if expected != params.len() as u64 {
                    return Err(Violation::ParameterCount {
                        expected,
                        given: params.len(),
                    });
                }
                Ok(())
            }
            Request::Finalize { statement } => self.check_statement(statement).map(|_| ()),
            // It may be sent before the reply that announces it.
            Request::Position { .. } => Ok(()),
            Request::Barrier if self.is_local() => Err(Violation::Harmful("BARRIER")),
            _ if !self.capabilities.supports(request.kind()) => Err(Violation::Harmful(
                request.kind().name().unwrap_or_default(),
            )),
            Request::ExecSql { .. }
            | Request::QuerySql { .. }
            | Request::Batch { .. }
            | Request::Wait { .. }
            | Request::Outcome { .. }
            | Request::Scope { .. }
            | Request::Repeat { .. }
            | Request::Evidence
            | Request::Move { .. }
            | Request::Barrier => self.check_open(),
            Request::Return { .. } => Err(Violation::Harmful("RETURN without a call")),
            Request::Resume { .. } => Err(Violation::Harmful("RESUME")),
            Request::Heartbeat { .. } => Err(Violation::Harmful("HEARTBEAT")),
            Request::Connect { .. } => Err(Violation::Harmful("CONNECT")),
            Request::Cluster { format: 2.. } | Request::Describe { format: 1.. } => {
                Err(Violation::Harmful("an unknown format"))
            }
            Request::Add { address, .. } if address.len() > self.limits.address_bytes_max => {
                let max = self.limits.address_bytes_max;
                Err(Violation::AddressTooLong {
                    bytes: address.len(),
                    max,
                })
            }
            _ => Ok(()),
        }
    }

    fn check_open(&self) -> Result<(), Violation> {
        if self.database == Database::Closed {
            Err(Violation::NotOpen)
        } else {
            Ok(())
        }
    }

    fn check_statement(&self, id: u32) -> Result<u64, Violation> {
        self.check_open()?;
        self.statement(id).ok_or(Violation::DeadStatement(id))
    }

    pub(super) fn enqueue(
        &mut self,
        request: &Request<'_>,
        schema: u8,
        purpose: Purpose,
    ) -> Result<Ticket, Violation> {
        let bytes = request.body_size(schema);
        if bytes > self.limits.request_bytes_max {
            let max = self.limits.request_bytes_max;
            return Err(Violation::RequestTooLarge { bytes, max });
        }
        let size = bytes.saturating_add(WORD);
        let in_flight = self.bytes_in_flight.saturating_add(size);
        // A request counts as one with those that are sent for it. Otherwise a statement that is
        // larger than the window could never follow its own PREPARE.
        let is_earlier = |pending: &Pending| match pending.kind {
            RequestKind::PREPARE => request.kind() == RequestKind::PREPARE,
            _ => pending.purpose != Purpose::Precondition,
        };
        let last = self.queue.iter().rposition(is_earlier);
        let earlier = last.map_or(0, |at| at.saturating_add(1));
        let full = earlier >= self.limits.requests_in_flight_max
            || (in_flight > self.limits.bytes_in_flight_max && earlier > 0);
        // INTERRUPT, FINALIZE and POSITION must not wait for the requests that they belong to.
        let waits = !matches!(purpose, Purpose::Unwanted | Purpose::PositionOfStatement)
            && !matches!(request, Request::Interrupt);
        if full && waits {
            return Err(Violation::WindowFull);
        }
        request.encode(schema, self.send_buffer.buffer())?;
        self.bytes_in_flight = in_flight;
        let ticket = Ticket(self.next_ticket);
        self.next_ticket = self.next_ticket.wrapping_add(1);
        self.queue.push_back(Pending {
            ticket,
            kind: request.kind(),
            purpose,
            end: self.send_buffer.end(),
            size,
            roles: !matches!(request, Request::Cluster { format: 0 }),
            prepares_write: matches!(request, Request::Prepare { sql } if may_write(sql)),
            class: Class::Untracked,
            has_sent_part: false,
            columns: None,
        });
        Ok(ticket)
    }

    /// Removes the request that was queued just now.
    pub(super) fn take_back_last(&mut self) {
        if let Some(last) = self.queue.pop_back() {
            self.send_buffer.take_back(last.end, last.size);
            self.bytes_in_flight = self.bytes_in_flight.saturating_sub(last.size);
        }
    }
}
