//! Gives each commit of a session its receipt, and reports the state of the session to its client.
//!
//! See [`dqlite_proto::session_state`]. The reply in a receipt has the counters after the request,
//! and then the message. A RESULT is left out, because it follows from the counters.

use std::cell::{Cell, RefCell};

use dqlite_proto::encoding::WORD;
use dqlite_proto::session_state::{Counters, Leadership, SessionState};
use dqlite_proto::{Code, Failure, Header, Response};
use dqlite_store::{Counts, Receipt, UNKNOWN_ROWID};

use super::Executor;
use crate::replica::outcomes::random_number;

/// A receipt has no longer message.
const MAX_MESSAGE_BYTES: usize = 1024;

/// What an executor keeps for receipts, and for its reports of the session's state.
#[derive(Default)]
pub(super) struct Receipts {
    resumed: RefCell<Option<Resumed>>,
    /// The number of temporary objects and attached databases.
    temporary_objects: Cell<u64>,
}

/// A session whose client has sent a RESUME.
struct Resumed {
    leadership: Leadership,
    session: u64,
    request: u64,
    reply: ExpectedReply,
    /// The counters, the number of temporary objects, and whether those have rows, as the client
    /// knows them. `None` if the client should get the state in any case, for its position.
    reported: Option<(Counters, u64, bool)>,
}

/// The reply to the running request, if its next commit succeeds.
pub(in crate::session) enum ExpectedReply {
    /// More statements follow in the request.
    Unknown,
    /// The reply of the committing statement.
    OfStatement,
    Message(Vec<u8>),
}

impl Executor<'_> {
    /// Answers a RESUME.
    pub(in crate::session) fn resume(&self, counters: Option<Counters>) {
        if let Some(counters) = counters {
            self.set_counters(counters);
        }

        let mut resumed = self.receipts.resumed.borrow_mut();
        let session = resumed.get_or_insert_with(|| Resumed {
            leadership: self.replica.leadership(),
            session: random_number(),
            request: 0,
            reply: ExpectedReply::Unknown,
            reported: None,
        });
        session.reported = None;
        drop(resumed);
        self.report_state();
    }

    pub(in crate::session) fn keeps_receipts(&self) -> bool {
        self.receipts.resumed.borrow().is_some()
    }

    /// Call this before each statement request. Whatever the request commits then has a receipt,
    /// also a PRAGMA that writes when it is prepared.
    pub(in crate::session) fn begin_request(&self) {
        if let Some(resumed) = &mut *self.receipts.resumed.borrow_mut() {
            resumed.request += 1;
            resumed.reply = ExpectedReply::OfStatement;
            let receipt = resumed.receipt(Box::default());
            self.connection.set_receipt(Some(receipt));
        }
    }

    pub(in crate::session) fn expect_reply(&self, reply: impl FnOnce() -> ExpectedReply) {
        if let Some(resumed) = &mut *self.receipts.resumed.borrow_mut() {
            resumed.reply = reply();
        }
    }

    /// Puts the reply into the receipt. Call this between SQLite's end of a statement and its
    /// publication. `rows` has the messages that were not sent yet.
    pub(super) fn complete_receipt(&self, stepped: &Result<(), Failure>, rows: &[u8]) {
        let mut resumed = self.receipts.resumed.borrow_mut();
        let Some(resumed) = &mut *resumed else { return };
        if self.in_transaction() || !self.connection.has_unpublished_writes() {
            return;
        }
        resumed.reported = None;

        let mut failure_message = Vec::new();
        let message = match (&resumed.reply, stepped) {
            (ExpectedReply::Message(message), Ok(())) => message,
            (ExpectedReply::OfStatement, Ok(())) => rows,
            // `OR FAIL` commits the rows before the violation.
            (ExpectedReply::OfStatement, Err(it)) if it.code.primary() == Code::CONSTRAINT => {
                Response::Failure(it.clone()).encode(&mut failure_message);
                &failure_message
            }
            _ => return,
        };
        if message.len() <= MAX_MESSAGE_BYTES {
            let reply = encode_reply(self.counters(), message);
            self.connection.set_receipt(Some(resumed.receipt(reply)));
        }
    }

    /// Sends the reply of an earlier session's receipt, and takes its counters. Returns false if
    /// the receipt has no reply.
    pub(in crate::session) fn repeat_reply(&self, reply: &[u8]) -> bool {
        let Some((counters, message)) = decode_reply(reply) else {
            return false;
        };
        self.set_counters(counters);
        self.report_state();

        if message.is_empty() {
            self.channel.reply(&self.result());
        } else {
            // A broken connection shows at the next request.
            let _ = self.channel.send(message);
        }
        true
    }

    /// Sends the state of the session if it has changed. Call this before the end of a reply.
    pub(in crate::session) fn report_state(&self) {
        let mut resumed = self.receipts.resumed.borrow_mut();
        let Some(resumed) = &mut *resumed else { return };
        let (counters, temporary_objects) =
            (self.counters(), self.receipts.temporary_objects.get());
        let has_temporary_rows =
            temporary_objects > 0 && self.connection.has_written_tables_outside_main();

        let present = Some((counters, temporary_objects, has_temporary_rows));
        if resumed.reported == present {
            return;
        }
        resumed.reported = present;

        // The first leader of a cluster has sessions before the cluster has its id.
        if resumed.leadership.cluster == 0 {
            resumed.leadership.cluster = self.replica.leadership().cluster;
        }
        self.channel.send_state(&SessionState {
            leadership: resumed.leadership,
            session: resumed.session,
            request: resumed.request,
            position: self.replica.raft.status().committed,
            temporary_objects,
            has_temporary_rows,
            counters,
        });
    }

    /// Also returns true for an attached database.
    pub(super) const fn has_temporary_objects(&self) -> bool {
        self.receipts.temporary_objects.get() > 0
    }

    /// Counts the temporary objects after a statement that may have changed their number.
    pub(super) fn count_temporary_objects(&self) {
        let count = || {
            self.connection.forget_dropped_tables();
            self.connection.count_objects_outside_main()
        };
        // After a failure, the client must not believe that the objects are gone.
        let count = self.functions.without_calls(count).unwrap_or(u64::MAX);
        self.receipts.temporary_objects.set(count);
    }

    /// The counters as the client sees them.
    pub(in crate::session) fn counters(&self) -> Counters {
        let (rowid, counts) = (
            self.connection.sqlite().last_insert_rowid(),
            self.feed.counts(),
        );
        Counters {
            last_insert_id: (rowid != UNKNOWN_ROWID).then_some(rowid),
            changes: (counts.last != Counts::UNKNOWN).then_some(counts.last),
            total_changes: counts.total,
        }
    }

    pub(in crate::session) fn set_counters(&self, counters: Counters) {
        let connection = self.connection;
        connection.set_last_insert_rowid(counters.last_insert_id.unwrap_or(UNKNOWN_ROWID));
        let counts = Counts {
            last: counters.changes.unwrap_or(Counts::UNKNOWN),
            total: counters.total_changes,
        };
        connection.change_counts().set(connection.sqlite(), counts);

        // The statistics count changed rows from the last total that they have seen.
        self.take_statistics(false);
    }
}

impl Resumed {
    const fn receipt(&self, reply: Box<[u8]>) -> Receipt {
        Receipt {
            session: self.session,
            request: self.request,
            reply,
        }
    }
}

fn encode_reply(counters: Counters, message: &[u8]) -> Box<[u8]> {
    let words = counters.to_words().map(u64::to_le_bytes);
    [words.as_flattened(), message].concat().into()
}

/// Returns `None` for an empty reply, and for one that another node has damaged.
fn decode_reply(reply: &[u8]) -> Option<(Counters, &[u8])> {
    let (words, _) = reply.as_chunks::<WORD>();
    let counters = Counters::from_words(words.first_chunk()?.map(u64::from_le_bytes))?;

    let message = &reply[size_of::<[u64; 4]>()..];
    let is_whole = match message.split_first_chunk() {
        Some((header, body)) => Header::decode(*header).body_bytes() == body.len() as u64,
        None => message.is_empty(),
    };
    is_whole.then_some((counters, message))
}
