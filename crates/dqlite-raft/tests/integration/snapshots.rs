//! Compaction of the log, and members that need a snapshot.

use std::fs;
use std::sync::{Arc, mpsc};

use dqlite_raft::{Change, Compaction, Role, State};

use crate::cluster::{Cluster, Node, until};
use crate::machine::{KEEP_ALL, KEEP_FEW};
use crate::network::{Message, SNAPSHOT};

/// The index of the newest complete snapshot of a node.
pub(crate) fn snapshot_index(cluster: &Cluster, id: u64) -> u64 {
    let names = cluster.files(id, "snapshot-").into_iter();
    let indexes = names.filter(|name| !name.contains("meta"));
    let index = |name: String| name.split('-').nth(2).unwrap().parse().unwrap();
    indexes.map(index).max().unwrap_or(0)
}

/// Writes from `next` on until the leader has dropped all that its log has now. Returns the next
/// number.
pub(crate) fn outrun(cluster: &Cluster, leader: &Node, mut next: u64) -> u64 {
    // The log shrinks after a snapshot is written, so a second one proves it.
    for _ in 0..2 {
        let goal = leader.raft.status().log_end() + 2 * u64::from(KEEP_FEW.keep_entries);
        until("snapshot", || {
            leader.write([next]);
            next += 1;
            snapshot_index(cluster, leader.id) > goal
        });
    }
    next
}

/// Node 3 is stopped, and has missed more than the log. Returns the count of all numbers.
pub(crate) fn with_absent_member() -> (Cluster, u64) {
    let mut cluster = Cluster::new(3, KEEP_FEW);
    cluster.node(1).write(0..2);
    cluster.node(3).await_numbers(0..2);
    cluster.stop(3);
    // The stream may still have messages for it.
    cluster.network.isolate(3);
    let count = outrun(&cluster, &cluster.node(1), 2);
    cluster.network.heal();
    (cluster, count)
}

/// Starts node 3. Returns it, and a function that ends its first fetch.
fn fetching_member(cluster: &mut Cluster) -> (Arc<Node>, impl FnOnce() + use<>) {
    let hold = |node: &Node, _: &mut _| node.record.lock().held = Some(Vec::new());
    let member = cluster.start_with(3, hold).unwrap();
    until("fetch", || member.record.lock().fetches == 1);
    let finish = member.record.lock().held.take().unwrap().remove(0);
    (member, finish)
}

#[test]
fn a_node_starts_from_its_snapshot_in_both_formats() {
    let mut cluster = Cluster::new(1, KEEP_FEW);
    let mut count = 0;
    for compress in [false, true, false] {
        cluster.stop(1);
        cluster.compress_snapshots = compress;
        let node = cluster.start(1);
        assert_eq!(node.list().installed_snapshots, usize::from(count > 0));
        node.await_numbers(0..count);
        count = outrun(&cluster, &node, count);
    }
    cluster.stop(1);
    assert_eq!(cluster.files(1, "snapshot-").len(), 4);
    assert_eq!(cluster.files(1, "0000000000000001-"), [""; 0]);
}

#[test]
fn idle_nodes_take_a_snapshot_after_a_large_entry() {
    let limits = Compaction {
        after_bytes: 800,
        keep_bytes: 800,
        ..KEEP_ALL
    };
    let cluster = Cluster::new(2, limits);
    cluster.node(1).write(0..5);
    assert_eq!(snapshot_index(&cluster, 1), 0);
    cluster.node(1).propose(&(5..200).collect::<Vec<_>>());
    for id in 1..=2 {
        until("snapshot", || snapshot_index(&cluster, id) > 0);
    }
}

#[test]
fn a_member_takes_no_more_entries_until_its_snapshot_is_written() {
    let limits = Compaction {
        after_entries: 4,
        pause_bytes: 64,
        ..KEEP_ALL
    };
    let cluster = Cluster::new(3, limits);
    let slow = cluster.node(3);
    let held = slow.snapshot_lock.lock();
    for number in 0..100 {
        cluster.node(1).write([number]);
        cluster.node(2).await_numbers(0..=number);
    }
    assert!(slow.list().numbers.len() < 50);
    drop(held);
    slow.await_numbers(0..100);
}

#[test]
fn a_member_fetches_by_ticket_and_keeps_its_vote_while_another_voter_is_dead() {
    let (mut cluster, count) = with_absent_member();
    cluster.stop(2);
    cluster.node(1).propose(&[count]);
    let member = cluster.start(3);
    member.await_numbers(0..=count);
    assert_eq!(member.record.lock().fetches, 1);

    cluster.node(1).change(Change::Transfer(3)).wait().unwrap();
    member.await_state(State::Leader);
    member.write([count + 1]);
    cluster.stop(3);
    let member = cluster.start(3);
    assert_eq!(member.list().installed_snapshots, 1);
    cluster.elect(&[3, 1]);
    member.await_numbers(0..=count + 1);
}

#[test]
fn a_new_member_gets_the_members_with_its_snapshot() {
    let mut cluster = Cluster::new(1, KEEP_FEW);
    let count = outrun(&cluster, &cluster.node(1), 0);
    let member = cluster.start(2);
    cluster.add(2, Role::StandBy);
    member.await_numbers(0..count);
    let expected = [(1, Role::Voter), (2, Role::StandBy)];
    until("members", || member.roles() == expected);
    assert_eq!(member.record.lock().fetches, 1);
}

#[test]
fn a_member_without_tickets_gets_the_data_in_the_message() {
    let (mut cluster, count) = with_absent_member();
    cluster.network.filter(|it| vec![it.unmodified()]);
    let own_snapshots = usize::from(snapshot_index(&cluster, 3) > 0);
    let member = cluster.start(3);
    member.await_numbers(0..count);
    assert_eq!(member.record.lock().fetches, 0);
    assert_eq!(member.list().installed_snapshots, own_snapshots + 1);
}

#[test]
fn a_leader_without_room_for_such_a_message_reports_the_member() {
    let (mut cluster, _) = with_absent_member();
    cluster.network.filter(|it| vec![it.unmodified()]);
    let leader = cluster.node(1);
    leader.record.lock().is_full = true;
    let member = cluster.start(3);
    until("report", || leader.record.lock().stuck_members == [3]);
    assert!(member.list().numbers.len() <= 2);
}

#[test]
fn the_leader_keeps_its_log_until_the_member_has_caught_up() {
    let (mut cluster, count) = with_absent_member();
    let (member, finish) = fetching_member(&mut cluster);
    let leader = cluster.node(1);
    let count = outrun(&cluster, &leader, count);

    // The leader learns of the installation, but cannot send entries for a while.
    let is_lost = |message: &Message| message.to == 3 && !message.data.is_empty();
    cluster.network.lose(is_lost);
    finish();
    until("installation", || member.list().numbers.len() > 2);
    let count = outrun(&cluster, &leader, count);
    cluster.network.heal();
    member.await_numbers(0..count);
    assert_eq!(member.record.lock().fetches, 1);
}

#[test]
fn a_leader_without_room_drops_its_log_and_offers_a_newer_snapshot() {
    let (mut cluster, count) = with_absent_member();
    let (member, finish) = fetching_member(&mut cluster);
    cluster.node(1).record.lock().is_full = true;
    let count = outrun(&cluster, &cluster.node(1), count);
    finish();
    member.await_numbers(0..count);
    assert_eq!(member.record.lock().fetches, 2);
}

#[test]
fn the_snapshot_of_a_former_leader_is_not_installed() {
    let (mut cluster, count) = with_absent_member();
    let (member, finish) = fetching_member(&mut cluster);
    cluster.node(1).change(Change::Transfer(2)).wait().unwrap();
    cluster.node(2).await_state(State::Leader);
    let count = outrun(&cluster, &cluster.node(2), count);
    let term = cluster.node(2).raft.status().term;
    until("new term", || member.raft.status().term == term);

    let installed = member.list().installed_snapshots;
    finish();
    member.await_numbers(0..count);
    assert_eq!(member.list().installed_snapshots, installed + 1);
    assert_eq!(member.record.lock().fetches, 2);
}

#[test]
fn a_message_that_comes_twice_or_late_is_not_fetched_again() {
    let (mut cluster, count) = with_absent_member();
    let mut first = None;
    // From then on it follows each message to the member.
    cluster.network.filter(move |message| {
        if message.kind == SNAPSHOT {
            first.get_or_insert_with(|| message.clone());
        }
        let copy = first.clone().filter(|_| message.to == 3);
        [message].into_iter().chain(copy).collect()
    });
    let member = cluster.start(3);
    member.await_numbers(0..count);
    for number in count..count + 12 {
        cluster.node(1).write([number]);
        member.await_numbers(0..=number);
    }
    assert_eq!(member.record.lock().fetches, 1);
}

#[test]
fn a_member_stops_while_it_fetches_and_while_it_installs() {
    let (mut cluster, count) = with_absent_member();
    let (_, finish) = fetching_member(&mut cluster);
    cluster.stop(3);
    finish();

    let (writes, writing) = mpsc::channel();
    let report = move |node: &Node, _: &mut _| {
        node.record.lock().before_writing = Some(Box::new(move || writes.send(()).unwrap()));
    };
    cluster.start_with(3, report).unwrap();
    writing.recv().unwrap();
    cluster.stop(3);
    cluster.start(3).await_numbers(0..count);
}

/// Makes the directory of a stopped member look as after a crash in the middle of an installation,
/// and starts it twice.
fn crash_before_the_old_log_is_removed(mut cluster: Cluster, id: u64, leader: u64, count: u64) {
    let directory = cluster.directory(id);
    let read = |name: String| (fs::read(directory.join(&name)).unwrap(), name);
    let old_log: Vec<_> = cluster.files(id, "0").into_iter().map(read).collect();
    assert!(!old_log.is_empty());
    cluster.start(id).await_numbers(0..count);
    cluster.stop(id);
    assert_eq!(cluster.files(id, "0"), [""; 0]);
    for (bytes, name) in old_log {
        fs::write(directory.join(name), bytes).unwrap();
    }
    fs::write(directory.join("open-1"), [0; 4096]).unwrap();

    for count in count..count + 2 {
        let member = cluster.start(id);
        cluster.node(leader).write([count]);
        member.await_numbers(0..=count);
        assert_eq!(member.record.lock().fetches, 0);
        cluster.stop(id);
    }
}

#[test]
fn a_start_removes_the_log_that_ends_before_an_installed_snapshot() {
    let (cluster, count) = with_absent_member();
    crash_before_the_old_log_is_removed(cluster, 3, 1, count);
}

#[test]
fn a_start_removes_the_log_that_contradicts_an_installed_snapshot() {
    let mut cluster = Cluster::new(3, KEEP_FEW);
    let old = cluster.node(1);
    old.write(0..2);
    cluster.network.isolate(1);
    (1000..1500).for_each(|number| old.propose(&[number]));
    until("stored entries", || old.raft.status().stored > 500);
    cluster.stop(1);
    let new = cluster.elect(&[2, 3]);
    let count = outrun(&cluster, &new, 2);
    cluster.network.heal();
    crash_before_the_old_log_is_removed(cluster, 1, new.id, count);
}

#[test]
fn snapshot_that_arrives_after_an_older_one_need_not_be_repeated() {
    let (mut cluster, count) = with_absent_member();
    let mut is_first = true;
    cluster.network.filter(move |message| match message.kind {
        SNAPSHOT if std::mem::take(&mut is_first) => {
            let mut older = message.clone();
            older.header[1] -= 2 * u64::from(KEEP_FEW.keep_entries);
            vec![older, message]
        }
        SNAPSHOT => Vec::new(),
        _ => vec![message.unmodified()],
    });
    let member = cluster.start(3);
    let committed = cluster.node(1).raft.status().committed;
    until("snapshot", || member.raft.status().applied >= committed);
    member.await_numbers(0..count);
}
