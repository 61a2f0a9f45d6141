//! Migrations that several programs can run at the same time.
//!
//! A run holds the lease of migrations, so the other programs wait for it. A run can lose its
//! lease. So a program also inserts the row of a migration into the history first, and only the
//! program that has inserted the row runs the migration. Usually both are one transaction. The row
//! of a migration without a transaction has `success = FALSE` meanwhile.

use std::time::{Duration, Instant};

use dqlite_client::internal::driver::{RunningMigration, take_migration_lease};
use futures_util::future::BoxFuture;
use sqlx_core::Result;
use sqlx_core::connection::Connection as _;
use sqlx_core::executor::Executor as _;
use sqlx_core::migrate::{AppliedMigration, Migrate, MigrateDatabase, MigrateError, Migration};
use sqlx_core::query::query;
use sqlx_core::query_as::query_as;
use sqlx_core::query_scalar::query_scalar;
use sqlx_core::sql_str::AssertSqlSafe;

use crate::error::{client_error, wrap};
use crate::{Dqlite, DqliteConnectOptions, DqliteConnection};

type Step<'e, T> = BoxFuture<'e, Result<T, MigrateError>>;

/// A program without the lease may hold the write lock for this time.
const LOCK_TIMEOUT: Duration = Duration::from_mins(10);
/// Beside the holder of the lease, an unfinished migration is that of a run that has lost its
/// lease, or that of a program that has died. After this time, it counts as the latter.
const UNFINISHED_TIMEOUT: Duration = Duration::from_mins(1);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The columns are those of sqlx's SQLite driver, so an imported database keeps its history.
const COLUMNS: &str = "version BIGINT PRIMARY KEY, description TEXT NOT NULL, \
     installed_on TIMESTAMP NOT NULL DEFAULT CURRENT_TIMESTAMP, success BOOLEAN NOT NULL, \
     checksum BLOB NOT NULL, execution_time BIGINT NOT NULL";

/// Repeats a step that is safe to repeat, while the database is locked or the leader changes.
macro_rules! persist {
    ($step:expr) => {{
        let begun = Instant::now();
        loop {
            match $step.await.map_err(MigrateError::from) {
                Err(error) if may_pass(&error) && begun.elapsed() < LOCK_TIMEOUT => {
                    tokio::time::sleep(POLL_INTERVAL).await;
                }
                result => break result,
            }
        }
    }};
}

fn may_pass(error: &MigrateError) -> bool {
    let (MigrateError::Execute(error) | MigrateError::ExecuteMigration(error, _)) = error else {
        return false;
    };
    client_error(error).is_some_and(dqlite_client::internal::driver::may_pass)
}

/// What the history says of a migration that no program runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Row {
    Applied,
    Absent,
}

/// The table of the applied migrations.
struct History<'a>(&'a str);

impl History<'_> {
    fn sql(&self, text: &str) -> AssertSqlSafe<String> {
        AssertSqlSafe(text.replace("{history}", self.0))
    }

    /// Returns false if the history has the migration already.
    async fn insert(
        &self,
        connection: &mut DqliteConnection,
        migration: &Migration,
        success: bool,
    ) -> Result<bool, MigrateError> {
        let insert = "INSERT OR IGNORE INTO {history} \
             (version, description, success, checksum, execution_time) VALUES (?, ?, ?, ?, -1)";
        let insert = query(self.sql(insert))
            .bind(migration.version)
            .bind(&*migration.description)
            .bind(success)
            .bind(&*migration.checksum);
        if insert.execute(&mut *connection).await?.rows_affected() > 0 {
            return Ok(true);
        }
        let stored = query_scalar(self.sql("SELECT checksum FROM {history} WHERE version = ?"));
        let stored: Vec<u8> = stored.bind(migration.version).fetch_one(connection).await?;
        if stored != *migration.checksum {
            return Err(MigrateError::VersionMismatch(migration.version));
        }
        Ok(false)
    }

    /// Returns false if the history lacks the migration.
    async fn delete(&self, connection: &mut DqliteConnection, version: i64) -> Result<bool> {
        let delete = query(self.sql("DELETE FROM {history} WHERE version = ?")).bind(version);
        Ok(delete.execute(connection).await?.rows_affected() > 0)
    }

    /// Returns false if the row is absent, or has that value already.
    async fn set_success(
        &self,
        connection: &mut DqliteConnection,
        version: i64,
        success: bool,
    ) -> Result<bool> {
        let update = "UPDATE {history} SET success = ?1 WHERE version = ?2 AND success != ?1";
        let update = query(self.sql(update)).bind(success).bind(version);
        Ok(update.execute(connection).await?.rows_affected() > 0)
    }

    async fn finish(
        &self,
        connection: &mut DqliteConnection,
        version: i64,
        begun: Instant,
    ) -> Result<()> {
        let update = "UPDATE {history} SET success = TRUE, execution_time = ? WHERE version = ?";
        let nanos = i64::try_from(begun.elapsed().as_nanos()).unwrap_or(i64::MAX);
        let update = query(self.sql(update)).bind(nanos).bind(version);
        update.execute(connection).await.map(drop)
    }

    async fn apply_in_transaction(
        &self,
        connection: &mut DqliteConnection,
        migration: &Migration,
    ) -> Result<(), MigrateError> {
        let (mut transaction, begun) = (connection.begin().await?, Instant::now());
        if self.insert(&mut transaction, migration, true).await? {
            run(&mut transaction, migration).await?;
            self.finish(&mut transaction, migration.version, begun)
                .await?;
        }
        Ok(transaction.commit().await?)
    }

    async fn apply_without_transaction(
        &self,
        connection: &mut DqliteConnection,
        migration: &Migration,
    ) -> Result<(), MigrateError> {
        let (version, begun) = (migration.version, Instant::now());
        while !persist!(self.insert(connection, migration, false))? {
            if self.wait_for_other_program(connection, version).await? == Row::Applied {
                return Ok(());
            }
        }

        if let Err(error) = run_alone(connection, migration).await {
            return persist!(self.delete(connection, version)).and(Err(error));
        }
        persist!(self.finish(connection, version, begun))
    }

    async fn revert_in_transaction(
        &self,
        connection: &mut DqliteConnection,
        migration: &Migration,
    ) -> Result<(), MigrateError> {
        let mut transaction = connection.begin().await?;
        if self.delete(&mut transaction, migration.version).await? {
            run(&mut transaction, migration).await?;
        }
        Ok(transaction.commit().await?)
    }

    async fn revert_without_transaction(
        &self,
        connection: &mut DqliteConnection,
        migration: &Migration,
    ) -> Result<(), MigrateError> {
        let version = migration.version;
        while !persist!(self.set_success(connection, version, false))? {
            if self.wait_for_other_program(connection, version).await? == Row::Absent {
                return Ok(());
            }
        }

        if let Err(error) = run_alone(connection, migration).await {
            return persist!(self.set_success(connection, version, true)).and(Err(error));
        }
        persist!(self.delete(connection, version)).map(drop)
    }

    /// Waits until no migration is unfinished. A program undoes its change of the row if it fails.
    async fn wait_for_other_program(
        &self,
        connection: &mut DqliteConnection,
        version: i64,
    ) -> Result<Row, MigrateError> {
        if let Some(version) = connection.dirty_version(self.0).await? {
            return Err(MigrateError::Dirty(version));
        }

        let applied = connection.list_applied_migrations(self.0).await?;
        let is_applied = applied.iter().any(|it| it.version == version);
        Ok(if is_applied {
            Row::Applied
        } else {
            Row::Absent
        })
    }
}

impl DqliteConnection {
    /// sqlx calls no `unlock` after an error.
    async fn unlock_after_error(
        &mut self,
        step: Result<(), MigrateError>,
    ) -> Result<(), MigrateError> {
        if step.is_err() {
            // The release needs the write lock, which a dropped transaction still has.
            let _lost = self.flush().await;
            self.release_migration_lease().await;
        }
        step
    }
}

async fn run(connection: &mut DqliteConnection, migration: &Migration) -> Result<(), MigrateError> {
    let done = connection.execute(migration.sql.clone()).await;
    let failed = |error| MigrateError::ExecuteMigration(error, migration.version);
    done.map(drop).map_err(failed)
}

/// Runs a migration without a transaction. One that it has begun itself ends with its error.
async fn run_alone(
    connection: &mut DqliteConnection,
    migration: &Migration,
) -> Result<(), MigrateError> {
    let result = run(connection, migration).await;
    if result.is_err() && connection.session.has_sql_transaction() {
        // The error of the migration says more than this one.
        let _ = connection.execute("ROLLBACK").await;
    }
    result
}

impl Migrate for DqliteConnection {
    fn create_schema_if_not_exists<'e>(&'e mut self, name: &'e str) -> Step<'e, ()> {
        let text = format!("dqlite cannot create the schema {name}");
        let refusal = (name != "main").then_some(MigrateError::CreateSchemasNotSupported(text));
        Box::pin(async { refusal.map_or(Ok(()), Err) })
    }

    fn ensure_migrations_table<'e>(&'e mut self, table: &'e str) -> Step<'e, ()> {
        let create =
            move || AssertSqlSafe(format!("CREATE TABLE IF NOT EXISTS {table} ({COLUMNS})"));
        Box::pin(async move { persist!(self.execute(create())).map(drop) })
    }

    fn dirty_version<'e>(&'e mut self, table: &'e str) -> Step<'e, Option<i64>> {
        Box::pin(async move {
            let (sql, begun) = (
                "SELECT min(version) FROM {history} WHERE NOT success",
                Instant::now(),
            );
            loop {
                let unfinished = query_scalar(History(table).sql(sql));
                match unfinished.fetch_one(&mut *self).await? {
                    Some(_) if begun.elapsed() < UNFINISHED_TIMEOUT => {
                        tokio::time::sleep(POLL_INTERVAL).await;
                    }
                    version => return Ok(version),
                }
            }
        })
    }

    /// An unfinished migration is left out, so that [`apply`](Self::apply) waits for it.
    fn list_applied_migrations<'e>(
        &'e mut self,
        table: &'e str,
    ) -> Step<'e, Vec<AppliedMigration>> {
        Box::pin(async move {
            let sql = "SELECT version, checksum FROM {history} WHERE success ORDER BY version";
            let rows: Vec<(i64, Vec<u8>)> =
                query_as(History(table).sql(sql)).fetch_all(self).await?;
            let applied = |(version, checksum): (i64, Vec<u8>)| AppliedMigration {
                version,
                checksum: checksum.into(),
            };
            Ok(rows.into_iter().map(applied).collect())
        })
    }

    fn lock(&mut self) -> Step<'_, ()> {
        Box::pin(async {
            // An open transaction may have the write lock, for which the lease would wait.
            if self.migration_lease.is_none() && !self.has_transaction() {
                let lease = take_migration_lease(self.session.connection()).await;
                self.migration_lease = lease.map_err(wrap)?;
            }
            Ok(())
        })
    }

    fn unlock(&mut self) -> Step<'_, ()> {
        Box::pin(async {
            self.release_migration_lease().await;
            Ok(())
        })
    }

    fn apply<'e>(&'e mut self, table: &'e str, migration: &'e Migration) -> Step<'e, Duration> {
        Box::pin(async move {
            let _running = RunningMigration::on(self.session.connection());
            let (history, begun) = (History(table), Instant::now());
            let applied = if migration.no_tx {
                history.apply_without_transaction(self, migration).await
            } else {
                persist!(history.apply_in_transaction(self, migration))
            };
            self.unlock_after_error(applied).await?;
            Ok(begun.elapsed())
        })
    }

    fn revert<'e>(&'e mut self, table: &'e str, migration: &'e Migration) -> Step<'e, Duration> {
        Box::pin(async move {
            let _running = RunningMigration::on(self.session.connection());
            let (history, begun) = (History(table), Instant::now());
            let reverted = if migration.no_tx {
                history.revert_without_transaction(self, migration).await
            } else {
                persist!(history.revert_in_transaction(self, migration))
            };
            self.unlock_after_error(reverted).await?;
            Ok(begun.elapsed())
        })
    }

    fn skip<'e>(&'e mut self, table: &'e str, migration: &'e Migration) -> Step<'e, ()> {
        Box::pin(async move {
            let history = History(table);
            persist!(history.insert(self, migration, true)).map(drop)
        })
    }
}

/// A database exists from its first use on.
impl MigrateDatabase for Dqlite {
    async fn create_database(url: &str) -> Result<()> {
        DqliteConnection::connect(url).await.map(drop)
    }

    async fn database_exists(url: &str) -> Result<bool> {
        Self::create_database(url).await.map(|()| true)
    }

    async fn drop_database(url: &str) -> Result<()> {
        let DqliteConnectOptions { config, .. } = url.parse::<DqliteConnectOptions>()?;
        let mut admin = dqlite_client::admin::tokio::Admin::new(&config);
        let dropped = admin.drop_database(&config.database).await;
        dropped.map(drop).map_err(wrap)
    }
}
