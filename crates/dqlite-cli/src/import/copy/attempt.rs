//! Carries out the steps that are left, on one connection.

use std::time::Instant;

use dqlite_client::blocking::{Connection, Transaction};

use super::added::{self, Added};
use super::append::{self, Outcome};
use super::marks;
use super::steps::{Position, Step};
use super::target::{remove_position, stored_position};
use super::{ClusterCopy, Existing, STATEMENT_TIMEOUT, Started};
use crate::cli::exit_status::ExitStatus;
use crate::cli::failure::{Context as _, Failure, Result};
use crate::cli::progress::Progress;
use crate::file::database::Database;
use crate::file::partial;
use crate::file::schema::{STATE_TABLE, Table, quoted};
use crate::import::batch::Batch;
use crate::import::compare;
use crate::import::text::loaded::Appended;

/// The steps that are left, on one connection.
pub(super) struct Attempt<'a> {
    pub(super) copy: &'a ClusterCopy<'a>,
    pub(super) steps: &'a [Step<'a>],
    /// The number of rows of each table.
    pub(super) counts: &'a [u64],
    pub(super) progress: &'a mut Progress,
    /// Set when the copy is recorded in the cluster.
    pub(super) started: Option<Started>,
    /// What an existing table has done with the rows.
    pub(super) added: Option<Added>,
    /// True once the rows that are left out have been passed to `on_left_out`.
    pub(super) has_reported: bool,
    /// The time of the last commit.
    pub(super) advanced: Instant,
    /// True while it is unknown whether the last step has removed the stored position.
    pub(super) may_have_ended: bool,
}

impl Attempt<'_> {
    pub(super) fn run(&mut self, connection: &mut Connection) -> Result<()> {
        if self.started.is_none() {
            self.started = Some(self.copy.start(connection)?);
        }

        // A commit without an answer may still be on its way. The write lock waits for its outcome.
        let mut transaction = connection.transaction()?;
        let Some(mut at) = stored_position(&mut transaction, self.id())? else {
            if self.may_have_ended {
                // The last step has removed the position; its answer was lost.
                return Ok(());
            }
            return Err(self.taken_over());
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

        // The rows were added by a commit whose answer was lost, or by another process.
        if let Some(appended) = self.copy.appended
            && passed >= self.steps.len()
        {
            self.added = Added::read(&mut transaction, &appended.table)?;
        }
        transaction.rollback()?;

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

        // The refused lines are dropped with the position, and the last commit may get no answer.
        if !self.has_reported {
            let refused = self.added.as_ref().map(|added| added.refused.as_slice());
            (self.copy.on_left_out)(refused.unwrap_or_default(), self.progress)?;
            self.has_reported = true;
        }
        self.end(connection)
    }

    fn compare(&mut self, connection: &mut Connection) -> Result<()> {
        let copy = self.copy;
        if !self
            .started
            .as_ref()
            .is_some_and(|started| started.compares)
        {
            return self.require_rows(connection);
        }
        let advanced = &mut self.advanced;
        let tables = &copy.schema.tables;
        compare::tables(connection, copy.source, tables, self.progress, || {
            *advanced = Instant::now();
        })
    }

    /// Fails if somebody has emptied a table between two runs. This is all that is checked with
    /// `--no-compare`.
    fn require_rows(&self, connection: &mut Connection) -> Result<()> {
        if !self.started.as_ref().is_some_and(|it| it.is_continued) {
            return Ok(());
        }

        for (table, count) in self.copy.schema.tables.iter().zip(self.counts) {
            if *count == 0 || table.is_virtual() {
                continue;
            }
            let sql = format!("SELECT EXISTS (SELECT * FROM {})", quoted(&table.name));
            if connection.query_scalar::<i64>(&sql, ())? == 0 {
                let text = format!("the table {} has lost the copied rows", table.name);
                return Err(Failure::damaged(text));
            }
        }
        Ok(())
    }

    /// Adds the copied rows to an existing table, all in one transaction.
    fn append(&mut self, connection: &mut Connection, at: Position, to: &Appended) -> Result<()> {
        self.compare(connection)?;

        let staging = quoted(&to.staging);
        let mut transaction = connection.transaction()?;
        self.advance(&mut transaction, at, at.next_step())?;
        let added = match append::add_rows(&mut transaction, to, self.counts.iter().sum())? {
            Outcome::Added(added) => added,
            Outcome::Refused(text) => {
                drop(transaction);
                self.abandon(connection, &staging).context(&text)?;
                return Err(Failure::failed(text));
            }
        };

        transaction.execute(&format!("DROP TABLE {staging}"), ())?;
        marks::set(&mut transaction, self.id(), self.copy.identity.tables())?;
        added.store(&mut transaction, &to.table)?;
        self.commit(transaction)?;
        self.added = Some(added);
        Ok(())
    }

    /// Removes all traces of a copy whose rows are refused.
    fn abandon(&mut self, connection: &mut Connection, staging: &str) -> Result<()> {
        let id = self.id().to_owned();
        self.started = None;

        // Both go at once. A position without its staging table could never continue.
        let mut transaction = connection.transaction()?;
        transaction.within(STATEMENT_TIMEOUT);
        transaction.execute(&format!("DROP TABLE {staging}"), ())?;
        remove_position(&mut transaction, &id)?;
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

        let has_created_tables = at.step == 0 && self.copy.appended.is_none();
        if has_created_tables {
            marks::set(&mut transaction, self.id(), self.copy.identity.tables())?;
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
        &mut self,
        transaction: &mut Transaction<'_>,
        from: Position,
        to: Position,
    ) -> Result<()> {
        let sql = format!(
            "UPDATE {STATE_TABLE} SET step = ?, rows = ? WHERE source = ? AND step = ? AND rows = ?"
        );
        let id = self.id();
        let moved = transaction.execute(&sql, (to.step, to.rows, id, from.step, from.rows))?;
        if moved.rows_affected == 1 {
            return Ok(());
        }
        Err(self.taken_over())
    }

    /// Gives up the copy, because another process has moved or removed its position. That process
    /// may finish, so the same command is no longer known to continue.
    fn taken_over(&mut self) -> Failure {
        self.started = None;
        Failure::failed(
            "another process has continued or discarded this import. Check its result before you \
             run the command again",
        )
    }

    /// The key of the stored position.
    fn id(&self) -> &str {
        let started = self.started.as_ref();
        &started.expect("the steps run after the start").id
    }

    fn commit(&mut self, mut transaction: Transaction<'_>) -> Result<()> {
        transaction.within(STATEMENT_TIMEOUT);
        transaction.commit()?;
        self.advanced = Instant::now();
        Ok(())
    }

    /// Ends a copy that has all its rows.
    fn end(&mut self, connection: &mut Connection) -> Result<()> {
        let mut transaction = connection.transaction()?;
        if let Some(appended) = self.copy.appended {
            Added::remove(&mut transaction, &appended.table)?;
        }
        remove_position(&mut transaction, self.id())?;

        // After this commit, the same command would begin anew.
        partial::say_at_signals(added::CHECK_BEFORE_NEXT_RUN);
        let committed = self.commit(transaction);
        if let Err(failure) = &committed {
            self.may_have_ended = failure.status == ExitStatus::OutcomeUnknown;
        }
        committed
    }

    /// Says how to go on after a failure that ends the command.
    pub(super) fn explain(&self, failure: Failure) -> Failure {
        if self.may_have_ended {
            return added::unknown_end(&failure);
        }
        if self.started.is_none() {
            return failure;
        }

        // A table that somebody has changed meanwhile would fail the comparison again.
        if failure.status == ExitStatus::Damaged && self.copy.options.existing == Existing::Keep {
            return failure.followed_by("What was copied is kept; --restart starts over");
        }
        let advice = if failure.is_transient() {
            self.copy.options.how_to_continue()
        } else if self.copy.options.restart {
            ". What was copied is kept. Remove the cause, then run the command without --restart"
        } else {
            ". What was copied is kept. Remove the cause, then run the command again"
        };
        failure.followed_by(advice.trim_start_matches(". "))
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
