//! The change feed in both modes of the Rust client. `test_change_feed.py` checks what is recorded.

use std::time::Duration;

use dqlite::changes::{Cursor, Operation};
use dqlite::{Config, ErrorKind, Pool, blocking, pool};
use dqlite_testkit::Cluster;
use dqlite_testkit::stock_cluster::{StockCluster, StockOptions};

const EXECUTABLE: &str = env!("CARGO_BIN_EXE_dqlite");
const TIMEOUT: Duration = Duration::from_mins(1);

#[expect(clippy::unwrap_used, reason = "helpers of tests fail by panicking")]
fn with_table(addresses: &[String]) -> (Config, blocking::Connection) {
    let config = Config::parse(&addresses.join(",")).unwrap();
    let mut db = blocking::Connection::open(&config).unwrap();
    db.execute("CREATE TABLE t (v)", ()).unwrap();
    (config, db)
}

#[test]
fn feed_continues_at_a_cursor_unless_it_is_too_old() {
    let cluster = Cluster::start(EXECUTABLE.as_ref(), 1).unwrap();
    let (_, mut db) = with_table(&cluster.addresses());
    db.track_changes("t").unwrap();
    db.execute("INSERT INTO t VALUES (?)", ("a\0b",)).unwrap();
    let cursor: Cursor = db.change_cursor().unwrap().to_string().parse().unwrap();
    db.execute("UPDATE t SET v = 0.1", ()).unwrap();

    let mut feed = db.changes(Some(cursor)).unwrap();
    let change = feed.next_stored().unwrap().unwrap().changes.remove(0);
    assert_eq!((&*change.table, change.operation), ("t", Operation::Update));
    assert_eq!(change.old.unwrap().get::<String>("v").unwrap(), "a\0b");
    let new: f64 = change.new.unwrap().get("v").unwrap();
    assert_eq!(new.to_bits(), 0.1_f64.to_bits());
    assert_eq!(feed.next_stored().unwrap(), None);

    db.set_change_retention(0).unwrap();
    db.execute("DELETE FROM t", ()).unwrap();
    let deleted = feed.next_stored().unwrap().unwrap();
    assert_eq!(deleted.changes[0].operation, Operation::Delete);
    let error = db.changes(Some(cursor)).unwrap().recv().unwrap_err();
    assert_eq!(error.kind(), ErrorKind::ChangeCursor, "{error}");
}

#[tokio::test]
async fn feed_of_a_pool_waits_for_a_commit() {
    let cluster = Cluster::start(EXECUTABLE.as_ref(), 1).unwrap();
    let (config, _db) = with_table(&cluster.addresses());
    let pool = Pool::new(&config, pool::Options::default()).unwrap();
    pool.track_changes("t").await.unwrap();
    let mut feed = pool.changes(None).await.unwrap();
    assert_eq!(feed.recv_timeout(Duration::ZERO).await.unwrap(), None);
    let waiting = tokio::spawn(async move { feed.recv_timeout(TIMEOUT).await });
    pool.execute("INSERT INTO t VALUES (1)", ()).await.unwrap();
    let set = waiting.await.unwrap().unwrap().unwrap();
    assert_eq!(set.cursor, pool.change_cursor().await.unwrap());
}

#[test]
fn upstream_leader_says_that_it_records_no_changes() {
    let stock = StockCluster::start(1, &StockOptions::default()).unwrap();
    let (_, mut db) = with_table(&stock.addresses());
    let error = db.track_changes("t").unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unsupported, "{error}");

    let statements = dqlite_client::internal::changes::sql::track("t", Some("t")).unwrap();
    db.execute_batch(&statements.join(";")).unwrap();
    let error = db.changes(None).unwrap().next_stored().unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unsupported, "{error}");
}
