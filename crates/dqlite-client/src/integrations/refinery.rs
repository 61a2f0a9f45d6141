//! Migrations of the crate `refinery` on a [`Connection`].
//!
//! Each migration and its history entry are one transaction, so migrations must not begin or end
//! transactions. Several programs can run them at the same time: a run holds the lease
//! `dqlite-migrations`, and the others wait for up to an hour. A run also continues after a
//! failover. Its report then lists only the later migrations. A run has no default timeout.
//!
//! ```
//! use dqlite_client::Connection;
//! use refinery_core::{Error, Migration, Runner};
//!
//! # async fn example(connection: &mut Connection) -> Result<(), Error> {
//! // Or `refinery::embed_migrations!("migrations")`, and `migrations::runner()`.
//! let migration = Migration::unapplied("V1__fruit", "CREATE TABLE fruit (name TEXT);")?;
//! let report = Runner::new(&[migration]).run_async(connection).await?;
//! println!("{} applied", report.applied_migrations().len());
//! # Ok(()) }
//! ```

use std::time::Duration;

use refinery_core::error::{Kind, WrapMigrationError as _};
use refinery_core::traits::r#async::{AsyncMigrate, AsyncQuery, AsyncTransaction};
use refinery_core::{Migration, Report, Target};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use super::may_pass;
use super::migration_lease::{RunningMigration, take_migration_lease};
use crate::clock;
use crate::connection::tokio::Connection;
use crate::error::{Error, Result};
use crate::types::row::Row;

/// A run that has lost its lease, or another writer, may hold the write lock for this time.
const LOCK_TIMEOUT: Duration = Duration::from_mins(10);
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// The arguments of a run.
struct Plan<'a> {
    migrations: &'a [Migration],
    abort_divergent: bool,
    abort_missing: bool,
    grouped: bool,
    target: Target,
    table: &'a str,
}

/// One run of refinery's own procedure.
struct Attempt<'c>(&'c mut Connection);

impl AsyncTransaction for Connection {
    type Error = Error;

    async fn execute<'a, T: Iterator<Item = &'a str> + Send + 'a>(
        &'a mut self,
        scripts: T,
    ) -> Result<usize> {
        let mut transaction = self.transaction().await?;
        let mut executed = 0;
        for script in scripts {
            transaction.execute_batch(script).await?;
            executed += 1;
        }
        transaction.commit().await?;
        Ok(executed)
    }
}

impl AsyncQuery<Vec<Migration>> for Connection {
    async fn query<'a>(&'a mut self, sql: &'a str) -> Result<Vec<Migration>> {
        let rows = Self::query(self, sql, ()).await?;
        rows.iter().map(applied).collect()
    }
}

impl AsyncMigrate for Connection {
    async fn migrate<'a>(
        &'a mut self,
        migrations: &'a [Migration],
        abort_divergent: bool,
        abort_missing: bool,
        grouped: bool,
        target: Target,
        table: &'a str,
    ) -> Result<Report, refinery_core::Error> {
        let lease = take_migration_lease(self).await;
        let lease = lease.migration_err("wait for other migrations", None)?;

        let plan = Plan {
            migrations,
            abort_divergent,
            abort_missing,
            grouped,
            target,
            table,
        };
        let report = plan.run(self).await;

        if let Some(lease) = lease {
            // After an error the lease expires.
            let _expires = lease.release().await;
        }
        report
    }
}

impl Plan<'_> {
    /// Repeats refinery's procedure while its errors may pass.
    async fn run(&self, connection: &mut Connection) -> Result<Report, refinery_core::Error> {
        let _running = RunningMigration::on(connection);
        let deadline = clock::after(LOCK_TIMEOUT);

        loop {
            let before = history_length(connection, self.table).await;
            let mut attempt = Attempt(connection);
            let run = attempt.migrate(
                self.migrations,
                self.abort_divergent,
                self.abort_missing,
                self.grouped,
                self.target,
                self.table,
            );
            let error = match run.await {
                Err(error) if clock::now() < deadline => error,
                result => return result,
            };

            let Kind::Connection(_, cause) = error.kind() else {
                return Err(error);
            };
            if connection.is_lost() && connection.core.resume().await.is_err() {
                return Err(error);
            }
            if cause.downcast_ref().is_some_and(may_pass) {
                tokio::time::sleep(RETRY_DELAY).await;
                continue;
            }

            // A migration also fails if a program without the lease has just applied it.
            let own = error.report().map_or(0, |it| it.applied_migrations().len());
            if history_length(connection, self.table).await <= before + own {
                return Err(error);
            }
        }
    }
}

impl AsyncTransaction for Attempt<'_> {
    type Error = Error;

    async fn execute<'a, T: Iterator<Item = &'a str> + Send + 'a>(
        &'a mut self,
        scripts: T,
    ) -> Result<usize> {
        AsyncTransaction::execute(self.0, scripts).await
    }
}

impl AsyncQuery<Vec<Migration>> for Attempt<'_> {
    async fn query<'a>(&'a mut self, sql: &'a str) -> Result<Vec<Migration>> {
        AsyncQuery::query(self.0, sql).await
    }
}

impl AsyncMigrate for Attempt<'_> {}

/// 0 if there is no history yet.
async fn history_length(connection: &mut Connection, table: &str) -> usize {
    let history = connection.get_applied_migrations(table).await;
    history.map_or(0, |it| it.len())
}

/// Converts a history entry.
fn applied(row: &Row) -> Result<Migration> {
    let (version, name): (i32, String) = (row.get(0)?, row.get(1)?);
    let (time, checksum): (String, String) = (row.get(2)?, row.get(3)?);
    let time = OffsetDateTime::parse(&time, &Rfc3339).map_err(|error| Error::unfit(2, &error))?;
    let checksum = checksum.parse().map_err(|error| Error::unfit(3, &error))?;
    Ok(Migration::applied(version, name, time, checksum))
}
