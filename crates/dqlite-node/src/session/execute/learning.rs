//! Tells the node how the concurrent transactions of one session begin and end.
//!
//! [`statement_conflicts`](crate::status::statement_conflicts) decides from that which
//! transactions take the write lock at their start. A group is the first statement after the token,
//! without its values, and needs at least eight conflicts. Each node learns for itself and for each
//! database, and only for the statements whose totals it keeps.
//!
//! A transaction stops waiting for its learned lock if one holder keeps the lock for 250 ms. If
//! that is a learned lock too, the holder loses it. While the lock changes hands, the wait can last
//! for `busy_timeout`, or a quarter of `statement_timeout`.

use std::cell::{Cell, RefCell};
use std::sync::Arc;
use std::time::Instant;

use dqlite_store::LockOutcome;

use crate::status::statement_conflicts::{Ending, Start};
use crate::status::statement_totals::{StatementFinder, Totals};

pub(super) struct Learning<'a> {
    statements: RefCell<StatementFinder<'a>>,
    stage: Cell<Stage>,
}

#[derive(Default)]
enum Stage {
    /// The session has no transaction that could teach anything.
    #[default]
    Idle,
    /// The transaction has no statement yet, except for its BEGIN, its token and savepoints.
    Begun,
    /// The transaction has run its first statement, which has these totals.
    Started(Arc<Totals>, Start),
}

impl<'a> Learning<'a> {
    pub(super) fn new(statements: StatementFinder<'a>) -> Self {
        Self {
            statements: RefCell::new(statements),
            stage: Cell::default(),
        }
    }

    /// Call this after `BEGIN CONCURRENT`.
    pub(super) fn begin_transaction(&self) {
        self.stage.set(Stage::Begun);
    }

    /// Call this before each statement. If it is the first one, and should run under the write
    /// lock, the result has its totals.
    pub(super) fn advises_lock(&self, sql: &str) -> Option<Arc<Totals>> {
        let stage = self.stage.take();
        if !matches!(stage, Stage::Begun) {
            self.stage.set(stage);
            return None;
        }

        let totals = self.statements.borrow_mut().find(sql);
        let start = totals.record.lock().begin(Instant::now());
        let advice = (start == Start::Locked).then(|| Arc::clone(&totals));
        self.stage.set(Stage::Started(totals, start));
        advice
    }

    /// Call this when the transaction has ended, or has got the lock for good. Only the first call
    /// counts.
    pub(super) fn end_transaction(&self, ending: Ending) {
        if let Stage::Started(totals, start) = self.stage.take() {
            totals.record.lock().end(start, ending, Instant::now());
        }
    }
}

/// The ending of a transaction without a conflict, by the outcome of its learned lock.
pub(super) const fn ending_without_conflict(outcome: Option<LockOutcome>) -> Ending {
    match outcome {
        None | Some(LockOutcome::Used) => Ending::NoConflict,
        Some(LockOutcome::Unused) => Ending::UnusedLock,
        Some(LockOutcome::Revoked) => Ending::RevokedLock,
    }
}
