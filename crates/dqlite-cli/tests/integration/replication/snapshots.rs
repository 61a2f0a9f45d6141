//! Snapshots keep the raft log small, and are correct while a database changes its size.

#![expect(
    clippy::unwrap_used,
    reason = "helpers of tests fail by panicking, too"
)]

use std::fs;
use std::path::Path;

use dqlite::Config;
use dqlite::blocking::Connection;
use dqlite_testkit::cluster::await_that;
use dqlite_testkit::{Cluster, raw_client};

const EXECUTABLE: &str = env!("CARGO_BIN_EXE_dqlite");

/// The names of the complete snapshots.
fn snapshots(directory: &Path) -> Vec<String> {
    let names = fs::read_dir(directory).unwrap();
    let names = names.map(|entry| entry.unwrap().file_name().into_string().unwrap());
    names
        .filter(|name| name.starts_with("snapshot-") && !name.contains("meta"))
        .collect()
}

/// Starts a node that has the table `blobs`, and connects to it.
fn start(snapshot_threshold: u32) -> (Cluster, Connection) {
    let options = |node: dqlite::NodeBuilder| node.snapshot_threshold(snapshot_threshold);
    let cluster = Cluster::start_with(Path::new(EXECUTABLE), 1, options).unwrap();
    let mut client = connect(&cluster);
    run(&mut client, "CREATE TABLE blobs (data BLOB)");
    (cluster, client)
}

fn connect(cluster: &Cluster) -> Connection {
    let config = Config::parse(&cluster.addresses().join(",")).unwrap();
    Connection::open(&config.with_database("app")).unwrap()
}

fn run(client: &mut Connection, sql: &str) {
    client.execute(sql, ()).unwrap();
}

/// Inserts rows until the node has taken its first snapshot. Returns their number.
fn write_until_snapshot(cluster: &Cluster, client: &mut Connection) -> i64 {
    let mut rows = 0;
    await_that("a snapshot", || {
        // The node looks at the settings when it applies an entry.
        run(client, "INSERT INTO blobs VALUES ('')");
        rows += 1;
        let found = snapshots(&cluster.directory().join("n0"));
        (!found.is_empty()).then_some(rows).ok_or(found)
    })
    .unwrap()
}

/// Leaves a main file of 20 MB, almost all of it free.
fn fill_and_delete(client: &mut Connection) {
    run(client, "INSERT INTO blobs VALUES (zeroblob(20000000))");
    client.query("PRAGMA secure_delete = OFF", ()).unwrap();
    run(client, "DELETE FROM blobs");
}

#[test]
fn large_transactions_cause_a_snapshot_before_the_threshold() {
    let (cluster, mut client) = start(8192);
    for _ in 0..10 {
        run(
            &mut client,
            "INSERT INTO blobs VALUES (randomblob(5000000))",
        );
    }
    assert!(write_until_snapshot(&cluster, &mut client) < 8000);
}

#[test]
fn long_tier_idle_nodes_free_the_log_of_a_large_transaction() {
    let cluster = Cluster::start(Path::new(EXECUTABLE), 3).unwrap();
    let mut client = connect(&cluster);
    run(
        &mut client,
        "CREATE TABLE blobs AS SELECT zeroblob(120000000)",
    );
    for node in ["n0", "n1", "n2"] {
        let directory = cluster.directory().join(node);
        let first = || snapshots(&directory).pop().ok_or(node);
        await_that("snapshot", first).unwrap();
        await_that("short log", || {
            // The reserve file holds no data, and keeps its size for the next snapshot.
            let files = fs::read_dir(&directory).unwrap().flatten();
            let files = files.filter(|file| file.file_name() != "tmp-reserve");
            let sizes = files.filter_map(|file| Some(file.metadata().ok()?.len()));
            let bytes: u64 = sizes.sum();
            (bytes < 60_000_000).then_some(()).ok_or(bytes)
        })
        .unwrap();
    }
}

#[test]
fn snapshot_after_vacuum_beside_a_reader_has_all_rows() {
    let (cluster, mut client) = start(32);
    fill_and_delete(&mut client);
    // An open transaction prevents the checkpoint that precedes a snapshot.
    let mut reader = raw_client::RawClient::open(&cluster.address(0), "app").unwrap();
    reader.run("BEGIN").unwrap();
    assert!(reader.query("SELECT count(*) FROM blobs").is_success());
    run(&mut client, "VACUUM");
    let rows = write_until_snapshot(&cluster, &mut client);

    cluster.kill(0).unwrap();
    cluster.start_node(0).unwrap();
    let mut client = connect(&cluster);
    let count: i64 = client
        .query_scalar("SELECT count(*) FROM blobs", ())
        .unwrap();
    let check: String = client.query_scalar("PRAGMA integrity_check", ()).unwrap();
    assert_eq!((count, check.as_str()), (rows, "ok"));
}

#[test]
fn dump_after_vacuum_has_the_new_size() {
    let (cluster, mut client) = start(1024);
    fill_and_delete(&mut client);
    run(&mut client, "VACUUM");
    for _ in 0..10 {
        let files = raw_client::dump(&cluster.address(0), "app").unwrap();
        assert_eq!(files[0].1.len(), 2 * 4096);
        run(&mut client, "INSERT INTO blobs VALUES ('')");
    }
}

#[test]
fn long_tier_followers_keep_what_they_apply_during_snapshots() {
    let options = |node: dqlite::NodeBuilder| node.snapshot_threshold(8);
    let cluster = Cluster::start_with(Path::new(EXECUTABLE), 3, options).unwrap();
    let mut client = connect(&cluster);
    // Snapshots of this size follow each other without a pause.
    run(
        &mut client,
        "CREATE TABLE large AS SELECT randomblob(20000000)",
    );
    for table in 0..10 {
        run(&mut client, &format!("CREATE TABLE t{table} (data)"));
        for _ in 0..20 {
            let insert = format!("INSERT INTO t{table} VALUES (randomblob(50000))");
            run(&mut client, &insert);
        }
    }
    cluster.wait_until_caught_up("app").unwrap();

    cluster.flip_leader().unwrap();
    let mut client = connect(&cluster);
    run(&mut client, "INSERT INTO t9 SELECT * FROM t0");
    let count: i64 = client.query_scalar("SELECT count(*) FROM t9", ()).unwrap();
    let check: String = client.query_scalar("PRAGMA integrity_check", ()).unwrap();
    assert_eq!((count, check.as_str()), (40, "ok"));
}
