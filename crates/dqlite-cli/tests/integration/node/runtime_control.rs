//! Status, logging and options of a running node.

#![expect(
    clippy::unwrap_used,
    reason = "helpers of tests fail by panicking, too"
)]

use std::path::Path;
use std::sync::mpsc::Receiver;
use std::time::{Duration, Instant};

use dqlite::blocking::Connection;
use dqlite::{Changes, Event, Node, NodeError};
use dqlite_control::{FromNode, State};
use dqlite_testkit::cluster::await_that;
use dqlite_testkit::{Cluster, ports};
use nix::sys::signal::{SigSet, SigmaskHow, Signal, sigprocmask};
use serde_json::Value;
use tempfile::TempDir;

const EXECUTABLE: &str = env!("CARGO_BIN_EXE_dqlite");
const TIMEOUT: Duration = Duration::from_secs(40);
const SLOW: &str = "WITH RECURSIVE n(i) AS \
                    (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 400000) \
                    SELECT count(*) FROM n";

fn node(directory: &TempDir) -> Node {
    let address = ports::free_address().unwrap();
    let builder = Node::builder(address, directory.path().join("n"));
    let builder = builder.executable(EXECUTABLE);
    builder.restart(false).build().unwrap()
}

/// Returns the next log line that contains `word`, and true if a line with `other` came before it.
fn line(events: &Receiver<Event>, word: &str, other: &str) -> (String, bool) {
    let deadline = Instant::now() + TIMEOUT;
    let mut seen = false;
    loop {
        let left = deadline.saturating_duration_since(Instant::now());
        match events.recv_timeout(left) {
            Ok(Event::Log(line)) if line.contains(word) => return (line, seen),
            Ok(Event::Log(line)) => seen |= line.contains(other),
            Ok(_) => {}
            Err(error) => panic!("no {word:?} in the log: {error}"),
        }
    }
}

fn set(node: &Node, changes: &Changes) -> Result<(), NodeError> {
    node.set(changes, TIMEOUT)
}

#[test]
fn statement_logging_can_be_changed() {
    let directory = tempfile::tempdir().unwrap();
    let node = node(&directory);
    node.start().unwrap();
    let events = node.events();
    let mut connection = node.connect_blocking("app").unwrap();
    connection.execute("CREATE TABLE secrets (a)", ()).unwrap();
    set(
        &node,
        &Changes {
            trace_sql: Some("info".into()),
            ..Changes::default()
        },
    )
    .unwrap();
    let sql = "INSERT INTO secrets VALUES (?)";
    connection.execute(sql, ("hush-hush",)).unwrap();
    let (traced, untraced) = line(&events, "INSERT INTO secrets", "CREATE TABLE");
    assert!(!untraced, "traced before it was asked for");
    assert!(
        traced.contains("INFO") && traced.contains("ms in app: "),
        "{traced}"
    );
    assert!(!traced.contains("hush"), "{traced}");

    set(
        &node,
        &Changes {
            trace_sql: Some("off".into()),
            slow_statement_ms: Some(1),
            ..Changes::default()
        },
    )
    .unwrap();
    let count: i64 = connection.query_one(SLOW, ()).unwrap().get(0).unwrap();
    assert_eq!(count, 400_000);
    let (slow, traced) = line(&events, "WITH RECURSIVE", "statement: ");
    assert!(
        slow.contains("WARN") && slow.contains("statement_slow: "),
        "{slow}"
    );
    assert!(!traced, "traced although it is off");
    node.stop().unwrap();
}

#[test]
fn invalid_change_changes_nothing() {
    let directory = tempfile::tempdir().unwrap();
    let node = node(&directory);
    node.start().unwrap();
    let wrong = [
        (
            "log_level",
            Changes {
                log_level: Some("loud".into()),
                ..Changes::default()
            },
        ),
        (
            "trace_sql",
            Changes {
                trace_sql: Some("on".into()),
                ..Changes::default()
            },
        ),
        (
            "slow_statement_ms",
            Changes {
                slow_statement_ms: Some(1 << 40),
                trace_sql: Some("info".into()),
                ..Changes::default()
            },
        ),
    ];
    for (name, changes) in wrong {
        match set(&node, &changes) {
            Err(NodeError::Refused { code, text, .. }) => {
                assert_eq!(code, "bad_option");
                assert!(text.contains(name), "{text}");
            }
            other => panic!("{name}: {other:?}"),
        }
    }
    let set_option = |name: &str, value: u32| {
        let options = [(name.to_owned(), value.into())];
        node.set_options(options.into_iter().collect(), TIMEOUT)
    };
    let refusal = set_option("voters", 5).unwrap_err().to_string();
    assert!(refusal.contains("cannot be changed"), "{refusal}");
    set_option("statement_timeout", 256).unwrap();
    let settings = &node.status(TIMEOUT).unwrap()["settings"];
    assert_eq!(settings["statement_timeout"], 256.0);
    assert_eq!(settings["trace_sql"], "off");
    assert_eq!(settings["slow_statement_ms"], 0);
}

#[test]
fn status_lists_libraries_databases_and_members() {
    let cluster = Cluster::start(Path::new(EXECUTABLE), 3).unwrap();
    let leader = cluster.node(cluster.wait_for_leader().unwrap());
    let mut connection = leader.connect_blocking("app").unwrap();
    connection.execute("CREATE TABLE t (a)", ()).unwrap();
    let deadline = Instant::now() + TIMEOUT;
    let status = loop {
        let leader = cluster.node(cluster.wait_for_leader().unwrap());
        let status = leader.status(TIMEOUT).unwrap();
        let members = status["members"].as_array().unwrap();
        let online = |member: &Value| member["online"] == true;
        if members.len() == 3 && members.iter().all(online) {
            break status;
        }
        assert!(Instant::now() < deadline, "{status}");
        std::thread::sleep(Duration::from_millis(20));
    };
    assert!(
        status["engine"]["version"]
            .as_str()
            .unwrap()
            .starts_with("1.")
    );
    assert_eq!(status["engine"]["path"], EXECUTABLE);
    assert_eq!(status["node"]["bind"], status["node"]["address"]);
    assert_eq!(status["tls"], Value::Null);
    for member in status["members"].as_array().unwrap() {
        assert!(
            member["last_contact_s"].as_f64().unwrap() < 60.0,
            "{member}"
        );
        assert_eq!(member["weight"], 0);
        assert_eq!(member["failure_domain"], "0");
    }
    let databases = status["databases"].as_array().unwrap();
    let app = databases.iter().find(|database| database["name"] == "app");
    println!("{databases:?}");
    if leader.is_leader() {
        let size = app.unwrap()["size_bytes"].as_u64().unwrap();
        assert!(size >= 8192 && size.is_multiple_of(4096), "{size}");
    }
}

/// Database names that crash an upstream node must do no harm in the status.
#[test]
fn status_does_not_create_databases() {
    let directory = tempfile::tempdir().unwrap();
    let node = node(&directory);
    node.start().unwrap();
    for name in [":memory:", "file:x?mode=memory"] {
        let opened = node.connect_blocking(name).map(drop);
        println!("{name}: {:?}", opened.map_err(|error| error.to_string()));
    }
    let status = node.status(TIMEOUT).unwrap();
    assert_eq!(status["databases"], serde_json::json!([]));
    assert_eq!(node.restarts(), 0);
    assert_eq!(node.status(TIMEOUT).unwrap()["node"]["state"], "ready");
}

#[test]
fn on_event_receives_every_event() {
    let directory = tempfile::tempdir().unwrap();
    let node = node(&directory);
    let (sender, receiver) = std::sync::mpsc::channel();
    node.on_event(move |event| {
        if let Event::Control(FromNode::State { to, .. }) = event {
            // The test may have ended.
            let _ = sender.send(*to);
            assert_ne!(*to, State::Starting, "a panic here has no effect");
        }
    });
    node.start().unwrap();
    node.wait_ready(TIMEOUT).unwrap();
    node.stop().unwrap();
    let mut states = Vec::new();
    while states.last() != Some(&State::Stopped) {
        states.push(receiver.recv_timeout(TIMEOUT).unwrap());
    }
    assert_eq!(states.first(), Some(&State::Starting));
    assert!(states.contains(&State::Ready), "{states:?}");
}

#[test]
fn node_unblocks_inherited_signals() {
    let directory = tempfile::tempdir().unwrap();
    let node = node(&directory);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            // This changes the mask of this thread only. The supervisor thread inherits it.
            sigprocmask(SigmaskHow::SIG_BLOCK, Some(&SigSet::all()), None).unwrap();
            node.start().unwrap();
        });
    });
    let mask = |status: &str, name: &str| {
        let line = status.lines().find_map(|line| line.strip_prefix(name));
        u64::from_str_radix(line.unwrap().trim(), 16).unwrap()
    };
    // The C library blocks all signals for a moment whenever it starts a thread.
    let path = format!("/proc/{}/status", node.pid().unwrap());
    let status = await_that("an empty signal mask", || {
        let status = std::fs::read_to_string(&path).unwrap();
        match mask(&status, "SigBlk:") {
            0 => Ok(status),
            _ => Err(status),
        }
    })
    .unwrap();
    let terminate = 1 << (Signal::SIGTERM as u64 - 1);
    assert_eq!(mask(&status, "SigIgn:") & terminate, 0, "{status}");
    assert_ne!(mask(&status, "SigCgt:") & terminate, 0, "{status}");
    node.stop().unwrap();
}

#[test]
fn foreign_executable_is_reported() {
    let directory = tempfile::tempdir().unwrap();
    for (program, words) in [
        ("/bin/true", "/bin/true is not a dqlite executable"),
        ("/bin/false", "/bin/false is not a dqlite executable"),
        ("/bin/ls", "/bin/ls is not a dqlite executable"),
        ("/bin/sh", "/bin/sh is not a dqlite executable"),
        ("/usr/bin/yes", "/usr/bin/yes"),
    ] {
        let address = ports::free_address().unwrap();
        let builder = Node::builder(address, directory.path().join("n")).executable(program);
        let node = builder
            .start_timeout(Duration::from_secs(5))
            .build()
            .unwrap();
        let error = node.start().unwrap_err();
        assert!(matches!(error, NodeError::Launch { .. }), "{error:?}");
        assert!(error.to_string().contains(words), "{program}: {error}");
        assert!(!node.is_running());
        assert_eq!(node.pid(), None);
    }
}

#[test]
fn node_that_left_does_not_start_again() {
    let cluster = Cluster::start(Path::new(EXECUTABLE), 3).unwrap();
    let leaver = cluster.node(2);
    let events = leaver.events();
    leaver.leave(TIMEOUT).unwrap();
    let deadline = Instant::now() + TIMEOUT;
    let why = loop {
        let left = deadline.saturating_duration_since(Instant::now());
        if let Event::Control(FromNode::State {
            to: State::Stopped,
            why,
            ..
        }) = events.recv_timeout(left).unwrap()
        {
            break why;
        }
    };
    assert_eq!(why, "exit status 16");
    assert!(
        leaver
            .start()
            .unwrap_err()
            .to_string()
            .contains("no longer a member")
    );
    assert_eq!(leaver.state(), State::Removed);
}

#[test]
fn url_connects_to_node() {
    let directory = tempfile::tempdir().unwrap();
    let node = node(&directory);
    node.start().unwrap();
    assert_eq!(node.url(), format!("dqlite://{}", node.address()));
    let config = dqlite::Config::parse(&node.url())
        .unwrap()
        .with_database("app");
    let mut connection = Connection::open(&config).unwrap();
    connection.execute("CREATE TABLE t (a)", ()).unwrap();
}

fn cluster(size: usize) -> Cluster {
    Cluster::start(Path::new(EXECUTABLE), size).unwrap()
}

#[test]
fn explain_and_log_level() {
    let cluster = cluster(1);
    let node = cluster.node(0);
    let explained = node.explain(TIMEOUT).unwrap();
    assert!(explained["last"].is_array(), "{explained}");
    let status = node.status(TIMEOUT).unwrap();
    assert_eq!(status["node"]["state"], "ready", "{status}");
    assert_eq!(status["members"].as_array().map(Vec::len), Some(1));
    assert!(status["guard"].is_object(), "{status}");
    let error = node.set_log_level("loud", TIMEOUT).unwrap_err();
    assert!(error.to_string().contains("must be one of"), "{error}");
    let events = node.events();
    node.set_log_level("debug", TIMEOUT).unwrap();
    node.stop().unwrap();
    let lines = events.try_iter();
    assert!(
        lines
            .filter_map(|event| match event {
                Event::Log(line) => Some(line),
                _ => None,
            })
            .any(|line| line.contains("DEBUG") && line.contains("raft stopped"))
    );
}
