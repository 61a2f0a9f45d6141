//! Carries out the steps that are left, on one connection.

use std::time::Instant;

use dqlite_client::FailureKind;
use dqlite_client::blocking::{Connection, Transaction};

use super::steps::{Position, Step};
use super::target::stored_position;
use super::{ClusterCopy, Existing, STATEMENT_TIMEOUT};
use crate::cli::exit_status::ExitStatus;
use crate::cli::failure::{Context as _, Failure, Result};
use crate::cli::progress::Progress;
use crate::file::database::Database;
use crate::file::partial;
use crate::file::schema::{STATE_TABLE, Table, quoted};
use crate::import::batch::Batch;
use crate::import::compare;
use crate::import::text::loaded::Appended;

/// The lines that are added to an existing table by one statement.
const APPENDED_LINES: i64 = 1 << 20;

/// The steps that are left, on one connection.
pub(super) struct Attempt<'a> {
    pub(super) copy: &'a ClusterCopy<'a>,
    pub(super) steps: &'a [Step<'a>],
    /// The number of rows of each table.
    pub(super) counts: &'a [u64],
    pub(super) progress: &'a mut Progress,
    /// Set when the copy is recorded in the cluster: true if an earlier run did that.
    pub(super) continued: Option<bool>,
    pub(super) refused: Vec<(i64, String)>,
    /// The time of the last commit.
    pub(super) advanced: Instant,
    /// True while it is unknown whether the last step has removed the stored position.
    pub(super) may_have_ended: bool,
}

impl Attempt<'_> {
    pub(super) fn run(&mut self, connection: &mut Connection) -> Result<()> {
        if self.continued.is_none() {
            self.continued = Some(self.copy.start(connection, self.steps.len())?);
        }
        let Some(mut at) = stored_position(connection, self.copy.id)? else {
            // The last step removes the position; its answer was lost.
            return Ok(());
        };
        self.may_have_ended = false;

        let passed = usize::try_from(at.step).unwrap_or(0);
        let finished = self
            .steps
            .iter()
            .take(passed)
            .filter_map(|step| match step {
                Step::Rows(index, ..) => self.counts.get(*index),
                _ => None,
            });
        self.progress.reach(finished.sum::<u64>() + at.rows());

        // Only the process that has added the rows knows which lines the table has refused.
        let has_appended = passed == self.steps.len();
        if let Some(appended) = self.copy.appended
            && appended.skips
            && has_appended
            && self.refused.is_empty()
            && self.continued == Some(true)
        {
            self.progress.note(
                "an earlier run has added the rows, and may have left out some that the table has \
                 refused; this run cannot list them, and counts them as copied",
            );
        }

        for step in self.steps.iter().skip(passed) {
            match step {
                Step::Script(what, statements) => {
                    self.progress.item(what);
                    self.script(connection, at, statements)?;
                }
                Step::Rows(_, table, source) => self.rows(connection, &mut at, table, source)?,
                Step::Numbers => self.numbers(connection, at)?,
                Step::Append(appended) => self.append(connection, at, appended)?,
            }
            at = at.next_step();
        }
        if self.copy.appended.is_none() {
            self.compare(connection)?;
        }
        self.end(connection)
    }

    fn compare(&mut self, connection: &mut Connection) -> Result<()> {
        let copy = self.copy;
        if !copy.options.compares {
            return Ok(());
        }
        let advanced = &mut self.advanced;
        let tables = &copy.schema.tables;
        compare::tables(connection, copy.source, tables, self.progress, || {
            *advanced = Instant::now();
        })
    }

    /// Adds the copied rows to an existing table, all in one transaction. Smaller and smaller parts
    /// find the lines that the table refuses.
    fn append(&mut self, connection: &mut Connection, at: Position, to: &Appended) -> Result<()> {
        self.compare(connection)?;
        let (staging, table) = (quoted(&to.staging), quoted(&to.table));
        let own: Vec<String> = (0..to.columns.len()).map(|at| format!("c{at}")).collect();
        let insert = format!(
            "INSERT INTO {table} ({}) SELECT {} FROM {staging} \
             WHERE line > ? AND line <= ? ORDER BY line",
            to.columns.join(", "),
            own.join(", ")
        );
        let mut transaction = connection.transaction()?;
        self.advance(&mut transaction, at, at.next_step())?;
        let last = format!("SELECT coalesce(max(line), 0) FROM {staging}");
        let last: i64 = transaction.query_scalar(&last, ())?;
        let (mut after, mut lines, mut refused) = (0, APPENDED_LINES, Vec::new());
        while after < last {
            let until = after + lines;
            transaction.within(STATEMENT_TIMEOUT);
            let Err(error) = transaction.execute(&insert, (after, until)) else {
                (after, lines) = (until, (lines * 2).min(APPENDED_LINES));
                continue;
            };
            let is_refusal = matches!(
                error.failure_kind(),
                Some(FailureKind::Constraint | FailureKind::Mismatch)
            );
            if !is_refusal {
                return Err(error.into());
            }
            if lines > 1 {
                lines = (lines / 8).max(1);
                continue;
            }
            let reason = error
                .failure()
                .map_or(String::new(), |failure| failure.message.clone());
            if !to.skips {
                transaction.rollback()?;
                let text = format!("line {until}: {reason}. Nothing was imported");
                self.abandon(connection, &staging).context(&text)?;
                return Err(Failure::failed(text));
            }
            refused.push((until, reason));
            after = until;
        }
        transaction.execute(&format!("DROP TABLE {staging}"), ())?;

        // If only the answer to the commit is lost, the next attempt skips this step.
        self.refused = refused;
        self.commit(transaction)
    }

    /// Removes all traces of a copy whose rows are refused.
    fn abandon(&mut self, connection: &mut Connection, staging: &str) -> Result<()> {
        self.continued = None;

        // Both go at once. A position without its staging table could never continue.
        let mut transaction = connection.transaction()?;
        transaction.within(STATEMENT_TIMEOUT);
        transaction.execute(&format!("DROP TABLE {staging}"), ())?;
        self.remove_position(&mut transaction)?;
        self.commit(transaction)
    }

    /// Runs statements in one transaction.
    fn script(
        &mut self,
        connection: &mut Connection,
        at: Position,
        script: &[String],
    ) -> Result<()> {
        let mut transaction = connection.transaction()?;
        self.advance(&mut transaction, at, at.next_step())?;
        for sql in script {
            let done = transaction.within(STATEMENT_TIMEOUT).execute(sql, ());
            done.context(shortened(sql))?;
        }
        self.commit(transaction)
    }

    /// Sets `user_version` and `application_id`, but not those of a database that was in use.
    fn numbers(&mut self, connection: &mut Connection, at: Position) -> Result<()> {
        let mut transaction = connection.transaction()?;
        self.advance(&mut transaction, at, at.next_step())?;
        for (pragma, value) in self.copy.schema.numbers {
            let present: i64 = transaction.query_scalar(&format!("PRAGMA {pragma}"), ())?;
            let is_free = present == 0 || self.copy.options.existing != Existing::Keep;
            if present != value && is_free {
                transaction.execute(&format!("PRAGMA {pragma} = {value}"), ())?;
            }
        }
        self.commit(transaction)
    }

    /// Copies the rows that are left of a table.
    fn rows(
        &mut self,
        connection: &mut Connection,
        at: &mut Position,
        table: &Table,
        source: &Database,
    ) -> Result<()> {
        self.progress.item(&table.name);
        let mut query = source.prepare(&table.select(at.rows()))?;
        let mut source = query.raw_query();
        loop {
            let batch = Batch::read(&mut source, table.columns.len())?;
            let count = batch.rows;
            let next = match count {
                0 => at.next_step(),
                rows => at.with_rows(rows),
            };
            let mut transaction = connection.transaction()?;
            self.advance(&mut transaction, *at, next)?;
            let inserted = batch.insert(table, &mut transaction);
            inserted.context(format_args!("table {}", table.name))?;
            self.commit(transaction)?;
            self.progress.add(count);
            if count == 0 {
                return Ok(());
            }
            *at = next;
        }
    }

    /// Moves the stored position. Fails if it is not where this process believes it to be.
    fn advance(
        &self,
        transaction: &mut Transaction<'_>,
        from: Position,
        to: Position,
    ) -> Result<()> {
        let sql = format!(
            "UPDATE {STATE_TABLE} SET step = ?, rows = ? WHERE source = ? AND step = ? AND rows = ?"
        );
        let id = self.copy.id;
        let moved = transaction.execute(&sql, (to.step, to.rows, id, from.step, from.rows))?;
        if moved.rows_affected == 1 {
            return Ok(());
        }
        let text = "another process copies the same file into this database. It continues there";
        Err(Failure::failed(text))
    }

    fn commit(&mut self, mut transaction: Transaction<'_>) -> Result<()> {
        transaction.within(STATEMENT_TIMEOUT);
        transaction.commit()?;
        self.advanced = Instant::now();
        Ok(())
    }

    /// Removes the position, and its table if no other copy needs it.
    fn remove_position(&self, transaction: &mut Transaction<'_>) -> Result<()> {
        let sql = format!("DELETE FROM {STATE_TABLE} WHERE source = ?");
        transaction.execute(&sql, (self.copy.id,))?;

        let others: i64 =
            transaction.query_scalar(&format!("SELECT count(*) FROM {STATE_TABLE}"), ())?;
        if others == 0 {
            transaction.execute(&format!("DROP TABLE {STATE_TABLE}"), ())?;
        }
        Ok(())
    }

    /// Ends a copy that has all its rows.
    fn end(&mut self, connection: &mut Connection) -> Result<()> {
        let mut transaction = connection.transaction()?;
        self.remove_position(&mut transaction)?;

        // After this commit, the same command would begin anew.
        partial::say_at_signals(
            ". All rows were copied. Run the command again only if the table _dqlite_import still \
             has the row of this import",
        );
        let committed = self.commit(transaction);
        if let Err(failure) = &committed {
            self.may_have_ended = failure.status == ExitStatus::OutcomeUnknown;
        }
        committed
    }

    /// Says how to go on after a failure that ends the command.
    pub(super) fn explain(&self, failure: Failure) -> Failure {
        // Without the position, a second run would add all rows to an existing table again.
        if self.may_have_ended {
            let text = format!(
                "{failure}\nAll rows were copied, but the outcome of the last commit is unknown. \
                 Run the command again only if the table {STATE_TABLE} still has the row of this \
                 import"
            );
            return Failure::new(ExitStatus::OutcomeUnknown, text);
        }

        if self.continued.is_some() {
            return failure.followed_by("What was copied is kept; the same command continues");
        }
        failure
    }
}

/// The beginning of a statement, for messages.
fn shortened(sql: &str) -> String {
    let line = sql.split_whitespace().collect::<Vec<_>>().join(" ");
    match line.char_indices().nth(60) {
        Some((end, _)) => format!("{}...", &line[..end]),
        None => line,
    }
}
