//! What an import has added to an existing table.
//!
//! The transaction that adds the rows also stores this result, and the end of the import drops it.
//! So a run that comes in between reports the same numbers as the run that has added the rows.

use std::time::Duration;

use dqlite_client::blocking::{Connection, Transaction};
use dqlite_client::{Config, Error};
use dqlite_proto::{Params, ValueRef};

use super::tables::exists;
use super::target::remove_position;
use crate::cli::exit_status::ExitStatus;
use crate::cli::failure::{Failure, Result};
use crate::cli::retry::patiently;
use crate::file::partial;
use crate::file::schema::{RESULT_PREFIX, STATE_TABLE, quoted};

/// The end of the message of a signal, once the commit that removes the position may be sent.
pub(super) const CHECK_BEFORE_NEXT_RUN: &str = ". The copy is complete. Run the command again only \
    if the table _dqlite_import still has the row of this import";

/// The result of adding rows to an existing table.
#[derive(Clone, Debug, Default)]
pub(crate) struct Added {
    /// The rows that the table has stored. It may ignore others, as with `ON CONFLICT IGNORE`.
    /// For a view, the rows that its triggers did not refuse.
    pub(crate) rows: u64,
    /// The rows of a wrong length, and those that the table has refused.
    pub(crate) skipped: u64,
    /// The lines that the table has refused, with the reasons.
    pub(crate) refused: Vec<(i64, String)>,
    /// True if the table has a trigger and stayed empty. The trigger may have moved the rows.
    pub(crate) stayed_empty: bool,
}

impl Added {
    /// Stores one row with the totals, and one row for each refused line.
    pub(super) fn store(&self, transaction: &mut Transaction<'_>, table: &str) -> Result<()> {
        Self::remove(transaction, table)?;
        let result = quoted(&result_table(table));
        let create = format!("CREATE TABLE {result} (rows, skipped, stayed_empty, line, reason)");
        transaction.execute(&create, ())?;

        let numbers = (
            self.rows.cast_signed(),
            self.skipped.cast_signed(),
            i64::from(self.stayed_empty),
        );
        let insert = format!("INSERT INTO {result} (rows, skipped, stayed_empty) VALUES (?, ?, ?)");
        transaction.execute(&insert, numbers)?;

        let mut lines = Vec::new();
        for (line, reason) in &self.refused {
            let mut params = Params::new();
            for value in [ValueRef::Integer(*line), ValueRef::Text(reason.as_bytes())] {
                params.push(value).map_err(Error::from)?;
            }
            lines.push(params);
        }
        if !lines.is_empty() {
            let insert = format!("INSERT INTO {result} (line, reason) VALUES (?, ?)");
            transaction.insert_many(&insert, lines)?;
        }
        Ok(())
    }

    /// Returns `None` if somebody has dropped the result.
    pub(crate) fn read(transaction: &mut Transaction<'_>, table: &str) -> Result<Option<Self>> {
        let result = result_table(table);
        if !exists(transaction, &result)? {
            return Ok(None);
        }
        let result = quoted(&result);

        let numbers =
            format!("SELECT rows, skipped, stayed_empty FROM {result} WHERE line IS NULL");
        let found = transaction.query_opt_as::<(i64, i64, i64)>(&numbers, ())?;
        let Some((rows, skipped, stayed_empty)) = found else {
            return Ok(None);
        };
        let lines = format!("SELECT line, reason FROM {result} WHERE line NOT NULL ORDER BY line");
        Ok(Some(Self {
            rows: rows.unsigned_abs(),
            skipped: skipped.unsigned_abs(),
            refused: transaction.query_as(&lines, ())?,
            stayed_empty: stayed_empty != 0,
        }))
    }

    pub(super) fn remove(transaction: &mut Transaction<'_>, table: &str) -> Result<()> {
        let sql = format!("DROP TABLE IF EXISTS {}", quoted(&result_table(table)));
        transaction.execute(&sql, ())?;
        Ok(())
    }
}

/// Ends the imports with these ids, which have added their rows to `table` in an earlier run.
pub(crate) fn finish(config: &Config, ids: &[&str], table: &str, patience: Duration) -> Result<()> {
    partial::say_at_signals(CHECK_BEFORE_NEXT_RUN);

    let mut may_have_ended = false;
    let ended = patiently(patience, || {
        let mut connection = Connection::open(config)?;
        let mut transaction = connection.transaction()?;
        Added::remove(&mut transaction, table)?;
        for id in ids {
            remove_position(&mut transaction, id)?;
        }

        let committed = transaction.commit().map_err(Failure::from);
        if let Err(failure) = &committed {
            may_have_ended |= failure.status == ExitStatus::OutcomeUnknown;
        }
        committed
    });

    match ended {
        Ok(()) => Ok(()),
        Err(failure) if may_have_ended => Err(unknown_end(&failure)),
        Err(failure) => {
            Err(failure.followed_by("An earlier run has added the rows; the same command finishes"))
        }
    }
}

/// The failure of an import that may have removed its position. Without the position, a second run
/// would add all rows to an existing table again.
pub(super) fn unknown_end(failure: &Failure) -> Failure {
    let text = format!(
        "{failure}\nThe copy is complete, but the outcome of the last commit is unknown. Run the \
         command again only if the table {STATE_TABLE} still has the row of this import"
    );
    Failure::new(ExitStatus::OutcomeUnknown, text)
}

fn result_table(table: &str) -> String {
    format!("{RESULT_PREFIX}{table}")
}
