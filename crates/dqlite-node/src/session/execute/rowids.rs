//! Runs an INSERT with rowids that no other transaction has reserved.
//!
//! A client sees the id of its new row at once, so the second run must give the row the same id.
//! Let the largest id of a table be 7:
//!
//! 1. A inserts in a concurrent transaction, and *reserves* 8: `step_reserving`.
//! 2. B inserts under the write lock. SQLite would choose 8, so B *claims* 9, and skips to it:
//!    `insert_skipping`. Had B taken 8, A would have a conflict.
//! 3. A commits. Its second run checks that 8 is still free, and uses it: `repeat_insert`.
//!
//! SQLite has no call to choose an id, so `plans` rewrites the text of such an INSERT.

use std::cell::RefMut;

use dqlite_proto::{Code, Failure};
use dqlite_store::rusqlite::{self, Statement};
use dqlite_store::{NewRows, ReservedRowids, RowidSupply, Use};

use super::step::Call;
use super::{Attempt, Executor};
use crate::session::failures::{self, failure};
use crate::session::history::Observed;
use crate::session::plans::{Choice, Insert, MAX_SQL_BYTES, Plan};
use crate::session::verbs::Write;

/// What a private INSERT does if its plan does not fit the schema.
#[derive(Clone, Copy)]
enum IfOutdated {
    PlanAgain,
    TakeLock,
}

/// The result of a statement on private pages, and the ids that it has reserved.
type PrivateRun = (Result<Observed, Failure>, Option<ReservedRowids>);

impl<'a> Executor<'a> {
    /// Steps a statement whose writes hold the lock. An INSERT skips the rowids that concurrent
    /// transactions have reserved.
    pub(super) fn step_under_lock(
        &self,
        statement: &mut Statement<'_>,
        call: &mut Call<'_, '_>,
    ) -> Result<Observed, Failure> {
        if self.may_meet_reserved_ids(call)
            && self.lock_tip_for_insert(call.sql)?
            && let Some(stepped) = self.insert_skipping(statement, call)
        {
            return stepped;
        }
        self.step(statement, call)
    }

    /// Steps a statement on private pages. An INSERT reserves its rowids.
    pub(super) fn step_reserving(
        &self,
        statement: &mut Statement<'_>,
        call: &mut Call<'_, '_>,
    ) -> Attempt<PrivateRun> {
        self.follow_plan(statement, call, IfOutdated::PlanAgain)
    }

    fn follow_plan(
        &self,
        statement: &mut Statement<'_>,
        call: &mut Call<'_, '_>,
        if_outdated: IfOutdated,
    ) -> Attempt<PrivateRun> {
        // Under the lock, the client gets the error of its own statement, if there is one.
        let Ok(mut plan) = self.plan(call.sql) else {
            return Attempt::NeedsLock;
        };
        let insert = match plan.choose(call.params) {
            Choice::NeedsLock => return Attempt::NeedsLock,
            Choice::Unchanged => return Attempt::Done((self.step(statement, call), None)),
            Choice::Rewritten(insert) => insert,
        };

        // The store tells of a new schema only at a write. This query comes before that, and fails
        // if another client has renamed the key.
        let Some(rows) = self.new_rows(insert) else {
            drop(plan);
            self.plans.borrow_mut().clear();
            return match if_outdated {
                IfOutdated::PlanAgain => self.follow_plan(statement, call, IfOutdated::TakeLock),
                IfOutdated::TakeLock => Attempt::NeedsLock,
            };
        };

        self.insert_reserving(insert, &rows, call)
    }

    fn insert_reserving(
        &self,
        insert: &mut Insert<'a>,
        rows: &NewRows,
        call: &mut Call<'_, '_>,
    ) -> Attempt<PrivateRun> {
        // The query for `rows` can be the first read of the transaction, which has no state before.
        let (Some(state), Some(rowids)) =
            (self.connection.state_number(), self.connection.rowids())
        else {
            return Attempt::NeedsLock;
        };
        let Some(rewritten) = self.rewritten(insert) else {
            return Attempt::NeedsLock;
        };

        // The store cannot tell which ids are free, for example while another client inserts the
        // rows of a query.
        let step = || self.step(rewritten, call);
        let Some((stepped, reserved)) = rowids.reserve(rows, state, step) else {
            return Attempt::NeedsLock;
        };

        // The error would name a column or a function that the client's statement does not have.
        if self.is_outdated(insert, &stepped) {
            return Attempt::NeedsLock;
        }
        Attempt::Done((stepped, Some(reserved)))
    }

    /// Steps the second run of an INSERT with the ids of its first run. `None` if one is taken.
    pub(super) fn repeat_insert(
        &self,
        reserved: &ReservedRowids,
        call: &mut Call<'_, '_>,
    ) -> Result<Option<Observed>, Failure> {
        let mut plan = self.plan(call.sql)?;
        let (Choice::Rewritten(insert), Some(rowids)) =
            (plan.choose(call.params), self.connection.rowids())
        else {
            return Ok(None);
        };
        if !insert.can_use(reserved).map_err(failures::of_sqlite)? {
            return Ok(None);
        }

        let Some(rewritten) = self.rewritten(insert) else {
            return Ok(None);
        };
        let stepped = rowids.repeat(reserved, || self.step(rewritten, call));
        stepped.map(Some)
    }

    /// The plan of a query or a change of rows. Call this inside `Feed::run` before a
    /// write: the store then refuses a schema that is newer than the plan.
    pub(super) fn plan(&self, sql: &str) -> Result<RefMut<'_, Plan<'a>>, Failure> {
        let mut plans = self.plans.borrow_mut();
        plans.follow_schema(self.feed.schema_changes());
        if plans.get(sql).is_none() {
            self.on_own_behalf(|| plans.add(self.connection.sqlite(), sql))?;
        }

        RefMut::filter_map(plans, |plans| plans.get(sql))
            .map_err(|_| failure(Code::INTERNAL, "a statement has no plan"))
    }

    fn may_meet_reserved_ids(&self, call: &Call<'_, '_>) -> bool {
        let rowids = self.connection.rowids();
        call.write == Write::NewRows
            && call.sql.len() <= MAX_SQL_BYTES
            && rowids.is_some_and(RowidSupply::has_concurrent_transactions)
            // The client's authorizer must see the client's own statement.
            && !self.functions.has_authorizer()
    }

    /// Takes the write lock before the ids are chosen, because the tip and the reservations change
    /// during the wait. Returns false if the statement will not insert into the tip.
    fn lock_tip_for_insert(&self, sql: &str) -> Result<bool, Failure> {
        if self.has_written() {
            return Ok(true);
        }

        // Neither an insert that SQLite will refuse nor one into a temporary table may wait.
        let sqlite = self.connection.sqlite();
        let query_only = || sqlite.query_row("PRAGMA query_only", [], |row| row.get(0));
        if self.on_own_behalf(query_only) != Ok(false) {
            return Ok(false);
        }
        if !self.connection.has_only_main() {
            let (_, uses) = Use::record(|| self.on_own_behalf(|| sqlite.prepare(sql)));
            if !uses.iter().any(|it| matches!(it, Use::Insert(_))) {
                return Ok(false);
            }
        }

        let locked = self.connection.lock_tip();
        locked.map_err(|error| failures::of_store(error, self.replica))
    }

    /// Steps an INSERT of the holder of the write lock. `None` if the node cannot choose its ids.
    ///
    /// The client has not asked for concurrent transactions, so they must not fail its statement.
    /// If the statement takes a reserved id instead, the owner of that id has a conflict.
    fn insert_skipping(
        &self,
        statement: &mut Statement<'_>,
        call: &mut Call<'_, '_>,
    ) -> Option<Result<Observed, Failure>> {
        let mut plan = self.plan(call.sql).ok()?;
        let Choice::Rewritten(insert) = plan.choose(call.params) else {
            return None;
        };

        // The claim keeps new reservations away from these ids while the statement runs.
        let rowids = self.connection.rowids()?;
        let rows = self.new_rows(insert)?;
        let claim = rowids.claim(&rows)?;
        if !claim.must_skip() || insert.fails_differently() {
            return Some(self.step(statement, call));
        }

        let rewritten = self.rewritten(insert)?;
        let stepped = claim.skip(|| self.step(rewritten, call));
        if self.is_outdated(insert, &stepped) {
            drop(plan);
            self.plans.borrow_mut().clear();
            return None;
        }
        Some(stepped)
    }

    /// `None` if the query fails, for example because the table was dropped since the plan.
    fn new_rows(&self, insert: &mut Insert<'_>) -> Option<NewRows> {
        self.on_own_behalf(|| insert.new_rows()).ok()
    }

    /// `None` if SQLite refuses the text. The longer statement can exceed one of its limits.
    fn rewritten<'i>(&self, insert: &'i mut Insert<'a>) -> Option<&'i mut Statement<'a>> {
        if insert.statement.is_none() {
            let prepare = || self.connection.sqlite().prepare(&insert.sql);
            insert.statement = self.on_own_behalf(prepare).ok();
        }
        insert.statement.as_mut()
    }

    /// Returns true if the rewritten INSERT has failed because SQLite has loaded a newer schema.
    fn is_outdated(&self, insert: &Insert<'_>, stepped: &Result<Observed, Failure>) -> bool {
        let prepare = || self.connection.sqlite().prepare(&insert.sql);
        stepped.as_ref().is_err_and(|it| it.code == Code::ERROR)
            && self.on_own_behalf(prepare).is_err()
    }

    /// Prepares or reads what the client has not asked for, within the limits of its statements.
    fn on_own_behalf<T>(&self, work: impl FnOnce() -> rusqlite::Result<T>) -> Result<T, Failure> {
        let work = || work().map_err(failures::of_sqlite);
        self.functions.without_calls(|| self.guard(false, work)).0
    }
}
