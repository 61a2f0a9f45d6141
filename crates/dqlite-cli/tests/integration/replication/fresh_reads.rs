//! The level `fresh` in Rust. Python's tests have the cases that both clients share.

#![expect(
    clippy::unwrap_used,
    reason = "helpers of tests fail by panicking, too"
)]

use dqlite::blocking::{Connection, Pool, Transaction};
use dqlite::{Behavior, Config, Consistency, Retry, pool};
use dqlite_proto::{FRESH_SESSION, ParamsRef, Request, RequestKind, Value};
use dqlite_testkit::cluster::{await_that, pause};
use dqlite_testkit::raw_client::RawClient;

use crate::fixtures::trio::{Program, TIMEOUT, Trio};

const COUNT: &str = "SELECT count(*) FROM ledger";
const INSERT: &str = "INSERT INTO ledger VALUES (1)";

/// A client beside the node with this index, which knows nothing of other clients.
fn beside(trio: &Trio, near: usize) -> Config {
    let mut addresses = trio.addresses.clone();
    addresses.rotate_left(near);

    let config = Config::parse(&addresses.join(",")).unwrap();
    let config = config.with_database("app").with_connect_timeout(TIMEOUT);
    config.with_consistency(Consistency::Fresh)
}

/// Shares nothing with the connections of this process.
fn other_process(trio: &Trio) -> RawClient {
    RawClient::open(&trio.addresses[trio.leader()], "app").unwrap()
}

fn total(trio: &Trio, index: usize, name: &str) -> u64 {
    let status = trio.node(index).status(TIMEOUT).unwrap();
    status["reads"][name].as_u64().unwrap()
}

fn count(connection: &mut Connection) -> i64 {
    connection.query_scalar(COUNT, ()).unwrap()
}

fn begin(connection: &mut Connection, is_concurrent: bool) -> Transaction<'_> {
    if is_concurrent {
        connection.concurrent_transaction().unwrap()
    } else {
        connection.transaction_with(Behavior::Deferred).unwrap()
    }
}

/// Waits until the node with this index answers a read of the connection.
fn await_near_read(trio: &Trio, near: usize, connection: &mut Connection) {
    await_that("read on the near node", || {
        let before = total(trio, near, "fresh");
        count(connection);
        let is_near = total(trio, near, "fresh") > before;
        is_near.then_some(()).ok_or(before)
    })
    .unwrap();
}

/// A cluster, the index of a follower, and a connection whose reads that follower answers.
fn start() -> (Trio, usize, Connection) {
    let trio = Trio::new(Program::Ours, 0);
    let [_, near, _] = trio.by_role();
    let mut reader = Connection::open(&beside(&trio, near)).unwrap();
    await_near_read(&trio, near, &mut reader);
    (trio, near, reader)
}

#[test]
fn each_read_sees_the_writes_before_it() {
    let (trio, near, mut reader) = start();
    let pool = Pool::new(&beside(&trio, near), pool::Options::default()).unwrap();
    let mut loan = pool.get().unwrap();
    let mut writer = other_process(&trio);

    for round in 0..20 {
        writer.run(INSERT).unwrap();
        assert_eq!(count(&mut reader), 3 * round + 1);

        writer.run(INSERT).unwrap();
        assert_eq!(count(&mut loan), 3 * round + 2);

        reader.execute(INSERT, ()).unwrap();
        assert_eq!(count(&mut reader), 3 * round + 3);
    }
}

/// In a rolling upgrade, clients of 0.4.0 still open scopes.
#[test]
fn scope_is_answered_and_its_reads_see_each_write() {
    let (trio, near, _) = start();
    let mut writer = other_process(&trio);
    let mut reader = RawClient::dial(&trio.addresses[near]).unwrap();
    let open = Request::Open {
        name: "app",
        flags: FRESH_SESSION,
        vfs: "",
    };
    reader.ask(&open).unwrap();

    // The words are the id of the database, and 1 for an open scope.
    let body = [0, 1].map(u64::to_le_bytes).concat();
    let answer = reader.ask_message(RequestKind::SCOPE.0, 0, &body);
    assert!(answer.is_success(), "{answer}");

    let query = Request::QuerySql {
        sql: COUNT,
        params: ParamsRef::NONE,
    };
    for rows in 1..20 {
        writer.run(INSERT).unwrap();

        // A busy node may refuse a read.
        let seen = await_that("answer of the near node", || {
            reader.send(&[query]).unwrap();
            let answer = reader.answer();
            answer.cell().cloned().ok_or(answer)
        });
        assert_eq!(seen.unwrap(), Value::Integer(rows));
    }
}

#[test]
fn temporary_table_keeps_reads_on_the_leader() {
    let (_trio, _, mut reader) = start();

    let shadow = "CREATE TEMP TABLE ledger AS VALUES (1), (2)";
    reader.execute(shadow, ()).unwrap();
    assert_eq!(count(&mut reader), 2);
}

#[test]
fn transaction_moves_to_the_leader_and_loses_no_update() {
    let (trio, _, mut reader) = start();
    let mut writer = trio.connect();

    for (is_concurrent, rows) in [(false, 0), (true, 2)] {
        let mut transaction = begin(&mut reader, is_concurrent);
        assert_eq!(transaction.query_scalar::<i64>(COUNT, ()).unwrap(), rows);
        transaction.execute(INSERT, ()).unwrap();
        transaction.commit().unwrap();

        let mut transaction = begin(&mut reader, is_concurrent);
        assert_eq!(
            transaction.query_scalar::<i64>(COUNT, ()).unwrap(),
            rows + 1
        );
        writer.execute(INSERT, ()).unwrap();
        let written = transaction.execute(INSERT, ());
        let error = written.and_then(|_| transaction.commit()).unwrap_err();
        assert_eq!(error.retry(), Retry::Transaction, "{error}");
        assert_eq!(count(&mut reader), rows + 2);
    }
}

#[test]
fn transaction_that_moves_by_its_pages_has_a_conflict_only_with_a_rival() {
    #[derive(Clone, Copy, Debug, PartialEq)]
    enum Rival {
        None,
        BeforeMove,
        AfterMove,
    }

    let (trio, near, _) = start();
    let mut writer = other_process(&trio);

    for rival in [Rival::None, Rival::BeforeMove, Rival::AfterMove] {
        let mut reader = Connection::open(&beside(&trio, near)).unwrap();
        let mut transaction = begin(&mut reader, true);
        for _ in 0..1001 {
            transaction.query_scalar::<i64>(COUNT, ()).unwrap();
        }

        if rival == Rival::AfterMove {
            transaction
                .query_scalar::<i64>("SELECT changes()", ())
                .unwrap();
        }
        if rival != Rival::None {
            writer.run(INSERT).unwrap();
        }

        let result = transaction
            .execute(INSERT, ())
            .and_then(|_| transaction.commit());
        let expected = (rival != Rival::None).then_some(Retry::Transaction);
        assert_eq!(result.err().map(|it| it.retry()), expected, "{rival:?}");
    }
}

#[test]
fn transaction_moves_without_evidence_from_a_frozen_node() {
    let (mut trio, near, mut reader) = start();

    let mut transaction = begin(&mut reader, true);
    transaction.query_scalar::<i64>(COUNT, ()).unwrap();
    pause(trio.node(near)).unwrap();
    transaction.execute(INSERT, ()).unwrap();
    transaction.commit().unwrap();

    trio.kill(near);
    assert_eq!(count(&mut reader), 1);
}

#[test]
fn first_write_of_many_sets_follows_the_leader() {
    let (trio, near, mut reader) = start();
    let [_, followers @ ..] = trio.by_role();
    trio.make_leader(followers.into_iter().find(|it| *it != near).unwrap());
    await_near_read(&trio, near, &mut reader);

    let mut transaction = begin(&mut reader, true);
    transaction
        .query_scalar::<i64>("SELECT random() / 2 + count(*) FROM ledger", ())
        .unwrap();
    transaction
        .execute_many("INSERT INTO ledger VALUES (?)", [(1,), (2,)])
        .unwrap();
    transaction.commit().unwrap();
    assert_eq!(count(&mut reader), 2);
}

#[test]
fn leader_answers_while_the_near_node_is_down_and_until_it_has_its_snapshot() {
    let (mut trio, near, mut reader) = start();

    // The open transaction goes on, too.
    let mut transaction = reader.transaction_with(Behavior::Deferred).unwrap();
    assert_eq!(transaction.query_scalar::<i64>(COUNT, ()).unwrap(), 0);
    trio.kill(near);
    assert_eq!(transaction.query_scalar::<i64>(COUNT, ()).unwrap(), 0);
    transaction.commit().unwrap();

    let writer = trio.writer();
    trio.await_new_log();
    writer.finish();
    let rows = count(&mut trio.connect());

    trio.start(near, Program::Ours);
    let mut reader = Connection::open(&beside(&trio, near)).unwrap();
    assert_eq!(count(&mut reader), rows);
}

#[tokio::test(flavor = "multi_thread")]
async fn tasks_read_on_the_near_node_and_move_their_transactions() {
    let (trio, near, _) = tokio::task::block_in_place(start);
    let mut reader = dqlite::connect(&beside(&trio, near)).await.unwrap();
    let mut writer = dqlite::connect(&trio.client_config()).await.unwrap();
    let reads_before = total(&trio, near, "fresh");

    for round in 0..20 {
        writer.execute(INSERT, ()).await.unwrap();

        let mut transaction = reader.concurrent_transaction().await.unwrap();
        let rows: i64 = transaction.query_scalar(COUNT, ()).await.unwrap();
        assert_eq!(rows, 2 * round + 1);
        transaction.execute(INSERT, ()).await.unwrap();
        transaction.commit().await.unwrap();
    }
    assert!(total(&trio, near, "fresh") > reads_before);
}

#[tokio::test(flavor = "multi_thread")]
async fn abandoned_result_is_no_conflict() {
    let (trio, near, _) = tokio::task::block_in_place(start);
    let mut reader = dqlite::connect(&beside(&trio, near)).await.unwrap();
    let endless = "WITH RECURSIVE n(i) AS (SELECT count(*) FROM ledger UNION ALL SELECT i FROM n) \
                   SELECT i, zeroblob(300) FROM n";

    for _ in 0..5 {
        let mut transaction = reader.transaction_with(Behavior::Deferred).await.unwrap();
        drop(transaction.query_stream(endless, ()).await.unwrap());
        transaction.execute(INSERT, ()).await.unwrap();
        transaction.commit().await.unwrap();
    }
}

/// Reads and moves transactions while this member is the leader, and while it is the near node.
pub(crate) fn read_with_older_member(program: Program) {
    let mut trio = Trio::new(Program::Ours, 0);
    let [leader, ours, older] = trio.by_role();
    trio.stop(older);
    trio.start(older, program);

    let mut rows = 0;
    for (leader, near) in [(leader, older), (older, ours)] {
        trio.make_leader(leader);
        let (mut writer, config) = (trio.connect(), beside(&trio, near));
        let mut reader = Connection::open(&config).unwrap();

        for _ in 0..10 {
            writer.execute(INSERT, ()).unwrap();
            let mut transaction = reader.transaction_with(Behavior::Deferred).unwrap();
            assert_eq!(
                transaction.query_scalar::<i64>(COUNT, ()).unwrap(),
                rows + 1
            );
            transaction.execute(INSERT, ()).unwrap();
            transaction.commit().unwrap();

            rows += 2;
            assert_eq!(count(&mut reader), rows);
        }
    }
}

#[test]
fn leader_answers_in_a_cluster_with_an_upstream_member() {
    read_with_older_member(Program::Unmodified);
}
