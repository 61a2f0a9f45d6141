//! A handover and a stop let transactions and readers finish, also those of any other client.

#![expect(
    clippy::unwrap_used,
    reason = "helpers of tests fail by panicking, too"
)]

use std::path::Path;
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use dqlite::Node;
use dqlite_control::State;
use dqlite_proto::{Code, Request, Value};
use dqlite_testkit::cluster::{Cluster, await_that};
use dqlite_testkit::raw_client::{self, Answer, RawClient, exec};

use crate::fixtures::trio::TIMEOUT;

const NOT_LEADER: Option<u64> = Some(Code::NOT_LEADER.0);
/// The result has 40 MB, which no socket holds.
const LARGE_QUERY: &str = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n \
    WHERE i < 4000) SELECT zeroblob(10000) FROM n, t";

/// A cluster with one row in the table `t`, and the index of its leader.
fn start(size: usize) -> (Cluster, usize) {
    let cluster = Cluster::start(Path::new(env!("CARGO_BIN_EXE_dqlite")), size).unwrap();
    let leader = cluster.wait_for_leader().unwrap();
    let mut client = open(&cluster.address(leader));
    client.run("CREATE TABLE t AS SELECT 1 AS a").unwrap();
    (cluster, leader)
}

fn open(address: &str) -> RawClient {
    RawClient::open(address, "app").unwrap()
}

fn total(node: &Node, name: &str) -> u64 {
    node.status(TIMEOUT).unwrap()["totals"][name]
        .as_u64()
        .unwrap()
}

/// Sends a TRANSFER, and waits until its drain has begun.
fn begin_transfer(node: &Node, id: u64) -> RawClient {
    let mut operator = RawClient::dial(node.address()).unwrap();
    operator.send(&[Request::Transfer { id }]).unwrap();

    let has_begun = || (total(node, "drains") > 0).then_some(()).ok_or(());
    await_that("a drain", has_begun).unwrap();
    operator
}

fn count(client: &mut RawClient) -> Option<Value> {
    client.query("SELECT count(*) FROM t").cell().cloned()
}

/// A drain has a deadline. So a busy machine can need several attempts to act within one.
fn within_a_drain(attempt: impl Fn() -> bool) {
    assert!((0..5).any(|_| attempt()), "no transaction has finished");
}

#[test]
fn transaction_commits_during_a_transfer_and_new_ones_go_to_the_successor() {
    within_a_drain(|| {
        let (cluster, leader) = start(3);
        let address = cluster.address(leader);
        let [mut holder, mut queued, mut late, mut reader] = [(); 4].map(|()| open(&address));
        holder.run("BEGIN IMMEDIATE").unwrap();
        holder.run("INSERT INTO t VALUES (2)").unwrap();
        queued.send(&[exec("INSERT INTO t VALUES (3)")]).unwrap();

        let mut operator = begin_transfer(cluster.node(leader), 0);
        late.send(&[exec("BEGIN")]).unwrap();
        let seen = count(&mut reader);
        let committed = holder.exec("COMMIT");
        assert!(operator.answer().is_success());
        if total(cluster.node(leader), "expired_drains") > 0 {
            return false;
        }

        assert_eq!(seen, Some(Value::Integer(1)));
        assert!(committed.is_success(), "{committed}");
        assert_eq!(queued.answer().code(), NOT_LEADER);
        assert_eq!(late.answer().code(), NOT_LEADER);

        let successor = cluster.wait_for_leader_but(Some(leader)).unwrap();
        let mut client = open(&cluster.address(successor));
        assert_eq!(count(&mut client), Some(Value::Integer(2)));
        true
    });
}

#[test]
fn long_transaction_does_not_prevent_the_transfer() {
    let (cluster, leader) = start(3);
    let address = cluster.address(leader);
    let mut holder = open(&address);
    holder.run("BEGIN; INSERT INTO t VALUES (2)").unwrap();

    assert!(
        begin_transfer(cluster.node(leader), 0)
            .answer()
            .is_success()
    );
    assert_eq!(total(cluster.node(leader), "expired_drains"), 1);
    assert_eq!(holder.query("SELECT * FROM t").code(), NOT_LEADER);
}

#[test]
fn waiters_go_on_after_a_failed_transfer() {
    let (cluster, leader) = start(3);
    let (address, frozen) = (cluster.address(leader), (leader + 1) % 3);
    let members = raw_client::members(&address).unwrap();
    let target = members
        .iter()
        .find(|it| it.address == cluster.address(frozen));
    cluster.pause(frozen).unwrap();

    let mut writer = open(&address);
    let mut operator = begin_transfer(cluster.node(leader), target.unwrap().id);
    writer.run("INSERT INTO t VALUES (2)").unwrap();
    assert!(!operator.answer().is_success());
    cluster.resume(frozen).unwrap();
}

#[test]
fn reader_keeps_its_state_on_the_former_leader_and_gets_no_new_one() {
    let (cluster, leader) = start(3);
    let [mut reader, mut writer, mut stateless] = [(); 3].map(|()| open(&cluster.address(leader)));
    for client in [&mut reader, &mut writer] {
        client.run("BEGIN").unwrap();
        assert_eq!(count(client), Some(Value::Integer(1)));
    }
    let only_temporary = "CREATE TEMP TABLE own (a); BEGIN; INSERT INTO own VALUES (1)";
    stateless.run(only_temporary).unwrap();

    let successor = cluster.flip_leader().unwrap();
    let mut client = open(&cluster.address(successor));
    client.run("INSERT INTO t VALUES (2)").unwrap();

    assert_eq!(reader.query("SELECT nonsense").code(), Some(Code::ERROR.0));
    assert_eq!(count(&mut reader), Some(Value::Integer(1)));
    reader.run("COMMIT").unwrap();
    assert_eq!(reader.query("SELECT * FROM t").code(), NOT_LEADER);
    assert_eq!(writer.exec("DELETE FROM t").code(), NOT_LEADER);
    assert_eq!(stateless.query("SELECT * FROM t").code(), NOT_LEADER);
}

#[test]
fn stopping_leader_sends_the_rest_of_a_result_after_its_handover() {
    let (cluster, leader) = start(3);
    let mut reader = open(&cluster.address(leader));
    reader.start_query(LARGE_QUERY);
    reader.wait_until_settled();

    thread::scope(|scope| {
        scope.spawn(|| cluster.stop_node(leader).unwrap());
        let successor = cluster.wait_for_leader_but(Some(leader)).unwrap();
        open(&cluster.address(successor))
            .run("DELETE FROM t")
            .unwrap();

        let answer = reader.answer();
        assert!(
            matches!(&answer, Answer::Rows(rows) if rows.len() == 4000),
            "{answer}"
        );
    });
}

#[test]
fn stopping_leader_waits_for_a_result_whose_end_is_in_its_socket() {
    let (cluster, leader) = start(3);
    let mut reader = open(&cluster.address(leader));
    // 500 kB fit into the node's buffer, but not into the client's.
    reader.start_query(&LARGE_QUERY.replace("4000", "50"));
    reader.wait_until_settled();

    thread::scope(|scope| {
        let (stopped, has_stopped) = mpsc::channel();
        let cluster = &cluster;
        scope.spawn(move || stopped.send(cluster.stop_node(leader)));
        cluster.wait_for_leader_but(Some(leader)).unwrap();

        // A node that does not wait ends in this time.
        let _ = has_stopped.recv_timeout(Duration::from_secs(1));
        reader.send(&[exec("DELETE FROM t")]).unwrap();
        let answer = reader.answer();
        assert!(
            matches!(&answer, Answer::Rows(rows) if rows.len() == 50),
            "{answer}"
        );
    });
}

#[test]
fn single_node_lets_a_transaction_commit_before_it_stops() {
    within_a_drain(|| {
        let (cluster, only) = start(1);
        let address = cluster.address(only);
        let mut holder = open(&address);
        holder.run("BEGIN; INSERT INTO t VALUES (2)").unwrap();

        let has_committed = thread::scope(|scope| {
            scope.spawn(|| cluster.stop_node(only).unwrap());
            let stops = || {
                (cluster.node(only).state() != State::Ready)
                    .then_some(())
                    .ok_or(())
            };
            await_that("the stop", stops).unwrap();

            // Without a drain, the connection would be closed by then.
            thread::sleep(Duration::from_millis(100));
            holder.exec("COMMIT").is_success()
        });

        cluster.start_node(only).unwrap();
        cluster.wait_for_leader().unwrap();
        let rows = count(&mut open(&address));
        assert_eq!(rows, Some(Value::Integer(1 + i64::from(has_committed))));
        has_committed
    });
}
