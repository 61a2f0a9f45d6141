//! Disasters: nodes are lost permanently, addresses change, directories are mixed up or damaged.

#![expect(
    clippy::unwrap_used,
    reason = "helpers of tests fail by panicking, too"
)]

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::Duration;
use std::{fs, slice};

use dqlite::blocking::Connection;
use dqlite::{Config, Node};
use dqlite_testkit::certificates::Authority;
use dqlite_testkit::{Cluster, ports};
use serde_json::Value;
use tempfile::TempDir;

use crate::fixtures::checkpoint::force_checkpoint;

const EXECUTABLE: &str = env!("CARGO_BIN_EXE_dqlite");
const TIMEOUT: Duration = Duration::from_mins(1);

fn run(words: &[&str]) -> Output {
    let mut command = Command::new(EXECUTABLE);
    command.args(words);
    command.output().unwrap()
}

/// Runs a command that must end with this status, and returns its output.
fn expect(status: i32, words: &[&str]) -> String {
    let output = run(words);
    let text = [output.stdout, output.stderr].concat();
    let text = String::from_utf8(text).unwrap();
    assert_eq!(output.status.code(), Some(status), "{words:?}: {text}");
    text
}

fn json(status: i32, words: &[&str]) -> Value {
    let output = run(words);
    assert_eq!(output.status.code(), Some(status), "{words:?}: {output:?}");
    serde_json::from_slice(&output.stdout).unwrap()
}

fn connect(address: &str) -> Connection {
    let mut config = Config::parse(address).unwrap().with_database("app");
    config.connect_timeout = TIMEOUT;
    Connection::open(&config).unwrap()
}

fn fill(address: &str, rows: i64) {
    let mut connection = connect(address);
    let sql = "CREATE TABLE IF NOT EXISTS numbers (n INTEGER PRIMARY KEY AUTOINCREMENT)";
    connection.execute(sql, ()).unwrap();
    for _ in 0..rows {
        let sql = "INSERT INTO numbers DEFAULT VALUES";
        connection.execute(sql, ()).unwrap();
    }
}

fn count(address: &str) -> i64 {
    let row = connect(address).query_one("SELECT count(*) FROM numbers", ());
    row.and_then(|row| row.get(0)).unwrap()
}

fn directory(cluster: &Cluster, index: usize) -> PathBuf {
    cluster.directory().join(format!("n{index}"))
}

fn text(path: &Path) -> &str {
    path.to_str().unwrap()
}

/// Everything in a directory.
fn contents(directory: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let entries = fs::read_dir(directory).unwrap();
    let files = entries.map(|entry| entry.unwrap().path());
    files
        .filter(|path| path.is_file())
        .map(|path| (path.clone(), fs::read(path).unwrap()))
        .collect()
}

/// Three nodes with rows on all disks, all killed.
fn dead_cluster(rows: i64) -> Cluster {
    let cluster = Cluster::start(EXECUTABLE.as_ref(), 3).unwrap();
    let leader = cluster.wait_for_leader().unwrap();
    fill(&cluster.address(leader), rows);
    cluster.wait_until_caught_up("app").unwrap();
    for index in 0..3 {
        cluster.kill(index).unwrap();
    }
    cluster
}

/// A stopped node with the options of `builder`.
fn node(address: &str, directory: &Path) -> Node {
    Node::builder(address, directory)
        .executable(EXECUTABLE)
        .restart(false)
        .build()
        .unwrap()
}

/// A stopped node that is alone in its cluster and has some rows.
fn lone_directory(rows: i64) -> (TempDir, PathBuf, String) {
    let place = tempfile::tempdir().unwrap();
    let path = place.path().join("n");
    let address = ports::free_address().unwrap();
    let node = node(&address, &path);
    node.start().unwrap();
    fill(&address, rows);
    node.stop().unwrap();
    (place, path, address)
}

#[test]
fn last_node_of_three_continues_with_all_rows_and_new_nodes_join() {
    let cluster = dead_cluster(50);
    fs::remove_dir_all(directory(&cluster, 0)).unwrap();
    let path = directory(&cluster, 2);
    let before = contents(&path);
    let plan = json(0, &["recover", text(&path), "--json"]);
    assert_eq!(plan["applied"], false);
    assert_eq!((&plan["voters"], &plan["compared"]), (&3.into(), &1.into()));
    assert_eq!(plan["may_miss_writes"], true);
    let advice = expect(0, &["recover", text(&path)]);
    assert!(advice.contains("a continuous backup can have"), "{advice}");
    assert_eq!(contents(&path), before, "a plan changes nothing");

    let done = json(0, &["recover", text(&path), "--apply", "--json"]);
    let kept = Path::new(done["kept"][0].as_str().unwrap());
    let kept: Vec<_> = contents(kept).into_values().collect();
    assert_eq!(kept, before.into_values().collect::<Vec<_>>());
    cluster.start_node(2).unwrap();
    assert_eq!(count(&cluster.address(2)), 50);
    // A new machine, and one with old data that must not be used any more.
    let recovered = cluster.address(2);
    let old = directory(&cluster, 1);
    let words = ["recover", text(&old), "--join", &recovered, "--apply"];
    expect(0, &words);
    for new in [0, 1] {
        cluster.start_node(new).unwrap();
    }
    cluster.wait_for_voters(3).unwrap();
    fill(&cluster.address(0), 1);
    cluster.wait_until_caught_up("app").unwrap();
    assert_eq!(count(&cluster.address(1)), 51);
}

#[test]
fn lost_nodes_that_come_back_do_not_change_the_recovered_one() {
    let cluster = dead_cluster(5);
    expect(0, &["recover", text(&directory(&cluster, 2)), "--apply"]);
    cluster.start_node(2).unwrap();
    let recovered = cluster.address(2);
    fill(&recovered, 10);
    for old in [0, 1] {
        cluster.start_node(old).unwrap();
    }
    // They find the new cluster in their list, or lead each other.
    cluster.wait_for_leader_but(Some(2)).ok();
    assert_eq!(count(&recovered), 15);
    fill(&recovered, 1);
    assert_eq!(count(&recovered), 16);
}

#[test]
fn changed_addresses_are_repaired_in_all_directories() {
    let cluster = dead_cluster(20);
    let new: Vec<String> = (0..3).map(|_| ports::free_address().unwrap()).collect();
    let directories: Vec<PathBuf> = (0..3).map(|index| directory(&cluster, index)).collect();
    let mut words = vec!["recover".to_owned(), "--apply".to_owned()];
    for (index, new) in new.iter().enumerate() {
        words.push(text(&directories[index]).to_owned());
        words.push(format!("--readdress={}={new}", cluster.address(index)));
    }
    expect(0, &words.iter().map(String::as_str).collect::<Vec<_>>());
    let nodes: Vec<Node> = new
        .iter()
        .zip(&directories)
        .map(|(address, directory)| node(address, directory))
        .collect();
    for node in &nodes {
        node.start().unwrap();
    }
    for node in &nodes {
        node.wait_fault_tolerant(1, TIMEOUT).unwrap();
    }
    assert_eq!(count(&new[1]), 20);
    let output = expect(
        64,
        &["recover", text(&directories[0]), "--readdress=h9:1=h8:1"],
    );
    assert!(output.contains("no node has the address h9:1"), "{output}");
}

#[test]
fn most_advanced_of_several_directories_is_recovered() {
    let cluster = Cluster::start(EXECUTABLE.as_ref(), 3).unwrap();
    let leader = cluster.wait_for_leader().unwrap();
    fill(&cluster.address(leader), 5);
    cluster.wait_until_caught_up("app").unwrap();
    let behind = (leader + 1) % 3;
    cluster.kill(behind).unwrap();
    fill(&cluster.address(leader), 5);
    cluster.wait_until_caught_up("app").unwrap();
    let ahead = (leader + 2) % 3;
    cluster.kill(leader).unwrap();
    cluster.kill(ahead).unwrap();
    let (ahead, behind) = (directory(&cluster, ahead), directory(&cluster, behind));
    let words = ["recover", text(&behind), text(&ahead), "--json"];
    let plan = json(0, &words);
    assert_eq!(plan["recovers"], text(&ahead));
    assert_eq!(plan["may_miss_writes"], false);
    assert_eq!(plan["needed"], false, "two of three nodes need no recovery");
    let refusal = expect(5, &["recover", text(&behind), text(&ahead), "--apply"]);
    assert!(refusal.contains("2 of 3 voters"), "{refusal}");
}

#[test]
fn directories_that_do_not_belong_together_are_refused() {
    let (_one, one, _) = lone_directory(3);
    let (_two, two, _) = lone_directory(3);
    let text_of = expect(5, &["recover", text(&one), text(&two)]);
    assert!(text_of.contains("different clusters"), "{text_of}");

    let cluster = dead_cluster(3);
    let (first, second) = (directory(&cluster, 0), directory(&cluster, 1));
    expect(0, &["recover", text(&first), "--apply"]);
    let again = expect(5, &["recover", text(&first), "--apply"]);
    assert!(again.contains("need no recovery"), "{again}");
    let mixed = expect(5, &["recover", text(&first), text(&second)]);
    assert!(mixed.contains("was recovered before"), "{mixed}");
}

#[test]
fn directory_in_use_is_refused() {
    let place = tempfile::tempdir().unwrap();
    let node = node(&ports::free_address().unwrap(), &place.path().join("n"));
    node.start().unwrap();
    let path = place.path().join("n");
    let pid = format!("pid {}", node.pid().unwrap());
    for command in ["recover", "doctor"] {
        let refusal = expect(5, &[command, text(&path)]);
        assert!(refusal.contains(&pid), "{refusal}");
    }
    node.stop().unwrap();
    let report = json(0, &["doctor", text(&path), "--json"]);
    assert_eq!(report["address"], node.address());
    assert_eq!(report["members"][0]["role"], "voter");
}

#[test]
fn doctor_checks_certificate_and_members() {
    let cluster = dead_cluster(1);
    let path = directory(&cluster, 0);
    let place = tempfile::tempdir().unwrap();
    let (authority, ca) = (Authority::new("cluster"), place.path().join("ca.pem"));
    authority.write(&ca).unwrap();
    let check = |names: &[&str], more: &[&str]| {
        let own = authority.issue(names).write(place.path(), "own").unwrap();
        let files = [
            "--ca",
            text(&ca),
            "--cert",
            text(&own.cert),
            "--key",
            text(&own.key),
        ];
        let words = [&["doctor", text(&path)], &files[..], more].concat();
        let output = run(&words);
        let text = String::from_utf8(output.stdout).unwrap();
        (output.status.code(), text)
    };
    assert_eq!(check(&["127.0.0.1"], &[]).0, Some(0));
    let (status, report) = check(&["db.example"], &[]);
    assert!(
        status == Some(1) && report.contains("the others dial 127.0.0.1"),
        "{report}"
    );
    let (status, report) = check(&["127.0.0.1"], &["--network"]);
    assert!(
        status == Some(1) && report.contains("cannot be reached"),
        "{report}"
    );
    assert!(report.contains(&cluster.address(2)), "{report}");
}

#[test]
fn readable_part_of_a_damaged_log_is_salvaged() {
    let (_place, path, address) = lone_directory(40);
    let mut segments: Vec<PathBuf> = contents(&path).into_keys().collect();
    segments.retain(|path| path.to_string_lossy().contains("-0000"));
    let last = segments.last().unwrap();
    let mut bytes = fs::read(last).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 0x10;
    fs::write(last, bytes).unwrap();

    let report = expect(2, &["doctor", text(&path)]);
    assert!(report.contains("damage"), "{report}");
    let refusal = expect(2, &["recover", text(&path), "--apply"]);
    assert!(refusal.contains("--salvage"), "{refusal}");
    expect(0, &["recover", text(&path), "--apply", "--salvage"]);
    let node = node(&address, &path);
    node.start().unwrap();
    let rows = count(&address);
    assert!((1..40).contains(&rows), "{rows}");
    fill(&address, 1);
    assert_eq!(count(&address), rows + 1);
}

/// A stopped node with 100 rows, two snapshots, and the log since the older one.
fn directory_with_snapshots() -> (TempDir, PathBuf, String) {
    let place = tempfile::tempdir().unwrap();
    let path = place.path().join("n");
    let address = ports::free_address().unwrap();
    let node = Node::builder(&address, &path)
        .executable(EXECUTABLE)
        .snapshot_threshold(20)
        .snapshot_trailing(60)
        .build()
        .unwrap();
    node.start().unwrap();
    fill(&address, 100);
    force_checkpoint(slice::from_ref(&node));
    node.stop().unwrap();
    (place, path, address)
}

/// Its last index and its file.
fn newest_snapshot(directory: &Path) -> (u64, PathBuf) {
    let mut snapshots: Vec<PathBuf> = contents(directory).into_keys().collect();
    snapshots.retain(|path| text(path).contains("snapshot-") && path.extension().is_none());
    assert_eq!(snapshots.len(), 2);
    let index = |path: &PathBuf| {
        text(path)
            .rsplit('-')
            .nth(1)
            .unwrap()
            .parse::<u64>()
            .unwrap()
    };
    let snapshots = snapshots.into_iter().map(|path| (index(&path), path));
    snapshots.max().unwrap()
}

#[test]
fn older_snapshot_and_log_replace_a_damaged_snapshot_and_info_yaml() {
    let (_place, path, address) = directory_with_snapshots();
    let node = node(&address, &path);
    fs::write(newest_snapshot(&path).1, b"damaged").unwrap();
    fs::remove_file(path.join("info.yaml")).unwrap();

    expect(2, &["doctor", text(&path)]);
    let plan = json(0, &["recover", text(&path), "--json"]);
    assert_eq!(plan["may_miss_writes"], false, "{plan}");
    expect(0, &["recover", text(&path), "--apply", "--salvage"]);
    node.start().unwrap();
    assert_eq!(count(&address), 100);
    node.stop().unwrap();
}

#[test]
fn interrupted_truncation_is_no_damage_and_is_recovered() {
    let (_place, path, address) = lone_directory(5);
    // A truncation writes the batches that stay, here the first one, before it removes the segment.
    let is_second = |(file, _): &(PathBuf, _)| text(file).contains("0002-0000");
    let (_, bytes) = contents(&path).into_iter().find(is_second).unwrap();
    let entry_bytes = u32::from_le_bytes(bytes[36..40].try_into().unwrap()) as usize;
    let copy = path.join("0000000000000002-0000000000000002");
    fs::write(copy, &bytes[..40 + entry_bytes]).unwrap();

    let before = contents(&path);
    expect(0, &["doctor", text(&path)]);
    assert_eq!(contents(&path), before);
    expect(0, &["recover", text(&path), "--apply", "--force"]);
    let node = node(&address, &path);
    node.start().unwrap();
    assert_eq!(count(&address), 5);
}

#[test]
fn log_that_a_snapshot_replaces_counts_only_if_the_snapshot_is_damaged() {
    let (_place, path, address) = directory_with_snapshots();
    let end = |status| json(status, &["doctor", text(&path), "--json"])["log_end"]["index"].clone();
    let (old_end, (index, own)) = (end(0), newest_snapshot(&path));
    // A later leader has sent a snapshot, and the node has crashed before it removed its own log.
    // A leader replaces only entries that are not committed.
    fs::remove_file(path.join("tmp-committed")).unwrap();
    let sent = path.join(format!("snapshot-9-{}-1", index - 1));
    for extension in ["", "meta"] {
        fs::rename(
            own.with_extension(extension),
            sent.with_extension(extension),
        )
        .unwrap();
    }
    assert_eq!(end(0), index - 1);

    let node = node(&address, &path);
    for file in [sent.with_extension("meta"), sent.clone()] {
        let intact = fs::read(&file).unwrap();
        fs::write(&file, &intact[..intact.len() - 1]).unwrap();
        let refusal = node.start().unwrap_err().to_string();
        assert!(refusal.contains("snapshot-9-"), "{refusal}");
        assert_eq!(end(2), old_end);
        fs::write(file, intact).unwrap();
    }

    fs::write(&sent, b"damaged").unwrap();
    assert_eq!(end(2), old_end);
    expect(0, &["recover", text(&path), "--apply", "--salvage"]);
    node.start().unwrap();
    assert_eq!(count(&address), 100);
}
