//! Nodes at `max_connections`: clients hear why, operators and other nodes get in.

#![expect(
    clippy::unwrap_used,
    reason = "helpers of tests fail by panicking, too"
)]

use std::net::TcpStream;
use std::process::Command;
use std::time::Duration;

use dqlite::blocking::{Admin, Connection};
use dqlite::{AttemptKind, Config, NodeBuilder, Outcome};
use dqlite_proto::Request;
use dqlite_testkit::Cluster;
use dqlite_testkit::cluster::CLUSTER_TIMEOUT;
use dqlite_testkit::raw_client::RawClient;

const EXECUTABLE: &str = env!("CARGO_BIN_EXE_dqlite");
const SECRET: &str = "7f3c1be09a5d4e2288c46f0b1d9e3a57";
const LIMIT: u32 = 2;

fn start(size: usize, secret: Option<&str>) -> Cluster {
    let options = |builder: NodeBuilder| builder.max_connections(LIMIT).option("secret", secret);
    let cluster = Cluster::describe(EXECUTABLE.as_ref(), size, options).unwrap();
    (0..size).for_each(|index| cluster.start_node(index).unwrap());
    let survives = (size - 1) / 2;
    for node in cluster.nodes() {
        node.wait_fault_tolerant(survives, CLUSTER_TIMEOUT).unwrap();
    }
    cluster
}

fn config(cluster: &Cluster) -> Config {
    Config::parse(&cluster.node(0).url())
        .unwrap()
        .with_database("app")
}

fn fill(config: &Config) -> Vec<Connection> {
    let connections = (0..LIMIT).map(|_| Connection::open(config).unwrap());
    connections.collect()
}

#[test]
fn refused_client_hears_the_limit() {
    for secret in [None, Some(SECRET)] {
        let cluster = start(1, secret);
        let config = config(&cluster);
        let mut clients = fill(&config);
        let impatient = config.clone().with_connect_timeout(Duration::from_secs(1));
        let runtime = tokio::runtime::Runtime::new().unwrap();
        for error in [
            Connection::open(&impatient).unwrap_err(),
            runtime.block_on(dqlite::connect(&impatient)).unwrap_err(),
        ] {
            let text = error.to_string();
            let first = text.lines().next().unwrap();
            assert!(first.contains("(max_connections = 2)"), "{text}");
            assert!(!text.contains("recover"), "{text}");
            assert_eq!(error.outcome(), Outcome::NotSent);
            assert_eq!(error.attempts()[0].kind, AttemptKind::TooManyConnections);
        }
        clients.pop();
        Connection::open(&config).unwrap();
    }
}

#[test]
fn full_leader_keeps_its_cluster_and_its_operator() {
    let cluster = start(3, None);
    let config = config(&cluster);
    let leader = cluster.wait_for_leader().unwrap();
    let address = cluster.address(leader);
    let mut clients = fill(&config);
    // More than the reserve has places.
    let _silent = [(); 150].map(|()| TcpStream::connect(&address).unwrap());
    let mut check = Command::new(EXECUTABLE);
    let check = check.args(["healthcheck", "--live", &address]).output();
    assert!(check.as_ref().unwrap().status.success(), "{check:?}");

    // A commit needs the streams of a restarted follower when the other one is gone.
    let (restarted, gone) = ((leader + 1) % 3, (leader + 2) % 3);
    cluster.kill(restarted).unwrap();
    cluster.start_node(restarted).unwrap();
    cluster.node(restarted).wait_ready(CLUSTER_TIMEOUT).unwrap();
    Admin::new(&config).remove(cluster.node(gone).id()).unwrap();
    clients[0].execute("CREATE TABLE t (a)", ()).unwrap();
}

#[test]
#[ignore = "waits for ten seconds"]
fn very_slow_idle_visitor_leaves_the_reserve() {
    let cluster = start(1, None);
    let mut clients = fill(&config(&cluster));
    let mut visitor = RawClient::dial(&cluster.address(0)).unwrap();
    visitor.ask(&Request::Leader).unwrap();
    let notice = visitor.reply().unwrap().failure().unwrap();
    assert!(notice.message.contains("max_connections"), "{notice}");
    assert!(visitor.is_closed().unwrap());
    clients[0].execute("CREATE TABLE t (a)", ()).unwrap();
}
