//! The limits on transactions, and on the memory that readers keep.

use std::sync::atomic::Ordering;

use dqlite_store::rusqlite::ffi;
use dqlite_store::{Error, MAX_TRANSACTION_BYTES, PAGE_BYTES};

use crate::node::{Client, Node, code, insert_pages};

const TABLE: &str = "CREATE TABLE t (a)";
const COUNT: &str = "SELECT count(*) FROM t";

/// The reason why a statement gets `SQLITE_FULL`.
#[track_caller]
fn full(client: &Client, sql: &str) -> Error {
    assert_eq!(code(&client.step(sql).unwrap_err()), ffi::SQLITE_FULL);
    let error = client.connection.finish_statement(false).unwrap_err();
    assert!(client.connection.sqlite().is_autocommit() && !client.connection.is_writing());
    error
}

#[test]
fn transaction_beyond_the_limit_is_rolled_back() {
    let node = Node::with_script(TABLE);
    let client = node.writer();
    let insert = format!(
        "INSERT INTO t VALUES (zeroblob({}))",
        MAX_TRANSACTION_BYTES / 2
    );
    client.script(&format!("BEGIN; {insert}"));
    assert!(matches!(full(&client, &insert), Error::TransactionTooLarge));
    client.script("INSERT INTO t VALUES (1)");
    assert_eq!(client.value(COUNT), "1");
    assert_eq!(node.file().len(), 2 * PAGE_BYTES);
}

#[test]
fn only_large_transactions_can_lack_memory() {
    let node = Node::with_script(TABLE);
    let client = node.writer();
    node.raft.room_bytes.store(0, Ordering::SeqCst);
    client.script(&insert_pages(200));
    assert!(matches!(
        full(&client, &insert_pages(300)),
        Error::LacksMemory
    ));
    node.raft.room_bytes.store(2 << 20, Ordering::SeqCst);
    client.script(&insert_pages(400));
    assert!(matches!(
        full(&client, "UPDATE t SET a = replace(a, ' ', 'x')"),
        Error::LacksMemory
    ));
    assert_eq!(
        client.value("SELECT count(*) FROM t WHERE a LIKE ' %'"),
        "600"
    );
    assert_eq!(client.value("PRAGMA integrity_check"), "ok");
}

#[test]
fn database_that_may_not_grow_can_reuse_its_pages() {
    let node = Node::with_script(&format!("{TABLE}; {}", insert_pages(20)));
    let client = node.writer();
    node.raft.forbids_growth.store(true, Ordering::SeqCst);
    assert!(matches!(
        full(&client, &insert_pages(5)),
        Error::GrowthForbidden
    ));
    assert!(matches!(
        full(&client, "CREATE TABLE u (a)"),
        Error::GrowthForbidden
    ));
    client.script(&format!("BEGIN; {}", insert_pages(5)));
    assert!(matches!(full(&client, "COMMIT"), Error::GrowthForbidden));
    assert_eq!(client.code("SELECT * FROM u"), ffi::SQLITE_ERROR);
    client.script(&format!("DELETE FROM t; {}; VACUUM", insert_pages(5)));
    assert_eq!(client.value(COUNT), "5");
}

#[test]
fn open_cursor_keeps_its_page_when_its_database_is_deleted() {
    let node = Node::with_script("CREATE TABLE t (a); INSERT INTO t VALUES ('one'), ('two')");
    let reader = node.reader();
    let mut open = reader
        .connection
        .sqlite()
        .prepare("SELECT a FROM t")
        .unwrap();
    let mut rows = open.query([]).unwrap();
    rows.next().unwrap();
    // The database is deleted, and the release fills its free pages with zeros.
    node.store.restore(&Node::follower().store.snapshot());
    dqlite_store::release_free_pages(PAGE_BYTES, |pages| {
        for page in pages {
            page.fill(0);
        }
    });
    let second: String = rows.next().unwrap().unwrap().get(0).unwrap();
    assert_eq!(second, "two");
}
