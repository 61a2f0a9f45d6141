//! Transactions that spill to a temporary file, and are committed through a draft.

use std::sync::atomic::Ordering;

use dqlite_log::SimulatedDirectory;
use dqlite_store::rusqlite::ffi;
use dqlite_store::{Access, Error, PAGE_BYTES, PendingCommit, Receipt, is_portable, receipts_of};

use crate::node::{Client, Node, TIMEOUT, insert_pages, snapshot_bytes};

const SPILL_PAGES: u64 = 4;
const UPDATE: &str = "UPDATE t SET a = replace(a, ' ', 'x')";
const UPDATED: &str = "SELECT count(*) FROM t WHERE a LIKE 'x%'";

/// A leader with a table of this many pages, whose writer has a small cache.
fn leader(rows: usize) -> (Node, Client) {
    let node = Node::spilling(&SimulatedDirectory::new(0), SPILL_PAGES);
    node.store.lead();

    let client = node.writer();
    client.script("PRAGMA cache_size = 10; CREATE TABLE t (a)");
    client.script(&insert_pages(rows));
    (node, client)
}

/// A node that has applied these entries, and then leads.
fn successor(entries: &[Vec<u8>]) -> Node {
    let node = Node::follower();
    for entry in entries {
        node.commit(entry);
    }
    node.store.lead();
    node
}

fn has_draft(node: &Node) -> bool {
    let visible: u64 = node.store.stored_sizes().iter().map(|it| it.1).sum();
    node.store.bytes() != visible
}

/// Runs a statement on a paused node, and commits this many of its entries. Returns true at its
/// end.
fn commit_entries(node: &Node, pending: &mut PendingCommit, entries: usize) -> bool {
    for _ in 0..entries {
        if pending.poll() {
            return true;
        }
        node.commit(&node.propose());
    }
    pending.poll()
}

#[test]
fn large_transaction_reaches_a_follower_in_small_entries() {
    let (node, client) = leader(60);
    client.script(&format!("{UPDATE}; CREATE INDEX i ON t (a); VACUUM"));

    let log = node.log();
    assert!(log.iter().all(|entry| entry.len() < 4 * PAGE_BYTES));
    let follower = successor(&log);
    assert!(follower.file() == node.file());
    assert!(!has_draft(&node) && !has_draft(&follower));
    assert_eq!(follower.reader().value(UPDATED), "60");
    assert_eq!(follower.reader().value("PRAGMA integrity_check"), "ok");
}

#[test]
fn receipt_of_a_large_transaction_is_in_the_entry_that_changes_the_database() {
    let (node, client) = leader(12);
    let receipt = Receipt {
        session: 1,
        request: 2,
        reply: [3].into(),
    };
    client.connection.set_receipt(Some(receipt.clone()));
    client.script(UPDATE);

    let log = node.log();
    let receipts: Vec<_> = log.iter().map(|it| receipts_of(it).unwrap()).collect();
    assert_eq!(receipts.concat(), [receipt]);

    let swap = receipts.iter().position(|it| !it.is_empty()).unwrap();
    assert!(!is_portable(&log[swap]));
    assert_eq!(successor(&log[..swap]).reader().value(UPDATED), "0");
    assert_eq!(successor(&log[..=swap]).reader().value(UPDATED), "12");
}

#[test]
fn leader_that_ends_between_any_two_entries_leaves_the_old_state_or_the_new_one() {
    let mut outcomes = Vec::new();
    for entries in 0.. {
        let (node, client) = leader(12);
        node.pause();
        client.step(UPDATE).unwrap();
        let mut pending = client.connection.end_statement(true);
        if commit_entries(&node, &mut pending, entries) {
            break;
        }
        let visible = node.reader().value(UPDATED);

        // The next leader has the entry that was on its way, too.
        let mut log = node.log();
        log.push(node.propose());
        node.store.follow();
        let result = client.connection.wait(pending);

        let successor = successor(&log);
        assert!(!has_draft(&successor));
        assert_eq!(successor.reader().value("PRAGMA integrity_check"), "ok");
        assert_eq!(visible, if result.is_ok() { "12" } else { "0" });
        outcomes.push((result, successor.reader().value(UPDATED)));
    }

    let [earlier @ .., swap, first_page] = &outcomes[..] else {
        panic!("too few entries: {outcomes:?}");
    };
    assert!(earlier.len() > 6);
    assert!(matches!(swap, (Err(Error::LeadershipLost), rows) if rows == "12"));
    assert!(matches!(first_page, (Ok(()), rows) if rows == "12"));
    for outcome in earlier {
        assert!(matches!(outcome, (Err(Error::NotLeader), rows) if rows == "0"));
    }
}

#[test]
fn cancelled_commit_changes_nothing_and_frees_its_draft() {
    for entries in 0..5 {
        let (node, client) = leader(12);
        let before = snapshot_bytes(&node.store.snapshot());
        node.pause();
        client.step(UPDATE).unwrap();
        let mut pending = client.connection.end_statement(true);
        assert!(!commit_entries(&node, &mut pending, entries));

        client.switch.is_on.store(true, Ordering::SeqCst);
        node.resume();
        let result = client.connection.wait(pending);
        client.switch.is_on.store(false, Ordering::SeqCst);

        assert!(matches!(result, Err(Error::Interrupted)));
        assert!(snapshot_bytes(&node.store.snapshot()) == before);
        assert_eq!(client.value(UPDATED), "0");
        client.script(UPDATE);
        assert_eq!(successor(&node.log()).reader().value(UPDATED), "12");
    }
}

#[test]
fn rollback_needs_no_entry_and_a_savepoint_keeps_the_pages_before_it() {
    // The journal of the savepoint outgrows its memory.
    let (node, client) = leader(700);
    let entries = node.log().len();
    client.script(&format!("BEGIN; {UPDATE}; DELETE FROM t; ROLLBACK"));
    assert_eq!(node.log().len(), entries);
    assert_eq!(
        client.value("SELECT count(*) FROM t WHERE a LIKE ' %'"),
        "700"
    );

    client.script(&format!("BEGIN; {UPDATE} WHERE rowid > 100; SAVEPOINT s"));
    client.script("UPDATE t SET a = 'short'; CREATE TABLE u AS SELECT zeroblob(99999)");
    client.script("ROLLBACK TO s; COMMIT");
    assert_eq!(client.value(UPDATED), "600");
    assert_eq!(client.value("SELECT count(*) FROM sqlite_schema"), "1");
    assert_eq!(client.value("PRAGMA integrity_check"), "ok");
}

#[test]
fn all_commits_of_one_statement_are_published_together() {
    let (node, client) = leader(30);
    for sql in [
        "CREATE TABLE before (b)",
        UPDATE,
        "BEGIN; DELETE FROM t; ROLLBACK",
        "CREATE TABLE after AS SELECT a FROM t WHERE rowid < 3",
    ] {
        client.connection.sqlite().execute_batch(sql).unwrap();
        assert_eq!(
            node.reader().value("SELECT count(*) FROM sqlite_schema"),
            "1"
        );
    }
    client.connection.finish_statement(true).unwrap();

    let reader = successor(&node.log()).reader();
    assert_eq!(reader.value(UPDATED), "30");
    assert_eq!(
        reader.value("SELECT count(*) FROM after WHERE a LIKE 'x%'"),
        "2"
    );
    assert_eq!(reader.value("SELECT count(*) FROM before"), "0");
    assert_eq!(reader.value("PRAGMA integrity_check"), "ok");
}

#[test]
fn two_databases_commit_large_transactions_at_once_while_their_writers_wait() {
    let (node, first) = leader(12);
    let second = node.open("other", Access::ReadWrite, TIMEOUT);
    node.pause();
    first.step(UPDATE).unwrap();
    second
        .step("CREATE TABLE u AS SELECT zeroblob(99999)")
        .unwrap();
    let mut pending = [&first, &second].map(|it| it.connection.end_statement(true));

    assert!(!pending[0].poll() && !pending[1].poll());
    assert_eq!(
        node.impatient_writer().code("DELETE FROM t"),
        ffi::SQLITE_BUSY
    );
    while !(pending[0].poll() & pending[1].poll()) {
        node.commit(&node.propose());
    }
    for (client, pending) in [&first, &second].into_iter().zip(pending) {
        client.connection.wait(pending).unwrap();
    }
    node.resume();

    assert!(!has_draft(&node));
    assert_eq!(first.value(UPDATED), "12");
    assert_eq!(second.value("SELECT count(*) FROM u"), "1");
}

#[test]
fn draft_that_does_not_fit_is_refused_before_its_first_entry() {
    let (node, client) = leader(30);
    let entries = node.log().len();
    node.raft.draft_room_bytes.store(0, Ordering::SeqCst);

    client.script("CREATE TEMP TABLE moved AS SELECT 1");
    client.script(&format!("BEGIN; {UPDATE}; DELETE FROM moved"));
    let error = client.run("COMMIT").unwrap_err();
    assert_eq!(client.value("SELECT count(*) FROM moved"), "1");

    let least_bytes = 30 * PAGE_BYTES as u64;
    let Error::LacksRoomForDraft { needed_bytes, .. } = error else {
        panic!("{error}");
    };
    assert!(needed_bytes >= least_bytes);
    assert_eq!(node.log().len(), entries);
    assert_eq!(client.value(UPDATED), "0");
    client.script("PRAGMA user_version = 1");
}

#[test]
fn older_member_keeps_the_limits_of_one_entry_and_is_named() {
    let (node, client) = leader(300);
    let entries = node.log().len();
    node.raft.has_older_member.store(true, Ordering::SeqCst);
    client.script(UPDATE);
    assert!(matches!(&node.log()[entries..], [entry] if is_portable(entry)));

    node.raft.room_bytes.store(0, Ordering::SeqCst);
    let error = client.run("UPDATE t SET a = upper(a)").unwrap_err();
    assert!(error.to_string().contains("older:1"), "{error}");
}

#[test]
fn member_that_comes_during_the_transfer_prevents_the_swap() {
    let (node, client) = leader(12);
    node.pause();
    client.step(UPDATE).unwrap();
    let mut pending = client.connection.end_statement(true);
    assert!(!commit_entries(&node, &mut pending, 2));

    node.raft.has_older_member.store(true, Ordering::SeqCst);
    node.resume();
    assert!(matches!(
        client.connection.wait(pending),
        Err(Error::Members(_))
    ));
    assert_eq!(client.value(UPDATED), "0");
    assert!(!has_draft(&node));
}

#[test]
fn transaction_that_lacks_memory_spills_instead() {
    let node = Node::spilling(&SimulatedDirectory::new(0), u64::from(u32::MAX));
    node.store.lead();
    node.raft.room_bytes.store(0, Ordering::SeqCst);

    let client = node.writer();
    client.script(&format!("CREATE TABLE t (a); {}", insert_pages(600)));
    assert_eq!(client.value("SELECT count(*) FROM t"), "600");
}
