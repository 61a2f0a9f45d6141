//! Keeps the writes of the lock's holder away from the ids that `rowids` has reserved.
//!
//! The client has not asked for concurrent transactions, so they must not fail its statement, and
//! its SQL stays as it is wherever SQLite allows that:
//!
//! | new rows | skip the reserved ids by |
//! | --- | --- |
//! | in a table with AUTOINCREMENT, also those of triggers | a larger value in `sqlite_sequence` |
//! | in another table, of an INSERT that can be rewritten | an id for the first row, in the text |
//! | all others | nothing: if a row takes a reserved id, the owner of that id has a conflict |
//!
//! A statement with [`Plan::needs_real_changes`] is among the others. A raised sequence stays if
//! the statement fails, and leaves a gap, as in PostgreSQL.
//!
//! In each case, nobody can reserve an id that the running statement may take.

use dqlite_proto::{Failure, ParamsRef};
use dqlite_store::rusqlite::Statement;
use dqlite_store::{Counts, Error, ReservedRowids, RowidSupply, Use, WriterReservation};

use crate::session::execute::Executor;
use crate::session::execute::step::Call;
use crate::session::failures;
use crate::session::history::Observed;
use crate::session::plans::{Choice, Insert, MAX_SQL_BYTES, Numbering, Plan};

type Stepped = Result<Observed, Failure>;

impl<'a> Executor<'a> {
    /// Steps a statement whose writes hold the lock.
    pub(in crate::session::execute) fn step_under_lock(
        &self,
        statement: &mut Statement<'_>,
        call: &mut Call<'_, '_>,
    ) -> Stepped {
        let Some(rowids) = self
            .connection
            .rowids()
            .filter(|_| call.write.counts_rows())
        else {
            return self.step(statement, call);
        };

        self.refuse_unknown_schema(call.sql)?;

        // Without concurrent transactions, a write needs no plan. But one can begin while the write
        // waits or runs. The second look finds one that has begun before the pause.
        let is_alone = || !rowids.may_meet_reservations();
        let step_if_alone = || is_alone().then(|| self.step(statement, call));
        if is_alone()
            && let Some(stepped) = rowids.pause_reservations(step_if_alone)
        {
            return stepped;
        }

        // Outside a transaction, each query of the node ends `PRAGMA defer_foreign_keys`.
        let would_end_deferral = !self.in_transaction() && self.defers_foreign_keys();
        if call.sql.len() <= MAX_SQL_BYTES && !would_end_deferral {
            if !self.lock_tip_for_insert(call.sql)? {
                return self.step(statement, call);
            }
            if let Some(observed) = self.step_skipping(rowids, statement, call)? {
                return Ok(observed);
            }
        }
        rowids.pause_reservations(|| self.step(statement, call))
    }

    /// Reserves all ids of the tables in which SQLite chooses them, and raises their sequences
    /// above the ids that others have reserved. `own` has the reservations of the transaction
    /// itself.
    pub(super) fn skip_in_tables<'r>(
        &self,
        rowids: &'r RowidSupply,
        plan: &mut Plan<'_>,
        params: ParamsRef<'_>,
        own: &[&ReservedRowids],
    ) -> Result<WriterReservation<'r>, Failure> {
        assert!(!plan.needs_real_changes, "a raise would change `changes()`");

        let reservation = rowids.reserve_for_writer();
        for numbering in plan.numbered_by_sqlite(params) {
            // The table may have been dropped since the plan. The store then refuses the write,
            // and the feed repeats it with a new plan.
            let Ok(largest_id) = self.on_own_behalf(|| numbering.largest_id()) else {
                continue;
            };

            let next_id = reservation.add_table(&numbering.table, largest_id, own);
            if let Some(next_id) = next_id
                && numbering.has_autoincrement
            {
                self.raise(numbering, next_id)?;
            }
        }
        Ok(reservation)
    }

    /// Has the store refuse a write under a new schema before SQLite runs it, so that the feed
    /// repeats it. A refusal inside SQLite resets SQLite's own `changes()`, which the repetition
    /// may need: see [`Plan::needs_real_changes`].
    fn refuse_unknown_schema(&self, sql: &str) -> Result<(), Failure> {
        let may_lose_count = self.feed.counts().last > 0
            && !self.has_written()
            && self.connection.has_only_main()
            && !self.connection.knows_schema_of_tip();
        if may_lose_count && self.lock_tip_for_insert(sql)? && !self.connection.admit_schema() {
            return Err(failures::of_store(Error::Busy, self.replica));
        }
        Ok(())
    }

    /// Takes the write lock before the ids are chosen, because the tip and the reservations change
    /// during the wait. Returns false if the statement will not insert into the tip.
    fn lock_tip_for_insert(&self, sql: &str) -> Result<bool, Failure> {
        if self.has_written() {
            return Ok(true);
        }

        // Neither a write that SQLite will refuse nor one to a temporary table may wait.
        if self.is_query_only() {
            return Ok(false);
        }
        if !self.connection.has_only_main() {
            let sqlite = self.connection.sqlite();
            let (_, uses) = Use::record(|| self.on_own_behalf(|| sqlite.prepare(sql)));
            if !uses.iter().any(|it| matches!(it, Use::Insert(_))) {
                return Ok(false);
            }
        }

        let locked = self.connection.lock_tip();
        if locked.is_err() {
            // The statement has failed without running. SQLite would have reset `changes()`.
            let counts = Counts {
                last: 0,
                ..self.feed.counts()
            };
            let sqlite = self.connection.sqlite();
            self.connection.change_counts().set(sqlite, counts);
        }
        locked.map_err(|error| failures::of_store(error, self.replica))
    }

    /// Steps a write on the tip. `None` if it cannot skip, and so has not run.
    fn step_skipping(
        &self,
        rowids: &RowidSupply,
        statement: &mut Statement<'_>,
        call: &mut Call<'_, '_>,
    ) -> Result<Option<Observed>, Failure> {
        let Ok(mut plan) = self.plan(call.sql) else {
            return Ok(None);
        };
        if plan.needs_real_changes {
            return Ok(None);
        }

        let reservation = self.skip_in_tables(rowids, &mut plan, call.params, &[])?;
        let stepped = match plan.choose(call.params) {
            Choice::Rewritten(insert) => {
                self.insert_skipping(insert, &reservation, statement, call)
            }
            Choice::Unchanged | Choice::NeedsLock => Some(self.step(statement, call)),
        };

        // The schema has changed since the plan.
        if stepped.is_none() {
            drop(plan);
            self.plans.borrow_mut().clear();
        }
        stepped.transpose()
    }

    /// Steps an INSERT whose rows have no ids. `None` if its plan does not fit the schema.
    fn insert_skipping(
        &self,
        insert: &mut Insert<'a>,
        reservation: &WriterReservation<'_>,
        statement: &mut Statement<'_>,
        call: &mut Call<'_, '_>,
    ) -> Option<Stepped> {
        let rows = self.new_rows(insert)?;
        let Some(first_id) = reservation.add_rows(&rows) else {
            return Some(self.step(statement, call));
        };

        if insert.numbering.has_autoincrement {
            let raised = self.raise(&insert.numbering, first_id);
            return Some(raised.and_then(|()| self.step(statement, call)));
        }

        // The rows get the ids that SQLite chooses, and not those just reserved. The client's
        // authorizer must see the client's own statement.
        if self.functions.has_authorizer() {
            reservation.add_table(&rows.table, rows.largest_id, &[]);
            return Some(self.step(statement, call));
        }

        let rewritten = self.rewritten(insert)?;
        let stepped = reservation.skip_to(first_id, || self.step(rewritten, call));
        (!self.is_outdated(insert, &stepped)).then_some(stepped)
    }

    /// Raises a sequence. The client sees no change of `last_insert_rowid()`, `changes()` and
    /// `total_changes()`.
    ///
    /// Outside a transaction, SQLite commits this write at once. But the store publishes it only
    /// together with the client's statement.
    fn raise(&self, numbering: &Numbering<'_>, next_id: i64) -> Result<(), Failure> {
        let sqlite = self.connection.sqlite();
        let (rowid, counts) = (sqlite.last_insert_rowid(), self.feed.counts());

        let raised = self.on_own_behalf(|| numbering.raise(sqlite, next_id));

        self.connection.set_last_insert_rowid(rowid);
        self.connection.change_counts().set(sqlite, counts);
        raised
    }
}
