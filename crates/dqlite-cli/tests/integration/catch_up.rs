//! Nodes without data, or with too old data, copy the files of another member.

#![expect(
    clippy::unwrap_used,
    reason = "helpers of tests fail by panicking, too"
)]

use std::fs;
use std::path::Path;
use std::sync::mpsc::Receiver;
use std::time::Duration;

use dqlite::blocking::Connection;
use dqlite::control::FromNode;
use dqlite::{Config, Consistency, Event, NodeBuilder};
use dqlite_client::cluster::blocking::Admin;
use dqlite_testkit::Cluster;
use dqlite_testkit::cluster::await_that;

const EXECUTABLE: &str = env!("CARGO_BIN_EXE_dqlite");
const TIMEOUT: Duration = Duration::from_mins(1);
const ROW_BYTES: i64 = 100_000;

/// Nodes that copy files from 1 MiB on, and keep few log entries.
fn small_limits(builder: NodeBuilder) -> NodeBuilder {
    builder
        .option("copy_above_bytes", 1 << 20)
        .option("snapshot_threshold", 16)
        .option("snapshot_trailing", 32)
        .restart(true)
}

fn connect(cluster: &Cluster) -> Connection {
    let config = Config::parse(&cluster.addresses().join(",")).unwrap();
    let mut config = config.with_database("app");
    config.connect_timeout = TIMEOUT;
    Connection::open(&config).unwrap()
}

fn insert(client: &mut Connection, rows: usize) {
    let create = "CREATE TABLE IF NOT EXISTS blobs (data BLOB)";
    client.execute(create, ()).unwrap();
    for _ in 0..rows {
        let insert = "INSERT INTO blobs VALUES (randomblob(?))";
        client.execute(insert, (ROW_BYTES,)).unwrap();
    }
}

fn count(client: &mut Connection) -> i64 {
    let row = client.query_one(
        "SELECT count(*) FROM blobs WHERE length(data) = ?",
        (ROW_BYTES,),
    );
    row.and_then(|row| row.get(0)).unwrap()
}

/// Returns true if the node reported the progress of a copy.
fn has_copied(events: &Receiver<Event>) -> bool {
    events.try_iter().any(|event| {
        matches!(event, Event::Control(FromNode::State { why, .. })
            if why.starts_with("copies data from"))
    })
}

/// Waits until the node continues its copy with this member and has so much of it.
fn await_copy(events: &Receiver<Event>, from: &str, mebibytes: u64) {
    await_that("a copy in progress", || {
        let progress = events.try_iter().filter_map(|event| match event {
            Event::Control(FromNode::State { why, .. }) => progress(&why),
            _ => None,
        });
        let seen: Vec<_> = progress.collect();
        let is_reached = seen
            .iter()
            .any(|(address, received)| address == from && *received >= mebibytes);
        if is_reached { Ok(()) } else { Err(seen) }
    })
    .unwrap();
}

/// Address and received mebibytes in a text like `copies data from ADDRESS: 3 of 40 MiB`.
fn progress(why: &str) -> Option<(String, u64)> {
    let (address, rest) = why.strip_prefix("copies data from ")?.split_once(": ")?;
    let received = rest.split_once(" of ")?.0.parse().ok()?;
    Some((address.to_owned(), received))
}

/// Makes this node the leader and counts the rows there.
fn count_as_leader(cluster: &Cluster, index: usize) -> i64 {
    let mut admin = Admin::new(&Config::parse(&cluster.addresses().join(",")).unwrap());
    await_that("it leads", || {
        // Another node may be elected meanwhile.
        let moved = admin.transfer(Some(cluster.node(index).id()));
        match cluster.wait_for_leader().unwrap() {
            leads if leads == index => Ok(()),
            leads => Err((leads, moved)),
        }
    })
    .unwrap();
    count(&mut connect(cluster))
}

#[test]
fn node_without_disk_copies_files() {
    let cluster = Cluster::start_with(Path::new(EXECUTABLE), 3, small_limits).unwrap();
    insert(&mut connect(&cluster), 50);
    let lost = (cluster.wait_for_leader().unwrap() + 1) % 3;
    cluster.stop_node(lost).unwrap();
    fs::remove_dir_all(cluster.directory().join(format!("n{lost}"))).unwrap();
    insert(&mut connect(&cluster), 10);

    let events = cluster.node(lost).events();
    cluster.start_node(lost).unwrap();
    cluster.wait_for_voters(3).unwrap();
    assert!(has_copied(&events));
    insert(&mut connect(&cluster), 10);
    cluster.wait_until_caught_up("app").unwrap();
    assert_eq!(count_as_leader(&cluster, lost), 70);
}

#[test]
fn member_that_was_away_too_long_copies_files() {
    let cluster = Cluster::start_with(Path::new(EXECUTABLE), 3, small_limits).unwrap();
    insert(&mut connect(&cluster), 5);
    cluster.wait_until_caught_up("app").unwrap();
    let away = (cluster.wait_for_leader().unwrap() + 1) % 3;
    let (node, before) = (cluster.node(away), cluster.node(away).id());
    cluster.kill(away).unwrap();
    cluster.node(away).stop().unwrap();
    insert(&mut connect(&cluster), 60);

    let events = node.events();
    cluster.start_node(away).unwrap();
    await_that("a new id", || {
        let id = node.id();
        (id != before && id != 0).then_some(()).ok_or(id)
    })
    .unwrap();
    cluster.wait_for_voters(3).unwrap();
    assert!(has_copied(&events));
    cluster.wait_until_caught_up("app").unwrap();
    assert_eq!(count_as_leader(&cluster, away), 65);
    let directory = cluster.directory().join(format!("n{away}"));
    for leftover in ["outdated", "copy", "copy.part"] {
        assert!(!directory.join(leftover).exists(), "{leftover}");
    }
}

#[test]
fn killed_leader_gets_the_missing_entries_and_keeps_its_id() {
    let options = |builder| small_limits(builder).restart(false);
    let cluster = Cluster::start_with(Path::new(EXECUTABLE), 3, options).unwrap();
    insert(&mut connect(&cluster), 50);
    cluster.wait_until_caught_up("app").unwrap();
    let killed = cluster.wait_for_leader().unwrap();
    let before = cluster.node(killed).id();
    cluster.kill(killed).unwrap();
    cluster.wait_for_leader_but(Some(killed)).unwrap();
    insert(&mut connect(&cluster), 5);
    // The engine's sends begin to fail when a node has been away for a second.
    std::thread::sleep(Duration::from_millis(1500));

    cluster.start_node(killed).unwrap();
    cluster.wait_until_caught_up("app").unwrap();
    assert_eq!(count_as_leader(&cluster, killed), 55);
    assert_eq!(cluster.node(killed).id(), before);
}

#[test]
fn copy_continues_at_another_member_if_its_source_dies() {
    let slow = |builder| {
        small_limits(builder)
            .restart(false)
            // The leader would be the first source if the follower's files lacked half as many.
            .option("snapshot_trailing", 1024)
            .option("copy_bytes_per_second", 9 << 20)
    };
    let cluster = Cluster::start_with(Path::new(EXECUTABLE), 3, slow).unwrap();
    let leader = cluster.wait_for_leader().unwrap();
    let [lost, source] = [1, 2].map(|next| (leader + next) % 3);
    insert(&mut connect(&cluster), 400);
    cluster.wait_until_caught_up("app").unwrap();
    cluster.stop_node(lost).unwrap();
    fs::remove_dir_all(cluster.directory().join(format!("n{lost}"))).unwrap();

    let events = cluster.node(lost).events();
    cluster.start_node(lost).unwrap();
    // What arrived before is kept in parts of 16 MiB.
    await_copy(&events, &cluster.address(source), 17);
    cluster.kill(source).unwrap();
    await_copy(&events, &cluster.address(leader), 16);

    cluster.start_node(source).unwrap();
    cluster.wait_for_voters(3).unwrap();
    insert(&mut connect(&cluster), 10);
    cluster.wait_until_caught_up("app").unwrap();
    assert_eq!(count_as_leader(&cluster, lost), 410);
}

#[test]
fn node_without_data_leaves_local_reads_to_another() {
    let addresses = [(); 2].map(|()| dqlite_testkit::ports::free_address().unwrap());
    let options = |builder: NodeBuilder| builder.option("two_node", "spare");
    let cluster = Cluster::describe_at(Path::new(EXECUTABLE), &addresses, options).unwrap();
    cluster.start_node(0).unwrap();
    cluster.start_node(1).unwrap();
    cluster.node(1).wait_ready(TIMEOUT).unwrap();
    insert(&mut connect(&cluster), 1);

    let config = cluster.node(1).client("app").unwrap();
    let mut local = Connection::open(&config.with_consistency(Consistency::Local)).unwrap();
    assert_eq!(count(&mut local), 1);
}
