//! Host names and IPv6 addresses as addresses of members. libdqlite itself accepts numbers only.

use std::net::ToSocketAddrs as _;
use std::time::Duration;

use dqlite::blocking::Connection;
use dqlite::{Config, Node};
use dqlite_proto::Role;
use dqlite_testkit::cluster::await_that;
use dqlite_testkit::{ports, raw_client};

const EXECUTABLE: &str = env!("CARGO_BIN_EXE_dqlite");
const TIMEOUT: Duration = Duration::from_mins(1);

#[test]
fn cluster_mixes_names_and_ip_addresses() {
    let port = || ports::free_port().unwrap();
    let places = [
        format!("localhost:{}", port()),
        format!("127.0.0.1:{}", port()),
        format!("[::1]:{}", port()),
    ];
    let directory = tempfile::tempdir().unwrap();
    let node = |(index, place): (usize, &String)| {
        let node = Node::builder(place, directory.path().join(format!("n{index}")))
            .executable(EXECUTABLE)
            .restart(false)
            .cluster(&places)
            .build()
            .unwrap();
        node.start().unwrap();
        node
    };
    let nodes: Vec<Node> = places.iter().enumerate().map(node).collect();
    await_that("three voters under the addresses given", || {
        for place in &places {
            let members = raw_client::members(place).map_err(|error| error.to_string())?;
            let voters = members.iter().filter(|one| one.role == Role::Voter);
            let mut names: Vec<&String> = voters.map(|one| &one.address).collect();
            names.sort();
            let mut wanted: Vec<&String> = places.iter().collect();
            wanted.sort();
            if names != wanted {
                return Err(format!("{place}: {members:?}"));
            }
        }
        Ok(())
    })
    .unwrap();
    // Each node leads once, so each connects to the addresses of both others.
    let mut config = Config::parse(&places.join(","))
        .unwrap()
        .with_database("app");
    config.connect_timeout = TIMEOUT;
    let mut connection = Connection::open(&config).unwrap();
    connection
        .execute("CREATE TABLE numbers (n INTEGER PRIMARY KEY)", ())
        .unwrap();
    drop(connection);
    for (n, node) in (1_i64..).zip(&nodes) {
        node.wait_ready(TIMEOUT).unwrap();
        let mut admin = dqlite::admin::blocking::Admin::new(&config);
        admin.transfer(Some(node.id())).unwrap();
        await_that("its turn to lead", || {
            match raw_client::leader(node.address()) {
                Ok(Some(leader)) if leader == node.address() => Ok(()),
                other => Err(format!("{other:?}")),
            }
        })
        .unwrap();
        let mut connection = Connection::open(&config).unwrap();
        let written = connection.execute("INSERT INTO numbers VALUES (?)", (n,));
        written.unwrap();
    }
    let resolved = places[0].to_socket_addrs().unwrap().count();
    println!("three leaders in turn; localhost has {resolved} addresses here");
    await_that("a copy of everything on each node", || {
        has_same_copies(&places)
    })
    .unwrap();
}

fn has_same_copies(places: &[String]) -> Result<(), String> {
    let dumps = places
        .iter()
        .map(|place| raw_client::dump(place, "app").map_err(|error| error.to_string()))
        .collect::<Result<Vec<_>, _>>()?;
    if dumps.windows(2).all(|pair| pair[0] == pair[1]) {
        Ok(())
    } else {
        Err("the copies differ".to_owned())
    }
}

#[test]
fn lone_node_keeps_its_data_under_a_new_address() {
    let directory = tempfile::tempdir().unwrap();
    let start = |address: &str| {
        let builder = Node::builder(address, directory.path().join("node"));
        let node = builder.executable(EXECUTABLE).start();
        let node = node.unwrap();
        node.wait_ready(TIMEOUT).unwrap();
        node
    };
    let count = |node: &Node| -> i64 {
        let mut connection = node.connect_blocking("app").unwrap();
        let sql = "SELECT count(*) FROM numbers";
        connection.query_scalar(sql, ()).unwrap()
    };
    let mut id = None;
    for round in 0..3 {
        let address = ports::free_address().unwrap();
        let node = start(&address);
        assert_eq!(*id.get_or_insert(node.id()), node.id());
        let mut connection = node.connect_blocking("app").unwrap();
        let table = "CREATE TABLE IF NOT EXISTS numbers (n INTEGER)";
        connection.execute(table, ()).unwrap();
        assert_eq!(count(&node), round);
        connection
            .execute("INSERT INTO numbers VALUES (?)", (round,))
            .unwrap();
        let members = raw_client::members(&address).unwrap();
        assert_eq!(members.len(), 1);
        assert_eq!(members[0].address, address);
        drop(connection);
        node.stop().unwrap();
        let node = start(&address);
        assert_eq!(count(&node), round + 1, "after a restart");
        node.stop().unwrap();
    }
}

#[test]
fn new_address_is_refused_if_the_log_has_other_members() {
    let directory = tempfile::tempdir().unwrap();
    let addresses = [(); 3].map(|()| ports::free_address().unwrap());
    let build = |address: &str, name: &str| {
        Node::builder(address, directory.path().join(name))
            .executable(EXECUTABLE)
            .restart(false)
    };
    let first = build(&addresses[0], "first").start().unwrap();
    first.wait_ready(TIMEOUT).unwrap();
    let list = directory.path().join("first/cluster.yaml");
    let only_first = std::fs::read(&list).unwrap();
    let second = build(&addresses[1], "second").cluster(&addresses[..2]);
    let second = second.start().unwrap();
    second.wait_ready(TIMEOUT).unwrap();
    first.stop().unwrap();
    second.stop().unwrap();
    // As after a crash before the list was updated.
    std::fs::write(&list, only_first).unwrap();
    let refused = build(&addresses[2], "first").start().unwrap_err();
    assert!(refused.to_string().contains("belongs to"), "{refused}");
    let first = build(&addresses[0], "first").start().unwrap();
    let second = build(&addresses[1], "second").start().unwrap();
    first.wait_ready(TIMEOUT).unwrap();
    second.wait_ready(TIMEOUT).unwrap();
}
