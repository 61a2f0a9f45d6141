//! A SQLite connection to a database of the store: all that a session calls.
//!
//! A [`Connection`] joins SQLite's connection with its [`view`](crate::sqlite::view), which has the
//! state and the write lock. SQLite locks the view in each call on its file, so no method here runs
//! SQL while it has locked the view.
//!
//! [`upgrade`] moves an open transaction to the tip. [`rowid_supply`] gives inserts the ids that
//! concurrent transactions need. [`trial`] runs a query while entries are in doubt. [`row_locks`]
//! has the calls of transactions that lock rows.

pub(crate) mod row_locks;
pub(crate) mod rowid_supply;
mod trial;
pub(crate) mod upgrade;

use std::mem;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::task::Waker;
use std::time::Duration;

use rusqlite::config::DbConfig;
use rusqlite::limits::Limit;

use self::row_locks::RowLocks;
use self::rowid_supply::{ConcurrentRegistration, RowidSupply};
use self::upgrade::Restart;
use crate::commit::database::Watch;
use crate::commit::progress::ProgressProbe;
use crate::commit::write_lock::LockProbe;
use crate::error::Error;
use crate::format::trailer::Receipt;
use crate::host::Interrupt;
use crate::sqlite::authorizer::{ClientAuthorizer, Rules};
use crate::sqlite::functions::{MAX_LENGTH_BYTES, add_functions, list_functions};
use crate::sqlite::limits::{self, Client, Violation, has_violation};
use crate::sqlite::vfs;
use crate::sqlite::vfs::change_counts::ChangeCounts;
#[cfg(target_os = "linux")]
use crate::sqlite::vfs::drop_watch::{self, Cascade};
#[cfg(target_os = "linux")]
use crate::sqlite::vfs::preupdate::{self, HookUser, Hooks, PreupdateHook};
use crate::sqlite::view::pending::PendingCommit;
use crate::sqlite::view::schema_guard::SchemaGuard;
use crate::sqlite::view::{Deference, View, Writes};
use crate::sqlite::written_tables::WrittenTables;
use crate::state::fingerprint::Fingerprint;
use crate::store::{Access, PragmaRule, Store};
use crate::sync::lock;

/// Instructions of SQLite's machine between two looks at the interrupt.
const INTERRUPT_INTERVAL_INSTRUCTIONS: i32 = 100;
/// The page cache is small, because a miss mostly copies a page from the store's memory. Queries do
/// not use it: any `mmap_size` lets them read all pages in place. Debian's default of
/// `secure_delete` would rewrite and replicate each page of a dropped table. The journal relies on
/// `synchronous = OFF`.
const SETTINGS: &str = "PRAGMA synchronous = OFF; \
    PRAGMA wal_autocheckpoint = 0; PRAGMA cache_size = -512; PRAGMA main.mmap_size = 1; \
    PRAGMA secure_delete = FAST";

/// The connection of one client.
///
/// Run one statement on [`Self::sqlite`], reset it, and call [`Self::finish_statement`]. Only that
/// call makes changes visible, and only its result tells whether they are committed.
pub struct Connection {
    sqlite: rusqlite::Connection,
    view: Arc<Mutex<View>>,
    access: Access,
    pragmas: PragmaRule,
    client_authorizer: Mutex<Option<ClientAuthorizer>>,
    /// Shared with the authorizer. See [`Self::watch_for_change`].
    has_seen_change: Arc<AtomicBool>,
    /// Shared with the authorizer. See [`Self::has_read_own_table`].
    has_read_own_table: Arc<AtomicBool>,
    /// Shared with the authorizer. See [`Self::has_written_tables_outside_main`].
    written_tables: Arc<WrittenTables>,
    client: Arc<Client>,
    change_counts: ChangeCounts,
    /// `None` if the connection only reads.
    rowids: Option<Arc<RowidSupply>>,
    /// The same.
    row_locks: Option<Arc<RowLocks>>,
    #[cfg(target_os = "linux")]
    preupdate_hooks: Mutex<Hooks>,
}

impl Connection {
    /// Opens a database, which need not exist. Opening reads no page, not even the schema.
    ///
    /// A statement waits up to `busy_timeout` for the write lock, and then fails with
    /// `SQLITE_BUSY`. An interrupt during the wait gives the same error.
    pub fn open(
        store: &Store,
        name: &str,
        access: Access,
        busy_timeout: Duration,
        interrupt: Arc<dyn Interrupt>,
    ) -> Result<Self, Error> {
        // These pragmas load the schema, so they run while the file is still empty.
        let mut sqlite = vfs::open(name, access == Access::LeaderReadOnly)?;
        sqlite.execute_batch(SETTINGS)?;
        if vfs::extensions::are_loaded() {
            // SQLite's default, which they expect: sqlite-vec walks a blob of 1.5 MiB per insert.
            sqlite.execute_batch("PRAGMA cache_size = -2000")?;
        }
        sqlite.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_FKEY, true)?;
        sqlite.set_db_config(DbConfig::SQLITE_DBCONFIG_DEFENSIVE, true)?;
        sqlite.set_limit(Limit::SQLITE_LIMIT_LENGTH, MAX_LENGTH_BYTES)?;

        let view = View::open(
            &store.shared,
            name,
            access,
            busy_timeout,
            Arc::clone(&interrupt),
        )?;
        let client = Arc::new(Client {
            host: Arc::clone(&store.shared.host),
            interrupt,
            write_lock: view.write_lock(),
            is_writing: AtomicBool::new(true),
            disabled_functions: Mutex::default(),
        });
        let view = Arc::new(Mutex::new(view));
        vfs::attach(&sqlite, Arc::clone(&view))?;

        // The handler never sleeps. The view has waited for the write lock already.
        let busy_view = Arc::clone(&view);
        sqlite.busy_handler(Some(move |_| lock(&busy_view).should_retry()))?;
        add_functions(&sqlite)?;
        list_functions();
        vfs::auto_vacuum::limit(&sqlite, Arc::clone(&store.shared.host))?;

        let polled = Arc::clone(&client);
        let must_end = move || {
            polled.interrupt.note_progress();
            // Some aggregates go on after a failed allocation, and report it only with their
            // result.
            polled.must_end() || has_violation()
        };
        sqlite.progress_handler(INTERRUPT_INTERVAL_INSTRUCTIONS, Some(must_end))?;

        let (mut rowids, mut row_locks) = (None, None);
        if let Some(write_lock) = client.write_lock.clone()
            && access == Access::ReadWrite
        {
            rowids = Some(RowidSupply::install(&sqlite, Arc::clone(&write_lock))?);
            let owner = lock(&view).owner;
            row_locks = Some(Arc::new(RowLocks { write_lock, owner }));
        }
        let connection = Self {
            rowids,
            row_locks,
            #[cfg(target_os = "linux")]
            preupdate_hooks: Mutex::default(),
            change_counts: ChangeCounts::install(&sqlite)?,
            sqlite,
            view,
            access,
            pragmas: store.shared.settings.pragmas,
            client_authorizer: Mutex::default(),
            has_seen_change: Arc::default(),
            has_read_own_table: Arc::default(),
            written_tables: Arc::default(),
            client,
        };

        // SQLite still has the schema of the empty file.
        connection.reset_schema()?;
        Ok(connection)
    }

    /// SQLite's connection. Its authorizer, busy handler and progress handler must stay.
    ///
    /// SQLite names the column of `PRAGMA journal_mode` after its value, `wal`.
    pub fn sqlite(&self) -> &rusqlite::Connection {
        &self.sqlite
    }

    /// Lets `work` prepare or run a statement of the client, within the limits on stack, memory and
    /// time. If the statement fails after a violation, `explain` gets the error, unless the failure
    /// was a panic. The thread needs [`THREAD_STACK_BYTES`](crate::THREAD_STACK_BYTES).
    pub fn limit<T, E>(
        &self,
        may_write: bool,
        work: impl FnOnce() -> Result<T, E>,
        explain: impl FnOnce(Violation, Option<E>) -> E,
    ) -> Result<T, E> {
        // `PRAGMA threads` would let a sort use threads that have no limits.
        let _ = self.sqlite.set_limit(Limit::SQLITE_LIMIT_WORKER_THREADS, 0);

        // A query in a write transaction reads the tip, which ends with the leadership.
        let state = || self.sqlite.transaction_state(Some(rusqlite::MAIN_DB));
        let is_writing = may_write || state() == Ok(rusqlite::TransactionState::Write);
        self.client.is_writing.store(is_writing, Relaxed);
        let result = self.client.limit(may_write, work, explain);
        self.client.is_writing.store(true, Relaxed);
        result
    }

    /// Lets the statements of `work` use a little more memory than the session may have. Without
    /// that, a session that is at its limit could not free any memory.
    pub fn with_memory_reserve<T>(&self, work: impl FnOnce() -> T) -> T {
        limits::memory::with_reserve(work)
    }

    /// Also returns true if the statement that `prepare` prepares may leave a setting, a temporary
    /// object or an attached database. `PRAGMA foreign_keys` does not count: ask
    /// [`Self::has_foreign_keys`].
    pub fn watch_for_change<T>(&self, prepare: impl FnOnce() -> T) -> (T, bool) {
        self.has_seen_change.store(false, Relaxed);
        let prepared = prepare();
        (prepared, self.has_seen_change.load(Relaxed))
    }

    /// Returns true once SQLite has prepared a statement that reads one of dqlite's own tables,
    /// such as those of queues, leases and the change feed.
    pub fn has_read_own_table(&self) -> bool {
        self.has_read_own_table.load(Relaxed)
    }

    /// Returns true if SQLite enforces foreign keys, as it does on a new connection.
    pub fn has_foreign_keys(&self) -> bool {
        self.sqlite.db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_FKEY) == Ok(true)
    }

    /// Switches foreign keys. Unlike the PRAGMA, this also works in a transaction.
    ///
    /// SQLite compiles foreign keys into a statement. After each switch it prepares all statements
    /// again, so none keeps the wrong setting.
    pub fn set_foreign_keys(&self, are_on: bool) {
        self.sqlite
            .set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_FKEY, are_on)
            .expect("SQLite knows the setting");
    }

    /// Lets `work` run statements without triggers and without foreign keys. SQLite prepares all
    /// statements again, twice.
    pub fn without_actions<T>(&self, work: impl FnOnce() -> T) -> T {
        let set_triggers = |are_on| {
            self.sqlite
                .set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_TRIGGER, are_on)
                .expect("SQLite knows the setting");
        };

        set_triggers(false);
        let result = self.without_foreign_keys(work);
        set_triggers(true);
        result
    }

    /// Lets `work` prepare or run a statement without foreign keys, also in a transaction.
    pub fn without_foreign_keys<T>(&self, work: impl FnOnce() -> T) -> T {
        let were_on = self.has_foreign_keys();

        self.set_foreign_keys(false);
        let result = work();
        self.set_foreign_keys(were_on);
        result
    }

    /// Interrupts the statement that runs on this thread within [`Self::limit`]; returns false if
    /// there is none. Unlike SQLite's own interrupt, this has no effect on later statements.
    pub fn interrupt_running_statement() -> bool {
        limits::record(Violation::Time);
        has_violation()
    }

    /// Interrupts the statements of `work`, if they take much longer than their `first_run`.
    pub fn bound_second_run<T>(&self, first_run: Duration, work: impl FnOnce() -> T) -> T {
        limits::with_timeout(upgrade::second_run_timeout(first_run), work)
    }

    /// Returns true if the running second run has used up its time.
    pub fn is_second_run_too_long(&self) -> bool {
        limits::is_past_deadline()
    }

    /// Keeps the file of the temporary tables small. Call this after a statement that may have
    /// created the file, or has filled it.
    pub fn trim_temporary_database(&self) {
        // With `secure_delete`, a DROP would copy the table into the journal. And SQLite undoes a
        // write that has found no space only at the next read.
        let sql = "PRAGMA temp.secure_delete = FAST; PRAGMA temp.schema_version";
        if !self.has_only_main() {
            // A failure only leaves the file larger.
            let _ = self.sqlite.execute_batch(sql);
        }
    }

    /// Makes SQLite release its locks if a failed statement has left them outside a transaction.
    ///
    /// An R-tree has a blob open until after the rollback, so SQLite keeps its read transaction.
    /// The next query would read the old state. After an I/O error in the rollback, SQLite would
    /// even keep the write lock.
    pub fn release_after_failure(&self) {
        let state = self.sqlite.transaction_state(Some(rusqlite::MAIN_DB));
        if self.sqlite.is_autocommit() && state != Ok(rusqlite::TransactionState::None) {
            // The end of any statement that reads releases the locks, also if that fails.
            let _ = self.sqlite.execute_batch("PRAGMA schema_version");
        }
    }

    /// Shows the connection's place in the queue of the write lock; `None` if it only reads. Call
    /// this on the thread that runs its statements.
    pub fn lock_probe(&self) -> Option<LockProbe> {
        let write_lock = self.client.write_lock.clone()?;
        Some(LockProbe::new(write_lock, lock(&self.view).owner))
    }

    /// Shows other threads how much the open transaction has written and replicated.
    pub fn progress_probe(&self) -> ProgressProbe {
        lock(&self.view).progress.clone()
    }

    /// What the connection may do.
    pub const fn access(&self) -> Access {
        self.access
    }

    /// Makes these built-in functions fail in statements that write.
    pub fn disable_functions(&self, names: Vec<String>) {
        *lock(&self.client.disabled_functions) = names;
    }

    /// The results of `changes()` and `total_changes()`.
    pub const fn change_counts(&self) -> &ChangeCounts {
        &self.change_counts
    }

    /// Returns true if the connection may write, and the leadership of its opening has ended. It
    /// never writes again then. Its running statement is interrupted, unless that only reads
    /// within [`Self::limit`].
    pub fn has_lost_leadership(&self) -> bool {
        self.client.has_lost_leadership()
    }

    /// Returns true if the open transaction has a state, and has not written. Such a transaction
    /// can finish after the end of the leadership, because its state is immutable. A yielding one
    /// fails if that state is lost. One that locks rows has no state of its own.
    pub fn has_read_state(&self) -> bool {
        // A transaction that has read only temporary tables would still take a new state.
        let state = self.sqlite.transaction_state(Some(rusqlite::MAIN_DB));
        state == Ok(rusqlite::TransactionState::Read) && !self.is_writing() && !self.is_parking()
    }

    /// Describes the pages that the open transaction has read. `None` without [`Access::Fresh`] or
    /// a state, and if the pages are too many or damaged.
    pub fn fingerprint(&self) -> Option<Fingerprint> {
        lock(&self.view).fingerprint()
    }

    /// Returns true if the open transaction has a committed state with these pages. They then count
    /// as pages that it has read.
    pub fn adopt_reads(&self, reads: &Fingerprint) -> bool {
        self.has_read_state() && lock(&self.view).adopt_reads(reads)
    }

    /// Puts this receipt into the entry of each later commit.
    pub fn set_receipt(&self, receipt: Option<Receipt>) {
        lock(&self.view).receipt = receipt;
    }

    /// Lets `work` run a statement that begins a transaction. If the statement gets the write lock
    /// while the host [drains](crate::Host::drain), it passes the lock on, and fails with
    /// `SQLITE_BUSY` before any effect. The second result is true then.
    pub fn defer_to_drain<T>(&self, work: impl FnOnce() -> T) -> (T, bool) {
        lock(&self.view).deference = Deference::Offered;
        let result = work();
        let deference = mem::replace(&mut lock(&self.view).deference, Deference::None);
        (result, deference == Deference::Deferred)
    }

    /// Returns true if the database was deleted since the opening. No statement can read it then,
    /// nor a new database of the same name.
    pub fn is_dropped(&self) -> bool {
        lock(&self.view).is_dropped()
    }

    /// Returns true while the connection holds the write lock.
    ///
    /// `PRAGMA optimize` reads before it writes, and can fail with `SQLITE_BUSY_SNAPSHOT` outside a
    /// transaction. The connection then has the lock: run the pragma again before
    /// [`Self::finish_statement`].
    pub fn is_writing(&self) -> bool {
        lock(&self.view).is_writing()
    }

    /// Announces that the next statement writes. The statement then waits for the write lock before
    /// it reads. Otherwise a write begins on the committed state, and mostly has to begin again on
    /// the tip.
    pub fn expect_write(&self) {
        // A write to a temporary table needs no lock.
        if self.access == Access::ReadWrite && self.has_only_main() {
            lock(&self.view).expect_write();
        }
    }

    /// Returns true if the connection has opened no temporary database, and has attached none.
    /// SQLite also opens the temporary database without need, as for `ALTER TABLE … RENAME`.
    pub fn has_only_main(&self) -> bool {
        vfs::has_only_main(&self.sqlite)
    }

    /// Returns true if the connection has temporary objects or an attached database. This may run
    /// a query.
    pub fn has_objects_outside_main(&self) -> bool {
        self.uses_more_than_main("SELECT count(*) FROM sqlite_temp_schema")
    }

    /// The number of temporary objects and attached databases; `None` if its query has failed.
    pub fn count_objects_outside_main(&self) -> Option<u64> {
        if self.has_only_main() {
            return Some(0);
        }

        // The indexes 0 and 1 are those of `main` and `temp`.
        let attached = (2..).take_while(|index| self.sqlite.db_name(*index).is_ok());
        let sql = "SELECT count(*) FROM sqlite_temp_schema WHERE substr(name, 1, 7) != 'sqlite_'";
        let objects: u32 = self.sqlite.query_row(sql, [], |row| row.get(0)).ok()?;
        Some(attached.count() as u64 + u64::from(objects))
    }

    /// Like [`Self::has_objects_outside_main`], but dropped temporary objects count too: the last
    /// transaction may have dropped them.
    pub fn may_have_written_outside_main(&self) -> bool {
        self.uses_more_than_main("PRAGMA temp.schema_version")
    }

    /// Returns true if a statement was prepared that writes a temporary or an attached table.
    pub fn has_written_tables_outside_main(&self) -> bool {
        !self.written_tables.is_empty()
    }

    /// Lets [`Self::has_written_tables_outside_main`] ignore the earlier statements, unless they
    /// run again.
    pub fn forget_written_tables(&self) -> rusqlite::Result<()> {
        if self.written_tables.is_empty() {
            return Ok(());
        }
        self.written_tables.clear();

        // SQLite must prepare all statements again, or a cached one would write unseen.
        self.authorize()
    }

    /// Lets it ignore dropped tables. Nothing happens in a transaction, which may undo its DROP.
    pub fn forget_dropped_tables(&self) {
        if self.sqlite.is_autocommit() {
            self.written_tables.remove_dropped(&self.sqlite);
        }
    }

    /// The query gives 0 for an unused temporary database. A failure counts as use.
    fn uses_more_than_main(&self, query: &str) -> bool {
        if self.has_only_main() {
            return false;
        }

        // The indexes 0 and 1 are those of `main` and `temp`.
        let has_attached = self.sqlite.db_name(2).is_ok();
        has_attached || self.sqlite.query_row(query, [], |row| row.get::<_, i64>(0)) != Ok(0)
    }

    /// Waits for the write lock on behalf of the next write, so that queries before it see the
    /// state that it will change. Returns false if the open transaction reads an older state; its
    /// write will then fail with `SQLITE_BUSY_SNAPSHOT`.
    pub fn lock_tip(&self) -> Result<bool, Error> {
        // The view reports any other reason at the end of the statement.
        lock(&self.view).lock_tip().map_err(|_| Error::Busy)
    }

    /// Moves a read transaction to the newest state, after its write has failed with
    /// `SQLITE_BUSY_SNAPSHOT`. It waits for the write lock. Call it before
    /// [`Self::finish_statement`], and run the write again if it succeeds.
    ///
    /// `control` has the transaction's BEGIN and its statements about savepoints. If a page has
    /// changed that the transaction has read, `repeat_queries` runs on the newest state, and
    /// returns true if all results are the same. Otherwise the transaction keeps its state.
    pub fn upgrade(
        &self,
        control: &[Box<str>],
        repeat_queries: Option<impl FnOnce() -> bool>,
    ) -> Result<(), Error> {
        upgrade::run(&self.sqlite, &self.view, control, repeat_queries)
    }

    /// Call this at the start of a concurrent transaction. `None` if the connection only reads.
    pub fn register_concurrent(&self) -> Option<ConcurrentRegistration> {
        let committed = lock(&self.view).committed_number();
        Some(self.rowids()?.register(committed))
    }

    /// The number of the state that the open transaction has read. Later states have larger ones.
    pub fn state_number(&self) -> Option<u64> {
        lock(&self.view).state_number()
    }

    /// The source of the ids for concurrent inserts; `None` if the connection only reads.
    pub fn rowids(&self) -> Option<&RowidSupply> {
        self.rowids.as_deref()
    }

    /// Lets the statement of `work` write to private pages, without the write lock. All later
    /// writes of the transaction must use this call. The transaction cannot commit: end it with
    /// ROLLBACK or [`Self::restart`].
    ///
    /// A write fails if the private pages of all connections would exceed `budget_bytes`. Pages
    /// that stay in SQLite's cache are counted only after `work`. If they exceed the budget, the
    /// transaction is rolled back, and the result is `None`.
    pub fn write_privately<T>(&self, budget_bytes: u64, work: impl FnOnce() -> T) -> Option<T> {
        let set = |writes| {
            lock(&self.view).writes = writes;
            if let Some(rowids) = &self.rowids {
                rowids.set_private(writes != Writes::Locked);
            }
        };

        let old_bytes = vfs::cache_bytes(&self.sqlite);
        set(Writes::Private { budget_bytes });
        let result = work();
        set(Writes::Locked);

        let new_bytes = vfs::cache_bytes(&self.sqlite);
        if lock(&self.view).resize_private_cache(old_bytes, new_bytes) {
            return Some(result);
        }

        // The pages must go before the wait for the lock. A restart repeats a failed rollback.
        let _ = self.sqlite.execute_batch("ROLLBACK");
        None
    }

    /// Waits for the write lock on behalf of the deferred transaction that the next statement
    /// begins. Its first write makes the lock firm. Until then, the lock yields to writers that
    /// have waited for long. A connection that only reads takes no lock.
    pub fn lock_yielding(&self) -> Result<(), Error> {
        // The view reports any other reason at the end of the statement.
        lock(&self.view).lock_yielding().map_err(|_| Error::Busy)
    }

    /// Passes a yielding lock on at once, as a waiter would take it. For a caller whose clock is
    /// not the real one.
    pub fn yield_lock(&self) {
        lock(&self.view).yield_lock();
    }

    /// Waits for the write lock, and then rolls back, so that the transaction can be opened again
    /// on the tip. Without the lock, the transaction stays as it is.
    pub fn restart(&self) -> Result<Restart<'_>, Error> {
        upgrade::restart(&self.sqlite, &self.view)
    }

    /// Wakes `waker` when a commit changes a page that the last statement may have read, or when
    /// leadership ends. Returns `None` if there was such a commit already. No transaction is open.
    pub fn watch(&self, waker: Waker) -> Option<Watch> {
        lock(&self.view).watch(waker)
    }

    /// Makes `PRAGMA data_version` change only with the commits of others. Otherwise each deferred
    /// transaction empties the page cache, to learn exactly which pages it reads.
    pub fn keep_data_version(&self) {
        lock(&self.view).keep_data_version();
    }

    /// Lets a client forbid more than the store does. SQLite prepares all statements again.
    pub fn set_authorizer(&self, authorizer: Option<ClientAuthorizer>) -> rusqlite::Result<()> {
        *lock(&self.client_authorizer) = authorizer;
        self.authorize()
    }

    /// Sets or removes the hook. SQLite prepares all statements again, so that none skips it.
    #[cfg(target_os = "linux")]
    pub fn set_preupdate_hook(
        &self,
        user: HookUser,
        hook: Option<PreupdateHook>,
    ) -> rusqlite::Result<()> {
        let mut hooks = lock(&self.preupdate_hooks);
        hooks[user as usize] = hook;
        preupdate::set_hooks(&self.sqlite, hooks.clone())?;
        self.authorize()
    }

    /// Lets `step` run a `DROP TABLE`, and tells whether that has changed another table. If so, it
    /// has committed nothing, but an open transaction may still have its changes. The hook of
    /// [`Self::set_preupdate_hook`] sees none of its rows.
    #[cfg(target_os = "linux")]
    pub fn watch_drop<T>(
        &self,
        step: impl FnOnce() -> T,
    ) -> rusqlite::Result<(T, Option<Cascade>)> {
        // SQLite must prepare the drop again. Without a hook, it compiles the `DELETE FROM log` of
        // a trigger so that no hook sees a row.
        self.authorize()?;
        Ok(drop_watch::run(&self.sqlite, step))
    }

    /// From now on, a transaction can begin to write only under this schema version, or under one
    /// that this connection commits. Otherwise its statement fails before it changes anything.
    pub fn expect_schema(&self, version: Option<u32>) {
        lock(&self.view).schema_guard = SchemaGuard::Knows(version);
    }

    /// Returns true if a write could begin under the present schema of the tip.
    pub fn knows_schema_of_tip(&self) -> bool {
        lock(&self.view).knows_schema_of_tip()
    }

    /// Checks the schema as the start of a write does. Call it after [`Self::lock_tip`]. If it
    /// returns false, go on with [`Self::take_refused_schema`].
    pub fn admit_schema(&self) -> bool {
        lock(&self.view).admit_schema()
    }

    /// Returns the version of the schema if that is why the statement has failed. The connection
    /// then holds the write lock, or writes privately: read the schema, expect it, and run the
    /// statement again.
    pub fn take_refused_schema(&self) -> Option<u32> {
        let mut view = lock(&self.view);
        let version = view.schema_guard.take_refused()?;

        // Otherwise the schema could change again before the second run.
        let has_fixed_state = view.is_writing() || view.writes != Writes::Locked;
        has_fixed_state.then_some(version)
    }

    /// Returns true in a write transaction, and from its commit to [`Self::finish_statement`].
    /// What the connection writes meanwhile is published with it.
    pub fn has_unpublished_writes(&self) -> bool {
        lock(&self.view).has_unpublished_writes()
    }

    /// Sets the result of `last_insert_rowid()`, which a rollback does not restore.
    pub fn set_last_insert_rowid(&self, rowid: i64) {
        vfs::set_last_insert_rowid(&self.sqlite, rowid);
    }

    /// Call this after each statement once it is reset, and after a failed prepare.
    ///
    /// What SQLite has committed is published if the statement `succeeded`, and else discarded.
    /// Unless a write transaction is still open, the write lock passes on, and the call waits until
    /// all that the connection has seen is committed. An error replaces the statement's own result.
    pub fn finish_statement(&self, succeeded: bool) -> Result<(), Error> {
        self.wait(self.end_statement(succeeded))
    }

    /// Waits for the commits that an open write transaction has seen. Returns false if they may be
    /// lost. The transaction keeps the write lock.
    pub fn wait_for_seen_commits(&self) -> bool {
        lock(&self.view).wait_for_seen_commits()
    }

    /// The first half of [`Self::finish_statement`], which never blocks. Call [`Self::wait`] next.
    pub fn end_statement(&self, succeeded: bool) -> PendingCommit {
        lock(&self.view).end_statement(succeeded, !self.sqlite.is_autocommit())
    }

    /// The second half of [`Self::finish_statement`].
    pub fn wait(&self, pending: PendingCommit) -> Result<(), Error> {
        let mut view = lock(&self.view);
        let result = view.wait(pending);
        if !view.has_unpublished_writes() {
            view.progress.reset();
        }
        let has_stale_schema = view.take_stale_schema();
        // The reset runs SQL, which may lock the view.
        drop(view);

        if !has_stale_schema {
            return result;
        }
        // The outcome of a commit matters more than a failure to clean up after it.
        let reset = self.reset_schema();
        result.and(reset)
    }

    /// Makes SQLite forget its schema, which no client may do, and then installs the authorizer.
    fn reset_schema(&self) -> Result<(), Error> {
        vfs::authorize(&self.sqlite, None)?;
        let reset = self.sqlite.execute_batch("PRAGMA writable_schema = RESET");

        // The authorizer returns even if the reset has failed.
        self.authorize()?;
        Ok(reset?)
    }

    fn authorize(&self) -> rusqlite::Result<()> {
        let rules = Rules {
            access: self.access,
            pragmas: self.pragmas,
            client: lock(&self.client_authorizer).clone(),
            has_seen_change: Arc::clone(&self.has_seen_change),
            has_read_own_table: Arc::clone(&self.has_read_own_table),
            written_tables: Arc::clone(&self.written_tables),
        };
        vfs::authorize(&self.sqlite, Some(rules))
    }
}
