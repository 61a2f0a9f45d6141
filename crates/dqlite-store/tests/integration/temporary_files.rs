//! Disks that lose or change a write to a temporary file, and report success.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use dqlite_log::{BadBlock, BadWrite, SimulatedDirectory};
use dqlite_store::{Error, PAGE_BYTES, Violation, with_temporary_directory};

use crate::node::{Client, Node, Rows, insert_pages};

/// A sort and the journal of a savepoint leave memory only with more than 2 MiB.
const ROWS: usize = 600;
const NEVER: u64 = u64::MAX / PAGE_BYTES as u64;
const UPDATE: &str = "UPDATE t SET a = replace(a, ' ', 'x')";
const BAD_WRITES: [BadWrite; 3] = [
    BadWrite::Lost,
    BadWrite::Damaged(BadBlock::WrongBytes),
    BadWrite::Damaged(BadBlock::Unreadable),
];

/// A leader with the table `t`, whose temporary files lie in its directory.
fn leader(spill_pages: u64) -> (Node, SimulatedDirectory) {
    let directory = SimulatedDirectory::new(0);
    let node = Node::spilling(&directory, spill_pages);
    node.store.lead();
    node.writer()
        .script(&format!("CREATE TABLE t (a); {}", insert_pages(ROWS)));
    (node, directory)
}

/// Runs statements as a session does, until one fails. Returns false if one has failed.
fn run(client: &Client, script: &str) -> bool {
    for sql in script.split("; ") {
        let work = || client.step(sql).map_err(|_| None);
        let result: Result<Rows, Option<Violation>> =
            client.connection.limit(true, work, |it, _| Some(it));

        match (client.connection.finish_statement(result.is_ok()), result) {
            (Ok(()), Ok(_)) => {}
            (Err(Error::Spill(_)), _) | (Ok(()), Err(Some(Violation::BadTemporaryFile))) => {
                // A program may catch the error and go on. Nothing must be left to commit.
                assert!(client.connection.sqlite().is_autocommit(), "{sql}");
                return false;
            }
            unexplained => panic!("{sql}: {unexplained:?}"),
        }
    }
    true
}

/// Spoils one write of the script, in steps through all its writes. The script must fail without
/// any effect, or have the same effect as on a sound disk.
fn check(spill_pages: u64, script: &str) {
    let run_on = |node: &Node, directory: &SimulatedDirectory| {
        with_temporary_directory(Arc::new(directory.clone()), || {
            let client = node.writer();
            client.script("PRAGMA cache_size = 10; PRAGMA temp.cache_size = 10");
            run(&client, script)
        })
    };
    let (sound, directory) = leader(spill_pages);
    let before = sound.file();
    assert!(run_on(&sound, &directory));

    let mut failures = 0;
    for (skipped, bad) in (1..).step_by(149).zip(BAD_WRITES.into_iter().cycle()) {
        let (node, directory) = leader(spill_pages);
        directory.spoil_unnamed_write(skipped, bad);

        if run_on(&node, &directory) {
            assert!(node.file() == sound.file(), "write {skipped} is {bad:?}");
        } else {
            assert!(node.file() == before, "write {skipped} is {bad:?}");
            assert!(node.raft.has_bad_temporary_file.load(Ordering::SeqCst));
            assert!(run_on(&node, &directory), "the next attempt fails");
            failures += 1;
        }
        if directory.awaits_unnamed_write() {
            break;
        }
    }
    assert!(
        failures >= BAD_WRITES.len(),
        "only {failures} faults were met"
    );
}

#[test]
fn bad_spill_commits_nothing() {
    check(4, &format!("BEGIN; {UPDATE}; COMMIT"));
}

#[test]
fn bad_sort_commits_nothing() {
    check(NEVER, "CREATE INDEX i ON t (a)");
}

#[test]
fn bad_temporary_table_commits_nothing() {
    let copy = "CREATE TEMP TABLE copy AS SELECT a FROM t; INSERT INTO t SELECT a FROM copy";
    check(NEVER, &format!("BEGIN; {copy}; COMMIT"));
}

#[test]
fn bad_intermediate_result_commits_nothing() {
    check(NEVER, "INSERT INTO t SELECT a || a FROM t");
}

#[test]
fn bad_journal_of_a_savepoint_commits_nothing() {
    let undone = "SAVEPOINT s; UPDATE t SET a = replace(a, 'x', 'y'); ROLLBACK TO s";
    check(NEVER, &format!("BEGIN; {UPDATE}; {undone}; COMMIT"));
}

#[test]
fn bad_file_of_a_vacuum_commits_nothing() {
    check(NEVER, "VACUUM");
}
