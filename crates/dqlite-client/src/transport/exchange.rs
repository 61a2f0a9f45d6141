//! Sequences of requests and replies without I/O, which all transports share.

use std::time::Duration;

use dqlite_proto::outcome::{Effect, RequestContext};
use dqlite_proto::session::Progress;
use dqlite_proto::{Abandoned, Event, FailureKind, Header, Request, ResponseKind, Session, Ticket};

use crate::error::{Error, ErrorKind, Loss, Result};

/// One or more requests that belong together. The transport sends the session's output, passes each
/// event to the exchange, and stops at the first output.
pub(crate) trait Exchange {
    /// The result.
    type Output;

    /// Handles an event and may queue further requests. An error ends the exchange. The session
    /// continues unless the reply was invalid.
    fn event(&mut self, session: &mut Session, event: Event) -> Result<Option<Self::Output>>;

    /// The request whose outcome matters if the connection is lost.
    fn ticket(&self) -> Option<Ticket>;

    /// The possible effect of that request.
    fn call(&self) -> RequestContext;

    /// The progress of that request. Call this before the session is marked as lost.
    fn progress(&self, session: &Session) -> Progress {
        self.ticket().map_or(Progress::Unsent, |ticket| {
            // A request that is no longer outstanding has been answered.
            session.progress(ticket).unwrap_or(Progress::Sent)
        })
    }

    /// The deadline has passed: queue nothing more. Returns false if waiting for an interrupt makes
    /// no sense.
    fn stop(&mut self) -> bool {
        true
    }

    /// A result that needs no event. Called when all received events are handled.
    fn rest(&mut self, _session: &Session) -> Option<Self::Output> {
        None
    }
}

/// The extra time after a deadline in which a server can report how it ended the statement.
pub const INTERRUPT_TIMEOUT: Duration = Duration::from_millis(200);
/// The same for a commit. A node ends a large one between two pieces, or else completes it.
const COMMIT_INTERRUPT_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a client waits for the reply to a request that it has interrupted after `elapsed`.
pub fn interrupt_timeout(call: RequestContext, elapsed: Duration) -> Duration {
    match call.effect {
        Effect::Commit => COMMIT_INTERRUPT_TIMEOUT,
        // This statement commits by itself, but has a large commit only if it has run for long. A
        // short timeout, such as that of a lease's renewal, must not grow to seconds.
        Effect::Write if !call.in_transaction => {
            (elapsed / 10).clamp(INTERRUPT_TIMEOUT, COMMIT_INTERRUPT_TIMEOUT)
        }
        Effect::Write | Effect::Read => INTERRUPT_TIMEOUT,
    }
}

/// The end of the error text for a connection that was lost in the middle of a result. A node that
/// waits for a slow reader has a full socket, so it cannot send its reason for closing.
pub const SLOW_READER_HINT: &str = "; if the program paused between rows for longer than the \
                                    node's progress_timeout, raise that option or fetch all rows \
                                    first";

/// Abandons all outstanding requests. Returns true if an INTERRUPT must be sent.
pub(crate) fn abandon_all(session: &mut Session) -> bool {
    session.abandon_all() && interrupt(session)
}

/// Asks the server to end the running statement, whose reply is still awaited. Returns false if the
/// server cannot be asked.
pub fn interrupt(session: &mut Session) -> bool {
    if !session.capabilities().interrupts() || session.is_lost() {
        return false;
    }
    let interrupt = session.queue(&Request::Interrupt);
    interrupt.is_ok_and(|ticket| session.abandon(ticket) == Abandoned::Draining)
}

/// The reason that a server sent before it closed an idle connection: a failure without a request.
pub(crate) fn closing_reason(input: &[u8]) -> Option<String> {
    let (header, body) = input.split_first_chunk()?;
    let is_failure = ResponseKind(Header::decode(*header).kind) == ResponseKind::FAILURE;
    // The text follows the code and ends with a zero byte.
    let text = body.get(size_of::<u64>()..).filter(|_| is_failure)?;
    let end = text.iter().position(|byte| *byte == 0)?;
    Some(String::from_utf8_lossy(text.get(..end)?).into_owned())
}

/// Waits until the replies of abandoned requests have been read.
pub(crate) struct Drain;

impl Exchange for Drain {
    type Output = ();

    fn event(&mut self, _: &mut Session, _: Event) -> Result<Option<()>> {
        Ok(None)
    }

    fn rest(&mut self, session: &Session) -> Option<()> {
        session.is_idle().then_some(())
    }

    fn ticket(&self) -> Option<Ticket> {
        None
    }

    fn call(&self) -> RequestContext {
        RequestContext {
            effect: Effect::Write,
            in_transaction: false,
            one_query: false,
        }
    }
}

/// Reasons why a transport stopped before the result.
pub(crate) enum StopReason {
    /// The deadline has passed.
    Late(Duration),
    /// The deadline has passed, and the server ended the statement.
    Ended(Duration, Error),
    /// The caller interrupted the wait.
    Interrupted,
    /// The connection is lost or cannot be used any more.
    Broken(Error),
    /// The exchange ended with this error.
    Answered(Error),
}

impl StopReason {
    /// Classifies an error of an exchange.
    pub(crate) fn of(error: Error) -> Self {
        match error.kind() {
            ErrorKind::Protocol | ErrorKind::Lost => Self::Broken(error),
            _ => Self::Answered(error),
        }
    }

    /// The result after an interrupt. If the statement finished first, its own reply counts.
    pub(crate) fn ended<T>(after: Duration, answer: Result<T, Self>) -> Result<T, Self> {
        match answer {
            Err(Self::Answered(error))
                if error.failure_kind() == Some(FailureKind::Interrupted) =>
            {
                Err(Self::Ended(after, error))
            }
            Err(Self::Late(_)) => Err(Self::Late(after)),
            answer => answer,
        }
    }

    /// Prepares the session for the next call and returns the error for the caller. An unfinished
    /// reply is read later; a broken connection ends the session.
    pub(crate) fn settle(
        self,
        exchange: &impl Exchange,
        session: &mut Session,
        address: &str,
    ) -> Error {
        match self {
            Self::Answered(error) => return error,
            Self::Ended(after, error) => return error.ended_after(after),
            _ => {}
        }
        let progress = exchange.progress(session);
        abandon_all(session);
        self.plain(session, address)
            .after_loss(progress, exchange.call())
    }

    /// Like [`settle`](Self::settle), if no request of the caller is outstanding.
    pub(crate) fn plain(self, session: &mut Session, address: &str) -> Error {
        match self {
            Self::Answered(error) | Self::Ended(_, error) => error,
            Self::Broken(error) => {
                session.lose();
                error
            }
            Self::Late(after) => Error::lost(address, Loss::Deadline(after)),
            Self::Interrupted => Error::lost(address, Loss::Interrupted),
        }
    }
}

/// A valid reply that does not belong to the request.
pub(crate) fn unexpected(address: &str) -> Error {
    let text = format!("the server {address} sent a reply that does not match the request");
    Error::new(ErrorKind::Protocol, text).with_address(address)
}
