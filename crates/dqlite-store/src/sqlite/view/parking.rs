//! The write lock of a transaction that locks rows.
//!
//! Such a transaction has the write lock only while one of its statements writes. Between
//! statements it is *parked*. SQLite then still has its write transaction, so a lone writer can go
//! on with its pages. After a commit of another writer, the session makes the pages anew.
//!
//! # Invariants
//!
//! 1. The write lock passes on at the end of each statement.
//! 2. Parked pages are never published. [`View::publish`] demands the lock, and that the pages
//!    continue the tip.
//! 3. The pages may have commits that are in flight. The transaction does not end before they are
//!    committed, and each of its statements fails once they are lost.

use std::time::Instant;

use super::locks::Scope;
use super::{Refusal, View};
use crate::commit::whole_lock::{GaveUp, Turn};

impl View {
    /// See [`Connection::take_turn`](crate::Connection::take_turn).
    pub(crate) fn take_turn(&mut self, turn: Turn, since: Instant) -> Result<(), Refusal> {
        // An attempt on private pages may have failed.
        self.failure = None;
        self.take_lock_as(Scope::Turn(turn), Some(since))
    }

    /// See [`Connection::take_whole_lock`](crate::Connection::take_whole_lock).
    pub(crate) fn take_whole_lock(&mut self, since: Instant) -> Result<(), Refusal> {
        let write_lock = self.write_lock.as_ref().ok_or(Refusal::ReadOnly)?;
        if !write_lock.is_whole_for(self.owner, since) {
            self.guard = None;
        }
        self.take_lock_as(Scope::Whole, Some(since))
    }

    /// See [`Connection::wait_for_row`](crate::Connection::wait_for_row).
    pub(crate) fn wait_for_row(&mut self, since: Instant) -> Result<(), Refusal> {
        let write_lock = self.write_lock.as_ref().ok_or(Refusal::ReadOnly)?;
        self.guard = None;

        let waited = write_lock.wait_for_row(&self.waiter(since, &|| None));
        let has_row = self.note_obstacle(waited).is_some();
        self.check_wait(has_row)
    }

    /// Keeps the reason of a failed wait for the session.
    pub(super) fn note_obstacle<T>(&mut self, waited: Result<T, GaveUp>) -> Option<T> {
        match waited {
            Ok(value) => Some(value),
            Err(GaveUp(obstacle)) => {
                self.obstacle = obstacle;
                None
            }
        }
    }

    pub(crate) fn park(&mut self) {
        assert!(self.is_parking, "only a transaction with row locks parks");
        self.guard = None;
    }

    /// Returns true if SQLite has a write transaction that the view may publish.
    pub(crate) fn continues_tip(&self) -> bool {
        self.is_writing() && self.has_open_write() && self.database.tip().number == self.base
    }

    /// Returns true if SQLite's state has all commits, or if SQLite has no state yet.
    pub(crate) fn has_all_commits(&self) -> bool {
        self.state.is_none() || self.cache.number >= Some(self.database.committed_number())
    }

    /// See [`Connection::discard_rows`](crate::Connection::discard_rows).
    pub(crate) fn discard_rows(&mut self) {
        // SQLite takes the discarded pages for committed. Its schema is still right.
        if self.staged.take().is_some() {
            self.cache.number = None;
        }
    }
}
