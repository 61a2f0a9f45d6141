//! A client may read the memory of any node, whether or not it leads.

#![expect(
    clippy::unwrap_used,
    reason = "helpers of tests fail by panicking, too"
)]

use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use dqlite_proto::{Code, LogPosition, Request, RequestKind, Response, Value};
use dqlite_testkit::cluster::Cluster;
use dqlite_testkit::raw_client::{Answer, RawClient, query};

const EXECUTABLE: &str = env!("CARGO_BIN_EXE_dqlite");
const TIMEOUT: Duration = Duration::from_secs(20);

fn start(size: usize) -> Cluster {
    Cluster::start(Path::new(EXECUTABLE), size).unwrap()
}

fn open_locally(address: &str) -> RawClient {
    let mut client = RawClient::dial(address).unwrap();
    client.ask(&Request::open_locally("app")).unwrap();
    client
}

struct Position {
    index: u64,
    age_ms: u64,
}

/// Says what later reads need, and returns the position of the node, or the code of the failure.
fn position(
    client: &mut RawClient,
    index: u64,
    max_age: Duration,
    timeout: Duration,
) -> Result<Position, Code> {
    let millis = |time: Duration| u64::try_from(time.as_millis()).unwrap();
    let request = Request::Position {
        index,
        max_age_ms: millis(max_age),
        timeout_ms: millis(timeout),
    };
    client.send(&[request]).unwrap();
    let reply = client.reply().unwrap();
    if let Some(failure) = reply.failure() {
        return Err(failure.code);
    }
    let LogPosition { index, age_ms, .. } = LogPosition::decode(reply.header, &reply.body).unwrap();
    Ok(Position { index, age_ms })
}

fn written(client: &mut RawClient) -> u64 {
    let position = position(client, 0, Duration::ZERO, Duration::ZERO);
    position.unwrap().index
}

/// Waits until the node has applied everything up to a position.
fn reach(client: &mut RawClient, index: u64) {
    position(client, index, Duration::ZERO, TIMEOUT).unwrap();
}

fn number(client: &mut RawClient, sql: &str) -> i64 {
    match client.query(sql) {
        Answer::Rows(rows) => match rows[0][0] {
            Value::Integer(number) => number,
            ref value => panic!("{sql}: {value:?}"),
        },
        answer => panic!("{sql}: {answer}"),
    }
}

fn failure(client: &mut RawClient, request: &Request<'_>) -> Code {
    client.send(&[*request]).unwrap();
    match client.reply().unwrap().decode().unwrap() {
        Response::Failure(failure) => failure.code,
        response => panic!("{request:?}: {response:?}"),
    }
}

#[test]
fn every_node_reads_what_was_written() {
    let cluster = start(3);
    let leader = cluster.wait_for_leader().unwrap();
    cluster.wait_for_voters(3).unwrap();
    let mut writer = RawClient::open(&cluster.address(leader), "app").unwrap();
    let mut readers = [0, 1, 2].map(|node| open_locally(&cluster.address(node)));
    writer
        .run("CREATE TABLE t (id INTEGER PRIMARY KEY, a)")
        .unwrap();
    for round in 1..=100 {
        writer
            .run("INSERT INTO t (a) VALUES (randomblob(9000))")
            .unwrap();
        let index = written(&mut writer);
        for reader in &mut readers {
            reach(reader, index);
            assert_eq!(number(reader, "SELECT count(*) FROM t"), round);
        }
    }
    for mut reader in readers {
        let rows = |client: &mut RawClient, sql: &str| {
            client.send(&[query(sql)]).unwrap();
            client.reply().unwrap()
        };
        for sql in [
            "SELECT id, length(a), a FROM t ORDER BY id",
            "SELECT 1, NULL, 'x', 1.5, zeroblob(8)",
            "SELECT nothing FROM t",
            "SELEC",
            "SELECT 1; SELECT 2",
            "SELECT abs(-9223372036854775808)",
            "PRAGMA table_info(t)",
        ] {
            assert_eq!(rows(&mut reader, sql), rows(&mut writer, sql), "{sql}");
        }
        assert_eq!(
            reader.prepare("SELECT ?1, ?2").to_string(),
            writer.prepare("SELECT ?1, ?2").to_string()
        );
        for sql in [
            "INSERT INTO t (a) VALUES (1)",
            "BEGIN",
            "BEGIN IMMEDIATE",
            "CREATE TEMP TABLE u (a)",
            "PRAGMA user_version = 3",
            "ATTACH '' AS other",
            "DELETE FROM t RETURNING id",
        ] {
            assert_eq!(failure(&mut reader, &query(sql)), Code::READONLY, "{sql}");
        }
        assert!(!reader.exec("DELETE FROM t").is_success());
        assert_eq!(number(&mut reader, "SELECT count(*) FROM t"), 100);
    }
}

/// Writes states until `end`: each changes rows, and keeps their sum.
fn write_states(address: &str, done: &AtomicI64, end: &AtomicBool) {
    let mut client = RawClient::open(address, "app").unwrap();
    let mut random = fastrand::Rng::new();
    while !end.load(Ordering::SeqCst) {
        let number = done.load(Ordering::SeqCst) + 1;
        let (id, n, bytes) = (random.u16(0..60), random.u16(..), random.u16(0..60_000));
        let sql = format!(
            "BEGIN; INSERT OR REPLACE INTO t VALUES ({id}, {n}, randomblob({bytes}));
             UPDATE state SET number = {number}, sum = (SELECT sum(n) FROM t); COMMIT"
        );
        let answer = client.exec(&sql);
        assert!(answer.is_success(), "{answer}");
        done.store(number, Ordering::SeqCst);
    }
}

/// A query that reads all pages slowly, and whose rows all have the same two sums.
const SLOW: &str = "WITH RECURSIVE i(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM i LIMIT 400)
    SELECT state.sum - (SELECT sum(t.n + length(filler) * 0 + i.n * 0) FROM t), number
    FROM i, state";

#[test]
fn long_tier_slow_readers_see_one_state_beside_writes_and_checkpoints() {
    let cluster = start(3);
    cluster.wait_for_voters(3).unwrap();
    let leader = cluster.wait_for_leader().unwrap();
    let address = cluster.address(leader);
    let mut client = RawClient::open(&address, "app").unwrap();
    let schema = "CREATE TABLE t (id INTEGER PRIMARY KEY, n, filler);
        CREATE TABLE state (id INTEGER PRIMARY KEY, number, sum);
        INSERT INTO t VALUES (1, 1, randomblob(100000));
        INSERT INTO state VALUES (1, 0, 1)";
    assert!(client.exec(schema).is_success());
    let index = written(&mut client);
    let (done, end) = (AtomicI64::new(0), AtomicBool::new(false));
    let slow = AtomicI64::new(0);
    thread::scope(|scope| {
        scope.spawn(|| write_states(&address, &done, &end));
        for node in 0..6 {
            let mut reader = open_locally(&cluster.address(node % 3));
            reach(&mut reader, index);
            let (end, slow) = (&end, &slow);
            scope.spawn(move || {
                let mut last = 0;
                while !end.load(Ordering::SeqCst) {
                    let sql = if node < 3 {
                        SLOW
                    } else {
                        &SLOW.replace("400", "1")
                    };
                    let Answer::Rows(rows) = reader.query(sql) else {
                        panic!("no rows");
                    };
                    for row in &rows {
                        assert_eq!(row[0], Value::Integer(0), "parts of two states");
                        assert_eq!(row[1], rows[0][1]);
                    }
                    let Value::Integer(number) = rows[0][1] else {
                        panic!("{rows:?}");
                    };
                    assert!(number >= last, "{number} after {last}");
                    last = number;
                    slow.fetch_add(i64::from(node < 3), Ordering::SeqCst);
                }
            });
        }
        let deadline = Instant::now() + TIMEOUT;
        while (done.load(Ordering::SeqCst) < 400 || slow.load(Ordering::SeqCst) < 6)
            && Instant::now() < deadline
        {
            thread::sleep(Duration::from_millis(20));
        }
        end.store(true, Ordering::SeqCst);
    });
    assert!(done.load(Ordering::SeqCst) > 50);
    assert!(slow.load(Ordering::SeqCst) > 0, "no slow query has ended");
}

#[test]
fn reads_go_on_without_a_leader_and_tell_their_age() {
    let cluster = start(3);
    cluster.wait_for_voters(3).unwrap();
    let leader = cluster.wait_for_leader().unwrap();
    let (one, other) = ((leader + 1) % 3, (leader + 2) % 3);
    let mut writer = RawClient::open(&cluster.address(leader), "app").unwrap();
    writer.run("CREATE TABLE t (a)").unwrap();
    let index = written(&mut writer);
    let mut reader = open_locally(&cluster.address(one));
    let second = Duration::from_secs(1);
    let fresh = position(&mut reader, index, second, TIMEOUT).unwrap();
    assert!(fresh.index >= index && fresh.age_ms <= 1000);
    cluster.kill(leader).unwrap();
    cluster.pause(other).unwrap();
    assert_eq!(number(&mut reader, "SELECT count(*) FROM t"), 0);
    let deadline = Instant::now() + TIMEOUT;
    let stale = loop {
        match position(&mut reader, index, second, Duration::ZERO) {
            Ok(_) => thread::sleep(Duration::from_millis(50)),
            Err(code) => break code,
        }
        assert!(Instant::now() < deadline, "the data stays fresh");
    };
    assert_eq!(stale, Code::BUSY_STALE);
    // The need stays, and the query itself fails.
    let sql = query("SELECT count(*) FROM t");
    assert_eq!(failure(&mut reader, &sql), Code::BUSY_STALE);
    let old = position(&mut reader, 0, Duration::ZERO, TIMEOUT).unwrap();
    assert!(old.age_ms >= 1000, "{}", old.age_ms);
    assert_eq!(number(&mut reader, "SELECT count(*) FROM t"), 0);
    cluster.resume(other).unwrap();
    position(&mut reader, 0, second, TIMEOUT).unwrap();
}

#[test]
fn frozen_node_does_not_answer_with_old_data() {
    let cluster = start(3);
    cluster.wait_for_voters(3).unwrap();
    let leader = cluster.wait_for_leader().unwrap();
    let mut writer = RawClient::open(&cluster.address(leader), "app").unwrap();
    writer.run("CREATE TABLE t (a)").unwrap();
    let index = written(&mut writer);
    let max_age = Duration::from_millis(500);
    let mut readers = [0, 1, 2].map(|node| open_locally(&cluster.address(node)));
    for reader in &mut readers {
        position(reader, index, max_age, TIMEOUT).unwrap();
    }
    cluster.pause(leader).unwrap();
    let next = cluster.wait_for_leader_but(Some(leader)).unwrap();
    let mut writer = RawClient::open(&cluster.address(next), "app").unwrap();
    writer.run("INSERT INTO t VALUES (1)").unwrap();
    thread::sleep(max_age);
    let reader = &mut readers[leader];
    reader.start_query("SELECT count(*) FROM t");
    cluster.resume(leader).unwrap();
    // It waits for new data, or fails.
    match reader.answer() {
        Answer::Rows(rows) => assert_eq!(rows[0][0], Value::Integer(1)),
        answer => assert!(answer.to_string().contains("data"), "{answer}"),
    }
}

#[test]
fn long_tier_readers_survive_an_installed_snapshot() {
    let cluster = Cluster::start_with(Path::new(EXECUTABLE), 3, |node| {
        node.snapshot_threshold(32).snapshot_trailing(32)
    });
    let cluster = cluster.unwrap();
    cluster.wait_for_voters(3).unwrap();
    let leader = cluster.wait_for_leader().unwrap();
    let follower = (leader + 1) % 3;
    let mut writer = RawClient::open(&cluster.address(leader), "app").unwrap();
    writer
        .run("CREATE TABLE t (id INTEGER PRIMARY KEY, a)")
        .unwrap();
    let address = cluster.address(follower);
    reach(&mut open_locally(&address), written(&mut writer));
    let end = AtomicBool::new(false);
    thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| {
                let mut reader = open_locally(&address);
                let mut last = 0;
                while !end.load(Ordering::SeqCst) {
                    let count = number(&mut reader, "SELECT count(a) FROM t");
                    assert!(count >= last, "{count} after {last}");
                    last = count;
                }
            });
        }
        for round in 1..=3 {
            cluster.pause(follower).unwrap();
            for _ in 0..150 {
                writer
                    .run("INSERT INTO t (a) VALUES (randomblob(2000))")
                    .unwrap();
            }
            cluster.resume(follower).unwrap();
            let mut reader = open_locally(&address);
            reach(&mut reader, written(&mut writer));
            assert_eq!(number(&mut reader, "SELECT count(*) FROM t"), round * 150);
        }
        end.store(true, Ordering::SeqCst);
    });
}

#[test]
fn age_is_known_soon_after_the_first_question() {
    let cluster = start(3);
    cluster.wait_for_voters(3).unwrap();
    for node in 0..3 {
        let mut reader = open_locally(&cluster.address(node));
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let known = position(&mut reader, 0, Duration::ZERO, Duration::ZERO).unwrap();
            if known.age_ms < u64::MAX {
                break;
            }
            assert!(
                Instant::now() < deadline,
                "node {node} does not know its age"
            );
            thread::sleep(Duration::from_millis(20));
        }
    }
}

#[test]
fn long_tier_virtual_tables_and_large_sorts_give_the_results_of_the_leader() {
    let cluster = start(1);
    let leader = RawClient::open(&cluster.address(0), "app").unwrap();
    // The sort takes 2 s of CPU time, and a busy machine gives the node only a small share.
    let sort_timeout = Duration::from_secs(90);
    let mut leader = leader.with_timeout(sort_timeout);
    let schema = "CREATE VIRTUAL TABLE f5 USING fts5(x); INSERT INTO f5 VALUES ('green tea');
        CREATE VIRTUAL TABLE f4 USING fts4(x); INSERT INTO f4 VALUES ('green tea');
        CREATE VIRTUAL TABLE r USING rtree(id, low, high); INSERT INTO r VALUES (7, 1, 2)";
    assert!(leader.exec(schema).is_success());
    let mut reader = open_locally(&cluster.address(0)).with_timeout(sort_timeout);
    for sql in [
        "SELECT count(*) FROM f5 WHERE f5 MATCH 'tea'",
        "SELECT count(*) FROM f4 WHERE f4 MATCH 'tea'",
        "SELECT sum(id) FROM r WHERE low < 5",
        "SELECT sum(value) FROM json_each('[1, 2]')",
        "SELECT count(*) FROM pragma_table_info('r')",
        "SELECT 1; -- the end",
        "WITH RECURSIVE i(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM i LIMIT 20000)
         SELECT count(DISTINCT randomblob(1000)) FROM i",
    ] {
        assert_eq!(number(&mut reader, sql), number(&mut leader, sql), "{sql}");
        let more = "INSERT INTO f5 VALUES ('black tea')";
        assert_eq!(failure(&mut reader, &query(more)), Code::READONLY);
        leader.run(more).unwrap();
    }
    assert_eq!(number(&mut reader, "SELECT count(*) FROM f5('black')"), 7);
}

#[test]
fn addresses_of_tokenizers_are_refused() {
    let cluster = start(1);
    let leader = RawClient::open(&cluster.address(0), "app").unwrap();
    for mut client in [leader, open_locally(&cluster.address(0))] {
        let answer = client.query("SELECT fts3_tokenizer('simple', zeroblob(8))");
        assert!(answer.to_string().contains("not authorized"), "{answer}");
    }
}

#[test]
fn invalid_names_are_refused() {
    let cluster = start(1);
    for name in ["", ":memory:"] {
        let mut client = RawClient::dial(&cluster.address(0)).unwrap();
        assert_eq!(
            failure(&mut client, &Request::open_locally(name)),
            Code::ERROR
        );
    }
}

#[test]
fn database_is_empty_until_it_is_created() {
    let cluster = start(1);
    let mut reader = open_locally(&cluster.address(0));
    let missing = failure(&mut reader, &query("SELECT * FROM t"));
    assert_eq!(missing, Code::ERROR);
    assert_eq!(number(&mut reader, "SELECT count(*) FROM sqlite_schema"), 0);
    let mut writer = RawClient::open(&cluster.address(0), "app").unwrap();
    assert_eq!(number(&mut reader, "SELECT count(*) FROM sqlite_schema"), 0);
    writer.run("CREATE TABLE t AS SELECT 3 AS a").unwrap();
    assert_eq!(number(&mut reader, "SELECT a FROM t"), 3);
}

#[test]
fn long_queries_are_interrupted() {
    let cluster = start(1);
    let mut reader = open_locally(&cluster.address(0));
    let endless = "WITH RECURSIVE i(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM i) SELECT n FROM i";
    let count = endless.replace("SELECT n FROM i", "SELECT count(*) FROM i");
    for sql in [count.as_str(), endless] {
        reader.send(&[query(sql), query("SELECT 1")]).unwrap();
        thread::sleep(Duration::from_millis(200));
        reader.send(&[Request::Interrupt]).unwrap();
        for _ in 0..2 {
            let reply = reader.reply().unwrap();
            assert_eq!(reply.header.kind, 0, "{sql}");
        }
        let interrupted = reader.reply().unwrap().decode().unwrap();
        assert_eq!(interrupted, Response::Empty);
        assert_eq!(number(&mut reader, "SELECT 5"), 5);
    }
    let statement = 0;
    assert!(reader.prepare("SELECT 6").is_success());
    assert!(
        reader
            .run_prepared(RequestKind::QUERY, statement)
            .is_success()
    );
    assert!(
        reader
            .run_prepared(RequestKind::FINALIZE, statement)
            .is_success()
    );
    assert!(
        !reader
            .run_prepared(RequestKind::QUERY, statement)
            .is_success()
    );
}
