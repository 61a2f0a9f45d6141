//! The write lock, group commit, and the end of a leadership.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Barrier};
use std::thread;
use std::time::Duration;

use dqlite_store::rusqlite::ffi;
use dqlite_store::{Access, Connection, EntryForm, Error, Settings, Statistics};

use crate::node::{NAME, Node, Switch, TIMEOUT, code, insert_pages};

const TABLE: &str = "CREATE TABLE t (a UNIQUE)";
const ALL: &str = "SELECT ifnull(group_concat(a), '') FROM (SELECT a FROM t ORDER BY rowid)";
const ENDLESS: &str =
    "WITH RECURSIVE c(i) AS (SELECT 1 UNION ALL SELECT i FROM c) SELECT count(*) FROM c";

#[test]
fn readers_see_a_transaction_only_after_its_entry_is_applied() {
    let node = Node::with_script(TABLE);
    node.pause();
    let writer = node.start("INSERT INTO t VALUES (1)");
    let entry = node.propose();
    assert_eq!(node.writer().value(ALL), "");
    assert_eq!(node.reader().value(ALL), "");
    assert!(!writer.is_finished());
    node.commit(&entry);
    writer.join().unwrap().unwrap();
    assert_eq!(node.reader().value(ALL), "1");
}

#[test]
fn transactions_after_a_proposal_share_the_next_entry() {
    let node = Node::with_script(TABLE);
    node.pause();
    let first = node.start("INSERT INTO t VALUES (1)");
    let entry = node.propose();
    let others = [(); 3].map(|()| node.start("INSERT INTO t SELECT max(a) + 1 FROM t"));
    node.await_writers();
    assert!(node.store.next_entry(EntryForm::WholePages).is_none());
    node.commit(&entry);
    first.join().unwrap().unwrap();
    assert!(others.iter().all(|writer| !writer.is_finished()));
    node.commit(&node.propose());
    for writer in others {
        writer.join().unwrap().unwrap();
    }
    assert_eq!(node.reader().value(ALL), "1,2,3,4");
    let expected = Statistics {
        groups: 1,
        grouped_transactions: 3,
        largest_group: 3,
    };
    assert_eq!(node.store.statistics(), expected);
}

#[test]
fn without_group_commit_the_writer_keeps_the_lock_until_its_commit() {
    let node = Node::with(Settings {
        group_commit: false,
        ..crate::node::SETTINGS
    });
    node.store.lead();
    node.writer().script(TABLE);
    node.pause();
    let first = node.start("INSERT INTO t VALUES (1)");
    let entry = node.propose();
    assert_eq!(
        node.impatient_writer().code("INSERT INTO t VALUES (2)"),
        ffi::SQLITE_BUSY
    );
    node.commit(&entry);
    first.join().unwrap().unwrap();
    node.resume();
    node.impatient_writer().script("INSERT INTO t VALUES (2)");
}

#[test]
fn large_transactions_get_their_own_entries() {
    let node = Node::with_script("CREATE TABLE t (a)");
    node.pause();
    let writers = [(); 3].map(|()| node.start(&insert_pages(600)));
    node.await_writers();
    node.resume();
    for writer in writers {
        writer.join().unwrap().unwrap();
    }
    assert_eq!(node.log().len(), 4);
    assert_eq!(node.reader().value("SELECT count(*) FROM t"), "1800");
}

#[test]
fn large_backlog_holds_up_the_next_writer() {
    let node = Node::with_script("CREATE TABLE t (a)");
    node.pause();
    let writer = node.start(&insert_pages(4200));
    let entry = node.propose();
    assert_eq!(
        node.impatient_writer().code("BEGIN IMMEDIATE"),
        ffi::SQLITE_BUSY
    );
    node.commit(&entry);
    writer.join().unwrap().unwrap();
    node.impatient_writer().script("BEGIN IMMEDIATE");
}

#[test]
fn lost_leadership_makes_proposed_transactions_unknown_and_refuses_the_others() {
    let node = Node::with_script(TABLE);
    node.pause();
    let proposed = node.start("INSERT INTO t VALUES (1)");
    let entry = node.propose();
    let queued = node.start("INSERT INTO t VALUES (2)");
    let open = node.writer();
    open.script("BEGIN; INSERT INTO t VALUES (3)");
    let waiting = node
        .writer()
        .spawn_and_await_poll("INSERT INTO t VALUES (4)");
    let running = node.writer().spawn_and_await_poll(ENDLESS);
    let reader = node.reader();

    node.store.follow();
    assert!(matches!(
        proposed.join().unwrap(),
        Err(Error::LeadershipLost)
    ));
    assert!(matches!(queued.join().unwrap(), Err(Error::NotLeader)));
    assert!(matches!(waiting.join().unwrap(), Err(Error::NotLeader)));
    assert!(matches!(running.join().unwrap(), Err(Error::NotLeader)));
    assert!(open.connection.has_lost_leadership() && !reader.connection.has_lost_leadership());
    assert_eq!(reader.value(ALL), "");
    let switch = Arc::new(Switch::default());
    let opened = Connection::open(&node.store, NAME, Access::ReadWrite, TIMEOUT, switch);
    assert!(matches!(opened, Err(Error::NotLeader)));

    // The next leader has committed the entry. The old session holds no lock of the new leadership.
    node.commit(&entry);
    node.store.lead();
    node.resume();
    node.impatient_writer().script("INSERT INTO t VALUES (5)");
    assert!(matches!(open.run("COMMIT"), Err(Error::NotLeader)));
    assert!(matches!(
        open.run("INSERT INTO t VALUES (6)"),
        Err(Error::NotLeader)
    ));
    assert_eq!(reader.value(ALL), "1,5");
}

#[test]
fn statements_that_change_nothing_wait_for_what_they_have_seen() {
    for sql in [
        "INSERT INTO t VALUES (1)",
        "DELETE FROM t WHERE a = 2",
        "ROLLBACK",
        "COMMIT",
    ] {
        let node = Node::with_script(TABLE);
        node.pause();
        let first = node.start("INSERT INTO t VALUES (1)");
        node.propose();
        let client = node.writer();
        if !sql.contains(' ') {
            client.script("BEGIN IMMEDIATE");
            assert_eq!(client.value(ALL), "1");
        }
        let succeeded = client.step(sql).is_ok();
        let second = thread::spawn(move || client.connection.finish_statement(succeeded));
        node.await_writers();
        node.store.follow();
        assert!(
            matches!(second.join().unwrap(), Err(Error::LeadershipLost)),
            "{sql}"
        );
        first.join().unwrap().unwrap_err();
    }
}

#[test]
fn foreign_entry_is_not_taken_for_the_proposal() {
    let (node, other) = (Node::with_script(TABLE), Node::with_script(TABLE));
    other.writer().script("INSERT INTO t VALUES (2)");
    node.pause();
    let writer = node.start("INSERT INTO t VALUES (1)");
    node.propose();
    node.commit(&other.log()[1]);
    assert!(matches!(writer.join().unwrap(), Err(Error::LeadershipLost)));
    assert_eq!(node.reader().value(ALL), "2");
}

#[test]
fn dropping_the_store_ends_the_waits() {
    let node = Node::with_script(TABLE);
    node.pause();
    let writer = node.start("INSERT INTO t VALUES (1)");
    node.propose();
    drop(node);
    assert!(matches!(writer.join().unwrap(), Err(Error::LeadershipLost)));
}

#[test]
fn a_panic_in_a_statement_rolls_its_transaction_back_and_frees_the_lock() {
    let node = Node::with_script(TABLE);
    let client = node.writer();
    let session = thread::spawn(move || {
        client.script("BEGIN; INSERT INTO t VALUES (1)");
        let mut insert = client
            .connection
            .sqlite()
            .prepare("INSERT INTO t VALUES (2) RETURNING 1");
        let mut rows = insert.as_mut().unwrap().raw_query();
        assert!(rows.next().unwrap().is_some());
        panic!("a fault of the session");
    });
    let fault = session.join().unwrap_err();
    assert_eq!(fault.downcast_ref(), Some(&"a fault of the session"));
    node.impatient_writer().script("INSERT INTO t VALUES (3)");
    assert_eq!(node.reader().value(ALL), "3");
}

#[test]
fn writers_get_the_lock_in_the_order_of_their_arrival() {
    let node = Node::with_script(TABLE);
    let holder = node.writer();
    holder.script("BEGIN IMMEDIATE");
    let insert = |value| format!("INSERT INTO t VALUES ({value})");
    let writers = [1, 2, 3, 4, 5].map(|value| node.writer().spawn_and_await_poll(&insert(value)));
    holder.script("COMMIT; INSERT INTO t VALUES (6)");
    for writer in writers {
        writer.join().unwrap().unwrap();
    }
    assert_eq!(holder.value(ALL), "1,2,3,4,5,6");
}

#[test]
fn commit_that_waits_for_queued_writers_does_not_depend_on_them() {
    let node = Node::with_script(TABLE);
    let first = node.writer();
    first.script("BEGIN; INSERT INTO t VALUES (1)");
    let idle = Arc::new(Barrier::new(7));
    let wait_in_line = |_| {
        let (client, idle) = (node.writer(), Arc::clone(&idle));
        let switch = Arc::clone(&client.switch);
        let thread = thread::spawn(move || {
            // The first of them keeps the lock, and never commits.
            let _locked_or_interrupted = client.step("BEGIN IMMEDIATE");
            idle.wait();
        });
        switch.await_poll();
        (thread, switch)
    };
    let waiters: Vec<_> = (0..6).map(wait_in_line).collect();
    first.script("COMMIT");
    assert_eq!(node.reader().value(ALL), "1");
    for (_, switch) in &waiters {
        switch.is_on.store(true, Ordering::SeqCst);
    }
    idle.wait();
    for (thread, _) in waiters {
        thread.join().unwrap();
    }
}

#[test]
fn waiting_for_the_lock_ends_with_the_timeout_or_an_interrupt() {
    let node = Node::with_script(TABLE);
    let holder = node.writer();
    holder.script("BEGIN IMMEDIATE");
    let client = node.open(NAME, Access::ReadWrite, Duration::from_millis(30));
    assert_eq!(client.code("DELETE FROM t"), ffi::SQLITE_BUSY);

    let interrupted = node.writer();
    let switch = Arc::clone(&interrupted.switch);
    let interrupted = interrupted.spawn_and_await_poll("DELETE FROM t");
    let after = node
        .writer()
        .spawn_and_await_poll("INSERT INTO t VALUES (1)");
    switch.is_on.store(true, Ordering::SeqCst);
    let result = interrupted.join().unwrap();
    assert!(matches!(result, Err(Error::Sqlite(error)) if code(&error) == ffi::SQLITE_BUSY));
    drop(holder);
    after.join().unwrap().unwrap();
}

#[test]
fn interrupt_ends_a_running_statement() {
    let node = Node::leader();
    let client = node.writer();
    client.switch.is_on.store(true, Ordering::SeqCst);
    assert_eq!(client.code(ENDLESS), ffi::SQLITE_INTERRUPT);
}

#[test]
fn outdated_read_transaction_cannot_write_and_does_not_wait_for_the_lock() {
    let node = Node::with_script(TABLE);
    let (client, other) = (node.writer(), node.writer());
    client.script("BEGIN; SELECT * FROM t");
    other.script("INSERT INTO t VALUES (1); BEGIN IMMEDIATE");
    let error = client.step("INSERT INTO t VALUES (2)").unwrap_err();
    assert_eq!(code(&error), ffi::SQLITE_BUSY_SNAPSHOT);
    assert_eq!(error.to_string(), "database is locked");
    assert!(matches!(
        client.connection.finish_statement(false),
        Err(Error::BusySnapshot)
    ));
    assert_eq!(client.value(ALL), "");
    other.script("ROLLBACK");
    client.script("ROLLBACK; BEGIN; SELECT * FROM t; INSERT INTO t VALUES (2); COMMIT");
    assert_eq!(other.value(ALL), "1,2");
}

#[test]
fn read_transaction_that_is_outdated_while_it_waits_gives_the_lock_back() {
    let node = Node::with_script(TABLE);
    let (client, other) = (node.writer(), node.writer());
    client.script("BEGIN; SELECT * FROM t");
    other.script("BEGIN; INSERT INTO t VALUES (1)");
    thread::scope(|scope| {
        let switch = Arc::clone(&client.switch);
        scope.spawn(move || {
            switch.await_poll();
            other.script("COMMIT");
        });
        assert!(matches!(
            client.run("INSERT INTO t VALUES (2)"),
            Err(Error::BusySnapshot)
        ));
    });
    assert!(!client.connection.is_writing());
}

#[test]
fn writer_prepares_again_for_the_schema_of_the_tip() {
    let node = Node::with_script(TABLE);
    let client = node.writer();
    client.script("SELECT * FROM t");
    node.pause();
    let first = node.start("ALTER TABLE t ADD b DEFAULT 7");
    client.script("BEGIN; INSERT INTO t (a) VALUES (1)");
    assert_eq!(client.value("SELECT b FROM t"), "7");
    node.resume();
    client.script("COMMIT");
    first.join().unwrap().unwrap();
}

#[test]
fn temporary_tables_and_other_databases_need_no_lock() {
    let node = Node::with_script(TABLE);
    let holder = node.writer();
    holder.script("BEGIN IMMEDIATE");
    let client = node.impatient_writer();
    client.script("CREATE TEMP TABLE u (a); INSERT INTO u SELECT count(*) FROM t");
    assert_eq!(node.log().len(), 1);
    node.open("other", Access::ReadWrite, Duration::ZERO)
        .script(TABLE);
}

#[test]
fn concurrent_writers_lose_no_update() {
    let node = Node::with_script("CREATE TABLE t (a); INSERT INTO t VALUES (0)");
    thread::scope(|scope| {
        for _ in 0..8 {
            scope.spawn(|| {
                let client = node.writer();
                for _ in 0..100 {
                    let mine: u32 = client
                        .value("UPDATE t SET a = a + 1 RETURNING a")
                        .parse()
                        .unwrap();
                    assert!(client.value(ALL).parse::<u32>().unwrap() >= mine);
                }
            });
        }
    });
    assert_eq!(node.reader().value(ALL), "800");
}

#[test]
fn query_that_writes_late_succeeds_on_the_tip_when_it_runs_again() {
    let node = Node::with_script("CREATE VIRTUAL TABLE f USING fts4(a); INSERT INTO f VALUES (1)");
    node.writer().script("INSERT INTO f VALUES (2)");
    node.pause();
    let first = node.start("INSERT INTO f VALUES (3)");
    let client = node.writer();
    let optimize = "SELECT optimize(f) FROM f LIMIT 1";
    assert_eq!(
        code(&client.step(optimize).unwrap_err()),
        ffi::SQLITE_BUSY_SNAPSHOT
    );
    assert!(client.connection.is_writing());
    node.resume();
    assert_eq!(client.value(optimize), "Index optimized");
    first.join().unwrap().unwrap();
}

#[test]
fn expected_write_takes_the_lock_at_its_first_read_unless_it_may_be_temporary() {
    let node = Node::with_script(TABLE);
    let holder = node.writer();
    holder.script("BEGIN IMMEDIATE");
    for other in [
        "CREATE TEMP TABLE u (a)",
        "ATTACH '' AS other; CREATE TABLE other.u (a)",
    ] {
        let client = node.impatient_writer();
        client.script(ALL);
        client.connection.expect_write();
        assert_eq!(client.code(ALL), ffi::SQLITE_BUSY);
        client.script(&format!("{ALL}; {other}"));
        client.connection.expect_write();
        client.script("INSERT INTO u SELECT count(*) FROM t");
    }
}
