//! `run_batch`: a transaction whose statements are known in advance.
//!
//! Our nodes get all statements as one request. Their reply is empty if they have changed nothing,
//! because a statement failed or needs the client's own connection. Then, and with other servers,
//! the client runs the transaction itself.

use std::time::Instant;

use dqlite_proto::{ProtocolError, ResponseKind};

use super::ConnectionCore;
use crate::connection::shared::driver::Driver;
use crate::error::{Error, ErrorKind, Loss, Result};
use crate::transaction::batch::{Batch, BatchStatement, QueryResult};

impl<D: Driver> ConnectionCore<D> {
    /// Runs all statements or none: in a transaction of their own, or in a savepoint.
    pub(crate) async fn run_batch(&mut self, batch: &Batch) -> Result<Vec<QueryResult>> {
        let deadline = self.deadline();
        self.roll_back_dropped(deadline).await?;
        self.transaction.state.check()?;
        if batch.is_empty() {
            return Ok(Vec::new());
        }
        if !self.has_transaction()
            && let Some(results) = self.request_batch(batch, deadline).await?
        {
            return Ok(results);
        }
        let savepoint = self.begin_atomic(batch.behavior(), deadline).await?;
        let results = self.run_each(batch, deadline).await;
        self.end_atomic(savepoint, results, deadline).await
    }

    /// Sends the statements as one request. Returns `None` if the server has not run them.
    async fn request_batch(
        &mut self,
        batch: &Batch,
        deadline: Instant,
    ) -> Result<Option<Vec<QueryResult>>> {
        if !self.driver.session().capabilities().runs_batches() {
            return Ok(None);
        }
        let Some(plan) = batch.plan() else {
            return Ok(None);
        };

        let last_row_id = self.last_row_id;
        self.limit_next_call(deadline);
        let reply = match self.run(plan).await {
            // After a failover, the leader may be an upstream node.
            Err(error)
                if error.kind() == ErrorKind::Usage
                    && !self.driver.session().capabilities().runs_batches() =>
            {
                return Ok(None);
            }
            reply => reply?,
        };
        if reply.rows.is_empty() {
            self.last_row_id = last_row_id;
            return Ok(None);
        }

        let results = batch.results(&reply.rows, last_row_id);
        results.map(Some).map_err(|error| {
            let kind = ResponseKind::ROWS;
            let error = ProtocolError::Malformed { kind, error };
            Error::lost(self.driver.address().as_str(), Loss::Protocol(error))
        })
    }

    /// Runs the statements one after the other until one fails.
    async fn run_each(&mut self, batch: &Batch, deadline: Instant) -> Result<Vec<QueryResult>> {
        let mut results = Vec::new();
        for (index, one) in (0..).zip(batch.statements()) {
            let result = self.run_one(one, deadline).await;
            results.push(result.map_err(|error| {
                let text = format!(" (statement {index} of the batch: {})", one.statement.sql);
                error.with_index(index).with_suffix(&text)
            })?);
        }
        Ok(results)
    }

    async fn run_one(
        &mut self,
        BatchStatement { statement, params }: &BatchStatement,
        deadline: Instant,
    ) -> Result<QueryResult> {
        self.limit_next_call(deadline);
        let plan = self.plan(&statement.sql, params.clone())?;
        let result = self.run(plan).await?;
        let mut last_insert_id = result.done.last_insert_id;
        if statement.kind.sets_last_insert_id() && !result.rows.is_empty() {
            // A reply with rows does not contain the id.
            self.limit_next_call(deadline);
            let plan = self.internal_plan("SELECT last_insert_rowid()", ())?;
            last_insert_id = Some(self.run(plan).await?.only_row()?.get(0)?);
        }
        Ok(QueryResult {
            last_insert_id,
            rows_affected: result.done.rows_affected,
            rows: result.rows,
        })
    }
}
