//! Adds the rows of the staging table to an existing table.

use std::mem;

use dqlite_client::blocking::Transaction;
use dqlite_client::{Error, FailureKind};
use dqlite_proto::Code;

use super::STATEMENT_TIMEOUT;
use super::added::Added;
use super::target::is_empty_table;
use crate::cli::failure::{Failure, Result};
use crate::file::schema::quoted;
use crate::import::text::loaded::Appended;
use crate::import::text::target::TargetColumn;

/// The lines that are added to an existing table by one statement.
const APPENDED_LINES: i64 = 1 << 20;
/// The most lines that one statement lists by their numbers.
const MAX_LISTED_LINES: usize = 100_000;
/// An import that cannot skip rows stops its search for the bad line at so many waiting lines.
const MAX_WAITING_LINES: usize = 1000;

/// What the table has done with all rows.
pub(super) enum Outcome {
    Added(Added),
    /// The import cannot go on, for this reason. The transaction must not be committed.
    Refused(String),
}

/// What the table has done with the rows of one statement.
enum Tried {
    Stored,
    /// Nothing of the statement is left.
    Refused(Refusal),
}

struct Refusal {
    reason: String,
    /// True for a foreign key that a later line may still satisfy.
    may_wait: bool,
}

/// Why no further statement is run.
enum Stop {
    Refused(String),
    Failed(Failure),
}

/// The transaction that adds the rows.
struct Adding<'a, 't> {
    transaction: &'a mut Transaction<'t>,
    to: &'a Appended,
    is_view: bool,
    /// True if a row may refer to the row of another line.
    may_refer_to_itself: bool,
    added: Added,
    /// The lines that lack the row to which they refer, with the reasons.
    waiting: Vec<(i64, String)>,
}

impl From<Error> for Stop {
    fn from(error: Error) -> Self {
        Self::Failed(error.into())
    }
}

/// Inserts the staged rows, and finds the lines that the table refuses.
pub(super) fn add_rows(transaction: &mut Transaction<'_>, to: &Appended) -> Result<Outcome> {
    // The file was read for these columns. A row staged for INTEGER has lost the 0 of 01067.
    let present = TargetColumn::all(transaction, &to.table)?;
    if !to.columns.iter().all(|column| present.contains(column)) {
        return Ok(Outcome::Refused(format!(
            "the table {} was dropped during the import, or its columns have changed. Nothing was \
             imported. Run the command again",
            to.table
        )));
    }

    let table = (to.table.as_str(),);
    let views =
        "SELECT count(*) FROM sqlite_schema WHERE type = 'view' AND name = ? COLLATE NOCASE";
    let is_view = transaction.query_scalar::<i64>(views, table)? > 0;
    let own_keys =
        "SELECT count(*) FROM pragma_foreign_key_list(?1) WHERE \"table\" = ?1 COLLATE NOCASE";
    let may_refer_to_itself = is_view || transaction.query_scalar::<i64>(own_keys, table)? > 0;

    let mut adding = Adding {
        transaction,
        to,
        is_view,
        may_refer_to_itself,
        added: Added::default(),
        waiting: Vec::new(),
    };
    match adding.add_in_order().and_then(|()| adding.add_waiting()) {
        Ok(()) => {}
        Err(Stop::Refused(text)) => return Ok(Outcome::Refused(text)),
        Err(Stop::Failed(failure)) => return Err(failure),
    }

    let mut added = adding.added;
    added.refused.sort_unstable();
    added.skipped = to.misfits + added.refused.len() as u64;
    added.stayed_empty =
        has_trigger(transaction, &to.table)? && is_empty_table(transaction, &to.table)?;
    Ok(Outcome::Added(added))
}

impl Adding<'_, '_> {
    /// Tries all lines. Smaller and smaller parts find those that the table refuses.
    fn add_in_order(&mut self) -> Result<(), Stop> {
        let staging = quoted(&self.to.staging);
        let last = format!("SELECT coalesce(max(line), 0) FROM {staging}");
        let last: i64 = self.transaction.query_scalar(&last, ())?;

        let (mut after, mut lines) = (0, APPENDED_LINES);
        let mut first_refusal = None;
        while after < last {
            let (first, until) = (after + 1, last.min(after + lines));
            match self.try_lines(&format!("BETWEEN {first} AND {until}"), first, until)? {
                Tried::Stored => (after, lines) = (until, (lines * 2).min(APPENDED_LINES)),
                Tried::Refused(Refusal { reason, .. }) if lines > 1 => {
                    first_refusal.get_or_insert((first, until, reason));
                    lines = (lines / 8).max(1);
                }
                Tried::Refused(refusal) => {
                    self.note_refused(until, refusal)?;
                    after = until;
                }
            }

            if !self.to.skips
                && self.waiting.len() > MAX_WAITING_LINES
                && let Some((first, until, reason)) = &first_refusal
            {
                let text = format!("lines {first} to {until}: {reason}. Nothing was imported");
                return Err(Stop::Refused(text));
            }
        }
        Ok(())
    }

    /// Tries the waiting lines again, until the table takes no more of them.
    fn add_waiting(&mut self) -> Result<(), Stop> {
        while !self.waiting.is_empty() {
            if self.add_waiting_at_once()? {
                return Ok(());
            }

            // If each row refers to the next one, one round in reverse order adds them all.
            let round = mem::take(&mut self.waiting);
            for &(line, _) in round.iter().rev() {
                if let Tried::Refused(refusal) = self.try_lines(&format!("= {line}"), line, line)? {
                    self.note_refused(line, refusal)?;
                }
            }
            if self.waiting.len() == round.len() {
                break;
            }
        }

        self.waiting.sort_unstable();
        for (line, reason) in mem::take(&mut self.waiting) {
            self.leave_out(line, reason)?;
        }
        Ok(())
    }

    /// Rows that refer to each other need one statement. Returns true if the table takes them all.
    fn add_waiting_at_once(&mut self) -> Result<bool, Stop> {
        if self.waiting.len() > MAX_LISTED_LINES {
            return Ok(false);
        }

        let mut lines: Vec<i64> = self.waiting.iter().map(|(line, _)| *line).collect();
        lines.sort_unstable();
        let (first, last) = (lines[0], lines[lines.len() - 1]);
        let listed: Vec<String> = lines.iter().map(i64::to_string).collect();
        let tried = self.try_lines(&format!("IN ({})", listed.join(",")), first, last)?;
        Ok(matches!(tried, Tried::Stored))
    }

    fn note_refused(&mut self, line: i64, refusal: Refusal) -> Result<(), Stop> {
        if refusal.may_wait {
            self.waiting.push((line, refusal.reason));
            return Ok(());
        }
        self.leave_out(line, refusal.reason)
    }

    fn leave_out(&mut self, line: i64, reason: String) -> Result<(), Stop> {
        if !self.to.skips {
            let text = format!("line {line}: {reason}. Nothing was imported");
            return Err(Stop::Refused(text));
        }
        self.added.refused.push((line, reason));
        Ok(())
    }

    /// Inserts the lines whose numbers meet a condition, and lie between `first` and `last`.
    ///
    /// Without the savepoint, a statement that fails by `RAISE(FAIL)` or `ON CONFLICT FAIL` would
    /// keep its earlier rows, and the next try would add them again.
    fn try_lines(&mut self, condition: &str, first: i64, last: i64) -> Result<Tried, Stop> {
        self.transaction.execute("SAVEPOINT lines", ())?;
        let error = match self.insert(condition) {
            Ok(rows) => {
                self.transaction.execute("RELEASE lines", ())?;
                self.added.rows += rows;
                return Ok(Tried::Stored);
            }
            Err(error) => error,
        };

        let reason = match (error.failure_kind(), error.failure()) {
            (Some(FailureKind::Constraint | FailureKind::Mismatch), Some(failure)) => {
                failure.message.clone()
            }
            _ => return Err(error.into()),
        };
        let lacks_parent = error.code() == Some(Code::CONSTRAINT_FOREIGNKEY);
        let may_wait = lacks_parent && self.may_refer_to_itself;

        let transaction = self.transaction.within(STATEMENT_TIMEOUT);
        let undone = transaction.execute("ROLLBACK TO lines", ());
        match undone.map_err(Failure::from) {
            Ok(_) => {
                self.transaction.execute("RELEASE lines", ())?;
                Ok(Tried::Refused(Refusal { reason, may_wait }))
            }
            Err(failure) if failure.is_transient() => Err(Stop::Failed(failure)),
            // `RAISE(ROLLBACK)` or `ON CONFLICT ROLLBACK` has ended the transaction.
            Err(_) => Err(Stop::Refused(format!(
                "lines {first} to {last}: {reason}. Nothing was imported. The table answers a row \
                 with ROLLBACK, so that row cannot be skipped. Correct it or remove it"
            ))),
        }
    }

    /// Returns the number of rows that the table has stored.
    fn insert(&mut self, condition: &str) -> Result<u64, Error> {
        let to = self.to;
        let columns: Vec<String> = to.columns.iter().map(|it| quoted(&it.name)).collect();
        let staged: Vec<String> = (0..columns.len()).map(|at| format!("c{at}")).collect();
        let insert = format!(
            "INSERT INTO {} ({}) SELECT {} FROM {} WHERE line {condition} ORDER BY line",
            quoted(&to.table),
            columns.join(", "),
            staged.join(", "),
            quoted(&to.staging)
        );
        if !self.is_view {
            let transaction = self.transaction.within(STATEMENT_TIMEOUT);
            return Ok(transaction.execute(&insert, ())?.rows_affected);
        }

        // SQLite counts no changes for a view. A row counts if its triggers have changed a table.
        let mut before: i64 = self
            .transaction
            .query_scalar("SELECT total_changes()", ())?;
        let insert = format!("{insert} RETURNING total_changes()");
        let transaction = self.transaction.within(STATEMENT_TIMEOUT);

        let mut rows = 0;
        for row in transaction.query_stream(&insert, ())? {
            let total: i64 = row?.get(0)?;
            rows += u64::from(total > before);
            before = total;
        }
        Ok(rows)
    }
}

fn has_trigger(transaction: &mut Transaction<'_>, table: &str) -> Result<bool> {
    let sql = "SELECT count(*) FROM sqlite_schema \
               WHERE type = 'trigger' AND tbl_name = ? COLLATE NOCASE";
    Ok(transaction.query_scalar::<i64>(sql, (table,))? > 0)
}
