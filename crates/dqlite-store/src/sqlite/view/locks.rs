//! SQLite's locks on the file: which state a view shows, and when it takes the write lock.
//!
//! SQLite takes SHARED before it reads, and RESERVED before it writes. A write must continue the
//! tip, but only the holder of the write lock may see the tip. There are three ways to get there:
//!
//! * The session has announced the write. The view takes the write lock already for SHARED.
//! * The statement began on the committed state. RESERVED takes the write lock, and is refused if
//!   the tip is another state. The view keeps the write lock, and SQLite's busy handler begins the
//!   statement again, now on the tip.
//! * An earlier statement of the transaction has read. SQLite cannot begin again, so the statement
//!   fails, and the session may [`upgrade`](crate::connection::upgrade) the transaction.
//!
//! A concurrent transaction is the exception. Its RESERVED lock takes no write lock and needs no
//! tip, because its pages are private and can only be discarded.
//!
//! SQLite's unlocking never releases the write lock. Only the end of a statement does.

use std::time::Instant;

use super::cache_tracker::Purpose;
use super::private_pages::PrivatePages;
use super::spilling::Spilling;
use super::{Activity, Deference, FormerState, Refusal, View, Writes};
use crate::commit::outcome::Commit;
use crate::commit::transaction::Transaction;
use crate::commit::whole_lock::{Turn, Waiter};
use crate::commit::write_lock::{Drain, YieldingGuard};
use crate::error::Error;
use crate::host::TimedWait;
use crate::invariant::invariant;
use crate::page::header;
use crate::state::State;
use crate::store::{Access, INTERNAL_DATABASE};

/// For how long a view asks for the write lock.
#[derive(Clone, Copy)]
pub(super) enum Scope {
    Whole,
    Turn(Turn),
}

impl View {
    /// SQLite's busy handler: returns true if another attempt will see the tip.
    pub(crate) fn should_retry(&self) -> bool {
        self.is_writing() && matches!(self.failure, Some(Error::BusySnapshot))
    }

    /// See [`Connection::expect_write`](crate::Connection::expect_write).
    pub(crate) const fn expect_write(&mut self) {
        if matches!(self.activity, Activity::Idle) {
            self.purpose = Purpose::Write;
        }
    }

    /// SQLite's SHARED lock: chooses the state that SQLite reads.
    pub(crate) fn begin_read(&mut self) -> Result<(), Refusal> {
        if self.purpose == Purpose::Write {
            self.take_lock()?;
        }
        // The busy handler begins the statement again, so its refusal no longer counts.
        if self.should_retry() {
            self.failure = None;
        }

        let former = self.returns_to.take();
        let state = if let Some(staged) = &self.staged {
            // One statement can have several of SQLite's transactions. Each sees those before it.
            staged.state().clone()
        } else if let Some(former) = former {
            self.cache.begin(former.number, Purpose::Upgrade);
            former.state
        } else if let Some(shown) = self.shown.clone() {
            self.begin_trial_run(shown)?
        } else {
            self.newest_state()?
        };
        invariant(
            self.is_writing()
                || self.is_yielding()
                || self.cache.number <= Some(self.database.committed_number())
                || self.has_lost_leadership(),
            "only the holder of the write lock sees uncommitted states",
        );

        self.state = Some(state);
        self.activity = Activity::Reading;
        Ok(())
    }

    /// SQLite has released all its locks. An idle connection holds no state, and thus no old pages.
    pub(crate) fn end_read(&mut self) {
        self.activity = Activity::Idle;
        self.state = None;
    }

    /// SQLite's RESERVED lock: begins a transaction on the tip, or on private pages.
    pub(crate) fn begin_write(&mut self) -> Result<(), Refusal> {
        if let Writes::Private { budget_bytes } = self.writes {
            let state = self.state.clone().ok_or(Refusal::Gone)?;
            self.check_schema(&state)?;
            self.activity = Activity::WritingPrivately(PrivatePages::new(state, budget_bytes));
            return Ok(());
        }

        // Waiting cannot help an outdated transaction. Its session may try an upgrade.
        if self.write_lock.is_some() && matches!(self.activity, Activity::ReadTransaction) {
            self.check_shows_tip()?;
        }
        self.take_lock()?;

        let mut transaction = if let Some(staged) = &self.staged {
            Transaction::after(staged)
        } else {
            // Only this check counts: until the lock was taken, another writer could move the tip.
            let tip = self.check_shows_tip()?;
            self.check_schema(&tip)?;
            Transaction::new(tip)
        };

        // An operator must be able to revoke the client that has filled the disk.
        if self.database.name == INTERNAL_DATABASE.as_bytes() {
            transaction.allow_small_growth();
        }
        self.activity = Activity::Writing(transaction, Spilling::new(&self.store));
        Ok(())
    }

    /// Forgets the pages of a transaction that was not committed.
    pub(crate) fn end_write(&mut self) {
        if matches!(
            self.activity,
            Activity::Writing(..) | Activity::WritingPrivately(_)
        ) {
            self.activity = Activity::Reading;
        }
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

    /// See [`Connection::knows_schema_of_tip`](crate::Connection::knows_schema_of_tip).
    pub(crate) fn knows_schema_of_tip(&self) -> bool {
        let tip = self.database.tip();
        let version = header::schema_version(tip.state.first_page());
        self.schema_guard.knows(version)
    }

    /// See [`Connection::admit_schema`](crate::Connection::admit_schema).
    pub(crate) fn admit_schema(&mut self) -> bool {
        let tip = self.database.tip();
        self.check_schema(&tip.state).is_ok()
    }

    /// Takes the write lock, and forgets why the statement has failed without it.
    pub(crate) fn lock_for_upgrade(&mut self) -> Result<(), Refusal> {
        self.failure = None;
        self.take_lock()
    }

    /// Takes the write lock for an outdated read transaction. Its next SHARED lock shows the tip.
    pub(crate) fn begin_upgrade(&mut self) -> Result<FormerState, Refusal> {
        self.lock_for_upgrade()?;
        let (Some(state), Some(number)) = (self.state.clone(), self.cache.number) else {
            return Err(Refusal::Gone);
        };
        self.check_not_dropped()?;

        // The outcome of the upgrade tells the client something about the tip, even if it fails.
        let tip = self.database.tip();
        self.note_seen(tip.commit);
        self.purpose = Purpose::Upgrade;

        let is_unchanged = self.cache.pages.is_unchanged(&state, &tip.state);
        Ok(FormerState {
            state,
            number,
            is_unchanged,
        })
    }

    /// Makes the next SHARED lock show the state that the transaction had before.
    pub(crate) fn return_to(&mut self, former: FormerState) {
        self.returns_to = Some(former);
    }

    fn reads_older_state(&self) -> bool {
        matches!(self.activity, Activity::Reading | Activity::ReadTransaction)
            && self.cache.number != Some(self.database.tip().number)
    }

    /// Waits for the whole lock, unless the view has the write lock already.
    fn take_lock(&mut self) -> Result<(), Refusal> {
        self.take_lock_as(Scope::Whole, None)
    }

    /// The timeout counts from `since`, or else from now.
    pub(super) fn take_lock_as(
        &mut self,
        scope: Scope,
        since: Option<Instant>,
    ) -> Result<(), Refusal> {
        let write_lock = match &self.write_lock {
            Some(write_lock) if self.access == Access::ReadWrite => write_lock,
            _ => return Err(Refusal::ReadOnly),
        };
        if self.guard.is_none() {
            self.guard = self.yielding.take().and_then(YieldingGuard::into_firm);
        }
        if self.guard.is_none() && self.deference != Deference::Deferred {
            // A statement that will defer to a drain need not take a yielding lock away for it.
            let stays = self.deference == Deference::None;
            let drain = || self.store.host.drain().filter(|_| stays);
            let waiter = self.waiter(since.unwrap_or_else(Instant::now), &drain);
            let acquired = match scope {
                Scope::Whole => write_lock.acquire(&waiter),
                Scope::Turn(turn) => write_lock.acquire_turn(turn, &waiter),
            };

            let guard = self.note_obstacle(acquired);
            let must_defer = self.defer_to_drain();
            self.guard = guard.filter(|_| !must_defer);
        }

        self.check_wait(self.guard.is_some())
    }

    pub(super) fn waiter<'a>(&'a self, start: Instant, drain: Drain<'a>) -> Waiter<'a> {
        Waiter {
            owner: self.owner,
            wait: TimedWait {
                start,
                timeout: self.busy_timeout,
            },
            interrupt: &*self.interrupt,
            drain,
        }
    }

    /// Call this after a wait for the write lock. Returns true if the statement must pass the lock
    /// on. A drain would otherwise wait for the transactions of the whole queue.
    pub(super) fn defer_to_drain(&mut self) -> bool {
        let must_defer = self.deference == Deference::Offered && self.store.host.drain().is_some();
        if must_defer {
            self.deference = Deference::Deferred;
        }
        must_defer
    }

    /// The result of a wait for the write lock.
    pub(super) fn check_wait(&mut self, has_lock: bool) -> Result<(), Refusal> {
        // A closed lock also ends the wait. The client must then find the leader, and not try here
        // again as it would after a timeout.
        if self.has_lost_leadership() {
            return Err(self.fail(Error::NotLeader));
        }
        if !has_lock {
            return Err(Refusal::Busy);
        }
        Ok(())
    }

    /// Chooses the state for a new transaction, and invalidates a cache of another one.
    fn newest_state(&mut self) -> Result<State, Refusal> {
        let version = if self.is_writing() {
            self.database.tip()
        } else if let Some(tip) = self.tip_under_yielding_lock() {
            tip
        } else {
            self.database.committed()
        };
        self.check_schema_is_known()?;

        self.cache.begin(version.number, self.purpose);
        self.note_seen(version.commit);
        Ok(version.state)
    }

    /// Call this after the choice of a state. In the other order, a drop or a snapshot could come
    /// in between, and SQLite would read the new pages with its old schema.
    pub(super) fn check_schema_is_known(&mut self) -> Result<(), Refusal> {
        self.check_not_dropped()?;
        if self.snapshots != self.database.snapshots() {
            // SQLite cannot forget its schema inside a statement.
            self.cache.forget();
            return Err(self.fail(Error::SchemaForgotten));
        }
        Ok(())
    }

    /// Returns the tip if that is what SQLite is reading.
    fn check_shows_tip(&mut self) -> Result<State, Refusal> {
        let tip = self.database.tip();
        // A refused client waits for the tip, too. Its next attempt would else read the same state.
        self.note_seen(tip.commit);

        if self.cache.number != Some(tip.number) {
            return Err(self.fail(Error::BusySnapshot));
        }
        self.base = tip.number;
        Ok(tip.state)
    }

    /// Remembers the commit of an uncommitted state. Commit groups are committed in order, so the
    /// wait for the newest one covers all before it.
    fn note_seen(&mut self, commit: Option<Commit>) {
        if commit.is_some() {
            self.seen = commit;
        }
    }

    /// Fails unless the schema of the state is the expected one.
    fn check_schema(&mut self, state: &State) -> Result<(), Refusal> {
        let version = header::schema_version(state.first_page());
        if self.schema_guard.admits(version) {
            Ok(())
        } else {
            Err(Refusal::Busy)
        }
    }
}
