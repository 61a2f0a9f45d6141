//! State that both directions of a connection share.

use std::collections::{BTreeSet, HashSet};
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll};
use std::thread::available_parallelism;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use dqlite_proto::guard::{Guard, Policy};
use dqlite_proto::{Capabilities, Code, Failure, Header, RequestKind, Response};
use tokio::sync::Semaphore;
use tokio::time::Instant;

use super::counters::{Counters, RefusalReason, add};
use super::group_commit::{GroupCommit, GroupMember, QueuedResult};
use super::local_reads::LocalReads;
use super::local_session::MAX_LONG_QUERIES;
use super::member_list::KnownMembers;
use super::sessions::{DatabaseSession, DatabaseSessions};
use super::statement_log::StatementLog;
use crate::catch_up::{FileSource, OversizedMessages};
use crate::config::runtime::RuntimeOptions;
use crate::engine::hooks::interrupt::Handle;
use crate::engine::hooks::{
    MAX_TRANSACTION_BYTES, TRANSACTION_LACKS_MEMORY, TRANSACTION_TOO_LARGE, is_growth_forbidden,
};
use crate::engine::local_reads;
use crate::failure_detector::RaftTraffic;
use crate::freshness::Freshness;
use crate::gateway::in_flight::InFlight;
use crate::peer::authorization::PeerAuthorizer;
use crate::tls::Security;

/// Maximum number of replies that a connection may wait for.
const MAX_PENDING_REPLIES: usize = 1024;

/// Much more than the other voters of a cluster need.
const MAX_LINKS: usize = 256;

/// State and settings that all connections share.
#[derive(Debug)]
pub(crate) struct GatewayState {
    pub(super) policy: Policy,
    pub(super) limits: TimeLimits,
    pub(super) counters: Arc<Counters>,
    pub(super) security: Security,
    /// Decides which statements are logged.
    pub(super) live: Option<Arc<RuntimeOptions>>,
    /// Records the requests that the engine is working on.
    pub(super) in_flight: Option<Arc<InFlight>>,
    /// The open sessions of each database.
    pub(super) sessions: Arc<DatabaseSessions>,
    /// `None` if each statement is committed alone.
    pub(super) group_commit: Option<GroupCommit>,
    pub(super) known_members: Arc<KnownMembers>,
    /// The raft messages that arrive, and how often a leader sends one.
    pub(super) raft_traffic: Arc<RaftTraffic>,
    pub(super) heartbeat: Duration,
    /// Knows how old the databases of this node may be.
    pub(super) freshness: Arc<Freshness>,
    /// Limits the queries that local sessions run at the same time and that take long.
    pub(super) long_queries: Arc<Semaphore>,
    /// Maximum size of a transaction, as far as its requests show it.
    pub(super) transaction_bytes_max: u64,
    /// The memory that the node may use; only for messages.
    pub(super) memory_limit: u64,
    /// Limits the links of other nodes' failure detectors.
    pub(super) links: Arc<Semaphore>,
    /// Sends the files of this node's data.
    pub(super) files: Arc<FileSource>,
    /// Notices raft messages that are too large.
    pub(super) oversized: Arc<OversizedMessages>,
    databases_max: usize,
    databases: Mutex<HashSet<Vec<u8>>>,
    /// Bounded because `databases` is.
    opened: Mutex<BTreeSet<String>>,
    /// Number of connections that wait for a reply of the engine.
    active: AtomicUsize,
    /// The node answers queries from its own memory.
    pub(super) reads_locally: bool,
    /// The number of the connection whose query was last answered that way.
    pub(super) last_reader: AtomicU64,
    /// False on a single CPU, where a polling thread would delay the engine.
    pub(super) may_busy_poll: bool,
}

impl GatewayState {
    pub(super) fn new(
        policy: Policy,
        limits: TimeLimits,
        databases_max: usize,
        counters: Arc<Counters>,
    ) -> Self {
        Self {
            policy,
            limits,
            counters,
            security: Security::default(),
            live: None,
            in_flight: None,
            sessions: Arc::default(),
            group_commit: None,
            known_members: Arc::default(),
            raft_traffic: Arc::default(),
            heartbeat: Duration::from_millis(30),
            freshness: Arc::default(),
            long_queries: Arc::new(Semaphore::new(MAX_LONG_QUERIES)),
            transaction_bytes_max: MAX_TRANSACTION_BYTES,
            memory_limit: 0,
            links: Arc::new(Semaphore::new(MAX_LINKS)),
            files: Arc::new(FileSource::new(PathBuf::new())),
            oversized: Arc::new(OversizedMessages::new(u64::MAX)),
            databases_max,
            databases: Mutex::default(),
            opened: Mutex::default(),
            active: AtomicUsize::new(0),
            reads_locally: false,
            last_reader: AtomicU64::new(0),
            may_busy_poll: available_parallelism().is_ok_and(|cpus| cpus.get() > 1),
        }
    }

    /// The names of the databases that were opened here, sorted.
    pub(super) fn opened(&self) -> Vec<String> {
        let opened = self.opened.lock().unwrap_or_else(PoisonError::into_inner);
        opened.iter().cloned().collect()
    }

    /// Records that the engine has opened a database of this name.
    pub(super) fn note_opened(&self, name: &str) {
        let mut opened = self.opened.lock().unwrap_or_else(PoisonError::into_inner);
        if !opened.contains(name) {
            opened.insert(name.to_owned());
        }
    }

    /// Returns true if a database of this name may be opened. The engine needs a descriptor for
    /// each database until it stops.
    pub(super) fn has_room_for(&self, name: &[u8]) -> bool {
        let mut known = self
            .databases
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        known.contains(name) || known.len() < self.databases_max && known.insert(name.to_owned())
    }
}

/// Time limits of a connection; `None` means no limit.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct TimeLimits {
    /// Without a request while no reply is due.
    pub(super) idle: Option<Duration>,
    /// The same while a transaction is open.
    pub(super) idle_in_transaction: Option<Duration>,
    /// For one statement.
    pub(super) statement: Option<Duration>,
    /// Without progress in a half-received request or in sending a reply.
    pub(super) progress: Option<Duration>,
}

impl TimeLimits {
    /// Returns which limit was exceeded, with the name of its option.
    pub(super) fn closing_text(&self, reason: RefusalReason) -> Option<String> {
        let (state, limit, option) = match reason {
            RefusalReason::Idle => ("no request", self.idle, "idle_timeout"),
            RefusalReason::IdleInTransaction => (
                "idle in a transaction",
                self.idle_in_transaction,
                "idle_in_transaction_timeout",
            ),
            RefusalReason::Stalled => ("incomplete request", self.progress, "progress_timeout"),
            _ => return None,
        };
        Some(format!("{state} for {} s ({option})", limit?.as_secs_f64()))
    }
}

/// The reason why statements are interrupted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum InterruptReason {
    /// The client sent INTERRUPT.
    Asked,
    /// The client is gone.
    Abandoned,
    /// The statement exceeded its time limit.
    TimedOut(Duration),
}

/// The reply to an EXEC that was cancelled before it started. The client gets it from the gateway.
/// The engine sends its own when the EXEC leaves the queue for the write lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CancelledReply {
    /// No EXEC was cancelled.
    None,
    /// The client must get the reply.
    Due,
    /// The client has the reply, and that of the engine must be dropped.
    Sent,
}

/// The state of one connection, shared by its two directions.
#[derive(Debug)]
pub(super) struct ConnectionState {
    pub(super) gateway: Arc<GatewayState>,
    pub(super) guard: Guard,
    pub(super) handle: Handle,
    pub(super) interrupt_reason: Option<InterruptReason>,
    /// No request goes to the engine until it has sent all replies.
    pub(super) blocked: bool,
    /// An INTERRUPT was seen behind requests that must wait.
    pub(super) interrupt_ahead: bool,
    /// The reply to an EXEC that was cancelled before it started.
    cancelled: CancelledReply,
    /// The kind of the last request that was forwarded.
    pub(super) last_request: Option<RequestKind>,
    /// Number of complete replies.
    pub(super) replies_done: u64,
    pub(super) statements: StatementLog,
    /// `None` if the engine answers all queries.
    pub(super) local_reads: Option<LocalReads>,
    /// True while this connection is counted in `active`.
    is_active: bool,
    /// Size of the requests since no transaction was open.
    pub(super) transaction_bytes: u64,
    /// The session of this connection, once it has opened a database.
    session: Option<Arc<DatabaseSession>>,
    /// Knows the engine.
    peers: Arc<PeerAuthorizer>,
    group: GroupMember,
}

impl Drop for ConnectionState {
    fn drop(&mut self) {
        self.set_awaiting_reply(false, Instant::now());
        self.gateway.sessions.remove(self.handle.number());
    }
}

impl ConnectionState {
    pub(super) fn new(
        gateway: Arc<GatewayState>,
        may_administrate: bool,
        peers: Arc<PeerAuthorizer>,
    ) -> Self {
        let policy = Policy {
            membership: gateway.policy.membership && may_administrate,
            ..gateway.policy.clone()
        };
        // The gateway may listen before the engine has started.
        let reads_locally = gateway.reads_locally && local_reads::is_possible();
        Self {
            guard: Guard::new(policy),
            statements: StatementLog::new(
                gateway.live.clone(),
                gateway.in_flight.clone(),
                reads_locally,
            ),
            local_reads: reads_locally.then(LocalReads::default),
            group: GroupMember::default(),
            peers,
            gateway,
            handle: Handle::new(),
            interrupt_reason: None,
            blocked: false,
            interrupt_ahead: false,
            cancelled: CancelledReply::None,
            last_request: None,
            replies_done: 0,
            is_active: false,
            transaction_bytes: 0,
            session: None,
        }
    }

    /// Records whether the engine owes a reply, and returns the number of connections for which it
    /// does, plus one if others read locally.
    pub(super) fn set_awaiting_reply(&mut self, owes: bool, now: Instant) -> usize {
        let GatewayState {
            active, sessions, ..
        } = &*self.gateway;
        let before = std::mem::replace(&mut self.is_active, owes);
        if let Some(session) = self.session.as_ref().filter(|_| owes != before) {
            sessions.set_busy_since(session, owes.then_some(now));
        }
        let reads = self.local_reads.as_ref();
        let company = usize::from(reads.is_some_and(|reads| reads.has_company));
        let active = match (before, owes) {
            (false, true) => active.fetch_add(1, Ordering::Relaxed) + 1,
            (true, false) => active.fetch_sub(1, Ordering::Relaxed) - 1,
            _ => active.load(Ordering::Relaxed),
        };
        active + company
    }

    /// Returns true if this client and others read locally while the engine works for a client.
    pub(super) fn reads_beside_engine(&self) -> bool {
        let reads = self.local_reads.as_ref();
        reads.is_some_and(|reads| reads.has_company)
            && self.gateway.active.load(Ordering::Relaxed) > 0
    }

    /// Call this when the client learns that its database is open.
    pub(super) fn database_opened(&mut self) {
        let database = self.statements.database();
        self.gateway.note_opened(database);
        self.session = Some(self.gateway.sessions.add(self.handle.number(), database));
        if let Some(groups) = &self.gateway.group_commit {
            self.group.open(groups, database, &self.peers);
        }
    }

    /// Returns true if the client has opened a database.
    pub(super) const fn has_database(&self) -> bool {
        self.session.is_some()
    }

    /// Call this when the client gets an error of the engine.
    pub(super) fn record_failure(&self, failure: &Failure) {
        if failure.code == Code::BUSY
            && let Some(session) = &self.session
        {
            session.record_busy();
        }
    }

    /// Interrupts the running statement and the requests that have not started.
    pub(super) fn interrupt_statements(&mut self, why: InterruptReason) {
        self.interrupt_reason = Some(why);
        self.handle.interrupt();
    }

    /// Handles an INTERRUPT that was received, or seen in the input.
    pub(super) fn handle_interrupt(&mut self) {
        if self.guard.slots().owed_by_engine() > 0 && self.interrupt_reason.is_none() {
            add(&self.gateway.counters.interrupts, 1);
            self.interrupt_statements(InterruptReason::Asked);
        }
    }

    /// Ends the wait of an EXEC for the write lock, if it is the only request before an INTERRUPT.
    /// A started EXEC is interrupted, and its reply then shows how it ended.
    pub(super) fn cancel_waiting_exec(&mut self) {
        // The INTERRUPT also waits for a reply.
        let is_only = self.guard.slots().len() == 2;
        if is_only && self.cancelled == CancelledReply::None && self.handle.cancel_unstarted() {
            self.cancelled = CancelledReply::Due;
        }
    }

    /// Returns true if this reply of the engine must be dropped, because the client already has
    /// one.
    pub(super) fn take_cancelled(&mut self) -> bool {
        std::mem::replace(&mut self.cancelled, CancelledReply::None) == CancelledReply::Sent
    }

    /// Call this when a reply is complete.
    pub(super) fn complete_reply(&mut self) {
        self.replies_done += 1;
        self.statements.settle();
        if self.guard.slots().owed_by_engine() == 0 {
            self.blocked = false;
            self.group.end_execution();
            if let Some(session) = &self.session {
                let in_transaction = self.handle.finish_requests();
                session.set_idle(in_transaction);
                if !in_transaction {
                    self.transaction_bytes = 0;
                }
            }
            if !self.interrupt_ahead && self.interrupt_reason.take().is_some() {
                self.handle.resume();
            }
        }
    }

    /// Returns true while a request waits for a commit with those of others.
    pub(super) const fn is_queued(&self) -> bool {
        self.group.is_waiting()
    }

    /// The features that the client may use.
    pub(super) fn capabilities(&self) -> Capabilities {
        let ours = if self.gateway.group_commit.is_some() {
            Capabilities::OURS
        } else {
            Capabilities::OURS.without_batches()
        };
        if local_reads::is_possible() {
            ours.with_local_reads()
        } else {
            ours
        }
    }

    /// Returns true if the engine must not get another request yet.
    pub(super) fn must_wait(&mut self) -> bool {
        self.blocked || self.group.is_waiting() || self.guard.slots().len() >= MAX_PENDING_REPLIES
    }

    /// Sends a complete request to the engine, or queues it for a commit with those of others.
    pub(super) fn forward(&mut self, header: Header, message: &[u8], out: &mut BytesMut) {
        let kind = RequestKind(header.kind);
        if kind == RequestKind::BATCH {
            self.group.queue_batch(header.schema, message, &self.handle);
            return;
        }
        let prepared = self.statements.groupable(message);
        let writes = match kind {
            RequestKind::EXEC | RequestKind::EXEC_SQL => true,
            RequestKind::QUERY => prepared.is_some(),
            RequestKind::QUERY_SQL => self.guard.last_has_returning(),
            _ => false,
        };
        if writes {
            let is_only = self.guard.slots().len() == 1;
            if is_only
                && self
                    .group
                    .try_queue(kind, header.schema, message, prepared, &self.handle)
            {
                return;
            }
            self.group.begin_execution();
        }
        out.extend_from_slice(message);
    }

    /// Handles the end of a queued request: `input` gets the reply as if it came from the engine,
    /// or `out` gets the request. Returns true if that happened.
    pub(super) fn poll_group(
        &mut self,
        input: &mut BytesMut,
        out: &mut BytesMut,
        context: &mut Context<'_>,
    ) -> bool {
        let is_interrupted = self.interrupt_reason.is_some();
        let Poll::Ready(result) = self.group.poll(is_interrupted, context) else {
            return false;
        };
        match result {
            QueuedResult::Forward(request) => {
                self.group.begin_execution();
                out.extend_from_slice(&request);
            }
            QueuedResult::Answer { message, changes } => {
                if let Some(changes) = changes {
                    self.handle.adopt(changes);
                }
                input.extend_from_slice(&message);
            }
        }
        true
    }

    /// Returns true if a request of this size would make the transaction too large. The size counts
    /// all requests since the engine was last idle without a transaction.
    pub(super) fn exceeds_transaction(&self, bytes: u64) -> bool {
        self.transaction_bytes.saturating_add(bytes) > self.gateway.transaction_bytes_max
    }

    /// The error for such a request.
    pub(super) fn transaction_too_large(&self) -> Failure {
        let mebibytes = self.gateway.transaction_bytes_max >> 20;
        refused(format!(
            "refused: a transaction may write {mebibytes} MiB at most; use several smaller \
             transactions, or bulk_load"
        ))
    }

    /// Forgets the last request, which stays incomplete. The engine ignores it.
    pub(super) fn forget_last_request(&mut self) {
        self.guard.revoke();
        self.statements.revoke();
    }

    /// Answers a request instead of the engine, in the order of requests.
    pub(super) fn refuse(&mut self, reason: RefusalReason, failure: Failure) {
        self.gateway.counters.refuse(reason);
        self.guard
            .slots()
            .answer(message(&Response::Failure(failure)));
    }

    /// Appends the replies that are due now.
    pub(super) fn append_due_replies(&mut self, out: &mut BytesMut) {
        if self.cancelled == CancelledReply::Due {
            self.cancelled = CancelledReply::Sent;
            out.extend_from_slice(&message(&Response::Failure(Failure {
                code: Code::INTERRUPT,
                message: "interrupted".to_owned(),
            })));
        }
        while let Some(answer) = self.guard.slots().due() {
            out.extend_from_slice(&answer);
        }
    }

    fn memory_full(&self, consequence: &str) -> Failure {
        let mebibytes = self.gateway.memory_limit >> 20;
        Failure {
            code: Code::FULL,
            message: format!(
                "refused: the node may use {mebibytes} MiB of memory (memory_limit_bytes), \
                 {consequence}, or give all nodes more memory"
            ),
        }
    }

    /// Gives the error message a reason that the engine does not know.
    pub(super) fn explain(&self, failure: Failure) -> Failure {
        match i32::try_from(failure.code.0) {
            Ok(TRANSACTION_TOO_LARGE) => return self.transaction_too_large(),
            Ok(TRANSACTION_LACKS_MEMORY) => {
                return self.memory_full(
                    "and has too little left to commit this transaction; use smaller transactions",
                );
            }
            _ if failure.code == Code::FULL && is_growth_forbidden() => {
                return self
                    .memory_full("and has none left, so databases cannot grow; delete data");
            }
            _ => {}
        }
        match self.interrupt_reason {
            Some(InterruptReason::TimedOut(limit)) if failure.code == Code::INTERRUPT => Failure {
                message: format!(
                    "interrupted: over statement_timeout, which is {} s here",
                    limit.as_secs_f64()
                ),
                ..failure
            },
            // *Engine* interrupts the running statements when the node stops leading.
            None if failure.code == Code::INTERRUPT => Failure {
                code: Code::NOT_LEADER,
                message: "not leader any more: the statement was interrupted".to_owned(),
            },
            _ => failure,
        }
    }
}

/// Encodes a response.
pub(super) fn message(response: &Response) -> Bytes {
    let mut bytes = Vec::new();
    response.encode(&mut bytes);
    bytes.into()
}

/// An error with our own message.
pub(super) fn refused(message: impl Into<String>) -> Failure {
    Failure {
        code: Code::ERROR,
        message: message.into(),
    }
}
