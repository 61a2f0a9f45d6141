//! The state of a session's transaction. PURE.
//!
//! ```text
//!        BEGIN                       first write
//!      ┌──────────────────► Deferred ─────────────────────────────────────┐
//!      │ BEGIN CONCURRENT            COMMIT, or a statement that runs once ▼
//! Idle ┼──────────────────► Concurrent ────────────────────────────────► Locked
//!      │                        │ a read that cannot be compared          ▲ ▲
//!      │                        └────────► Unrepeatable ── first write ───┘ │
//!      ├──────────────────────────── BEGIN IMMEDIATE ───────────────────────┤
//!      └── READ COMMITTED ─► Parking ── what no log can repeat ─────────────┘
//! ```
//!
//! A yielding transaction is `Deferred`. Only the store knows whether it still has its lock.
//!
//! COMMIT and ROLLBACK lead back to `Idle`. A failure that rolls the transaction back leads to
//! `Aborted`, unless the failed statement was the COMMIT or ROLLBACK itself. A COMMIT that does not
//! get the lock in time, or violates a deferred foreign key, leaves the transaction open.
//!
//! In `Aborted`, every statement fails, also one that the client had already sent. A new BEGIN ends
//! that state too; the Python client requires a rollback or a commit first. [`Abort`] decides what
//! these statements are told.

use std::mem;

use dqlite_proto::sql::{self, StatementKind};
use dqlite_proto::transaction_status::WriteLock;
use dqlite_proto::{Failure, TransactionStatus};
use dqlite_store::{ConcurrentRegistration, Counts};

use super::abort::{Abort, Reported};
use super::history::{History, Reads, Reply, Run};
use super::locking::log::Log;

#[derive(Default)]
pub(super) enum Transaction {
    /// No transaction is open, so each statement commits on its own.
    #[default]
    Idle,
    /// The transaction has only read. Its first write takes the write lock.
    Deferred(Reads),
    /// The transaction has begun with `BEGIN CONCURRENT`, and can run a second time.
    Concurrent(Concurrent),
    /// The transaction has begun with `BEGIN CONCURRENT`, has only read, and cannot run a second
    /// time. It goes on as a deferred one. But a failed upgrade is a conflict, and rolls it back.
    Unrepeatable {
        reads: Reads,
        registration: ConcurrentRegistration,
    },
    /// The transaction locks rows, and has the write lock only while a statement writes.
    Parking(Box<Log>),
    /// The transaction has the write lock.
    Locked,
    /// A failure has rolled the transaction back, and the client has not ended it yet.
    ///
    /// SQLite is in autocommit mode by now. The client may have sent more statements, or may not
    /// have noticed the rollback. Of `BEGIN; debit; credit; COMMIT`, the credit would then commit
    /// alone. So the session refuses statements until the client ends the transaction, as
    /// PostgreSQL does.
    Aborted(Abort),
}

pub(super) struct Concurrent {
    pub(super) phase: Phase,
    pub(super) history: History,
    pub(super) at_begin: SessionValues,
    /// Keeps the reserved rowids until the second run has inserted their rows.
    registration: ConcurrentRegistration,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    /// The transaction has not written.
    Reading,
    /// The private pages have exactly the writes of the history.
    Private,
    /// The private pages may have the writes of a statement that is not in the history. That
    /// statement has not got the lock in time, and no other statement may see those writes.
    NeedsLock,
}

/// What statements can read from the session, and a rollback does not restore.
#[derive(Clone, Copy)]
pub(super) struct SessionValues {
    pub(super) last_insert_rowid: i64,
    pub(super) counts: Counts,
    /// `PRAGMA defer_foreign_keys`, which a rollback switches off.
    pub(super) defers_foreign_keys: bool,
}

impl Transaction {
    /// The state after a statement has failed with `cause`, and has rolled the transaction back.
    pub(super) fn aborted_by(cause: &Failure) -> Self {
        Self::Aborted(Abort::new(cause.clone(), Reported::ToStatement))
    }

    /// The state as the client knows it.
    pub(super) const fn status(&self) -> TransactionStatus {
        match self {
            Self::Idle => TransactionStatus::Idle,
            Self::Aborted(_) => TransactionStatus::Aborted,
            Self::Deferred(_)
            | Self::Concurrent(_)
            | Self::Unrepeatable { .. }
            | Self::Parking(_)
            | Self::Locked => TransactionStatus::Open,
        }
    }

    /// When an open transaction that lacks the write lock will take it.
    pub(super) const fn next_lock(&self) -> WriteLock {
        match self {
            Self::Concurrent(concurrent) => match concurrent.phase {
                Phase::Reading => WriteLock::NotNeeded,
                Phase::Private | Phase::NeedsLock => WriteLock::AtCommit,
            },
            Self::Parking(_) => WriteLock::ForEachWrite,
            _ => WriteLock::AtFirstWrite,
        }
    }

    /// Returns true if a second run will compare the rows of the next query.
    pub(super) const fn has_history(&self) -> bool {
        matches!(
            self,
            Self::Deferred(Reads::Repeatable(_)) | Self::Concurrent(_)
        )
    }

    /// Returns true if the transaction has begun with `BEGIN CONCURRENT`, and lacks the write lock.
    pub(super) const fn is_optimistic(&self) -> bool {
        matches!(self, Self::Concurrent(_) | Self::Unrepeatable { .. })
    }

    /// Records which reply has carried the failure, if the transaction is aborted.
    pub(super) const fn set_reported(&mut self, reported: Reported) {
        if let Self::Aborted(abort) = self {
            abort.set_reported(reported);
        }
    }

    /// Returns true if the statement is the ROLLBACK of an aborted transaction, which SQLite must
    /// not run. The COMMIT of an aborted transaction fails. Both end the transaction.
    pub(super) fn end_aborted(&mut self, sql: &str) -> Result<bool, Failure> {
        let Self::Aborted(abort) = self else {
            return Ok(false);
        };

        match kind(sql) {
            Some(StatementKind::Rollback) => {
                *self = Self::Idle;
                Ok(true)
            }
            Some(StatementKind::Commit) => {
                let failure = abort.failed_commit();
                *self = Self::Idle;
                Err(failure)
            }
            _ => Ok(false),
        }
    }

    /// Records a statement after which a transaction is open that has not written. The first such
    /// statement is the BEGIN or SAVEPOINT that opens the transaction.
    pub(super) fn record_read(&mut self, kind: StatementKind, run: Run<'_>, rows: Option<Reply>) {
        if self.status() != TransactionStatus::Open {
            *self = Self::Deferred(Reads::Repeatable(History::default()));
        }
        self.change_reads(|reads| reads.with(kind, run, rows));
    }

    /// Records that the client has learnt something that no second run can compare.
    pub(super) fn forget_steps(&mut self) {
        self.change_reads(Reads::without_steps);
    }

    /// Makes the transaction that `BEGIN CONCURRENT` has just opened a concurrent one.
    pub(super) fn make_concurrent(
        &mut self,
        at_begin: SessionValues,
        registration: ConcurrentRegistration,
    ) {
        if let Self::Deferred(Reads::Repeatable(history)) = self {
            *self = Self::Concurrent(Concurrent {
                phase: Phase::Reading,
                history: mem::take(history),
                at_begin,
                registration,
            });
        }
    }

    /// Follows SQLite at the end of a statement. `before` is the status at the start of the
    /// statement, and `is_open` tells whether SQLite has a transaction now.
    pub(super) fn end_statement(
        &mut self,
        before: TransactionStatus,
        sql: &str,
        failure: Option<&Failure>,
        is_open: bool,
    ) {
        use StatementKind::{Commit, Rollback};

        if is_open {
            if self.status() != TransactionStatus::Open {
                // A failed statement has left a transaction open, and no history has its BEGIN.
                *self = Self::Deferred(Reads::Unknown);
            }
            return;
        }

        *self = match (before, failure) {
            // The first failure stays the cause, also after a failed BEGIN.
            (TransactionStatus::Aborted, _) if matches!(self, Self::Aborted(_)) => return,
            (TransactionStatus::Idle, _) | (_, None) => Self::Idle,
            // No statement of the transaction can follow its end, even if the end has failed.
            (TransactionStatus::Open, _) if matches!(kind(sql), Some(Commit | Rollback)) => {
                Self::Idle
            }
            (_, Some(failure)) => Self::aborted_by(failure),
        };
    }

    fn change_reads(&mut self, change: impl FnOnce(Reads) -> Reads) {
        *self = match mem::take(self) {
            Self::Deferred(reads) => Self::Deferred(change(reads)),
            Self::Concurrent(concurrent) => concurrent.change_reads(change),
            Self::Unrepeatable {
                reads,
                registration,
            } => Self::Unrepeatable {
                reads: change(reads),
                registration,
            },
            without_reads @ (Self::Idle | Self::Parking(_) | Self::Locked | Self::Aborted(_)) => {
                without_reads
            }
        };
    }
}

impl Concurrent {
    fn change_reads(self, change: impl FnOnce(Reads) -> Reads) -> Transaction {
        // Only the history can turn private writes into real ones, so the history must stay then.
        debug_assert_eq!(self.phase, Phase::Reading, "the transaction has written");

        match change(Reads::Repeatable(self.history)) {
            Reads::Repeatable(history) => Transaction::Concurrent(Self { history, ..self }),
            reads => Transaction::Unrepeatable {
                reads,
                registration: self.registration,
            },
        }
    }
}

fn kind(sql: &str) -> Option<StatementKind> {
    sql::statements(sql).next().map(|first| first.kind)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::session::failures::refused;

    #[test]
    fn only_a_failure_inside_a_transaction_aborts_it() {
        use TransactionStatus::{Aborted, Idle, Open};

        for (before, sql, has_succeeded, expected) in [
            (Idle, "INSERT INTO t VALUES (1)", false, Idle),
            (Idle, "BEGIN IMMEDIATE", false, Idle),
            (Open, "INSERT OR ROLLBACK INTO t VALUES (1)", false, Aborted),
            (Open, "RELEASE outermost", true, Idle),
            (Open, "COMMIT", true, Idle),
            (Open, "COMMIT", false, Idle),
            (Aborted, "BEGIN IMMEDIATE", false, Aborted),
            (Aborted, "COMMIT nonsense", false, Aborted),
        ] {
            let mut transaction = Transaction::Locked;
            let failure = (!has_succeeded).then(|| refused("a test"));
            transaction.end_statement(before, sql, failure.as_ref(), false);
            assert_eq!(transaction.status(), expected, "{before:?}, {sql}");
        }
    }
}
