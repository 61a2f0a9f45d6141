//! Runs the statements of a transaction that has begun with `BEGIN CONCURRENT`.
//!
//! ```text
//!            first write             COMMIT, or a statement that must run only once
//! Reading ───────────────► Private ───────────────────────────────────────────────► ordinary
//!         no lock, no wait           the write lock, and a second run of the history
//! ```
//!
//! What commits is an ordinary transaction under the lock, and its client has seen exactly its
//! replies. So it is serializable, and constraints, triggers and the feed need no change.

use dqlite_proto::sql::StatementKind;
use dqlite_proto::{Code, Failure, ParamsRef, keepalive};
use dqlite_store::Inputs;
use dqlite_store::rusqlite::Statement;

use super::step::Call;
use super::upgrade::{Concurrent, Phase, Unlocked};
use super::{Executor, Output};
use crate::session::failures;
use crate::session::history::{History, Observed, Run};
use crate::session::plans::Choice;
use crate::session::verbs::{Write, is_lock_request, kind};

/// What happens to a statement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Route {
    /// The statement runs as in a deferred transaction.
    Deferred,
    /// The statement ends the transaction without a commit, or fails without an effect.
    Unrecorded,
    Private,
    Lock,
}

/// PURE. `is_repeatable` is false if the history cannot run a second time.
const fn route(phase: Phase, kind: StatementKind, may_write: bool, is_repeatable: bool) -> Route {
    use StatementKind::{Begin, Release, Rollback, RollbackTo, Savepoint, Select, Values};
    match (phase, kind) {
        (Phase::Reading, _) if !may_write || !is_repeatable => Route::Deferred,
        (Phase::Reading, Begin) => Route::Lock,
        (_, Begin | Rollback) => Route::Unrecorded,
        (Phase::NeedsLock, _) => Route::Lock,
        (_, Select | Values | Savepoint | Release | RollbackTo) => Route::Private,
        _ if kind.counts_rows() => Route::Private,
        _ => Route::Lock,
    }
}

impl Executor<'_> {
    /// Call this when `BEGIN CONCURRENT` has succeeded. A connection that only reads keeps its
    /// deferred transaction.
    pub(super) fn begin_concurrent(&self) {
        if let Some(unlocked) = &mut *self.unlocked.borrow_mut() {
            unlocked.concurrent = self.connection.register_concurrent().map(|it| Concurrent {
                phase: Phase::Reading,
                last_insert_rowid: self.connection.sqlite().last_insert_rowid(),
                counts: self.feed.counts(),
                _registration: it,
            });
        }
    }

    /// `None` unless a concurrent transaction is open that does not have the write lock.
    pub(super) fn phase(&self) -> Option<Phase> {
        Some(self.unlocked.borrow().as_ref()?.concurrent.as_ref()?.phase)
    }

    pub(super) fn run_concurrent(
        &self,
        phase: Phase,
        statement: &mut Statement<'_>,
        call: &mut Call<'_, '_>,
    ) -> Result<(), Failure> {
        let kind = kind(call.sql);
        if kind == StatementKind::Pragma && is_lock_request(call.sql) {
            if !self.leave_history()? {
                self.lock_by_pages()?;
            }
            return self.run_ordinary(statement, call).map(drop);
        }

        match route(phase, kind, !statement.readonly(), self.is_repeatable()) {
            Route::Deferred => return self.run_read(kind, statement, call),
            Route::Unrecorded => return self.step(statement, call).map(drop),
            Route::Private => {
                if let Some(result) = self.try_privately(kind, statement, call) {
                    return result;
                }
            }
            Route::Lock => {}
        }
        self.take_write_lock()?;
        self.took_lock_early.set(kind != StatementKind::Commit);
        self.run_ordinary(statement, call).map(drop)
    }

    /// Call this before SQLite prepares a PRAGMA, which acts at once, and after a failed prepare.
    /// No second run can compare either. Returns true if the transaction has taken the lock.
    pub(super) fn leave_history(&self) -> Result<bool, Failure> {
        if self.phase().is_none() || !self.is_repeatable() {
            self.with_history(History::forget_steps);
            return Ok(false);
        }
        self.take_write_lock()?;
        self.took_lock_early.set(true);
        Ok(true)
    }

    /// Takes the write lock for a transaction whose history cannot run a second time. The
    /// transaction has a conflict if a page has changed that it has read, as at its first write.
    fn lock_by_pages(&self) -> Result<(), Failure> {
        // Inside a transaction, this statement begins to write and then fails. SQLite has no other
        // statement that takes the lock and changes nothing, not even the result of `changes()`.
        let sql = "BEGIN IMMEDIATE";
        let mut call = Call {
            sql,
            write: Write::Lock,
            params: ParamsRef::NONE,
            output: Output::None,
            buffer: &mut Vec::new(),
            has_called: false,
        };
        let begun = self.functions.without_calls(|| {
            let prepared = self.connection.sqlite().prepare(sql);
            self.run_ordinary(&mut prepared.map_err(failures::of_sqlite)?, &mut call)
        });
        let failure = begun.err().expect("a transaction is open");
        if !self.has_written() {
            return Err(failure);
        }

        self.unlocked.take();
        self.took_lock_early.set(true);
        Ok(())
    }

    /// Runs a statement before the first private write, with the inputs that a second run needs.
    fn run_read(
        &self,
        kind: StatementKind,
        statement: &mut Statement<'_>,
        call: &mut Call<'_, '_>,
    ) -> Result<(), Failure> {
        let is_repeatable = match kind {
            // An authorizer can hide columns, and the second run does not ask it.
            StatementKind::Select | StatementKind::Values if !self.functions.has_authorizer() => {
                let plan = self.plan(call.sql);
                let mut plan =
                    plan.inspect_err(|_| _ = self.with_history(History::forget_steps))?;
                matches!(plan.choose(call.params), Choice::Unchanged)
            }
            _ => kind.controls_transaction(),
        };
        let (stepped, inputs) = Inputs::record(|| self.run_ordinary(statement, call));
        self.took_lock_early.set(self.has_written());
        if !is_repeatable || inputs.is_none() {
            self.with_history(History::forget_steps);
        }
        self.record(call, stepped, inputs.unwrap_or_default())
    }

    /// Returns `None` if the statement must run under the lock. The client has seen nothing of the
    /// attempt then, and the rollback before the second run undoes it.
    fn try_privately(
        &self,
        kind: StatementKind,
        statement: &mut Statement<'_>,
        call: &mut Call<'_, '_>,
    ) -> Option<Result<(), Failure>> {
        // The guard of a lease relies on the write lock.
        let needs_lock = self.functions.has_authorizer()
            || keepalive::guard(call.sql, call.params).is_some()
            || !self.with_history(|it| it.has_room_for(call.sql, call.params))?;
        if needs_lock {
            return None;
        }
        self.set_phase(Phase::NeedsLock);
        let is_query = call.is_query();
        let mut attempt = Call {
            output: if is_query { Output::Held } else { Output::None },
            buffer: call.buffer,
            ..*call
        };
        let (stepped, run) = self.step_privately(kind, statement, &mut attempt)?;
        let result = stepped.as_ref().map(drop).map_err(Failure::clone);
        // The statement has no effect, or has rolled the transaction back.
        let tells_nothing = |it: &Failure| [Code::INTERRUPT, Code::READONLY].contains(&it.code);
        if !result.as_ref().is_err_and(tells_nothing) {
            let reply = self.reply(is_query, stepped)?;
            self.with_history(|it| it.record_step(run, reply))?
                .then_some(())?;
        }
        self.set_phase(Phase::Private);
        Some(result)
    }

    /// `None` if the statement needs the lock, or a function of the client, or too many inputs.
    fn step_privately<'c>(
        &self,
        kind: StatementKind,
        statement: &mut Statement<'_>,
        call: &mut Call<'c, '_>,
    ) -> Option<(Result<Observed, Failure>, Run<'c>)> {
        let (sql, mut rowids) = (call.sql, None);
        let step = || {
            if kind.controls_transaction() {
                return self.step(statement, call).map(Some);
            }
            // The feed repeats a statement that the store has refused. The repetition gets its ids.
            rowids = None;
            let Some((stepped, reserved)) = self.step_reserving(statement, call) else {
                return Ok(None);
            };
            rowids = reserved;
            stepped.map(Some)
        };
        let run = || self.feed.run(&self.functions, sql, step);
        let privately = || self.connection.write_privately(|| Inputs::record(run));
        let (stepped, inputs) = self.functions.without_calls(privately);
        let stepped = stepped.transpose().filter(|_| !call.has_called)?;
        let run = Run {
            rowids,
            ..call.run(&stepped, inputs?)
        };
        Some((stepped, run))
    }

    fn is_repeatable(&self) -> bool {
        self.with_history(|it| it.steps().is_some()) == Some(true)
    }

    fn with_history<T>(&self, work: impl FnOnce(&mut History) -> T) -> Option<T> {
        self.unlocked
            .borrow_mut()
            .as_mut()
            .map(|it| work(&mut it.history))
    }

    fn set_phase(&self, phase: Phase) {
        if let Some(Unlocked {
            concurrent: Some(concurrent),
            ..
        }) = &mut *self.unlocked.borrow_mut()
        {
            concurrent.phase = phase;
        }
    }
}
