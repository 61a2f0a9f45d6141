//! What a client must know of its session, to go on with another leader.
//!
//! ```text
//! RESUME(counters) ─► SESSION_STATE
//! write            ─► SESSION_STATE, reply
//! write            ─► (lost)
//!     new leader: RESUME, OUTCOME(question) ─► reply │ ABSENT │ COMMITTED │ UNKNOWN
//! ```
//!
//! After a RESUME, the node numbers the statement requests of the session from 1, and puts a
//! *receipt* into the entry of each commit. The node also sends a [`SessionState`] before the last
//! message of a reply, if the request has committed or has changed that state. A client that sends
//! no RESUME gets neither. [`Successor`](crate::Successor) has the rules of the client.

use crate::encoding::{self, Reader};
use crate::error::{Failure, ProtocolError};
use crate::framing::{FrameError, Header};
use crate::message::{Request, ResponseKind};
use crate::result_code::Code;

/// Code 12, to an OUTCOME: the request has committed nothing, and never will.
pub const ABSENT: &str = "the request has not committed";
/// Code 12, to an OUTCOME: the node cannot tell.
pub const UNKNOWN: &str = "the outcome of the request is unknown";
/// Code 12, to an OUTCOME: the request has committed, but its receipt lacks the reply. The reply
/// was too large, or the request had several statements, of which the later ones may have failed.
pub const COMMITTED: &str = "the request has committed, but its reply was not kept";

/// Returns true if the failure of an OUTCOME is [`COMMITTED`].
pub fn is_committed(failure: &Failure) -> bool {
    failure.code == Code::NOTFOUND && failure.message == COMMITTED
}

/// The bits of a word that says which counters follow.
const HAS_COUNTERS: u64 = 1;
const HAS_LAST_INSERT_ID: u64 = 2;
const HAS_CHANGES: u64 = 4;
/// In the same word of a [`SessionState`]: see [`SessionState::has_temporary_rows`].
pub const HAS_TEMPORARY_ROWS: u64 = 8;
/// In the same word of a RESUME: the client's set-up has ended, and would write the same temporary
/// rows again on another session. The first RESUME of a session always means that.
pub const ENDS_SET_UP: u64 = 16;

/// The results of `last_insert_rowid()`, `changes()` and `total_changes()`.
///
/// A value is `None` if nobody knows it, as after a write with an unknown outcome. Its function
/// then fails until a write gives it a new value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Counters {
    /// The id of the last inserted row.
    pub last_insert_id: Option<i64>,
    /// The number of rows that the last write has changed.
    pub changes: Option<u64>,
    /// The number of rows that are known to be changed.
    pub total_changes: u64,
}

/// The time during which one node leads. A session commits only within its own leadership.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Leadership {
    /// The id of the cluster; 0 while the node does not know it.
    pub cluster: u64,
    /// Raft's term.
    pub term: u64,
    /// A random number of the node's process. A cluster of one node keeps its term at a restart.
    pub process: u64,
}

/// The message `SESSION_STATE`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SessionState {
    /// The leadership in which the session was opened.
    pub leadership: Leadership,
    /// The random id in the receipts of the session.
    pub session: u64,
    /// The number of the last statement request that the node has received.
    pub request: u64,
    /// A committed index of the log. All later requests of the session commit after it.
    pub position: u64,
    /// The number of temporary objects and attached databases.
    pub temporary_objects: u64,
    /// True if a table among them was written after the [set-up](ENDS_SET_UP).
    pub has_temporary_rows: bool,
    /// The counters after that request.
    pub counters: Counters,
}

/// The fields of an OUTCOME.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Question {
    /// The leadership of the lost session.
    pub leadership: Leadership,
    /// The id of the lost session.
    pub session: u64,
    /// The number of the request.
    pub request: u64,
    /// A position that the session has reported before it ran the request.
    pub position: u64,
}

impl Counters {
    /// The counters of a new connection.
    pub const NEW: Self = Self {
        last_insert_id: Some(0),
        changes: Some(0),
        total_changes: 0,
    };

    /// The counters after a write whose reply is missing.
    #[must_use]
    pub const fn after_unknown_write(self) -> Self {
        Self {
            last_insert_id: None,
            changes: None,
            ..self
        }
    }

    /// The form in messages and receipts.
    pub fn to_words(self) -> [u64; 4] {
        let mut present = HAS_COUNTERS;
        if self.last_insert_id.is_some() {
            present |= HAS_LAST_INSERT_ID;
        }
        if self.changes.is_some() {
            present |= HAS_CHANGES;
        }

        [
            present,
            self.last_insert_id.unwrap_or(0).cast_unsigned(),
            self.changes.unwrap_or(0),
            self.total_changes,
        ]
    }

    /// Returns `None` if the words have no counters.
    pub fn from_words([present, last_insert_id, changes, total_changes]: [u64; 4]) -> Option<Self> {
        let has = |bit| present & bit != 0;
        has(HAS_COUNTERS).then(|| Self {
            last_insert_id: has(HAS_LAST_INSERT_ID).then_some(last_insert_id.cast_signed()),
            changes: has(HAS_CHANGES).then_some(changes),
            total_changes,
        })
    }
}

impl SessionState {
    /// The fields with their names, in the order of the protocol.
    pub fn fields(&self) -> [(&'static str, u64); 11] {
        let [mut present, last_insert_id, changes, total_changes] = self.counters.to_words();
        if self.has_temporary_rows {
            present |= HAS_TEMPORARY_ROWS;
        }

        [
            ("cluster", self.leadership.cluster),
            ("term", self.leadership.term),
            ("process", self.leadership.process),
            ("session", self.session),
            ("request", self.request),
            ("position", self.position),
            ("temporary_objects", self.temporary_objects),
            ("present", present),
            ("last_insert_id", last_insert_id),
            ("changes", changes),
            ("total_changes", total_changes),
        ]
    }

    /// Decodes a complete message. Additional words are ignored.
    pub fn decode(header: Header, body: &[u8]) -> Result<Self, ProtocolError> {
        let Header { kind, schema, .. } = header;
        if (ResponseKind(kind), schema) != (ResponseKind::SESSION_STATE, 0) {
            return Err(FrameError::Unknown { kind, schema }.into());
        }

        let (kind, mut reader) = (ResponseKind(kind), Reader::new(body));
        let mut number = || {
            reader
                .u64()
                .map_err(|error| ProtocolError::Malformed { kind, error })
        };
        let leadership = Leadership {
            cluster: number()?,
            term: number()?,
            process: number()?,
        };
        let (session, request, position) = (number()?, number()?, number()?);
        let (temporary_objects, present) = (number()?, number()?);

        Ok(Self {
            leadership,
            session,
            request,
            position,
            temporary_objects,
            has_temporary_rows: present & HAS_TEMPORARY_ROWS != 0,
            counters: Counters::from_words([present, number()?, number()?, number()?])
                .unwrap_or(Counters::NEW.after_unknown_write()),
        })
    }

    /// Appends the whole message.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let header = Header {
            words: 11,
            kind: ResponseKind::SESSION_STATE.0,
            schema: 0,
        };
        out.extend_from_slice(&header.encode());
        for (_, number) in self.fields() {
            encoding::put_u64(out, number);
        }
    }
}

impl Question {
    /// Returns `None` unless the request is an OUTCOME.
    pub const fn of(request: &Request<'_>) -> Option<Self> {
        let Request::Outcome {
            cluster,
            term,
            process,
            session,
            request,
            position,
        } = *request
        else {
            return None;
        };

        Some(Self {
            leadership: Leadership {
                cluster,
                term,
                process,
            },
            session,
            request,
            position,
        })
    }

    /// The OUTCOME that asks this question.
    pub const fn to_request(self) -> Request<'static> {
        Request::Outcome {
            cluster: self.leadership.cluster,
            term: self.leadership.term,
            process: self.leadership.process,
            session: self.session,
            request: self.request,
            position: self.position,
        }
    }
}
