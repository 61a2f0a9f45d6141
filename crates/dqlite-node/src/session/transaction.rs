//! The transaction of a session, as its client sees it. PURE.
//!
//! SQLite returns to autocommit when a failure rolls a transaction back. The client may have sent
//! more statements by then, or may not notice the rollback. Those statements must not commit on
//! their own, so the transaction stays *aborted* until the client ends it, as in PostgreSQL.

use std::cell::Cell;

use dqlite_proto::sql::{self, StatementKind};
use dqlite_proto::{Code, Failure, TransactionStatus};

use super::failures::{aborted, failure};

pub(super) struct Transaction(Cell<TransactionStatus>);

impl Transaction {
    pub(super) const fn new() -> Self {
        Self(Cell::new(TransactionStatus::Idle))
    }

    pub(super) const fn status(&self) -> TransactionStatus {
        self.0.get()
    }

    pub(super) fn is_aborted(&self) -> bool {
        self.status() == TransactionStatus::Aborted
    }

    /// Refuses a statement of an aborted transaction, unless the statement ends the transaction.
    ///
    /// BEGIN is such a statement: a client that has noticed the rollback need not send ROLLBACK.
    pub(super) fn admit(&self, sql: &str) -> Result<(), Failure> {
        use StatementKind::{Begin, Commit, Rollback};
        if self.is_aborted() && !matches!(kind(sql), None | Some(Begin | Commit | Rollback)) {
            return Err(aborted());
        }
        Ok(())
    }

    /// Returns true if the statement is the ROLLBACK of an aborted transaction, which SQLite must
    /// not run. The COMMIT of an aborted transaction fails. Both end the transaction.
    pub(super) fn end_aborted(&self, sql: &str) -> Result<bool, Failure> {
        let ended = match self.is_aborted().then(|| kind(sql)).flatten() {
            Some(StatementKind::Rollback) => Ok(true),
            // Clients recognize SQLite's text.
            Some(StatementKind::Commit) => Err(failure(
                Code::ERROR,
                "cannot commit - no transaction is active",
            )),
            _ => return Ok(false),
        };
        self.end();
        ended
    }

    pub(super) fn end(&self) {
        self.0.set(TransactionStatus::Idle);
    }

    /// Records a successful statement. `is_open` tells whether SQLite has a transaction now.
    pub(super) fn succeeded(&self, is_open: bool) {
        if is_open {
            self.0.set(TransactionStatus::Open);
        } else if !self.is_aborted() {
            self.end();
        }
    }

    /// Records a failed statement. `is_open` tells whether SQLite has a transaction now.
    pub(super) fn failed(&self, sql: &str, is_open: bool) {
        use StatementKind::{Commit, Rollback};
        self.0.set(match (self.status(), kind(sql)) {
            _ if is_open => TransactionStatus::Open,
            // No statement of the transaction can follow its end.
            (TransactionStatus::Idle, _) | (TransactionStatus::Open, Some(Commit | Rollback)) => {
                TransactionStatus::Idle
            }
            _ => TransactionStatus::Aborted,
        });
    }
}

fn kind(sql: &str) -> Option<StatementKind> {
    sql::statements(sql).next().map(|first| first.kind)
}
