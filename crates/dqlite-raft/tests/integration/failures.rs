//! Entries and snapshots that are refused, and disks that fail.

use std::fs;
use std::sync::mpsc;

use dqlite_raft::{Compaction, Error, State};

use crate::cluster::{Cluster, Node, until};
use crate::machine::{KEEP_ALL, KEEP_FEW};
use crate::network::{ENTRIES, Message, SNAPSHOT};
use crate::snapshots::{outrun, snapshot_index, with_absent_member};

pub(crate) fn await_failure(node: &Node) -> Error {
    node.await_state(State::Unavailable);
    assert_eq!(node.raft.topology().leader, None);
    assert_eq!(node.barrier().wait(), Err(Error::NotLeader));
    node.record.lock().failure.clone().unwrap()
}

#[test]
fn a_foreign_entry_does_not_enter_the_log() {
    let cluster = Cluster::new(3, KEEP_ALL);
    let member = cluster.node(3);
    cluster.node(1).write([0]);
    member.await_numbers([0]);
    member.list().foreign = Some(1);
    cluster.node(1).write(1..3);
    until("refusals", || member.list().refusals >= 3);
    assert_eq!(member.raft.status().stored, member.raft.status().applied);
    assert_eq!(member.list().numbers, [0]);

    member.list().foreign = None;
    member.await_numbers(0..3);
}

#[test]
fn malformed_entries_are_dropped() {
    let cluster = Cluster::new(2, KEEP_ALL);

    // Each message with an entry follows copies with entries of these kinds and sizes.
    let malformed: [&[(u64, u64)]; 4] =
        [&[(1, 0)], &[(1, 8), (1, 0)], &[(1, 3), (1, 8)], &[(3, 8)]];
    cluster.network.filter(move |message| {
        let copy = |entries: &[(u64, u64)]| {
            let mut copy = message.clone();
            copy.header.truncate(4);
            copy.header.push(entries.len() as u64);
            copy.data.clear();
            for (kind, size) in entries {
                copy.header.extend([message.header[0], kind | size << 32]);
                copy.data.extend((0..*size).map(|_| 0xee));
            }
            copy
        };

        let has_entry = message.kind == ENTRIES && !message.data.is_empty();
        let copies = malformed.iter().filter(|_| has_entry).map(|it| copy(it));
        copies.chain([message.clone()]).collect()
    });

    cluster.node(1).write(0..3);
    cluster.node(2).await_numbers(0..3);
}

#[test]
fn a_foreign_snapshot_changes_nothing_and_is_fetched_again() {
    let (mut cluster, count) = with_absent_member();
    let refuse = |node: &Node, _: &mut _| node.list().foreign = Some(5);
    let member = cluster.start_with(3, refuse).unwrap();
    until("refusals", || member.list().refusals >= 2);
    assert!(member.list().numbers.len() <= 2 && snapshot_index(&cluster, 3) < 10);

    member.list().foreign = None;
    member.await_numbers(0..count);
}

#[test]
fn snapshots_with_impossible_numbers_are_dropped() {
    let (mut cluster, count) = with_absent_member();
    cluster.network.filter(|message| {
        let wrong = [(1, 0), (2, 0), (2, u64::MAX), (3, 0)].into_iter();
        let copy = |(word, value): (usize, u64)| {
            let mut copy: Message = message.clone();
            copy.header[word] = value;
            copy
        };
        let copies = wrong.filter(|_| message.kind == SNAPSHOT).map(copy);
        copies.chain([message.clone()]).collect()
    });
    let member = cluster.start(3);
    member.await_numbers(0..count);
    assert_eq!(member.record.lock().fetches, 1);
}

#[test]
fn an_entry_that_cannot_be_applied_stops_the_node() {
    for id in [1, 2] {
        let cluster = Cluster::new(2, KEEP_ALL);
        cluster.node(id).list().damaged = Some(1);
        (0..3).for_each(|number| cluster.node(1).propose(&[number]));
        let failure = await_failure(&cluster.node(id));
        assert!(matches!(&failure, Error::Damaged(text) if text.contains("a damaged number")));
        assert_eq!(cluster.node(id).list().numbers, [0]);
        assert!(!cluster.node(id).list().leads);
    }
}

#[test]
fn a_node_that_cannot_store_its_term_stops() {
    let mut cluster = Cluster::new(3, KEEP_ALL);
    for name in ["metadata1", "metadata2"].map(|name| cluster.directory(3).join(name)) {
        // One of them may not exist yet.
        drop(fs::remove_file(&name));
        fs::create_dir(name).unwrap();
    }
    cluster.stop(1);
    cluster.start(1);
    cluster.elect(&[1, 2]);
    let failure = await_failure(&cluster.node(3));
    assert!(failure.to_string().contains("metadata"), "{failure}");
}

#[test]
fn a_segment_that_cannot_be_closed_stops_the_node_and_keeps_its_place_in_the_log() {
    let mut cluster = Cluster::new(1, KEEP_FEW);
    let node = cluster.node(1);
    node.write([0]);
    // Raft still writes to the file, but cannot rename it.
    let [segment, aside] =
        ["open-0000000000000002", "aside"].map(|name| cluster.directory(1).join(name));
    fs::rename(&segment, &aside).unwrap();
    // A snapshot closes the segment.
    (1..30).for_each(|number| node.propose(&[number]));
    let failure = await_failure(&node).to_string();
    fs::rename(aside, segment).unwrap();
    assert!(
        failure.contains("close the segment open-0000000000000002"),
        "{failure}"
    );

    let applied = node.list().numbers.clone();
    cluster.stop(1);
    let node = cluster.start(1);
    node.await_state(State::Leader);
    node.barrier().wait().unwrap();
    let numbers = node.list().numbers.clone();
    assert!(numbers.starts_with(&applied) && numbers.is_sorted_by(|a, b| a + 1 == *b));
}

#[test]
fn a_node_stops_although_its_directory_was_deleted() {
    let mut cluster = Cluster::new(1, KEEP_ALL);
    let node = cluster.node(1);
    node.write([0]);
    until("removal", || {
        fs::remove_dir_all(cluster.directory(1)).is_ok()
    });
    cluster.stop(1);
    assert_eq!(node.barrier().wait(), Err(Error::NotLeader));
}

/// Lets the snapshots of a node fail: a directory has the name of each unfinished file.
fn break_snapshots(cluster: &Cluster, node: &Node) -> mpsc::Receiver<()> {
    let (directory, (broke, broken)) = (cluster.directory(node.id), mpsc::channel());
    node.record.lock().before_writing = Some(Box::new(move || {
        let names = fs::read_dir(&directory).unwrap();
        for name in names.map(|entry| entry.unwrap().file_name().into_string().unwrap()) {
            // The description is there already.
            if let Some(data) = name.strip_suffix(".meta") {
                drop(fs::create_dir(directory.join(format!("tmp-{data}"))));
            }
        }
        // The test may have ended.
        let _ = broke.send(());
    }));
    broken
}

#[test]
fn an_own_snapshot_that_cannot_be_written_is_tried_again() {
    let mut cluster = Cluster::new(1, KEEP_FEW);
    let node = cluster.node(1);
    let broken = break_snapshots(&cluster, &node);
    node.write(0..8);
    broken.recv().unwrap();
    assert_eq!(snapshot_index(&cluster, 1), 0);

    node.record.lock().before_writing = None;
    let count = outrun(&cluster, &node, 8);
    cluster.stop(1);
    cluster.start(1).await_numbers(0..count);
}

#[test]
fn a_failed_snapshot_is_repeated_with_the_newest_state_and_without_another_entry() {
    let limits = Compaction {
        pause_bytes: 64,
        ..KEEP_FEW
    };
    let mut cluster = Cluster::new(1, limits);
    let node = cluster.node(1);
    let _broken = break_snapshots(&cluster, &node);
    let mut count = 0;
    while !node.raft.disk_writes().is_log_full {
        node.write([count]);
        count += 1;
    }

    // The host lets only such entries through a full log as free space.
    node.write([count]);
    let applied = node.raft.status().applied;
    node.record.lock().before_writing = None;
    until("snapshot", || snapshot_index(&cluster, 1) >= applied);

    cluster.stop(1);
    cluster.start(1).await_numbers(0..=count);
}

#[test]
fn a_member_that_cannot_write_the_snapshot_of_the_leader_stops_with_its_old_log() {
    let (mut cluster, count) = with_absent_member();
    cluster.network.isolate(3);
    let member = cluster.start(3);
    let stored = member.raft.status().stored;
    let _broken = break_snapshots(&cluster, &member);
    cluster.network.heal();
    let failure = await_failure(&member).to_string();
    assert!(failure.contains("write the snapshot"), "{failure}");
    // An election without a log would abort. The other nodes count the ticks.
    member.skip_timeout();
    let (beat, beats) = mpsc::channel();
    cluster.network.filter(move |message| {
        // The test may have ended.
        let _ = beat.send(());
        vec![message]
    });
    assert_eq!(beats.iter().take(30).count(), 30);

    cluster.network.isolate(3);
    cluster.stop(3);
    let member = cluster.start(3);
    assert_eq!(member.raft.status().stored, stored);
    cluster.network.heal();
    member.await_numbers(0..count);
}
