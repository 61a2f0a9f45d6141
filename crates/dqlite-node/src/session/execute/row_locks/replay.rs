//! Makes the pages of a transaction anew from its log.
//!
//! A *plain* statement is replayed with foreign keys on, so SQLite counts the violations of
//! deferred keys again. All others are replayed without triggers and foreign keys, because the log
//! has the rows of their actions. A replay passes through the feed, which so writes its own table
//! in the order of the commits.

use std::time::Instant;

use dqlite_proto::sql::quote_identifier;
use dqlite_proto::{Code, Failure};
use dqlite_store::Turn;

use super::SessionCounters;
use crate::session::execute::Executor;
use crate::session::failures::{self, failure, is_about_data};
use crate::session::locking::log::{Log, Logged, Step};
use crate::status::counters::add;

impl Executor<'_> {
    /// Gives SQLite a write transaction on the tip, with the rows of the log. The connection has
    /// the write lock.
    pub(super) fn resume_on_tip(&self, log: &mut Log) -> Result<(), Failure> {
        if !log.has_stale_pages && self.connection.continues_tip() {
            return Ok(());
        }
        self.replay(log)
    }

    /// Undoes all since the last logged statement. The caller will spoil the new pages.
    pub(super) fn replay_for_probe(
        &self,
        log: &mut Log,
        counters: SessionCounters,
    ) -> Result<(), Failure> {
        self.restore(counters);
        let replayed = self.replay(log);
        log.has_stale_pages = true;
        replayed
    }

    /// Lets the next query see all commits, and the rows of the log. It needs no lock for that.
    pub(in crate::session::execute) fn show_all_commits(
        &self,
        log: &mut Log,
        since: Instant,
    ) -> Result<(), Failure> {
        if !log.has_stale_pages && self.connection.has_all_commits() {
            return Ok(());
        }

        // The log may rest on a commit that is still in flight.
        if !self.connection.wait_for_seen_commits() {
            return Err(failures::not_leader());
        }
        if !log.has_changes() {
            self.open_without_rows(log)?;
            log.has_stale_pages = false;
            return Ok(());
        }

        let mut replayed = Ok(());
        let fits = self
            .write_privately(|| replayed = self.replay(log))
            .is_some();
        match replayed {
            Ok(()) if fits => return Ok(()),
            Err(failure) if failure.code == Code::INTERRUPT || !self.in_transaction() => {
                return Err(failure);
            }
            _ => log.has_stale_pages = true,
        }

        // The private pages were too many. Those of the lock's holder have other limits.
        self.open_without_rows(log)?;
        self.take_turn(Turn::Write, since)?;
        self.replay(log)?;
        self.connection.park();
        Ok(())
    }

    /// Gives SQLite a transaction without a state, and with the savepoints of the log. After a
    /// failure there is no transaction.
    pub(super) fn open_without_rows(&self, log: &Log) -> Result<(), Failure> {
        // These statements end before SQLite looks for an interrupt, unless they stay prepared.
        let run = |sql: &str| {
            let sqlite = self.connection.sqlite();
            sqlite.execute_batch(sql).map_err(failures::of_sqlite)
        };
        let open = || {
            if self.in_transaction() {
                run("ROLLBACK")?;
            }
            self.feed.run(&self.functions, "BEGIN", || run("BEGIN"))?;
            log.savepoints().try_for_each(|name| run(&savepoint(name)))
        };

        let opened = self.functions.without_calls(open);
        if opened.is_err() {
            self.roll_back()?;
        }
        opened
    }

    /// Replaces SQLite's transaction by an empty one that writes. The session then knows the schema
    /// of its state.
    pub(super) fn begin_again(&self) -> Result<(), Failure> {
        let run = |sql| self.with_queries(|queries| queries.run(sql, [])).map(drop);
        if self.in_transaction() {
            run("ROLLBACK")?;
        }

        // SQLite may then keep its cache.
        if self.connection.is_writing() {
            self.connection.expect_write();
        }
        let begin = "BEGIN IMMEDIATE";
        self.feed.run(&self.functions, begin, || run(begin))
    }

    /// After a failure such as an interrupt, the transaction stays open, and its pages are stale.
    fn replay(&self, log: &mut Log) -> Result<(), Failure> {
        let (counters, started) = (self.session_counters(), Instant::now());
        log.has_stale_pages = true;
        let replayed = self.begin_again().and_then(|()| self.replay_steps(log));

        self.restore(counters);
        let rows = log.count_replay(started.elapsed());
        add(&self.locking.counters.replayed_rows, rows);

        match replayed {
            Ok(()) => {
                log.has_stale_pages = false;
                Ok(())
            }
            Err(failure) if failure.code == Code::INTERNAL => {
                add(&self.locking.counters.failed_replays, 1);
                tracing::error!("{}", failure.message);
                self.roll_back()?;
                Err(failure)
            }
            Err(failure) => self.open_without_rows(log).and(Err(failure)),
        }
    }

    fn replay_steps(&self, log: &Log) -> Result<(), Failure> {
        let replay = |steps: &[Step<'_>]| {
            steps.iter().try_for_each(|step| match step {
                Step::Statement(logged) => self.replay_statement(logged),
                Step::Savepoint(name) => {
                    self.on_own_behalf(|| self.connection.sqlite().execute_batch(&savepoint(name)))
                }
            })
        };

        // Each switch makes SQLite prepare all statements again, so there is one for a stretch.
        let is_plain = |step: &Step<'_>| !matches!(step, Step::Statement(it) if !it.is_plain);
        for stretch in log
            .steps()
            .chunk_by(|one, next| is_plain(one) == is_plain(next))
        {
            if is_plain(&stretch[0]) {
                replay(stretch)?;
            } else {
                self.connection.without_actions(|| replay(stretch))?;
            }
        }
        Ok(())
    }

    fn replay_statement(&self, logged: &Logged) -> Result<(), Failure> {
        let write = || {
            self.with_queries(|queries| logged.changes.iter().try_for_each(|it| it.replay(queries)))
        };
        let with_feed = || self.feed.run(&self.functions, "", write);

        match self.locking.watcher.compare(&logged.changes, with_feed) {
            (Ok(()), true) => Ok(()),
            (Ok(()), false) => Err(failed_replay("other rows")),
            (Err(failure), _) if is_about_data(&failure) => Err(failed_replay(&failure.message)),
            (Err(failure), _) => Err(failure),
        }
    }
}

fn savepoint(name: &str) -> String {
    format!("SAVEPOINT {}", quote_identifier(name))
}

fn failed_replay(found: &str) -> Failure {
    let message = format!(
        "the node could not write the rows of this transaction again after another commit, and has \
         met: {found}; the transaction was rolled back, so run it again; this is a fault of \
         dqlite, so please report it"
    );
    failure(Code::INTERNAL, message)
}
