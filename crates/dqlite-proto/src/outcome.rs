//! The meaning of a failure: whether the request took effect, whether it can be retried, and the
//! state of the session.
//!
//! These are pure functions: [`of_failure`] for a failure of the server, [`of_loss`] for a reply
//! that did not arrive.

use std::fmt::{self, Write as _};

use crate::result_code::Code;

/// A failure that the server reported.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// SQLite's extended result code, or one of dqlite's own codes.
    pub code: Code,
    /// The server's text, unchanged. [`Display`](fmt::Display) escapes control characters.
    pub message: String,
}

impl Failure {
    /// Returns the kind of failure, which follows from code and text.
    pub fn kind(&self) -> FailureKind {
        FailureKind::of(self)
    }

    /// The failure of a statement that must not be retried, and with which a node ends the session.
    pub fn ending_session(why: impl fmt::Display) -> Self {
        Self {
            code: Code::ERROR,
            message: format!("{why}{SESSION_ENDED}"),
        }
    }

    /// Returns true for a failure from [`ending_session`](Self::ending_session).
    pub fn has_ended_session(&self) -> bool {
        matches!(self.code, Code::ERROR | Code::CANTOPEN) && self.message.ends_with(SESSION_ENDED)
    }

    /// The failure of a statement whose session an administrator has ended.
    pub fn killed() -> Self {
        Self {
            code: Code::INTERRUPT,
            message: KILLED.to_owned(),
        }
    }

    /// Returns true for the last message of a killed session. Its node has run no request since its
    /// last reply.
    pub(crate) fn closes_killed_session(&self) -> bool {
        self.code == Code::NOT_LEADER && self.message.strip_prefix(CLOSED) == Some(KILL_REASON)
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for c in self.message.chars() {
            if c.is_control() {
                write!(f, "{}", c.escape_default())?;
            } else {
                f.write_char(c)?;
            }
        }
        write!(f, " ({})", self.code)
    }
}

impl std::error::Error for Failure {}

/// The progress of a request when the connection was lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Progress {
    /// No byte was passed to the kernel.
    Unsent,
    /// Some bytes were, but not the last one. A server drops incomplete requests.
    Partial,
    /// All bytes were.
    Sent,
    /// All bytes were, and rows have arrived.
    Streaming,
}

/// The effect of a failed request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Outcome {
    /// The request was never sent completely.
    NotSent,
    /// The server refused it. The statement had no effect.
    Refused,
    /// It was sent, and there is no reliable reply.
    Unknown,
}

impl Outcome {
    /// The name in messages.
    pub const fn name(self) -> &'static str {
        match self {
            Self::NotSent => "not sent",
            Self::Refused => "refused",
            Self::Unknown => "unknown",
        }
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// Advice for a retry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Retry {
    /// Do not retry, or decide yourself.
    No,
    /// The same request, on the same server.
    Here,
    /// The same request, on the server that leads now.
    Elsewhere,
    /// The whole transaction; after `NotLeader` on the server that leads now.
    Transaction,
}

/// The kind of a failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum FailureKind {
    /// This server does not lead, or lost leadership for a moment and closed the session.
    NotLeader,
    /// Leadership ended while the request was being replicated.
    LeadershipLost,
    /// An error of raft without its own code.
    Raft,
    /// Another client holds the write lock, or the lock of a row.
    Busy,
    /// The read transaction is too old to begin writing, or the transaction had a deadlock.
    BusySnapshot,
    /// Another membership change, or a checkpoint, is going on.
    InProgress,
    /// A second OPEN on one connection.
    AlreadyOpen,
    /// A constraint of the schema.
    Constraint,
    /// No such statement id on this connection.
    NoStatement,
    /// The database to dump does not exist.
    NotFound,
    /// The running statement was interrupted.
    Interrupted,
    /// Read only.
    ReadOnly,
    /// The database is full.
    Full,
    /// Out of memory.
    NoMemory,
    /// A value or statement is too large.
    TooBig,
    /// A value of the wrong type.
    Mismatch,
    /// Not authorized.
    Denied,
    /// The database file is damaged.
    Corrupt,
    /// Reading or writing failed on the server.
    Storage,
    /// The text has only blanks or comments.
    EmptyStatement,
    /// A statement that returns rows was sent as one that does not.
    Rows,
    /// The server could not read the request.
    Protocol,
    /// The server is shutting down.
    Aborted,
    /// Everything else that SQLite reports: syntax, missing tables, ...
    Sql,
    /// This server has not applied what a local read needs.
    Stale,
    /// An administrator has ended the session, with its statement or transaction.
    Killed,
}

impl FailureKind {
    /// Returns the kind of a failure. dqlite's own codes are recognised by number. Where a code has
    /// several meanings the exact text decides; an unknown text gets the safer kind.
    pub fn of(failure: &Failure) -> Self {
        match failure.code {
            Code::OK => Self::EmptyStatement,
            Code::NOT_LEADER | Code::NOT_LEADER_OLD => Self::NotLeader,
            Code::LEADERSHIP_LOST | Code::LEADERSHIP_LOST_OLD => Self::LeadershipLost,
            Code::BUSY_SNAPSHOT => Self::BusySnapshot,
            Code::BUSY_STALE => Self::Stale,
            Code::DQLITE_PROTO | Code::DQLITE_PARSE => Self::Protocol,
            Code::DQLITE_NOTFOUND => Self::NotFound,
            Code::ROW => Self::Rows,
            code => Self::of_primary(code, &failure.message),
        }
    }

    fn of_primary(code: Code, text: &str) -> Self {
        match code.primary() {
            Code::ERROR if text == ROWS_IN_EXEC => Self::Rows,
            Code::ABORT => Self::Aborted,
            Code::BUSY if text == ALREADY_OPEN => Self::AlreadyOpen,
            Code::BUSY if text == CHECKPOINT => Self::InProgress,
            Code::BUSY | Code::LOCKED => Self::Busy,
            Code::NOMEM => Self::NoMemory,
            Code::READONLY | Code::PERM => Self::ReadOnly,
            Code::INTERRUPT if text == KILLED => Self::Killed,
            Code::INTERRUPT => Self::Interrupted,
            Code::IOERR if REFUSED_PRAGMAS.contains(&text) => Self::Denied,
            Code::IOERR if text == EXEC_FAILED => Self::Raft,
            Code::IOERR => Self::Storage,
            Code::CORRUPT | Code::NOTADB => Self::Corrupt,
            Code::NOTFOUND if text == NO_STATEMENT => Self::NoStatement,
            Code::NOTFOUND if text == NO_DATABASE => Self::NotLeader,
            Code::FULL => Self::Full,
            Code::PROTOCOL => Self::Protocol,
            Code::TOOBIG => Self::TooBig,
            Code::CONSTRAINT => Self::Constraint,
            Code::MISMATCH => Self::Mismatch,
            Code::AUTH => Self::Denied,
            _ => Self::Sql,
        }
    }
}

const SESSION_ENDED: &str = "; the node has rolled back and ended the session";
/// Code 12: the connection has no database, or not any more.
pub const NO_DATABASE: &str = "no database opened";
/// Code 12: the statement id is unknown.
pub const NO_STATEMENT: &str = "no statement with the given id";
/// Code 5: the connection has a database already.
pub const ALREADY_OPEN: &str = "a database for this connection is already open";
/// Code 1: more than one statement. Class D also reports this for every failure before a statement
/// starts.
pub const TAIL: &str = "nonempty statement tail";
/// How a refusal begins if the node has no place for another client. Its code is "not leader".
pub const TOO_MANY_CONNECTIONS: &str = "too many connections";
/// How the last failure of a connection begins that its node closes. Its code is "not leader".
pub const CLOSED: &str = "closed by the node: ";
/// How the reason after [`CLOSED`] begins if the node stops.
pub const STOPPED: &str = "the node was stopped";
/// The reason after [`CLOSED`] if an administrator has ended the session.
pub const KILL_REASON: &str = "an administrator has ended the session";
/// How the failure of a statement begins that has exceeded the timeout of its node.
pub const STATEMENT_TIMEOUT: &str = "interrupted: over statement_timeout";
/// The failure of a statement that an administrator has ended.
pub const CANCELLED: &str = "the statement was cancelled by an administrator";
/// It begins with [`CANCELLED`], so a client that knows only that text does not retry either.
const KILLED: &str = "the statement was cancelled by an administrator, who has ended the session; \
                      its transaction was rolled back";
/// Code 5: the wait for the write lock has ended. A colon and the holder of the lock may follow.
pub const LOCKED: &str = "database is locked";
const EXEC_FAILED: &str = "leader exec failed";
const CHECKPOINT: &str = "checkpoint in progress";
const ROWS_IN_EXEC: &str = "rows yielded when none expected for EXEC request";
const REFUSED_PRAGMAS: [&str; 2] = [
    "only WAL mode is supported",
    "custom checkpoint not allowed",
];

/// The facts about a request that determine the outcome of its failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RequestContext {
    /// Its effect on the database. Unclassified text counts as a write.
    pub effect: Effect,
    /// True if a transaction was open or may have been open.
    pub in_transaction: bool,
    /// True for `QUERY_SQL` with exactly one statement. Then the text of class D for several
    /// statements means something else.
    pub one_query: bool,
}

impl RequestContext {
    /// Returns true if a failure with this outcome leaves open whether a transaction was committed.
    pub const fn is_ambiguous_commit(self, outcome: Outcome) -> bool {
        matches!((self.effect, outcome), (Effect::Commit, Outcome::Unknown))
    }
}

/// The effect of a request on the database.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Effect {
    /// It only reads.
    Read,
    /// It may write.
    Write,
    /// It commits a transaction.
    Commit,
}

/// The state of the session after a failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum SessionAfter {
    /// It continues. The [`TransactionStatus`](crate::TransactionStatus) tells whether an open
    /// transaction does, too.
    Ok,
    /// It continues, but the transaction may have been rolled back. A ROLLBACK makes its state
    /// known again.
    TransactionUnknown,
    /// It has ended; statements and transaction are gone.
    Lost,
}

/// The meaning of a failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FailureVerdict {
    /// The kind of failure.
    pub kind: FailureKind,
    /// The effect of the request.
    pub outcome: Outcome,
    /// Advice for a retry.
    pub retry: Retry,
    /// The state of the session.
    pub after: SessionAfter,
}

/// Returns the meaning of a failure that the server reported.
pub fn of_failure(failure: &Failure, call: RequestContext) -> FailureVerdict {
    let masked = call.one_query && failure.code == Code::ERROR && failure.message == TAIL;
    let kind = if masked {
        FailureKind::Busy
    } else {
        failure.kind()
    };
    let is_final = [STATEMENT_TIMEOUT, CANCELLED]
        .iter()
        .any(|it| failure.message.starts_with(it));
    let (outcome, retry) = match kind {
        FailureKind::Interrupted if is_final => (Outcome::Refused, Retry::No),
        FailureKind::NotLeader | FailureKind::Interrupted | FailureKind::Stale => {
            (Outcome::Refused, whole(Retry::Elsewhere, call))
        }
        FailureKind::LeadershipLost | FailureKind::Aborted => {
            (unknown(call), reads(Retry::Elsewhere, call))
        }
        FailureKind::Raft | FailureKind::Storage => (unknown(call), reads(Retry::Here, call)),
        // The query has asked not to wait for a row.
        FailureKind::Busy if failure.code == Code::LOCKED => (Outcome::Refused, Retry::No),
        // A refused COMMIT leaves the transaction open and can be sent again.
        FailureKind::Busy if call.effect == Effect::Commit => (Outcome::Refused, Retry::Here),
        FailureKind::Busy => (Outcome::Refused, whole(Retry::Here, call)),
        FailureKind::InProgress | FailureKind::NoStatement => (Outcome::Refused, Retry::Here),
        FailureKind::BusySnapshot => (Outcome::Refused, Retry::Transaction),
        _ => (Outcome::Refused, Retry::No),
    };
    FailureVerdict {
        kind,
        outcome,
        retry,
        after: if failure.has_ended_session() {
            SessionAfter::Lost
        } else {
            after(kind, call)
        },
    }
}

fn after(kind: FailureKind, call: RequestContext) -> SessionAfter {
    match kind {
        FailureKind::NotLeader
        | FailureKind::LeadershipLost
        | FailureKind::Interrupted
        | FailureKind::Killed
        | FailureKind::Aborted
        | FailureKind::NoStatement
        | FailureKind::Protocol => SessionAfter::Lost,
        FailureKind::NoMemory
        | FailureKind::Raft
        | FailureKind::Storage
        | FailureKind::Corrupt
        | FailureKind::Full
        | FailureKind::Stale
            if call.in_transaction =>
        {
            SessionAfter::TransactionUnknown
        }
        _ => SessionAfter::Ok,
    }
}

const fn whole(outside: Retry, call: RequestContext) -> Retry {
    if call.in_transaction {
        Retry::Transaction
    } else {
        outside
    }
}

const fn reads(retry: Retry, call: RequestContext) -> Retry {
    match call.effect {
        Effect::Read => whole(retry, call),
        Effect::Write | Effect::Commit => Retry::No,
    }
}

/// The outcome if the server does not know it. A read has no effect, so it counts as refused.
const fn unknown(call: RequestContext) -> Outcome {
    match call.effect {
        Effect::Read => Outcome::Refused,
        Effect::Write | Effect::Commit => Outcome::Unknown,
    }
}

/// Returns outcome and retry advice for a request whose reply did not arrive, because the
/// connection was lost or the deadline has passed.
pub const fn of_loss(progress: Progress, call: RequestContext) -> (Outcome, Retry) {
    match (progress, call.effect) {
        (Progress::Unsent | Progress::Partial, _) => {
            (Outcome::NotSent, whole(Retry::Elsewhere, call))
        }
        (Progress::Sent | Progress::Streaming, Effect::Read) => {
            (Outcome::Refused, whole(Retry::Elsewhere, call))
        }
        // A lost connection rolls back an open transaction, so only the outcome of a COMMIT is
        // unknown.
        (Progress::Sent | Progress::Streaming, Effect::Write) if call.in_transaction => {
            (Outcome::Refused, Retry::Transaction)
        }
        (Progress::Sent | Progress::Streaming, Effect::Write | Effect::Commit) => {
            (Outcome::Unknown, Retry::No)
        }
    }
}
