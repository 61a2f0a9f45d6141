//! Answers a fresh query while entries are in doubt, if they do not change its result.
//!
//! A run of a trial has no effect: it sends no row, reports no error, and calls no function of the
//! client. A query that would need one of these waits for the entries, and then runs as usual.

use std::time::Duration;

use dqlite_proto::sql::StatementKind;
use dqlite_proto::{Failure, ParamsRef, TransactionStatus};
use dqlite_store::rusqlite::Statement;
use dqlite_store::{Access, Charge, Trial};

use super::step::Call;
use super::{Executor, Output};
use crate::session::bind::bind;
use crate::session::failures::refused;
use crate::session::fresh::wait_for_trial;
use crate::session::rows::encode_rows;
use crate::session::transaction::Transaction;
use crate::session::verbs::kind;

/// The time for all runs of a trial. A longer query loses less by the wait than by a second run.
const TRIAL_TIMEOUT: Duration = Duration::from_millis(5);

/// The result of a run: one message, and the number of its rows.
type Rows = (Vec<u8>, u64);

impl Executor<'_> {
    /// Returns true if the next query may have a trial. The runs would not ask an authorizer.
    pub(in crate::session) fn may_try_queries(&self) -> bool {
        self.connection.access() == Access::Fresh
            && self.transaction_status() == TransactionStatus::Idle
            && !self.in_transaction()
            && !self.functions.has_authorizer()
    }

    pub(super) fn run_in_doubt(
        &self,
        trial: &Trial,
        transaction: &mut Transaction,
        statement: &mut Statement<'_>,
        call: &mut Call<'_, '_>,
    ) -> Result<(), Failure> {
        // A BEGIN must run once, and `PRAGMA page_count` reads what a trial does not compare.
        let is_query = matches!(
            kind(call.sql),
            StatementKind::Select | StatementKind::Values
        );
        if is_query
            && self.channel.cancellation().is_none()
            && let Some((message, rows)) = self.try_query(trial, statement, call.params)
        {
            self.counters.count_rows(rows);
            *call.buffer = message;
            return Ok(());
        }

        wait_for_trial(self.replica, trial)?;
        call.output = Output::Client;
        self.run_past_gate(transaction, statement, call)
    }

    fn try_query(
        &self,
        trial: &Trial,
        statement: &mut Statement<'_>,
        params: ParamsRef<'_>,
    ) -> Option<Rows> {
        let run = || self.run_once(statement, params);
        let try_query = || self.connection.try_query(trial, run);
        let rows = (self.functions)
            .without_calls(|| self.connection.with_timeout(TRIAL_TIMEOUT, try_query));

        statement.clear_bindings();
        rows
    }

    /// `None` if the query fails, or its result needs a second message.
    fn run_once(&self, statement: &mut Statement<'_>, params: ParamsRef<'_>) -> Option<Rows> {
        bind(statement, params, true).ok()?;

        let (mut message, format) = (Vec::new(), self.format(usize::MAX));
        let too_large = || refused("the result is too large for a trial");
        let mut charge = Charge::NONE;
        let encode = || {
            encode_rows(statement, &mut message, &mut charge, format, |_| {
                Err(too_large())
            })
        };
        let (rows, _) = self.within_limits(false, encode);
        Some((message, rows.ok()?))
    }
}
