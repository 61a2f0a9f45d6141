//! Kinds of errors, and the reasons of a failed leader search.

use std::fmt;
use std::time::Duration;

/// Kinds of errors.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ErrorKind {
    /// An address, a URL, an option or a node-store file is invalid.
    Config,
    /// A server cannot be reached or used.
    Connect,
    /// No leader was found in time; see [`Error::attempts`](crate::Error::attempts).
    NoLeader,
    /// The connection was closed or failed.
    Lost,
    /// The deadline has passed.
    Timeout,
    /// The server sent an invalid reply. The connection is closed.
    Protocol,
    /// The server rejected the request; see [`Error::failure`](crate::Error::failure).
    Rejected,
    /// A parameter cannot be sent, or a column cannot be read as the requested type.
    Convert,
    /// The call is invalid, or the caller interrupted it.
    Usage,
    /// The statement returned no row where one is required.
    NoRows,
    /// It is unknown whether a COMMIT took effect.
    CommitUnknown,
    /// An earlier transaction with the same token took effect.
    AlreadyApplied,
    /// Servers crashed while they ran this statement. It is blocked for a while.
    Poison,
    /// The pool has no free connection. Nothing was sent.
    Pool,
    /// A lease, or the claim of a job, has another holder. Nothing was committed.
    LeaseLost,
    /// The change feed cannot continue at a cursor: it is too old or from another history, or the
    /// next transaction has changed too many rows.
    ChangeCursor,
    /// The server lacks this feature: it is an upstream node.
    Unsupported,
}

impl ErrorKind {
    /// The kind in words, for logs.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Config => "invalid configuration",
            Self::Connect => "connection failed",
            Self::NoLeader => "no leader",
            Self::Lost => "connection lost",
            Self::Timeout => "timeout",
            Self::Protocol => "protocol error",
            Self::Rejected => "rejected by the server",
            Self::Convert => "conversion failed",
            Self::Usage => "invalid call",
            Self::NoRows => "no rows",
            Self::CommitUnknown => "commit unknown",
            Self::AlreadyApplied => "already applied",
            Self::Poison => "statement blocked",
            Self::Pool => "pool exhausted",
            Self::LeaseLost => "lease lost",
            Self::ChangeCursor => "unknown cursor",
            Self::Unsupported => "not supported",
        }
    }
}

impl fmt::Display for ErrorKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

/// The result of one address in a leader search.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Attempt {
    /// The address.
    pub address: String,
    /// The kind of failure.
    pub kind: AttemptKind,
    /// A description of the failure.
    pub text: String,
    /// The duration of the last attempt.
    pub elapsed: Duration,
}

/// Reasons why a leader search could not use an address.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum AttemptKind {
    /// The connection was refused.
    Refused,
    /// The server did not answer in time.
    Timeout,
    /// The host cannot be reached, or the connection is not permitted.
    Unreachable,
    /// The host name cannot be resolved.
    Unresolved,
    /// The TLS handshake failed, or only one side uses TLS.
    Tls,
    /// The server does not speak the dqlite protocol.
    NotDqlite,
    /// The server closed the connection before its reply was complete.
    Closed,
    /// The server is a voter and knows no leader.
    NoLeader,
    /// The server is not a voter. Such members never know the leader.
    NotVoter,
    /// The server named another leader.
    Redirected {
        /// The address of that leader.
        to: String,
    },
    /// The server rejected the request.
    Rejected,
    /// The server does not answer [local](crate::Consistency::Local) reads.
    NoLocalReads,
    /// The server has as many clients as its option `max_connections` allows.
    TooManyConnections,
    /// The server has no TLS, and does not accept connections from this machine.
    NotTrusted,
}

impl AttemptKind {
    /// The kind as one word, for logs and other languages.
    pub const fn name(&self) -> &'static str {
        match self {
            Self::Refused => "refused",
            Self::Timeout => "timeout",
            Self::Unreachable => "unreachable",
            Self::Unresolved => "unresolved",
            Self::Tls => "tls",
            Self::NotDqlite => "not-dqlite",
            Self::Closed => "closed",
            Self::NoLeader => "no-leader",
            Self::NotVoter => "not-voter",
            Self::Redirected { .. } => "redirected",
            Self::Rejected => "rejected",
            Self::NoLocalReads => "no-local-reads",
            Self::TooManyConnections => "too-many-connections",
            Self::NotTrusted => "not-trusted",
        }
    }
}
