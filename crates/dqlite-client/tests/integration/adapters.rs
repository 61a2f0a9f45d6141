//! Integrations with other crates on an upstream node: deadpool, refinery, streams.

#![expect(clippy::unwrap_used, reason = "helpers of tests fail by panicking")]

use std::time::Duration;

use dqlite_client::deadpool::{Manager, Pool};
use dqlite_client::{Address, Config, ErrorKind, connect};
use dqlite_testkit::stock_cluster::{StockNode, StockOptions};
use futures_util::{StreamExt, TryStreamExt};
use refinery_core::{Migration, Runner, Target};

const LONG: Duration = Duration::from_secs(20);
const NUMBERS: &str = "WITH RECURSIVE c (n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM c) \
                       SELECT n FROM c";

fn node() -> (StockNode, Config) {
    let node = StockNode::start(&StockOptions::default()).unwrap();
    let config = Config::new([Address::parse(&node.address).unwrap()])
        .with_timeout(LONG)
        .with_connect_timeout(LONG);
    (node, config)
}

#[tokio::test]
async fn long_tier_deadpool_returns_clean_connections() {
    let (node, config) = node();
    let manager = Manager::new(&config);
    let pool = Pool::builder(manager).max_size(2).build().unwrap();
    let mut first = pool.get().await.unwrap();
    first
        .execute("CREATE TABLE t (n INTEGER)", ())
        .await
        .unwrap();
    // The connection is returned with an open transaction.
    first.execute("BEGIN", ()).await.unwrap();
    first.execute("INSERT INTO t VALUES (1)", ()).await.unwrap();
    drop(first);
    let mut second = pool.get().await.unwrap();
    let row = second
        .query_one("SELECT count(*) FROM t", ())
        .await
        .unwrap();
    assert_eq!(row.get::<i64>(0).unwrap(), 0);
    second
        .execute("INSERT INTO t VALUES (2)", ())
        .await
        .unwrap();
    drop(second);
    assert_eq!((pool.status().size, pool.status().available), (1, 1));

    // The server closes all connections. None of them may be handed out.
    node.kill().unwrap();
    let error = tokio::time::timeout(LONG * 2, pool.get())
        .await
        .unwrap()
        .unwrap_err();
    let deadpool::managed::PoolError::Backend(error) = error else {
        panic!("{error}");
    };
    assert_eq!(error.kind(), ErrorKind::NoLeader);
    assert_eq!(pool.status().size, 0);
}

#[tokio::test]
async fn refinery_migrations_run_once() {
    let (_node, config) = node();
    let mut connection = connect(&config).await.unwrap();
    let migration = |name, sql| Migration::unapplied(name, sql).unwrap();
    let script = "CREATE TABLE fruit (name TEXT); INSERT INTO fruit VALUES ('pear; apple');";
    let mut migrations = vec![migration("V1__fruit", script)];
    let runner = Runner::new(&migrations);
    let report = runner.run_async(&mut connection).await.unwrap();
    assert_eq!(report.applied_migrations().len(), 1);
    let report = runner.run_async(&mut connection).await.unwrap();
    assert_eq!(report.applied_migrations().len(), 0);

    // A failed migration has no effect; the earlier ones stay.
    migrations.push(migration(
        "V2__price",
        "ALTER TABLE fruit ADD COLUMN price REAL",
    ));
    migrations.push(migration("V3__wrong", "DELETE FROM fruit; SELECT FROM"));
    let error = Runner::new(&migrations)
        .run_async(&mut connection)
        .await
        .unwrap_err();
    assert!(error.to_string().contains("V3__wrong"), "{error}");
    let rows = connection
        .query("SELECT name, price FROM fruit", ())
        .await
        .unwrap();
    assert_eq!(rows[0].get::<String>(0).unwrap(), "pear; apple");
    let runner = Runner::new(&migrations[..2]).set_target(Target::Latest);
    let applied = runner
        .get_applied_migrations_async(&mut connection)
        .await
        .unwrap();
    let names: Vec<&str> = applied.iter().map(Migration::name).collect();
    assert_eq!(names, ["fruit", "price"]);
    let last = runner
        .get_last_applied_migration_async(&mut connection)
        .await
        .unwrap();
    assert_eq!(last.unwrap().checksum(), migrations[1].checksum());
}

#[tokio::test]
async fn several_programs_run_refinery_at_once() {
    let (_node, config) = node();
    let migration = |number| {
        let sql = format!("CREATE TABLE t{number} (x); INSERT INTO t1 VALUES ({number})");
        Migration::unapplied(&format!("V{number}__table"), &sql).unwrap()
    };
    let migrations: Vec<_> = (1..=5).map(migration).collect();
    let start = async || {
        let mut connection = connect(&config).await.unwrap();
        let runner = Runner::new(&migrations);
        runner.run_async(&mut connection).await.unwrap();
        let rows: Vec<i64> = connection.query_as("SELECT x FROM t1", ()).await.unwrap();
        assert_eq!(rows, [1, 2, 3, 4, 5]);
    };
    futures_util::join!(start(), start(), start());
}

#[tokio::test]
async fn refinery_waits_for_the_lease_of_migrations() {
    let (_node, config) = node();
    let (mut other, mut own) = (
        connect(&config).await.unwrap(),
        connect(&config).await.unwrap(),
    );
    let lease = other.lease("dqlite-migrations", LONG).await.unwrap();

    let migrations = [Migration::unapplied("V1__table", "CREATE TABLE t (x)").unwrap()];
    let runner = Runner::new(&migrations);
    let release = async {
        tokio::time::sleep(Duration::from_millis(500)).await;
        other.query("SELECT * FROM t", ()).await.unwrap_err();
        lease.release().await.unwrap();
    };
    let (report, ()) = futures_util::join!(runner.run_async(&mut own), release);

    assert_eq!(report.unwrap().applied_migrations().len(), 1);
    let next = other.try_lease("dqlite-migrations", LONG, Duration::ZERO);
    assert!(next.await.unwrap().is_some());
}

#[tokio::test]
#[ignore = "waits for a minute"]
async fn very_slow_refinery_migration_outlasts_only_the_default_timeout() {
    let options = StockOptions {
        busy_timeout_ms: 600_000,
        ..StockOptions::default()
    };
    let node = StockNode::start(&options).unwrap();
    let config = Config::new([Address::parse(&node.address).unwrap()]);
    let mut holder = connect(&config).await.unwrap();
    holder.execute("BEGIN IMMEDIATE", ()).await.unwrap();

    let migrations = [Migration::unapplied("V1__table", "CREATE TABLE t (x)").unwrap()];
    let migrate = async |config: Config| {
        let mut connection = connect(&config).await.unwrap();
        Runner::new(&migrations).run_async(&mut connection).await
    };
    let release = async {
        tokio::time::sleep(Config::TIMEOUT + Duration::from_secs(10)).await;
        holder.execute("COMMIT", ()).await.unwrap();
    };
    let with_own_timeout = config.clone().with_timeout(Duration::from_secs(1));
    let (by_default, limited, ()) =
        futures_util::join!(migrate(config.clone()), migrate(with_own_timeout), release);

    assert_eq!(by_default.unwrap().applied_migrations().len(), 1);
    limited.unwrap_err();
}

#[tokio::test]
async fn watch_is_a_stream_of_results() {
    let (_node, config) = node();
    let mut connection = connect(&config).await.unwrap();
    connection.execute("CREATE TABLE t (x)", ()).await.unwrap();
    let watch = connection.watch("SELECT x FROM t", ()).await.unwrap();
    let mut lengths = watch.into_stream().map_ok(|rows| rows.len());
    for length in 0..3 {
        assert_eq!(lengths.try_next().await.unwrap(), Some(length));
        connection
            .execute("INSERT INTO t VALUES (1)", ())
            .await
            .unwrap();
    }
}

#[tokio::test]
async fn row_stream_has_back_pressure() {
    let (_node, config) = node();
    let mut connection = connect(&config).await.unwrap();
    let hundred = format!("{NUMBERS} LIMIT 100000");
    let rows = connection.query_stream(&hundred, ()).await.unwrap();
    let numbers = rows.into_stream().and_then(async |row| row.get::<i64>(0));
    let sum = numbers
        .try_fold(0, async |sum, n| Ok(sum + n))
        .await
        .unwrap();
    assert_eq!(sum, 100_000 * 100_001 / 2);

    // A very long result: rows that are not polled for are not read.
    let rows = connection
        .query_stream(&format!("{NUMBERS} LIMIT 1000000"), ())
        .await
        .unwrap();
    let firsts = rows
        .into_stream()
        .take(3)
        .map(|row| row.unwrap().get::<i64>(0).unwrap());
    assert_eq!(firsts.collect::<Vec<_>>().await, [1, 2, 3]);
    let row = connection.query_one("SELECT 7", ()).await.unwrap();
    assert_eq!(row.get::<i64>(0).unwrap(), 7);

    // The stream ends after an error.
    let wrong = "SELECT abs(n) FROM (SELECT 1 AS n UNION ALL SELECT -9223372036854775807 - 1)";
    let ends: Vec<_> = {
        match connection.query_stream(wrong, ()).await {
            Ok(rows) => rows.into_stream().collect().await,
            Err(error) => vec![Err(error)],
        }
    };
    let error = ends.last().unwrap().as_ref().unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Rejected, "{error}");
    let row = connection.query_one("SELECT 8", ()).await.unwrap();
    assert_eq!(row.get::<i64>(0).unwrap(), 8);
}
