//! Adds the rows of the staging table to an existing table.
//!
//! Rows go in strictly in the order of the file. A refused row is never tried again later, because
//! with `ON CONFLICT REPLACE` it would overwrite the row of a later line.

use dqlite_client::FailureKind;
use dqlite_client::blocking::Transaction;
use dqlite_proto::Code;

use super::STATEMENT_TIMEOUT;
use super::added::Added;
use super::target::is_empty_table;
use crate::cli::failure::{Failure, Result};
use crate::column::declared::is_view;
use crate::file::schema::quoted;
use crate::import::text::loaded::Appended;
use crate::import::text::target::TargetColumn;

/// The lines that are added to an existing table by one statement.
const APPENDED_LINES: i64 = 1 << 20;

/// What the table has done with all rows.
pub(super) enum Outcome {
    Added(Added),
    /// The import cannot go on, for this reason. The transaction must not be committed.
    Refused(String),
}

/// What the table has done with the rows of one statement.
enum Tried {
    Stored(u64),
    /// Nothing of the statement is left.
    Refused(String),
    /// `RAISE(ROLLBACK)` or `ON CONFLICT ROLLBACK` has ended the transaction.
    RolledBack(String),
}

/// Inserts the `staged` rows. Smaller and smaller parts find the lines that the table refuses.
pub(super) fn add_rows(
    transaction: &mut Transaction<'_>,
    to: &Appended,
    staged: u64,
) -> Result<Outcome> {
    // The file was read for these columns. A row staged for INTEGER has lost the 0 of 01067.
    let present = TargetColumn::all(transaction, &to.table)?;
    if !to.columns.iter().all(|column| present.contains(column)) {
        return Ok(Outcome::Refused(format!(
            "the table {} was dropped during the import, or its columns have changed. Nothing was \
             imported. Run the command again",
            to.table
        )));
    }

    let staging = quoted(&to.staging);
    let insert = insert_statement(to);
    let last = format!("SELECT coalesce(max(line), 0) FROM {staging}");
    let last: i64 = transaction.query_scalar(&last, ())?;

    let mut added = Added::default();
    let (mut after, mut lines) = (0, APPENDED_LINES);
    while after < last {
        let until = after + lines;
        match try_lines(transaction, &insert, after, until)? {
            Tried::Stored(rows) => {
                added.rows += rows;
                (after, lines) = (until, (lines * 2).min(APPENDED_LINES));
            }
            Tried::Refused(_) if lines > 1 => lines = (lines / 8).max(1),
            Tried::Refused(reason) if to.skips => {
                added.refused.push((until, reason));
                after = until;
            }
            Tried::Refused(reason) => {
                let text = format!("line {until}: {reason}. Nothing was imported");
                return Ok(Outcome::Refused(text));
            }
            Tried::RolledBack(reason) => {
                return Ok(Outcome::Refused(format!(
                    "lines {} to {}: {reason}. Nothing was imported. The table answers a row with \
                     ROLLBACK, so that row cannot be skipped. Correct it or remove it",
                    after + 1,
                    until.min(last)
                )));
            }
        }
    }

    let refused = added.refused.len() as u64;
    added.skipped = to.misfits + refused;

    // SQLite counts no changes for a view, so each row that its triggers did not refuse counts.
    if is_view(transaction, &to.table)? {
        added.rows = staged.saturating_sub(refused);
    }
    added.stayed_empty =
        has_trigger(transaction, &to.table)? && is_empty_table(transaction, &to.table)?;
    Ok(Outcome::Added(added))
}

/// The statement that inserts the lines after its first parameter, up to its second one.
fn insert_statement(to: &Appended) -> String {
    let columns: Vec<String> = to.columns.iter().map(|it| quoted(&it.name)).collect();
    let staged: Vec<String> = (0..columns.len()).map(|at| format!("c{at}")).collect();
    format!(
        "INSERT INTO {} ({}) SELECT {} FROM {} WHERE line > ? AND line <= ? ORDER BY line",
        quoted(&to.table),
        columns.join(", "),
        staged.join(", "),
        quoted(&to.staging)
    )
}

fn has_trigger(transaction: &mut Transaction<'_>, table: &str) -> Result<bool> {
    let sql = "SELECT count(*) FROM sqlite_schema \
               WHERE type = 'trigger' AND tbl_name = ? COLLATE NOCASE";
    Ok(transaction.query_scalar::<i64>(sql, (table,))? > 0)
}

/// Inserts some lines in a savepoint. Without that, a statement that fails by `RAISE(FAIL)` or
/// `ON CONFLICT FAIL` would keep its earlier rows, and the next try would add them again.
fn try_lines(
    transaction: &mut Transaction<'_>,
    insert: &str,
    after: i64,
    until: i64,
) -> Result<Tried> {
    transaction.execute("SAVEPOINT lines", ())?;
    let inserted = transaction
        .within(STATEMENT_TIMEOUT)
        .execute(insert, (after, until));
    let error = match inserted {
        Ok(done) => {
            transaction.execute("RELEASE lines", ())?;
            return Ok(Tried::Stored(done.rows_affected));
        }
        Err(error) => error,
    };

    let mut reason = match (error.failure_kind(), error.failure()) {
        (Some(FailureKind::Constraint | FailureKind::Mismatch), Some(failure)) => {
            failure.message.clone()
        }
        _ => return Err(error.into()),
    };
    if error.code() == Some(Code::CONSTRAINT_FOREIGNKEY) {
        reason.push_str(" (a parent row in a later line does not count)");
    }

    let undone = transaction
        .within(STATEMENT_TIMEOUT)
        .execute("ROLLBACK TO lines", ());
    match undone.map_err(Failure::from) {
        Ok(_) => {
            transaction.execute("RELEASE lines", ())?;
            Ok(Tried::Refused(reason))
        }
        Err(failure) if failure.is_transient() => Err(failure),
        Err(_) => Ok(Tried::RolledBack(reason)),
    }
}
