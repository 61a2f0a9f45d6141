//! Runs an INSERT with rowids from the counter of its table.

use std::cell::RefMut;

use dqlite_proto::{Code, Failure};
use dqlite_store::rusqlite::Statement;
use dqlite_store::{Reserved, RowidSupply};

use super::Executor;
use super::step::Call;
use crate::session::failures::{self, failure};
use crate::session::history::Observed;
use crate::session::plans::{Choice, Insert, MAX_SQL_BYTES, Plan};
use crate::session::verbs::Write;

impl<'a> Executor<'a> {
    /// Steps a statement whose writes hold the lock. An INSERT skips the rowids that concurrent
    /// transactions have reserved.
    pub(super) fn step_locked(
        &self,
        statement: &mut Statement<'_>,
        call: &mut Call<'_, '_>,
    ) -> Result<Observed, Failure> {
        let may_meet_reserved = |rowids: &&RowidSupply| {
            call.write == Write::NewRows
                && call.sql.len() <= MAX_SQL_BYTES
                && rowids.has_concurrent_transactions()
                // The client's authorizer must see the client's own statement.
                && !self.functions.has_authorizer()
        };
        let Some(rowids) = self.connection.rowids().filter(may_meet_reserved) else {
            return self.step(statement, call);
        };
        let mut plan = self.plan(call.sql)?;
        let Choice::Rewritten(insert) = plan.choose(call.params) else {
            return self.step(statement, call);
        };
        let stepped =
            rowids.skip_reserved(&insert.table, || self.step(&mut insert.statement, call));
        if !self.is_outdated(insert, &stepped) {
            return stepped;
        }
        drop(plan);
        self.plans.borrow_mut().clear();
        self.step(statement, call)
    }

    /// Steps a statement on private pages. `None` if the statement needs the write lock.
    pub(super) fn step_reserving(
        &self,
        statement: &mut Statement<'_>,
        call: &mut Call<'_, '_>,
    ) -> Option<(Result<Observed, Failure>, Option<Reserved>)> {
        let mut plan = self.plan(call.sql).ok()?;
        let insert = match plan.choose(call.params) {
            Choice::NeedsLock => return None,
            Choice::Unchanged => return Some((self.step(statement, call), None)),
            Choice::Rewritten(insert) => insert,
        };
        let step = || self.step(&mut insert.statement, call);
        let (stepped, reserved) = self.connection.rowids()?.reserve(&insert.table, step);
        (!self.is_outdated(insert, &stepped)).then_some((stepped, Some(reserved)))
    }

    /// Steps the second run of an INSERT with the ids of its first run. `None` if one is taken.
    pub(super) fn step_reserved(
        &self,
        reserved: &Reserved,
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
        let stepped = rowids.repeat(reserved, || self.step(&mut insert.statement, call));
        stepped.map(Some)
    }

    /// The plan of a query or a change of rows. Call this inside `Feed::run` before a
    /// write: the store then refuses a schema that is newer than the plan.
    pub(super) fn plan(&self, sql: &str) -> Result<RefMut<'_, Plan<'a>>, Failure> {
        let mut plans = self.plans.borrow_mut();
        plans.follow_schema(self.feed.schema_changes());
        if plans.get(sql).is_none() {
            let add = || (plans.add(self.connection.sqlite(), sql)).map_err(failures::of_sqlite);
            self.functions.without_calls(|| self.guard(false, add)).0?;
        }
        RefMut::filter_map(plans, |plans| plans.get(sql))
            .map_err(|_| failure(Code::INTERNAL, "a statement has no plan"))
    }

    /// Returns true if the rewritten INSERT has failed because SQLite has loaded a newer schema.
    fn is_outdated(&self, insert: &Insert<'_>, stepped: &Result<Observed, Failure>) -> bool {
        let prepare =
            || (self.connection.sqlite().prepare(&insert.sql)).map_err(failures::of_sqlite);
        stepped.as_ref().is_err_and(|it| it.code == Code::ERROR)
            && self.guard(false, prepare).0.is_err()
    }
}
