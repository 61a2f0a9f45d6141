//! Methods of `dqlite::Node` that need a real cluster or a real node.

use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use dqlite::testing::{TestNode, free_address};
use dqlite::{Node, NodeError, Role, params};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

const EXECUTABLE: &str = env!("CARGO_BIN_EXE_dqlite");
const TIMEOUT: Duration = Duration::from_mins(1);

fn build(address: &str, cluster: &[String], directory: &Path) -> Node {
    Node::builder(address, directory.join(address.replace(':', "-")))
        .cluster(cluster)
        .executable(EXECUTABLE)
        .restart(false)
        .build()
        .expect("valid options")
}

#[test]
fn test_node_stores_data() {
    let node = TestNode::start_with(|builder| builder.executable(EXECUTABLE)).expect("a node");
    let mut db = node.connect_blocking("app").expect("a connection");
    db.execute("CREATE TABLE people (name TEXT)", ())
        .expect("a table");
    let inserted = db.execute("INSERT INTO people VALUES (?)", params!["Ada"]);
    assert_eq!(inserted.expect("a row").rows_affected, 1);
    let data_dir = node.data_dir().to_owned();
    drop(node);
    assert!(!data_dir.exists());
}

#[test]
fn single_node_is_not_fault_tolerant() {
    let node = TestNode::start_with(|builder| builder.executable(EXECUTABLE)).expect("a node");
    node.wait_fault_tolerant(0, TIMEOUT).expect("no other node");
    let error = node.wait_fault_tolerant(1, Duration::from_millis(300));
    let Err(NodeError::NotReady { reason, .. }) = error else {
        panic!("{error:?}");
    };
    assert!(
        reason.contains("1 voters respond, but 3 are needed"),
        "{reason}"
    );
}

#[test]
fn closed_connection_names_exceeded_option() {
    let node = TestNode::start_with(|builder| {
        let builder = builder.executable(EXECUTABLE);
        builder.idle_in_transaction_timeout(Duration::from_millis(200))
    });
    let node = node.expect("a node");
    let mut db = node.connect_blocking("app").expect("a connection");
    db.execute("BEGIN IMMEDIATE", ()).expect("a transaction");
    let deadline = Instant::now() + TIMEOUT;
    while node.status(TIMEOUT).expect("a status")["guard"]["idle_in_transaction"] != 1 {
        assert!(Instant::now() < deadline, "the connection stays open");
        thread::sleep(Duration::from_millis(20));
    }
    let error = db.execute("COMMIT", ()).expect_err("a closed connection");
    assert!(
        error.to_string().contains("idle_in_transaction_timeout"),
        "{error}"
    );
}

#[tokio::test]
async fn fault_tolerant_cluster_survives_first_kill() {
    let directory = tempfile::tempdir().expect("a directory");
    let cluster: Vec<String> = (0..3).map(|_| free_address().expect("a port")).collect();
    let nodes: Vec<Node> = cluster
        .iter()
        .map(|address| build(address, &cluster, directory.path()))
        .collect();
    let (first, second, third) = tokio::join!(
        nodes[0].start_async(),
        nodes[1].start_async(),
        nodes[2].start_async()
    );
    first.and(second).and(third).expect("three nodes");
    nodes[0]
        .wait_fault_tolerant_async(1, TIMEOUT)
        .await
        .expect("three voters");
    let members = nodes[0].members();
    assert!(
        members.iter().all(|member| member.role == Role::Voter),
        "{members:?}"
    );

    let pid = nodes[0].pid().and_then(|pid| pid.try_into().ok());
    kill(Pid::from_raw(pid.expect("a process")), Signal::SIGKILL).expect("a killed process");
    let mut db = nodes[1].connect("app").await.expect("a connection");
    db.execute("CREATE TABLE t (a)", ()).await.expect("a write");
    for node in &nodes[1..] {
        node.stop_async().await.expect("a stopped node");
    }
}
