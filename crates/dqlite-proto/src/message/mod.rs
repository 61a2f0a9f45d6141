//! The table of messages: every request and every type of reply, with its number and its fields.
//!
//! A row of a request says everything about it: fields, reply and effect. Encoding, decoding, the
//! text in captures and `dqlite.wire` in Python follow from it. Replies are in [`response`].
//!
//! A new request is a row with the next number. Nodes then announce it, and sessions send it only
//! to those. A new reply is a type of its own.

mod field;
#[macro_use]
mod macros;
pub(crate) mod protocol_error;
pub mod reply_matching;
pub mod response;

use std::fmt;

use self::field::{Database, DatabaseHalf, Field, Part, Unused};
use crate::decode_error::DecodeError;
use crate::encoding::{Reader, WORD};
use crate::framing::{FrameError, Header, Limits};
use crate::membership::Role;
use crate::params::{PARAMS_V0_MAX, ParamsRef};
use crate::server_class::ServerClass;
use crate::violation::Violation;

pub use self::field::{FieldType, FieldValue, RequestField, RequestForm};
pub use self::response::{DecodeContext, Response};

/// The effect of a request on a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum RequestEffect {
    /// It reads, or changes nothing but the session.
    Read,
    /// It runs a statement, whose text decides.
    Statement,
    /// It changes members, roles or the leader.
    Membership,
    /// It changes a setting of the node, or a whole database.
    Setting,
}

requests! {
    numbered {
        /// Asks for the leader.
        0 LEADER Leader [Unused] -> SERVER, Read
        /// Registers a number for the client. It has no effect.
        1 CLIENT Client -> WELCOME, Read { /** Any number. */ id: u64, }
        /// No server implements it. Never send it.
        2 HEARTBEAT Heartbeat -> !, Read { /** Any number. */ timestamp: u64, }
        /// Opens the one database of a connection, creating it if needed; see [`Request::open`].
        3 OPEN Open -> DB, Read {
            /// Name of the database.
            name: &'a str,
            /// 0, [`LOCAL_SESSION`](crate::LOCAL_SESSION), [`FRESH_SESSION`](crate::FRESH_SESSION)
            /// or [`NAME_LOCK_HOLDER`](crate::NAME_LOCK_HOLDER). Upstream servers ignore it.
            flags: u64 = 0,
            /// Upstream servers ignore it. Ours read [the application](crate::activity) from it.
            vfs: &'a str = "",
        }
        /// Prepares a statement.
        4 PREPARE Prepare [Database] -> STMT, Read { /** One statement. */ sql: &'a str, }
        /// Runs a prepared statement that returns no rows.
        5 EXEC Exec [DatabaseHalf] -> RESULT, Statement {
            /// Its id.
            statement: u32,
            /// As many as it needs.
            params: ParamsRef<'a> = ParamsRef::NONE,
        }
        /// Runs a prepared statement that returns rows.
        6 QUERY Query [DatabaseHalf] -> ROWS, Statement {
            /// Its id.
            statement: u32,
            /// As many as it needs.
            params: ParamsRef<'a> = ParamsRef::NONE,
        }
        /// Releases a prepared statement. An unknown id may crash the server.
        7 FINALIZE Finalize [DatabaseHalf] -> EMPTY, Read { /** Its id. */ statement: u32, }
        /// Runs statements that return no rows.
        8 EXEC_SQL ExecSql [Database] -> RESULT, Statement {
            /// One statement, or several, which are not atomic.
            sql: &'a str,
            /// As many as they need.
            params: ParamsRef<'a> = ParamsRef::NONE,
        }
        /// Runs one statement that returns rows.
        9 QUERY_SQL QuerySql [Database] -> ROWS, Statement {
            /// One statement.
            sql: &'a str,
            /// As many as it needs.
            params: ParamsRef<'a> = ParamsRef::NONE,
        }
        /// Interrupts the running statement. Upstream servers answer it only after the statement
        /// has ended.
        10 INTERRUPT Interrupt [Database] -> EMPTY, Read
        /// Turns the connection into a stream between nodes; never from a client.
        11 CONNECT Connect -> !, Read {
            /// The raft id of the connecting node.
            id: u64,
            /// Its address.
            address: &'a str,
        }
        /// Adds a node as a spare.
        12 ADD Add -> EMPTY, Membership {
            /// Its raft id.
            id: u64,
            /// Its address.
            address: &'a str,
        }
        /// Assigns a role to a node. A new voter must catch up first, which can take a minute.
        13 ASSIGN Assign -> EMPTY, Membership {
            /// Its raft id.
            id: u64,
            /// The role.
            role: Role,
        }
        /// Removes a node.
        14 REMOVE Remove -> EMPTY, Membership { /** Its raft id. */ id: u64, }
        /// Requests the files of a database.
        15 DUMP Dump -> FILES, Read { /** Name of the database. */ name: &'a str, }
        /// Requests the members; see [`Request::cluster`].
        16 CLUSTER Cluster -> SERVERS, Read {
            /// 0: ids and addresses; 1: and roles.
            format: u64,
        }
        /// Transfers leadership.
        17 TRANSFER Transfer -> EMPTY, Membership {
            /// To whom; 0 lets the leader choose.
            id: u64,
        }
        /// Requests the metadata of the node; see [`Request::describe`].
        18 DESCRIBE Describe -> METADATA, Read {
            /// 0. Any other number crashes an upstream server.
            format: u64,
        }
        /// Sets the weight of the node until it restarts.
        19 WEIGHT Weight -> EMPTY, Setting {
            /// Nodes with a larger weight become voters later.
            weight: u64,
        }

        // The extensions.

        /// Runs several statements in one transaction. Only servers that
        /// [announce it](crate::Capabilities::runs_batches) know it; see [`batch`](crate::batch).
        20 BATCH Batch [Database] -> ROWS, Statement {
            /// The statements with their parameters.
            statements: ParamsRef<'a>,
        }
        /// Says what later local reads of this connection need, waits for it, and requests the
        /// position of the node then. If all fields are 0, the needs stay as they are. Only servers
        /// that [read locally](crate::Capabilities::reads_locally) know it.
        21 POSITION Position -> LOG_POSITION, Read {
            /// The position in the log that the node must have applied.
            index: u64 = 0,
            /// How old an answer may be; 0 for any age.
            max_age_ms: u64 = 0,
            /// How long to wait for both.
            timeout_ms: u64 = 0,
        }
        /// Waits until a majority has confirmed that the server leads. Later statements of the
        /// connection see all that was committed before this request. If it fails, the database is
        /// closed, so that they fail, too. Only servers that
        /// [announce it](crate::Capabilities::has_barriers) know it.
        22 BARRIER Barrier [Database] -> EMPTY, Read
        /// Requests the status document of the node; see [`status_reply`](crate::status_reply).
        /// Only servers that [announce it](crate::Capabilities::has_status) know it.
        23 STATUS Status -> FILES, Read {
            /// 0: the node answers at once. Otherwise a leader first commits an empty entry, waits
            /// at most this long for it, and reports the result.
            commit_timeout_ms: u64 = 0,
        }
        /// Reports that a checked backup is on a disk. The node shows the time in its status.
        24 BACKED_UP BackedUp -> EMPTY, Setting { /** Name of the database. */ name: &'a str, }
        /// Deletes a database on all nodes.
        25 DROP_DATABASE DropDatabase -> EMPTY, Setting { /** Its name. */ name: &'a str, }
        /// Gives one database the content of another.
        26 COPY_DATABASE CopyDatabase -> EMPTY, Setting {
            /// Name of the original.
            source: &'a str,
            /// Name of the copy.
            name: &'a str,
            /// 0: the copy must have no schema yet. 1: it is replaced.
            replace: u64 = 0,
        }
        /// Gives a database the content of a SQLite file. The first request has no pages, and the
        /// next ones have them in order. The rows of each reply are the most pages that the next
        /// request may have. The reply to the last pages says that all are committed.
        ///
        /// If the first request has `replace = 2`, the client saves the former content. After the
        /// last pages, the node then takes the write lock, and replies with `last_insert_id = 1`
        /// and no rows. It repeats that reply for each request with `replace = 2`, and commits the
        /// pages at one with `replace = 1`. Version 0.4.0 takes 2 for 0.
        27 RESTORE Restore -> RESULT, Setting {
            /// Name of the database.
            name: &'a str,
            /// As in [`CopyDatabase`](Self::CopyDatabase), or 2.
            replace: u64 = 0,
            /// The size of the file.
            bytes: u64,
            /// The CRC-32 of the file up to the end of these pages.
            checksum: u64 = 0,
            /// One blob.
            pages: ParamsRef<'a> = ParamsRef::NONE,
        }
        /// Requests the databases of the node; see [`databases_reply`](crate::databases_reply).
        28 DATABASES Databases [Unused] -> FILES, Read
        /// Defines functions that run in the client; see [`function`](crate::function). A session
        /// sends it by itself.
        29 DEFINE Define [Database] -> EMPTY, Read {
            /// For each function: its id, or NULL to remove it; kind; name; number of arguments.
            changes: ParamsRef<'a>,
        }
        /// Answers a CALL; see [`Session::answer`](crate::Session::answer).
        30 RETURN Return -> !, Read {
            /// The number of the call.
            call: u64,
            /// 0, or the code of a failure.
            code: u64 = 0,
            /// The result, or the text of the failure.
            value: ParamsRef<'a> = ParamsRef::NONE,
        }
        /// Pins the committed states of all databases for an archiver, and lists the pages that
        /// have changed since the last CAPTURE of this connection. Only a leader answers.
        31 CAPTURE Capture -> FILES, Read {
            /// Until when the archive is complete, in milliseconds since 1970, or 0.
            archived_ms: u64 = 0,
        }
        /// Requests pages of the last CAPTURE.
        32 PAGES Pages -> FILES, Read {
            /// Name of the database.
            name: &'a str,
            /// At most 256 page numbers, separated by commas.
            numbers: &'a str,
        }
        /// Waits for a commit; see [`wait`](crate::wait). Any later request ends a wait for pages.
        /// The reply has the position of the node as its id, and one row if the commit has come.
        33 WAIT Wait [Database] -> RESULT, Read {
            /// The position that the node must have applied. With 0, it waits for a change of the
            /// pages that the last statement has read.
            index: u64 = 0,
            /// How long to wait.
            timeout_ms: u64 = 0,
        }
        /// Requests the sessions of the node; see [`activity`](crate::activity).
        34 SESSIONS Sessions [Unused] -> FILES, Read
        /// Requests the totals of the node's statements; see [`activity`](crate::activity).
        35 STATEMENTS Statements [Unused] -> FILES, Read
        /// Ends a session or its statement. If the node has the session, the reply has one item of
        /// [`activity`](crate::activity): whether a statement or the session has ended.
        36 END_SESSION EndSession -> FILES, Setting {
            /// The id of the session.
            id: u64,
            /// 0: only its statement ends. 1: the session ends.
            kill: u64 = 0,
        }
        /// Makes all nodes refuse the credentials and certificates that have a name. Only a leader
        /// answers. A repetition changes nothing.
        37 REVOKE Revoke -> EMPTY, Setting {
            /// The name, or the subject.
            name: &'a str,
            /// 0: the name is revoked. 1: it is accepted again.
            undo: u64 = 0,
        }
        /// Names the archive to which the times of this connection's CAPTUREs belong.
        38 ARCHIVE Archive -> EMPTY, Read {
            /// Its folder or URL.
            place: &'a str,
        }
        /// Relays a request of SQL over HTTP to the leader. Each message of the reply has one row:
        /// the HTTP status, and a part of the body. Only after the status 503 or 429 has the
        /// request surely had no effect.
        39 PIPELINE Pipeline -> ROWS, Setting {
            /// 0: a pipeline. 1: a cursor. 2 and 3: the same, with `http_drops_keep_rows`.
            endpoint: u64 = 0,
            /// Name of the database.
            database: &'a str,
            /// The bearer token.
            token: &'a str = "",
            /// The address of the HTTP client.
            peer: &'a str = "",
            /// One blob.
            body: ParamsRef<'a>,
        }
        /// Requests one committed state of a database that may have lost pages. The reply has a row
        /// for each page, in order: the number of pages, and the page as a blob. For a page that
        /// the node cannot read, the row has the reason as a text.
        40 SALVAGE Salvage -> ROWS, Read { /** Name of the database. */ name: &'a str, }
        /// Makes the session write receipts and report its state, and sets its counters; see
        /// [`session_state`](crate::session_state). A session sends it by itself.
        41 RESUME Resume [Database] -> SESSION_STATE, Read {
            /// 0: the counters stay. Else 1, plus 2 if the id is known, plus 4 if `changes` is.
            present: u64 = 0,
            /// The result of `last_insert_rowid()`.
            last_insert_id: u64 = 0,
            /// The result of `changes()`.
            changes: u64 = 0,
            /// The result of `total_changes()`.
            total_changes: u64 = 0,
        }
        /// Asks whether a request of an earlier leader's session has committed. If so, the reply is
        /// that of the request, and this session gets its counters.
        42 OUTCOME Outcome [Database] -> RESULT, Read {
            /// The id of that session's cluster.
            cluster: u64,
            /// Its term.
            term: u64,
            /// The number of its leader's process.
            process: u64,
            /// Its id.
            session: u64,
            /// The number of the request.
            request: u64,
            /// A position that the session has reported before it ran the request.
            position: u64,
        }
        /// Has no effect. A node announces it to say that it has the level [`fresh`](crate::fresh).
        /// Clients of version 0.4.0 also send it, so a rolling upgrade needs its answer.
        43 SCOPE Scope [Database] -> EMPTY, Read {
            /// 1 allows reads to share a confirmation. The node confirms each read anyway.
            is_open: u64,
        }
        /// Continues a transaction that has begun on another node; see [`fresh`](crate::fresh). If
        /// that is not possible, the next statement fails.
        44 REPEAT Repeat [Database] -> EMPTY, Read {
            /// The first half of the key of the digests.
            first_key: u64 = 0,
            /// The second half.
            second_key: u64 = 0,
            /// The statements of the transaction, from its BEGIN on. None cause a conflict.
            steps: ParamsRef<'a> = ParamsRef::NONE,
        }
        /// Asks the near node what the open transaction has read; see [`fresh`](crate::fresh).
        45 EVIDENCE Evidence [Database] -> FILES, Read
        /// A REPEAT with the reply to an EVIDENCE.
        46 MOVE Move [Database] -> EMPTY, Read {
            /// The first half of the key of the digests.
            first_key: u64 = 0,
            /// The second half.
            second_key: u64 = 0,
            /// 0: the steps are only the BEGIN and the open savepoints. 1: they are complete.
            has_queries: u64 = 0,
            /// The evidence as a blob, and then the steps.
            steps: ParamsRef<'a> = ParamsRef::NONE,
        }
        /// Makes the cluster forget that it has an archive. Only a leader answers.
        47 FORGET_ARCHIVE ForgetArchive [Unused] -> EMPTY, Setting
        /// Lets a cluster with a new address continue its former archive. Only a leader answers.
        48 CLAIM_ARCHIVE ClaimArchive [Unused] -> EMPTY, Setting
    }
    also {
        /// The short form of ASSIGN that means voter.
        ASSIGN Promote if words == 1 { /** Raft id of the node. */ id: u64, }
    }
}

kinds! {
    /// The type number of a reply.
    ResponseKind:
    FAILURE = 0,
    SERVER = 1,
    WELCOME = 2,
    SERVERS = 3,
    DB = 4,
    STMT = 5,
    RESULT = 6,
    ROWS = 7,
    EMPTY = 8,
    FILES = 9,
    METADATA = 10,
    LOG_POSITION = 11,
    CALL = 12,
    SESSION_STATE = 13,
}

impl<'a> Request<'a> {
    /// OPEN with the usual fields.
    pub const fn open(name: &'a str) -> Self {
        Self::Open {
            name,
            flags: 0,
            vfs: "",
        }
    }

    /// CLUSTER with roles.
    pub const fn cluster() -> Self {
        Self::Cluster { format: 1 }
    }

    /// DESCRIBE in the only format there is.
    pub const fn describe() -> Self {
        Self::Describe { format: 0 }
    }

    /// The parameters of a statement; none for other requests.
    pub(crate) const fn params(&self) -> ParamsRef<'a> {
        match self {
            Self::Exec { params, .. }
            | Self::Query { params, .. }
            | Self::ExecSql { params, .. }
            | Self::QuerySql { params, .. }
            | Self::Batch { statements: params }
            | Self::Repeat { steps: params, .. }
            | Self::Move { steps: params, .. } => *params,
            _ => ParamsRef::NONE,
        }
    }

    /// Returns the schema for this class of server: the simplest one that can carry the request.
    pub const fn schema(&self, class: ServerClass) -> Result<u8, Violation> {
        let params = match self {
            Self::Prepare { .. } => return Ok(if class.has_tail() { 1 } else { 0 }),
            Self::Define { changes } => changes.len(),
            _ => self.params().len(),
        };
        if params <= PARAMS_V0_MAX {
            return Ok(0);
        }
        if class.has_large_params() {
            return Ok(1);
        }
        Err(Violation::TooManyParameters {
            count: params,
            max: PARAMS_V0_MAX,
        })
    }

    /// Appends the whole message. An error leaves `out` unchanged.
    pub fn encode(&self, schema: u8, out: &mut Vec<u8>) -> Result<(), Violation> {
        let bytes = self.body_size(schema);
        let words = u32::try_from(bytes >> 3)
            .ok()
            .filter(|_| bytes <= Limits::REQUEST_BYTES_CEILING)
            .ok_or(Violation::RequestTooLarge {
                bytes,
                max: Limits::REQUEST_BYTES_CEILING,
            })?;
        let start = out.len();
        out.reserve(bytes.saturating_add(WORD));
        out.extend_from_slice(
            &Header {
                words,
                kind: self.kind().0,
                schema,
            }
            .encode(),
        );
        let result = self.put_body(schema, out);
        if result.is_err() {
            out.truncate(start);
        }
        result
    }

    /// Decodes the body of a request. Additional words after fixed fields are ignored, as all
    /// servers do; a parameter tuple must end with the body.
    pub fn decode(header: Header, body: &'a [u8]) -> Result<Self, RequestError> {
        let mut reader = Reader::new(body);
        Self::take_body(header, &mut reader)?.ok_or_else(|| unknown(header))
    }
}

/// The reason why a request cannot be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RequestError {
    /// Its type is unknown.
    #[error(transparent)]
    Frame(#[from] FrameError),
    /// Its body is malformed.
    #[error(transparent)]
    Malformed(#[from] DecodeError),
}

const fn unknown(Header { kind, schema, .. }: Header) -> RequestError {
    RequestError::Frame(FrameError::Unknown { kind, schema })
}
