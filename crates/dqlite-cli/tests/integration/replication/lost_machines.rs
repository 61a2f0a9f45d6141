//! A machine that loses its network harms only itself. It closes no connection.

#![expect(clippy::unwrap_used, reason = "helpers of tests fail by panicking")]

use std::path::Path;
use std::thread;
use std::time::Duration;

use dqlite::blocking::Connection;
use dqlite::{Config, ErrorKind, NodeBuilder, Outcome};
use dqlite_testkit::chaos::network::Network;
use dqlite_testkit::cluster::await_that;
use dqlite_testkit::{Cluster, needs};

const EXECUTABLE: &str = env!("CARGO_BIN_EXE_dqlite");
const NODES: usize = 3;
/// The machine after those of the nodes has only clients.
const CLIENTS: usize = NODES;
const INSERT: &str = "INSERT INTO t VALUES (1)";

fn start(network: &Network, options: fn(NodeBuilder) -> NodeBuilder) -> (Cluster, Config) {
    let addresses: Vec<String> = (0..NODES).map(|index| network.address(index)).collect();
    let options = |node| options(Network::trust_clients(node));
    let cluster = Cluster::describe_at(Path::new(EXECUTABLE), &addresses, options).unwrap();
    for index in 0..NODES {
        let started = network.within(index, || cluster.start_node(index));
        started.unwrap().unwrap();
    }
    cluster.wait_for_voters(NODES).unwrap();

    let config = Config::parse(&addresses.join(",")).unwrap();
    let config = config.with_database("app");
    let mut connection = Connection::open(&config).unwrap();
    connection.execute("CREATE TABLE t (n)", ()).unwrap();
    (cluster, config)
}

fn connect_from(network: &Network, machine: usize, config: &Config) -> Connection {
    let opened = network.within(machine, || Connection::open(config));
    opened.unwrap().unwrap()
}

/// A lock of a lost machine ends after 7.5 s, and its connections after 30 s. So a writer fails if
/// the node waits for the connection, or for three sessions in a row.
fn with_long_waits(node: NodeBuilder) -> NodeBuilder {
    let node = node.option("keepalive", [10, 10, 2]);
    node.option("busy_timeout_ms", 20_000)
        .option("idle_in_transaction_timeout", 0)
}

#[test]
#[ignore = "needs root, for network namespaces"]
fn as_root_writers_go_on_when_a_machine_vanishes_with_the_lock_and_its_waiters() {
    const WAITERS: usize = 2;

    needs::root();
    let network = Network::create(NODES + 1).unwrap();
    let (cluster, config) = start(&network, with_long_waits);
    let mut holder = connect_from(&network, CLIENTS, &config);
    holder.execute("BEGIN IMMEDIATE", ()).unwrap();
    holder.execute(INSERT, ()).unwrap();

    for _ in 0..WAITERS {
        let mut waiter = connect_from(&network, CLIENTS, &config);
        thread::spawn(move || waiter.execute("BEGIN IMMEDIATE", ()).is_ok());
    }
    let leader = cluster.node(cluster.wait_for_leader().unwrap());
    await_that("blocked writers", || {
        let status = leader.status(Duration::from_secs(5)).unwrap_or_default();
        status["blocked"].get(0).map(drop).ok_or("none")
    })
    .unwrap();
    network.unplug(CLIENTS).unwrap();

    let mut writer = Connection::open(&config).unwrap();
    writer.execute(INSERT, ()).unwrap();
    let rows: i64 = writer.query_scalar("SELECT count(*) FROM t", ()).unwrap();
    assert_eq!(rows, 1);
}

#[test]
#[ignore = "needs root, for network namespaces"]
fn as_root_slow_program_keeps_its_lock_while_a_writer_waits() {
    needs::root();
    let network = Network::create(NODES + 1).unwrap();
    let (_cluster, config) = start(&network, |node| node);
    let mut holder = connect_from(&network, CLIENTS, &config);
    holder.execute("BEGIN IMMEDIATE", ()).unwrap();

    // The writer waits for 5 s, which is longer than a lost machine keeps the lock.
    let mut writer = Connection::open(&config).unwrap();
    let error = writer.execute(INSERT, ()).unwrap_err();
    assert!(error.to_string().contains("database is locked"), "{error}");

    holder.execute(INSERT, ()).unwrap();
    holder.execute("COMMIT", ()).unwrap();
}

#[test]
#[ignore = "needs root, for network namespaces"]
fn as_root_client_that_is_cut_off_leaves_its_leader_before_the_kernel_does() {
    needs::root();
    let network = Network::create(NODES).unwrap();
    let (_cluster, mut config) = start(&network, |node| node);
    config.connect_timeout = Duration::from_secs(6);
    let mut connection = Connection::open(&config).unwrap();
    connection.execute("BEGIN IMMEDIATE", ()).unwrap();

    // The thread that asks the members is in this network, too.
    for node in 0..NODES {
        network.unplug(node).unwrap();
    }
    let error = connection.execute(INSERT, ()).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Lost, "{error}");
    assert_ne!(error.outcome(), Outcome::NotSent);
    assert!(error.to_string().contains("cannot be reached"), "{error}");
}

/// Runs a write of an open transaction while the packets of one machine are lost.
///
/// The loss ends after the sixth retransmission. With TCP's own pauses, that one would come after
/// the 12 s for which the node keeps the session.
fn write_survives_loss(sender_and_receiver: fn(usize) -> (usize, usize)) {
    needs::root();
    let network = Network::create(NODES + 1).unwrap();
    let (cluster, mut config) = start(&network, |node| {
        node.option("idle_in_transaction_timeout", 0)
    });
    config.connect_timeout = Duration::from_hours(1);
    let mut connection = connect_from(&network, CLIENTS, &config);
    connection.execute("BEGIN IMMEDIATE", ()).unwrap();

    let (from, to) = sender_and_receiver(cluster.wait_for_leader().unwrap());
    network.drop_packets(from, to).unwrap();
    let write = move || connection.execute(INSERT, ()).map(|_| connection);
    let writer = network.within(CLIENTS, || thread::spawn(write)).unwrap();
    await_that("six retransmissions", || {
        let count = network.retransmissions(from).unwrap();
        (count >= 6).then_some(()).ok_or(count)
    })
    .unwrap();
    network.deliver_packets(from, to).unwrap();

    let mut connection = writer.join().unwrap().unwrap();
    connection.execute("COMMIT", ()).unwrap();
    let rows = connection.query_scalar::<i64>("SELECT count(*) FROM t", ());
    assert_eq!(rows.unwrap(), 1);
}

#[test]
#[ignore = "needs root, for network namespaces"]
fn as_root_lost_request_is_repeated_without_growing_pauses() {
    write_survives_loss(|leader| (CLIENTS, leader));
}

#[test]
#[ignore = "needs root, for network namespaces"]
fn as_root_lost_reply_is_repeated_without_growing_pauses() {
    write_survives_loss(|leader| (leader, CLIENTS));
}
