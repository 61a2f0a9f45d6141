//! `execute_many`: one statement with many parameter sets.

use std::time::Instant;

use dqlite_proto::outcome::Effect;

use super::{ConnectionCore, PendingStatement};
use crate::clock;
use crate::connection::shared::driver::Driver;
use crate::error::{Error, Result};
use crate::statement::many::{BatchResult, ExecuteMany, Executions, Grouping};
use crate::statement::params::Params;
use crate::statement::parse::{Statement, only_statement};
use crate::statement::transaction_state::Behavior;

impl<D: Driver> ConnectionCore<D> {
    /// Runs all executions or none: in a transaction of its own, or in a savepoint.
    pub(crate) async fn execute_many<I>(
        &mut self,
        sql: &str,
        sets: I,
        grouping: Grouping,
    ) -> Result<BatchResult>
    where
        I: Iterator<Item: Params> + Send,
    {
        let deadline = self.deadline();
        self.roll_back_dropped(deadline).await?;
        self.transaction.state.check()?;

        // The savepoint takes a transaction of the near node to the leader.
        self.decider.require_leader();
        let savepoint = self.begin_atomic(Behavior::Immediate, deadline).await?;
        let result = self.run_sets(sql, sets, grouping, deadline).await;
        self.end_atomic(savepoint, result, deadline).await
    }

    async fn run_sets<I>(
        &mut self,
        sql: &str,
        sets: I,
        grouping: Grouping,
        deadline: Instant,
    ) -> Result<BatchResult>
    where
        I: Iterator<Item: Params> + Send,
    {
        let parsed = only_statement(sql)?;
        if !parsed.kind.counts_rows() || parsed.returning {
            let text = "only INSERT, REPLACE, UPDATE and DELETE can be run many times, \
                        without RETURNING";
            return Err(Error::usage(text));
        }

        let statement = Statement::new(sql, &parsed);
        let width = parsed.parameters.count as usize;
        let fingerprint = statement.fingerprint(width);
        self.check_breaker(fingerprint)?;
        if let Err(error) = self.driver.ready(deadline).await {
            return Err(self.explain_kill(error));
        }
        self.forget_lost_statements();

        let known = self.cache.id(sql);
        let session = self.driver.session_mut();
        let mut many = ExecuteMany {
            executions: Executions::start(session, &statement, width, known, grouping)?,
            parameters: parsed.parameters,
            sets,
            address: self.driver.address().to_string(),
            error: None,
        };
        let call = PendingStatement {
            before: self.transaction.state,
            effect: Effect::Write,
            statement: fingerprint,
        };

        // The future may be dropped while it waits. Otherwise `settle` replaces this state.
        self.transaction.state = self.state_if_dropped(Effect::Write);
        self.last_row_id = None;
        let result = match many.advance(self.driver.session_mut()) {
            Ok(Some(total)) => Ok(total),
            Ok(None) => self.driver.run(&mut many, deadline).await,
            Err(error) => Err(error),
        };

        // The next statement finalizes the statements of groups, because the cache lacks them.
        if known.is_none()
            && let Some(id) = many.executions.prepared().next()
        {
            self.keep(id, sql);
        }

        self.settle(call, result.as_ref().err());
        // The last error may only say that an earlier set has rolled the transaction back.
        let result = result.map_err(|error| many.first_error(error));
        if let Err(error) = &result {
            self.keep_for_commit(error);
        }
        result
    }

    /// Limits the next step to the remaining time of the call.
    pub(super) fn limit_next_call(&mut self, deadline: Instant) {
        self.within = Some(deadline.saturating_duration_since(clock::now()));
    }
}
