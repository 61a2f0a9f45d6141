//! What one connection sees of its database: the meaning of SQLite's calls on the file.
//!
//! | SQLite | the view |
//! | --- | --- |
//! | SHARED lock | shows the committed state, or the tip if it holds the write lock |
//! | SHARED lock of an expected write | waits for the write lock first |
//! | RESERVED lock | waits for the write lock; SQLite begins again if it has not seen the tip |
//! | RESERVED lock of a private write | takes no lock; the pages can only be discarded |
//! | SHARED lock in an upgrade | shows the tip, or the former state if the upgrade has failed |
//! | fetch | lends a page without a copy |
//! | write | keeps the page to itself |
//! | commit | stages the pages |
//! | end of the statement | publishes or discards them, and waits for raft |

mod cache_tracker;
mod pages;
mod private_pages;
pub(crate) mod schema_guard;

use std::mem;
use std::sync::Arc;
use std::task::Waker;
use std::time::Duration;

use self::cache_tracker::{PageCache, Purpose};
use self::private_pages::PrivatePages;
use self::schema_guard::SchemaGuard;
use crate::commit::database::{Database, Watch};
use crate::commit::outcome::Commit;
use crate::commit::pending::{Awaited, Ending};
use crate::commit::transaction::{Changes, Transaction};
use crate::commit::write_lock::{Ticket, WriteLock};
use crate::error::Error;
use crate::host::Interrupt;
use crate::invariant::invariant;
use crate::page::header;
use crate::page::pool::Page;
use crate::state::State;
use crate::store::{Access, Shared};
use crate::sync::lock;

/// Why a call on the file fails.
#[derive(Clone, Copy)]
pub(crate) enum Refusal {
    /// Another connection has the write lock, or the schema is not the expected one.
    Busy,
    /// The view does not show the tip.
    Outdated,
    ReadOnly,
    /// A limit on transactions is reached.
    Full,
    /// The database, its schema or the leadership is gone, or a page is damaged.
    Gone,
}

/// What SQLite is doing with the file.
enum Activity {
    Idle,
    /// The present statement has begun to read.
    Reading,
    /// An earlier statement has begun to read. SQLite cannot begin again on another state.
    ReadTransaction,
    Writing(Transaction),
    WritingPrivately(PrivatePages),
}

/// What a RESERVED lock means.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Writes {
    Locked,
    Private,
}

pub(crate) struct View {
    store: Arc<Shared>,
    database: Arc<Database>,
    /// The state that SQLite is reading.
    state: Option<State>,
    access: Access,
    /// `None` if the connection reads on any node.
    write_lock: Option<Arc<WriteLock>>,
    pub(crate) busy_timeout: Duration,
    interrupt: Arc<dyn Interrupt>,
    activity: Activity,
    cache: PageCache,
    /// The pages that SQLite is reading in place: a few for each open cursor.
    fetched: Vec<Page>,
    /// How often the database had been deleted when the view was opened.
    deletions: u64,
    /// How often a snapshot had replaced the database when SQLite last had no schema.
    snapshots: u64,
    /// The purpose of the next SHARED lock.
    purpose: Purpose,
    /// The state for the next SHARED lock, after an upgrade has failed.
    returns_to: Option<Origin>,
    /// Present while the view holds the write lock.
    ticket: Option<Ticket>,
    /// The number of the tip on which the view has begun to write.
    base: u64,
    /// What SQLite has committed during the present statement.
    staged: Option<Changes>,
    /// The newest uncommitted state that the client may know of.
    seen: Option<Commit>,
    /// The reason for a refusal during the present statement.
    failure: Option<Error>,
    pub(crate) schema_guard: SchemaGuard,
    pub(crate) writes: Writes,
}

/// The state that a read transaction has left for the tip.
pub(crate) struct Origin {
    state: State,
    number: u64,
    /// True if no page that the transaction has read is another one in the tip.
    pub(crate) is_unchanged: bool,
}

impl View {
    pub(crate) fn open(
        store: &Arc<Shared>,
        name: &str,
        access: Access,
        busy_timeout: Duration,
        interrupt: Arc<dyn Interrupt>,
    ) -> Result<Self, Error> {
        let (database, write_lock) = store.open(name, access)?;
        Ok(Self {
            store: Arc::clone(store),
            state: None,
            deletions: database.deletions(),
            snapshots: database.snapshots(),
            database,
            access,
            write_lock,
            busy_timeout,
            interrupt,
            activity: Activity::Idle,
            cache: PageCache::default(),
            fetched: Vec::new(),
            purpose: Purpose::Statement,
            returns_to: None,
            ticket: None,
            base: 0,
            staged: None,
            seen: None,
            failure: None,
            schema_guard: SchemaGuard::Off,
            writes: Writes::Locked,
        })
    }

    #[cfg(target_os = "linux")]
    pub(crate) fn name(&self) -> String {
        String::from_utf8_lossy(&self.database.name).into_owned()
    }

    pub(crate) fn write_lock(&self) -> Option<Arc<WriteLock>> {
        self.write_lock.clone()
    }

    pub(crate) fn is_dropped(&self) -> bool {
        self.database.deletions() != self.deletions
    }

    pub(crate) fn is_writing(&self) -> bool {
        self.ticket.is_some()
    }

    pub(crate) fn committed_number(&self) -> u64 {
        self.database.committed_number()
    }

    pub(crate) const fn state_number(&self) -> Option<u64> {
        self.cache.number
    }

    pub(crate) fn watch(&self, waker: Waker) -> Option<Watch> {
        self.database
            .watch(self.cache.pages.clone(), self.cache.number, waker)
    }

    pub(crate) const fn has_unpublished_writes(&self) -> bool {
        self.staged.is_some() || matches!(self.activity, Activity::Writing(_))
    }

    /// Does the part of the end of a statement that does not wait.
    pub(crate) fn end_statement(&mut self, succeeded: bool, in_transaction: bool) -> Ending {
        self.purpose = if in_transaction {
            Purpose::Transaction
        } else {
            Purpose::Statement
        };
        let failure = self.failure.take();
        let succeeded = succeeded && failure.is_none();
        if matches!(self.activity, Activity::Reading) {
            self.activity = Activity::ReadTransaction;
        }
        match self.staged.take() {
            Some(changes) if succeeded => {
                let refused = |error| Awaited::Seen(None, Some(error));
                return Ending(self.publish(changes).unwrap_or_else(refused));
            }
            Some(_) => self.cache.forget(),
            None => {}
        }
        let is_open = matches!(self.activity, Activity::Writing(_));
        if self.is_over() && (is_open || !succeeded) {
            self.ticket = None;
            return Ending(Awaited::Seen(None, Some(Error::NotLeader)));
        }
        self.ticket.take_if(|_| !is_open);
        Ending(Awaited::Seen(self.seen.take_if(|_| !is_open), failure))
    }

    /// Waits for raft, and returns the result of the statement.
    pub(crate) fn wait(&mut self, Ending(awaited): Ending) -> Result<(), Error> {
        invariant(
            self.seen.is_none() || self.is_writing() || self.is_over(),
            "a transaction waits for all that it has seen",
        );
        match awaited {
            Awaited::Published { commit, _ticket } => {
                commit.wait().inspect_err(|_| self.cache.forget())
            }
            Awaited::Seen(commit, failure) => {
                commit.as_ref().map_or(Ok(()), Commit::wait)?;
                failure.map_or(Ok(()), Err)
            }
        }
    }

    /// Returns true once if SQLite must forget its schema.
    pub(crate) fn take_stale_schema(&mut self) -> bool {
        let is_stale = self.cache.take_stale_schema();
        if is_stale {
            self.snapshots = self.database.snapshots();
        }
        is_stale
    }

    /// SQLite's busy handler: returns true if another attempt will see the tip.
    pub(crate) fn should_retry(&self) -> bool {
        self.is_writing() && matches!(self.failure, Some(Error::BusySnapshot))
    }

    pub(crate) const fn expect_write(&mut self) {
        if matches!(self.activity, Activity::Idle) {
            self.purpose = Purpose::Write;
        }
    }

    pub(crate) fn begin_read(&mut self) -> Result<(), Refusal> {
        if self.purpose == Purpose::Write {
            self.take_lock()?;
        }
        if self.should_retry() {
            self.failure = None;
        }
        let state = match (&self.staged, self.returns_to.take()) {
            (Some(staged), _) => staged.state.clone(),
            (None, Some(origin)) => {
                self.cache.begin(origin.number, Purpose::Upgrade);
                origin.state
            }
            (None, None) => self.newest_state()?,
        };
        invariant(
            self.is_writing()
                || self.cache.number <= Some(self.database.committed_number())
                || self.is_over(),
            "only the holder of the write lock sees uncommitted states",
        );
        self.state = Some(state);
        self.activity = Activity::Reading;
        Ok(())
    }

    pub(crate) fn end_read(&mut self) {
        self.activity = Activity::Idle;
        self.state = None;
    }

    pub(crate) fn begin_write(&mut self) -> Result<(), Refusal> {
        if self.writes == Writes::Private {
            let state = self.state.clone().ok_or(Refusal::Gone)?;
            self.activity = Activity::WritingPrivately(PrivatePages::new(self.expected(state)?));
            return Ok(());
        }
        if self.write_lock.is_some() && matches!(self.activity, Activity::ReadTransaction) {
            // Waiting cannot help an outdated transaction. Its session may try an upgrade.
            self.check_shows_tip()?;
        }
        self.take_lock()?;
        let transaction = if let Some(staged) = &self.staged {
            Transaction::new(staged.state.clone(), staged.numbers.len())
        } else {
            let tip = self.check_shows_tip()?;
            Transaction::new(self.expected(tip)?, 0)
        };
        self.activity = Activity::Writing(transaction);
        Ok(())
    }

    /// See [`Connection::lock_tip`](crate::Connection::lock_tip).
    pub(crate) fn lock_tip(&mut self) -> Result<bool, Refusal> {
        if self.reads_older_state() {
            return Ok(false);
        }
        self.take_lock()?;
        // The former holder of the lock may have moved the tip.
        Ok(!self.reads_older_state())
    }

    /// Takes the write lock, and forgets why the statement has failed without it.
    pub(crate) fn lock_for_upgrade(&mut self) -> Result<(), Refusal> {
        self.failure = None;
        self.take_lock()
    }

    /// Takes the write lock for an outdated read transaction. Its next SHARED lock shows the tip.
    pub(crate) fn begin_upgrade(&mut self) -> Result<Origin, Refusal> {
        self.lock_for_upgrade()?;
        let (state, number) = (self.state.clone().zip(self.cache.number)).ok_or(Refusal::Gone)?;
        self.check_not_dropped()?;
        let tip = self.database.tip();
        self.seen = tip.commit.or(self.seen.take());
        self.purpose = Purpose::Upgrade;
        Ok(Origin {
            is_unchanged: self.cache.pages.is_unchanged(&state, &tip.state),
            state,
            number,
        })
    }

    /// Makes the next SHARED lock show the state that the transaction had before.
    pub(crate) fn return_to(&mut self, origin: Origin) {
        self.returns_to = Some(origin);
    }

    pub(crate) const fn keep_data_version(&mut self) {
        self.cache.has_data_version = true;
    }

    /// Forgets the pages of a transaction that was not committed.
    pub(crate) fn end_write(&mut self) {
        if matches!(
            self.activity,
            Activity::Writing(_) | Activity::WritingPrivately(_)
        ) {
            self.activity = Activity::Reading;
        }
    }

    /// Stages the transaction, which SQLite has committed.
    pub(crate) fn commit(&mut self) {
        // The panic fails this call and all later ones, so the client never hears of a commit.
        assert!(
            !matches!(self.activity, Activity::WritingPrivately(_)),
            "SQLite has committed private pages"
        );
        if let Activity::Writing(transaction) = mem::replace(&mut self.activity, Activity::Reading)
            && let Some((changes, change_counter)) = transaction.commit()
        {
            self.cache.change_counter = change_counter;
            self.state = Some(changes.state.clone());
            match &mut self.staged {
                Some(staged) => staged.merge(changes),
                None => self.staged = Some(changes),
            }
        }
    }

    fn check_not_dropped(&mut self) -> Result<(), Refusal> {
        if self.is_dropped() {
            return Err(self.fail(Error::Dropped));
        }
        Ok(())
    }

    fn reads_older_state(&self) -> bool {
        matches!(self.activity, Activity::Reading | Activity::ReadTransaction)
            && self.cache.number != Some(self.database.tip().number)
    }

    fn is_over(&self) -> bool {
        self.write_lock.as_deref().is_some_and(WriteLock::is_closed)
    }

    fn take_lock(&mut self) -> Result<(), Refusal> {
        let write_lock = self.write_lock.clone();
        let write_lock = write_lock.filter(|_| self.access == Access::ReadWrite);
        let write_lock = write_lock.ok_or(Refusal::ReadOnly)?;
        if self.ticket.is_none() {
            self.ticket = write_lock.acquire(self.busy_timeout, &*self.interrupt);
        }
        if write_lock.is_closed() {
            return Err(self.fail(Error::NotLeader));
        }
        self.ticket.as_ref().map(drop).ok_or(Refusal::Busy)
    }

    /// Chooses the state for a new transaction, and invalidates a cache of another one.
    fn newest_state(&mut self) -> Result<State, Refusal> {
        let version = if self.is_writing() {
            self.database.tip()
        } else {
            self.database.committed()
        };
        self.check_not_dropped()?;
        if self.snapshots != self.database.snapshots() {
            // SQLite cannot forget its schema inside a statement.
            self.cache.forget();
            return Err(self.fail(Error::SchemaForgotten));
        }

        self.cache.begin(version.number, self.purpose);
        self.seen = version.commit.or(self.seen.take());
        Ok(version.state)
    }

    /// Returns the tip if that is what SQLite is reading.
    fn check_shows_tip(&mut self) -> Result<State, Refusal> {
        let tip = self.database.tip();
        // A refused client waits for the tip, too. Its next attempt would else read the same state.
        self.seen = tip.commit.or(self.seen.take());
        if self.cache.number == Some(tip.number) {
            self.base = tip.number;
            Ok(tip.state)
        } else {
            Err(self.fail(Error::BusySnapshot))
        }
    }

    /// Returns the state if its schema is the expected one.
    fn expected(&mut self, state: State) -> Result<State, Refusal> {
        let version = header::schema_version(state.first_page());
        let is_expected = self.schema_guard.admits(version);
        is_expected.then_some(state).ok_or(Refusal::Busy)
    }

    /// Moves the tip, and passes the write lock on if another writer may follow at once.
    fn publish(&mut self, changes: Changes) -> Result<Awaited, Error> {
        invariant(
            self.is_writing() || self.is_over(),
            "only the holder of the write lock moves the tip",
        );
        invariant(
            self.database.tip().number == self.base || self.is_over(),
            "a transaction continues the tip",
        );
        let is_open = matches!(self.activity, Activity::Writing(_));
        let ticket = self.ticket.take_if(|_| !is_open);
        let write_lock = self.write_lock.as_deref().ok_or(Error::NotLeader);
        let schema_version = header::schema_version(changes.state.first_page());
        let group_commit = self.store.settings.group_commit;
        let next_writers = write_lock.as_ref().map_or(0, |lock| lock.waiters());
        let published = write_lock.and_then(|lock| self.database.publish(changes, lock));
        let published = published.inspect_err(|_| self.cache.forget())?;
        (self.cache.number, self.base) = (Some(published.number), published.number);
        if let Some(write_lock) = &self.write_lock {
            let committed = self.database.committed_number();
            lock(&write_lock.rowids).publish(published.number, committed);
        }
        self.schema_guard.follow(schema_version);
        self.seen = None;
        let ticket = ticket.filter(|_| !group_commit || published.has_backlog);
        let ready = published.became_ready.then_some(&self.database);
        let next_writers = if ticket.is_some() { 0 } else { next_writers };
        self.store.announce_transaction(ready, next_writers);
        Ok(Awaited::Published {
            commit: published.commit,
            _ticket: ticket,
        })
    }

    /// Keeps the reason for the end of the statement.
    fn fail(&mut self, error: Error) -> Refusal {
        let error = if self.is_dropped() {
            Error::Dropped
        } else {
            error
        };
        let refusal = match error {
            Error::BusySnapshot => Refusal::Outdated,
            Error::TransactionTooLarge | Error::LacksMemory | Error::GrowthForbidden => {
                Refusal::Full
            }
            _ => Refusal::Gone,
        };
        self.failure.get_or_insert(error);
        refusal
    }
}

impl Drop for View {
    fn drop(&mut self) {
        self.store.close(&self.database);
    }
}
