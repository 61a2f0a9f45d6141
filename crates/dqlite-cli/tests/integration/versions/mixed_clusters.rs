//! Our nodes in one cluster with upstream ones, and with those of the released commit.

#![expect(
    clippy::unwrap_used,
    reason = "helpers of tests fail by panicking, too"
)]

use dqlite::blocking::Connection;
use dqlite::{Config, Node};
use dqlite_testkit::cluster::await_that;
use dqlite_testkit::ports;
use dqlite_testkit::stock_cluster::{StockNode, StockOptions};

use crate::fixtures::trio::{Program, TIMEOUT, Trio, convert};

const BALLAST: usize = 10;

/// Gives each directory to another program, one node at a time, while a client writes.
fn replace_all(trio: &mut Trio, program: Program, leader_first: bool) {
    let writer = trio.writer();
    let [leader, one, other] = trio.by_role();
    let order = if leader_first {
        [leader, one, other]
    } else {
        [one, other, leader]
    };
    for index in order {
        // Then the directory has a snapshot and entries of the former program.
        trio.await_new_log();
        if index == leader || !leader_first {
            trio.make_leader(leader);
        }
        trio.stop(index);
        writer.await_writes(5);
        trio.start(index, program);
        // In between, each program leads the other.
        trio.make_leader(index);
        writer.await_writes(20);
    }
    let acknowledged = writer.finish();
    (0..3).for_each(|index| trio.assert_has(index, BALLAST, &acknowledged));
    trio.assert_same_members();
}

/// A member of one program misses more than the log of a leader of the other. The third node is of
/// the leader's program, and is dead when the member returns.
fn send_snapshot(founder: Program, leads: Program, follows: Program) {
    let mut trio = Trio::new(founder, BALLAST);
    for (index, program) in [leads, leads, follows].into_iter().enumerate() {
        if program != founder {
            trio.stop(index);
            trio.start(index, program);
        }
        trio.make_leader(index);
    }
    trio.make_leader(0);
    let writer = trio.writer();
    trio.stop(2);
    trio.await_new_log();
    let mut acknowledged = writer.finish();
    trio.make_leader(0);
    trio.stop(1);

    let old = trio.snapshot_index(2);
    trio.start(2, follows);
    let writer = trio.writer();
    // An upstream leader repeats a lost snapshot after 30 s, which is as long as one wait.
    let has_snapshot = || (trio.snapshot_index(2) > old).then_some(()).ok_or(old);
    await_that("snapshot", has_snapshot)
        .or_else(|_| await_that("repeated snapshot", has_snapshot))
        .unwrap();
    writer.await_writes(20);
    acknowledged.extend(writer.finish());
    trio.assert_has(2, BALLAST, &acknowledged);
    // It starts from the files that it has made of the snapshot.
    trio.make_leader(0);
    trio.stop(2);
    trio.start(2, follows);
    trio.assert_has(2, BALLAST, &acknowledged);
    trio.assert_same_members();
}

mod mixed {
    use super::*;

    /// libdqlite does not read the mark in `info.yaml`. It fails at the first difference.
    #[test]
    fn unmodified_node_starts_on_our_directory_only_after_a_conversion() {
        let directory = tempfile::tempdir().unwrap();
        let address = ports::free_address().unwrap();
        let node = Node::builder(&address, directory.path())
            .executable(env!("CARGO_BIN_EXE_dqlite"))
            .start()
            .unwrap();
        node.wait_ready(TIMEOUT).unwrap();
        let mut connection = node.connect_blocking("app").unwrap();
        connection
            .execute("CREATE TABLE t AS SELECT 0 AS n", ())
            .unwrap();
        for _ in 0..5 {
            connection.execute("UPDATE t SET n = n + 1", ()).unwrap();
        }
        drop(connection);
        node.stop().unwrap();

        let options = StockOptions {
            id: Some(node.id()),
            address: Some(address.clone()),
            data_dir: Some(directory.path().to_owned()),
            ..StockOptions::default()
        };
        StockNode::start(&options).unwrap_err();

        convert(directory.path());
        let _unmodified = StockNode::start(&options).unwrap();
        let config = Config::parse(&address).unwrap().with_database("app");
        let mut connection = Connection::open(&config).unwrap();
        let n: i64 = connection.query_scalar("SELECT n FROM t", ()).unwrap();
        assert_eq!(n, 5);
    }

    #[test]
    fn long_tier_directories_go_to_unmodified_nodes_and_back_under_writes() {
        let mut trio = Trio::new(Program::Ours, BALLAST);
        replace_all(&mut trio, Program::Unmodified, false);
        replace_all(&mut trio, Program::Ours, true);
    }

    #[test]
    fn long_tier_an_unmodified_member_gets_our_snapshot() {
        send_snapshot(Program::Ours, Program::Ours, Program::Unmodified);
    }

    #[test]
    fn our_member_gets_the_snapshot_of_an_unmodified_leader() {
        send_snapshot(Program::Ours, Program::Unmodified, Program::Ours);
    }

    #[test]
    fn long_tier_an_unmodified_member_gets_a_snapshot_of_our_page_file() {
        send_snapshot(Program::Ours, Program::Paged, Program::Unmodified);
    }

    #[test]
    fn our_page_file_takes_the_snapshot_of_an_unmodified_leader() {
        send_snapshot(Program::Ours, Program::Unmodified, Program::Paged);
    }
}

mod upgrade {
    use super::*;

    #[test]
    #[ignore = "needs the released executable: make test-upgrade"]
    fn very_slow_leader_first() {
        let mut trio = Trio::new(Program::Released, BALLAST);
        replace_all(&mut trio, Program::Ours, true);
    }

    #[test]
    #[ignore = "needs the released executable: make test-upgrade"]
    fn very_slow_leader_last_and_back() {
        let mut trio = Trio::new(Program::Released, BALLAST);
        replace_all(&mut trio, Program::Ours, false);
        replace_all(&mut trio, Program::Released, false);
    }

    #[test]
    #[ignore = "needs the released executable: make test-upgrade"]
    fn very_slow_released_member_gets_our_snapshot() {
        send_snapshot(Program::Released, Program::Ours, Program::Released);
    }

    #[test]
    #[ignore = "needs the released executable: make test-upgrade"]
    fn very_slow_our_member_gets_the_snapshot_of_a_released_leader() {
        send_snapshot(Program::Released, Program::Released, Program::Ours);
    }

    #[test]
    #[ignore = "needs the released executable: make test-upgrade"]
    fn very_slow_released_member_gets_a_snapshot_of_our_page_file() {
        send_snapshot(Program::Released, Program::Paged, Program::Released);
    }

    #[test]
    #[ignore = "needs the released executable: make test-upgrade"]
    fn very_slow_fresh_reads_work_beside_a_released_member() {
        crate::replication::fresh_reads::read_with_older_member(Program::Released);
    }

    #[test]
    #[ignore = "needs the released executable: make test-upgrade"]
    fn very_slow_page_files_go_to_our_nodes_and_back_under_writes() {
        let mut trio = Trio::new(Program::ReleasedPaged, BALLAST);
        // A directory keeps its page file without the option.
        for (program, leader_first) in [(Program::Ours, true), (Program::Released, false)] {
            await_page_files(&trio);
            replace_all(&mut trio, program, leader_first);
        }
        await_page_files(&trio);
    }

    #[test]
    #[ignore = "needs the released executable: make test-upgrade"]
    fn very_slow_released_page_file_takes_a_snapshot_of_ours() {
        send_snapshot(
            Program::ReleasedPaged,
            Program::Paged,
            Program::ReleasedPaged,
        );
    }

    #[test]
    #[ignore = "needs the released executable: make test-upgrade"]
    fn very_slow_our_page_file_takes_a_snapshot_of_a_released_one() {
        send_snapshot(
            Program::ReleasedPaged,
            Program::ReleasedPaged,
            Program::Paged,
        );
    }

    #[test]
    #[ignore = "needs the released executable: make test-upgrade"]
    fn very_slow_our_member_in_memory_gets_a_snapshot_of_a_released_page_file() {
        send_snapshot(Program::Released, Program::ReleasedPaged, Program::Ours);
    }

    #[test]
    #[ignore = "needs the released executable: make test-upgrade"]
    fn very_slow_released_page_file_is_converted_to_format_1() {
        let mut trio = Trio::new(Program::ReleasedPaged, BALLAST);
        await_page_files(&trio);
        trio.stop(0);

        convert(&trio.directory(0));
        assert!(!trio.files(0).contains("pages"));

        trio.start(0, Program::Released);
        trio.assert_has(0, BALLAST, &[].into());
        trio.assert_same_members();
    }

    /// Writes until each node has stored a snapshot, which must be in its page file.
    fn await_page_files(trio: &Trio) {
        let writer = trio.writer();
        trio.await_new_log();
        writer.finish();
        for index in 0..3 {
            assert!(trio.files(index).contains("pages"), "node {index}");
        }
    }
}
