//! Tests with upstream nodes: the bundled version, and version 1.11 of the distribution, which
//! supports fewer requests.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use dqlite_client::blocking::{Admin, Connection, LocalCopies, Pool};
use dqlite_client::pool::Options;
use dqlite_client::proto::Value;
use dqlite_client::{
    Address, Config, ErrorKind, FailureKind, Lag, LocalCopy, Outcome, Retry, Role, params,
};
use dqlite_testkit::libdqlite::unpack;
use dqlite_testkit::stock_cluster::{StockCluster, StockNode, StockOptions};
use dqlite_testkit::{needs, sqlite_reader};
use tempfile::TempDir;

const LONG: Duration = Duration::from_mins(1);

/// A version of libdqlite and its unpacked files.
struct Version {
    options: StockOptions,
    is_old: bool,
    _unpacked: Option<TempDir>,
}

fn modern() -> Version {
    let options = StockOptions {
        network_latency_ms: Some(20),
        ..StockOptions::default()
    };
    Version {
        options,
        is_old: false,
        _unpacked: None,
    }
}

fn old() -> Version {
    needs::debian_12_packages();
    let unpacked = tempfile::tempdir().expect("a directory");
    let packages = ["libdqlite0", "libraft2", "libuv1"];
    let program = unpack(&packages, unpacked.path()).expect("the packages of this suite");
    let options = StockOptions {
        program,
        ..modern().options
    };
    Version {
        options,
        is_old: true,
        _unpacked: Some(unpacked),
    }
}

fn config<'a>(addresses: impl IntoIterator<Item = &'a String>) -> Config {
    let hosts = addresses
        .into_iter()
        .map(|text| Address::parse(text).expect("an address"));
    Config::new(hosts)
        .with_database("app")
        .with_timeout(LONG)
        .with_connect_timeout(LONG)
}

/// Runs a test on a node of each version.
fn on_both(test: impl Fn(&Version, &StockNode, &mut Connection)) {
    for version in [modern(), old()] {
        let node = StockNode::start(&version.options).expect("a node");
        let mut connection = Connection::open(&config([&node.address])).expect("a connection");
        test(&version, &node, &mut connection);
        assert!(node.is_alive(), "{}", node.words());
    }
}

#[test]
fn long_tier_concurrent_transaction_is_an_immediate_one() {
    on_both(|_, node, connection| {
        connection.execute("CREATE TABLE t (v)", ()).unwrap();
        let mut open = connection.concurrent_transaction().unwrap();
        let mut other = Connection::open(&config([&node.address])).unwrap();
        let refused = other.execute("INSERT INTO t VALUES (1)", ()).unwrap_err();
        assert_eq!(refused.failure_kind(), Some(FailureKind::Busy));
        open.execute("INSERT INTO t VALUES (2)", ()).unwrap();
        open.commit().unwrap();
    });
}

#[test]
fn long_tier_values_round_trip() {
    on_both(|_, _, connection| {
        let table = "CREATE TABLE t (id INTEGER PRIMARY KEY, i INTEGER, f REAL, s TEXT, b BLOB)";
        connection.execute(table, ()).unwrap();
        let insert = "INSERT INTO t (i, f, s, b) VALUES (?, ?, ?, ?)";
        let blob = vec![0_u8, 1, 255];
        for (id, number) in (1..).zip([i64::MIN, -1, 0, i64::MAX]) {
            let done = connection
                .execute(insert, params![number, 1.5, "smörgås", blob.clone()])
                .unwrap();
            assert_eq!((done.last_insert_id, done.rows_affected), (Some(id), 1));
        }
        let nulls: Option<i64> = None;
        connection
            .execute(insert, params![nulls, nulls, nulls, nulls])
            .unwrap();
        let rows = connection.query("SELECT * FROM t ORDER BY id", ()).unwrap();
        assert_eq!(rows.len(), 5);
        assert_eq!(rows[0].get::<i64>("i").unwrap(), i64::MIN);
        assert_eq!(
            rows[3].get::<f64>("f").unwrap().to_bits(),
            1.5_f64.to_bits()
        );
        assert_eq!(rows[1].get::<String>("s").unwrap(), "smörgås");
        assert_eq!(rows[2].get::<Vec<u8>>("b").unwrap(), blob);
        assert_eq!(rows[4].get::<Option<String>>("s").unwrap(), None);
        let done = connection.execute("DELETE FROM t WHERE i < 1", ()).unwrap();
        assert_eq!(done.rows_affected, 3);
        // More than one message. Upstream servers delay the next one until the previous one is
        // acknowledged.
        let sql = "WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c WHERE x < 20000) \
                    SELECT x FROM c";
        assert_eq!(connection.query(sql, ()).unwrap().len(), 20_000);
    });
}

#[test]
fn long_tier_transactions_commit_or_roll_back() {
    on_both(|_, _, connection| {
        connection
            .execute("CREATE TABLE t (n INTEGER)", ())
            .unwrap();
        let mut kept = connection.transaction().unwrap();
        kept.execute("INSERT INTO t VALUES (1)", ()).unwrap();
        kept.commit().unwrap();
        let mut undone = connection.transaction().unwrap();
        undone.execute("INSERT INTO t VALUES (2)", ()).unwrap();
        drop(undone);
        let row = connection.query_one("SELECT sum(n) FROM t", ()).unwrap();
        assert_eq!(row.get::<i64>(0).unwrap(), 1);
    });
}

#[test]
fn long_tier_many_parameters_work_or_are_rejected() {
    on_both(|version, _, connection| {
        let marks = vec!["(?)"; 300].join(", ");
        let values: Vec<Value> = (0..300).map(Value::Integer).collect();
        let sql = format!("SELECT sum(column1) FROM (VALUES {marks})");
        let result = connection.query_one(&sql, values.as_slice());
        if version.is_old {
            let error = result.unwrap_err();
            assert_eq!(error.outcome(), Outcome::NotSent, "{error}");
        } else {
            assert_eq!(result.unwrap().get::<i64>(0).unwrap(), 299 * 300 / 2);
        }
        connection.query_one("SELECT 1", ()).unwrap();
    });
}

#[test]
fn long_tier_failure_after_rows_is_reported() {
    on_both(|_, _, connection| {
        // The second row causes an error.
        let sql = "SELECT abs(x) FROM (SELECT 1 AS x UNION ALL SELECT -9223372036854775808)";
        let error = connection.query(sql, ()).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Rejected);
        assert!(error.to_string().contains("integer overflow"), "{error}");
        for _ in 0..3 {
            connection.query_one("SELECT 1", ()).unwrap();
        }
    });
}

#[test]
fn long_tier_sql_failures_are_classified() {
    on_both(|_, _, connection| {
        connection
            .execute("CREATE TABLE t (n INTEGER UNIQUE NOT NULL)", ())
            .unwrap();
        connection.execute("INSERT INTO t VALUES (1)", ()).unwrap();
        for (sql, kind) in [
            ("INSERT INTO t VALUES (1)", FailureKind::Constraint),
            ("INSERT INTO t VALUES (NULL)", FailureKind::Constraint),
            ("INSERT INTO nowhere VALUES (1)", FailureKind::Sql),
        ] {
            let error = connection.execute(sql, ()).unwrap_err();
            assert_eq!(error.failure_kind(), Some(kind), "{error}");
            assert_eq!(
                (error.outcome(), error.retry()),
                (Outcome::Refused, Retry::No)
            );
        }
        let error = connection.query("SELEC", ()).unwrap_err();
        assert!(!error.is_retryable(), "{error}");
        let row = connection.query_one("SELECT count(*) FROM t", ()).unwrap();
        assert_eq!(row.get::<i64>(0).unwrap(), 1);
    });
}

#[test]
fn long_tier_returning_works_or_is_rejected() {
    on_both(|version, _, connection| {
        connection
            .execute("CREATE TABLE t (n INTEGER UNIQUE)", ())
            .unwrap();
        let insert = "INSERT INTO t VALUES (7) RETURNING n";
        if version.is_old {
            let error = connection.query(insert, ()).unwrap_err();
            assert_eq!(error.kind(), ErrorKind::Usage, "{error}");
        } else {
            let row = connection.query_one(insert, ()).unwrap();
            assert_eq!(row.get::<i64>("n").unwrap(), 7);
            let error = connection.query_one(insert, ()).unwrap_err();
            assert_eq!(
                error.failure_kind(),
                Some(FailureKind::Constraint),
                "{error}"
            );
            assert_eq!(error.outcome(), Outcome::Refused);
        }
        // The node still works and its write lock is free.
        connection.execute("INSERT INTO t VALUES (8)", ()).unwrap();
    });
}

#[test]
fn long_tier_timed_out_reply_is_drained() {
    on_both(|_, _, connection| {
        let slow = "WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c \
                    WHERE x < 4000000) SELECT count(*) FROM c";
        let error = connection
            .within(Duration::from_millis(50))
            .query(slow, ())
            .unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Timeout, "{error}");
        let row = connection.query_one("SELECT 17", ()).unwrap();
        assert_eq!(row.get::<i64>(0).unwrap(), 17);
    });
}

#[test]
fn long_tier_administration_and_dumps() {
    on_both(|_, node, connection| {
        connection
            .execute("CREATE TABLE t (n INTEGER)", ())
            .unwrap();
        connection.execute("INSERT INTO t VALUES (1)", ()).unwrap();
        let mut admin = Admin::new(&config([&node.address]));
        assert_eq!(admin.leader().unwrap().address, node.address);
        let members = admin.cluster().unwrap();
        assert_eq!((members.len(), members[0].role), (1, Role::Voter));
        admin.weight(&node.address, 3).unwrap();
        assert_eq!(admin.describe(&node.address).unwrap().weight, 3);
        let folder = tempfile::tempdir().unwrap();
        let create = |name: &str, _| std::fs::File::create(folder.path().join(name));
        let copied = admin.dump_to("app", create).unwrap();
        let main = std::fs::read(folder.path().join("app")).unwrap();
        assert!(main.is_empty() || main.starts_with(b"SQLite format 3\0"));
        assert!(copied >= 4096 && copied >= main.len() as u64);
    });
}

#[test]
fn long_tier_local_copies_are_complete_databases() {
    on_both(|version, node, connection| {
        let table = "CREATE TABLE t (id INTEGER PRIMARY KEY, s TEXT)";
        connection.execute(table, ()).unwrap();
        let sets = (0..3000).map(|n| (n, format!("row {n}")));
        connection
            .execute_many("INSERT INTO t VALUES (?, ?)", sets)
            .unwrap();
        connection
            .execute("DELETE FROM t WHERE id % 2", ())
            .unwrap();
        let folder = tempfile::tempdir().unwrap();
        let config = config([&node.address]);
        let copies = LocalCopies::new(&config, folder.path());
        let copy = copies.refresh().unwrap();
        let stamp = copy.stamp();
        assert_eq!((&stamp.address, &stamp.lag), (&node.address, &Lag::Led));
        assert_eq!(stamp.role, Some(Role::Voter));
        let count =
            |copy: &LocalCopy| sqlite_reader::query(copy.path(), "SELECT count(*), sum(id) FROM t");
        assert_eq!(
            count(&copy).unwrap(),
            "1500|2248500",
            "old version: {}",
            version.is_old
        );

        connection.execute("DELETE FROM t", ()).unwrap();
        let kept = copies.no_older_than(LONG * 1000).unwrap();
        assert_eq!(kept.path(), copy.path());
        assert_eq!(count(&kept).unwrap(), "1500|2248500");
        let fresh = copies.no_older_than(Duration::ZERO).unwrap();
        assert_eq!(count(&fresh).unwrap(), "0|None");
        assert_eq!(copies.latest().unwrap().path(), fresh.path());
        drop((copy, kept));
        let files = std::fs::read_dir(folder.path()).unwrap().count();
        assert_eq!(files, 1, "the one that is in use");
        drop((fresh, copies));
        assert_eq!(std::fs::read_dir(folder.path()).unwrap().count(), 0);

        let missing = LocalCopies::new(&config.with_database("none"), folder.path());
        let error = missing.refresh().unwrap_err();
        assert_ne!(error.outcome(), Outcome::Unknown, "{error}");
        assert_eq!(std::fs::read_dir(folder.path()).unwrap().count(), 0);
    });
}

/// Upstream nodes list no databases, and dump one page for a name that a client has opened.
#[test]
fn long_tier_database_that_was_only_opened_is_not_copied() {
    on_both(|_, node, connection| {
        connection.execute("CREATE TABLE t (v)", ()).unwrap();
        let existing = config([&node.address]);
        let misspelt = existing.clone().with_database("App");
        let mut opened = Connection::open(&misspelt).unwrap();
        let version = opened.query_scalar("PRAGMA schema_version", ()).unwrap();

        let folder = tempfile::tempdir().unwrap();
        let create = |name: &str, _| std::fs::File::create(folder.path().join(name));
        let mut admin = Admin::new(&misspelt);
        for error in [
            admin.require_database(version).unwrap_err(),
            admin.dump("App").unwrap_err(),
            admin.dump_from(&node.address, "App").unwrap_err(),
            admin.dump_to("App", create).unwrap_err(),
            LocalCopies::new(&misspelt, folder.path())
                .refresh()
                .unwrap_err(),
        ] {
            let text = error.to_string();
            assert!(text.starts_with("there is no database App"), "{text}");
        }
        assert_eq!(std::fs::read_dir(folder.path()).unwrap().count(), 0);
        assert!(!admin.dump(&existing.database).unwrap().is_empty());
    });
}

/// Writes through a pool while the leader changes. Every acknowledged write must be stored.
fn counts_exactly(version: &Version, change: impl Fn(&StockCluster)) {
    let cluster = StockCluster::start(3, &version.options).expect("a cluster");
    let config = config(&cluster.addresses());
    let pool = Pool::new(&config, Options::default().with_max(4)).expect("a pool");
    let table = "CREATE TABLE t (n INTEGER)";
    pool.execute(table, ()).expect("a table");
    let stop = AtomicBool::new(false);
    let [acknowledged, unknown] = [AtomicU64::new(0), AtomicU64::new(0)];
    thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| {
                while !stop.load(Ordering::SeqCst) {
                    match pool.execute("INSERT INTO t VALUES (1)", ()) {
                        Ok(_) => acknowledged.fetch_add(1, Ordering::SeqCst),
                        Err(error) if error.outcome() == Outcome::Unknown => {
                            unknown.fetch_add(1, Ordering::SeqCst)
                        }
                        Err(_) => 0,
                    };
                }
            });
        }
        let more = |than: u64| {
            let deadline = Instant::now() + LONG;
            while acknowledged.load(Ordering::SeqCst) < than + 20 {
                assert!(Instant::now() < deadline, "writes do not go on");
                thread::sleep(Duration::from_millis(5));
            }
        };
        more(0);
        change(&cluster);
        more(acknowledged.load(Ordering::SeqCst));
        stop.store(true, Ordering::SeqCst);
    });
    let row = pool.query_one("SELECT count(*) FROM t", ()).expect("a row");
    let stored = row.get::<i64>(0).expect("a number").unsigned_abs();
    let (acknowledged, unknown) = (acknowledged.into_inner(), unknown.into_inner());
    assert!(
        (acknowledged..=acknowledged + unknown).contains(&stored),
        "{acknowledged} acknowledged, {unknown} unknown, {stored} stored"
    );
}

#[test]
fn long_tier_no_write_is_lost_when_leader_dies() {
    counts_exactly(&modern(), |cluster| {
        let leader = cluster.wait_for_leader().unwrap();
        cluster.node(leader).kill().unwrap();
    });
}

#[test]
fn long_tier_no_write_is_lost_on_leadership_transfer() {
    for version in [modern(), old()] {
        counts_exactly(&version, |cluster| {
            let mut admin = Admin::new(&config(&cluster.addresses()));
            admin.transfer(None).unwrap();
        });
    }
}
