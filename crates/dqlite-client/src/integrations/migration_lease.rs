//! The lease that a run of sqlx's or refinery's migrations holds, as Django's and Alembic's do.
//!
//! The lease only makes runs wait for each other. The row of each migration in the history keeps
//! that migration from running twice, also after a run has lost its lease.

use std::sync::Arc;

use super::may_pass;
use crate::connection::tokio::Connection;
use crate::coordination::tokio::Lease;
use crate::coordination::{MIGRATION_LEASE, MIGRATION_TTL, MIGRATION_WAIT_TIMEOUT};
use crate::error::{Error, ErrorKind, Result};
use crate::{FailureKind, clock};

/// Lifts the default timeout of a connection until it is dropped. A timeout that somebody has
/// chosen stays.
///
/// It borrows nothing, so a migration whose future is dropped also restores the timeout.
#[derive(Debug)]
#[must_use = "the default timeout returns when this is dropped"]
pub struct RunningMigration {
    _alive: Arc<()>,
}

impl RunningMigration {
    /// Lifts the default timeout of `connection`.
    pub fn on(connection: &mut Connection) -> Self {
        let alive = Arc::new(());
        connection.core.migration = Arc::downgrade(&alive);
        Self { _alive: alive }
    }
}

/// Waits for the lease. Returns `None` for a client that may not write, and so needs none.
pub async fn take_migration_lease(connection: &mut Connection) -> Result<Option<Lease>> {
    let _running = RunningMigration::on(connection);
    let deadline = clock::after(MIGRATION_WAIT_TIMEOUT);
    while clock::now() < deadline {
        // A takeover needs a whole ttl.
        let timeout = 3 * MIGRATION_TTL;
        match connection
            .try_lease(MIGRATION_LEASE, MIGRATION_TTL, timeout)
            .await
        {
            Ok(None) => tracing::warn!("waiting for the migrations of another program to end"),
            Err(error) if may_only_read(&error) => return Ok(None),
            taken => return taken,
        }

        // This fails if the cluster is down, or after a timeout that the program has chosen.
        // Neither is a reason to wait for an hour.
        match connection.transaction().await {
            Ok(transaction) => drop(transaction.rollback().await),
            Err(error) if may_pass(&error) => {}
            Err(error) => return Err(error),
        }
    }

    let text = format!(
        "gave up after waiting {} s for the migrations of another program. This run has applied \
         nothing; start it again later, or end the other process",
        MIGRATION_WAIT_TIMEOUT.as_secs()
    );
    Err(Error::new(ErrorKind::Timeout, text))
}

fn may_only_read(error: &Error) -> bool {
    error.failure_kind() == Some(FailureKind::ReadOnly)
}
