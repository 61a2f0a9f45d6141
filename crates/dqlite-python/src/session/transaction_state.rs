//! The transaction of a session, as it follows from the statements and their replies.

use dqlite_proto::outcome::{self, After};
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
    /// It may have been rolled back. A ROLLBACK makes the state known again.
    Unknown,
}

impl TransactionState {
    /// Returns true if a transaction is open or may be open.
    pub(crate) fn is_open(&self) -> bool {
        self.status != Status::Closed
    }

    /// Returns true if the transaction may have been rolled back.
    pub(crate) fn is_doubtful(&self) -> bool {
        self.status == Status::Unknown
    }

    /// Returns what decides the outcome of a failure of this statement.
    pub(crate) fn context(&self, statement: &Statement) -> outcome::Call {
        outcome::Call {
            effect: statement.effect(self.is_open() && !self.is_ended_by(statement)),
            in_transaction: self.is_open(),
            one_query: statement.returns_rows(),
        }
    }

    /// Returns true if this releases the savepoint that began the transaction, which commits it.
    fn is_ended_by(&self, statement: &Statement) -> bool {
        let releases = statement.kind() == Some(StatementKind::Release);
        releases && self.by_savepoint && self.find(statement.savepoint()) == Some(0)
    }

    /// Records that a statement succeeded.
    pub(crate) fn succeeded(&mut self, statement: &Statement) {
        match statement.kind() {
            Some(StatementKind::Begin) => {
                *self = Self {
                    status: Status::Open,
                    ..Self::default()
                };
            }
            Some(StatementKind::Commit | StatementKind::Rollback) => *self = Self::default(),
            Some(StatementKind::Savepoint) => {
                if !self.is_open() {
                    *self = Self {
                        status: Status::Open,
                        by_savepoint: true,
                        ..Self::default()
                    };
                }
                self.savepoints.push(statement.savepoint().to_owned());
            }
            Some(StatementKind::RollbackTo) => {
                if let Some(at) = self.find(statement.savepoint()) {
                    self.savepoints.truncate(at + 1);
                }
            }
            Some(StatementKind::Release) => {
                if let Some(at) = self.find(statement.savepoint()) {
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
    pub(crate) fn failed(&mut self, statement: &Statement, after: After) {
        let is_rollback = statement.kind() == Some(StatementKind::Rollback);
        match (after, self.reported) {
            // A ROLLBACK fails if there is no transaction.
            (After::Ok, None) if is_rollback => *self = Self::default(),
            (After::Lost, _) | (After::Ok, None) | (_, Some(TransactionStatus::Open)) => {}
            (_, Some(TransactionStatus::Idle)) => *self = Self::default(),
            (_, Some(TransactionStatus::Aborted)) => self.status = Status::Unknown,
            (After::TransactionUnknown, None) => self.doubt(),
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
