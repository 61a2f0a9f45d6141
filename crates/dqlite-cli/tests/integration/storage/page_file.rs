//! Nodes whose data is in the page file.

#![expect(
    clippy::unwrap_used,
    reason = "helpers of tests fail by panicking, too"
)]

use std::fs;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::Path;
use std::process::{Command, Output};
use std::sync::mpsc::Receiver;
use std::time::Duration;

use dqlite::blocking::Connection;
use dqlite::{Config, Consistency, Event, Node, NodeBuilder, Outcome};
use dqlite_client::admin::blocking::Admin;
use dqlite_control::FromNode;
use dqlite_log::names;
use dqlite_testkit::Cluster;
use dqlite_testkit::cluster::await_that;

use crate::fixtures::checkpoint::{force_checkpoint, snapshots};

const EXECUTABLE: &str = env!("CARGO_BIN_EXE_dqlite");
/// Reads each row.
const SUM: &str = "SELECT sum(CAST(trim(text) AS INTEGER)) FROM t";
const PAGE_BYTES: usize = 4096;

fn paged(node: NodeBuilder) -> NodeBuilder {
    let node = node
        .page_file_threshold_bytes(1 << 20)
        .page_cache_bytes(256 << 10);
    node.snapshot_threshold(8).snapshot_trailing(8)
}

fn config(cluster: &Cluster) -> Config {
    let mut config = Config::parse(&cluster.addresses().join(",")).unwrap();
    config.connect_timeout = Duration::from_mins(1);
    config.with_database("app")
}

fn connect(cluster: &Cluster) -> Connection {
    Connection::open(&config(cluster)).unwrap()
}

/// Starts nodes with this many rows of one page each, and waits until all have them in a root.
fn start(nodes: usize, rows: i64, options: impl Fn(NodeBuilder) -> NodeBuilder) -> Cluster {
    let options = |node| options(paged(node));
    let cluster = Cluster::start_with(Path::new(EXECUTABLE), nodes, options).unwrap();
    let mut client = connect(&cluster);
    client
        .execute("CREATE TABLE t (id INTEGER PRIMARY KEY, text)", ())
        .unwrap();
    let insert = "WITH RECURSIVE n (i) AS (SELECT ?1 UNION ALL SELECT i + 1 FROM n WHERE i < ?2) \
                  INSERT INTO t SELECT i, printf('%4000d', i) FROM n";
    for first in (1..=rows).step_by(1000) {
        client
            .execute(insert, (first, rows.min(first + 999)))
            .unwrap();
    }
    force_checkpoint(cluster.nodes());
    cluster
}

fn local_sum(node: &Node) -> Result<i64, dqlite::Error> {
    let local = node
        .client("app")
        .unwrap()
        .with_consistency(Consistency::Local);
    Connection::open(&local)?.query_scalar(SUM, ())
}

fn await_sum(node: &Node, sum: i64) {
    await_that("all rows", || match local_sum(node) {
        Ok(found) if found == sum => Ok(()),
        other => Err(other),
    })
    .unwrap();
}

/// Flips a bit in each block of a stopped node that `is_hit`.
fn damage(node: &Node, is_hit: impl Fn(&[u8]) -> bool) {
    let path = node.data_dir().join(names::PAGES);
    let file = fs::OpenOptions::new().write(true).open(&path).unwrap();
    let bytes = fs::read(path).unwrap();
    let mut hit = (0..)
        .zip(bytes.chunks(PAGE_BYTES))
        .filter(|(_, block)| is_hit(block))
        .peekable();
    assert!(hit.peek().is_some());
    for (slot, block) in hit {
        file.write_all_at(&[block[99] ^ 1], slot * PAGE_BYTES as u64 + 99)
            .unwrap();
    }
}

fn has_row_777(block: &[u8]) -> bool {
    block.ends_with(b"   777")
}

/// Unlike the pages of the tests, a full table has a small slot number at the start of each link.
fn is_table(block: &[u8]) -> bool {
    block
        .chunks(32)
        .all(|link| link[..2] != [0, 0] && link[2..8] == [0; 6])
}

fn await_warning(events: &Receiver<Event>, wanted: &str) -> String {
    await_that(wanted, || {
        let found = events.try_iter().find_map(|event| match event {
            Event::Control(FromNode::Warn { code, text, .. }) if code == wanted => Some(text),
            _ => None,
        });
        found.ok_or(())
    })
    .unwrap()
}

fn run(command: &str, node: &Node) -> (Option<i32>, String) {
    let Output {
        status,
        stdout,
        stderr,
    } = Command::new(EXECUTABLE)
        .arg(command)
        .arg(node.data_dir())
        .output()
        .unwrap();
    (
        status.code(),
        String::from_utf8([stdout, stderr].concat()).unwrap(),
    )
}

fn used_bytes(node: &Node) -> u64 {
    fs::metadata(node.data_dir().join(names::PAGES))
        .unwrap()
        .blocks()
        * 512
}

fn is_marked(node: &Node) -> bool {
    fs::read_to_string(node.data_dir().join("info.yaml"))
        .unwrap()
        .contains(" in format 2\n")
}

#[test]
fn small_data_has_no_page_file() {
    let cluster = start(1, 100, |node| node);
    assert!(!cluster.node(0).data_dir().join(names::PAGES).exists() && !is_marked(cluster.node(0)));
}

#[test]
fn long_tier_data_of_twice_the_memory_limit_survives_a_kill() {
    let cluster = start(1, 50_000, |node| {
        node.memory_limit_bytes(96 << 20).page_cache_bytes(8 << 20)
    });
    assert!(is_marked(cluster.node(0)));
    connect(&cluster)
        .execute("UPDATE t SET text = 0 WHERE id % 100 = 0", ())
        .unwrap();
    let sum = connect(&cluster).query_scalar(SUM, ()).unwrap();
    cluster.kill(0).unwrap();
    assert_eq!(run("doctor", cluster.node(0)).0, Some(0));
    cluster.start_node(0).unwrap();
    await_sum(cluster.node(0), sum);
}

#[test]
fn long_tier_large_transactions_wait_for_the_memory_that_a_checkpoint_frees() {
    // The limit fits six copies: the transaction, three for its commit, and the two earlier
    // transactions that an open transaction can keep in memory.
    let cluster = start(1, 1, |node| node.memory_limit_bytes(96 << 20));
    let mut client = connect(&cluster);
    for _ in 0..12 {
        let insert = "INSERT INTO t (text) SELECT zeroblob(100000) FROM \
                      (WITH n (i) AS (SELECT 1 UNION SELECT i + 1 FROM n WHERE i < 125) \
                      SELECT i FROM n)";
        client.execute(insert, ()).unwrap();
    }
}

#[test]
fn long_tier_frozen_follower_does_not_use_up_the_memory_of_its_leader() {
    let cluster = start(3, 1, |node| node.memory_limit_bytes(96 << 20));
    let frozen = (cluster.wait_for_leader().unwrap() + 1) % 3;
    cluster.pause(frozen).unwrap();
    let mut client = connect(&cluster);
    for _ in 0..200 {
        let insert = "INSERT INTO t (text) VALUES (printf('%500000d', 1))";
        client.execute(insert, ()).unwrap();
    }
    cluster.resume(frozen).unwrap();
    await_sum(cluster.node(frozen), 201);
}

#[test]
fn long_tier_member_fetches_only_the_pages_that_it_lacks() {
    let cluster = start(3, 5000, |node| node.log_level(dqlite::LogLevel::Info));
    let away = (cluster.wait_for_leader().unwrap() + 1) % 3;
    let (node, id) = (cluster.node(away), cluster.node(away).id());
    cluster.stop_node(away).unwrap();
    connect(&cluster)
        .execute(
            "UPDATE t SET text = printf('%4000d', 0) WHERE id % 100 = 0",
            (),
        )
        .unwrap();
    force_checkpoint(cluster.nodes());

    let events = node.events();
    cluster.start_node(away).unwrap();
    await_sum(node, connect(&cluster).query_scalar(SUM, ()).unwrap());
    assert_eq!(node.id(), id);
    let fetched: u32 = await_that("the log line", || {
        let parse = |event| {
            let line = format!("{event:?}");
            line.split_once(" KiB were fetched")?
                .0
                .rsplit(' ')
                .next()?
                .parse()
                .ok()
        };
        events.try_iter().find_map(parse).ok_or(())
    })
    .unwrap();
    // 50 pages, and the 40 tables above them.
    assert!((360..500).contains(&fetched), "{fetched} KiB");
}

#[test]
fn long_tier_page_that_nobody_reads_is_repaired_from_a_peer() {
    let cluster = start(3, 1000, |node| node);
    let follower = (cluster.wait_for_leader().unwrap() + 1) % 3;
    let (node, id) = (cluster.node(follower), cluster.node(follower).id());
    cluster.stop_node(follower).unwrap();
    damage(node, has_row_777);
    let (status, report) = run("doctor", node);
    assert!(
        status == Some(2) && report.contains("the database \"app\": page 7"),
        "{report}"
    );

    let events = node.events();
    cluster.start_node(follower).unwrap();
    assert!(await_warning(&events, "page_repaired").contains("of the database \"app\""));
    assert_eq!((local_sum(node).unwrap(), node.id()), (500_500, id));
    cluster.stop_node(follower).unwrap();
    assert_eq!(run("doctor", node).0, Some(0));
}

#[test]
fn single_node_names_a_damaged_page_and_serves_the_others() {
    let cluster = start(1, 1000, |node| node);
    cluster.stop_node(0).unwrap();
    damage(cluster.node(0), has_row_777);
    let events = cluster.node(0).events();
    cluster.start_node(0).unwrap();

    let mut client = connect(&cluster);
    let error = client
        .execute("UPDATE t SET text = 0 WHERE id > 700", ())
        .unwrap_err();
    assert!(
        error.to_string().contains("the database \"app\": page 7"),
        "{error}"
    );
    assert_eq!(error.outcome(), Outcome::Refused);
    let rest: i64 = client
        .query_scalar(&format!("{SUM} WHERE id > 778"), ())
        .unwrap();
    assert_eq!(rest, (779..=1000).sum::<i64>());
    client.execute("DELETE FROM t WHERE id = 5", ()).unwrap();
    await_warning(&events, "page_damaged");
    force_checkpoint(cluster.nodes());
}

#[test]
fn backup_of_a_single_node_names_a_damaged_page() {
    let cluster = start(1, 1000, |node| node);
    cluster.stop_node(0).unwrap();
    damage(cluster.node(0), has_row_777);
    cluster.start_node(0).unwrap();
    cluster.wait_for_leader().unwrap();

    let folder = tempfile::tempdir().unwrap();
    let backup = Command::new(EXECUTABLE)
        .args(["backup", &format!("{}/app", cluster.address(0)), "-o"])
        .arg(folder.path().join("app.db"))
        .output()
        .unwrap();
    let said = String::from_utf8(backup.stderr).unwrap();
    assert!(said.contains("the database \"app\": page 7"), "{said}");
    assert!(!backup.status.success());
    assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 0);
}

fn is_first_page(block: &[u8]) -> bool {
    let table = b"CREATE TABLE t (id INTEGER PRIMARY KEY, text)";
    block.starts_with(b"SQLite format 3") && block.ends_with(table)
}

fn await_damaged(node: &Node, names: &[&str]) {
    await_that("the damaged databases in the status", || {
        let found = node.status(Duration::from_mins(1)).unwrap()["disk"]["damaged"].take();
        (found == serde_json::json!(names))
            .then_some(())
            .ok_or(found)
    })
    .unwrap();
}

fn await_sound_files(cluster: &Cluster, index: usize) {
    force_checkpoint(cluster.nodes());
    cluster.stop_node(index).unwrap();
    let (status, report) = run("doctor", cluster.node(index));
    assert_eq!(status, Some(0), "{report}");
}

#[test]
fn member_that_has_lost_its_tables_and_its_first_page_is_repaired_and_keeps_its_vote() {
    let cluster = start(3, 1000, |node| node);
    let leader = cluster.wait_for_leader().unwrap();
    let (follower, away) = ((leader + 1) % 3, (leader + 2) % 3);
    let (node, id) = (cluster.node(follower), cluster.node(follower).id());
    cluster.stop_node(follower).unwrap();
    damage(node, |block| is_table(block) || is_first_page(block));

    // Its log then has a change below a lost table, and the majority needs it.
    let update = "UPDATE t SET text = printf('%4000d', 0) WHERE id = 500";
    connect(&cluster).execute(update, ()).unwrap();
    cluster.kill(away).unwrap();
    let events = node.events();
    cluster.start_node(follower).unwrap();

    assert!(await_warning(&events, "page_repaired").contains("of the database \"app\""));
    await_sum(node, 500_000);
    await_damaged(node, &[]);
    assert_eq!(node.id(), id);
    await_sound_files(&cluster, follower);
}

#[test]
fn members_with_different_damage_repair_each_other() {
    let cluster = start(3, 1000, |node| node);
    for index in 0..3 {
        cluster.kill(index).unwrap();
    }
    damage(cluster.node(0), is_table);
    damage(cluster.node(1), is_first_page);
    damage(cluster.node(2), |block| block.ends_with(b"   999"));
    std::thread::scope(|scope| {
        for index in 0..3 {
            let cluster = &cluster;
            scope.spawn(move || cluster.start_node(index).unwrap());
        }
    });

    for node in cluster.nodes() {
        await_sum(node, 500_500);
    }
}

#[test]
fn single_node_names_a_database_without_its_first_page_and_drops_it() {
    let cluster = start(1, 1000, |node| node);
    let node = cluster.node(0);
    cluster.stop_node(0).unwrap();
    damage(node, is_first_page);
    let (status, report) = run("convert", node);
    assert_ne!(status, Some(0));
    assert!(
        report.contains("\"app\"") && report.contains("drop and restore"),
        "{report}"
    );

    cluster.start_node(0).unwrap();
    await_damaged(node, &["app"]);
    let error = local_sum(node).unwrap_err().to_string();
    assert!(error.contains("the database \"app\": page 1 is"), "{error}");
    force_checkpoint(cluster.nodes());

    Admin::new(&config(&cluster)).drop_database("app").unwrap();
    await_damaged(node, &[]);
    await_sound_files(&cluster, 0);
}

#[test]
fn long_tier_more_damage_than_a_node_remembers_hides_no_damaged_database() {
    let cluster = start(1, 4777, |node| node);
    let mut large = Connection::open(&config(&cluster).with_database("large")).unwrap();
    let create = "CREATE TABLE t AS SELECT printf('%.*c', 19000000, 'x')";
    large.execute(create, ()).unwrap();
    force_checkpoint(cluster.nodes());

    let node = cluster.node(0);
    cluster.stop_node(0).unwrap();
    damage(node, |it| {
        it.ends_with(b" 4777") || it.ends_with(&[b'x'; 4000])
    });
    cluster.start_node(0).unwrap();

    let mut was_in_large = false;
    await_that("the end of the check", || {
        let saved = fs::read(node.data_dir().join("check-position")).unwrap_or_default();
        let saved: serde_json::Value = serde_json::from_slice(&saved).unwrap_or_default();
        let is_in_large = saved[0][0] == serde_json::json!(b"large");
        was_in_large |= is_in_large;
        (was_in_large && !is_in_large).then_some(()).ok_or(saved)
    })
    .unwrap();
    await_damaged(node, &["app", "large"]);
}

#[test]
fn survivor_with_a_lost_table_is_recovered() {
    let cluster = start(3, 1000, |node| node);
    for index in 0..3 {
        cluster.kill(index).unwrap();
    }
    let node = cluster.node(0);
    damage(node, is_table);

    let mut recover = Command::new(EXECUTABLE);
    let recover = recover.args(["recover", "--salvage", "--apply"]);
    let recovered = recover.arg(node.data_dir()).output().unwrap();
    assert!(recovered.status.success(), "{recovered:?}");
    assert!(String::from_utf8_lossy(&recovered.stdout).contains("the database \"app\""));

    cluster.start_node(0).unwrap();
    await_damaged(node, &["app"]);
    force_checkpoint(cluster.nodes());
}

#[test]
fn mark_of_an_earlier_version_keeps_no_sound_node_from_starting() {
    let cluster = start(1, 1000, |node| node);
    let mark = cluster.node(0).data_dir().join("pages.damaged");
    cluster.stop_node(0).unwrap();
    fs::write(&mark, "both copies of a table are damaged").unwrap();

    cluster.start_node(0).unwrap();
    await_sum(cluster.node(0), 500_500);
    assert!(!mark.exists());
}

#[test]
fn check_of_pages_continues_after_a_kill() {
    let cluster = start(1, 8000, |node| node.log_level(dqlite::LogLevel::Info));
    let node = cluster.node(0);
    cluster.stop_node(0).unwrap();
    cluster.start_node(0).unwrap();
    let position = node.data_dir().join("check-position");
    await_that("a saved position", || fs::metadata(&position)).unwrap();
    cluster.kill(0).unwrap();

    let events = node.events();
    cluster.start_node(0).unwrap();
    await_that("the log line", || {
        let mut lines = events.try_iter().map(|event| format!("{event:?}"));
        lines
            .find(|line| line.contains("the check of pages continues behind page"))
            .ok_or(())
    })
    .unwrap();
}

#[test]
fn older_root_and_the_log_replace_a_damaged_root() {
    let cluster = start(1, 1000, |node| node.snapshot_trailing(1000));
    cluster.stop_node(0).unwrap();
    let node = cluster.node(0);
    let newest = snapshots(node).pop().unwrap();
    fs::write(node.data_dir().join(newest.data()), "damaged").unwrap();
    assert_eq!(run("doctor", node).0, Some(1));
    cluster.start_node(0).unwrap();
    await_sum(node, 500_500);
}

#[test]
fn checkpoint_after_a_drop_keeps_the_log_since_the_older_root() {
    let cluster = start(1, 300, |node| {
        node.snapshot_threshold(64).snapshot_trailing(1000)
    });
    let (node, mut client) = (cluster.node(0), connect(&cluster));
    let before = snapshots(node).pop().unwrap();
    for _ in 0..16 {
        client
            .execute("UPDATE t SET text = printf('%4000d', text + 1)", ())
            .unwrap();
    }
    let sum = local_sum(node).unwrap();
    Admin::new(&config(&cluster))
        .drop_database("other")
        .unwrap();
    await_that("a root", || {
        snapshots(node).pop().filter(|it| *it > before).ok_or(())
    })
    .unwrap();

    cluster.stop_node(0).unwrap();
    let newest = snapshots(node).pop().unwrap();
    fs::write(node.data_dir().join(newest.data()), "damaged").unwrap();
    cluster.start_node(0).unwrap();
    await_sum(node, sum);
}

#[test]
fn long_tier_vacuum_and_drop_of_a_large_database_return_its_space() {
    let cluster = start(1, 36_000, |node| node);
    let (node, mut client) = (cluster.node(0), connect(&cluster));
    let await_size = |mebibytes: u64| {
        let is_small = || {
            Some(used_bytes(node) >> 20)
                .filter(|it| *it < mebibytes)
                .ok_or(used_bytes(node))
        };
        await_that("free space", is_small).unwrap();
    };
    let mut reader = connect(&cluster);
    // The first result is larger than an entry should be, and the second is not.
    for (rows, mebibytes) in [(18_000, 100), (1000, 25)] {
        client
            .execute("DELETE FROM t WHERE id > ?", (rows,))
            .unwrap();
        client.execute("VACUUM", ()).unwrap();
        let pages: i64 = client.query_scalar("PRAGMA page_count", ()).unwrap();
        assert!((rows..rows + 100).contains(&pages), "{pages}");
        assert_eq!(
            reader.query_scalar::<i64>(SUM, ()).unwrap(),
            rows * (rows + 1) / 2
        );
        await_size(mebibytes);
    }
    assert!(client.execute("VACUUM INTO '/copy'", ()).is_err());
    assert_eq!(
        client
            .query_scalar::<String>("PRAGMA integrity_check", ())
            .unwrap(),
        "ok"
    );
    client
        .execute("CREATE TABLE u AS SELECT zeroblob(50000000)", ())
        .unwrap();
    force_checkpoint(cluster.nodes());
    Admin::new(&config(&cluster)).drop_database("app").unwrap();
    await_size(15);
}

#[test]
fn convert_goes_back_to_format_1_and_a_start_migrates_again() {
    let cluster = start(1, 1000, |node| node);
    let node = cluster.node(0);
    assert_eq!(run("convert", node).0, Some(5));
    connect(&cluster)
        .execute("DELETE FROM t WHERE id = 1000", ())
        .unwrap();
    cluster.kill(0).unwrap();
    assert_eq!(
        run("convert", node),
        (Some(0), "converted 4 MiB to format 1\n".to_owned())
    );
    assert_eq!(
        run("convert", node),
        (Some(0), "the directory has format 1\n".to_owned())
    );
    assert!(!is_marked(node) && !node.data_dir().join(names::PAGES).exists());
    assert_eq!(run("doctor", node).0, Some(0));

    let converted = snapshots(node);
    cluster.start_node(0).unwrap();
    await_sum(node, 499_500);
    await_that("two roots, without a write", || {
        let now = snapshots(node);
        (is_marked(node) && !now.contains(&converted[0]))
            .then_some(())
            .ok_or(now)
    })
    .unwrap();
}

#[test]
fn survivor_is_recovered_with_its_page_file() {
    let cluster = start(3, 1000, |node| node);
    for index in 0..3 {
        cluster.kill(index).unwrap();
    }
    let node = cluster.node(0);
    let mut recover = Command::new(EXECUTABLE);
    let recovered = recover
        .args(["recover", "--apply"])
        .arg(node.data_dir())
        .output()
        .unwrap();
    assert!(recovered.status.success(), "{recovered:?}");
    assert!(is_marked(node));
    cluster.start_node(0).unwrap();
    await_sum(node, 500_500);
}
