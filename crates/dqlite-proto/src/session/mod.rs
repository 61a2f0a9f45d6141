//! One client connection as a state machine: no I/O, no clock.
//!
//! ```text
//!                queue                  whole reply, DONE, FAILURE
//!   (unsent) ──────────► outstanding ───────────────────────────────► answered
//!       ▲                    │  ▲ rows
//!       │ abandon            │  └──┘
//!       ▼                    ▼ abandon
//!   taken back            draining ─── its reply, read and dropped ──► gone
//!
//!   Live ── leadership lost ──► Lost ── malformed bytes, lose() ──► Broken
//!     └──── abandon, partly sent ──► Cut ────────────────────────────┘
//! ```
//!
//! Requests are answered in the order in which they were queued. Each gets exactly one final event,
//! unless it was abandoned or the connection broke. If a session is *lost*, the server has ended
//! it: statements and transaction are gone, and no more requests are accepted, but earlier ones are
//! still answered. A session is *cut* if it was closed in the middle of a request; the server drops
//! incomplete requests. A *broken* session cannot be read any more.
//!
//! A request that was cut before its last byte counts as *not sent*. It is never completed later:
//! then it would take effect after it was reported as not sent.

mod calls;
mod following;
mod near;
mod near_transaction;
mod positions;
mod receive;
mod send;
mod send_buffer;
mod short_lock;
mod statement_class;
mod succession;
mod successor;
mod transaction;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::BytesMut;

use self::near::{Attachment, NearReads};
use self::send_buffer::SendBuffer;
use self::statement_class::{Class, takes_lock};
use self::succession::Succession;
use crate::encoding::WORD;
use crate::error::{Failure, ProtocolError, Violation};
use crate::extensions::capability::Capabilities;
use crate::extensions::log_position::LogPosition;
use crate::extensions::transaction_status::{PROBE, TransactionStatus, WriteLock};
use crate::framing::{HANDSHAKE, Limits};
use crate::message::{Request, RequestKind, Response};
use crate::params::ParamsRef;
use crate::result_code::Code;
use crate::rows::{Columns, RowsFrame};
use crate::server_class::ServerClass;
use crate::sql::{self, StatementKind};

pub use crate::outcome::Progress;
use calls::Calls;
use positions::LocalReads;

pub use near::{Place, Route};
pub use near_transaction::NearTransaction;
pub use positions::{LONGEST_AGE_MS, LocalNeeds, Positions};
pub use successor::{Answer, Doubt, Successor};
pub use transaction::Transaction;

/// Identifies one request of a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Ticket(u64);

/// A complete reply, a part of a result, or a failure.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// A complete reply.
    Reply {
        /// The request.
        ticket: Ticket,
        /// The reply; never a failure or rows.
        response: Response,
    },
    /// A part of a result; the last one if `done`.
    Rows {
        /// The request.
        ticket: Ticket,
        /// The rows.
        frame: RowsFrame,
        /// True if the result is complete. A write with RETURNING is committed only then.
        done: bool,
    },
    /// The server reports a failure. Rows that arrived before it remain valid.
    Failed {
        /// The request.
        ticket: Ticket,
        /// The failure.
        failure: Failure,
    },
}

impl Event {
    /// The request.
    pub const fn ticket(&self) -> Ticket {
        match self {
            Self::Reply { ticket, .. }
            | Self::Rows { ticket, .. }
            | Self::Failed { ticket, .. } => *ticket,
        }
    }
}

/// The result of abandoning a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Abandoned {
    /// It was removed from the output and never sent.
    NotSent,
    /// Only a part was sent, so it never takes effect. The session is over; close the connection.
    Cut,
    /// It was sent. Its reply will be read and dropped.
    Draining,
    /// It is not outstanding: it was answered or abandoned before, or belongs to another session.
    Gone,
}

/// The protocol state of one connection, without I/O. See the [crate page](crate) for the loop that
/// drives it.
///
/// It matches replies to requests, refuses requests that the server must not get, and tracks
/// prepared statements and the end of the session.
#[derive(Debug)]
pub struct Session {
    limits: Limits,
    send_buffer: SendBuffer,
    inbox: BytesMut,
    queue: VecDeque<Pending>,
    bytes_in_flight: usize,
    next_ticket: u64,
    database: Database,
    statements: BTreeMap<u32, u64>,
    preparing: usize,
    class: Option<ServerClass>,
    capabilities: Capabilities,
    drained: u64,
    columns: Option<Arc<Columns>>,
    state: SessionState,
    /// True once a reply has said that an administrator has ended the session.
    was_killed: bool,
    /// The prepared statements that may write, even when they run as a query.
    writing_statements: BTreeSet<u32>,
    /// True if a write is under way without a request for its position.
    lacks_position: bool,
    positions: Arc<Positions>,
    /// `None` if this is not a local session.
    local: Option<LocalReads>,
    /// `None` if this is not a session with the near node.
    near: Option<Box<NearReads>>,
    attachment: Attachment,
    /// The reply to a statement whose position is not known yet.
    held: Option<Event>,
    last_position: Option<LogPosition>,
    calls: Calls,
    /// True if the server refuses the statements of a transaction that it has rolled back.
    aborts_transactions: bool,
    status_after_failure: Option<TransactionStatus>,
    /// The header of the last message, which may report the transaction.
    last_header: [u8; WORD],
    transaction: Transaction,
    /// The SAVEPOINT that travels with the next statement.
    delayed_savepoint: Option<Box<str>>,
    /// `None` unless the session follows the leader.
    succession: Option<Box<Succession>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SessionState {
    Live,
    /// The server has ended the session. Outstanding requests are still answered.
    Lost,
    /// The last message was sent incompletely. Earlier requests are still answered.
    Cut,
    /// Nothing more can be read.
    Broken,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Database {
    Closed,
    Opening,
    Open,
}

/// An outstanding request.
#[derive(Debug)]
struct Pending {
    ticket: Ticket,
    kind: RequestKind,
    purpose: Purpose,
    /// The position of its end in the output.
    end: u64,
    size: usize,
    roles: bool,
    prepares_write: bool,
    class: Class,
    /// True once rows have arrived that are not the last ones.
    has_sent_part: bool,
    columns: Option<Arc<Columns>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Purpose {
    Wanted,
    Unwanted,
    /// The first probe, and the second one with the result of the first.
    ProbePrepare,
    ProbeQuery(Code),
    /// Requests the position of the statement before it.
    PositionOfStatement,
    /// The request after it must not run without it: BARRIER, DEFINE, RESUME, REPEAT, MOVE, and a
    /// delayed savepoint.
    Precondition,
}

impl Session {
    /// Creates a session. [`output`](Self::output) starts with the handshake.
    pub fn new(limits: Limits) -> Self {
        let mut send_buffer = SendBuffer::default();
        send_buffer
            .buffer()
            .extend_from_slice(&HANDSHAKE.to_le_bytes());
        Self {
            limits,
            send_buffer,
            inbox: BytesMut::new(),
            queue: VecDeque::new(),
            bytes_in_flight: 0,
            next_ticket: 0,
            database: Database::Closed,
            statements: BTreeMap::new(),
            preparing: 0,
            class: None,
            capabilities: Capabilities::default(),
            drained: 0,
            columns: None,
            state: SessionState::Live,
            was_killed: false,
            writing_statements: BTreeSet::new(),
            lacks_position: false,
            positions: Arc::default(),
            local: None,
            near: None,
            attachment: Attachment::default(),
            held: None,
            last_position: None,
            calls: Calls::default(),
            aborts_transactions: false,
            status_after_failure: None,
            last_header: [0; WORD],
            transaction: Transaction::default(),
            delayed_savepoint: None,
            succession: None,
        }
    }

    /// Queues a request. Its reply follows those of all earlier requests.
    ///
    /// After an error nothing was queued or changed.
    pub fn queue(&mut self, request: &Request<'_>) -> Result<Ticket, Violation> {
        if self.capabilities.locks_rows() {
            self.queue_unchanged(request)
        } else {
            self.queue_for_one_writer(request)
        }
    }

    /// Each session does this for itself, because a failover can bring an older leader.
    fn queue_for_one_writer(&mut self, request: &Request<'_>) -> Result<Ticket, Violation> {
        let (Request::ExecSql { sql, .. }
        | Request::QuerySql { sql, .. }
        | Request::Prepare { sql }) = *request
        else {
            return self.queue_unchanged(request);
        };
        let Some(sql) = &sql::without_lock_functions(sql) else {
            return self.queue_unchanged(request);
        };

        self.queue_unchanged(&match *request {
            Request::ExecSql { params, .. } => Request::ExecSql { sql, params },
            Request::QuerySql { params, .. } => Request::QuerySql { sql, params },
            _ => Request::Prepare { sql },
        })
    }

    fn queue_unchanged(&mut self, request: &Request<'_>) -> Result<Ticket, Violation> {
        self.check(request)?;
        self.check_rowid(request)?;
        let schema = request.schema(self.class.unwrap_or_default())?;
        let class = self.class_of(request);
        self.send_definitions(request.kind())?;
        self.resume_before(&class)?;
        self.send_delayed_savepoint(request.kind())?;
        self.tell_needs(request);

        let ticket = self.enqueue(request, schema, Purpose::Wanted)?;
        self.note_for_near(ticket, request, &class);
        self.classify_last(class);
        match *request {
            Request::Open { .. } => self.database = Database::Opening,
            Request::Prepare { .. } => self.preparing = self.preparing.saturating_add(1),
            Request::Finalize { statement } => {
                self.statements.remove(&statement);
            }
            _ => {}
        }
        self.follow_statement(request);
        Ok(ticket)
    }

    /// Returns true if [`queue_linearizable`](Self::queue_linearizable) works in this session.
    pub const fn has_barriers(&self) -> bool {
        self.capabilities.has_barriers() && !self.is_local()
    }

    /// Queues a request after a BARRIER, so that it sees all that was committed before this call.
    ///
    /// The barrier has no event of its own. If it fails, the server does not run the request, and
    /// answers it with a failure. After an error nothing was queued or changed.
    pub fn queue_linearizable(&mut self, request: &Request<'_>) -> Result<Ticket, Violation> {
        self.check(&Request::Barrier)?;
        self.send_definitions(request.kind())?;
        self.resume_before(&self.class_of(request))?;
        self.enqueue(&Request::Barrier, 0, Purpose::Precondition)?;
        self.queue(request).inspect_err(|_| self.take_back_last())
    }

    /// Queues a statement of the open transaction. The statement does not commit on its own, even
    /// if an outstanding one rolls the transaction back.
    ///
    /// Our nodes refuse the statement then. Other servers get a [`PROBE`] in front of it, without
    /// a round trip. So after a failure the caller must roll back: the whole transaction, or to an
    /// earlier savepoint, which fails if the transaction is a new one.
    pub fn queue_in_transaction(&mut self, request: &Request<'_>) -> Result<Ticket, Violation> {
        if self.aborts_transactions || (self.first_wanted().is_none() && self.held.is_none()) {
            return self.queue(request);
        }
        let probe = Request::ExecSql {
            sql: PROBE,
            params: ParamsRef::NONE,
        };
        self.check(&probe)?;
        self.send_definitions(request.kind())?;
        self.enqueue(&probe, 0, Purpose::Unwanted)?;
        self.queue(request).inspect_err(|_| self.take_back_last())
    }

    /// Returns true if the server refuses the statements of a transaction that it has rolled back.
    pub const fn aborts_transactions(&self) -> bool {
        self.aborts_transactions
    }

    /// The status that the server has reported with its last failure, if it has reported one.
    pub const fn status_after_failure(&self) -> Option<TransactionStatus> {
        self.status_after_failure
    }

    /// The transaction after the last complete reply. The loss of the session does not change it.
    pub const fn transaction(&self) -> &Transaction {
        &self.transaction
    }

    /// Returns true if an administrator has ended the session during a transaction. Nothing may
    /// repeat that transaction.
    pub fn has_killed_transaction(&self) -> bool {
        self.transaction.is_open() && (self.was_killed || self.is_kill_next())
    }

    /// Returns true if this statement is known to need the write lock, which the session lacks.
    pub fn needs_write_lock(&self, kind: StatementKind, sql: &str) -> bool {
        match self.transaction.write_lock() {
            WriteLock::Held => false,
            _ if sql == sql::TAKE_WRITE_LOCK => self.transaction.is_open(),
            WriteLock::AtFirstWrite if kind == StatementKind::Begin => takes_lock(sql),
            // A write to a temporary table needs no lock.
            WriteLock::AtFirstWrite => kind.counts_rows() && !self.attachment.has_other_schemas,
            WriteLock::AtCommit if kind == StatementKind::Commit => true,
            // The BEGIN has counted for the writes of rows, because they follow it at once.
            WriteLock::ForEachWrite => matches!(
                kind,
                StatementKind::Alter | StatementKind::Create | StatementKind::Drop
            ),
            WriteLock::NotNeeded | WriteLock::AtCommit => false,
        }
    }

    /// Returns true if this statement also keeps that lock, and so waits for all holders of rows.
    pub fn needs_whole_lock(&self, kind: StatementKind, sql: &str) -> bool {
        let keeps_lock = match kind {
            StatementKind::Begin => !sql::is_begin_read_committed(sql),
            StatementKind::Commit => false,
            _ => self.transaction.is_open(),
        };
        keeps_lock && self.needs_write_lock(kind, sql)
    }

    /// Queues two probes for the class of the server. Their replies are handled internally; before
    /// the reply to the next request arrives, [`class`](Self::class) is known. This works before
    /// and after OPEN.
    pub fn probe(&mut self) -> Result<(), Violation> {
        if self.state != SessionState::Live {
            return Err(Violation::Lost);
        }
        let prepare = Request::Prepare { sql: "" };
        let query = Request::QuerySql {
            sql: "",
            params: ParamsRef::NONE,
        };
        self.enqueue(&prepare, 2, Purpose::ProbePrepare)?;
        self.enqueue(&query, 2, Purpose::ProbeQuery(Code::OK))?;
        Ok(())
    }

    /// The class of the server; `None` until a probe was answered.
    pub const fn class(&self) -> Option<ServerClass> {
        self.class
    }

    /// Sets the class that an earlier probe of the same address has found.
    pub const fn assume(&mut self, class: ServerClass) {
        self.class = Some(class);
    }

    /// The features of the server beyond the protocol; none until CLIENT was answered.
    pub const fn capabilities(&self) -> Capabilities {
        self.capabilities
    }

    /// Sets the features that an earlier connection to the same address has found.
    pub const fn assume_capabilities(&mut self, capabilities: Capabilities) {
        self.capabilities = capabilities;
    }

    /// The bytes to send, if possible in one system call. A write may wait for an earlier reply,
    /// so look again after each input.
    pub fn output(&self) -> &[u8] {
        match self.end_of_sendable() {
            Some(end) => self.send_buffer.unsent_until(end),
            None => self.send_buffer.unsent(),
        }
    }

    /// Records that the first `bytes` of [`output`](Self::output) were sent.
    pub fn sent(&mut self, bytes: usize) {
        self.send_buffer.sent(bytes);
    }

    /// The buffer for received bytes. Call [`event`](Self::event) afterwards.
    pub const fn input(&mut self) -> &mut BytesMut {
        &mut self.inbox
    }

    /// Returns the next event; `None` if more bytes are needed. Call it until `None`, then send
    /// [`output`](Self::output), which may have grown.
    ///
    /// After an error the connection must be closed. After [`ProtocolError::EmptyPart`] it must
    /// stay open, unread, until the process ends. [`lose`](Self::lose) returns the unanswered
    /// requests.
    pub fn event(&mut self) -> Result<Option<Event>, ProtocolError> {
        if self.state == SessionState::Broken {
            return Err(ProtocolError::Lost);
        }
        let result = self.next_event();
        if result.is_err() {
            self.state = SessionState::Broken;
        }
        result
    }

    /// Abandons a request. If no byte was sent, it is removed from the output. If all bytes were
    /// sent, its reply is read and dropped. If only a part was sent, the session ends, because a
    /// request that is completed later would take effect after it was reported as not sent.
    pub fn abandon(&mut self, ticket: Ticket) -> Abandoned {
        let found = self.queue.iter().position(|p| p.ticket == ticket);
        let Some((at, pending)) = found.and_then(|at| Some((at, self.queue.get_mut(at)?))) else {
            let held = self.held.take_if(|held| held.ticket() == ticket);
            return held.map_or(Abandoned::Gone, |_| Abandoned::Draining);
        };
        if pending.purpose != Purpose::Wanted {
            return Abandoned::Gone;
        }
        pending.purpose = Purpose::Unwanted;
        let (end, size, kind) = (pending.end, pending.size, pending.kind);
        // The session has forgotten the statement of a FINALIZE already, so the request must be
        // sent. The reply to an INTERRUPT is never awaited.
        let stays = kind == RequestKind::FINALIZE || kind == RequestKind::INTERRUPT;
        if stays {
            return Abandoned::Draining;
        }
        let taken_back = self.send_buffer.take_back(end, size);
        if !taken_back && self.send_buffer.position() >= end {
            self.transaction.abandoned(&pending.class);
            return Abandoned::Draining;
        }
        self.queue.remove(at);
        if !taken_back {
            self.send_buffer.close();
            self.state = SessionState::Cut;
            return Abandoned::Cut;
        }
        for later in self.queue.iter_mut().skip(at) {
            later.end = later.end.saturating_sub(size as u64);
        }
        self.bytes_in_flight = self.bytes_in_flight.saturating_sub(size);
        match kind {
            RequestKind::OPEN => self.database = Database::Closed,
            RequestKind::PREPARE => self.preparing = self.preparing.saturating_sub(1),
            _ => {}
        }
        Abandoned::NotSent
    }

    /// Abandons all outstanding requests. Returns true if a reply has to be read and dropped.
    pub fn abandon_all(&mut self) -> bool {
        let mut draining = self.held.take().is_some();
        // The newest first, because removing a request moves those after it.
        while let Some(pending) = self.queue.iter().rfind(|p| p.purpose == Purpose::Wanted) {
            draining |= self.abandon(pending.ticket) == Abandoned::Draining;
        }
        draining
    }

    /// Ends the session after the connection was lost or its deadline has passed. Returns the
    /// unanswered requests in order, with their progress.
    pub fn lose(&mut self) -> Vec<(Ticket, Progress)> {
        self.follow_loss();
        self.state = SessionState::Broken;
        self.statements.clear();
        self.bytes_in_flight = 0;
        let unsent = self.send_buffer.position();
        let lost = self
            .queue
            .drain(..)
            .filter(|pending| pending.purpose == Purpose::Wanted);
        let lost = lost
            .map(|pending| (pending.ticket, pending.progress(unsent)))
            .collect();
        self.send_buffer.close();
        lost
    }

    /// The progress of a request; `None` if it is not outstanding or was abandoned.
    pub fn progress(&self, ticket: Ticket) -> Option<Progress> {
        let pending = self.queue.iter().find(|pending| pending.ticket == ticket)?;
        (pending.purpose == Purpose::Wanted).then(|| pending.progress(self.send_buffer.position()))
    }

    /// Returns true if no reply is outstanding and nothing waits to be sent.
    pub fn is_idle(&self) -> bool {
        self.queue.is_empty() && self.output().is_empty()
    }

    /// The number of outstanding replies, including those of abandoned requests.
    pub fn pending(&self) -> usize {
        self.queue.len()
    }

    /// Returns true if a reply is outstanding that the server does not delay on purpose.
    pub fn expects_reply_soon(&self) -> bool {
        (self.queue.back()).is_some_and(|last| last.kind != RequestKind::WAIT)
    }

    /// The oldest outstanding request that was not abandoned.
    pub fn first_wanted(&self) -> Option<Ticket> {
        let wanted = |pending: &&Pending| pending.purpose == Purpose::Wanted;
        self.queue.iter().find(wanted).map(|pending| pending.ticket)
    }

    /// Returns true if the next reply belongs to an abandoned request.
    pub fn is_draining(&self) -> bool {
        self.queue
            .front()
            .is_some_and(|pending| pending.purpose == Purpose::Unwanted)
    }

    /// Returns true if the server has ended the session. Close the connection when no reply is
    /// outstanding, and do not open a database on it again.
    pub fn is_lost(&self) -> bool {
        self.state != SessionState::Live
    }

    /// Returns true if the session ended because a request was sent incompletely. The server waits
    /// for the rest, so close the connection at once.
    pub fn is_cut(&self) -> bool {
        self.state == SessionState::Cut
    }

    /// Returns true if a database is open.
    pub fn is_open(&self) -> bool {
        self.database == Database::Open && !self.is_lost()
    }

    /// The number of parameters of a prepared statement.
    pub fn statement(&self, id: u32) -> Option<u64> {
        self.statements.get(&id).copied()
    }

    /// The ids of all prepared statements.
    pub fn statements(&self) -> impl ExactSizeIterator<Item = u32> {
        self.statements.keys().copied()
    }

    /// The limits of the session.
    pub const fn limits(&self) -> &Limits {
        &self.limits
    }

    /// Changes the limit for the size of replies.
    pub const fn set_reply_bytes_max(&mut self, bytes: usize) {
        self.limits.reply_bytes_max = bytes;
    }
}

impl Purpose {
    const fn is_probe(self) -> bool {
        matches!(self, Self::ProbePrepare | Self::ProbeQuery(_))
    }
}

impl Pending {
    fn progress(&self, unsent: u64) -> Progress {
        let start = self.end.saturating_sub(self.size as u64);
        if self.columns.is_some() {
            Progress::Streaming
        } else if self.end <= unsent {
            Progress::Sent
        } else if start < unsent {
            Progress::Partial
        } else {
            Progress::Unsent
        }
    }
}
