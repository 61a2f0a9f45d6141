//! Entries that a new leader replaces must leave the disk too.

use std::fs;

use dqlite_raft::{Compaction, State};

use crate::cluster::{Cluster, until};
use crate::failures::await_failure;
use crate::machine::KEEP_ALL;

/// Node 1 stores an entry that nobody else gets, and a new leader commits `next` in its place.
/// Returns when node 1 has begun to replace it.
fn replace_an_entry(cluster: &Cluster, next: u64) {
    let old = cluster.node(1);
    let committed = old.raft.status().committed;
    for id in 1..=3 {
        cluster.node(id).await_numbers(0..next);
    }
    cluster.network.isolate(1);
    old.propose(&[999]);
    until("stored entry", || old.raft.status().stored > committed);
    cluster.elect(&[2, 3]).write([next]);
    cluster.network.heal();
    until("truncation", || {
        let status = old.raft.status();
        status.stored != committed + 1 || status.state == State::Unavailable
    });
}

/// The closed segments of a stopped node have each entry once.
fn assert_contiguous(cluster: &Cluster, id: u64) {
    let names = cluster.files(id, "0");
    let range = |name: &str| -> Vec<u64> { name.split('-').flat_map(str::parse).collect() };
    let follows = |pair: &[String]| range(&pair[0])[1] + 1 == range(&pair[1])[0];
    assert!(
        names.len() > 1 && names.windows(2).all(follows),
        "{names:?}"
    );
}

#[test]
fn a_node_that_cannot_truncate_its_log_stops_before_it_appends() {
    let mut cluster = Cluster::new(3, KEEP_ALL);
    cluster.node(1).write(0..3);
    // The rest of the segment is copied to this name first, which fails on a full disk too.
    let last = cluster.node(1).raft.status().committed;
    let obstacle = format!("tmp-{:016}-{last:016}", 2);
    let obstacle = cluster.directory(1).join(obstacle);
    fs::create_dir(&obstacle).unwrap();
    replace_an_entry(&cluster, 3);
    let failure = await_failure(&cluster.node(1)).to_string();
    assert!(failure.contains("truncate the log"), "{failure}");

    cluster.stop(1);
    assert_contiguous(&cluster, 1);
    fs::remove_dir(obstacle).unwrap();
    cluster.start(1).await_numbers(0..4);
}

#[test]
fn the_log_is_truncated_although_a_snapshot_is_being_written() {
    let limits = Compaction {
        after_entries: 20,
        ..KEEP_ALL
    };
    let mut cluster = Cluster::new(3, limits);
    let old = cluster.node(1);
    let held = old.snapshot_lock.lock();
    old.write(0..20);
    until("snapshot", || !cluster.files(1, "snapshot-").is_empty());
    replace_an_entry(&cluster, 20);
    drop(held);
    old.await_numbers(0..21);

    cluster.stop(1);
    assert_contiguous(&cluster, 1);
    cluster.start(1).await_numbers(0..21);
}

#[test]
fn a_start_removes_the_copy_of_an_interrupted_truncation() {
    let [shorter, mut cluster] = [2, 3].map(|count| {
        let mut cluster = Cluster::new(1, KEEP_ALL);
        cluster.node(1).write(0..count);
        cluster.stop(1);
        cluster
    });
    let copy = shorter.files(1, "0").pop().unwrap();
    fs::copy(
        shorter.directory(1).join(&copy),
        cluster.directory(1).join(&copy),
    )
    .unwrap();
    cluster.start(1).await_numbers(0..3);
    assert_contiguous(&cluster, 1);
}
