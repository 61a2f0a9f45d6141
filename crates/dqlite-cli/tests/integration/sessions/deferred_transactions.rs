//! A transaction that reads first may write if, and only if, what it has read is unchanged.

#![expect(
    clippy::unwrap_used,
    reason = "helpers of tests fail by panicking, too"
)]

use std::path::Path;
use std::time::Duration;

use dqlite_proto::{Code, Value};
use dqlite_testkit::cluster::Cluster;
use dqlite_testkit::raw_client::{Answer, RawClient};

const EXECUTABLE: &str = env!("CARGO_BIN_EXE_dqlite");
const SCHEMA: &str = "CREATE TABLE t (id INTEGER PRIMARY KEY, v);
    INSERT INTO t VALUES (1, 10), (2, 20);
    CREATE TABLE other (v);
    CREATE TABLE log (v);
    CREATE TABLE child (parent REFERENCES t);
    CREATE VIRTUAL TABLE texts USING fts5(body);
    INSERT INTO texts VALUES ('tea')";
const WRITE: &str = "INSERT INTO log VALUES ('mine')";
const FIRST_ROW: &str = "SELECT v FROM t WHERE id = 1";
/// More work than is repeated under the write lock.
const LONG_QUERY: &str = "WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c LIMIT \
    100000) SELECT sum(x + v) FROM c, t WHERE id = 1";
/// A result of several messages.
const LARGE_RESULT: &str = "WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c LIMIT \
    100) SELECT zeroblob(4000), iif(x = 1, v, 0) FROM c, t WHERE id = 1";
const SAME_PAGE: &str = "UPDATE t SET v = 21 WHERE id = 2";
const SAME_ROW: &str = "UPDATE t SET v = 11 WHERE id = 1";
const OTHER_TABLE: &str = "INSERT INTO other VALUES (zeroblob(20000))";

fn start() -> Cluster {
    let short_wait = |node: dqlite::NodeBuilder| node.busy_timeout(Duration::from_millis(50));
    let cluster = Cluster::start_with(Path::new(EXECUTABLE), 1, short_wait).unwrap();
    cluster.wait_for_leader().unwrap();
    cluster
}

/// Two clients of a new database. The first one has all its pages in its cache.
fn clients(cluster: &Cluster, database: &str) -> (RawClient, RawClient) {
    let open = || RawClient::open(&cluster.address(0), database).unwrap();
    let mut first = open();
    exec(&mut first, SCHEMA);
    (first, open())
}

#[track_caller]
fn exec(client: &mut RawClient, sql: &str) {
    let answer = client.exec(sql);
    assert!(answer.is_success(), "{sql}: {answer}");
}

#[track_caller]
fn number(client: &mut RawClient, sql: &str) -> i64 {
    match client.query(sql).cell() {
        Some(Value::Integer(number)) => *number,
        other => panic!("{sql}: {other:?}"),
    }
}

/// Reads, lets another client commit, and writes. Returns what the write says.
fn write_after(cluster: &Cluster, number: usize, query: &str, change: &str) -> Answer {
    let (mut client, mut other) = clients(cluster, &format!("case{number}"));
    exec(&mut client, "BEGIN");
    client.query(query);
    exec(&mut other, change);
    let answer = client.exec(WRITE);
    exec(&mut client, "COMMIT");
    let written = self::number(&mut other, "SELECT count(*) FROM log");
    assert_eq!(written, i64::from(answer.is_success()), "{query}; {change}");
    answer
}

#[test]
fn write_succeeds_if_the_reads_are_unchanged() {
    let cluster = start();
    let cases = [
        (FIRST_ROW, OTHER_TABLE),
        (FIRST_ROW, SAME_PAGE),
        (FIRST_ROW, "CREATE TABLE new (v)"),
        (FIRST_ROW, "VACUUM"),
        (LARGE_RESULT, SAME_PAGE),
        (LONG_QUERY, OTHER_TABLE),
        ("SELECT random() FROM t", OTHER_TABLE),
        ("PRAGMA user_version", OTHER_TABLE),
        (
            "SELECT * FROM t WHERE v > 50",
            "INSERT INTO t VALUES (3, 30)",
        ),
        (
            "SELECT * FROM texts('milk')",
            "INSERT INTO texts VALUES ('rum')",
        ),
    ];
    for (number, (query, change)) in cases.into_iter().enumerate() {
        let answer = write_after(&cluster, number, query, change);
        assert!(answer.is_success(), "{query}; {change}: {answer}");
    }
}

#[test]
fn write_fails_unless_the_reads_are_known_to_be_unchanged() {
    let cluster = start();
    let cases = [
        (FIRST_ROW, SAME_ROW),
        (FIRST_ROW, "DELETE FROM t WHERE id = 1"),
        (FIRST_ROW, "DROP TABLE child; DROP TABLE t"),
        (LARGE_RESULT, SAME_ROW),
        (LONG_QUERY, SAME_PAGE),
        ("SELECT * FROM t", "ALTER TABLE t RENAME v TO w"),
        (
            "SELECT * FROM t WHERE id = 3",
            "INSERT INTO t VALUES (3, 30)",
        ),
        ("SELECT count(*) FROM other", OTHER_TABLE),
        ("PRAGMA user_version", "PRAGMA user_version = 1"),
        ("SELECT json(iif(v = 10, '{', '1')) FROM t", SAME_ROW),
        (
            "SELECT * FROM texts('milk')",
            "INSERT INTO texts VALUES ('milk')",
        ),
    ];
    for (number, (query, change)) in cases.into_iter().enumerate() {
        let code = write_after(&cluster, number, query, change).code();
        assert_eq!(code, Some(Code::BUSY_SNAPSHOT.0), "{query}; {change}");
    }
}

#[test]
fn reads_from_the_caches_of_sqlite_count() {
    let cluster = start();
    let text = "INSERT INTO texts VALUES ('milk')";
    for (name, query, change) in [
        ("pages", FIRST_ROW, SAME_ROW),
        ("index", "SELECT * FROM texts('milk')", text),
        ("schema", "SELECT * FROM new", "CREATE TABLE new (v)"),
    ] {
        let (mut client, mut other) = clients(&cluster, name);
        client.query(query);
        exec(&mut client, "BEGIN");
        assert_eq!(number(&mut client, "SELECT count(*) FROM log"), 0);
        client.query(query);
        exec(&mut other, change);
        assert_eq!(
            client.exec(WRITE).code(),
            Some(Code::BUSY_SNAPSHOT.0),
            "{name}"
        );
    }
}

#[test]
fn upgraded_transaction_sees_the_newest_state_and_keeps_savepoints_and_settings() {
    let cluster = start();
    let (mut client, mut other) = clients(&cluster, "app");
    exec(
        &mut client,
        "PRAGMA defer_foreign_keys = ON; SAVEPOINT outer",
    );
    assert_eq!(number(&mut client, FIRST_ROW), 10);
    exec(&mut client, "SAVEPOINT gone; RELEASE gone; SAVEPOINT inner");
    exec(&mut other, SAME_PAGE);
    exec(&mut client, WRITE);
    assert_eq!(number(&mut client, "SELECT v FROM t WHERE id = 2"), 21);
    assert_eq!(other.exec(SAME_ROW).code(), Some(Code::BUSY.0));
    assert!(!client.exec("ROLLBACK TO gone").is_success());
    exec(
        &mut client,
        "ROLLBACK TO inner; INSERT INTO child VALUES (3)",
    );
    exec(&mut client, "INSERT INTO t VALUES (3, 30); RELEASE outer");
    assert_eq!(number(&mut other, "SELECT count(*) FROM log"), 0);
    assert_eq!(number(&mut other, "SELECT parent FROM child"), 3);
}

#[test]
fn refused_transaction_keeps_its_state_and_frees_the_lock() {
    let cluster = start();
    let (mut client, mut other) = clients(&cluster, "app");
    exec(&mut client, "BEGIN; SAVEPOINT s");
    assert_eq!(number(&mut client, FIRST_ROW), 10);
    exec(&mut other, "UPDATE t SET v = v + 1; ALTER TABLE t ADD w");
    for _ in 0..2 {
        assert_eq!(client.exec(WRITE).code(), Some(Code::BUSY_SNAPSHOT.0));
        exec(&mut other, OTHER_TABLE);
        let old = [[1, 10], [2, 20]].map(|row| row.map(Value::Integer).to_vec());
        assert_eq!(client.query("SELECT * FROM t"), Answer::Rows(old.to_vec()));
    }
    exec(&mut client, "RELEASE s; COMMIT");
    assert_eq!(number(&mut client, FIRST_ROW), 11);
}

#[test]
fn upgrade_waits_for_the_lock_and_can_be_tried_again() {
    let cluster = start();
    let (mut client, mut other) = clients(&cluster, "app");
    exec(&mut client, "BEGIN");
    assert_eq!(number(&mut client, FIRST_ROW), 10);
    exec(&mut other, &format!("{SAME_PAGE}; BEGIN IMMEDIATE"));
    assert_eq!(client.exec(WRITE).code(), Some(Code::BUSY.0));
    assert_eq!(number(&mut client, FIRST_ROW), 10);
    exec(&mut other, "COMMIT");
    exec(&mut client, &format!("{WRITE}; COMMIT"));
    assert_eq!(number(&mut other, "SELECT count(*) FROM log"), 1);
}

#[test]
fn reads_still_count_after_an_upgrade_whose_write_has_not_begun() {
    let cluster = start();
    let (mut client, mut other) = clients(&cluster, "app");
    // With this setting, SQLite prepares the write again before it asks for the lock.
    exec(&mut client, "BEGIN; PRAGMA defer_foreign_keys = ON");
    assert_eq!(number(&mut client, FIRST_ROW), 10);
    exec(&mut other, "DROP TABLE other");
    assert_eq!(client.exec(OTHER_TABLE).code(), Some(Code::ERROR.0));
    exec(&mut other, SAME_ROW);
    assert_eq!(client.exec(WRITE).code(), Some(Code::BUSY_SNAPSHOT.0));
    assert_eq!(number(&mut client, FIRST_ROW), 10);
}

#[test]
fn transaction_with_changed_temporary_table_is_refused_and_keeps_it() {
    let cluster = start();
    let (mut client, mut other) = clients(&cluster, "app");
    exec(
        &mut client,
        "BEGIN; CREATE TEMP TABLE copy AS SELECT * FROM t",
    );
    exec(&mut other, OTHER_TABLE);
    assert_eq!(client.exec(WRITE).code(), Some(Code::BUSY_SNAPSHOT.0));
    assert_eq!(number(&mut client, "SELECT count(*) FROM copy"), 2);
}

#[test]
fn data_version_changes_only_with_the_commits_of_others() {
    let cluster = start();
    let (mut client, mut other) = clients(&cluster, "app");
    exec(&mut other, "BEGIN");
    let version = number(&mut other, "PRAGMA data_version");
    exec(&mut other, "COMMIT; BEGIN");
    assert_eq!(number(&mut other, "PRAGMA data_version"), version);
    exec(&mut other, "COMMIT");
    exec(&mut client, WRITE);
    assert_ne!(number(&mut other, "PRAGMA data_version"), version);
}
