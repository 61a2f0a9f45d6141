//! Migrations, also of several programs at once.

use std::time::Duration;

use dqlite::Config;
use dqlite::testing::TestNode;
use futures_util::future::try_join_all;
use sqlx::migrate::{MigrateError, Migration, MigrationType, Migrator};
use sqlx::{AssertSqlSafe, Connection as _, SqlSafeStr as _, query_scalar};
use sqlx_dqlite::{DqliteConnection, DqlitePool};

use super::{start, url};

fn migration(version: i64, kind: MigrationType, sql: &str) -> Migration {
    let no_transaction = sql.starts_with("BEGIN");
    let sql = AssertSqlSafe(sql.to_owned()).into_sql_str();
    Migration::new(version, "step".into(), kind, sql, no_transaction)
}

fn migrator(scripts: &[String]) -> Migrator {
    let steps = (1..).zip(scripts);
    let steps = steps.map(|(version, sql)| migration(version, MigrationType::Simple, sql));
    Migrator::with_migrations(steps.collect())
}

async fn count(pool: &DqlitePool, table: &str) -> i64 {
    let sql = AssertSqlSafe(format!("SELECT count(*) FROM {table}"));
    query_scalar(sql).fetch_one(pool).await.unwrap()
}

#[tokio::test]
async fn each_migration_of_several_programs_runs_once() {
    let (node, pool) = start().await;
    let script = |number| match format!("CREATE TABLE t{number} (x); INSERT INTO t DEFAULT VALUES")
    {
        sql if number % 3 == 0 => format!("BEGIN IMMEDIATE; {sql}; COMMIT"),
        sql => sql,
    };
    let migrator = migrator(&(1..=12).map(script).collect::<Vec<_>>());
    let program = async |_| {
        let mut connection = DqliteConnection::connect(&url(&node)).await?;
        migrator.run(&mut connection).await?;
        assert_eq!(count(&pool, "t").await, 12);
        Ok::<_, MigrateError>(())
    };
    try_join_all((0..4).map(program)).await.unwrap();
    assert_eq!(count(&pool, "_sqlx_migrations WHERE success").await, 12);
}

#[tokio::test]
async fn failed_migration_leaves_nothing() {
    let (_node, pool) = start().await;
    for begin in ["", "BEGIN;"] {
        let wrong = [format!(
            "{begin} INSERT INTO t DEFAULT VALUES; SELECT wrong"
        )];
        let error = migrator(&wrong).run(&pool).await.unwrap_err();
        assert!(
            matches!(error, MigrateError::ExecuteMigration(_, 1)),
            "{error}"
        );
        assert_eq!(
            count(&pool, "t").await + count(&pool, "_sqlx_migrations").await,
            0
        );
    }
}

#[tokio::test]
async fn run_waits_for_the_lease_of_migrations_and_releases_it_after_an_error() {
    let (node, pool) = start().await;
    let other = dqlite::connect(&Config::parse(&url(&node)).unwrap())
        .await
        .unwrap();
    let take = async |timeout| {
        let lease = other.try_lease("dqlite-migrations", Duration::from_hours(1), timeout);
        lease.await.unwrap().expect("the lease is free")
    };

    let lease = take(Duration::ZERO).await;
    let insert = migrator(&["INSERT INTO t DEFAULT VALUES".to_owned()]);
    let release = async {
        tokio::time::sleep(Duration::from_millis(500)).await;
        assert_eq!(count(&pool, "t").await, 0);
        lease.release().await.unwrap();
    };
    let (migrated, ()) = tokio::join!(insert.run(&pool), release);
    migrated.unwrap();

    // sqlx refuses the first run by itself, and the second one fails in our driver.
    let changed = ["SELECT 1".to_owned()];
    migrator(&changed).run(&pool).await.unwrap_err();
    take(Duration::from_secs(30)).await.release().await.unwrap();

    let mut connection = DqliteConnection::connect(&url(&node)).await.unwrap();
    let wrong = [
        "INSERT INTO t DEFAULT VALUES".to_owned(),
        "SELECT wrong".to_owned(),
    ];
    migrator(&wrong).run(&mut connection).await.unwrap_err();
    take(Duration::ZERO).await.release().await.unwrap();
}

#[tokio::test]
#[ignore = "waits for a minute"]
async fn very_slow_migration_outlasts_the_default_timeout() {
    let node = TestNode::start_with(|it| it.busy_timeout(Duration::from_mins(10))).unwrap();
    let pool = DqlitePool::connect(&url(&node)).await.unwrap();
    migrator(&[]).run(&pool).await.unwrap();
    let holder = pool.begin().await.unwrap();

    let release = async {
        tokio::time::sleep(Config::TIMEOUT + Duration::from_secs(10)).await;
        holder.commit().await.unwrap();
    };
    let migrator = migrator(&["CREATE TABLE t (x)".to_owned()]);
    let (migrated, ()) = tokio::join!(migrator.run(&pool), release);

    migrated.unwrap();
    assert_eq!(count(&pool, "t").await, 0);
}

#[tokio::test]
async fn migration_is_reverted() {
    let (_node, pool) = start().await;
    let migrator = Migrator::with_migrations(vec![
        migration(
            1,
            MigrationType::ReversibleUp,
            "INSERT INTO t DEFAULT VALUES",
        ),
        migration(1, MigrationType::ReversibleDown, "DELETE FROM t"),
    ]);
    migrator.run(&pool).await.unwrap();
    assert_eq!(count(&pool, "t").await, 1);
    migrator.undo(&pool, 0).await.unwrap();
    assert_eq!(
        count(&pool, "t").await + count(&pool, "_sqlx_migrations").await,
        0
    );
}

#[tokio::test]
async fn revert_without_a_transaction_runs_once_without_the_lease() {
    let (node, pool) = start().await;
    let down = "BEGIN IMMEDIATE; INSERT INTO t DEFAULT VALUES; COMMIT";
    let mut migrator = Migrator::with_migrations(vec![
        migration(1, MigrationType::ReversibleUp, "SELECT 1"),
        migration(1, MigrationType::ReversibleDown, down),
    ]);
    migrator.set_locking(false).run(&pool).await.unwrap();

    let address = url(&node);
    let programs = (0..4).map(|_| DqliteConnection::connect(&address));
    let mut programs = try_join_all(programs).await.unwrap();
    let reverts = programs.iter_mut().map(|it| migrator.undo(it, 0));
    try_join_all(reverts).await.unwrap();

    assert_eq!(count(&pool, "t").await, 1);
    assert_eq!(count(&pool, "_sqlx_migrations").await, 0);
}

#[tokio::test]
async fn imported_database_keeps_its_history() {
    let ((node, _), folder) = (start().await, tempfile::tempdir().unwrap());
    let file = folder.path().join("shop.db");
    let address = format!("sqlite://{}?mode=rwc", file.display());
    let mut sqlite = sqlx::SqliteConnection::connect(&address).await.unwrap();
    let migrator = sqlx::migrate!("../../examples/rust/shop/migrations");
    migrator.run(&mut sqlite).await.unwrap();
    sqlite.close().await.unwrap();
    let target = format!("dqlite://{}/shop", node.address());
    let mut import = std::process::Command::new(dqlite::embedded_executable().unwrap());
    let imported = import
        .arg("import")
        .arg(&file)
        .arg(&target)
        .output()
        .unwrap();
    assert!(imported.status.success(), "{imported:?}");
    let pool = DqlitePool::connect(&target).await.unwrap();
    migrator.run(&pool).await.unwrap();
    assert_eq!(count(&pool, "_sqlx_migrations").await, 1);
}
