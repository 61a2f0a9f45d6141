//! The transaction of a session, as it follows from the statements and their replies.
//!
//! Python programs control transactions with SQL, so this state follows their statements. The state
//! of the Rust client follows its `Transaction` values instead.

use dqlite_proto::outcome::{self, SessionAfter};
use dqlite_proto::sql::StatementKind;
use dqlite_proto::{Event, Session, TransactionStatus};

use crate::statement::Statement;

/// The transaction of one session.
#[derive(Debug, Default)]
pub(crate) struct TransactionState {
    status: Status,
    /// The names of the savepoints, the outermost first.
    savepoints: Vec<String>,
    /// True if the outermost savepoint began the transaction.
    by_savepoint: bool,
    /// What the server has reported with its last failure.
    reported: Option<TransactionStatus>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Status {
    #[default]
    Closed,
    Open,
    /// The transaction may have been rolled back. A ROLLBACK makes the state known again.
    Unknown,
}

impl TransactionState {
    /// The state after a BEGIN.
    pub(crate) fn begun() -> Self {
        Self {
            status: Status::Open,
            ..Self::default()
        }
    }

    /// Returns true if a transaction is open or may be open.
    pub(crate) fn is_open(&self) -> bool {
        self.status != Status::Closed
    }

    /// Returns true if the transaction may have been rolled back.
    pub(crate) fn is_doubtful(&self) -> bool {
        self.status == Status::Unknown
    }

    /// Returns what decides the outcome of a failure of this statement.
    pub(crate) fn context(&self, statement: &Statement) -> outcome::RequestContext {
        outcome::RequestContext {
            effect: statement.effect(self.is_open() && !self.is_ended_by(statement)),
            in_transaction: self.is_open(),
            one_query: statement.is_query(),
        }
    }

    /// Returns true if the statement commits by releasing the savepoint that began the transaction.
    fn is_ended_by(&self, statement: &Statement) -> bool {
        let releases = statement.kind == StatementKind::Release;
        releases && self.by_savepoint && self.find(&statement.savepoint) == Some(0)
    }

    /// Records that a statement succeeded.
    pub(crate) fn succeeded(&mut self, statement: &Statement) {
        match statement.kind {
            StatementKind::Begin => *self = Self::begun(),
            StatementKind::Commit | StatementKind::Rollback => *self = Self::default(),
            StatementKind::Savepoint => {
                if !self.is_open() {
                    *self = Self {
                        status: Status::Open,
                        by_savepoint: true,
                        ..Self::default()
                    };
                }
                self.savepoints.push(statement.savepoint.clone());
            }
            StatementKind::RollbackTo => {
                if let Some(at) = self.find(&statement.savepoint) {
                    self.savepoints.truncate(at + 1);
                }
            }
            StatementKind::Release => {
                if let Some(at) = self.find(&statement.savepoint) {
                    self.savepoints.truncate(at);
                }
                if self.savepoints.is_empty() && self.by_savepoint {
                    *self = Self::default();
                }
            }
            _ => {}
        }
    }

    /// Keeps the status that has arrived with an event, for [`failed`](Self::failed).
    pub(crate) const fn observe(&mut self, event: &Event, session: &Session) {
        if matches!(event, Event::Failed { .. }) {
            self.reported = session.status_after_failure();
        }
    }

    /// What the server has reported with its last failure.
    pub(crate) const fn reported(&self) -> Option<TransactionStatus> {
        self.reported
    }

    /// Records that a statement failed, and the state of the session after it.
    pub(crate) fn failed(&mut self, statement: &Statement, after: SessionAfter) {
        let is_rollback = statement.kind == StatementKind::Rollback;
        match (after, self.reported) {
            // A ROLLBACK fails if there is no transaction.
            (SessionAfter::Ok, None) if is_rollback => *self = Self::default(),
            (SessionAfter::Lost, _)
            | (SessionAfter::Ok, None)
            | (_, Some(TransactionStatus::Open)) => {}
            (_, Some(TransactionStatus::Idle)) => *self = Self::default(),
            (_, Some(TransactionStatus::Aborted)) => self.status = Status::Unknown,
            (SessionAfter::TransactionUnknown, None) => self.doubt(),
        }
    }

    /// Records a statement whose reply will not be read.
    pub(crate) fn doubt(&mut self) {
        if self.is_open() {
            self.status = Status::Unknown;
        }
    }

    fn find(&self, name: &str) -> Option<usize> {
        self.savepoints
            .iter()
            .rposition(|savepoint| savepoint == name)
    }
}
