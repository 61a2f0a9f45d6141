//! Carries out the steps that are left, on one connection.

use std::time::Instant;

use dqlite_client::blocking::{Connection, Transaction};
use dqlite_client::{Behavior, Error, FailureKind};

use super::added::{self, Added};
use super::append::{self, Outcome};
use super::marks::{self, Marks};
use super::steps::{Position, Step};
use super::target::{definitions, drop_table, remove_position, stored_position};
use super::{ClusterCopy, Existing, STATEMENT_TIMEOUT, Started};
use crate::cli::exit_status::ExitStatus;
use crate::cli::failure::{Context as _, Failure, Result};
use crate::cli::progress::Progress;
use crate::column::declared::is_view;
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
    /// The version of the schema after the last commit, which had checked the tables.
    pub(super) schema_version: Option<i64>,
}

impl Attempt<'_> {
    pub(super) fn run(&mut self, connection: &mut Connection) -> Result<()> {
        if self.started.is_none() {
            self.started = Some(self.copy.start(connection, self.progress)?);
            self.advanced = Instant::now();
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
                Step::Tables(tables) => self.create(connection, at, tables)?,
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
            self.check_copy(connection, at)?;
        }

        // The refused lines are dropped with the position, and the last commit may get no answer.
        if !self.has_reported {
            let refused = self.added.as_ref().map(|added| added.refused.as_slice());
            (self.copy.on_left_out)(refused.unwrap_or_default(), self.progress)?;
            self.has_reported = true;
        }
        self.end(connection, at)
    }

    /// Compares the created tables with the file.
    fn check_copy(&mut self, connection: &mut Connection, at: Position) -> Result<()> {
        let is_forced = self.copy.options.existing == Existing::Replace;
        let is_continued = self.started.as_ref().is_some_and(|it| it.is_continued);

        let mut checked = self.compare(connection);
        if checked.is_ok() && is_forced && is_continued {
            checked = self.compare_schema(connection);
        }
        let Err(failure) = checked else {
            return Ok(());
        };
        if !is_forced || failure.status != ExitStatus::Damaged {
            return Err(failure);
        }

        // A restore has no --restart. With its position, each further run would fail here, too.
        // An error here must not cause another attempt, which would drop the rows unasked.
        let advice = match self.abandon(connection, at) {
            Ok(()) => "The same command saves the present content, and starts over".to_owned(),
            Err(cause) => format!("Since then: {cause}"),
        };
        Err(failure.followed_by(&advice))
    }

    /// Fails unless the database has exactly the objects of the file. Only this shows that somebody
    /// has dropped an index, a view or a trigger between two runs.
    fn compare_schema(&self, connection: &mut Connection) -> Result<()> {
        let present = definitions(&mut connection.transaction_with(Behavior::Deferred)?)?;
        let mut differing = present.symmetric_difference(self.copy.identity.definitions());
        match differing.next() {
            Some((name, _)) => Err(Failure::damaged(format!(
                "the schema differs from the file: {name} was created, changed or dropped since \
                 the restore began"
            ))),
            None => Ok(()),
        }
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

        let mut transaction = self.begin(connection, at, at.next_step())?;
        let is_view = is_view(&mut transaction, &to.table)?;
        let staged = self.counts.iter().sum();
        let added = match append::add_rows(&mut transaction, to, staged)? {
            Outcome::Added(added) => added,
            Outcome::Refused(text) => {
                drop(transaction);
                self.abandon(connection, at).context(&text)?;
                return Err(Failure::failed(text));
            }
        };

        let sql = format!("DROP TABLE {}", quoted(&to.staging));
        transaction.within(STATEMENT_TIMEOUT).execute(&sql, ())?;
        marks::set(&mut transaction, self.id(), &to.table)?;
        added.store(&mut transaction, &to.table)?;

        let Err(failure) = self.commit(transaction) else {
            if is_view {
                self.progress.note(&format!(
                    "the rows were passed to the triggers of the view {}, which decide what is \
                     stored",
                    to.table
                ));
            }
            self.added = Some(added);
            return Ok(());
        };
        let error = failure.client_error.as_ref();
        if error.and_then(Error::failure_kind) != Some(FailureKind::Constraint) {
            return Err(failure);
        }

        let text = "a row violates a deferred foreign key. Nothing was imported. Such a key is \
                    checked only for all rows at once, so the row cannot be skipped. Correct it or \
                    remove it";
        self.abandon(connection, at).context(text)?;
        Err(Failure::failed(text))
    }

    /// Removes the position and the staged rows of a copy that can never finish.
    fn abandon(&mut self, connection: &mut Connection, at: Position) -> Result<()> {
        // Both go at once. A position without its staging table could never continue.
        let mut transaction = self.begin(connection, at, at)?;
        if let Some(appended) = self.copy.appended {
            drop_table(&mut transaction, &appended.staging)?;
        }
        remove_position(&mut transaction, self.id())?;

        self.started = None;
        self.commit(transaction)
    }

    /// Creates tables, and marks them as those of this copy.
    fn create(&mut self, connection: &mut Connection, at: Position, all: &[&Table]) -> Result<()> {
        self.progress.item("schema");
        let mut transaction = self.begin(connection, at, at.next_step())?;

        for table in all {
            if table.is_virtual() {
                marks::set_lower(&mut transaction, self.id(), &table.name)?;
            }
            execute(&mut transaction, &table.sql)?;
            marks::set(&mut transaction, self.id(), &table.name)?;
        }
        self.commit(transaction)
    }

    /// Runs statements in one transaction.
    fn script(
        &mut self,
        connection: &mut Connection,
        at: Position,
        script: &[String],
    ) -> Result<()> {
        let mut transaction = self.begin(connection, at, at.next_step())?;
        for sql in script {
            execute(&mut transaction, sql)?;
        }
        self.commit(transaction)
    }

    /// Sets `user_version` and `application_id`, but not those of a database that was in use.
    fn numbers(&mut self, connection: &mut Connection, at: Position) -> Result<()> {
        let mut transaction = self.begin(connection, at, at.next_step())?;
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
            let mut transaction = self.begin(connection, *at, next)?;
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

    /// Begins a transaction that writes, and moves the stored position. Fails unless the position
    /// and the created tables are as this process has left them.
    fn begin<'c>(
        &mut self,
        connection: &'c mut Connection,
        from: Position,
        to: Position,
    ) -> Result<Transaction<'c>> {
        let mut transaction = connection.transaction()?;
        let is_same_schema = self.schema_version == Some(schema_version(&mut transaction)?);

        // The table of the positions may be gone, too.
        if !is_same_schema && stored_position(&mut transaction, self.id())?.is_none() {
            return Err(self.taken_over());
        }
        let sql = format!(
            "UPDATE {STATE_TABLE} SET step = ?, rows = ? WHERE source = ? AND step = ? AND rows = ?"
        );
        let moved =
            transaction.execute(&sql, (to.step, to.rows, self.id(), from.step, from.rows))?;
        if moved.rows_affected != 1 {
            return Err(self.taken_over());
        }

        // An existing table gets its rows in one transaction, which checks its columns.
        if is_same_schema || self.copy.appended.is_some() {
            return Ok(transaction);
        }
        let marks = Marks::read(&mut transaction, self.id())?;
        if let Some(table) = marks.lost_table() {
            self.started = None;
            return Err(Failure::failed(format!(
                "the table {table} was dropped, renamed or replaced during the copy, so the copy \
                 is incomplete. A further run starts over, or says what prevents that"
            )));
        }
        Ok(transaction)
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
        let version = schema_version(&mut transaction)?;
        transaction.within(STATEMENT_TIMEOUT);
        transaction.commit()?;

        self.schema_version = Some(version);
        self.advanced = Instant::now();
        Ok(())
    }

    /// Ends a copy that has all its rows.
    fn end(&mut self, connection: &mut Connection, at: Position) -> Result<()> {
        let mut transaction = self.begin(connection, at, at)?;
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

fn execute(transaction: &mut Transaction<'_>, sql: &str) -> Result<()> {
    let done = transaction.within(STATEMENT_TIMEOUT).execute(sql, ());
    done.map(drop).context(shortened(sql))
}

/// SQLite raises this number with each change of the schema.
fn schema_version(transaction: &mut Transaction<'_>) -> Result<i64> {
    Ok(transaction.query_scalar("SELECT * FROM pragma_schema_version", ())?)
}

/// The beginning of a statement, for messages.
fn shortened(sql: &str) -> String {
    let line = sql.split_whitespace().collect::<Vec<_>>().join(" ");
    match line.char_indices().nth(60) {
        Some((end, _)) => format!("{}...", &line[..end]),
        None => line,
    }
}
