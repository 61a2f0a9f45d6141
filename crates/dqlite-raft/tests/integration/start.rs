//! Starts, restarts and the recovery of a single node.

use std::fs;
use std::time::{Duration, Instant};

use dqlite_log::SystemDirectory;
use dqlite_raft::{Change, Config, Error, Member, Role, State};

use crate::cluster::{Cluster, Node, until};
use crate::machine::{KEEP_ALL, KEEP_FEW};
use crate::snapshots::{outrun, snapshot_index};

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
    let directory = SystemDirectory::at(&cluster.directory(2)).unwrap();
    let alone = Member {
        id: 2,
        address: "2".to_owned(),
        role: Role::Voter,
    };
    let loaded = dqlite_log::load(&directory, &|_, _| Ok(())).unwrap();
    loaded.force_members(&directory, &[alone]).unwrap();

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
        (|config| config.directory.push("missing"), "No such file"),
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
    let mut count = outrun(&cluster, &cluster.node(1), 0);
    cluster.stop(1);

    // Damage in a segment matters only if the snapshot lacks its entries.
    let is_covered = |it: &Cluster| {
        it.files(1, "0")
            .pop()
            .unwrap()
            .ends_with(&format!("{:016}", snapshot_index(it, 1)))
    };
    while is_covered(&cluster) {
        cluster.start(1).write([count]);
        cluster.stop(1);
        count += 1;
    }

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
