//! The rules of a gateway: requests that must not reach the engine, and replies that must be
//! corrected.
//!
//! One [`Guard`] checks the traffic between one client and one engine connection. It performs no
//! I/O: the gateway passes the beginning of each request and each short reply, and follows the
//! verdict.
//!
//! ```text
//! client ─► header, head ─► Guard::request ─► Pass | Refuse | Hold | ...
//! engine ─► header, body ─► Guard::reply   ─► Forward | Replace
//! ```
//!
//! Refusals have the text of the engine where there is one. Others begin with "refused" and suggest
//! an alternative.

mod rules;

use std::collections::BTreeMap;

use crate::compat::reply_queue::ReplyQueue;
use crate::encoding::{WORD, text_size};
use crate::error::Failure;
use crate::framing::Header;
use crate::message::{RequestEffect, RequestKind, ResponseKind};
use crate::outcome::{self, FailureKind};
use crate::reply_matching;
use crate::result_code::Code;
use crate::server_class::ServerClass;

/// The limits and permissions of a gateway.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Policy {
    /// The class of the engine.
    pub class: ServerClass,
    /// The largest body of a request.
    pub request_bytes_max: u64,
    /// The longest SQL text. The engine parses it on its loop thread.
    pub sql_bytes_max: usize,
    /// The number of prepared statements on one connection.
    pub statements_max: usize,
    /// True if clients may change members, roles and weights, and request dumps.
    pub membership: bool,
    /// The features that depend on hooks.
    pub abilities: Abilities,
}

/// Features that an engine has only with the hooks of our executable. By default there are none,
/// and the guard refuses what such an engine does not survive.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Abilities {
    /// RETURNING works in EXEC and `EXEC_SQL`.
    pub exec_returning: bool,
    /// PRAGMA optimize works in QUERY and `QUERY_SQL`.
    pub query_optimize: bool,
}

impl Default for Policy {
    fn default() -> Self {
        Self {
            class: ServerClass::D,
            request_bytes_max: 64 << 20,
            sql_bytes_max: 4 << 20,
            statements_max: 1024,
            membership: true,
            abilities: Abilities::default(),
        }
    }
}

/// The decision about a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum GuardVerdict {
    /// Pass more of the body: it ends before the part that has to be checked.
    More,
    /// Forward it. The first `judged` bytes of the body are valid. The rest is a parameter tuple to
    /// be checked with [`TupleCheck`](crate::params_check::TupleCheck), or nothing.
    Pass {
        /// The number of bytes that need no further check.
        judged: usize,
    },
    /// Forward nothing until the engine has answered all earlier requests.
    Hold,
    /// Drop the request, and send this failure in its place.
    Refuse(Failure),
    /// The same; then close the connection, because the stream cannot be trusted.
    Close(Failure),
    /// A valid ADD, ASSIGN, REMOVE or TRANSFER. The gateway answers it: the engine must receive it
    /// on a connection without a database, and not if it removes the last voter.
    Change,
    /// The first message requests a stream between nodes. The peer must be a member.
    Connect {
        /// Raft id.
        id: u64,
        /// The address that the peer reports.
        address: String,
    },
}

/// The decision about a reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReplyVerdict {
    /// Forward it unchanged.
    Forward,
    /// Send this failure instead.
    Replace(Failure),
    /// The engine was asked for the members with their roles and knows none. Send the members that
    /// the gateway knows.
    NoMembers,
    /// Drop it: the request came from the gateway itself.
    Drop,
    /// The engine does not follow the protocol.
    Broken,
}

/// The end of a message of rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RowsVerdict {
    /// More messages follow.
    Part,
    /// The reply is complete.
    Done,
    /// It has no rows, and the result never ends.
    EmptyPart,
    /// The engine does not follow the protocol.
    Broken,
}

/// The rules for one connection.
#[derive(Debug)]
pub struct Guard {
    policy: Policy,
    database: Database,
    statements: BTreeMap<u32, SqlTraits>,
    preparing: usize,
    first: bool,
    replies: ReplyQueue<ExpectedReply>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Database {
    /// No database is open. The engine answers for itself.
    Closed,
    Opening,
    Open,
}

/// The properties of an SQL text.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct SqlTraits {
    returning: bool,
    optimize: bool,
    single: bool,
}

/// A request that was forwarded to the engine.
#[derive(Clone, Copy, Debug)]
pub struct ExpectedReply {
    kind: RequestKind,
    traits: SqlTraits,
    /// True if it came from the gateway itself.
    own: bool,
    /// True if it requests members with their roles.
    roles: bool,
}

impl ExpectedReply {
    /// Returns true if a statement runs until this is answered.
    pub const fn runs(&self) -> bool {
        carries_tuple(self.kind)
    }
}

/// Returns true if the unchecked rest of such a request is a parameter tuple. Check it with
/// [`TupleCheck`](crate::params_check::TupleCheck), unless its schema is unknown: the engine
/// answers for that.
pub const fn carries_tuple(kind: RequestKind) -> bool {
    matches!(kind.effect(), Some(RequestEffect::Statement))
}

impl Guard {
    /// Creates the guard of a new connection.
    pub fn new(policy: Policy) -> Self {
        Self {
            policy,
            database: Database::Closed,
            statements: BTreeMap::new(),
            preparing: 0,
            first: true,
            replies: ReplyQueue::default(),
        }
    }

    /// The outstanding replies. The gateway adds its refusals and takes the replies that may be
    /// sent. The guard records forwarded requests and complete replies.
    pub const fn slots(&mut self) -> &mut ReplyQueue<ExpectedReply> {
        &mut self.replies
    }

    /// Checks a request by its header and the available part of its body. Pass a body of up to 64
    /// KiB as a whole, and of a larger one at least the SQL text.
    ///
    /// After [`GuardVerdict::Pass`] the request counts as forwarded.
    pub fn request(&mut self, header: Header, head: &[u8]) -> GuardVerdict {
        if header.words == 0 {
            return GuardVerdict::Close(parse("empty message"));
        }
        if header.body_bytes() > self.policy.request_bytes_max {
            return GuardVerdict::Close(error("request too large"));
        }
        let kind = RequestKind(header.kind);
        let streams =
            (carries_tuple(kind) || kind == RequestKind::PREPARE) && kind != RequestKind::BATCH;
        if header.body_bytes() > WHOLE_BYTES_MAX && !streams {
            self.first = false;
            return GuardVerdict::Refuse(error("request too large"));
        }
        let whole = head.len() as u64 >= header.body_bytes();
        let first = self.first;
        let mut traits = SqlTraits::default();
        let judgement = self.judge(header, head, whole, first, &mut traits);
        let verdict = match judgement {
            Ok(verdict) => verdict,
            // The missing part may still arrive.
            Err(_) if !whole => GuardVerdict::More,
            Err(malformed) => GuardVerdict::Close(parse(malformed.what)),
        };
        if let GuardVerdict::Pass { .. } = verdict {
            self.passed(kind, head, traits);
        }
        if !matches!(verdict, GuardVerdict::More | GuardVerdict::Hold) {
            self.first = false;
        }
        verdict
    }

    fn passed(&mut self, kind: RequestKind, head: &[u8], traits: SqlTraits) {
        match kind {
            RequestKind::OPEN => self.database = Database::Opening,
            RequestKind::PREPARE => self.preparing = self.preparing.saturating_add(1),
            RequestKind::FINALIZE => {
                let id = head.get(4..).and_then(<[u8]>::first_chunk).copied();
                let id = u32::from_le_bytes(id.unwrap_or_default());
                self.statements.remove(&id);
            }
            _ => {}
        }
        self.replies.expect(ExpectedReply {
            kind,
            traits,
            own: false,
            roles: kind == RequestKind::CLUSTER && head.starts_with(&WITH_ROLES),
        });
    }

    /// Records a PREPARE that the gateway itself sends for a text without a statement. Its reply is
    /// not forwarded.
    pub fn asks_itself(&mut self) {
        self.replies.expect(ExpectedReply {
            kind: RequestKind::PREPARE,
            traits: SqlTraits::default(),
            own: true,
            roles: false,
        });
    }

    /// Returns true if the last forwarded request has a text with RETURNING.
    pub fn last_has_returning(&self) -> bool {
        self.replies
            .last()
            .is_some_and(|request| request.traits.returning)
    }

    /// Removes the last forwarded request, because it could not be completed. Nothing more is sent
    /// to the engine then. Returns true if there was one.
    pub fn revoke(&mut self) -> bool {
        self.replies.revoke()
    }

    /// Checks a complete reply other than rows, and records it. For replies above 64 KiB the header
    /// is enough; pass an empty body.
    pub fn reply(&mut self, header: Header, body: &[u8]) -> ReplyVerdict {
        let kind = ResponseKind(header.kind);
        let Some(asked) = self.replies.settle() else {
            return ReplyVerdict::Broken;
        };
        if !reply_matching::answers(asked.kind, kind) {
            return ReplyVerdict::Broken;
        }
        if asked.own {
            return ReplyVerdict::Drop;
        }
        if asked.kind == RequestKind::PREPARE {
            self.preparing = self.preparing.saturating_sub(1);
        }
        match kind {
            ResponseKind::DB => {
                self.statements.clear();
                self.database = Database::Open;
            }
            ResponseKind::STMT => {
                let id = body.get(4..).and_then(<[u8]>::first_chunk).copied();
                let Some(id) = id else {
                    return ReplyVerdict::Broken;
                };
                self.statements.insert(u32::from_le_bytes(id), asked.traits);
            }
            ResponseKind::SERVERS if asked.roles && body == NOBODY => {
                return ReplyVerdict::NoMembers;
            }
            ResponseKind::FAILURE => return self.failure(asked, body),
            _ => {}
        }
        ReplyVerdict::Forward
    }

    fn failure(&mut self, asked: ExpectedReply, body: &[u8]) -> ReplyVerdict {
        let Ok(failure) = reply_matching::failure(body, FAILURE_TEXT_MAX) else {
            return ReplyVerdict::Broken;
        };
        if asked.kind == RequestKind::OPEN && failure.kind() != FailureKind::AlreadyOpen {
            self.database = Database::Closed;
        }
        if matches!(
            failure.kind(),
            FailureKind::NotLeader | FailureKind::LeadershipLost
        ) {
            self.database = Database::Closed;
            self.statements.clear();
        }
        if asked.kind == RequestKind::DUMP && failure.code == DUMP_OUT_OF_MEMORY {
            return ReplyVerdict::Replace(Failure {
                code: Code::TOOBIG,
                message: DUMP_TOO_LARGE.to_owned(),
            });
        }
        let masked = asked.kind == RequestKind::QUERY_SQL
            && asked.traits.single
            && failure.code == Code::ERROR
            && failure.message == outcome::TAIL;
        if masked {
            return ReplyVerdict::Replace(Failure {
                code: Code::BUSY,
                message: "database is locked".to_owned(),
            });
        }
        // The failure begins with a part of another reply. Send it without that part, for clients
        // that read the code at the beginning.
        let plain = WORD.saturating_add(text_size(failure.message.len()));
        if body.len() == plain {
            ReplyVerdict::Forward
        } else {
            ReplyVerdict::Replace(failure)
        }
    }

    /// Checks a message of rows by its last word, and records the end of the result. `empty` is
    /// true if there is only the column header before that word.
    pub fn rows(&mut self, last_word: u64, empty: bool) -> RowsVerdict {
        let rows = [
            RequestKind::QUERY,
            RequestKind::QUERY_SQL,
            RequestKind::BATCH,
        ];
        if !self
            .replies
            .asked()
            .is_some_and(|asked| rows.contains(&asked.kind))
        {
            return RowsVerdict::Broken;
        }
        match last_word {
            crate::rows::PART if empty => RowsVerdict::EmptyPart,
            crate::rows::PART => RowsVerdict::Part,
            crate::rows::DONE => {
                self.replies.settle();
                RowsVerdict::Done
            }
            _ => RowsVerdict::Broken,
        }
    }
}

/// The body of a CLUSTER request with roles.
const WITH_ROLES: [u8; WORD] = 1_u64.to_le_bytes();
/// The body of a list without members.
const NOBODY: [u8; WORD] = [0; WORD];
/// *Engine*: a code of its own where codes of SQLite are expected.
const DUMP_OUT_OF_MEMORY: Code = Code(3);
/// The text of the failure if a database is too large for a dump.
pub const DUMP_TOO_LARGE: &str = "refused: the database is larger than a dump may be, which is \
     built in memory as a whole (the node's option max_reply_bytes); copy it row by row, or copy \
     the data directory of a stopped node";
/// The length of the text in a rewritten failure.
const FAILURE_TEXT_MAX: usize = 64 << 10;
/// The largest request that is checked as a whole. Longer ones are checked while they are
/// forwarded.
const WHOLE_BYTES_MAX: u64 = 64 << 10;

fn error(message: &str) -> Failure {
    Failure {
        code: Code::ERROR,
        message: message.to_owned(),
    }
}

fn parse(message: &str) -> Failure {
    Failure {
        code: Code::DQLITE_PARSE,
        message: message.to_owned(),
    }
}

fn denied() -> Failure {
    Failure {
        code: Code::AUTH,
        message: "not authorized".to_owned(),
    }
}

// The former names stay, for programs that use them.
pub use {
    ExpectedReply as Asked, GuardVerdict as Verdict, ReplyVerdict as Reply, RowsVerdict as Rows,
};
