//! Counters of connections and requests, for monitoring.

use std::sync::atomic::{AtomicU64, Ordering};

/// The reason why a request was refused or a connection closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RefusalReason {
    /// Too many connections.
    Connections,
    /// No version was received in time, or an unknown one.
    Handshake,
    /// No valid certificate, or no TLS.
    Tls,
    /// No TLS, and a machine that the node does not trust.
    Untrusted,
    /// An invalid database name.
    DatabaseName,
    /// A second OPEN.
    SecondOpen,
    /// An unknown statement id.
    DeadStatement,
    /// Too much SQL, or text that is not UTF-8.
    Sql,
    /// An invalid message.
    Malformed,
    /// A message is too large.
    FrameSize,
    /// A dangerous change of the membership.
    Membership,
    /// A dump that cannot be sent.
    Dump,
    /// The configuration forbids the request.
    Denied,
    /// A raft stream from a node that is not a member.
    Peer,
    /// A transaction was idle for too long.
    IdleInTransaction,
    /// A request was not sent to its end.
    Stalled,
    /// The client does not read its replies.
    SlowReader,
    /// A large request has got no memory.
    Memory,
}

const REASONS: [(RefusalReason, &str); 18] = [
    (RefusalReason::Connections, "connections"),
    (RefusalReason::Handshake, "handshake"),
    (RefusalReason::Tls, "tls"),
    (RefusalReason::Untrusted, "untrusted"),
    (RefusalReason::DatabaseName, "database_name"),
    (RefusalReason::SecondOpen, "second_open"),
    (RefusalReason::DeadStatement, "dead_statement"),
    (RefusalReason::Sql, "sql"),
    (RefusalReason::Malformed, "malformed"),
    (RefusalReason::FrameSize, "frame_size"),
    (RefusalReason::Membership, "membership"),
    (RefusalReason::Dump, "dump"),
    (RefusalReason::Denied, "denied"),
    (RefusalReason::Peer, "peer"),
    (RefusalReason::IdleInTransaction, "idle_in_transaction"),
    (RefusalReason::Stalled, "stalled"),
    (RefusalReason::SlowReader, "slow_reader"),
    (RefusalReason::Memory, "memory"),
];

/// Why a writer beside row locks has taken the whole lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WholeLockReason {
    /// A change of the schema, a PRAGMA that sets, or another write that is no change of rows.
    Statement,
    /// The client has asked for the write lock.
    Request,
    /// The session has temporary objects, an attached database or an authorizer.
    Session,
    /// A write to a virtual table.
    VirtualTable,
    /// A write to a table of SQLite, or to one whose keys cannot be computed or compared.
    Table,
    /// A locking query has not named the primary key of a table.
    LockingQuery,
    /// A write to the tables of leases or jobs, other than a `put` without a key.
    Coordination,
    /// A statement that is not plain has met an open violation of a deferred key.
    DeferredViolation,
    /// The log is too large.
    Size,
    /// The result of a statement is too large to be held back.
    Result,
    /// A duplicate cannot be looked for among the rows of other holders.
    Probe,
    /// The replays cost too much.
    Replays,
    /// A batch or a second run has waited for rows too often.
    Contention,
}

/// The names of these reasons, in their order.
const WHOLE_LOCK_REASONS: [&str; WholeLockReason::Contention as usize + 1] = [
    "statement",
    "request",
    "session",
    "virtual_table",
    "table",
    "locking_query",
    "coordination",
    "deferred_violation",
    "size",
    "result",
    "probe",
    "replays",
    "contention",
];

/// What row locks have done.
#[derive(Debug, Default)]
pub(crate) struct RowLockCounters {
    pub(crate) deadlocks: AtomicU64,
    pub(crate) replayed_rows: AtomicU64,
    pub(crate) failed_replays: AtomicU64,
    whole_locks: [AtomicU64; WHOLE_LOCK_REASONS.len()],
}

impl RowLockCounters {
    pub(crate) fn count_whole_lock(&self, reason: WholeLockReason) {
        add(&self.whole_locks[reason as usize], 1);
    }

    /// The number of whole locks by reason.
    pub(crate) fn whole_locks(&self) -> impl Iterator<Item = (&'static str, u64)> {
        let counts = self.whole_locks.iter().map(|it| it.load(Ordering::Relaxed));
        WHOLE_LOCK_REASONS.into_iter().zip(counts)
    }
}

/// The counters since the start of the node.
#[derive(Debug, Default)]
pub(crate) struct Counters {
    pub(crate) accepted: AtomicU64,
    pub(crate) requests: AtomicU64,
    pub(crate) replies: AtomicU64,
    pub(crate) bytes_in: AtomicU64,
    pub(crate) bytes_out: AtomicU64,
    pub(crate) interrupts: AtomicU64,
    pub(crate) timeouts: AtomicU64,
    pub(crate) abandoned: AtomicU64,
    pub(crate) conflicts: AtomicU64,
    pub(crate) early_locks: AtomicU64,
    pub(crate) row_locks: RowLockCounters,
    /// How long statements have waited for their turn to compute.
    pub(crate) slot_wait_us: AtomicU64,
    /// The answers to clients that have lost a reply with an earlier leader.
    pub(crate) committed_answers: AtomicU64,
    pub(crate) absent_answers: AtomicU64,
    pub(crate) unknown_answers: AtomicU64,
    refused: [AtomicU64; REASONS.len()],
}

impl Counters {
    /// The totals with their names in the status document.
    pub(crate) fn totals(&self) -> [(&'static str, u64); 13] {
        let totals = [
            ("requests", &self.requests),
            ("replies", &self.replies),
            ("bytes_in", &self.bytes_in),
            ("bytes_out", &self.bytes_out),
            ("interrupts", &self.interrupts),
            ("timeouts", &self.timeouts),
            ("abandoned", &self.abandoned),
            ("conflicts", &self.conflicts),
            ("early_locks", &self.early_locks),
            ("deadlocks", &self.row_locks.deadlocks),
            ("replayed_rows", &self.row_locks.replayed_rows),
            ("failed_replays", &self.row_locks.failed_replays),
            ("slot_wait_us", &self.slot_wait_us),
        ];
        totals.map(|(name, counter)| (name, counter.load(Ordering::Relaxed)))
    }

    /// The number of answers to OUTCOME by kind.
    pub(crate) fn answers(&self) -> [(&'static str, u64); 3] {
        let answers = [
            ("committed", &self.committed_answers),
            ("absent", &self.absent_answers),
            ("unknown", &self.unknown_answers),
        ];
        answers.map(|(name, counter)| (name, counter.load(Ordering::Relaxed)))
    }

    /// The number of refusals by reason.
    pub(crate) fn refusals(&self) -> impl Iterator<Item = (&'static str, u64)> {
        let counts = self
            .refused
            .iter()
            .map(|count| count.load(Ordering::Relaxed));
        REASONS.iter().map(|(_, name)| *name).zip(counts)
    }

    pub(crate) fn refuse(&self, reason: RefusalReason) {
        let index = REASONS.iter().position(|(known, _)| *known == reason);
        if let Some(counter) = index.and_then(|index| self.refused.get(index)) {
            add(counter, 1);
        }
    }
}

pub(crate) fn add(counter: &AtomicU64, amount: usize) {
    counter.fetch_add(amount as u64, Ordering::Relaxed);
}
