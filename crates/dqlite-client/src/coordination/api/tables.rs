//! Runs statements on the caller's connection, and first creates or migrates the tables they need.

use super::errors::trouble;
use super::{GenericClient, Transaction, awaitable};
use crate::coordination::calls::{DUPLICATE_COLUMN, Trouble};
use crate::coordination::queue::SCHEMA;
use crate::error::{Error, Result};
use crate::types::row::Row;
use crate::types::value::ToParam;

/// Runs a query, and repeats it after the statements of `schema` if it needs them.
pub(super) async fn query(
    db: &mut impl GenericClient,
    schema: &[&str],
    sql: &str,
    params: &[&dyn ToParam],
) -> Result<Vec<Row>> {
    match awaitable(db.query(sql, params)).await {
        Err(error) if trouble(&error).is_of_schema() => {}
        result => return result,
    }
    Box::pin(migrate(awaitable(db.transaction()).await?, schema)).await?;
    awaitable(db.query(sql, params)).await
}

/// Runs statements of a queue in order. Returns true if the last one has changed a row.
pub(super) async fn change(
    db: &mut impl GenericClient,
    statements: &[&str],
    params: &[&dyn ToParam],
) -> Result<bool> {
    let mut has_changed = false;
    for sql in statements {
        let done = match awaitable(db.execute(sql, params)).await {
            Err(error) if trouble(&error) == Trouble::NoJobs => return Ok(false),
            Err(error) if trouble(&error) == Trouble::OldSchema => {
                Box::pin(migrate(awaitable(db.transaction()).await?, SCHEMA)).await?;
                awaitable(db.execute(sql, params)).await?
            }
            result => result?,
        };
        has_changed = done.rows_affected > 0;
    }
    Ok(has_changed)
}

pub(super) async fn migrate(mut transaction: Transaction<'_>, schema: &[&str]) -> Result<()> {
    let exists = |it: &Error| {
        it.failure()
            .is_some_and(|it| it.message.starts_with(DUPLICATE_COLUMN))
    };
    for sql in schema {
        match awaitable(transaction.execute_batch(sql)).await {
            Err(error) if !exists(&error) => return Err(error),
            _ => {}
        }
    }
    awaitable(transaction.commit()).await
}
