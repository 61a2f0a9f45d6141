//! `dqlite cluster` and `dqlite healthcheck` against real nodes.

#![expect(
    clippy::unwrap_used,
    reason = "helpers of tests fail by panicking, too"
)]

use std::io::{BufRead as _, BufReader};
use std::process::{Command, Output, Stdio};

use dqlite_testkit::Cluster;
use dqlite_testkit::cluster::{CLUSTER_TIMEOUT, await_that};
use serde_json::Value;

use crate::fixtures::trio::{Program, Trio};

const EXECUTABLE: &str = env!("CARGO_BIN_EXE_dqlite");

fn output(words: &[&str]) -> Output {
    let mut command = Command::new(EXECUTABLE);
    command.args(words);
    command.output().unwrap()
}

/// The exit status and everything that a command prints.
fn run(words: &[&str]) -> (i32, String) {
    let output = output(words);
    let text = [output.stdout, output.stderr].concat();
    (
        output.status.code().unwrap(),
        String::from_utf8(text).unwrap(),
    )
}

/// Runs a command with `--json` that must end with this status.
fn json(status: i32, words: &[&str]) -> Value {
    let output = output(&[words, &["--json"]].concat());
    assert_eq!(output.status.code(), Some(status), "{words:?}: {output:?}");
    serde_json::from_slice(&output.stdout).unwrap()
}

fn member<'r>(report: &'r Value, address: &str) -> &'r Value {
    let members = report["members"].as_array().unwrap();
    let mut found = members.iter().filter(|one| one["address"] == address);
    found.next().unwrap()
}

/// The report of `cluster status`, once it has this verdict.
fn await_verdict(target: &str, verdict: &str) -> Value {
    await_that(verdict, || {
        let output = output(&["cluster", "status", target, "--json"]);
        let report: Value = serde_json::from_slice(&output.stdout).unwrap();
        (report["verdict"] == verdict)
            .then(|| report.clone())
            .ok_or(report)
    })
    .unwrap()
}

fn assert_healthy(report: &Value, leader: &str, follower: &str) {
    assert_eq!(report["verdict"], "healthy");
    assert_eq!(report["can_commit"], true);
    assert_eq!(report["failure_tolerance"], 1);
    let follower = member(report, follower);
    assert_eq!(
        follower["position"],
        member(report, leader)["raft"]["committed"]
    );
    assert_eq!(follower["lag"], 0);
    assert!(follower["memory"]["rss"].as_u64() > Some(0), "{follower}");
    assert_eq!(report["leader"]["address"], *leader);
}

#[test]
fn cluster_is_operated_from_the_command_line() {
    let options = |builder: dqlite::NodeBuilder| builder.manage_roles(false);
    let cluster = Cluster::describe(EXECUTABLE.as_ref(), 3, options).unwrap();
    for index in 0..3 {
        cluster.start_node(index).unwrap();
    }
    for node in cluster.nodes() {
        node.wait_ready(CLUSTER_TIMEOUT).unwrap();
    }
    let leader = cluster.wait_for_leader().unwrap();
    let (other, third) = ((leader + 1) % 3, (leader + 2) % 3);
    let [lead, other, gone] = [leader, other, third].map(|index| cluster.address(index));

    for new in [&other, &gone] {
        json(0, &["cluster", "assign", new, "voter", &lead]);
    }
    let report = json(0, &["cluster", "status", &other]);
    assert_healthy(&report, &lead, &gone);
    assert_eq!(run(&["healthcheck", &other]), (0, String::new()));
    assert_eq!(run(&["healthcheck", &lead, "--leader"]).0, 0);
    assert_eq!(run(&["healthcheck", &other, "--leader"]).0, 1);

    for _ in 0..2 {
        let report = json(0, &["cluster", "transfer", &other, &lead]);
        assert_eq!(report["leader"]["address"], *other);
        let report = json(0, &["cluster", "weight", &lead, "7", &lead]);
        assert_eq!(member(&report, &lead)["weight"], 7);
        let report = json(0, &["cluster", "assign", &gone, "spare", &lead]);
        assert_eq!(member(&report, &gone)["role"], "spare");
    }
    json(0, &["cluster", "assign", &gone, "voter", &lead]);

    let (status, text) = run(&["cluster", "remove", &gone, &lead]);
    assert_eq!(status, 5, "{text}");
    assert!(text.contains("--yes"), "{text}");
    cluster.kill(third).unwrap();
    let report = json(1, &["cluster", "status", &lead]);
    assert_eq!(report["verdict"], "degraded");
    assert!(report["advice"].as_str().unwrap().contains(&gone));
    for _ in 0..2 {
        let report = json(0, &["cluster", "remove", &gone, &lead, "--yes"]);
        assert_eq!(report["members"].as_array().unwrap().len(), 2);
    }

    cluster.kill((leader + 1) % 3).unwrap();
    await_that("the loss of the quorum", || {
        let (_, text) = run(&["cluster", "status", &lead]);
        if text.contains("no quorum") && text.contains("dqlite recover") {
            Ok(())
        } else {
            Err(text)
        }
    })
    .unwrap();
    // The survey sees at once that the leader is gone; the node itself needs a moment.
    await_that("a failed health check", || {
        match run(&["healthcheck", &lead]) {
            (1, text) if text.contains("knows no leader") => Ok(()),
            (status, text) => Err(format!("status {status}: {text}")),
        }
    })
    .unwrap();
    assert_eq!(run(&["healthcheck", &lead, "--live"]).0, 0);
    assert_eq!(run(&["healthcheck", &gone, "--live"]).0, 1);
    let (status, text) = run(&["cluster", "watch", &lead, "--count", "2"]);
    assert_eq!((status, text.lines().count()), (0, 2), "{text}");
    let (status, text) = run(&["cluster", "transfer", "any", &lead, "--timeout", "1s"]);
    assert_eq!(status, 3, "{text}");
    assert!(text.contains("dqlite recover"), "{text}");
}

#[test]
fn single_nodes_are_healthy_without_redundancy_and_are_no_cluster_together() {
    let clusters = [(); 2].map(|()| Cluster::start(EXECUTABLE.as_ref(), 1).unwrap());
    let addresses = clusters.each_ref().map(|cluster| cluster.address(0));
    await_verdict(&addresses[0], "healthy");
    let (status, text) = run(&["cluster", "status", &addresses[0]]);
    assert_eq!(status, 0, "{text}");
    assert!(text.contains("does not survive the loss"), "{text}");

    clusters[1].wait_for_leader().unwrap();
    let report = json(1, &["cluster", "status", &addresses.join(",")]);
    assert_eq!(report["verdict"], "two clusters");

    // These nodes have no secret, so they refuse a client with one.
    let mut command = Command::new(EXECUTABLE);
    command.env("DQLITE_SECRET", run(&["secret", "new"]).1.trim());
    let refused = command
        .args(["cluster", "status", &addresses[0]])
        .output()
        .unwrap();
    let text = String::from_utf8(refused.stdout).unwrap();
    assert_eq!(refused.status.code(), Some(3), "{text}");
    assert!(text.contains("the cluster may be sound"), "{text}");
}

#[test]
fn watch_outlives_its_only_address_and_unmodified_members_are_unknown() {
    let mut trio = Trio::new(Program::Ours, 0);
    let [leader, watched, _] = trio.by_role();
    let address = trio.addresses[watched].clone();
    await_verdict(&address, "healthy");
    let mut watch = Command::new(EXECUTABLE);
    // The five subjects, and then the first change.
    watch.args([
        "cluster",
        "watch",
        &address,
        "--interval",
        "100ms",
        "--count",
        "7",
    ]);
    let mut watch = watch.stdout(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(watch.stdout.take().unwrap()).lines();
    assert_eq!(lines.by_ref().take(5).count(), 5);
    trio.kill(watched);
    let changes: Vec<String> = lines.map(Result::unwrap).collect();
    assert!(watch.wait().unwrap().success());
    let silent = format!("{address}: voter, does not answer");
    assert!(changes[0].ends_with(&silent), "{changes:?}");
    assert!(changes[1].ends_with("cluster: degraded"), "{changes:?}");

    trio.start(watched, Program::Unmodified);
    let report = await_verdict(&trio.addresses[leader], "healthy");
    let advice = report["advice"].as_str().unwrap();
    assert!(
        advice.contains(&format!("not checked on {address}")),
        "{advice}"
    );
    for field in ["position", "lag", "disk", "memory", "version", "build"] {
        assert_eq!(member(&report, &address).get(field), Some(&Value::Null));
    }
}
