//! Starts and stops the tracking of tables, and reads the [change feed](crate::changes).

use super::ConnectionCore;
use crate::changes::page::{LogRow, Page};
use crate::changes::{Cursor, sql};
use crate::connection::shared::driver::Driver;
use crate::error::{Error, Result};
use crate::statement::params::Params;
use crate::transaction::batch::Batch;
use crate::types::row::Row;

impl<D: Driver> ConnectionCore<D> {
    pub(crate) async fn track_changes(&mut self, table: &str) -> Result<()> {
        let found = self.query_log(sql::FIND_TABLE, (table,)).await?;
        let found = found.first().map(|row| row.get::<String>(0)).transpose()?;
        self.change_log(sql::track(table, found.as_deref())?).await
    }

    /// Runs statements of [`sql`] atomically.
    pub(crate) async fn change_log(&mut self, statements: Vec<String>) -> Result<()> {
        let add = |batch: Batch, sql: &String| batch.statement(sql, ());
        let batch = statements.iter().try_fold(Batch::new(), add)?;
        self.run_batch(&batch).await.map(drop)
    }

    pub(crate) async fn change_cursor(&mut self) -> Result<Cursor> {
        let newest = self.query_log(sql::NEWEST, ()).await?;
        let newest = newest.first().ok_or_else(sql::no_log)?;
        Ok(Cursor::new(newest.get(0)?, newest.get(1)?))
    }

    /// Reads the transactions after a cursor, if necessary on a new session.
    pub(crate) async fn change_page(&mut self, after: Option<Cursor>) -> Result<Page> {
        let params = (after.map(Cursor::id), sql::PAGE_BYTES);
        let query = self.plan_repeatable(sql::PAGE, params, "the change feed")?;
        let rows = self.query_with_retries(&query, self.config.consistency());
        let rows = rows.await.map_err(|error| explained(error, after))?;
        let rows = rows.iter().map(log_row).collect::<Result<Vec<_>>>()?;
        Page::decode(after, &rows)
    }

    async fn query_log(&mut self, sql: &str, params: impl Params) -> Result<Vec<Row>> {
        let plan = self.plan(sql, params)?;
        let result = self.run(plan).await;
        Ok(result.map_err(|error| explained(error, None))?.rows)
    }
}

fn log_row(row: &Row) -> Result<LogRow> {
    Ok((row.get(0)?, row.get(1)?, row.get(2)?, row.get(3)?))
}

fn explained(error: Error, after: Option<Cursor>) -> Error {
    let explanation = error
        .failure()
        .and_then(|it| sql::explain(&it.message, after));
    match (explanation, error.address()) {
        (Some(explanation), Some(address)) => explanation.with_address(address),
        _ => error,
    }
}
