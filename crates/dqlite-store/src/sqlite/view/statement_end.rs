//! The end of a statement: a view publishes its changes, passes the write lock on, and waits.

use std::mem;

use super::cache_tracker::Purpose;
use super::{Activity, View};
use crate::commit::outcome::Commit;
use crate::commit::pending::{Awaited, PendingCommit};
use crate::commit::transaction::Changes;
use crate::error::Error;
use crate::invariant::invariant;
use crate::page::header;
use crate::sync::lock;

impl View {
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

    /// Does the part of the end of a statement that does not wait.
    pub(crate) fn end_statement(&mut self, succeeded: bool, in_transaction: bool) -> PendingCommit {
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
                return PendingCommit(self.publish(changes).unwrap_or_else(refused));
            }
            Some(_) => self.cache.forget(),
            None => {}
        }
        let is_open = matches!(self.activity, Activity::Writing(_));
        if self.has_lost_leadership() && (is_open || !succeeded) {
            self.guard = None;
            return PendingCommit(Awaited::Seen(None, Some(Error::NotLeader)));
        }
        self.guard.take_if(|_| !is_open);
        PendingCommit(Awaited::Seen(self.seen.take_if(|_| !is_open), failure))
    }

    /// Waits for raft, and returns the result of the statement.
    pub(crate) fn wait(&mut self, PendingCommit(awaited): PendingCommit) -> Result<(), Error> {
        invariant(
            self.seen.is_none() || self.is_writing() || self.has_lost_leadership(),
            "a transaction waits for all that it has seen",
        );
        match awaited {
            Awaited::Published { commit, _guard } => {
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

    /// Moves the tip, and passes the write lock on if another writer may follow at once.
    fn publish(&mut self, changes: Changes) -> Result<Awaited, Error> {
        invariant(
            self.is_writing() || self.has_lost_leadership(),
            "only the holder of the write lock moves the tip",
        );
        invariant(
            self.database.tip().number == self.base || self.has_lost_leadership(),
            "a transaction continues the tip",
        );
        let is_open = matches!(self.activity, Activity::Writing(_));
        let guard = self.guard.take_if(|_| !is_open);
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
        let guard = guard.filter(|_| !group_commit || published.has_backlog);
        let ready = published.became_ready.then_some(&self.database);
        let next_writers = if guard.is_some() { 0 } else { next_writers };
        self.store.announce_transaction(ready, next_writers);
        Ok(Awaited::Published {
            commit: published.commit,
            _guard: guard,
        })
    }
}
