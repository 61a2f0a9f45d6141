//! Runs the statements of a transaction that has begun with `BEGIN CONCURRENT`.
//!
//! ```text
//!            first write             COMMIT, or a statement that must run only once
//! Reading ───────────────► Private ───────────────────────────────────────────────► locked
//!         no lock, no wait           the write lock, and a second run of the history
//! ```
//!
//! What commits is an ordinary transaction under the lock, and its client has seen exactly its
//! replies. So it is serializable, and constraints, triggers and the feed need no change.
//!
//! The transaction takes the lock at the first of these:
//!
//! 1. A statement of a kind that cannot run on private pages: COMMIT after a write, a change of the
//!    schema, or the request for the lock. See [`route`].
//! 2. A PRAGMA, an EXPLAIN or invalid SQL, as soon as it is prepared. Before the first write, only
//!    some of them take the lock. See [`Executor::leave_history`].
//! 3. A statement that a second run could not repeat or compare, or the guard of an application's
//!    lease. Each such case returns [`Attempt::NeedsLock`], here or in `rowids`.
//! 4. The first write, if a query before it could not be recorded. See
//!    [`Transaction::Unrepeatable`].
//!
//! Taking the lock can end in these ways:
//!
//! | what happens | the client gets | the transaction is then |
//! | --- | --- | --- |
//! | all replies are the same | the result of its statement | locked, or committed |
//! | the lock is not free in time | `SQLITE_BUSY` | as before, or in [`Phase::NeedsLock`] |
//! | the same, after too many private pages | `SQLITE_BUSY` | rolled back |
//! | a reply differs, or the second run takes too long | `SQLITE_BUSY_SNAPSHOT` | rolled back |
//! | the second run fails, as on a full disk | that error | rolled back |

mod rowids;
mod skipping;

use dqlite_proto::sql::{StatementKind, locking};
use dqlite_proto::{Code, Failure, keepalive};
use dqlite_store::Inputs;
use dqlite_store::rusqlite::Statement;

use super::step::Call;
use super::{Attempt, Executor, Output};
use crate::session::failures;
use crate::session::history::{Basis, Observed, Run};
use crate::session::plans::Choice;
use crate::session::transaction::{Concurrent, Phase, SessionValues, Transaction};
use crate::session::verbs::{
    inspects_only_schema, is_assigning_pragma, is_inspection, is_lock_request, kind,
};

/// The private pages of all sessions may take the node's memory limit, divided by this number.
const PRIVATE_PAGES_DIVISOR: u64 = 8;

/// What happens to a statement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Route {
    /// The statement runs as in a deferred transaction.
    Read,
    /// The statement ends the transaction without a commit, or fails without an effect.
    Unrecorded,
    /// The statement runs on private pages, unless the attempt shows that it needs the lock.
    Private,
    Lock,
}

/// PURE. SQLite counts COMMIT among the statements that do not write.
const fn route(phase: Phase, kind: StatementKind, may_write: bool) -> Route {
    use StatementKind::{Begin, Release, Rollback, RollbackTo, Savepoint, Select, Values};

    match (phase, kind) {
        // A transaction that has only read also commits without the lock.
        (Phase::Reading, _) if !may_write => Route::Read,
        // A nested BEGIN IMMEDIATE takes the lock before it fails.
        (Phase::Reading, Begin) => Route::Lock,
        (_, Begin | Rollback) => Route::Unrecorded,
        (Phase::NeedsLock, _) => Route::Lock,
        (_, Select | Values | Savepoint | Release | RollbackTo) => Route::Private,
        _ if kind.counts_rows() => Route::Private,
        _ => Route::Lock,
    }
}

impl Executor<'_> {
    /// Call this when `BEGIN CONCURRENT` has succeeded.
    pub(super) fn begin_concurrent(&self, transaction: &mut Transaction) {
        // A connection that only reads keeps its deferred transaction.
        let Some(registration) = self.connection.register_concurrent() else {
            return;
        };

        let sqlite = self.connection.sqlite();
        let at_begin = SessionValues {
            last_insert_rowid: sqlite.last_insert_rowid(),
            counts: self.feed.counts(),
            defers_foreign_keys: self.defers_foreign_keys(),
        };
        transaction.make_concurrent(at_begin, registration);
    }

    pub(super) fn run_concurrent(
        &self,
        transaction: &mut Transaction,
        statement: &mut Statement<'_>,
        call: &mut Call<'_, '_>,
    ) -> Result<(), Failure> {
        let kind = kind(call.sql);
        let Transaction::Concurrent(concurrent) = transaction else {
            return self.run_unrepeatable(transaction, statement, call);
        };

        let is_request = kind == StatementKind::Pragma && is_lock_request(call.sql);
        let route = if is_request || locking::may_lock_rows(call.sql) {
            Route::Lock
        } else {
            // SQLite does not call the EXPLAIN of a write read-only.
            let is_plan = kind == StatementKind::Explain && is_inspection(call.sql);
            route(concurrent.phase, kind, !statement.readonly() && !is_plan)
        };

        // The statement will fail. A second run would fail as well, and end the transaction.
        if concurrent.phase == Phase::Reading && route != Route::Read && self.is_query_only() {
            transaction.forget_steps();
            return self.run_unrepeatable(transaction, statement, call);
        }

        match route {
            Route::Read => return self.run_read(transaction, kind, statement, call),
            Route::Unrecorded => return self.step(statement, call).map(drop),
            Route::Private => match self.try_privately(concurrent, kind, statement, call) {
                Attempt::Done(result) => return result,
                Attempt::NeedsLock => {}
            },
            Route::Lock => {}
        }

        if kind == StatementKind::Commit {
            return self.commit_concurrent(transaction, statement, call);
        }
        let locked = self.take_write_lock(concurrent);
        self.record_lock(transaction, locked)?;
        self.counters.count_early_lock();

        self.run_ordinary(transaction, statement, call).map(drop)
    }

    /// The second run ends with this request, so it need not wait for all holders of rows.
    fn commit_concurrent(
        &self,
        transaction: &mut Transaction,
        statement: &mut Statement<'_>,
        call: &mut Call<'_, '_>,
    ) -> Result<(), Failure> {
        let Transaction::Concurrent(concurrent) = transaction else {
            unreachable!("the caller has looked")
        };
        let committed = self.in_one_turn(|| {
            self.take_write_lock(concurrent)?;
            self.commit_in_turn(statement, call)
        });

        // The wait for a row follows a rollback. The history lets the client repeat its COMMIT.
        let has_timed_out = committed.as_ref().is_err_and(|it| it.code == Code::BUSY);
        if has_timed_out && !self.in_transaction() {
            concurrent.phase = Phase::NeedsLock;
            let begin = || self.connection.sqlite().execute_batch("BEGIN");
            self.functions
                .without_calls(begin)
                .map_err(failures::of_sqlite)?;
        }

        // Only a COMMIT that has not got the lock leaves the transaction as it was.
        if !self.in_transaction() || self.connection.continues_tip() {
            *transaction = Transaction::Locked;
        }
        committed
    }

    /// Lets `work` write private pages. `None` if they were too many, and are rolled back.
    pub(super) fn write_privately<T>(&self, work: impl FnOnce() -> T) -> Option<T> {
        let memory_limit = self.replica.memory.limit().unwrap_or(u64::MAX);
        let budget_bytes = memory_limit / PRIVATE_PAGES_DIVISOR;
        let privately = || self.connection.write_privately(budget_bytes, work);
        self.functions.without_calls(privately)
    }

    /// Call this before the client learns or changes something that no history has, by `sql`.
    /// Returns true if the transaction has taken the write lock for that reason.
    ///
    /// A concurrent transaction takes the lock if it has written, or if `sql` is meant to change
    /// something. Any other transaction can only prove its reads by unchanged pages from now on.
    pub(super) fn leave_history(
        &self,
        transaction: &mut Transaction,
        sql: &str,
    ) -> Result<bool, Failure> {
        let is_change = || kind(sql).counts_rows() || is_assigning_pragma(sql);
        let needs_lock = |phase| phase != Phase::Reading || is_change() && !self.is_query_only();
        let concurrent = match transaction {
            Transaction::Concurrent(concurrent) if needs_lock(concurrent.phase) => concurrent,
            _ => {
                transaction.forget_steps();
                return Ok(false);
            }
        };

        let locked = self.take_write_lock(concurrent);
        self.record_lock(transaction, locked)?;
        self.counters.count_early_lock();
        Ok(true)
    }

    /// Moves a concurrent transaction to its state after [`Self::take_write_lock`].
    fn record_lock(
        &self,
        transaction: &mut Transaction,
        locked: Result<(), Failure>,
    ) -> Result<(), Failure> {
        if locked.is_ok() {
            debug_assert!(self.connection.is_writing(), "the second run has no lock");
            *transaction = Transaction::Locked;
        } else if let Err(failure) = &locked
            && !self.in_transaction()
        {
            // The history must go at once. Another call would open the transaction again from it.
            *transaction = Transaction::aborted_by(failure);
        }
        locked
    }

    fn run_unrepeatable(
        &self,
        transaction: &mut Transaction,
        statement: &mut Statement<'_>,
        call: &mut Call<'_, '_>,
    ) -> Result<(), Failure> {
        let result = self.run_deferred(transaction, statement, call);
        if self.has_written() {
            self.counters.count_early_lock();
        }
        result
    }

    /// Runs a statement before the first private write, with the inputs that a second run needs.
    fn run_read(
        &self,
        transaction: &mut Transaction,
        kind: StatementKind,
        statement: &mut Statement<'_>,
        call: &mut Call<'_, '_>,
    ) -> Result<(), Failure> {
        let is_repeatable = match self.is_repeatable_read(kind, call) {
            Ok(is_repeatable) => is_repeatable,
            Err(failure) => {
                transaction.forget_steps();
                return Err(failure);
            }
        };

        let is_inspected = matches!(kind, StatementKind::Pragma | StatementKind::Explain);
        let (stepped, inputs) = Inputs::record(|| {
            if is_repeatable && is_inspected {
                self.run_inspection(transaction, call)
            } else {
                self.run_ordinary(transaction, statement, call)
            }
        });
        // SQLite calls `PRAGMA optimize` read-only, although it can write.
        if self.has_written() {
            self.counters.count_early_lock();
        }

        // The plan of a write sets `changes()` to 0, which a second run would not repeat.
        let has_effect = kind == StatementKind::Explain && !statement.readonly();

        // A query need not take the lock: the transaction may never write.
        if !is_repeatable || has_effect || inputs.is_none() {
            transaction.forget_steps();
        }
        self.record(transaction, call, stepped, inputs.unwrap_or_default())
    }

    /// Runs an inspection on the state of the transaction, and notes its [`Basis`].
    fn run_inspection(
        &self,
        transaction: &Transaction,
        call: &mut Call<'_, '_>,
    ) -> Result<Observed, Failure> {
        let schema = self.read_schema_basis()?;
        call.basis = if inspects_only_schema(call.sql) {
            Some(schema)
        } else {
            self.connection.state_number().map(Basis::State)
        };

        // SQLite finds most of these replies when it prepares the statement. The client's statement
        // may thus describe an older schema.
        let mut statement = self.on_own_behalf(|| self.connection.sqlite().prepare(call.sql))?;
        self.run_ordinary(transaction, &mut statement, call)
    }

    fn is_repeatable_read(
        &self,
        kind: StatementKind,
        call: &Call<'_, '_>,
    ) -> Result<bool, Failure> {
        match kind {
            // An authorizer can hide columns, and the second run does not ask it.
            StatementKind::Select | StatementKind::Values if !self.functions.has_authorizer() => {
                let mut plan = self.plan(call.sql)?;
                Ok(matches!(plan.choose(call.params), Choice::Unchanged))
            }
            StatementKind::Pragma | StatementKind::Explain => {
                Ok(is_inspection(call.sql) && !self.functions.has_authorizer())
            }
            _ => Ok(kind.controls_transaction()),
        }
    }

    /// Runs a statement on private pages, and adds it to the history.
    fn try_privately(
        &self,
        concurrent: &mut Concurrent,
        kind: StatementKind,
        statement: &mut Statement<'_>,
        call: &mut Call<'_, '_>,
    ) -> Attempt<Result<(), Failure>> {
        // The guard of a lease relies on the write lock: nobody may take the lease over between the
        // guard and the commit.
        if self.functions.has_authorizer()
            || keepalive::guard(call.sql, call.params).is_some()
            || !concurrent.history.has_room_for(call.sql, call.params)
        {
            return Attempt::NeedsLock;
        }

        // From here on, the private pages can be ahead of the history. The phase stays so if this
        // function gives up, and the lock is then not free in time.
        let is_first_write = concurrent.phase == Phase::Reading;
        concurrent.phase = Phase::NeedsLock;

        // The rows are held back. A statement that runs again under the lock would send them twice.
        let is_query = call.is_query();
        let output = match &mut call.output {
            Output::Json(out) => Output::HeldJson(out),
            _ if is_query => Output::Held,
            _ => Output::None,
        };
        let mut attempt = Call::new(call.sql, call.write, call.params, output, call.buffer);
        let attempted = self.step_privately(kind, is_first_write, statement, &mut attempt);
        let Attempt::Done((stepped, run)) = attempted else {
            return Attempt::NeedsLock;
        };

        let result = match &stepped {
            Ok(_) => Ok(()),
            // The statement has no effect, or has rolled the transaction back.
            Err(failure) if [Code::INTERRUPT, Code::READONLY].contains(&failure.code) => {
                concurrent.phase = Phase::Private;
                return Attempt::Done(Err(failure.clone()));
            }
            Err(failure) => Err(failure.clone()),
        };

        // A limit on private pages or held rows has ended the statement, for example.
        let Some(reply) = self.comparable_reply(call.write, is_query, stepped) else {
            return Attempt::NeedsLock;
        };
        let has_room = concurrent.history.record_step(run, reply);
        if !has_room {
            return Attempt::NeedsLock;
        }

        concurrent.phase = Phase::Private;
        Attempt::Done(result)
    }

    /// Steps a statement on private pages. Returns its result, and what its second run needs.
    fn step_privately<'c>(
        &self,
        kind: StatementKind,
        is_first_write: bool,
        statement: &mut Statement<'_>,
        call: &mut Call<'c, '_>,
    ) -> Attempt<(Result<Observed, Failure>, Run<'c>)> {
        let sql = call.sql;
        let mut rowids = None;
        let step = || {
            if kind.controls_transaction() {
                return self.step(statement, call).map(Attempt::Done);
            }

            // A second run begins with SQLite's own `changes()` of the first run's last write.
            if is_first_write && self.plan(sql).is_ok_and(|plan| plan.needs_real_changes) {
                return Ok(Attempt::NeedsLock);
            }

            // The feed repeats a statement that the store has refused. The repetition gets its ids.
            rowids = None;
            match self.step_reserving(statement, call) {
                Attempt::Done((stepped, reserved)) => {
                    rowids = reserved;
                    stepped.map(Attempt::Done)
                }
                Attempt::NeedsLock => Ok(Attempt::NeedsLock),
            }
        };

        let with_feed = || self.feed.run(&self.functions, sql, step);
        let with_inputs = || Inputs::record(with_feed);
        let Some((attempt, inputs)) = self.write_privately(with_inputs) else {
            return Attempt::NeedsLock;
        };

        let stepped = match attempt {
            Ok(Attempt::Done(observed)) => Ok(observed),
            Ok(Attempt::NeedsLock) => return Attempt::NeedsLock,
            Err(failure) => Err(failure),
        };
        // A function of the client may have effects, so the call has failed instead of running.
        if call.has_called {
            return Attempt::NeedsLock;
        }
        // The statement has used more random bytes or times than a history keeps.
        let Some(inputs) = inputs else {
            return Attempt::NeedsLock;
        };

        let run = Run {
            rowids,
            ..call.run(&stepped, inputs)
        };
        Attempt::Done((stepped, run))
    }
}
