//! SQLite's locks on the file: which state a view shows, and when it takes the write lock.

use super::cache_tracker::Purpose;
use super::private_pages::PrivatePages;
use super::{Activity, FormerState, Refusal, View, Writes};
use crate::commit::transaction::Transaction;
use crate::error::Error;
use crate::invariant::invariant;
use crate::page::header;
use crate::state::State;
use crate::store::Access;

impl View {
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
            (None, Some(former)) => {
                self.cache.begin(former.number, Purpose::Upgrade);
                former.state
            }
            (None, None) => self.newest_state()?,
        };
        invariant(
            self.is_writing()
                || self.cache.number <= Some(self.database.committed_number())
                || self.has_lost_leadership(),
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

    /// Forgets the pages of a transaction that was not committed.
    pub(crate) fn end_write(&mut self) {
        if matches!(
            self.activity,
            Activity::Writing(_) | Activity::WritingPrivately(_)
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

    /// Takes the write lock, and forgets why the statement has failed without it.
    pub(crate) fn lock_for_upgrade(&mut self) -> Result<(), Refusal> {
        self.failure = None;
        self.take_lock()
    }

    /// Takes the write lock for an outdated read transaction. Its next SHARED lock shows the tip.
    pub(crate) fn begin_upgrade(&mut self) -> Result<FormerState, Refusal> {
        self.lock_for_upgrade()?;
        let (state, number) = (self.state.clone().zip(self.cache.number)).ok_or(Refusal::Gone)?;
        self.check_not_dropped()?;
        let tip = self.database.tip();
        self.seen = tip.commit.or(self.seen.take());
        self.purpose = Purpose::Upgrade;
        Ok(FormerState {
            is_unchanged: self.cache.pages.is_unchanged(&state, &tip.state),
            state,
            number,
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

    fn take_lock(&mut self) -> Result<(), Refusal> {
        let write_lock = self.write_lock.clone();
        let write_lock = write_lock.filter(|_| self.access == Access::ReadWrite);
        let write_lock = write_lock.ok_or(Refusal::ReadOnly)?;
        if self.guard.is_none() {
            self.guard = write_lock.acquire(self.busy_timeout, &*self.interrupt);
        }
        if write_lock.is_closed() {
            return Err(self.fail(Error::NotLeader));
        }
        self.guard.as_ref().map(drop).ok_or(Refusal::Busy)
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
}
