//! Starts, restarts and the recovery of a single node.

use std::fs;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use dqlite_raft::{Change, Config, Error, Raft, Role, State};

use crate::cluster::{Cluster, Node, until};
use crate::machine::{KEEP_ALL, KEEP_FEW};
use crate::snapshots::outrun;

type Mistake = fn(&mut Config);

fn refusal(cluster: &mut Cluster, change: impl FnOnce(&Node, &mut Config)) -> Error {
    cluster.start_with(1, change).map(drop).unwrap_err()
}

#[test]
fn a_node_that_has_not_started_refuses_requests() {
    let (node, _) = Cluster::new(0, KEEP_ALL).prepare(1);
    assert_eq!(node.barrier().wait(), Err(Error::NotLeader));
    assert_eq!(node.change(Change::Remove(1)).wait(), Err(Error::NotLeader));
    node.raft.wake();
    node.raft.stop();
    assert_eq!(node.raft.status().state, State::Unavailable);
}

/// The pauses make it likely that the last segment is finalized before its writer is closed.
#[test]
fn a_slow_thread_closes_raft_only_once() {
    const PAUSE: Duration = Duration::from_millis(100);
    let mut cluster = Cluster::new(1, KEEP_ALL);
    let node = cluster.node(1);
    node.write(0..3);
    node.raft.barrier(Box::new(|_| thread::sleep(PAUSE * 4)));
    thread::scope(|scope| {
        thread::sleep(PAUSE);
        scope.spawn(|| cluster.stop(1));
        thread::sleep(PAUSE);
        // Raft's thread finds this behind the stop, and refuses it before it polls again.
        node.raft.barrier(Box::new(|_| thread::sleep(PAUSE)));
    });
    cluster.start(1).await_numbers(0..3);
}

#[test]
fn a_cluster_continues_after_all_nodes_have_stopped() {
    let mut cluster = Cluster::new(3, KEEP_ALL);
    cluster.node(1).write(0..5);
    cluster.node(2).await_numbers(0..5);
    (1..=3).for_each(|id| cluster.stop(id));
    let nodes = [1, 2, 3].map(|id| cluster.start(id));
    // It cannot know yet which of its entries are committed.
    assert!(!nodes[1].raft.status().is_restored);

    cluster.elect(&[1, 2]).write([5]);
    for node in nodes {
        node.await_numbers(0..6);
        until("restored log", || node.raft.status().is_restored);
    }
}

#[test]
fn a_survivor_is_recovered_as_the_only_member() {
    let mut cluster = Cluster::new(3, KEEP_FEW);
    let count = outrun(&cluster, &cluster.node(1), 0);
    cluster.node(2).await_numbers(0..count);
    (1..=3).for_each(|id| cluster.stop(id));
    let (node, config) = cluster.prepare(2);
    Raft::recover_alone(config, Arc::clone(&node.machine) as _, node).unwrap();

    let survivor = cluster.start(2);
    survivor.await_state(State::Leader);
    assert_eq!(survivor.roles(), [(2, Role::Voter)]);
    let count = outrun(&cluster, &survivor, count);
    cluster.stop(2);
    cluster.start(2).await_numbers(0..count);
}

#[test]
fn wrong_settings_are_refused() {
    let mut cluster = Cluster::new(0, KEEP_ALL);
    let mistakes: [(Mistake, &str); 6] = [
        (|config| config.directory.push("missing"), "does not exist"),
        (|config| config.directory.push("x".repeat(2000)), "too long"),
        (|config| config.own.address.push('\0'), "NUL"),
        (|config| config.own.id = 0, "id"),
        (|config| config.heartbeat = Duration::ZERO, "heartbeat"),
        (|it| it.heartbeat = it.election_timeout, "heartbeat"),
    ];
    for (mistake, expected) in mistakes {
        let error = refusal(&mut cluster, |_, config| mistake(config)).to_string();
        assert!(error.contains(expected), "{error}");
    }
    cluster.start(1).write([1]);
}

#[test]
fn damaged_files_are_named() {
    let mut cluster = Cluster::new(1, KEEP_FEW);
    let count = outrun(&cluster, &cluster.node(1), 0);
    cluster.stop(1);
    let index = |name: &String| name.split('-').nth(2).unwrap().parse::<u64>().unwrap();
    let description = cluster.files(1, "snapshot-").into_iter().max_by_key(index);
    let description = description.unwrap();
    let data = description.strip_suffix(".meta").unwrap().to_owned();
    let segment = cluster.files(1, "0").pop().unwrap();
    for name in [data, description, segment] {
        let path = cluster.directory(1).join(&name);
        let sound = fs::read(&path).unwrap();
        let mut damaged = sound.clone();
        *damaged.last_mut().unwrap() ^= 1;
        fs::write(&path, damaged).unwrap();
        let error = refusal(&mut cluster, |_, _| ()).to_string();
        assert!(error.contains(&name), "{name}: {error}");
        fs::write(&path, sound).unwrap();
    }
    cluster.start(1).await_numbers(0..count);
}

#[test]
fn a_damaged_entry_in_the_log_is_named() {
    let mut cluster = Cluster::new(1, KEEP_ALL);
    cluster.node(1).write(0..3);
    cluster.stop(1);
    let error = refusal(&mut cluster, |node, _| node.list().damaged = Some(1));
    let expected = "entry 3 of the log: a damaged number".to_owned();
    assert_eq!(error, Error::Damaged(expected));
}

#[test]
fn a_delayed_entry_is_proposed_without_another_event() {
    let mut cluster = Cluster::new(0, KEEP_ALL);
    let rare_ticks = |_: &Node, config: &mut Config| config.heartbeat = config.election_timeout / 2;
    let node = cluster.start_with(1, rare_ticks).unwrap();
    node.write([0]);
    for number in 1..3 {
        let until = Instant::now() + Duration::from_millis(200);
        node.list().delay_until = Some(until);
        node.write([number]);
        assert!(Instant::now() >= until);
    }
}
