//! The request STATUS.

#![expect(
    clippy::unwrap_used,
    reason = "helpers of tests fail by panicking, too"
)]

use std::time::{Duration, Instant};

use dqlite::blocking::Admin;
use dqlite::{Config, Node};
use dqlite_client::Address;
use dqlite_client::admin::blocking::NodeConnection;
use dqlite_testkit::cluster::await_that;
use dqlite_testkit::ports;
use dqlite_testkit::stock_cluster::{StockNode, StockOptions};
use serde_json::Value;

use crate::fixtures::trio::{Program, TIMEOUT, Trio};

fn status(address: &str, commit_timeout: Duration) -> Value {
    let (config, deadline) = (Config::parse(address).unwrap(), Instant::now() + TIMEOUT);
    let address = Address::parse(address).unwrap();
    let mut node = NodeConnection::open(&config, &address, deadline).unwrap();
    serde_json::from_str(&node.status(commit_timeout, deadline).unwrap().unwrap()).unwrap()
}

#[test]
fn only_a_leader_with_a_majority_proves_a_commit() {
    let mut trio = Trio::new(Program::Ours, 0);
    let [leader, second, third] = trio.by_role();
    let before = status(&trio.addresses[leader], Duration::ZERO);
    assert_eq!(before.get("commit"), None);
    let after = status(&trio.addresses[leader], TIMEOUT);
    assert_eq!(after["commit"].get("error"), Some(&Value::Null), "{after}");
    assert!(after["raft"]["committed"].as_u64() > before["raft"]["committed"].as_u64());
    assert_eq!(status(&trio.addresses[second], TIMEOUT).get("commit"), None);

    trio.kill(second);
    trio.kill(third);
    let alone = status(&trio.addresses[leader], Duration::from_millis(100));
    assert_ne!(alone["commit"].get("error"), Some(&Value::Null), "{alone}");
}

#[test]
fn node_without_a_cluster_tells_its_status() {
    let directory = tempfile::tempdir().unwrap();
    let addresses = [(); 2].map(|()| ports::free_address().unwrap());
    let node = Node::builder(&addresses[1], directory.path().join("node"))
        .executable(env!("CARGO_BIN_EXE_dqlite"))
        .cluster(&addresses);
    let _node = node.start().unwrap();
    let admin = Admin::new(&Config::parse(&addresses[1]).unwrap());
    let json = await_that("status", || admin.status(&addresses[1])).unwrap();
    let document: Value = serde_json::from_str(&json.unwrap()).unwrap();
    assert_eq!(document["node"]["address"], addresses[1]);
    assert_eq!(document.get("raft"), Some(&Value::Null));
}

#[test]
fn unmodified_node_has_no_status() {
    let address = ports::free_address().unwrap();
    let options = StockOptions {
        address: Some(address.clone()),
        ..StockOptions::default()
    };
    let _node = StockNode::start(&options).unwrap();
    let admin = Admin::new(&Config::parse(&address).unwrap());
    assert_eq!(admin.status(&address).unwrap(), None);
}
