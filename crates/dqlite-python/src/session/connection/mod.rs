//! One server session over one socket. Its Python methods are in `connection_class`; `blocking` and
//! `event_loop` send and receive.
//!
//! The lock is never held while Python code can run. Python objects are taken out of the state
//! first, and dropped after the lock is released.

mod near;
mod pending;
mod prepared;
mod statements;
mod streams;
mod succession;

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use dqlite_client::internal::fd::{Closer, Link, interrupt};
use dqlite_proto::reply_matching::closing_reason;
use dqlite_proto::session::Transaction;
use dqlite_proto::{Abandoned, Event, Progress, Session, Successor, Ticket, TransactionStatus};
use pyo3::prelude::*;

use crate::errors::{self, Loss};
use crate::gil::Guarded;
use crate::interpreter::affinity::Affinity;
use crate::interpreter::interrupt::InterruptFlag;
use crate::session::circuit_breaker::{CancelledStatements, CircuitBreaker};
use crate::session::config::{Config, ConnectionLimits};
use crate::session::lost_request::LostRequest;
use crate::session::pending_statement::PendingStatement;
use crate::session::row_stream::OpenStream;
use crate::statement::Statement;
use crate::values::record::CachedHeader;

use prepared::Prepared;

pub(crate) use near::NearTransaction;
pub(crate) use pending::{PendingMany, PendingReply};
pub(crate) use statements::Step;
pub(crate) use streams::{StreamEvent, fail_streams, stream_event};

/// The time for the replies to cancelled statements. After this time the session is closed.
pub(crate) const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);

/// One server session over one socket; the stub has the documentation.
#[pyclass(frozen, module = "dqlite._native")]
pub(crate) struct Connection {
    pub(crate) affinity: Affinity,
    pub(crate) address: String,
    pub(crate) has_barriers: bool,
    pub(crate) has_functions: bool,
    pub(crate) has_receipts: bool,
    side: Side,
    pub(crate) circuit_breaker: Arc<CircuitBreaker>,
    pub(crate) limits: ConnectionLimits,
    pub(crate) interrupt_flag: InterruptFlag,
    opened: Instant,
    state: Guarded<Mutex<ConnectionState>>,
}

/// Which of the two sessions of the level `fresh` this is.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Side {
    Leader,
    Near,
}

/// A connection as its Python object, which callbacks of the event loop need.
pub(crate) type PyConnection<'a, 'py> = &'a Bound<'py, Connection>;

/// The state behind the lock.
pub(crate) struct ConnectionState {
    pub(crate) link: SocketState,
    pub(crate) waiting: VecDeque<PendingReply>,
    /// A running `executemany`.
    pub(crate) many: Option<Box<PendingMany>>,
    /// Unfinished results whose rows are handed out already, in the order of the statements.
    pub(crate) streams: VecDeque<OpenStream>,
    /// True while the socket is not read, because enough rows wait.
    pub(crate) paused: bool,
    /// The transaction of the session when its socket was last available.
    last_transaction: Transaction,
    /// What the server has reported with its last failure.
    pub(crate) status_after_failure: Option<TransactionStatus>,
    pub(crate) prepared: Prepared,
    /// The column names of the last result.
    pub(crate) header: Option<CachedHeader>,
    /// The reason that the server sent before it closed the connection.
    pub(crate) close_reason: Option<String>,
    /// What the next session inherits, once the socket is closed.
    pub(crate) successor: Successor,
    /// The write that was outstanding at that time, if a later leader can tell its outcome.
    pub(crate) lost_request: Option<LostRequest>,
    /// The deadline for the replies to cancelled statements.
    pub(crate) drain_until: Option<Instant>,
    /// The statements that these replies belong to.
    pub(crate) cancelled: CancelledStatements,
    pub(crate) drained: Vec<Py<PyAny>>,
    /// The object that runs the functions that the server calls.
    pub(crate) callee: Option<Py<PyAny>>,
    pub(crate) timer: Option<Timer>,
    pub(crate) writing: bool,
    /// True if a callback is scheduled that continues with data that was read.
    pub(crate) resuming: bool,
}

/// The socket of a connection.
pub(crate) enum SocketState {
    /// Idle, or used by the event loop.
    Available(Box<Link>),
    /// Used by a synchronous call.
    Borrowed(Closer),
    /// Closed.
    Closed,
}

/// The timer of the event loop for the earliest deadline.
pub(crate) struct Timer {
    pub(crate) at: Instant,
    pub(crate) handle: Py<PyAny>,
}

impl ConnectionState {
    /// The socket, if it is open and no synchronous call uses it.
    pub(crate) fn link(&mut self) -> Option<&mut Link> {
        match &mut self.link {
            SocketState::Available(link) => Some(link),
            SocketState::Borrowed(_) | SocketState::Closed => None,
        }
    }

    /// The transaction of the session, also after its end.
    pub(crate) fn transaction(&self) -> &Transaction {
        match &self.link {
            SocketState::Available(link) => link.session().transaction(),
            SocketState::Borrowed(_) | SocketState::Closed => &self.last_transaction,
        }
    }

    /// Takes the socket out, if it is available. The transaction stays readable.
    pub(crate) fn take_link(&mut self) -> Option<Box<Link>> {
        match std::mem::replace(&mut self.link, SocketState::Closed) {
            SocketState::Available(link) => {
                self.last_transaction = link.session().transaction().clone();
                Some(link)
            }
            unavailable => {
                self.link = unavailable;
                None
            }
        }
    }

    /// Stores the reason that the server sent before it closed the connection, if there is one.
    pub(crate) fn store_close_reason(&mut self) {
        let link = self.link();
        let reason = link.and_then(|link| closing_reason(link.session_mut().input()));
        self.close_reason = reason.or_else(|| self.close_reason.take());
    }

    /// Cancels an outstanding statement.
    pub(crate) fn cancel(&mut self, pending: &PendingReply) {
        self.discard(pending.row_id);
        if pending.is_complete {
            self.discard(Some(pending.ticket));
        } else {
            self.abandon(pending.ticket, &pending.call.statement);
        }
    }

    /// Drops the reply to a query that is not needed any more.
    pub(crate) fn discard(&mut self, ticket: Option<Ticket>) {
        if let (Some(link), Some(ticket)) = (self.link(), ticket) {
            link.session_mut().abandon(ticket);
        }
    }

    /// Cancels a request: it is taken back, or its reply will be dropped.
    pub(crate) fn abandon(&mut self, ticket: Ticket, statement: &Statement) {
        let first = self.drain_until.is_none();
        let Some(link) = self.link() else { return };
        if cancel_request(link.session_mut(), ticket, first) == Abandoned::Draining {
            self.cancelled.add(statement);
            self.drain_until
                .get_or_insert_with(|| Instant::now() + DRAIN_TIMEOUT);
        }
    }
}

/// Keeps the status that has arrived with a failure. The next failure replaces that of the session.
pub(crate) const fn note_status(
    kept: &mut Option<TransactionStatus>,
    event: &Event,
    session: &Session,
) {
    if matches!(event, Event::Failed { .. }) {
        *kept = session.status_after_failure();
    }
}

/// Cancels a request. If the server supports INTERRUPT, the statement is interrupted as well; one
/// INTERRUPT serves all cancelled requests.
pub(crate) fn cancel_request(session: &mut Session, ticket: Ticket, first: bool) -> Abandoned {
    let abandoned = session.abandon(ticket);
    if abandoned == Abandoned::Draining && first {
        interrupt(session);
    }
    abandoned
}

/// Asks the server to end the statement of a call whose time is up. Its reply is still awaited, for
/// `interrupt_timeout`. Returns false if the server does not support that, or has not received
/// the whole statement.
pub(crate) fn end_statement(session: &mut Session, ticket: Ticket) -> bool {
    let is_sent = matches!(
        session.progress(ticket),
        Some(Progress::Sent | Progress::Streaming)
    );
    is_sent && interrupt(session)
}

impl Connection {
    /// Creates the connection for a socket whose database is open.
    pub(crate) fn over(link: Link, config: &Config) -> Self {
        let address = link.address().leads_as().to_owned();
        let has_barriers = link.session().has_barriers();
        let has_functions = link.session().has_functions();
        let has_receipts = link.session().has_receipts();
        let side = if link.session().is_near() {
            Side::Near
        } else {
            Side::Leader
        };
        let state = ConnectionState {
            link: SocketState::Available(Box::new(link)),
            waiting: VecDeque::new(),
            many: None,
            streams: VecDeque::new(),
            paused: false,
            last_transaction: Transaction::default(),
            status_after_failure: None,
            prepared: Prepared::new(config.limits.statements),
            header: None,
            close_reason: None,
            successor: Successor::default(),
            lost_request: None,
            drain_until: None,
            cancelled: CancelledStatements::default(),
            drained: Vec::new(),
            callee: None,
            timer: None,
            writing: false,
            resuming: false,
        };

        Self {
            affinity: Affinity::new("Connection"),
            address,
            has_barriers,
            has_functions,
            has_receipts,
            side,
            circuit_breaker: Arc::clone(&config.circuit_breaker),
            limits: config.limits,
            interrupt_flag: InterruptFlag::default(),
            opened: Instant::now(),
            state: Guarded::new(Mutex::new(state)),
        }
    }

    /// Locks the state. A panic leaves the state consistent, so a poisoned lock does no harm.
    pub(crate) fn state(&self) -> MutexGuard<'_, ConnectionState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Locks the state for the garbage collector, which must not wait.
    pub(crate) fn try_state(&self) -> Option<MutexGuard<'_, ConnectionState>> {
        self.state.try_lock().ok()
    }

    /// Records that a statement succeeded.
    pub(crate) fn succeeded(&self, call: &PendingStatement) {
        self.circuit_breaker.record_success(&call.statement);
        if !call.by_id {
            self.state().prepared.succeeded(&call.statement);
        }
    }

    /// Records that all replies to cancelled statements have arrived: the server has survived them.
    pub(crate) fn note_drained(&self) {
        let cancelled = std::mem::take(&mut self.state().cancelled);
        self.circuit_breaker.record_drained(cancelled);
    }

    /// Returns an error if a statement has returned too many rows.
    pub(crate) const fn check_rows(&self, seen: usize) -> Result<(), Loss> {
        if seen <= self.limits.rows {
            Ok(())
        } else {
            Err(Loss::Rows(self.limits.rows))
        }
    }

    /// The error for a closed connection on which nothing was sent.
    pub(crate) fn closed_error(&self, py: Python<'_>) -> PyErr {
        let mut state = self.state();
        if state.has_killed_transaction() {
            drop(state);
            return errors::killed(py, &self.address);
        }

        let (reason, in_transaction) = (state.close_reason.clone(), state.transaction().is_open());
        drop(state);
        errors::not_sent(py, &self.address, reason.as_deref(), in_transaction)
    }

    /// Returns true if the session is open and idle: no transaction, no statement, no cancelled
    /// reply.
    pub(crate) fn is_clean(&self) -> bool {
        let mut state = self.state();
        let idle = state.waiting.is_empty()
            && state.many.is_none()
            && state.streams.is_empty()
            && state.drain_until.is_none()
            && !state.transaction().is_open();
        idle && state.link().is_some_and(|link| !link.session().is_lost())
    }
}
