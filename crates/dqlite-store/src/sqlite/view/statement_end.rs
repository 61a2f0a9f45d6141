//! The end of a statement: a view publishes its changes, passes the write lock on, and waits.
//!
//! # When the write lock passes on
//!
//! | the statement ends | the write lock passes on |
//! | --- | --- |
//! | inside a write transaction | not yet, unless the leadership has ended |
//! | inside a transaction that locks rows | at once |
//! | inside a transaction with a yielding lock | not yet, unless a waiter takes it |
//! | without changes, or with a failure | at once |
//! | with changes | as soon as they are the tip, before raft has them |
//! | with changes, and without group commit | when they are committed |
//! | with changes, and too many pages are uncommitted | when they are committed |
//! | with changes that have spilled | when they are committed, or have failed |
//!
//! The third row is group commit: the next writers build on the tip while raft replicates.
//!
//! So a writer can read what is never committed. Writer A inserts a row and passes the lock on.
//! Writer B inserts the same key, and fails with a constraint. If the leadership ends now, A's row
//! may be lost, and B's error would be about a row that never existed. That is why B also waits
//! for A's commit, although B has written nothing.

use std::mem;
use std::sync::Arc;

use super::cache_tracker::Purpose;
use super::pending::{Awaited, PendingCommit};
use super::{Activity, Refusal, View};
use crate::commit::changes::{Changes, LargeChanges, Staged};
use crate::error::Error;
use crate::invariant::invariant;
use crate::page::header;
use crate::sync::lock;
use crate::whole::exclusive::Exclusive;
use crate::whole::large_commit::LargeCommit;

impl View {
    /// Refuses a large transaction that cannot fit, while SQLite can still roll back its temporary
    /// tables, too. A program may have moved the rows from there.
    pub(crate) fn prepare_commit(&mut self) -> Result<(), Refusal> {
        match &self.activity {
            Activity::Writing(transaction, _) if transaction.has_spilled() => {
                let (bytes, grows) = (transaction.statement_bytes(), transaction.added_pages() > 0);
                let checked = self.store.host.check_room_for_draft(bytes, grows);
                checked.map_err(|error| self.fail(error))
            }
            _ => Ok(()),
        }
    }

    /// Stages the transaction, which SQLite has committed.
    ///
    /// Nothing is published yet, because the statement can still fail or write more.
    pub(crate) fn commit(&mut self) -> Result<(), Refusal> {
        // The panic fails this call and all later ones, so the client never hears of a commit.
        assert!(
            !matches!(self.activity, Activity::WritingPrivately(_)),
            "SQLite has committed private pages"
        );

        let Activity::Writing(transaction, _) = mem::replace(&mut self.activity, Activity::Reading)
        else {
            return Ok(());
        };
        let (changes, change_counter) = match transaction.commit() {
            Ok(Some(committed)) => committed,
            Ok(None) => return Ok(()),
            Err(error) => {
                // SQLite's cache has the lost pages.
                self.cache.forget();
                return Err(self.fail_to_read(error));
            }
        };

        // With its own counter in the header, SQLite keeps its cache, which has the new pages.
        self.cache.change_counter = change_counter;
        self.state = Some(changes.state().clone());
        self.staged = Some(match self.staged.take() {
            Some(staged) => staged.followed_by(changes),
            None => changes,
        });
        Ok(())
    }

    /// Does the part of the end of a statement that does not wait.
    pub(crate) fn end_statement(&mut self, succeeded: bool, in_transaction: bool) -> PendingCommit {
        self.purpose = if in_transaction {
            Purpose::Transaction
        } else {
            Purpose::Statement
        };
        if !in_transaction {
            self.yielding = None;
            self.is_parking = false;
        }

        // If SQLite still has its SHARED lock, the next statement continues on the same state.
        if matches!(self.activity, Activity::Reading) {
            self.activity = Activity::ReadTransaction;
        }

        // A refusal of the view fails the statement, whatever SQLite has made of it.
        let failure = self.failure.take();
        let succeeded = succeeded && failure.is_none();

        if let Some(staged) = self.staged.take() {
            if succeeded {
                let pending = match staged {
                    Staged::Small(mut changes) => {
                        changes.receipts.extend(self.receipt.clone());
                        self.publish(changes)
                    }
                    Staged::Large(changes) => self.begin_large_commit(changes),
                };
                return pending.unwrap_or_else(PendingCommit::failed);
            }
            // SQLite takes the discarded pages for committed, and has them in its cache.
            self.cache.forget();
        }

        // An open transaction can never commit now. A failure may be the interrupt that the end of
        // the leadership has caused. Nothing was proposed, so the client may repeat either.
        // Only a read transaction goes on, also after an error of its own.
        let has_open_write = self.has_open_write();
        let only_reads = matches!(self.activity, Activity::ReadTransaction)
            && !self.is_writing()
            && failure.is_none();
        let needs_leader = has_open_write || self.is_parking;
        if self.has_lost_leadership() && (needs_leader || !(succeeded || only_reads)) {
            self.guard = None;
            return PendingCommit::failed(Error::NotLeader);
        }

        // An open transaction keeps the write lock, and waits only at its end. The client knows
        // that nothing is certain before that.
        if self.is_parking {
            self.park();
        } else if has_open_write {
            return PendingCommit(Awaited::Seen {
                commit: None,
                failure,
            });
        }

        if self.is_yielding() || self.is_parking {
            let commit = self.ended_seen_commit();
            return PendingCommit(Awaited::Seen { commit, failure });
        }

        // The lock passes on before the wait, because this view no longer needs the tip.
        self.guard = None;
        let commit = self.seen.take();
        PendingCommit(Awaited::Seen { commit, failure })
    }

    /// Waits for raft, and returns the result of the statement.
    pub(crate) fn wait(&mut self, PendingCommit(awaited): PendingCommit) -> Result<(), Error> {
        invariant(
            self.seen.is_none()
                || self.is_writing()
                || self.is_yielding()
                || self.is_parking
                || self.has_lost_leadership(),
            "a transaction waits for all that it has seen",
        );

        match awaited {
            Awaited::Published { commit, guard } => {
                let outcome = commit.wait();
                if outcome.is_err() {
                    // SQLite's cache has the pages of the lost tip.
                    self.cache.forget();
                }

                // A write lock that `publish` has kept passes on now.
                drop(guard);
                outcome
            }
            Awaited::Large(commit) => {
                commit.wait()?;

                // SQLite may still have its SHARED lock, and must not see the state before.
                if self.state.is_some() {
                    self.state = Some(self.database.committed().state);
                }
                Ok(())
            }
            Awaited::Seen { commit, failure } => {
                // If the seen state is lost, the statement's own result means nothing.
                if let Some(commit) = commit {
                    commit.wait()?;
                }
                failure.map_or(Ok(()), Err)
            }
        }
    }

    /// See [`Connection::wait_for_seen_commits`](crate::Connection::wait_for_seen_commits).
    pub(crate) fn wait_for_seen_commits(&self) -> bool {
        self.seen.as_ref().is_none_or(|seen| seen.wait().is_ok())
    }

    /// Returns true once if SQLite must forget its schema.
    pub(crate) fn take_stale_schema(&mut self) -> bool {
        let is_stale = self.cache.take_stale_schema();
        if is_stale {
            self.snapshots = self.database.snapshots();
        }
        is_stale
    }

    /// Hands the changes and the write lock to a commit through a draft.
    fn begin_large_commit(&mut self, changes: LargeChanges) -> Result<PendingCommit, Error> {
        self.assert_continues_tip();
        assert!(!self.has_open_write(), "a transaction follows a spill");

        // The swap raises the version of the schema, so SQLite's cache is wrong after any outcome.
        // The commit waits for the tip, which covers all that the transaction has seen.
        self.cache.forget();
        self.seen = None;

        let guard = self.guard.take();
        let write_lock = self.write_lock.clone().ok_or(Error::NotLeader)?;
        let database = Arc::clone(&self.database);
        let database = Exclusive::with_guard(&self.store, database, write_lock, guard)?;

        let (interrupt, progress) = (Arc::clone(&self.interrupt), self.progress.clone());
        let receipt = self.receipt.clone();
        let commit =
            LargeCommit::new(&self.store, database, changes, receipt, interrupt, progress)?;
        Ok(PendingCommit(Awaited::Large(Box::new(commit))))
    }

    fn assert_continues_tip(&self) {
        invariant(
            self.is_writing() || self.has_lost_leadership(),
            "only the holder of the write lock moves the tip",
        );
        invariant(
            self.database.tip().number == self.base || self.has_lost_leadership(),
            "a transaction continues the tip",
        );
    }

    /// Moves the tip, and passes the write lock on if another writer may follow at once.
    fn publish(&mut self, changes: Changes) -> Result<PendingCommit, Error> {
        self.assert_continues_tip();

        // If SQLite has begun another write transaction, the view keeps the lock for that one.
        // Otherwise the guard is a local from here on, so each error below releases the lock.
        let mut guard = if self.has_open_write() {
            None
        } else {
            self.guard.take()
        };
        let Some(write_lock) = &self.write_lock else {
            self.cache.forget();
            return Err(Error::NotLeader);
        };

        let schema_version = header::schema_version(changes.state.first_page());
        let waiting_writers = write_lock.next_writers();
        let published = match self.database.publish(changes, write_lock) {
            Ok(published) => published,
            Err(error) => {
                // SQLite takes the refused pages for committed, and has them in its cache.
                self.cache.forget();
                return Err(error);
            }
        };

        // SQLite's cache has exactly the new tip. The wait for this commit covers all before it.
        self.cache.number = Some(published.number);
        self.base = published.number;
        self.schema_guard.follow(schema_version);
        self.seen = None;

        // This precedes the release of the lock, which forgets all unpublished inserts.
        let committed_number = self.database.committed_number();
        lock(&write_lock.rowids).publish(published.number, committed_number);

        // The write lock passes on here, so that the next writer can join the same entry. Without
        // group commit it must not. With a backlog, the writers must slow down to raft's pace, or
        // the uncommitted pages would fill the memory.
        let keeps_lock = !self.store.settings.group_commit || published.has_backlog;
        if !keeps_lock {
            drop(guard.take());
        }

        // The entry must not wait for writers that cannot get the lock before its commit.
        let next_writers = if guard.is_some() { 0 } else { waiting_writers };
        let ready = published.became_ready.then_some(&self.database);
        self.store.announce_transaction(ready, next_writers);

        let commit = published.commit;
        Ok(PendingCommit(Awaited::Published { commit, guard }))
    }
}
