//! The program that calls a client: its statements, and what it expects of their results. PURE.

use std::collections::VecDeque;

use dqlite_proto::outcome::Effect;

pub(super) const LAST_ROW: &str = "SELECT coalesce(max(number), 0) FROM log";
/// Begins a transaction that reads before it writes.
pub(super) const BEGIN_UPDATE: &str = "BEGIN DEFERRED";
pub(super) const ROLLBACK: &str = "ROLLBACK";

/// A write, a read, or a transaction.
pub(super) struct Task {
    /// The first one is the running statement.
    statements: VecDeque<String>,
    /// The value that it inserts.
    pub(super) value: Option<i64>,
    pub(super) in_transaction: bool,
    /// The result of its queries.
    pub(super) seen_row: Option<i64>,
    /// True after an error. Only a ROLLBACK may succeed then.
    pub(super) has_failed: bool,
}

impl Task {
    pub(super) fn draw(random: &mut fastrand::Rng, value: i64) -> Self {
        let insert = format!("INSERT INTO log (value) VALUES ({value})");
        let (statements, value): (&[&str], _) = match random.u8(..12) {
            0..6 => (&[&insert], Some(value)),
            6..8 => (&["BEGIN IMMEDIATE", &insert, "COMMIT"], Some(value)),
            8..10 => (&[BEGIN_UPDATE, LAST_ROW, &insert, "COMMIT"], Some(value)),
            10 => (&["BEGIN", LAST_ROW, LAST_ROW, "COMMIT"], None),
            _ => (&[LAST_ROW], None),
        };

        Self {
            statements: statements.iter().map(ToString::to_string).collect(),
            value,
            in_transaction: false,
            seen_row: None,
            has_failed: false,
        }
    }

    pub(super) fn sql(&self) -> &str {
        &self.statements[0]
    }

    pub(super) fn effect(&self) -> Effect {
        match self.value {
            Some(_) if self.sql() == "COMMIT" => Effect::Commit,
            Some(_) if self.sql().starts_with("INSERT") => Effect::Write,
            _ => Effect::Read,
        }
    }

    pub(super) fn is_last(&self) -> bool {
        self.statements.len() == 1
    }

    pub(super) fn is_done(&self) -> bool {
        self.statements.is_empty()
    }

    /// Follows a statement whose reply has this row.
    pub(super) fn succeed(&mut self, row: i64) {
        let sql = self.statements.pop_front().expect("a statement has run");
        assert!(
            !self.has_failed || sql == ROLLBACK,
            "{sql} has run after the loss of its transaction"
        );
        self.in_transaction = !self.is_done();

        if sql == LAST_ROW {
            let first = *self.seen_row.get_or_insert(row);
            assert_eq!(row, first, "a transaction has seen two states");
        } else if let Some(seen) = self.seen_row.filter(|_| sql.starts_with("INSERT")) {
            assert_eq!(
                row,
                seen + 1,
                "a transaction has written after a stale read"
            );
        }
    }

    /// Follows a statement that has failed. A program that `ignores` the error sends the next
    /// statement. Any other one ends the transaction, if that `is_open`.
    pub(super) fn fail(&mut self, is_open: bool, ignores: bool) {
        let sql = self.statements.pop_front().expect("a statement has run");
        self.has_failed = true;
        if ignores && is_open && !self.is_done() {
            return;
        }

        self.statements.clear();
        if is_open && sql != ROLLBACK {
            self.statements.push_back(ROLLBACK.to_owned());
        }
    }
}
