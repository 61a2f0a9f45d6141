//! Nodes with damaged data: they report it, and never lose data silently.

#![expect(
    clippy::unwrap_used,
    reason = "helpers of tests fail by panicking, too"
)]

use std::collections::BTreeMap;
use std::io::Read;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::mpsc::Receiver;
use std::time::Duration;
use std::{fs, slice};

use dqlite::blocking::Connection;
use dqlite::{Config, Event, Node, NodeBuilder, NodeError};
use dqlite_client::admin::blocking::Admin;
use dqlite_control::{FromNode, Stage};
use dqlite_log::{Directory as _, SystemDirectory, names, snapshot};
use dqlite_testkit::cluster::await_that;
use dqlite_testkit::{Cluster, needs, ports};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tempfile::TempDir;

use crate::fixtures::checkpoint::force_checkpoint;

const EXECUTABLE: &str = env!("CARGO_BIN_EXE_dqlite");
const TIMEOUT: Duration = Duration::from_mins(1);

fn connect(address: &str) -> Connection {
    let mut config = Config::parse(address).unwrap().with_database("app");
    config.connect_timeout = TIMEOUT;
    Connection::open(&config).unwrap()
}

fn fill(connection: &mut Connection, rows: i64) {
    let sql = "CREATE TABLE IF NOT EXISTS numbers (n INTEGER PRIMARY KEY AUTOINCREMENT)";
    connection.execute(sql, ()).unwrap();
    for _ in 0..rows {
        let sql = "INSERT INTO numbers DEFAULT VALUES";
        connection.execute(sql, ()).unwrap();
    }
}

fn count(connection: &mut Connection) -> i64 {
    let row = connection.query_one("SELECT count(*) FROM numbers", ());
    row.and_then(|row| row.get(0)).unwrap()
}

/// Returns raft's files whose name contains this text.
fn files(directory: &Path, part: &str) -> Vec<PathBuf> {
    let mut found: Vec<PathBuf> = fs::read_dir(directory)
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .filter(|path| path.file_name().unwrap().to_string_lossy().contains(part))
        .collect();
    found.sort();
    found
}

/// Returns the closed segments, oldest first.
fn segments(directory: &Path) -> Vec<PathBuf> {
    let mut found = files(directory, "-0000");
    found.retain(|path| !path.to_string_lossy().contains("corrupt"));
    found
}

fn flip(path: &Path, from_end: usize) {
    let mut bytes = fs::read(path).unwrap();
    let at = bytes.len() - from_end;
    bytes[at] ^= 0x10;
    fs::write(path, bytes).unwrap();
}

/// Returns the files that must not change when a start fails.
fn contents(directory: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let parts = ["metadata", "snapshot", "-0000", "open-", ".yaml"];
    let all = parts.iter().flat_map(|part| files(directory, part));
    all.map(|path| (path.clone(), fs::read(path).unwrap()))
        .collect()
}

/// A stopped single node with three segments and forty rows.
struct Lone {
    directory: TempDir,
    node: Node,
}

impl Lone {
    fn make(options: impl Fn(NodeBuilder) -> NodeBuilder) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let builder = Node::builder(ports::free_address().unwrap(), directory.path().join("n"))
            .executable(EXECUTABLE)
            .restart(false);
        let node = options(builder).build().unwrap();
        let lone = Self { directory, node };
        for _ in 0..2 {
            lone.node.start().unwrap();
            fill(&mut connect(lone.node.address()), 20);
            lone.node.stop().unwrap();
        }
        lone
    }

    fn path(&self) -> PathBuf {
        self.directory.path().join("n")
    }

    /// Expects that the start fails and changes no file. Returns the error.
    fn refused(&self) -> String {
        let before = contents(&self.path());
        let error = self.node.start().unwrap_err();
        let after = contents(&self.path());
        let changed = before
            .iter()
            .find(|(path, bytes)| after.get(*path) != Some(bytes));
        let changed = changed.map(|(path, _)| path);
        assert!(changed.is_none(), "{changed:?}: {error}");
        text(&error, Stage::DataDir)
    }

    fn count(&self) -> i64 {
        count(&mut connect(self.node.address()))
    }
}

fn text(error: &NodeError, wanted: Stage) -> String {
    let NodeError::Start { stage, .. } = error else {
        panic!("{error:?}");
    };
    assert_eq!(*stage, wanted, "{error}");
    error.to_string()
}

/// Returns the text of the first warning with this name.
fn warning(events: &Receiver<Event>, wanted: &str) -> String {
    await_that(wanted, || {
        for event in events.try_iter() {
            if let Event::Control(FromNode::Warn { code, text, .. }) = event
                && code == wanted
            {
                return Ok(text);
            }
        }
        Err(())
    })
    .unwrap()
}

#[test]
fn missing_metadata_is_reported() {
    let lone = Lone::make(|builder| builder);
    let saved: Vec<_> = files(&lone.path(), "metadata")
        .into_iter()
        .map(|path| (path.clone(), fs::read(path).unwrap()))
        .collect();
    for (path, bytes) in &saved {
        fs::write(path, &bytes[..20]).unwrap();
    }
    let said = lone.refused();
    assert!(said.contains("metadata1 and metadata2: cut off"), "{said}");
    assert!(said.contains("restore it from a backup"), "{said}");
    for (path, _) in &saved {
        fs::remove_file(path).unwrap();
    }
    let said = lone.refused();
    assert!(said.contains("missing, although there is a log"), "{said}");
    for (path, bytes) in &saved {
        fs::write(path, bytes).unwrap();
    }
    lone.node.start().unwrap();
    assert_eq!(lone.count(), 40);
}

#[test]
fn missing_log_segment_is_reported() {
    let lone = Lone::make(|builder| builder);
    let all = segments(&lone.path());
    let middle = &all[all.len() - 2];
    let saved = fs::read(middle).unwrap();
    let name = middle.file_name().unwrap().to_str().unwrap();
    flip(middle, 20);
    let said = lone.refused();
    assert!(said.contains(name) && said.contains("wrong sum"), "{said}");
    fs::remove_file(middle).unwrap();
    let said = lone.refused();
    assert!(said.contains("begins with entry"), "{said}");
    fs::write(middle, saved).unwrap();
    lone.node.start().unwrap();
    assert_eq!(lone.count(), 40);
}

#[test]
fn single_voter_does_not_start_with_a_damaged_last_segment() {
    let lone = Lone::make(|builder| builder);
    let last = segments(&lone.path()).pop().unwrap();
    flip(&last, 20);
    let said = lone.refused();
    assert!(said.contains("wrong sum"), "{said}");
    assert!(said.contains("--salvage --apply"), "{said}");
}

#[test]
fn damaged_snapshot_is_rejected() {
    let (lone, data) = with_snapshot(true);
    let meta = data.with_extension("meta");
    let saved = fs::read(&meta).unwrap();
    flip(&meta, 12);
    let said = lone.refused();
    assert!(said.contains("wrong sum"), "{said}");
    fs::write(&meta, saved).unwrap();

    let saved = fs::read(&data).unwrap();
    fs::write(&data, &saved[..saved.len() / 2]).unwrap();
    let said = lone.refused();
    println!("{said}");
    fs::write(&data, saved).unwrap();
    lone.node.start().unwrap();
    assert_eq!(lone.count(), 40);
}

/// Returns the exit status and the output of `dqlite doctor`.
fn doctor(directory: &Path) -> (Option<i32>, String) {
    let ran = Command::new(EXECUTABLE)
        .arg("doctor")
        .arg(directory)
        .output();
    let ran = ran.unwrap();
    (ran.status.code(), String::from_utf8(ran.stdout).unwrap())
}

/// Writes the snapshots again as upstream and version 0.4.0 can store them.
fn decompress_snapshots(path: &Path) {
    let directory = SystemDirectory::at(path).unwrap();
    let read_all = |input: &mut dyn Read, _| {
        let mut bytes = Vec::new();
        input.read_to_end(&mut bytes).map(|_| bytes)
    };

    for name in names::snapshots(&directory.list().unwrap()) {
        let read = snapshot::read(&directory, name, &read_all).unwrap();
        let (description, bytes) = read.unwrap();
        snapshot::remove(&directory, name).unwrap();
        snapshot::write(&directory, &description, name.time_ms, |name| {
            snapshot::write_data(&directory, name, &bytes, false)
        })
        .unwrap();
    }
}

/// A stopped node, and the data of its newest snapshot.
fn with_snapshot(compress: bool) -> (Lone, PathBuf) {
    let lone = Lone::make(|builder| builder.snapshot_threshold(8).snapshot_trailing(8));
    lone.node.start().unwrap();
    force_checkpoint(slice::from_ref(&lone.node));
    lone.node.stop().unwrap();
    if !compress {
        decompress_snapshots(&lone.path());
    }

    let index = |path: &PathBuf| {
        let name = path.to_str().unwrap();
        name.rsplit('-').nth(1).unwrap().parse::<u64>().unwrap()
    };
    let newest = files(&lone.path(), ".meta").into_iter().max_by_key(index);
    (lone, newest.unwrap().with_extension(""))
}

#[test]
fn changed_or_cut_snapshot_is_named_and_not_served() {
    for compress in [true, false] {
        let (lone, data) = with_snapshot(compress);
        let name = data.file_name().unwrap().to_str().unwrap();
        let good = fs::read(&data).unwrap();
        let mut changed = good.clone();
        changed[good.len() - 10] ^= 1;
        for bad in [&changed, &good[..good.len() - 8]] {
            fs::write(&data, bad).unwrap();
            let (status, said) = doctor(&lone.path());
            assert!(status == Some(2) && said.contains(name), "{said}");
            let said = lone.refused();
            assert!(said.contains(name), "{said}");
        }
        fs::write(&data, good).unwrap();
        let (status, said) = doctor(&lone.path());
        assert!(
            status == Some(0) && said.contains("nothing is wrong"),
            "{said}"
        );
    }
}

#[test]
fn snapshot_without_checksum_opens_and_is_not_called_checked() {
    let (lone, _) = with_snapshot(false);
    for checksum in files(&lone.path(), "checksum-") {
        fs::remove_file(checksum).unwrap();
    }
    let (status, said) = doctor(&lone.path());
    assert_eq!(status, Some(0), "{said}");
    assert!(
        said.contains("not checked") && !said.contains("nothing is wrong"),
        "{said}"
    );
    lone.node.start().unwrap();
    assert_eq!(lone.count(), 40);
}

#[test]
fn empty_snapshot_is_not_taken_for_an_empty_log() {
    let (lone, _) = with_snapshot(true);
    for meta in files(&lone.path(), ".meta") {
        fs::write(meta.with_extension(""), "").unwrap();
    }
    for segment in segments(&lone.path()) {
        fs::remove_file(segment).unwrap();
    }
    let said = lone.refused();
    assert!(said.contains("is empty"), "{said}");
}

#[test]
fn incomplete_snapshot_is_rejected() {
    let few = |builder: NodeBuilder| {
        let builder = builder.option("snapshot_threshold", 8);
        builder.option("snapshot_trailing", 8)
    };
    let lone = Lone::make(few);
    let all = files(&lone.path(), "snapshot-");
    let saved: Vec<_> = all.iter().map(|path| fs::read(path).unwrap()).collect();
    for meta in [true, false] {
        for path in &all {
            if path.extension().is_some() == meta {
                fs::remove_file(path).unwrap();
            }
        }
        let said = lone.refused();
        assert!(said.contains("is missing, and the log"), "{said}");
        for (path, bytes) in all.iter().zip(&saved) {
            fs::write(path, bytes).unwrap();
        }
    }
    for path in &all {
        fs::remove_file(path).unwrap();
    }
    let said = lone.refused();
    assert!(said.contains("first index should have been 1"), "{said}");
    for (path, bytes) in all.iter().zip(&saved) {
        fs::write(path, bytes).unwrap();
    }
    lone.node.start().unwrap();
    assert_eq!(lone.count(), 40);
}

/// Kills a node and flips a bit in its open segment. The position is relative to the last used
/// byte.
fn kill_and_flip(node: &Node, directory: &Path, place: impl Fn(usize) -> usize) -> PathBuf {
    let pid = Pid::from_raw(i32::try_from(node.pid().unwrap()).unwrap());
    kill(pid, Signal::SIGKILL).unwrap();
    await_that("the node is gone", || {
        (!node.is_running()).then_some(()).ok_or(())
    })
    .unwrap();
    let open = files(directory, "open-").into_iter().find(|path| {
        let used = fs::read(path).unwrap();
        let last = used.iter().rposition(|byte| *byte != 0).unwrap_or(0);
        if last > 0 {
            flip(path, used.len() - place(last));
        }
        last > 0
    });
    open.unwrap()
}

/// Creates a killed node with twenty more rows in its open segment, which has a wrong bit in the
/// middle.
fn killed() -> (Lone, PathBuf) {
    let lone = Lone::make(|builder| builder);
    lone.node.start().unwrap();
    fill(&mut connect(lone.node.address()), 20);
    let open = kill_and_flip(&lone.node, &lone.path(), |last| last / 2);
    (lone, open)
}

#[test]
fn single_voter_does_not_start_with_a_flipped_bit() {
    let (lone, open) = killed();
    let said = lone.refused();
    let name = open.file_name().unwrap().to_str().unwrap();
    assert!(
        said.contains(name) && said.contains("whole entries follow"),
        "{said}"
    );
}

/// Starts three voters with forty rows, and damages the data of a stopped follower.
fn damaged_member(options: impl Fn(NodeBuilder) -> NodeBuilder) -> (Cluster, usize, PathBuf) {
    let cluster = Cluster::start_with(Path::new(EXECUTABLE), 3, options).unwrap();
    let leader = cluster.wait_for_leader().unwrap();
    fill(&mut connect(&cluster.addresses().join(",")), 40);
    cluster.wait_until_caught_up("app").unwrap();
    let victim = (leader + 1) % 3;
    cluster.stop_node(victim).unwrap();
    let directory = cluster.directory().join(format!("n{victim}"));
    flip(&segments(&directory).pop().unwrap(), 20);
    (cluster, victim, directory)
}

#[test]
fn damaged_member_rejoins_with_new_id() {
    let (cluster, victim, directory) = damaged_member(|builder| builder);
    let node = cluster.node(victim);
    let (events, before) = (node.events(), node.id());
    cluster.start_node(victim).unwrap();
    let said = warning(&events, "data_damaged");
    assert!(said.contains("wrong sum"), "{said}");
    cluster.wait_for_voters(3).unwrap();
    cluster.wait_until_caught_up("app").unwrap();
    assert_ne!(node.id(), before);
    assert_eq!(count(&mut connect(node.address())), 40);
    let aside = files(cluster.directory(), ".damaged-");
    assert_eq!(aside.len(), 1);
    assert!(!segments(&aside[0]).is_empty());
    assert!(files(&directory, "corrupt-").is_empty());
}

#[test]
fn damaged_member_on_a_mounted_volume_rejoins() {
    needs::user_namespaces();
    let (cluster, victim, directory) = damaged_member(|builder| builder);
    let (script, volume) = (cluster.directory().join("mounted"), directory.display());
    let mount = format!("mount --bind {volume} {volume}");
    let text = format!(
        "#!/bin/sh\nexec unshare -rm sh -c '{mount} && exec {EXECUTABLE} \"$@\"' sh \"$@\"\n"
    );
    fs::write(&script, text).unwrap();
    fs::set_permissions(&script, fs::Permissions::from_mode(0o755)).unwrap();
    let builder = Node::builder(cluster.address(victim), &directory).executable(script);
    let node = builder.no_unix_socket().start().unwrap();
    assert_ne!(node.id(), cluster.node(victim).id());
    cluster.wait_for_voters(3).unwrap();
    let aside = files(&directory, "damaged-");
    assert!(
        aside.len() == 1 && !segments(&aside[0]).is_empty(),
        "{aside:?}"
    );
}

#[test]
fn member_never_starts_with_the_rest_of_an_interrupted_move() {
    let (cluster, victim, directory) = damaged_member(|builder| builder);
    // Without its damaged end, the log looks complete.
    let (last, moved) = (
        segments(&directory).pop().unwrap(),
        directory.join("damaged.part"),
    );
    fs::create_dir(&moved).unwrap();
    fs::rename(&last, moved.join(last.file_name().unwrap())).unwrap();
    let before = cluster.node(victim).id();
    cluster.start_node(victim).unwrap();
    assert_ne!(cluster.node(victim).id(), before);
    assert!(!moved.exists());
}

/// Kills one of three nodes, a follower with an open segment, and flips a bit in it while the
/// others continue. Returns its warning after the next start, and true if it has kept its id.
fn flipped_follower(place: impl Fn(usize) -> usize) -> (Option<String>, bool) {
    let cluster = Cluster::start(Path::new(EXECUTABLE), 3).unwrap();
    let leader = cluster.wait_for_leader().unwrap();
    let mut client = connect(&cluster.addresses().join(","));
    fill(&mut client, 40);
    cluster.wait_until_caught_up("app").unwrap();
    let victim = (leader + 1) % 3;
    let (node, before) = (cluster.node(victim), cluster.node(victim).id());
    let directory = cluster.directory().join(format!("n{victim}"));
    kill_and_flip(node, &directory, place);
    fill(&mut client, 20);
    let events = node.events();
    cluster.start_node(victim).unwrap();
    cluster.wait_for_voters(3).unwrap();
    cluster.wait_until_caught_up("app").unwrap();
    // As the leader it must have every acknowledged row.
    let mut admin = Admin::new(&Config::parse(&cluster.addresses().join(",")).unwrap());
    await_that("the damaged one leads", || {
        // Another node may be the leader or be elected meanwhile.
        let moved = admin.transfer(Some(node.id()));
        match cluster.wait_for_leader().unwrap() {
            leads if leads == victim => Ok(()),
            leads => Err((leads, moved)),
        }
    })
    .unwrap();
    assert_eq!(count(&mut connect(node.address())), 60);
    let said = events.try_iter().find_map(|event| match event {
        Event::Control(FromNode::Warn { code, text, .. }) if code == "data_damaged" => Some(text),
        _ => None,
    });
    (said, node.id() == before)
}

#[test]
fn follower_with_flipped_bit_resynchronises() {
    // Complete entries follow the wrong bit, so this is damage: the node joins again without its
    // data.
    let (said, same) = flipped_follower(|last| last / 2);
    let said = said.unwrap();
    assert!(said.contains("whole entries follow"), "{said}");
    assert!(!same);
}

#[test]
fn follower_with_incomplete_entry_catches_up() {
    // Nothing follows, as after a power failure during a write.
    let (said, same) = flipped_follower(|last| last);
    assert!(said.is_none() == same, "{said:?}");
}

#[test]
fn on_damage_fail_keeps_data() {
    let fail = |builder: NodeBuilder| builder.option("on_damage", "fail");
    let (cluster, victim, directory) = damaged_member(fail);
    let before = contents(&directory);
    let error = cluster.node(victim).start().unwrap_err();
    let said = text(&error, Stage::DataDir);
    assert!(
        said.contains("on_damage") && said.contains("wrong sum"),
        "{said}"
    );
    assert_eq!(contents(&directory), before);
    assert!(files(cluster.directory(), ".damaged-").is_empty());
}

#[test]
fn damaged_member_without_leader_keeps_data() {
    let (cluster, victim, directory) = damaged_member(|builder| builder);
    for other in (0..3).filter(|index| *index != victim) {
        cluster.kill(other).unwrap();
    }
    let before = contents(&directory);
    let error = cluster.node(victim).start().unwrap_err();
    let said = text(&error, Stage::DataDir);
    assert!(said.contains("no other member is the leader"), "{said}");
    assert_eq!(contents(&directory), before);
    assert!(files(cluster.directory(), ".damaged-").is_empty());
}
