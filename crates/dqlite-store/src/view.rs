//! What one connection sees of its database: the meaning of SQLite's calls on the file.
//!
//! | SQLite | the view |
//! | --- | --- |
//! | SHARED lock | shows the committed state, or the tip if it holds the write lock |
//! | RESERVED lock | waits for the write lock; SQLite begins again if it has not seen the tip |
//! | write | keeps the page to itself |
//! | commit | stages the pages |
//! | end of the statement | publishes or discards them, and waits for raft |

use std::mem;
use std::sync::Arc;
use std::time::Duration;

use crate::database::{Commit, Database};
use crate::error::Error;
use crate::header;
use crate::host::Interrupt;
use crate::readers::{Access, Reader};
use crate::state::{PAGE_BYTES, Page, State};
use crate::store::Shared;
use crate::transaction::{Changes, Transaction};
use crate::write_lock::{Ticket, WriteLock};

/// Why a call on the file fails.
#[derive(Clone, Copy)]
pub(crate) enum Refusal {
    /// Another connection has the write lock.
    Busy,
    /// The view does not show the tip.
    Outdated,
    ReadOnly,
    /// A limit on transactions is reached.
    Full,
    /// The state or the leadership is gone.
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
}

pub(crate) struct View {
    store: Arc<Shared>,
    database: Arc<Database>,
    reader: Arc<Reader>,
    /// `None` if the connection only reads.
    write_lock: Option<Arc<WriteLock>>,
    busy_timeout: Duration,
    interrupt: Arc<dyn Interrupt>,
    activity: Activity,
    cache: Cache,
    /// Present while the view holds the write lock.
    ticket: Option<Ticket>,
    /// What SQLite has committed during the present statement.
    staged: Option<Changes>,
    /// The newest uncommitted state that the client may know of.
    seen: Option<Commit>,
    /// The reason for a refusal during the present statement.
    failure: Option<Error>,
}

/// A statement that has ended, and whose result may depend on raft.
#[must_use]
pub struct Ending(Awaited);

enum Awaited {
    /// Its own changes, and the write lock if it is kept until they are committed.
    Published(Commit, Option<Ticket>),
    /// The uncommitted state that it has seen, and its own failure.
    Seen(Option<Commit>, Option<Error>),
}

impl Ending {
    /// Returns true if [`Connection::wait`](crate::Connection::wait) returns at once.
    pub fn is_decided(&self) -> bool {
        match &self.0 {
            Awaited::Published(commit, _) | Awaited::Seen(Some(commit), _) => commit.has_ended(),
            Awaited::Seen(None, _) => true,
        }
    }
}

/// What SQLite remembers between transactions.
struct Cache {
    /// The number of the state in the page cache, apart from staged changes.
    number: Option<u64>,
    /// SQLite empties its page cache when it finds another counter. It only compares with the last
    /// one, so each view counts for itself, and an overflow does no harm.
    change_counter: u32,
    /// See [`Version::deletions`](crate::database::Version::deletions). `None` before any read.
    deletions: Option<u64>,
    /// The schema may be that of a lost state. Its version can come back with another meaning.
    has_stale_schema: bool,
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
            reader: database.readers.add(access),
            database,
            write_lock,
            busy_timeout,
            interrupt,
            activity: Activity::Idle,
            cache: Cache {
                number: None,
                change_counter: 0,
                deletions: None,
                has_stale_schema: false,
            },
            ticket: None,
            staged: None,
            seen: None,
            failure: None,
        })
    }

    pub(crate) fn write_lock(&self) -> Option<Arc<WriteLock>> {
        self.write_lock.clone()
    }

    pub(crate) fn is_writing(&self) -> bool {
        self.ticket.is_some()
    }

    /// Does the part of the end of a statement that does not wait.
    pub(crate) fn end_statement(&mut self, succeeded: bool) -> Ending {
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
            Some(_) => self.forget_cache(),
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
        match awaited {
            Awaited::Published(commit, _ticket) => {
                commit.wait().inspect_err(|_| self.forget_cache())
            }
            Awaited::Seen(commit, failure) => {
                commit.as_ref().map_or(Ok(()), Commit::wait)?;
                failure.map_or(Ok(()), Err)
            }
        }
    }

    /// Returns true once if SQLite must forget its schema.
    pub(crate) fn take_stale_schema(&mut self) -> bool {
        mem::take(&mut self.cache.has_stale_schema)
    }

    /// SQLite's busy handler: returns true if another attempt will see the tip.
    pub(crate) fn should_retry(&self) -> bool {
        self.is_writing() && matches!(self.failure, Some(Error::BusySnapshot))
    }

    pub(crate) fn begin_read(&mut self) -> Result<(), Refusal> {
        if self.should_retry() {
            self.failure = None;
        }
        let state = match &self.staged {
            Some(staged) => staged.state.clone(),
            None => self.newest_state()?,
        };
        self.reader.set(Some(state));
        self.activity = Activity::Reading;
        Ok(())
    }

    pub(crate) fn end_read(&mut self) {
        self.activity = Activity::Idle;
        self.reader.set(None);
    }

    pub(crate) fn begin_write(&mut self) -> Result<(), Refusal> {
        let write_lock = self.write_lock.clone().ok_or(Refusal::ReadOnly)?;
        if self.ticket.is_none() {
            if matches!(self.activity, Activity::ReadTransaction) {
                // Waiting cannot help an outdated transaction.
                self.check_shows_tip()?;
            }
            self.ticket = write_lock.acquire(self.busy_timeout, &*self.interrupt);
        }
        if write_lock.is_closed() {
            return Err(self.fail(Error::NotLeader));
        }
        if self.ticket.is_none() {
            return Err(Refusal::Busy);
        }
        let transaction = match &self.staged {
            Some(staged) => Transaction::new(staged.state.clone(), staged.numbers.len()),
            None => Transaction::new(self.check_shows_tip()?, 0),
        };
        self.activity = Activity::Writing(transaction);
        Ok(())
    }

    /// Forgets the pages of a transaction that was not committed.
    pub(crate) fn end_write(&mut self) {
        if matches!(self.activity, Activity::Writing(_)) {
            self.activity = Activity::Reading;
        }
    }

    /// Stages the transaction, which SQLite has committed.
    pub(crate) fn commit(&mut self) {
        if let Activity::Writing(transaction) = mem::replace(&mut self.activity, Activity::Reading)
            && let Some((changes, change_counter)) = transaction.commit()
        {
            self.cache.change_counter = change_counter;
            self.reader.set(Some(changes.state.clone()));
            match &mut self.staged {
                Some(staged) => staged.merge(changes),
                None => self.staged = Some(changes),
            }
        }
    }

    pub(crate) fn page_count(&mut self) -> Result<u32, Refusal> {
        let count = match &self.activity {
            Activity::Idle => Some(self.database.committed().state.page_count()),
            Activity::Writing(transaction) => Some(transaction.page_count()),
            _ => self.reader.with_state(State::page_count),
        };
        count.ok_or_else(|| self.fail(Error::StateExpired))
    }

    /// Copies a part of a page. Returns false if the file ends before the page.
    pub(crate) fn read(
        &mut self,
        number: u32,
        offset: usize,
        output: &mut [u8],
    ) -> Result<bool, Refusal> {
        let part = offset..offset + output.len();
        let change_counter = self.cache.change_counter;
        let copy = |page: &Page| match number {
            1 => output.copy_from_slice(&header::shown(page, change_counter)[part]),
            _ => output.copy_from_slice(&page[part]),
        };
        let copied = match &self.activity {
            Activity::Writing(transaction) => Some(transaction.page(number).map(copy)),
            _ => self.reader.with_state(|state| state.page(number).map(copy)),
        };
        Ok(copied
            .ok_or_else(|| self.fail(Error::StateExpired))?
            .is_some())
    }

    pub(crate) fn write(&mut self, number: u32, page: &[u8; PAGE_BYTES]) -> Result<(), Refusal> {
        let Activity::Writing(transaction) = &mut self.activity else {
            return Err(Refusal::ReadOnly);
        };
        let written = transaction.write(number, page, &*self.store.host);
        written.map_err(|error| self.fail(error))
    }

    pub(crate) fn truncate(&mut self, page_count: u32) -> Result<(), Refusal> {
        let Activity::Writing(transaction) = &mut self.activity else {
            return Err(Refusal::ReadOnly);
        };
        transaction.truncate(page_count);
        Ok(())
    }

    fn is_over(&self) -> bool {
        self.write_lock.as_deref().is_some_and(WriteLock::is_closed)
    }

    /// Chooses the state for a new transaction, and invalidates a cache of another one.
    fn newest_state(&mut self) -> Result<State, Refusal> {
        let version = if self.is_writing() {
            self.database.tip()
        } else {
            self.database.committed()
        };
        let known = self.cache.deletions.replace(version.deletions);
        if known.is_some_and(|known| known != version.deletions) {
            self.forget_cache();
            return Err(self.fail(Error::StateExpired));
        }
        if self.cache.number.replace(version.number) != Some(version.number) {
            // After a failed commit, SQLite may remember the next value.
            self.cache.change_counter = self.cache.change_counter.wrapping_add(2);
        }
        self.seen = version.commit.or(self.seen.take());
        Ok(version.state)
    }

    /// Returns the tip if that is what SQLite is reading.
    fn check_shows_tip(&mut self) -> Result<State, Refusal> {
        let tip = self.database.tip();
        // A refused client waits for the tip, too. Its next attempt would else read the same state.
        self.seen = tip.commit.or(self.seen.take());
        if self.cache.number == Some(tip.number) {
            Ok(tip.state)
        } else {
            Err(self.fail(Error::BusySnapshot))
        }
    }

    /// Moves the tip, and passes the write lock on if another writer may follow at once.
    fn publish(&mut self, changes: Changes) -> Result<Awaited, Error> {
        let is_open = matches!(self.activity, Activity::Writing(_));
        let ticket = self.ticket.take_if(|_| !is_open);
        let write_lock = self.write_lock.as_deref().ok_or(Error::NotLeader);
        let published = write_lock.and_then(|lock| self.database.publish(changes, lock));
        let published = published.inspect_err(|_| self.forget_cache())?;
        self.cache.number = Some(published.number);
        self.seen = None;
        let ticket = ticket.filter(|_| !self.store.settings.group_commit || published.has_backlog);
        if published.became_ready {
            self.store.announce(&self.database);
        }
        Ok(Awaited::Published(published.commit, ticket))
    }

    /// Call this if SQLite has seen a state that will never be committed.
    fn forget_cache(&mut self) {
        self.cache.number = None;
        self.cache.has_stale_schema = true;
    }

    /// Keeps the reason for the end of the statement.
    fn fail(&mut self, error: Error) -> Refusal {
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
