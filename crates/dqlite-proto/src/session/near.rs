//! The client's rules for the level `fresh`: which session runs a statement. No I/O.
//!
//! [`fresh`](crate::fresh) explains the level. The decider of `dqlite-client` applies these rules.
//!
//! A driver calls [`Session::read_near`] before the OPEN of a near session. Before a statement goes
//! to the leader, the driver ends the results and the transaction of that session. It passes the
//! [transaction](Session::begin_move) to [`Session::carry`].

use std::sync::Arc;

use super::near_transaction::{Ending, NearTransaction, Recorder};
use super::statement_class::{Class, takes_lock};
use super::transaction::Transaction;
use super::{Pending, Purpose, Session, Ticket};
use crate::error::Violation;
use crate::extensions::transaction_status::{TransactionStatus, WriteLock};
use crate::message::{Request, RequestKind, Response};
use crate::outcome::FailureKind;
use crate::params::Params;
use crate::sql::{self, StatementKind};

/// The settings after which a query can have another result. The near session lacks all settings.
const QUERY_SETTINGS: [&str; 5] = [
    "automatic_index",
    "full_column_names",
    "reverse_unordered_selects",
    "short_column_names",
    "trusted_schema",
];

/// Where a statement runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Route {
    /// On the near node, if there is one.
    Near,
    /// On the leader.
    Leader,
    /// The statement ends a transaction that has only read, and whose session is gone. It succeeds.
    Nowhere,
}

/// What a connection has open.
#[derive(Clone, Copy, Debug)]
pub enum Place<'a> {
    /// No transaction on the near node. This is the session with the leader, if there is one yet.
    Outside(Option<&'a Session>),
    /// A transaction on the near node.
    NearTransaction,
    /// The same, after the loss of its session.
    LostTransaction,
}

/// The state of a session with the near node.
#[derive(Debug)]
pub(super) struct NearReads {
    pub(super) recorder: Recorder,
}

/// Why a session with the leader keeps statements that the near node could run.
#[derive(Debug, Default)]
pub(super) struct Attachment {
    /// The session has had a temporary object, or an attached database.
    pub(super) has_other_schemas: bool,
    has_query_setting: bool,
    /// The last transaction has had a conflict. Its retry begins on the leader, because a move
    /// without evidence can fail each time, as after `SELECT random()`.
    has_conflict: bool,
}

impl Route {
    /// Decides about a statement of this kind and text.
    pub fn of(kind: StatementKind, sql: &str, place: Place<'_>) -> Self {
        use StatementKind::{Begin, Commit, Rollback, Select, Values};

        let is_near = match (place, kind) {
            (Place::LostTransaction, Commit | Rollback) => return Self::Nowhere,
            (_, Select | Values) if sql::calls_lock_function(sql) => false,
            (Place::NearTransaction, Select | Values) => true,
            (Place::NearTransaction, _) => kind.controls_transaction(),
            (Place::Outside(leader), Select | Values) => leader.is_none_or(Session::leaves_reads),
            (Place::Outside(leader), Begin) => {
                !takes_lock(sql) && leader.is_none_or(Session::leaves_transactions)
            }
            (Place::Outside(_) | Place::LostTransaction, _) => false,
        };
        if is_near { Self::Near } else { Self::Leader }
    }
}

// The session with the near node.
impl Session {
    /// Makes this a session with the near node. Its database is opened with
    /// [`FRESH_SESSION`](crate::FRESH_SESSION).
    pub fn read_near(&mut self) {
        self.near = Some(Box::new(NearReads {
            recorder: Recorder::new(),
        }));
    }

    /// Returns true if this is a session with the near node.
    pub const fn is_near(&self) -> bool {
        self.near.is_some()
    }

    /// Returns true if a transaction is open on the near node, or was when the session was lost.
    pub fn has_near_transaction(&self) -> bool {
        self.is_near() && self.transaction.is_open()
    }

    /// That transaction.
    pub fn near_transaction(&self) -> Option<Arc<NearTransaction>> {
        self.near.as_ref()?.recorder.transaction().map(Arc::new)
    }

    /// Returns the open transaction, and queues the request for its evidence. Read the outstanding
    /// replies before the leader [carries](Self::carry) it, and run no more queries here.
    pub fn begin_move(&mut self) -> Option<Arc<NearTransaction>> {
        let transaction = self.near_transaction()?;

        // A lost session gives no evidence.
        if transaction.needs_evidence()
            && self.check(&Request::Evidence).is_ok()
            && let Ok(ticket) = self.enqueue(&Request::Evidence, 0, Purpose::Unwanted)
            && let Some(near) = &mut self.near
        {
            near.recorder
                .expect_evidence(ticket, Arc::clone(&transaction));
        }
        Some(transaction)
    }
}

// The session with the leader.
impl Session {
    /// Continues a transaction of the near node. The next statement belongs to that transaction,
    /// and fails with a conflict if the leader has other results.
    ///
    /// If this session is lost, or ends before that statement, its successor has the
    /// [transaction](super::Successor::near_transaction) again.
    pub fn carry(&mut self, transaction: Arc<NearTransaction>) -> Result<(), Violation> {
        if !self.is_lost() {
            let mut tuple = Params::new();
            match transaction.request_with_evidence(&mut tuple)? {
                Some(request) if self.capabilities.supports(request.kind()) => {
                    self.queue_repeat(&request)?;
                }
                _ => self.queue_repeat(&transaction.request())?,
            }
        }

        self.transaction = Transaction::begun(transaction.begin.clone());
        if self.capabilities.locks_rows() && sql::is_begin_read_committed(&transaction.begin) {
            let lock = Some(WriteLock::ForEachWrite);
            self.transaction.take_report(TransactionStatus::Open, lock);
        }
        if let Some(succession) = &mut self.succession {
            succession.successor.near_transaction = Some(transaction);
        }
        Ok(())
    }

    fn queue_repeat(&mut self, request: &Request<'_>) -> Result<(), Violation> {
        if !self.capabilities.supports(request.kind()) {
            return Err(Violation::NoRepeat);
        }
        self.check(request)?;

        // The queries may name functions, and the transaction remembers the counters at its BEGIN.
        self.send_definitions(RequestKind::QUERY_SQL)?;
        self.resume_before(&Class::Lock)?;
        self.enqueue(request, 1, Purpose::Precondition).map(drop)
    }

    fn leaves_reads(&self) -> bool {
        // Only a statement on this session reports what has ended with it.
        self.is_idle()
            && !self.is_lost()
            && !self.transaction.is_open()
            && !self.attachment.has_other_schemas
            && !self.attachment.has_query_setting
    }

    fn leaves_transactions(&self) -> bool {
        // An authorizer is called for each statement, so no transaction could be repeated.
        self.leaves_reads() && !self.attachment.has_conflict && !self.has_authorizer()
    }
}

// Both sessions.
impl Session {
    /// Follows a request that was queued just now.
    pub(super) fn note_for_near(&mut self, ticket: Ticket, request: &Request<'_>, class: &Class) {
        if let Some(near) = &mut self.near {
            return near.recorder.queued(ticket, request);
        }

        match class {
            Class::Temporary(_) => self.attachment.has_other_schemas = true,
            Class::Setting(setting) if QUERY_SETTINGS.contains(&setting.key.as_str()) => {
                self.attachment.has_query_setting = true;
            }
            Class::Begin(_) | Class::Lock => self.attachment.has_conflict = false,
            _ => {}
        }
    }

    /// Follows a complete reply, before the transaction does. `response` is `None` for the last
    /// message of a result.
    pub(super) fn note_reply_for_near(&mut self, head: &Pending, response: Option<&Response>) {
        let has_called = self.has_called(head.ticket);
        if let Some(near) = &mut self.near {
            let ending = match response {
                Some(Response::Files(files)) if let [file] = files.as_slice() => {
                    return near.recorder.receive_evidence(head.ticket, &file.content);
                }
                Some(Response::Failure(failure)) => {
                    Ending::Failed(failure, self.status_after_failure)
                }
                Some(Response::Stmt { id, .. }) => Ending::Prepared(*id),
                _ => Ending::Succeeded,
            };
            return near.recorder.ended(head.ticket, &ending, has_called);
        }

        self.attachment.has_conflict |= matches!(
            response,
            Some(Response::Failure(failure)) if failure.kind() == FailureKind::BusySnapshot
        );
    }
}
