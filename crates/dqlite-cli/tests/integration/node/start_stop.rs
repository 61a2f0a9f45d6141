//! Starts and stops of one node, and the errors that prevent a start.

#![expect(
    clippy::unwrap_used,
    reason = "helpers of tests fail by panicking, too"
)]

use std::collections::BTreeMap;
use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpListener;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::{PoisonError, RwLock, RwLockReadGuard};
use std::time::{Duration, Instant};

use dqlite::{Event, Node, NodeBuilder, NodeError};
use dqlite_control::{FromNode, Stage, State};
use dqlite_testkit::{ports, raw_client};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::{Value, json};
use tempfile::TempDir;

const EXECUTABLE: &str = env!("CARGO_BIN_EXE_dqlite");
const TIMEOUT: Duration = Duration::from_secs(30);
const CYCLES: usize = 30;

/// The test that counts resources of this process locks this for writing, all others for reading.
static QUIET: RwLock<()> = RwLock::new(());

fn noisy() -> RwLockReadGuard<'static, ()> {
    QUIET.read().unwrap_or_else(PoisonError::into_inner)
}

fn builder(data_dir: &Path) -> NodeBuilder {
    let address = ports::free_address().unwrap();
    Node::builder(address, data_dir).executable(EXECUTABLE)
}

fn start_error(builder: NodeBuilder) -> NodeError {
    // An error that is only found by this timeout makes the test hang.
    let node = builder
        .start_timeout(Duration::from_hours(1))
        .build()
        .unwrap();
    let error = node.start().unwrap_err();
    assert!(!node.is_running());
    assert_eq!(node.pid(), None);
    error
}

#[track_caller]
fn assert_stage(error: &NodeError, wanted: Stage, words: &[&str]) {
    let NodeError::Start { stage, .. } = error else {
        panic!("{error:?}");
    };
    assert_eq!(*stage, wanted, "{error}");
    assert_says(error, words);
}

#[track_caller]
fn assert_says(error: &NodeError, words: &[&str]) {
    let text = error.to_string();
    for word in words {
        assert!(text.contains(word), "no {word:?} in: {text}");
    }
}

/// Returns the number of file descriptors, threads and child processes.
#[derive(Debug, PartialEq, Eq)]
struct Held {
    fds: usize,
    threads: usize,
    children: usize,
}

fn held() -> Held {
    let entries = |path: &str| fs::read_dir(path).unwrap().count();
    let tasks = fs::read_dir("/proc/self/task").unwrap();
    let children = tasks.map(|task| {
        // A thread can end after it was listed.
        let list = fs::read_to_string(task.unwrap().path().join("children"));
        list.unwrap_or_default().split_whitespace().count()
    });
    Held {
        fds: entries("/proc/self/fd"),
        threads: entries("/proc/self/task"),
        children: children.sum(),
    }
}

#[test]
fn repeated_starts_leak_nothing() {
    let _alone = QUIET.write().unwrap_or_else(PoisonError::into_inner);
    let dir = tempfile::tempdir().unwrap();
    let node = builder(dir.path()).build().unwrap();
    let cycle = || {
        node.start().unwrap();
        node.wait_ready(TIMEOUT).unwrap();
        let stopped = node.stop().unwrap();
        assert!(!stopped.killed, "{stopped:?}");
    };
    cycle();
    let before = held();
    for _ in 0..CYCLES {
        cycle();
    }
    assert_eq!(held(), before);
}

#[test]
fn single_node_keeps_its_id() {
    let _noise = noisy();
    let dir = tempfile::tempdir().unwrap();
    let node = builder(dir.path()).start().unwrap();
    assert_eq!(node.state(), State::Ready);
    assert!(node.is_leader());
    assert_eq!(node.id(), 3_297_041_220_608_546_238);
    assert!(node.socket_path().unwrap().exists());
    assert_eq!(
        raw_client::leader(node.address()).unwrap().as_deref(),
        Some(node.address())
    );
    let status = node.status(TIMEOUT).unwrap();
    assert_eq!(status["node"]["address"], node.address(), "{status}");
    assert_eq!(status["leader"]["address"], node.address(), "{status}");
    assert!(
        status["disk"]["data_dir_bytes"].as_u64().unwrap() > 0,
        "{status}"
    );
    let address = node.address().to_owned();
    node.stop().unwrap();
    node.start().unwrap();
    assert_eq!(node.id(), 3_297_041_220_608_546_238);
    assert!(raw_client::leader(&address).unwrap().is_some());
    let info = fs::read_to_string(dir.path().join("info.yaml")).unwrap();
    assert!(info.contains(&address), "{info}");
}

#[test]
fn killed_node_is_restarted() {
    let _noise = noisy();
    let dir = tempfile::tempdir().unwrap();
    let node = builder(dir.path()).build().unwrap();
    let mut times = Vec::new();
    for _ in 0..5 {
        node.start().unwrap();
        times.push(time_of_a_crash(&node));
        assert_eq!(node.restarts(), 1);
        node.stop().unwrap();
    }
    times.sort_unstable();
    println!("killed to ready: {times:?}");
}

fn time_of_a_crash(node: &Node) -> Duration {
    let events = node.events();
    let pid = i32::try_from(node.pid().unwrap()).unwrap();
    let begun = Instant::now();
    kill(Pid::from_raw(pid), Signal::SIGKILL).unwrap();
    loop {
        let left = TIMEOUT.saturating_sub(begun.elapsed());
        let event = events.recv_timeout(left).unwrap();
        if matches!(event, Event::Control(FromNode::Ready { .. })) {
            return begun.elapsed();
        }
    }
}

#[test]
fn sigterm_stops_node_cleanly() {
    let _noise = noisy();
    let dir = tempfile::tempdir().unwrap();
    let node = builder(dir.path()).start().unwrap();
    let events = node.events();
    let pid = i32::try_from(node.pid().unwrap()).unwrap();
    kill(Pid::from_raw(pid), Signal::SIGTERM).unwrap();
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let left = deadline.saturating_duration_since(Instant::now());
        if let Event::Control(FromNode::State {
            to: State::Stopped,
            why,
            ..
        }) = events.recv_timeout(left).unwrap()
        {
            assert_eq!(why, "exit status 0");
            break;
        }
    }
    node.stop().unwrap();
    assert_eq!(node.restarts(), 0);
}

#[test]
fn data_directory_is_locked() {
    let _noise = noisy();
    let dir = tempfile::tempdir().unwrap();
    let first = builder(dir.path()).start().unwrap();
    let second = Node::builder(first.address(), dir.path()).executable(EXECUTABLE);
    let second = second.start_timeout(Duration::from_secs(3));
    let error = start_error(second);
    let pid = first.pid().unwrap().to_string();
    assert_stage(&error, Stage::Lock, &["in use", &pid]);
    assert_eq!(first.restarts(), 0);
    assert!(raw_client::leader(first.address()).unwrap().is_some());
}

#[test]
fn port_in_use_is_reported() {
    let _noise = noisy();
    let dir = tempfile::tempdir().unwrap();
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = taken.local_addr().unwrap().to_string();
    let node = Node::builder(&address, dir.path()).executable(EXECUTABLE);
    assert_stage(&start_error(node), Stage::Bind, &[&address, "in use"]);
}

#[test]
fn unwritable_directory_is_reported() {
    let _noise = noisy();
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("file");
    fs::write(&file, "").unwrap();
    // These paths fail for root as well.
    for path in [file.join("data"), file.clone(), "/proc/dqlite-test".into()] {
        let error = start_error(builder(&path));
        assert_stage(&error, Stage::DataDir, &[path.to_str().unwrap()]);
    }
}

#[test]
fn malformed_address_prevents_start() {
    let _noise = noisy();
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    for address in [
        "",
        "h",
        "h:0",
        "h:65536",
        "0.0.0.0:9001",
        "[::]:1",
        "::1:1",
        "@x",
        "h:1:2",
    ] {
        let node = Node::builder(address, &data).executable(EXECUTABLE);
        let error = node.build().unwrap_err();
        assert!(matches!(error, NodeError::Config(_)), "{address}: {error}");
        assert!(!data.exists());
    }
}

/// Sends a line to the executable without the library, and returns its messages and exit status.
fn last_line(input: &str) -> (Value, Option<i32>) {
    let mut command = Command::new(EXECUTABLE);
    command.args(["node", "--control", "stdio"]);
    let pipes = command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::null());
    let mut child = pipes.spawn().unwrap();
    let mut stdin = child.stdin.take().unwrap();
    // The process may have ended already.
    let _gone = stdin.write_all(input.as_bytes());
    drop(stdin);
    let lines = BufReader::new(child.stdout.take().unwrap()).lines();
    let last = lines.map(Result::unwrap).last().unwrap();
    (
        serde_json::from_str(&last).unwrap(),
        child.wait().unwrap().code(),
    )
}

#[test]
fn executable_checks_options() {
    let _noise = noisy();
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    let app = json!({"pid": 1, "name": "test", "version": "0"});
    let table: BTreeMap<&str, Value> = BTreeMap::from([
        ("0.0.0.0:9001", json!({"address": "0.0.0.0:9001"})),
        ("voters", json!({"address": "h:1", "voters": 2})),
        ("wieght", json!({"address": "h:1", "wieght": 2})),
        ("node_id", json!({"address": "h:1", "node_id": "0"})),
    ]);
    for (word, mut options) in table {
        options["data_dir"] = json!(data);
        let config = json!({"type": "config", "v": 1, "options": options, "app": app});
        let (fatal, status) = last_line(&format!("{config}\n"));
        assert_eq!(fatal["type"], "fatal", "{fatal}");
        assert_eq!(fatal["stage"], "config", "{fatal}");
        assert!(fatal["text"].as_str().unwrap().contains(word), "{fatal}");
        assert_eq!(status, Some(10));
    }
    for garbage in ["\n", "{}\n", "not json\n", "{\"type\":\"stop\",\"n\":1}\n"] {
        let (fatal, status) = last_line(garbage);
        assert_eq!(fatal["stage"], "config", "{fatal}");
        assert_eq!(status, Some(10));
    }
    assert!(!data.exists());
}

#[test]
fn closed_stdin_starts_no_node() {
    let _noise = noisy();
    let (hello, status) = last_line("");
    assert_eq!(hello["type"], "hello");
    assert_eq!(status, Some(0));
}

#[test]
fn long_directory_path_has_unix_socket() {
    let _noise = noisy();
    let dir: TempDir = tempfile::tempdir().unwrap();
    let long = dir.path().join("d".repeat(120)).join("e".repeat(120));
    let node = builder(&long).start().unwrap();
    assert!(node.socket_path().unwrap().exists());
    assert!(!node.stop().unwrap().killed);
}
