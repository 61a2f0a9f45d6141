//! Clusters whose nodes and clients share a secret instead of certificate files.

use std::path::Path;
use std::process::Command;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use dqlite::blocking::{Admin, Connection};
use dqlite::{Config, ErrorKind, Event, Node, Role};
use dqlite_testkit::ports;
use tempfile::TempDir;

use super::{EXECUTABLE, TIMEOUT, await_that, replace};

const OTHER: &str = "5a0c93e17b264fd8a1e03bd2c6f94857";

fn new_secret() -> String {
    let made = Command::new(EXECUTABLE).args(["secret", "new"]).output();
    let made = made.unwrap();
    assert!(made.status.success());
    String::from_utf8(made.stdout).unwrap().trim().to_owned()
}

/// Starts three nodes that read the secret from `file`.
fn start(folder: &Path, file: &Path) -> Vec<Node> {
    let addresses: Vec<String> = (0..3).map(|_| ports::free_address().unwrap()).collect();
    let nodes: Vec<Node> = addresses
        .iter()
        .map(|address| {
            Node::builder(address, folder.join(address))
                .executable(EXECUTABLE)
                .cluster(&addresses)
                .ready_grace(Duration::ZERO)
                .secret_file(file)
                .build()
                .unwrap()
        })
        .collect();
    for node in &nodes {
        node.start().unwrap();
    }
    for node in &nodes {
        node.wait_ready(TIMEOUT).unwrap();
    }
    nodes
}

fn client(nodes: &[Node], secret: &str) -> Config {
    let addresses: Vec<&str> = nodes.iter().map(Node::address).collect();
    let url = format!("dqlite://{}/app?secret={secret}", addresses.join(","));
    Config::parse(&url)
        .unwrap()
        .with_connect_timeout(Duration::from_secs(5))
}

fn voters(config: &Config) -> usize {
    let members = Admin::new(config).cluster().unwrap_or_default();
    let voters = members.iter().filter(|member| member.role == Role::Voter);
    voters.count()
}

#[test]
fn cluster_accepts_only_clients_with_its_secret() {
    let folder = TempDir::new().unwrap();
    let file = folder.path().join("secret");
    let secret = new_secret();
    std::fs::write(&file, &secret).unwrap();
    let nodes = start(folder.path(), &file);
    let good = client(&nodes, &secret);
    await_that("three voters", || voters(&good) == 3);
    let mut connection = Connection::open(&good).unwrap();
    connection.execute("CREATE TABLE t (n)", ()).unwrap();

    for wrong in [client(&nodes, OTHER), client(&nodes, "")] {
        let error = Connection::open(&wrong).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::NoLeader, "{error}");
        assert!(error.to_string().contains("tls: "), "{error}");
        assert!(!error.to_string().contains(OTHER), "{error}");
    }
    let own = nodes[0].client("app").unwrap();
    Connection::open(&own).unwrap();
}

#[test]
fn missing_or_wrong_secret_is_named_on_both_sides() {
    const OWN: &str = "7f3c1be09a5d4e2288c46f0b1d9e3a57";
    for (of_node, of_visitor, visitor_hears, node_logs) in [
        (
            OWN,
            OTHER,
            "peer has another secret",
            "it has another secret",
        ),
        (OWN, "", "peer needs a secret", "peer has no secret"),
        ("", OWN, "peer has no secret", "peer has a secret"),
    ] {
        let folder = TempDir::new().unwrap();
        let addresses = [(); 2].map(|()| ports::free_address().unwrap());
        let [(node, log), (joining, joining_log)] =
            [(0, of_node), (1, of_visitor)].map(|(at, secret)| {
                let node = Node::builder(&addresses[at], folder.path().join(&addresses[at]))
                    .executable(EXECUTABLE)
                    .cluster(&addresses[..=at])
                    .ready_grace(Duration::ZERO)
                    .option("secret", Some(secret).filter(|it| !it.is_empty()));
                let (node, log) = (node.build().unwrap(), Arc::new(Mutex::new(String::new())));
                let lines = Arc::clone(&log);
                node.on_event(move |event| {
                    if let Event::Log(line) = event
                        && line.contains("WARN")
                    {
                        lines.lock().unwrap().push_str(line);
                    }
                });
                node.start().unwrap();
                (node, log)
            });
        let config = client(std::slice::from_ref(&node), of_visitor);
        for _ in 0..3 {
            let error = Connection::open(&config).unwrap_err();
            assert!(error.to_string().contains(visitor_hears), "{error}");
        }
        await_that("the state", || joining.why().contains(visitor_hears));
        for (log, text) in [(joining_log, visitor_hears), (log, node_logs)] {
            await_that(text, || log.lock().unwrap().contains(text));
            let log = log.lock().unwrap();
            assert_eq!(log.matches(text).count(), 1, "{log}");
        }
    }
}

#[test]
fn secret_is_replaced_without_a_stop() {
    let folder = TempDir::new().unwrap();
    let file = folder.path().join("secret");
    let old = new_secret();
    std::fs::write(&file, &old).unwrap();
    let nodes = start(folder.path(), &file);
    let mut connection = Connection::open(&client(&nodes, &old)).unwrap();
    connection.execute("CREATE TABLE t (n)", ()).unwrap();
    for text in [
        format!("{old}\n{OTHER}"),
        format!("{OTHER}\n{old}"),
        OTHER.to_owned(),
    ] {
        replace(&text, &file);
        for node in &nodes {
            node.reload_tls(TIMEOUT).unwrap();
        }
        let first = text.split('\n').next().unwrap();
        let mut connection = Connection::open(&client(&nodes, first)).unwrap();
        connection.execute("INSERT INTO t VALUES (1)", ()).unwrap();
    }
    assert!(Connection::open(&client(&nodes, &old)).is_err());
    await_that("three voters", || voters(&client(&nodes, OTHER)) == 3);
}

#[test]
fn weak_or_contradicting_secret_is_refused() {
    let build = |options: &dyn Fn(dqlite::NodeBuilder) -> dqlite::NodeBuilder| {
        let node = Node::builder("127.0.0.1:9001", "data").executable(EXECUTABLE);
        options(node).build().unwrap_err().to_string()
    };
    let error = build(&|node| node.secret("hunter2"));
    assert!(error.contains("dqlite secret new"), "{error}");
    assert!(!error.contains("hunter2"), "{error}");
    let error = build(&|node| node.secret(OTHER).tls("c", "k", "a"));
    assert!(error.contains("exclude each other"), "{error}");
    assert!(!error.contains(OTHER), "{error}");
}
