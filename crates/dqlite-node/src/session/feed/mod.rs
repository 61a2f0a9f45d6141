//! Writes the change feed: the changes of tracked tables go into a table of the same database.
//!
//! ```text
//! statement ─► preupdate hook ─► rows ─► has SQLite kept it? ─► log ─► finish_statement
//! ```
//!
//! The log is written after each statement, so that it shares the fate of transactions and
//! savepoints. Outside a transaction SQLite has committed by then, but the store publishes all
//! commits of a statement as one.
//!
//! The schema says which tables are tracked. The store refuses the first write under a schema that
//! the session has not read, so a database without tracking has no hook, and its sessions read the
//! schema only when it has changed.

mod budget;
mod changed_rows;
mod log;
mod tracking;

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::SystemTime;

use dqlite_client::internal::changes::{format, sql::SUPPORT_FUNCTION};
use dqlite_proto::sql::{TokenKind, Tokens};
use dqlite_proto::{Code, Failure};
use dqlite_store::rusqlite::functions::FunctionFlags;
use dqlite_store::{ChangeCounts, Connection, Counts, HookUser, PreupdateHook, rusqlite};
use parking_lot::Mutex;

use self::budget::Budget;
use self::changed_rows::{Collected, Collector};
use self::log::Log;
use self::tracking::Tracking;
pub(super) use self::tracking::has_real_affinity;
use super::failures::of_sqlite;
use super::functions::{Functions, schema_marks};

pub(crate) struct Feed<'a> {
    connection: &'a Connection,
    counts: &'a ChangeCounts,
    /// Present while a table is tracked. The hook fills it.
    changed: RefCell<Option<Arc<Mutex<Collector>>>>,
    tracking: RefCell<Tracking>,
    log: RefCell<Log<'a>>,
    transaction: Cell<Transaction>,
    budget: Budget,
    /// The tables whose rows the open transaction has dropped, and that its log reports as altered.
    unrecorded: RefCell<BTreeSet<String>>,
    schema_changes: Cell<u64>,
}

/// The functions and the authorizer of a client, which must not see the feed's own statements.
pub(crate) trait ClientCalls {
    fn without_calls<T>(&self, work: impl FnOnce() -> T) -> T;
}

/// What the open transaction has done.
#[derive(Clone, Copy, Default)]
struct Transaction {
    /// The tag of its rows in the log.
    tag: Option<i64>,
    /// What it has appended to the log, also after a savepoint that was rolled back.
    recorded_bytes: usize,
    has_changed_schema: bool,
    /// True after any statement about a schema, also about that of the temporary tables.
    has_defined: bool,
}

/// What a statement may do to the schema.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Verb {
    /// CREATE, ALTER or DROP.
    Define,
    Rollback,
    Other,
}

/// Makes a new connection ready for a [`Feed`].
pub(crate) fn prepare(connection: &Connection) -> rusqlite::Result<()> {
    connection.expect_schema(None);
    let flags = FunctionFlags::SQLITE_UTF8 | FunctionFlags::SQLITE_DETERMINISTIC;
    let sqlite = connection.sqlite();
    sqlite.create_scalar_function(SUPPORT_FUNCTION, 0, flags, |_| Ok(true))
}

impl<'a> Feed<'a> {
    pub(crate) fn new(connection: &'a Connection, clock: fn() -> SystemTime) -> Self {
        Self {
            connection,
            counts: connection.change_counts(),
            changed: RefCell::default(),
            tracking: RefCell::default(),
            log: RefCell::new(Log::new(connection.sqlite(), clock)),
            transaction: Cell::default(),
            budget: Budget::default(),
            unrecorded: RefCell::default(),
            schema_changes: Cell::new(0),
        }
    }

    /// Records fewer rows of a statement and of a transaction if the node has little memory.
    pub(crate) const fn with_memory_limit(mut self, memory_limit: Option<u64>) -> Self {
        self.budget = Budget { memory_limit };
        self
    }

    /// The counters of changed rows, without the rows of the log.
    pub(crate) fn counts(&self) -> Counts {
        self.counts.get(self.connection.sqlite())
    }

    /// A number that rises whenever the names in a statement may get another meaning.
    pub(crate) const fn schema_changes(&self) -> u64 {
        self.schema_changes.get()
    }

    /// Steps a statement to its end, and logs its changes. If they cannot be logged, the whole
    /// transaction is rolled back.
    pub(crate) fn run<T>(
        &self,
        functions: &impl ClientCalls,
        sql: &str,
        mut step: impl FnMut() -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let verb = Verb::of(sql);
        let counts = self.counts();
        self.begin_statement(verb);

        let mut step = || {
            if let Some(changed) = &*self.changed.borrow() {
                let allowance = self.budget.allowance(self.transaction.get().recorded_bytes);
                changed.lock().begin(allowance);
            }
            step()
        };
        let mut result = step();

        // Another client may have begun to track the table that this statement writes. So the store
        // refuses the first write under a new schema, before the write changes anything.
        if result.is_err()
            && let Some(version) = self.connection.take_refused_schema()
        {
            let read = || self.read_schema().and(schema_marks::apply(self.connection));
            functions.without_calls(read).map_err(of_sqlite)?;
            self.connection.expect_schema(Some(version));
            result = self.with_counts(counts, step);
        }

        if result.is_err() {
            functions.without_calls(|| self.connection.release_after_failure());
        }

        // A failed statement is logged too, because `OR FAIL` keeps its earlier rows.
        if verb != Verb::Other || self.changed.borrow().is_some() {
            let logged = || self.log(verb, result.is_ok()).map_err(|it| self.abort(it));
            functions.without_calls(logged)?;
        }
        result
    }

    fn begin_statement(&self, verb: Verb) {
        let mut transaction = self.transaction.get();
        let is_new = self.connection.sqlite().is_autocommit();
        let defines = verb == Verb::Define;

        // A rollback undoes definitions, and a failure can end the transaction with one.
        let may_have_undone = transaction.has_defined && (is_new || verb == Verb::Rollback);
        if defines || may_have_undone {
            self.schema_changes.update(|it| it + 1);
        }

        if is_new {
            transaction = Transaction::default();
        }
        // A rollback to a savepoint may remove the report from the log.
        if is_new || verb == Verb::Rollback {
            self.unrecorded.borrow_mut().clear();
        }
        transaction.has_defined |= defines;
        self.transaction.set(transaction);
    }

    /// Repeats a refused statement. The refusal has reset `changes()`, which it may read.
    fn with_counts<T>(
        &self,
        counts: Counts,
        step: impl FnOnce() -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        if self.counts() == counts {
            return step();
        }
        let sqlite = self.connection.sqlite();
        self.counts.set(sqlite, counts);
        let result = step();
        self.counts.show_last();
        result
    }

    /// Writes what the last statement has changed into the log.
    fn log(&self, verb: Verb, has_succeeded: bool) -> Result<(), Failure> {
        let sqlite = self.connection.sqlite();

        // The rows leave the collector in any case, or the next statement would log them.
        let collected = match &*self.changed.borrow() {
            Some(changed) => changed.lock().take(),
            None => Ok(Collected::default()),
        };
        // The statement has only read, has written to private pages, or was rolled back.
        if !self.connection.has_unpublished_writes() {
            return Ok(());
        }

        // The writes may be those of earlier statements, or the node's own to `sqlite_sequence`.
        let mut data = Vec::new();
        match collected? {
            Collected::Rows(rows) if has_succeeded || rows.are_listed() => {
                if has_succeeded || rows.are_kept(sqlite)? {
                    data = rows.encode();
                }
            }
            // Nothing shows whether a failed statement was kept, so readers must assume it.
            Collected::Rows(rows) => self.report_unrecorded(rows.table_names(), &mut data),
            Collected::Tables(names) => self.report_unrecorded(names, &mut data),
        }
        self.follow_schema(verb, &mut data).map_err(of_sqlite)?;

        // The statement may have dropped the log, so the retention is read after the schema.
        let retention_bytes = self.tracking.borrow().retention_bytes;
        match retention_bytes {
            Some(bytes) if !data.is_empty() => self.append(&data, bytes).map_err(of_sqlite),
            _ => Ok(()),
        }
    }

    /// Reports each table once, so that the log of a transaction of many statements stops growing.
    fn report_unrecorded(&self, names: BTreeSet<String>, data: &mut Vec<u8>) {
        let mut reported = self.unrecorded.borrow_mut();
        for name in names {
            if !reported.contains(&name) {
                format::put_unrecorded(data, &name);
                reported.insert(name);
            }
        }
    }

    /// Reads the schema again if the statement may have changed it, and notes the altered tables.
    fn follow_schema(&self, verb: Verb, data: &mut Vec<u8>) -> rusqlite::Result<()> {
        let mut transaction = self.transaction.get();
        match verb {
            Verb::Define => {
                transaction.has_changed_schema = true;
                self.transaction.set(transaction);

                // After a rollback, the same version can come back with another meaning.
                self.connection.expect_schema(None);

                let before = self.read_schema()?;
                for table in before.altered_in(&self.tracking.borrow()) {
                    format::put_altered(data, table);
                }
                self.log_gaps(&before)?;
            }
            Verb::Rollback if transaction.has_changed_schema => drop(self.read_schema()?),
            Verb::Rollback | Verb::Other => {}
        }
        Ok(())
    }

    /// Reports newly tracked tables as altered, because the log lacks their earlier changes.
    fn log_gaps(&self, before: &Tracking) -> rusqlite::Result<()> {
        let mut data = Vec::new();
        for table in before.gaps_in(&self.tracking.borrow(), self.connection.sqlite())? {
            format::put_altered(&mut data, table);
        }
        if data.is_empty() {
            return Ok(());
        }

        // Nothing is pruned: an import may create the view of the retention after the view of a
        // tracked table.
        self.append(&data, i64::MAX)
    }

    /// Learns which tables are tracked, and returns what was known before.
    fn read_schema(&self) -> rusqlite::Result<Tracking> {
        self.schema_changes.update(|it| it + 1);
        let tracking = Tracking::read(self.connection.sqlite())?;
        let changed = Collector::of(&tracking).map(|changed| Arc::new(Mutex::new(changed)));

        // A new hook makes SQLite prepare all statements again, so none is set without need.
        if changed.is_some() || self.changed.borrow().is_some() {
            let hook = changed.clone().map(|changed| -> PreupdateHook {
                Arc::new(move |change| changed.lock().add(change))
            });
            self.connection.set_preupdate_hook(HookUser::Feed, hook)?;
        }

        self.changed.replace(changed);
        Ok(self.tracking.replace(tracking))
    }

    fn append(&self, data: &[u8], retention_bytes: i64) -> rusqlite::Result<()> {
        let sqlite = self.connection.sqlite();
        let counts = self.counts();
        let rowid = sqlite.last_insert_rowid();

        // Only the first write prunes, so that a transaction never removes its own rows.
        let mut transaction = self.transaction.get();
        let retention_bytes = transaction.tag.is_none().then_some(retention_bytes);
        let tag = *transaction.tag.get_or_insert_with(|| fastrand::i64(..));
        transaction.recorded_bytes = transaction.recorded_bytes.saturating_add(data.len());
        self.transaction.set(transaction);

        let appended = self.log.borrow_mut().append(tag, data, retention_bytes);

        // The client must get the id and the count of its own statement, not those of the log.
        self.connection.set_last_insert_rowid(rowid);
        self.counts.set(sqlite, counts);
        appended
    }

    /// Rolls back a transaction whose changes are missing in the log.
    fn abort(&self, failure: Failure) -> Failure {
        let sqlite = self.connection.sqlite();
        let is_rolled_back = sqlite.is_autocommit() || sqlite.execute_batch("ROLLBACK").is_ok();
        // Clients know that these two codes end a transaction.
        if is_rolled_back && [Code::FULL, Code::INTERRUPT].contains(&failure.code) {
            return failure;
        }

        // The end of the session rolls back for certain, and no client can overlook it. Only a
        // batch survives this failure: it rolls back itself, and its client repeats the statements.
        let why = failure.message;
        Failure::ending_session(format_args!("the change feed cannot be written: {why}"))
    }
}

impl ClientCalls for Functions<'_> {
    fn without_calls<T>(&self, work: impl FnOnce() -> T) -> T {
        Self::without_calls(self, work)
    }
}

impl Verb {
    fn of(sql: &str) -> Self {
        let first = Tokens::new(sql.as_bytes())
            .find(|token| !matches!(token.kind, TokenKind::Comment | TokenKind::Semicolon));
        match first {
            Some(word) if word.is("create") || word.is("alter") || word.is("drop") => Self::Define,
            Some(word) if word.is("rollback") => Self::Rollback,
            _ => Self::Other,
        }
    }
}
