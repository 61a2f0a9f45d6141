//! Transactions that begin with a write which only the holder of a row can make.

use super::companion::{is_transient, pause};
use super::mode::Link;
use super::{Connection, Transaction};
use crate::clock;
use crate::connection::shared::{ConnectionCore, ConnectionHandle};
use crate::coordination::REPEAT_TIMEOUT;
use crate::error::Result;
use crate::transaction_state::Behavior;
use crate::types::value::ToParam;

/// Begins a transaction with the statement `guard`; returns `None` if that changes no row.
///
/// The guard takes the write lock, so the row cannot change hands before the commit.
pub(super) async fn begin<'c>(
    connection: &'c mut Connection,
    guard: &str,
    params: &[&dyn ToParam],
) -> Result<Option<Transaction<'c>>> {
    let deadline = clock::after(REPEAT_TIMEOUT);
    let mut transaction = Transaction::new(ConnectionHandle::Borrowed(&mut connection.core), 0);
    loop {
        match try_begin(transaction.core(), guard, params).await {
            Err(error) if is_transient(&error) && clock::now() < deadline => {
                transaction.core().schedule_rollback(0);
                pause().await;
            }
            is_held => return Ok(is_held?.then_some(transaction)),
        }
    }
}

async fn try_begin(
    core: &mut ConnectionCore<Link>,
    guard: &str,
    params: &[&dyn ToParam],
) -> Result<bool> {
    if core.is_lost() {
        Box::pin(core.reconnect()).await?;
    }
    // Deferred, so that others wait for one round trip less.
    core.begin(Behavior::Deferred).await?;
    let plan = core.plan(guard, params)?;
    Ok(core.run(plan).await?.done.rows_affected > 0)
}
