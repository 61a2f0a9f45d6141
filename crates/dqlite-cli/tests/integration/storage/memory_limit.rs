//! A node that has used up its memory refuses what would need more, and goes on otherwise.

#![expect(
    clippy::unwrap_used,
    reason = "helpers of tests fail by panicking, too"
)]

use std::path::Path;
use std::sync::mpsc::Receiver;
use std::time::Duration;

use dqlite::blocking::{Connection, LocalCopies};
use dqlite::{Config, Consistency, Event, NodeBuilder, Outcome};
use dqlite_control::FromNode;
use dqlite_proto::Request;
use dqlite_testkit::cluster::await_that;
use dqlite_testkit::raw_client::RawClient;
use dqlite_testkit::{Cluster, sqlite_reader};

const EXECUTABLE: &str = env!("CARGO_BIN_EXE_dqlite");
const LIMIT: u64 = 200 << 20;
const INSERT: &str = "INSERT INTO blobs VALUES (randomblob(1000000))";
/// The number of rows of [`fill`] that fit into the memory once, but not twice.
const ROWS: i64 = 270;

/// Starts nodes that keep all data in memory, and have the table `blobs`.
fn start(nodes: usize, options: impl Fn(NodeBuilder) -> NodeBuilder) -> (Cluster, Connection) {
    let in_memory = |node: NodeBuilder| node.page_file_threshold_bytes(500 << 20);
    let options = |node| options(in_memory(node).memory_limit_bytes(LIMIT));
    let cluster = Cluster::start_with(Path::new(EXECUTABLE), nodes, options).unwrap();
    let mut client = Connection::open(&config(&cluster)).unwrap();
    let create = "CREATE TABLE blobs (data BLOB)";
    client.execute(create, ()).unwrap();
    (cluster, client)
}

fn config(cluster: &Cluster) -> Config {
    let config = Config::parse(&cluster.addresses().join(",")).unwrap();
    let mut config = config.with_database("app");
    config.connect_timeout = Duration::from_mins(1);
    config
}

/// Leaves most of the memory to the data.
fn short_log(node: NodeBuilder) -> NodeBuilder {
    node.snapshot_threshold(8).snapshot_trailing(16)
}

/// A row that is refused for a moment, while a snapshot holds the log, is inserted later.
fn fill(client: &mut Connection) {
    for row in 1..=ROWS {
        let insert = "INSERT OR IGNORE INTO blobs (rowid, data) VALUES (?, zeroblob(500000))";
        await_that("room for a row", || {
            client.execute(insert, (row,)).inspect_err(|_| {
                // Commits bring the next snapshot nearer.
                client.execute("PRAGMA user_version = 1", ()).ok();
            })
        })
        .unwrap();
    }
}

fn count(client: &mut Connection) -> i64 {
    let count = "SELECT count(*) FROM blobs";
    client.query_scalar(count, ()).unwrap()
}

fn warnings(events: &Receiver<Event>) -> Vec<String> {
    let codes = events.try_iter().filter_map(|event| match event {
        Event::Control(FromNode::Warn { code, .. }) => Some(code),
        _ => None,
    });
    codes.collect()
}

#[test]
fn long_tier_databases_stop_growing_at_the_memory_limit() {
    let (cluster, mut client) = start(1, |node| node);
    let events = cluster.node(0).events();

    // Rows bound the loop, because a row near the limit waits for a snapshot.
    let refused = (0..250).find_map(|_| client.execute(INSERT, ()).err());
    let refused = refused.expect("250 MB exceed the limit");
    let text = refused.to_string();
    assert!(
        text.contains("200 MiB") && text.contains("memory_limit_bytes"),
        "{text}"
    );
    assert_eq!(refused.outcome(), Outcome::Refused);
    let mut warned = Vec::new();
    await_that("two warnings", || {
        warned.extend(warnings(&events));
        let place = |code| warned.iter().position(|warning| warning == code);
        match (place("memory_nearly_full"), place("memory_full")) {
            (Some(first), Some(second)) if first < second => Ok(()),
            _ => Err(warned.clone()),
        }
    })
    .unwrap();

    let rows = count(&mut client);
    assert!(rows > 10, "{rows}");
    let mut client = Connection::open(&config(&cluster)).unwrap();
    client
        .execute("DELETE FROM blobs WHERE rowid <= 5", ())
        .unwrap();
    // Deleted pages can be used again.
    client.execute(INSERT, ()).unwrap();
    client.execute("DELETE FROM blobs", ()).unwrap();
    client.execute("UPDATE blobs SET data = NULL", ()).unwrap();
}

#[test]
fn transaction_that_the_memory_cannot_commit_is_refused() {
    let (_cluster, mut client) = start(1, |node| node);
    let insert = "WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < ?) \
                  INSERT INTO blobs SELECT zeroblob(100000) FROM n";
    // 100 MB fit into the memory, but their commit does not.
    let refused = client.execute(insert, (1000,)).unwrap_err();
    let text = refused.to_string();
    assert!(
        text.contains("200 MiB") && text.contains("use smaller transactions"),
        "{text}"
    );
    assert_eq!(refused.outcome(), Outcome::Refused);
    assert_eq!(count(&mut client), 0);
    client.execute(insert, (100,)).unwrap();
    assert_eq!(count(&mut client), 100);
}

#[test]
fn long_tier_dump_needs_no_memory_for_a_copy() {
    let (cluster, mut client) = start(1, short_log);
    fill(&mut client);
    let mut raw = RawClient::dial(&cluster.address(0)).unwrap();
    raw.send(&[Request::Dump { name: "app" }]).unwrap();
    let dump = raw.reply().unwrap();
    assert_eq!(dump.failure(), None);
    assert!(dump.body.len() > 100 << 20, "{}", dump.body.len());
    let folder = tempfile::tempdir().unwrap();
    let copies = LocalCopies::new(&config(&cluster), folder.path());
    let copy = copies.refresh().unwrap();
    let rows = sqlite_reader::query(copy.path(), "SELECT count(*) FROM blobs").unwrap();
    assert_eq!(rows, ROWS.to_string());
}

#[test]
fn long_tier_leader_needs_no_memory_to_send_a_snapshot() {
    let (cluster, mut client) = start(3, |node| short_log(node).restart(true));
    cluster.wait_until_caught_up("app").unwrap();
    let away = (cluster.wait_for_leader().unwrap() + 1) % 3;
    let (node, before) = (cluster.node(away), cluster.node(away).id());
    cluster.stop_node(away).unwrap();
    fill(&mut client);

    cluster.start_node(away).unwrap();
    cluster.wait_until_caught_up("app").unwrap();
    assert_eq!(node.id(), before);
    let local = node.client("app").unwrap();
    let mut local = Connection::open(&local.with_consistency(Consistency::Local)).unwrap();
    await_that("all rows", || match count(&mut local) {
        ROWS => Ok(()),
        rows => Err(rows),
    })
    .unwrap();
}
