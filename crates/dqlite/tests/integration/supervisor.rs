//! The supervisor with a scripted process: starts, crashes, restarts and stops.

#![expect(
    clippy::unwrap_used,
    reason = "helpers of tests fail by panicking, too"
)]

use std::fs;
use std::path::Path;
use std::sync::mpsc::Receiver;
use std::time::{Duration, Instant};

use dqlite::proto::{RequestKind, in_flight_record};
use dqlite::{CrashReport, Event, FromNode, Node, NodeBuilder, NodeError, Role, Stage, State};
use nix::sys::signal::{Signal, kill};
use nix::sys::stat::Mode;
use nix::unistd::{Pid, mkfifo};
use serde_json::{Value, json};
use tempfile::TempDir;

const FAKE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fake_node.sh");
const TIMEOUT: Duration = Duration::from_secs(20);

struct Fake {
    dir: TempDir,
}

impl Fake {
    fn new() -> Self {
        Self {
            dir: tempfile::tempdir().unwrap(),
        }
    }

    fn builder(&self, behaviour: &str) -> NodeBuilder {
        let env = json!({"FAKE": behaviour, "FAKE_DIR": self.dir.path()});
        let builder = Node::builder("127.0.0.1:1", self.dir.path().join("data"));
        builder.executable(FAKE).option("env", env)
    }

    fn wrote(&self, name: &str) -> String {
        fs::read_to_string(self.dir.path().join(name)).unwrap()
    }
}

fn is_alive(pid: u32) -> bool {
    Path::new(&format!("/proc/{pid}")).exists()
}

fn signal(pid: u32, signal: Signal) {
    kill(Pid::from_raw(pid.try_into().unwrap()), signal).unwrap();
}

/// Waits for an event for which `found` returns a value.
fn await_event<T>(events: &Receiver<Event>, mut found: impl FnMut(&Event) -> Option<T>) -> T {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let left = deadline.saturating_duration_since(Instant::now());
        if let Some(it) = found(&events.recv_timeout(left).unwrap()) {
            return it;
        }
    }
}

fn await_state(events: &Receiver<Event>, wanted: State) -> String {
    await_event(events, |event| match event {
        Event::Control(FromNode::State { to, why, .. }) if *to == wanted => Some(why.clone()),
        _ => None,
    })
}

fn start_error(behaviour: &str) -> NodeError {
    let fake = Fake::new();
    let node = fake
        .builder(behaviour)
        .start_timeout(Duration::from_secs(1))
        .build()
        .unwrap();
    let events = node.events();
    let error = node.start().unwrap_err();
    assert!(!node.is_running());
    assert_eq!(node.pid(), None);
    drop(node);
    drop(events);
    error
}

#[test]
fn node_starts_and_stops() {
    let fake = Fake::new();
    let node = fake.builder("").build().unwrap();
    assert_eq!(node.state(), State::Stopped);
    assert_eq!(node.id(), 0x2dc1_7185_8c31_55be);
    node.start().unwrap();
    assert_eq!(node.state(), State::Ready);
    assert_eq!(node.id(), u64::MAX);
    assert_eq!(node.role(), Some(Role::Voter));
    assert!(node.is_leader());
    assert_eq!(node.engine().unwrap().version, "1.18.7");
    assert_eq!(node.bind_address().as_deref(), Some("127.0.0.1:1"));
    assert!(node.socket_path().unwrap().ends_with("data/node.sock"));
    let pid = node.pid().unwrap();
    assert!(is_alive(pid));
    node.wait_ready(Duration::ZERO).unwrap();

    let stopped = node.stop().unwrap();
    assert!(stopped.handed_over && !stopped.killed);
    assert_eq!(stopped.leader.as_deref(), Some("127.0.0.1:2"));
    assert_eq!(stopped.drained, 3);
    assert_eq!(stopped.ending, "exit status 0");
    assert!(!is_alive(pid));
    assert_eq!(node.state(), State::Stopped);
    assert_eq!(node.stop().unwrap(), stopped);

    node.start().unwrap();
    assert_eq!(node.restarts(), 0);
    assert!(matches!(
        node.start(),
        Err(NodeError::AlreadyRunning { .. })
    ));
    let pid = node.pid().unwrap();
    drop(node);
    assert!(!is_alive(pid));
}

#[test]
fn node_receives_only_its_own_options() {
    let fake = Fake::new();
    let builder = fake
        .builder("")
        .network_latency(Duration::from_millis(5))
        .node_id(u64::MAX);
    let node = builder
        .app("test", "1")
        .stop_timeout(Duration::from_secs(5))
        .start()
        .unwrap();
    let config: Value = serde_json::from_str(&fake.wrote("config")).unwrap();
    let options = config["options"].as_object().unwrap();
    assert_eq!(options["network_latency_ms"], 5);
    assert_eq!(options["node_id"], u64::MAX);
    let data_dir = fake.dir.path().join("data");
    assert_eq!(options["data_dir"], data_dir.to_str().unwrap());
    let mut names: Vec<&str> = options.keys().map(String::as_str).collect();
    names.sort_unstable();
    assert_eq!(
        names,
        ["address", "data_dir", "network_latency_ms", "node_id"]
    );
    assert_eq!(config["v"], 1);
    let app = json!({"pid": std::process::id(), "name": "test", "version": "1"});
    assert_eq!(config["app"], app);
    assert!(fake.wrote("env").contains("FAKE_DIR="));
    drop(node);
}

#[test]
fn start_returns_while_node_joins() {
    let fake = Fake::new();
    let grace = Duration::from_millis(50);
    let node = fake.builder("joins").ready_grace(grace).start().unwrap();
    assert_eq!(node.state(), State::Starting);
    let error = node.wait_ready(Duration::from_millis(20)).unwrap_err();
    assert!(matches!(error, NodeError::NotReady { .. }), "{error}");
    assert!(node.is_running());
}

#[test]
fn fatal_messages_become_typed_errors() {
    let error = start_error("no-engine");
    let NodeError::EngineNotFound { tried, .. } = &error else {
        panic!("{error:?}");
    };
    assert_eq!(tried[0].place, "/a");
    assert_eq!(error.to_string(), "no engine\n  /a: absent");
    let error = start_error("port-taken");
    assert_eq!(
        error.to_string(),
        "node 127.0.0.1:1 did not start: bind: 127.0.0.1:1 is taken"
    );
}

#[test]
fn early_crash_reports_signal_and_log() {
    let error = start_error("dies-at-once");
    let text = error.to_string();
    assert!(text.contains("killed by SIGABRT"), "{text}");
    assert!(text.contains("realloc(): invalid next size"), "{text}");
}

#[test]
fn start_timeout_is_respected() {
    for (behaviour, says) in [
        ("never-hello", "said nothing within 1s"),
        ("never-serves", "did not serve within 1s"),
    ] {
        let error = start_error(behaviour);
        assert!(error.to_string().contains(says), "{error}");
    }
}

#[test]
fn start_timeout_is_extended_while_loading() {
    let fake = Fake::new();
    let timeout = Duration::from_millis(400);
    let node = fake
        .builder("loads")
        .start_timeout(timeout)
        .start()
        .unwrap();
    assert_eq!(node.state(), State::Ready);
}

#[test]
fn unsupported_message_version_is_rejected() {
    let error = start_error("old");
    let text = error.to_string();
    assert!(
        text.contains("9.0 speaks control versions 8, 9, this library speaks 1"),
        "{text}"
    );
    assert!(matches!(
        error,
        NodeError::Start {
            stage: Stage::Config,
            ..
        }
    ));
}

#[test]
fn missing_executable_is_launch_error() {
    let fake = Fake::new();
    let error = fake
        .builder("")
        .executable("/nonexistent/dqlite")
        .start()
        .unwrap_err();
    let NodeError::Launch { tried, .. } = &error else {
        panic!("{error:?}");
    };
    assert_eq!(tried[0].place, "/nonexistent/dqlite");
}

#[test]
fn killed_process_is_restarted() {
    let fake = Fake::new();
    let node = fake.builder("").start().unwrap();
    let events = node.events();
    let first = node.pid().unwrap();
    signal(first, Signal::SIGKILL);
    let why = await_state(&events, State::Restarting);
    assert_eq!(why, "killed by SIGKILL");
    await_state(&events, State::Ready);
    assert_eq!(node.restarts(), 1);
    assert_ne!(node.pid().unwrap(), first);
    node.wait_ready(TIMEOUT).unwrap();
    assert!(!node.stop().unwrap().killed);
}

/// Returns the report of a process that is killed with this in-flight record.
fn crash(behaviour: &str, notes: impl FnOnce(&Path)) -> CrashReport {
    let fake = Fake::new();
    notes(&fake.dir.path().join("notes"));
    let node = fake.builder(behaviour).start().unwrap();
    assert_eq!(node.last_crash(), None);
    let events = node.events();
    signal(node.pid().unwrap(), Signal::SIGKILL);
    let report = await_event(&events, |event| match event {
        Event::Crashed(report) => Some(report.clone()),
        _ => None,
    });
    assert_eq!(node.last_crash().unwrap(), report);
    await_state(&events, State::Ready);
    assert!(!node.stop().unwrap().killed);
    report
}

#[test]
fn crash_report_lists_running_statements() {
    let report = crash("notes", |path| {
        let mut bytes = in_flight_record::MAGIC.to_le_bytes().to_vec();
        bytes.resize(in_flight_record::HEADER_WORDS * 8, 0);
        let note = in_flight_record::Note::new(RequestKind::EXEC_SQL, b"PRAGMA poison");
        bytes.extend(note.words(1).iter().flat_map(|word| word.to_le_bytes()));
        fs::write(path, bytes).unwrap();
    });
    let text = report.to_string();
    assert_eq!(text, "killed by SIGKILL; in flight: EXEC_SQL PRAGMA poison");
    assert!(report.log.iter().any(|line| line.starts_with("the log of")));
}

#[test]
fn corrupted_in_flight_record_is_ignored() {
    let noise = |path: &Path| {
        let mut bytes: Vec<u8> = (0..1 << 20).map(|_| fastrand::u8(..)).collect();
        bytes[..8].copy_from_slice(&in_flight_record::MAGIC.to_le_bytes());
        fs::write(path, bytes).unwrap();
    };
    let report = crash("notes", noise);
    assert!(report.suspects.listed.len() <= in_flight_record::SLOTS);
    assert!(report.to_string().len() < 8 << 10);
    let nothing = [
        crash("notes", |path| fs::write(path, "").unwrap()),
        crash("notes", |path| fs::write(path, vec![0xff; 70_000]).unwrap()),
        crash("notes", |path| mkfifo(path, Mode::S_IRWXU).unwrap()),
        crash("no-notes", |_| ()),
    ];
    for report in nothing {
        assert_eq!(report.to_string(), "killed by SIGKILL");
    }
}

#[test]
fn crash_after_serving_is_restarted() {
    let fake = Fake::new();
    let node = fake
        .builder("crashes-once")
        .ready_grace(Duration::ZERO)
        .start()
        .unwrap();
    node.wait_ready(TIMEOUT).unwrap();
    let deadline = Instant::now() + TIMEOUT;
    while node.restarts() == 0 {
        assert!(Instant::now() < deadline);
        std::thread::yield_now();
    }
    node.wait_ready(TIMEOUT).unwrap();
}

#[test]
fn crash_loop_ends_in_failed() {
    let fake = Fake::new();
    let node = fake.builder("crash-loop").build().unwrap();
    let events = node.events();
    // The crash can happen before or after the start returns.
    let _either = node.start();
    let why = await_state(&events, State::Failed);
    assert!(
        why.starts_with("crash loop: 6 crashes in 60 s, the last: killed by SIGSEGV"),
        "{why}"
    );
    assert!(why.contains("assertion failed"), "{why}");
    let error = node.wait_ready(TIMEOUT).unwrap_err();
    assert!(error.to_string().contains("failed: crash loop"), "{error}");
    assert!(!node.is_running());
    node.stop().unwrap();
}

#[test]
fn permanent_error_is_not_restarted() {
    let fake = Fake::new();
    let node = fake.builder("then-incurable").build().unwrap();
    let events = node.events();
    let _either = node.start();
    assert_eq!(await_state(&events, State::Failed), "in use by pid 1");
    assert_eq!(fake.wrote("starts").lines().count(), 2);
}

#[test]
fn restart_never_ends_in_failed() {
    let fake = Fake::new();
    let node = fake.builder("").restart(false).start().unwrap();
    let events = node.events();
    signal(node.pid().unwrap(), Signal::SIGKILL);
    let why = await_state(&events, State::Failed);
    assert!(
        why.starts_with("killed by SIGKILL; restart is \"never\""),
        "{why}"
    );
}

#[test]
fn unrequested_clean_exit_is_a_stop() {
    let fake = Fake::new();
    let node = fake.builder("says-goodbye-unasked").build().unwrap();
    let events = node.events();
    let _either = node.start();
    await_state(&events, State::Stopped);
    assert!(!node.is_running());
    assert_eq!(node.restarts(), 0);
}

#[test]
fn unresponsive_process_is_killed_after_timeout() {
    let fake = Fake::new();
    let node = fake
        .builder("deaf")
        .stop_timeout(Duration::from_secs(1))
        .start()
        .unwrap();
    let pid = node.pid().unwrap();
    let stopped = node.stop().unwrap();
    assert!(stopped.killed);
    assert_eq!(stopped.ending, "killed by SIGKILL");
    assert!(!is_alive(pid));
}

#[test]
fn silent_process_is_restarted() {
    let fake = Fake::new();
    let node = fake.builder("wedges").start().unwrap();
    let events = node.events();
    let wedged = node.pid().unwrap();
    let why = await_state(&events, State::Restarting);
    assert_eq!(why, "killed: no sign of life");
    assert!(!is_alive(wedged));
    await_state(&events, State::Ready);
}

#[test]
fn long_tier_time_in_which_a_process_was_paused_does_not_count_as_silence() {
    let fake = Fake::new();
    let node = fake.builder("wedges").start().unwrap();
    let events = node.events();
    let pid = node.pid().unwrap();

    // The pause ends shortly before the timeout of 10 s.
    signal(pid, Signal::SIGSTOP);
    std::thread::sleep(Duration::from_secs(8));
    let resumed = Instant::now();
    signal(pid, Signal::SIGCONT);

    // A busy machine can only make this time longer.
    await_state(&events, State::Restarting);
    assert!(resumed.elapsed() > Duration::from_secs(5));
}

#[test]
fn suspended_process_can_be_stopped() {
    let fake = Fake::new();
    let node = fake
        .builder("")
        .stop_timeout(Duration::from_secs(1))
        .start()
        .unwrap();
    signal(node.pid().unwrap(), Signal::SIGSTOP);
    assert!(node.stop().unwrap().killed);
}

#[test]
fn concurrent_stops_share_one_result() {
    let fake = Fake::new();
    let node = fake.builder("").start().unwrap();
    std::thread::scope(|scope| {
        let stops: Vec<_> = (0..8)
            .map(|_| scope.spawn(|| node.stop().unwrap()))
            .collect();
        for stop in stops {
            assert!(stop.join().unwrap().handed_over);
        }
    });
}

#[test]
fn stop_ends_pending_start() {
    let fake = Fake::new();
    let node = fake.builder("never-serves").build().unwrap();
    let events = node.events();
    std::thread::scope(|scope| {
        let start = scope.spawn(|| node.start());
        await_event(&events, |event| {
            matches!(event, Event::Log(_)).then_some(())
        });
        node.stop_within(Duration::ZERO, &mut || false).unwrap();
        let error = start.join().unwrap().unwrap_err();
        assert!(matches!(error, NodeError::NotRunning { .. }), "{error}");
    });
}

#[test]
fn interrupted_start_leaves_no_process() {
    let fake = Fake::new();
    let node = fake.builder("never-serves").build().unwrap();
    let events = node.events();
    let mut pid = None;
    let mut interrupt = || {
        let logged = events
            .try_iter()
            .any(|event| matches!(event, Event::Log(_)));
        pid = pid.or(node.pid());
        logged
    };
    let error = node.start_within(TIMEOUT, &mut interrupt).unwrap_err();
    assert!(matches!(error, NodeError::Interrupted), "{error}");
    assert!(!is_alive(pid.unwrap()));
}

#[test]
fn stop_does_not_wait_for_a_node_that_was_started_again() {
    let fake = Fake::new();
    let node = fake.builder("deaf").start().unwrap();

    // The stop looks at the node again only after this call.
    let mut start_again = || {
        node.stop().unwrap();
        node.start().unwrap();
        false
    };
    let stopped = node.stop_within(Duration::ZERO, &mut start_again).unwrap();

    assert!(stopped.killed);
    assert_eq!(node.state(), State::Ready);
    node.stop_within(Duration::ZERO, &mut || false).unwrap();
}

#[test]
fn interrupted_start_does_not_stop_a_node_that_was_started_again() {
    let fake = Fake::new();
    let node = fake.builder("loads").build().unwrap();

    let mut start_again = || {
        node.stop().unwrap();
        node.start().unwrap();
        true
    };
    let error = node.start_within(TIMEOUT, &mut start_again).unwrap_err();

    assert!(matches!(error, NodeError::Interrupted), "{error}");
    assert!(node.is_running());
}

#[test]
fn stop_during_restart_delay_is_immediate() {
    let fake = Fake::new();
    let node = fake.builder("crash-loop").build().unwrap();
    let events = node.events();
    let _either = node.start();
    await_state(&events, State::Restarting);
    node.stop().unwrap();
    assert_eq!(node.state(), State::Stopped);
}

#[test]
fn handover_reports_success_refusal_and_crash() {
    let fake = Fake::new();
    let node = fake.builder("").start().unwrap();
    let moved = node.handover(TIMEOUT, false).unwrap();
    assert!(moved.moved);
    assert_eq!(moved.leader.as_deref(), Some("127.0.0.1:2"));
    node.stop().unwrap();
    let error = node.handover(TIMEOUT, false).unwrap_err();
    assert!(matches!(error, NodeError::NotRunning { .. }), "{error}");

    let node = fake.builder("refuses").start().unwrap();
    let error = node.handover(TIMEOUT, false).unwrap_err();
    assert_eq!(error.to_string(), "node 127.0.0.1:1: no other voter online");

    let node = fake.builder("dies-asked").start().unwrap();
    let error = node.handover(TIMEOUT, false).unwrap_err();
    assert!(matches!(error, NodeError::NotRunning { .. }), "{error}");

    let node = fake
        .builder("deaf")
        .stop_timeout(Duration::from_secs(1))
        .start()
        .unwrap();
    let error = node.handover(Duration::ZERO, false).unwrap_err();
    assert!(error.to_string().contains("no answer in time"), "{error}");
}

#[test]
fn unreadable_messages_are_ignored() {
    let fake = Fake::new();
    let node = fake.builder("chatters").build().unwrap();
    let events = node.events();
    node.start().unwrap();
    await_state(&events, State::NoLeader);
    let error = node.wait_ready(Duration::ZERO).unwrap_err();
    let text = error.to_string();
    assert!(
        text.contains("no-leader: 1 of 3\n  h:2: connection refused"),
        "{text}"
    );
}

#[test]
fn endless_line_ends_node_only() {
    let fake = Fake::new();
    let node = fake.builder("floods").restart(false).build().unwrap();
    let events = node.events();
    let _either = node.start();
    let why = await_state(&events, State::Failed);
    assert!(why.contains("control line longer than"), "{why}");
}

#[test]
fn dropped_subscriber_is_removed() {
    let fake = Fake::new();
    let node = fake.builder("").build().unwrap();
    drop(node.events());
    let events = node.events();
    node.start().unwrap();
    node.stop().unwrap();
    drop(node);
    assert!(events.iter().count() > 5);
}

#[test]
fn node_is_send_and_sync() {
    fn check<T: Send + Sync>() {}
    check::<Node>();
    check::<NodeError>();
}

#[cfg(feature = "tokio")]
mod asynchronous {
    use super::*;

    #[tokio::test]
    async fn async_methods_start_and_stop_node() {
        let fake = Fake::new();
        let node = fake.builder("").build().unwrap();
        node.start_async().await.unwrap();
        node.wait_ready_async(TIMEOUT).await.unwrap();
        assert!(node.handover_async(TIMEOUT, false).await.unwrap().moved);
        assert!(node.stop_async().await.unwrap().handed_over);
        assert!(!node.is_running());
    }

    #[tokio::test]
    async fn async_timeout_is_respected() {
        let fake = Fake::new();
        let node = fake.builder("joins").ready_grace(Duration::ZERO).build();
        let node = node.unwrap();
        node.start_async().await.unwrap();
        let error = node.wait_ready_async(Duration::from_millis(50)).await;
        assert!(
            matches!(error, Err(NodeError::NotReady { .. })),
            "{error:?}"
        );
    }

    #[tokio::test]
    async fn dropped_start_stops_node() {
        let fake = Fake::new();
        let node = fake.builder("never-serves").build().unwrap();
        let events = node.events();
        let started = tokio::time::timeout(Duration::from_millis(300), node.start_async()).await;
        assert!(started.is_err(), "{started:?}");
        assert_eq!(await_state(&events, State::Stopped), "killed by SIGTERM");
        assert_eq!(node.pid(), None);
    }

    #[test]
    fn futures_are_send() {
        fn check(_: impl Send) {}
        let fake = Fake::new();
        let node = fake.builder("").build().unwrap();
        check(node.start_async());
        check(node.stop_async());
        check(node.wait_fault_tolerant_async(1, TIMEOUT));
        check(node.leave_async(TIMEOUT));
    }
}
