//! Gives a transaction the write lock on the tip, if its client would have seen the same there.
//!
//! A transaction is rolled back and opened again for that. A concurrent transaction then always
//! runs the steps of its [`History`] a second time. A deferred transaction is upgraded only if its
//! first write finds a newer tip, and runs its queries again only if a page has changed that they
//! have read.
//!
//! For example, A reads a balance of 100, B commits a balance of 50, and A then writes 100 - 10.
//! The second run of A's query returns 50, so A's write is refused. Had B changed another account,
//! the query would return 100 again. A could then have begun after B, and goes on.

use std::iter;

use dqlite_proto::fresh::DigestKey;
use dqlite_proto::{Code, Failure};
use dqlite_store::rusqlite::Statement;
use dqlite_store::{Access, Error, ReservedRowids, Restart};

use super::step::Call;
use super::{Executor, Output};
use crate::session::abort::{Abort, Reported};
use crate::session::evidence::ReadPages;
use crate::session::failures::{self, is_about_data};
use crate::session::history::{Basis, History, Observed, Reads, Reply, Step};
use crate::session::transaction::{Concurrent, Phase, Transaction};
use crate::session::verbs::{Write, is_about_token};

impl Executor<'_> {
    /// Prepares the second attempt of a statement that has not seen the newest state.
    pub(super) fn move_to_tip(
        &self,
        transaction: &Transaction,
        statement: &Statement<'_>,
    ) -> Result<(), Failure> {
        // `PRAGMA optimize` reads before it asks for the write lock. Now it has the lock.
        if self.will_commit() {
            return Ok(());
        }

        let upgraded = match transaction {
            // A query that writes may have sent rows already.
            _ if statement.readonly() => Err(Error::BusySnapshot),
            Transaction::Deferred(reads) | Transaction::Unrepeatable { reads, .. } => {
                self.upgrade(reads)
            }
            _ => Err(Error::BusySnapshot),
        };

        // A deferred transaction stays open on its former state, as in SQLite.
        match upgraded {
            Ok(()) => Ok(()),
            Err(Error::BusySnapshot) if transaction.is_optimistic() => Err(self.conflict(None)),
            Err(error) => Err(failures::of_store(error, self.replica)),
        }
    }

    /// Ends the concurrent part of a transaction, which is an ordinary one from then on. If the
    /// lock is not free in time, the transaction stays as it is, unless too many private pages have
    /// rolled it back already. Any other failure rolls it back.
    pub(super) fn take_write_lock(&self, concurrent: &Concurrent) -> Result<(), Failure> {
        let first_state = self.connection.state_number();
        // Too many private pages cause a rollback, after which the store cannot read the setting.
        let has_lost_deferral = concurrent.at_begin.defers_foreign_keys && !self.in_transaction();

        // The lock comes before the rollback. So a client can send its COMMIT again after a
        // timeout, and still has its private pages.
        self.take_requested_turn()?;
        let restart = self.functions.without_calls(|| self.connection.restart());
        let restart = restart.map_err(|error| failures::of_store(error, self.replica))?;

        let second_run = || {
            self.open_again(&restart, concurrent)?;
            if has_lost_deferral {
                let sqlite = self.connection.sqlite();
                let deferred = sqlite.execute_batch("PRAGMA defer_foreign_keys = ON");
                deferred.map_err(failures::of_sqlite)?;
            }

            let history = &concurrent.history;
            if self.tokens.borrow().is_invalidated() {
                let insert = history.steps().iter().find(|it| is_about_token(&it.sql));
                if insert.is_some() {
                    return Ok(insert);
                }
            }
            let compare = || self.first_changed_step(history);

            // On the same state, the steps do the same work. A clock would only give a lone client
            // a conflict when the machine stalls. On another state, a cheap query can be endless.
            if self.connection.state_number() == first_state {
                return compare();
            }
            self.connection.bound_second_run(history.time(), compare)
        };
        self.end_second_run(self.functions.without_calls(second_run))
    }

    /// Rolls the transaction back, unless all its steps have had the same replies.
    fn end_second_run(&self, changed: Result<Option<&Step>, Failure>) -> Result<(), Failure> {
        match changed {
            Ok(None) => Ok(()),
            Ok(Some(changed)) => Err(self.conflict(Some(&changed.sql))),
            Err(failure) => {
                // The client must not commit the steps that have run so far.
                self.roll_back()?;
                Err(failure)
            }
        }
    }

    /// What the client learns from a statement that has ended. `None` if a second run could fail in
    /// the same way only by chance, or if the rows have no digest.
    pub(super) fn comparable_reply(
        &self,
        write: Write,
        is_query: bool,
        stepped: Result<Observed, Failure>,
    ) -> Option<Reply> {
        match stepped {
            Ok(Observed { mut rows, .. }) if is_query => {
                // Over HTTP, `INSERT ... RETURNING name` also tells the rowid.
                if self.http.is_used
                    && write.counts_rows()
                    && let Some(Reply::Rows { result, .. }) = &mut rows
                {
                    *result = Some(self.result());
                }
                rows
            }
            Ok(_) => Some(Reply::Result(self.result())),
            Err(failure) if is_about_data(&failure) => Some(Reply::Failure(failure)),
            Err(_) => None,
        }
    }

    /// See [`Connection::upgrade`](dqlite_store::Connection::upgrade).
    fn upgrade(&self, reads: &Reads) -> Result<(), Error> {
        let (opening, history) = match reads {
            Reads::Repeatable(history) => (history.opening(), Some(history)),
            Reads::Unrepeatable(opening) => (opening, None),
            Reads::Unknown => return Err(Error::BusySnapshot),
        };

        // The store runs the queries again only if a page has changed that they have read.
        let is_unchanged = |history| matches!(self.first_changed_step(history), Ok(None));
        let repeat_queries = history.map(|history| move || is_unchanged(history));
        let upgrade = || {
            self.connection
                .upgrade(opening.statements(), repeat_queries)
        };
        self.functions.without_calls(upgrade)
    }

    /// Opens a concurrent transaction with the session as it was at the client's BEGIN.
    fn open_again(&self, restart: &Restart<'_>, concurrent: &Concurrent) -> Result<(), Failure> {
        // IMMEDIATE replaces the client's BEGIN. A transaction whose steps write nothing would
        // otherwise lose the lock at the end of its next statement.
        let begin = "BEGIN IMMEDIATE";
        let opening = concurrent.history.opening().statements();
        self.feed.run(&self.functions, begin, || {
            let savepoints = opening.iter().skip(1).map(AsRef::as_ref);
            let opened = restart.open(iter::once(begin).chain(savepoints));
            opened.map_err(|error| failures::of_store(error, self.replica))
        })?;

        // The first step can read `last_insert_rowid()` or `changes()`. Without this, it would see
        // the values of the last step of the first run.
        let at_begin = concurrent.at_begin;
        let connection = self.connection;
        connection.set_last_insert_rowid(at_begin.last_insert_rowid);
        connection
            .change_counts()
            .set(connection.sqlite(), at_begin.counts);
        Ok(())
    }

    /// Runs the steps again, until one has another reply than in its first run, or no time is left.
    fn first_changed_step<'h>(&self, history: &'h History) -> Result<Option<&'h Step>, Failure> {
        let own = history.reservations();
        for step in history.steps() {
            // SQLite does not look for an interrupt in a statement of few instructions.
            if self.connection.is_second_run_too_long() || !self.repeat(step, &own)? {
                return Ok(Some(step));
            }
        }
        Ok(None)
    }

    /// Runs a step again, and returns true if its reply is the same. `own` has the reservations of
    /// all steps.
    fn repeat(&self, step: &Step, own: &[&ReservedRowids]) -> Result<bool, Failure> {
        let has_same_basis = match step.basis {
            Some(basis @ Basis::Schema(_)) => self.read_schema_basis().is_ok_and(|it| it == basis),
            Some(Basis::State(number)) => self.connection.state_number() == Some(number),
            None => false,
        };
        if has_same_basis {
            return Ok(true);
        }

        let output = if step.is_query {
            Output::Digest
        } else {
            Output::None
        };
        let mut buffer = Vec::new();
        let params = step.params.as_ref();
        let mut call = Call::new(&step.sql, step.write, params, output, &mut buffer);

        let mut with_feed = || {
            let with_inputs = || step.inputs.repeat(|| self.step_again(step, own, &mut call));
            self.feed.run(&self.functions, &step.sql, with_inputs)
        };
        let repeated = if step.write.counts_rows() && self.connection.is_writing() {
            self.compare_with_holders(&step.sql, with_feed)
        } else {
            with_feed()
        };
        let stepped = match repeated {
            Ok(Some(observed)) => Ok(observed),
            // A reserved rowid is taken.
            Ok(None) => return Ok(false),
            // A violated constraint is a reply like any other, and may have been the first one.
            Err(failure) if is_about_data(&failure) => Err(failure),
            Err(failure) if self.is_end_of_time(&failure) => return Ok(false),
            Err(failure) => return Err(failure),
        };

        // `OR ROLLBACK` can end the transaction only now, and the later steps would commit one by
        // one. And with other data, a statement can reach a function of the client.
        if !self.in_transaction() || call.has_called {
            return Ok(false);
        }
        let reply = self.comparable_reply(step.write, step.is_query, stepped);
        Ok(reply.as_ref() == Some(&step.reply))
    }

    /// Fixes the state of the open transaction, and makes SQLite load the schema of that state.
    pub(super) fn read_schema_basis(&self) -> Result<Basis, Failure> {
        let sqlite = self.connection.sqlite();
        let read = || {
            // Only a statement that uses a table notices that SQLite's schema is outdated.
            sqlite.execute_batch("SELECT 1 FROM main.sqlite_master LIMIT 0")?;
            sqlite.query_row("PRAGMA main.schema_version", [], |row| row.get(0))
        };
        self.on_own_behalf(read).map(Basis::Schema)
    }

    /// Returns true if the bound of the second run is the only reason for this failure.
    fn is_end_of_time(&self, failure: &Failure) -> bool {
        failure.code == Code::INTERRUPT
            && self.connection.is_second_run_too_long()
            && !self.is_interrupted()
    }

    /// `None` if a reserved rowid is taken.
    fn step_again(
        &self,
        step: &Step,
        own: &[&ReservedRowids],
        call: &mut Call<'_, '_>,
    ) -> Result<Option<Observed>, Failure> {
        // Only the holder of the write lock reserves ids for its statement.
        if step.write.counts_rows() && self.connection.is_writing() {
            return self.repeat_write(step.rowids.as_ref(), own, call);
        }

        // Other writers wait meanwhile, so a statement that is still prepared saves them time.
        if let Some(plan) = self.plans.borrow_mut().get(&step.sql) {
            return self.step(&mut plan.statement, call).map(Some);
        }

        let (prepared, _) = self.within_limits(false, || {
            let prepared = self.connection.sqlite().prepare(&step.sql);
            prepared.map_err(failures::of_sqlite)
        });
        self.step(&mut prepared?, call).map(Some)
    }

    /// Rolls back a concurrent transaction, because this statement now has another result.
    fn conflict(&self, sql: Option<&str>) -> Failure {
        if let Err(failure) = self.roll_back() {
            return failure;
        }

        self.counters.count_conflict(sql);
        failures::conflict(sql)
    }
}

// The move of a transaction from the near node to the leader.
impl Executor<'_> {
    pub(in crate::session) fn has_near_transaction(&self) -> bool {
        self.connection.access() == Access::Fresh && self.in_transaction()
    }

    /// Describes all pages on which the replies of the near node depend.
    pub(in crate::session) fn read_pages(&self) -> ReadPages {
        if !self.has_near_transaction() {
            return ReadPages::Unknown;
        }
        if !self.connection.has_read_state() {
            return ReadPages::None;
        }

        // SQLite has read the schema in an earlier transaction. Its version proves nothing to the
        // leader: a database that was dropped and made again can have it with other tables.
        let schema = "SELECT max(sql) FROM main.sqlite_master";
        let sqlite = self.connection.sqlite();
        let read = self.on_own_behalf(|| sqlite.query_row(schema, [], |_| Ok(())));
        if self.finish(read, false).is_err() {
            return ReadPages::Unknown;
        }
        self.connection
            .fingerprint()
            .map_or(ReadPages::Unknown, ReadPages::Known)
    }

    pub(in crate::session) fn has_only_read(&self) -> bool {
        match &*self.transaction.borrow() {
            Transaction::Concurrent(concurrent) => concurrent.phase == Phase::Reading,
            Transaction::Deferred(_) | Transaction::Unrepeatable { .. } => true,
            Transaction::Idle
            | Transaction::Parking(_)
            | Transaction::Locked
            | Transaction::Aborted(_) => false,
        }
    }

    /// Returns true if the state of the transaction has the pages that the near node has read.
    pub(in crate::session) fn adopt_reads(&self, pages: &ReadPages) -> Result<bool, Failure> {
        // The history lacks what the client has seen. Its second run would succeed after any
        // commit of a rival, whose update would then be lost.
        self.transaction.borrow_mut().forget_steps();

        match pages {
            ReadPages::Unknown => Ok(false),
            ReadPages::None => Ok(true),
            ReadPages::Known(fingerprint) => {
                self.finish(self.read_schema_basis(), false)?;
                Ok(self.connection.adopt_reads(fingerprint))
            }
        }
    }

    /// Makes digests with this key from now on. No open transaction may have any of another key.
    pub(in crate::session) fn set_digest_key(&self, key: DigestKey) {
        assert!(!self.in_transaction(), "a transaction is open");
        self.digest_key.set(key);
    }

    /// The digest of the last statement that has run with [`Output::Digest`].
    pub(in crate::session) const fn last_digest(&self) -> u64 {
        self.last_digest.get()
    }

    /// Counts a conflict of this statement, and returns its failure.
    pub(in crate::session) fn count_conflict(
        &self,
        sql: Option<&str>,
        conflict: Failure,
    ) -> Failure {
        self.counters.count_conflict(sql);
        conflict
    }

    /// Rolls back, and refuses all statements until the client ends its transaction. The first one
    /// gets `cause`.
    pub(in crate::session) fn abort_transaction(&self, cause: Failure) {
        let cause = self.abandon_transaction().err().unwrap_or(cause);
        let abort = Abort::new(cause, Reported::Never);
        self.transaction.replace(Transaction::Aborted(abort));
    }
}
