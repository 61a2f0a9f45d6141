//! Gives a transaction the write lock on the tip, if its client would have seen the same there.
//!
//! A deferred transaction is upgraded at its first write, and a concurrent one at its COMMIT. Both
//! are rolled back and opened again, and the steps of their [`History`] run a second time.

use std::cell::Cell;

use dqlite_proto::{Code, Failure};
use dqlite_store::rusqlite::Statement;
use dqlite_store::{Counts, Error, Registration};

use super::step::Call;
use super::{Executor, Output};
use crate::session::failures;
use crate::session::history::{History, Observed, Reply, Step};
use crate::status::statement_totals::Conflict;

/// An open transaction that does not have the write lock.
pub(super) struct Unlocked {
    pub(super) history: History,
    /// `None` in a deferred transaction.
    pub(super) concurrent: Option<Concurrent>,
}

pub(super) struct Concurrent {
    pub(super) phase: Phase,
    /// What the session showed at BEGIN. A rollback restores neither.
    pub(super) last_insert_rowid: i64,
    pub(super) counts: Counts,
    pub(super) _registration: Registration,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Phase {
    /// The transaction has not written, and behaves as a deferred one.
    Reading,
    Private,
    /// The private pages may have the writes of a statement that is not in the history.
    NeedsLock,
}

impl Executor<'_> {
    /// Prepares the second attempt of a statement that has not seen the newest state.
    pub(super) fn move_to_tip(&self, statement: &Statement<'_>) -> Result<(), Failure> {
        // `PRAGMA optimize` reads before it asks for the write lock. Now it has the lock.
        if self.will_commit() {
            return Ok(());
        }
        let unlocked = self.unlocked.borrow();
        // A query that writes may have sent rows already.
        let history = unlocked.as_ref().filter(|_| !statement.readonly());
        let upgraded = history.map_or(Err(Error::BusySnapshot), |it| self.upgrade(&it.history));
        drop(unlocked);
        match upgraded {
            Err(Error::BusySnapshot) if self.phase().is_some() => Err(self.conflict(None)),
            other => other.map_err(|error| failures::of_store(error, self.replica)),
        }
    }

    /// Ends the concurrent part of a transaction, which is an ordinary one from then on. If the
    /// lock is not free in time, the transaction stays as it is. Any other failure rolls it back.
    pub(super) fn take_write_lock(&self) -> Result<(), Failure> {
        let of_store = |error| failures::of_store(error, self.replica);
        let restart = self.functions.without_calls(|| self.connection.restart());
        let restart = restart.map_err(of_store)?;
        let Unlocked {
            history,
            concurrent,
        } = self.unlocked.take().expect("a transaction is open");
        let (Some(control), Some(steps), Some(concurrent)) =
            (history.control(), history.steps(), concurrent)
        else {
            panic!("only a concurrent transaction with a history is repeated");
        };
        let changed = Cell::new(None);
        let repeated = self.functions.without_calls(|| {
            let begin = "BEGIN IMMEDIATE";
            let control = || {
                [begin]
                    .into_iter()
                    .chain(control[1..].iter().map(AsRef::as_ref))
            };
            let open = || restart.open(control()).map_err(of_store);
            self.feed.run(&self.functions, begin, open)?;
            self.connection
                .set_last_insert_rowid(concurrent.last_insert_rowid);
            (self.connection.change_counts()).set(self.connection.sqlite(), concurrent.counts);
            for step in steps {
                if !self.repeat(step)? {
                    changed.set(Some(step));
                    break;
                }
            }
            Ok(())
        });
        match (repeated, changed.get()) {
            (Err(failure), _) => self.roll_back().and(Err(failure)),
            (Ok(()), Some(step)) => Err(self.conflict(Some(&step.sql))),
            (Ok(()), None) => Ok(()),
        }
    }

    /// What the client learns from a statement that has ended. `None` if a second run could fail in
    /// the same way only by chance, or if the rows have no digest.
    pub(super) fn reply(
        &self,
        is_query: bool,
        stepped: Result<Observed, Failure>,
    ) -> Option<Reply> {
        match stepped {
            Ok(observed) if is_query => observed.rows,
            Ok(_) => Some(Reply::Result(self.result())),
            Err(failure) => is_about_data(&failure).then_some(Reply::Failure(failure)),
        }
    }

    /// See [`Connection::upgrade`](dqlite_store::Connection::upgrade).
    fn upgrade(&self, history: &History) -> Result<(), Error> {
        let is_unchanged = |step| self.repeat(step) == Ok(true);
        let repeat = history
            .steps()
            .map(|all| move || all.iter().all(is_unchanged));
        let control = history.control().ok_or(Error::BusySnapshot)?;
        self.functions
            .without_calls(|| self.connection.upgrade(control, repeat))
    }

    /// Runs a step again, and returns true if its reply is the same.
    fn repeat(&self, step: &Step) -> Result<bool, Failure> {
        let mut call = Call {
            sql: &step.sql,
            write: step.write,
            params: step.params.as_ref(),
            output: if step.is_query {
                Output::Digest
            } else {
                Output::None
            },
            buffer: &mut Vec::new(),
            has_called: false,
        };
        let run = || step.inputs.repeat(|| self.step_again(step, &mut call));
        match self.feed.run(&self.functions, &step.sql, run).transpose() {
            Some(Err(failure)) if !is_about_data(&failure) => Err(failure),
            Some(stepped) if self.in_transaction() && !call.has_called => {
                Ok(self.reply(step.is_query, stepped).as_ref() == Some(&step.reply))
            }
            _ => Ok(false),
        }
    }

    /// `None` if a reserved rowid is taken.
    fn step_again(
        &self,
        step: &Step,
        call: &mut Call<'_, '_>,
    ) -> Result<Option<Observed>, Failure> {
        if let Some(reserved) = &step.rowids {
            return self.step_reserved(reserved, call);
        }
        if let Some(plan) = self.plans.borrow_mut().get(&step.sql) {
            return self.step(&mut plan.statement, call).map(Some);
        }
        let prepare = || (self.connection.sqlite().prepare(&step.sql)).map_err(failures::of_sqlite);
        self.step(&mut self.guard(false, prepare).0?, call)
            .map(Some)
    }

    /// Rolls back a concurrent transaction, because this statement now has another result.
    fn conflict(&self, sql: Option<&str>) -> Failure {
        if let Err(failure) = self.roll_back() {
            return failure;
        }
        self.conflict.set(Some(Conflict {
            sql: sql.map(Box::from),
        }));
        failures::conflict(sql)
    }
}

/// Returns true for a failure that follows from the statement and the data alone.
fn is_about_data(failure: &Failure) -> bool {
    let codes = [Code::CONSTRAINT, Code::ERROR, Code::MISMATCH];
    codes.contains(&failure.code.primary()) && !failure.has_ended_session()
}
