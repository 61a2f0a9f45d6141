//! What one connection sees of its database: the meaning of SQLite's calls on the file.
//!
//! | SQLite | the view |
//! | --- | --- |
//! | SHARED lock | shows the committed state, or the tip if it holds the write lock |
//! | SHARED lock of an expected write | waits for the write lock first |
//! | RESERVED lock | waits for the write lock; SQLite begins again if it has not seen the tip |
//! | RESERVED lock of a private write | takes no lock; the pages can only be discarded |
//! | SHARED lock in an upgrade | shows the tip, or the former state if the upgrade has failed |
//! | SHARED lock in a [`trial`] | shows the state of that run |
//! | fetch | lends a page without a copy |
//! | write | keeps the page to itself, in memory or in a temporary file |
//! | commit | stages the pages |
//! | end of the statement | publishes or discards them, and waits for raft |
//!
//! [`locks`] has the rows about locks, [`pages`] those about pages, and [`statement_end`] the last
//! two, with the rule for when the write lock passes on. [`cache_tracker`] follows what SQLite
//! remembers between transactions. [`schema_guard`] and [`private_pages`] serve two special writes.
//! [`yielding_lock`] keeps other writers away from a deferred transaction. [`spilling`] decides
//! when written pages leave memory, and a statement ends as a [`pending`] commit. [`parking`] is
//! for transactions that lock rows.

mod cache_tracker;
mod locks;
mod pages;
mod parking;
pub(crate) mod pending;
mod private_pages;
pub(crate) mod schema_guard;
mod spilling;
mod statement_end;
pub(crate) mod trial;
mod yielding_lock;

use std::sync::Arc;
use std::task::Waker;
use std::time::Duration;

use self::cache_tracker::{CacheTracker, Purpose};
use self::private_pages::PrivatePages;
use self::schema_guard::SchemaGuard;
use self::spilling::Spilling;
use self::trial::Shown;
use crate::commit::changes::Staged;
use crate::commit::database::{Database, Watch};
use crate::commit::outcome::Commit;
use crate::commit::progress::ProgressProbe;
use crate::commit::row_locks::{LockOwner, Obstacle};
use crate::commit::transaction::Transaction;
use crate::commit::write_lock::{WriteGuard, WriteLock, YieldingGuard};
use crate::error::Error;
use crate::format::trailer::Receipt;
use crate::host::Interrupt;
use crate::page::pool::Page;
use crate::state::State;
use crate::store::{Access, Shared};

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
    Writing(Transaction, Spilling),
    WritingPrivately(PrivatePages),
}

/// What a RESERVED lock means.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Writes {
    Locked,
    /// The limit for the private pages of all connections, in bytes.
    Private {
        budget_bytes: u64,
    },
}

/// What the present statement does with the write lock while the host drains.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Deference {
    /// The statement keeps the lock.
    None,
    /// The statement has done nothing yet, so it passes the lock on, and fails as busy.
    Offered,
    /// The statement has done so.
    Deferred,
}

/// Four fields carry a statement to its end:
///
/// | field | is set | is cleared |
/// | --- | --- | --- |
/// | `guard` | before the view sees the tip | when a statement ends outside a write transaction |
/// | `staged` | by SQLite's commit | at the end of the same statement |
/// | `seen` | when the view sees or misses an uncommitted tip | with the lock, then waited for |
/// | `failure` | by a refusal | at the end of the same statement, or by a retry on the tip |
pub(crate) struct View {
    store: Arc<Shared>,
    database: Arc<Database>,
    /// The state that SQLite is reading. Large staged changes lie over it.
    state: Option<State>,
    access: Access,
    /// `None` if the connection reads on any node.
    write_lock: Option<Arc<WriteLock>>,
    pub(crate) busy_timeout: Duration,
    interrupt: Arc<dyn Interrupt>,
    activity: Activity,
    /// What SQLite's page cache has.
    cache: CacheTracker,
    /// The pages that SQLite is reading in place: a few for each open cursor.
    fetched: Vec<Page>,
    /// How often the database had been deleted when the view was opened.
    deletions: u64,
    /// How often a snapshot had replaced the database when SQLite last had no schema.
    snapshots: u64,
    /// The purpose of the next SHARED lock.
    purpose: Purpose,
    /// The state for the next SHARED lock, after an upgrade has failed.
    returns_to: Option<FormerState>,
    /// The state for each SHARED lock during a run of a trial.
    shown: Option<Shown>,
    /// Present while the view holds the write lock.
    guard: Option<WriteGuard>,
    /// Present from the start of a yielding transaction until its first write or its end.
    yielding: Option<YieldingGuard>,
    /// The connection, as row locks name it.
    pub(crate) owner: LockOwner,
    /// True while the transaction passes the write lock on after each statement.
    pub(crate) is_parking: bool,
    /// Why the last wait has failed, unless that was a wait for the write lock itself.
    pub(crate) obstacle: Option<Obstacle>,
    /// The number of the tip on which the view has begun to write.
    base: u64,
    /// What SQLite has committed during the present statement.
    staged: Option<Staged>,
    /// The newest uncommitted state that the client may know of.
    seen: Option<Commit>,
    /// The reason for a refusal during the present statement.
    failure: Option<Error>,
    /// Each commit gets a copy of this.
    pub(crate) receipt: Option<Receipt>,
    pub(crate) deference: Deference,
    pub(crate) schema_guard: SchemaGuard,
    pub(crate) writes: Writes,
    pub(crate) progress: ProgressProbe,
}

/// The state that a read transaction has left for the tip.
pub(crate) struct FormerState {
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
            cache: CacheTracker::new(access == Access::Fresh),
            fetched: Vec::new(),
            purpose: Purpose::Statement,
            returns_to: None,
            shown: None,
            guard: None,
            yielding: None,
            owner: LockOwner::unique(),
            is_parking: false,
            obstacle: None,
            base: 0,
            staged: None,
            seen: None,
            failure: None,
            receipt: None,
            deference: Deference::None,
            schema_guard: SchemaGuard::Off,
            writes: Writes::Locked,
            progress: ProgressProbe::default(),
        })
    }

    pub(crate) fn write_lock(&self) -> Option<Arc<WriteLock>> {
        self.write_lock.clone()
    }

    pub(crate) fn is_dropped(&self) -> bool {
        self.database.deletions() != self.deletions
    }

    pub(crate) fn is_writing(&self) -> bool {
        self.guard.is_some()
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
        self.staged.is_some() || self.has_open_write()
    }

    /// Returns true while SQLite has a write transaction on the tip.
    const fn has_open_write(&self) -> bool {
        matches!(self.activity, Activity::Writing(..))
    }

    /// Returns true if the open transaction has its pages in a temporary file.
    #[cfg(target_os = "linux")]
    pub(crate) const fn has_spilled(&self) -> bool {
        matches!(&self.activity, Activity::Writing(transaction, _) if transaction.has_spilled())
    }

    pub(crate) const fn keep_data_version(&mut self) {
        self.cache.has_data_version = true;
    }

    fn check_not_dropped(&mut self) -> Result<(), Refusal> {
        if self.is_dropped() {
            return Err(self.fail(Error::Dropped));
        }
        Ok(())
    }

    fn has_lost_leadership(&self) -> bool {
        self.write_lock.as_deref().is_some_and(WriteLock::is_closed)
    }

    /// Keeps the reason for the end of the statement, because SQLite passes on only a code.
    pub(crate) fn fail(&mut self, error: Error) -> Refusal {
        // After a drop, any other reason would only mislead.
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
            Error::CannotSpill { .. } | Error::LacksRoomForDraft { .. } => Refusal::Full,
            _ => Refusal::Gone,
        };

        // The first reason stays. Later ones may only follow from SQLite's attempt to roll back.
        self.failure.get_or_insert(error);
        refusal
    }
}

impl Drop for View {
    fn drop(&mut self) {
        self.store.close(&self.database);
    }
}
