//! Nodes that meet another cluster, a wrong recipient, or the future of their own old copy.

#![expect(
    clippy::unwrap_used,
    reason = "helpers of tests fail by panicking, too"
)]

use std::fs;
use std::io::{self, Write as _};
use std::net::TcpStream;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use dqlite::blocking::Connection;
use dqlite::{Config, Consistency, Node, NodeBuilder};
use dqlite_client::admin::blocking::probe;
use dqlite_control::State;
use dqlite_proto::{Request, Role};
use dqlite_testkit::cluster::{CLUSTER_TIMEOUT, await_that};
use dqlite_testkit::{Cluster, ports, raw_client};

const EXECUTABLE: &str = env!("CARGO_BIN_EXE_dqlite");

fn three(options: impl Fn(NodeBuilder) -> NodeBuilder) -> Cluster {
    let options = |builder: NodeBuilder| options(builder.option("handover_timeout", 0));
    Cluster::describe(Path::new(EXECUTABLE), 3, options).unwrap()
}

fn start_all(cluster: &Cluster) {
    for node in cluster.nodes() {
        node.start().unwrap();
    }
    cluster.wait_for_voters(3).unwrap();
}

/// A node with the address and the directory of this one, and no list.
fn like(node: &Node) -> NodeBuilder {
    let builder = Node::builder(node.address(), node.data_dir());
    let builder = builder.executable(EXECUTABLE).restart(false);
    builder.ready_grace(Duration::ZERO)
}

fn config(addresses: &[String]) -> Config {
    let config = Config::parse(&addresses.join(",")).unwrap();
    let mut config = config.with_database("app");
    config.connect_timeout = CLUSTER_TIMEOUT;
    config
}

/// Adds rows, each in an entry of its own.
fn insert(addresses: &[String], rows: usize) {
    let mut connection = Connection::open(&config(addresses)).unwrap();
    let create = "CREATE TABLE IF NOT EXISTS t (x)";
    connection.execute(create, ()).unwrap();
    for _ in 0..rows {
        connection.execute("INSERT INTO t VALUES (1)", ()).unwrap();
    }
}

fn count(config: &Config) -> dqlite::Result<i64> {
    let row = Connection::open(config)?.query_one("SELECT count(*) FROM t", ());
    row?.get(0)
}

fn status(node: &Node) -> serde_json::Value {
    node.status(CLUSTER_TIMEOUT).unwrap()
}

fn cluster_id(node: &Node) -> String {
    let id = || status(node)["node"]["cluster_id"].as_str().map(Into::into);
    await_that("an id", || id().ok_or("null")).unwrap()
}

fn copy_directory(from: &Path, to: &Path) {
    let _ = fs::remove_dir_all(to);
    fs::create_dir(to).unwrap();
    for entry in fs::read_dir(from).unwrap().map(Result::unwrap) {
        if entry.file_type().unwrap().is_file() {
            fs::copy(entry.path(), to.join(entry.file_name())).unwrap();
        }
    }
}

/// Waits until the node gives this reason, and checks that it serves nobody.
fn assert_refuses(node: &Node, reason: &str) {
    let says = || Some(node.why()).filter(|why| why.contains(reason));
    await_that(reason, || says().ok_or(node.why())).unwrap();
    assert_eq!(node.state(), State::NoLeader);
    assert!(!node.is_leader());
    let mut only = config(&[node.address().to_owned()]);
    only.connect_timeout = Duration::from_secs(1);
    let error = count(&only).unwrap_err();
    assert!(error.to_string().contains(reason), "{error}");
    let check = ["healthcheck", node.address()];
    let said = Command::new(EXECUTABLE).args(check).output().unwrap();
    assert!(String::from_utf8_lossy(&said.stderr).contains(reason));
    // An operator can still ask it.
    let view = probe(&only, &only.hosts[0], Instant::now() + CLUSTER_TIMEOUT).unwrap();
    assert!(view.leader.is_none() && !view.members.is_empty());
    let mut client = raw_client::RawClient::dial(node.address()).unwrap();
    client.ask(&Request::open_locally("app")).unwrap();
    let refusal = format!("{:?}", client.query("SELECT 1"));
    assert!(refusal.contains(reason), "{refusal}");
}

/// Does what the reason advises.
fn assert_rejoins_empty(cluster: &Cluster, index: usize) {
    let (node, other) = (cluster.node(index), cluster.node((index + 1) % 3));
    node.stop().unwrap();
    fs::remove_dir_all(node.data_dir()).unwrap();
    let node = like(node).cluster(cluster.addresses()).start().unwrap();
    let votes = || (node.role() == Some(Role::Voter)).then_some(());
    await_that("a new voter", || votes().ok_or(node.why())).unwrap();
    assert_eq!(cluster_id(&node), cluster_id(other));
}

#[test]
fn all_members_have_one_id_that_no_client_sees_as_a_database() {
    let cluster = three(|builder| builder.option("voters", 1).option("standbys", 1));
    for node in cluster.nodes() {
        node.start().unwrap();
    }
    let id = cluster_id(cluster.node(0));
    for node in cluster.nodes() {
        assert_eq!(cluster_id(node), id);
        assert_eq!(status(node)["databases"], serde_json::json!([]));
    }
    let first = cluster.node(0);
    assert!(raw_client::dump(first.address(), "dqlite-internal").is_err());
    let internal = config(&cluster.addresses()).with_database("dqlite-internal");
    let error = Connection::open(&internal).map(drop).unwrap_err();
    assert!(error.to_string().contains("it is reserved"), "{error}");
    // The file is only a copy of what the log has.
    first.stop().unwrap();
    fs::remove_file(first.data_dir().join("cluster-id")).unwrap();
    first.start().unwrap();
    assert_eq!(cluster_id(first), id);
}

#[test]
fn old_copy_of_a_lone_voter_serves_nobody() {
    let cluster = three(|builder| builder);
    let (first, image) = (cluster.node(0), cluster.directory().join("image"));
    let alone = like(first).start().unwrap();
    insert(&cluster.addresses()[..1], 0);
    alone.stop().unwrap();
    copy_directory(first.data_dir(), &image);
    // It starts although its listed peers are down.
    first.start().unwrap();
    insert(&cluster.addresses()[..1], 20);
    cluster.start_node(1).unwrap();
    cluster.start_node(2).unwrap();
    cluster.wait_for_voters(3).unwrap();
    first.stop().unwrap();
    copy_directory(&image, first.data_dir());

    first.start().unwrap();
    // Not even in its first moments.
    let mut client = raw_client::RawClient::dial(first.address()).unwrap();
    client.open_database("app");
    let refusal = format!("{:?}", client.exec("INSERT INTO t VALUES (1)"));
    assert!(refusal.contains("old copy"), "{refusal}");
    assert_refuses(first, "old copy");
    assert_eq!(count(&config(&cluster.addresses())).unwrap(), 20);
    assert_rejoins_empty(&cluster, 0);
}

#[test]
fn old_copy_of_a_follower_catches_up_without_an_election() {
    let cluster = three(|builder| builder);
    start_all(&cluster);
    insert(&cluster.addresses(), 0);
    let follower = cluster.node((cluster.wait_for_leader().unwrap() + 1) % 3);
    let image = cluster.directory().join("image");
    follower.stop().unwrap();
    copy_directory(follower.data_dir(), &image);
    follower.start().unwrap();
    insert(&cluster.addresses(), 20);
    cluster.wait_until_caught_up("app").unwrap();
    follower.stop().unwrap();
    copy_directory(&image, follower.data_dir());
    follower.start().unwrap();
    cluster.wait_until_caught_up("app").unwrap();
    follower.wait_ready(CLUSTER_TIMEOUT).unwrap();
}

#[test]
fn second_cluster_of_the_first_node_stands_apart_and_harms_nobody() {
    let cluster = three(|builder| builder);
    start_all(&cluster);
    insert(&cluster.addresses(), 1);
    let (first, id) = (cluster.node(0), cluster_id(cluster.node(1)));
    for node in cluster.nodes() {
        node.stop().unwrap();
    }
    fs::remove_dir_all(first.data_dir()).unwrap();
    let founder = like(first).cluster(cluster.addresses());
    let founder = founder.option("initial_state", "new").start().unwrap();
    // Its log is the longer one.
    insert(&cluster.addresses()[..1], 20);
    assert_ne!(cluster_id(&founder), id);

    // Without a majority of its own, the member does not take the founder for its leader.
    cluster.start_node(1).unwrap();
    assert_refuses(&founder, &format!("is in cluster {id}"));
    cluster.start_node(2).unwrap();
    let ready = cluster.node(1).wait_ready(CLUSTER_TIMEOUT);
    let statuses = || [1, 2].map(|index| status(cluster.node(index)).to_string());
    assert!(ready.is_ok(), "{ready:?}: {:#?}", statuses());
    assert_eq!(count(&config(&cluster.addresses())).unwrap(), 1);

    // Without a list it hears of its former cluster when the leader calls.
    founder.stop().unwrap();
    let admin = ports::free_address().unwrap();
    let unlisted = like(first).option("admin_address", admin.as_str());
    let unlisted = unlisted.start().unwrap();
    assert_refuses(&unlisted, &format!("is in cluster {id}"));
    let mut probe = TcpStream::connect(&admin).unwrap();
    let request = format!("GET /readyz?noleader HTTP/1.0\r\nHost: {admin}\r\n\r\n");
    probe.write_all(request.as_bytes()).unwrap();
    let page = io::read_to_string(probe).unwrap();
    assert!(page.contains(" 503 ") && page.contains(&id), "{page}");
    unlisted.stop().unwrap();
    assert_rejoins_empty(&cluster, 0);
}

#[test]
fn streams_to_a_wrong_recipient_are_refused() {
    let cluster = three(|builder| builder);
    start_all(&cluster);
    insert(&cluster.addresses(), 1);
    for node in cluster.nodes() {
        node.stop().unwrap();
    }
    // Each address leads to the neighbour, as a stale name would.
    let misplaced = |index: usize| {
        let builder = like(cluster.node(index)).cluster(cluster.addresses());
        let builder = builder.bind_address(&cluster.address((index + 1) % 3));
        builder.start().unwrap()
    };
    let nodes = [0, 1, 2].map(misplaced);
    for node in &nodes {
        await_that("refused streams", || {
            let refused = status(node)["guard"]["peer"].as_u64();
            (refused >= Some(3)).then_some(()).ok_or(refused)
        })
        .unwrap();
    }
    for node in nodes {
        assert!(node.is_running() && node.leader().is_none());
        node.stop().unwrap();
    }
    start_all(&cluster);
    assert_eq!(count(&config(&cluster.addresses())).unwrap(), 1);
}

#[test]
fn new_member_drops_an_entry_that_was_never_committed() {
    let snapshots = |builder: NodeBuilder| {
        let builder = builder.option("snapshot_threshold", 4);
        builder.option("snapshot_trailing", 4)
    };
    // The leader goes on for some seconds without a majority.
    let options = |builder| snapshots(builder).option("network_latency_ms", 100);
    let cluster = three(options);
    start_all(&cluster);
    insert(&cluster.addresses(), 20);
    let (address, path) = (ports::free_address().unwrap(), cluster.directory());
    let new = Node::builder(&address, path.join("new")).executable(EXECUTABLE);
    let new = options(new).cluster(cluster.addresses()).start().unwrap();
    let local = config(&[address]).with_consistency(Consistency::Local);
    let has_data = || raw_client::dump(new.address(), "app").map_err(|it| it.to_string());
    await_that("the snapshot", has_data).unwrap();

    let leader = cluster.wait_for_leader().unwrap();
    let mut writer = raw_client::RawClient::open(&cluster.address(leader), "app").unwrap();
    // A transaction cannot begin without the lease.
    assert!(writer.exec("BEGIN; INSERT INTO t VALUES (1)").is_success());
    let followers = [1, 2].map(|distance| (leader + distance) % 3);
    for follower in followers {
        cluster.kill(follower).unwrap();
    }
    let stored = |node: &Node| status(node)["raft"]["stored"].as_u64();
    let before = stored(cluster.node(leader));
    let (sql, params) = ("COMMIT", dqlite_proto::ParamsRef::NONE);
    writer.send(&[Request::ExecSql { sql, params }]).unwrap();
    let has_entry = || (stored(&new) > before).then_some(()).ok_or(before);
    await_that("the entry on the new member", has_entry).unwrap();
    cluster.kill(leader).unwrap();

    for follower in followers {
        cluster.start_node(follower).unwrap();
    }
    insert(&cluster.addresses(), 2);
    let dump = |node: &Node| raw_client::dump(node.address(), "app").unwrap();
    let is_equal = || (dump(&new) == dump(cluster.node(followers[0]))).then_some(());
    await_that("equal copies", || is_equal().ok_or("they differ")).unwrap();
    await_that("all rows", || {
        match count(&local).map_err(|it| it.to_string())? {
            22 => Ok(()),
            rows => Err(format!("{rows} rows")),
        }
    })
    .unwrap();
}
