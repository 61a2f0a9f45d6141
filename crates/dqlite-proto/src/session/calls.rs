//! Sends the definitions of a client's [functions](crate::function), and its answers to calls.

use std::sync::Arc;

use bytes::Bytes;

use super::{Purpose, Session, SessionState, Ticket};
use crate::error::{Failure, ProtocolError, Violation};
use crate::extensions::function::{Call, Definitions};
use crate::message::{Request, RequestEffect, RequestKind, ResponseKind};
use crate::params::{Params, ParamsRef};
use crate::result_code::Code;
use crate::value::ValueRef;

/// The functions of a session.
#[derive(Debug, Default)]
pub(super) struct Calls {
    definitions: Option<Arc<Definitions>>,
    /// The version of the definitions that the server has got.
    sent_version: u64,
    /// The call that the server waits for, and its request.
    pub(super) open: Option<(Ticket, Call)>,
    /// The request of the last call that was handed out.
    last_request: Option<Ticket>,
}

impl Session {
    /// Returns true if the server can call functions of the client.
    pub const fn has_functions(&self) -> bool {
        self.capabilities.supports(RequestKind::DEFINE)
    }

    /// Lets statements use these functions, as they are when a statement is queued. Whenever
    /// [`event`](Self::event) returns `None`, call [`take_call`](Self::take_call).
    pub fn use_functions(&mut self, definitions: Arc<Definitions>) {
        self.calls.definitions = Some(definitions);
    }

    /// Returns the call that the server waits for, and whether it is the first of its request. Pass
    /// the result of the function to [`answer`](Self::answer).
    pub fn take_call(&mut self) -> Option<(Call, bool)> {
        let (ticket, call) = self.calls.open.take()?;
        if self.progress(ticket).is_some() {
            return Some((
                call,
                self.calls.last_request.replace(ticket) != Some(ticket),
            ));
        }
        // Nobody waits for this statement, so no function runs for it.
        self.fail_call(call.number, Code::ERROR, "the statement was cancelled");
        None
    }

    /// Queues the result of a call: at most one value, or a failure.
    pub fn answer(&mut self, call: &Call, result: Result<Params, Failure>) {
        match result {
            Ok(value) if self.send_return(call.number, Code::OK, value.as_ref()) => {}
            Ok(_) => self.fail_call(call.number, Code::TOOBIG, ""),
            Err(failure) => self.fail_call(call.number, failure.code, &failure.message),
        }
    }

    /// Queues a DEFINE before a statement, if the functions have changed.
    #[inline]
    pub(super) fn send_definitions(&mut self, next: RequestKind) -> Result<(), Violation> {
        match &self.calls.definitions {
            Some(all) if all.version() != self.calls.sent_version => {
                self.send_changes(&Arc::clone(all), next)
            }
            _ => Ok(()),
        }
    }

    #[cold]
    fn send_changes(&mut self, all: &Definitions, next: RequestKind) -> Result<(), Violation> {
        if next != RequestKind::PREPARE && next.effect() != Some(RequestEffect::Statement) {
            return Ok(());
        }
        let version = all.version();
        if self.has_functions() {
            let changes = all.changes_since(self.calls.sent_version)?;
            let changes = changes.as_ref();
            self.enqueue(&Request::Define { changes }, 1, Purpose::Precondition)?;
        } else if !all.is_empty() {
            // The statement could run without an authorizer, or with a built-in of the same name.
            return Err(Violation::NoFunctions);
        }
        self.calls.sent_version = version;
        Ok(())
    }

    /// Returns true if a function has run for this request, which is outstanding or has just ended.
    pub(super) fn has_called(&self, ticket: Ticket) -> bool {
        self.calls.last_request == Some(ticket)
    }

    pub(super) fn has_authorizer(&self) -> bool {
        let definitions = self.calls.definitions.as_ref();
        definitions.is_some_and(|all| all.version() > 0 && all.has_authorizer())
    }

    /// Returns true if the server may send calls.
    pub(super) const fn expects_calls(&self) -> bool {
        self.calls.sent_version > 0
    }

    pub(super) fn receive_call(&mut self, body: &Bytes) -> Result<(), ProtocolError> {
        let kind = ResponseKind::CALL;
        let call = Call::decode(body).map_err(|error| ProtocolError::Malformed { kind, error })?;
        self.calls.open = self.queue.front().map(|head| (head.ticket, call));
        Ok(())
    }

    fn fail_call(&mut self, call: u64, code: Code, message: &str) {
        let text = [ValueRef::Text(message.as_bytes())];
        let text = Params::try_from(text.as_slice()).unwrap_or_default();
        if !self.send_return(call, code, text.as_ref()) {
            self.send_return(call, code, ParamsRef::NONE);
        }
    }

    /// Returns false if the value is too large.
    fn send_return(&mut self, call: u64, Code(code): Code, value: ParamsRef<'_>) -> bool {
        if matches!(self.state, SessionState::Cut | SessionState::Broken) {
            return true;
        }
        let request = Request::Return { call, code, value };
        request.body_size(0) <= self.limits.request_bytes_max
            && request.encode(0, self.send_buffer.buffer()).is_ok()
    }
}
