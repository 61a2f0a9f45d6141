//! Runs the INSERT of a concurrent transaction with reserved rowids.
//!
//! A client sees the id of its new row at once, so the second run must give the row the same id.
//! Let the largest id of a table be 7:
//!
//! 1. A inserts in a concurrent transaction, and *reserves* 8: `step_reserving`.
//! 2. B inserts under the write lock. SQLite would choose 8, so B reserves 9 for its statement, and
//!    skips to it: `skipping`. Had B taken 8, A would have a conflict.
//! 3. A commits. Its second run checks that 8 is still free, and uses it: `repeat_write`.
//!
//! SQLite has no call to choose an id, so `plans` rewrites the text of such an INSERT.

use std::cell::RefMut;

use dqlite_proto::{Code, Failure};
use dqlite_store::rusqlite::Statement;
use dqlite_store::{NewRows, ReservedRowids, RowidSupply};

use crate::session::execute::step::Call;
use crate::session::execute::{Attempt, Executor};
use crate::session::failures::{self, failure};
use crate::session::history::Observed;
use crate::session::plans::{Choice, Insert, Plan};

/// What a private INSERT does if its plan does not fit the schema.
#[derive(Clone, Copy)]
enum IfOutdated {
    PlanAgain,
    TakeLock,
}

/// The result of a statement on private pages, and the ids that it has reserved.
type PrivateRun = (Result<Observed, Failure>, Option<ReservedRowids>);

impl<'a> Executor<'a> {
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

    /// Steps the second run of a write, with the ids that its first run has `reserved`. `None` if
    /// one is taken. `own` has the reservations of the whole transaction.
    pub(in crate::session::execute) fn repeat_write(
        &self,
        reserved: Option<&ReservedRowids>,
        own: &[&ReservedRowids],
        call: &mut Call<'_, '_>,
    ) -> Result<Option<Observed>, Failure> {
        let Some(rowids) = self.connection.rowids() else {
            return Ok(None);
        };
        let mut plan = self.plan(call.sql)?;

        if plan.needs_real_changes {
            // This write skips no ids, so its trigger could take one that a later insert of the
            // transaction has reserved. If that row is deleted in between, AUTOINCREMENT would give
            // one id to two rows.
            for numbering in plan.numbered_by_sqlite(call.params) {
                let has_own_ids = own.iter().any(|it| it.table() == &*numbering.table);
                if numbering.has_autoincrement && has_own_ids {
                    return Ok(None);
                }
            }

            let step = || self.step_with_reserved(rowids, &mut plan, reserved, call);
            return rowids.pause_reservations(step);
        }

        let _reservation = self.skip_in_tables(rowids, &mut plan, call.params, own)?;
        self.step_with_reserved(rowids, &mut plan, reserved, call)
    }

    /// Steps a write with its reserved ids, if it has any. `None` if one is taken.
    fn step_with_reserved(
        &self,
        rowids: &RowidSupply,
        plan: &mut Plan<'a>,
        reserved: Option<&ReservedRowids>,
        call: &mut Call<'_, '_>,
    ) -> Result<Option<Observed>, Failure> {
        let Some(reserved) = reserved else {
            return self.step(&mut plan.statement, call).map(Some);
        };

        let Choice::Rewritten(insert) = plan.choose(call.params) else {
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
    pub(in crate::session::execute) fn plan(
        &self,
        sql: &str,
    ) -> Result<RefMut<'_, Plan<'a>>, Failure> {
        let mut plans = self.plans.borrow_mut();
        plans.follow_schema(self.feed.schema_changes());
        if plans.get(sql).is_none() {
            self.on_own_behalf(|| plans.add(self.connection.sqlite(), sql))?;
        }

        RefMut::filter_map(plans, |plans| plans.get(sql))
            .map_err(|_| failure(Code::INTERNAL, "a statement has no plan"))
    }

    /// `None` if the query fails, for example because the table was dropped since the plan.
    pub(super) fn new_rows(&self, insert: &mut Insert<'_>) -> Option<NewRows> {
        self.on_own_behalf(|| insert.new_rows()).ok()
    }

    /// `None` if SQLite refuses the text. The longer statement can exceed one of its limits.
    pub(super) fn rewritten<'i>(
        &self,
        insert: &'i mut Insert<'a>,
    ) -> Option<&'i mut Statement<'a>> {
        if insert.statement.is_none() {
            let prepare = || self.connection.sqlite().prepare(&insert.sql);
            insert.statement = self.on_own_behalf(prepare).ok();
        }
        insert.statement.as_mut()
    }

    /// Returns true if the rewritten INSERT has failed because SQLite has loaded a newer schema.
    pub(super) fn is_outdated(
        &self,
        insert: &Insert<'_>,
        stepped: &Result<Observed, Failure>,
    ) -> bool {
        let prepare = || self.connection.sqlite().prepare(&insert.sql);
        stepped.as_ref().is_err_and(|it| it.code == Code::ERROR)
            && self.on_own_behalf(prepare).is_err()
    }
}
