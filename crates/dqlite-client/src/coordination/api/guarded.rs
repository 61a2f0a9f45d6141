//! Transactions that begin with a write which only the holder of a row can make.

use std::time::Duration;

use super::Transaction;
use super::companion::pause;
use super::errors::{is_transient, trouble};
use super::mode::Link;
use crate::clock;
use crate::connection::shared::{ConnectionCore, ConnectionHandle};
use crate::coordination::calls::Trouble;
use crate::coordination::holder::Holder;
use crate::coordination::{MAX_REPEAT_PAUSE, REPEAT_TIMEOUT};
use crate::error::Result;
use crate::statement::transaction_state::Behavior;

/// Begins a transaction with the guard of `holder`; returns `None` if the guard changes no row.
///
/// The guard takes the write lock, so the row cannot change hands before the commit. The wait for
/// that lock ends after `lock_timeout`.
pub(super) async fn begin<'c>(
    connection: ConnectionHandle<'c, Link>,
    holder: &Holder,
    lock_timeout: Duration,
) -> Result<Option<Transaction<'c>>> {
    let lock_deadline = clock::after(lock_timeout);
    let mut deadline = clock::after(REPEAT_TIMEOUT);
    let mut transaction = Transaction::new(connection, 0);
    loop {
        let begun = try_begin(transaction.core(), holder).await;
        if begun.as_ref().is_err_and(|it| trouble(it) == Trouble::Busy) {
            deadline = lock_deadline.min(clock::after(REPEAT_TIMEOUT));
        }

        match begun {
            Err(error) if is_transient(&error) && clock::now() < deadline => {
                transaction.core().schedule_rollback(0);
                pause(MAX_REPEAT_PAUSE).await;
            }
            is_held => return Ok(is_held?.then_some(transaction)),
        }
    }
}

async fn try_begin(core: &mut ConnectionCore<Link>, holder: &Holder) -> Result<bool> {
    if core.is_lost() {
        Box::pin(core.resume()).await?;
    }
    // Deferred, so that others wait for one round trip less.
    core.begin(Behavior::Deferred).await?;
    let guard = holder.guard();
    let plan = core.plan(&guard.sql, guard.params)?;
    Ok(core.run(plan).await?.done.rows_affected > 0)
}
