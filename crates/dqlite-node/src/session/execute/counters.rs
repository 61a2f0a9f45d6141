//! Counts what the statements of one request have done. PURE.

use std::cell::Cell;
use std::time::Duration;

use crate::status::statement_totals::{Conflict, RequestStatistics};

/// What has happened since the last statistics.
#[derive(Default)]
pub(super) struct Counters {
    returned_rows: Cell<u64>,
    /// The session's total of changed rows at the last statistics.
    total_changes: Cell<u64>,
    took_lock_early: Cell<bool>,
    conflict: Cell<Option<Conflict>>,
}

impl Counters {
    pub(super) fn count_rows(&self, rows: u64) {
        self.returned_rows.update(|earlier| earlier + rows);
    }

    /// A concurrent transaction has taken the write lock before its COMMIT.
    pub(super) fn count_early_lock(&self) {
        self.took_lock_early.set(true);
    }

    /// `sql` is the statement whose result has changed, if the node knows it.
    pub(super) fn count_conflict(&self, sql: Option<&str>) {
        let sql = sql.map(Box::from);
        self.conflict.set(Some(Conflict { sql }));
    }

    /// Returns the statistics, and begins to count anew.
    pub(super) fn take(
        &self,
        total_changes: u64,
        lock_wait: Duration,
        has_failed: bool,
    ) -> RequestStatistics {
        // A conflict sets the total back to its value at BEGIN.
        let earlier_changes = self.total_changes.replace(total_changes);
        let changed_rows = total_changes.saturating_sub(earlier_changes);

        // The rows of `UPDATE ... RETURNING` count once.
        let rows = match self.returned_rows.take() {
            0 => changed_rows,
            returned_rows => returned_rows,
        };

        RequestStatistics {
            has_failed,
            rows,
            lock_wait,
            took_lock_early: self.took_lock_early.take(),
            conflict: self.conflict.take(),
        }
    }
}
