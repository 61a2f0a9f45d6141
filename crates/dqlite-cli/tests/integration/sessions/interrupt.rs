//! Statements are interrupted by INTERRUPT, by the end of their connection, and by their timeout,
//! without an effect on others.

#![expect(
    clippy::unwrap_used,
    reason = "helpers of tests fail by panicking, too"
)]

use std::net::Shutdown;
use std::time::{Duration, Instant};

use dqlite::{Node, NodeBuilder};
use dqlite_proto::{Code, Request, ResponseKind};
use dqlite_testkit::cluster::await_that;
use dqlite_testkit::ports;
use dqlite_testkit::raw_client::{RawClient, exec, query};
use tempfile::TempDir;

const EXECUTABLE: &str = env!("CARGO_BIN_EXE_dqlite");
const INTERRUPT: Request<'static> = Request::Interrupt;
const ENDLESS: &str = "WITH RECURSIVE s(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM s) \
                       SELECT count(*) FROM s";
const ENDLESS_ROWS: &str = "WITH RECURSIVE s(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM s) \
                            SELECT x FROM s";
const ENDLESS_INSERT: &str = "INSERT INTO t(v) \
     WITH RECURSIVE s(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM s) SELECT x FROM s";
const ENDLESS_TABLE: &str = "CREATE TABLE u AS \
     WITH RECURSIVE s(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM s) SELECT x FROM s";
/// A statement that waits this long for the write lock makes its test hang.
const NEVER_MS: u32 = 3_600_000;

struct Served {
    node: Node,
    address: String,
    _directory: TempDir,
}

impl Served {
    fn start() -> Self {
        Self::start_with(|builder| builder)
    }

    fn start_with(options: impl FnOnce(NodeBuilder) -> NodeBuilder) -> Self {
        let directory = TempDir::new().unwrap();
        let address = ports::free_address().unwrap();
        let builder =
            Node::builder(address.clone(), directory.path().join("node")).executable(EXECUTABLE);
        let node = options(builder).start().unwrap();
        node.wait_ready(Duration::from_secs(30)).unwrap();
        let served = Self {
            node,
            address,
            _directory: directory,
        };
        served
            .open()
            .run("CREATE TABLE t(id INTEGER PRIMARY KEY, v)")
            .unwrap();
        served
    }

    fn open(&self) -> RawClient {
        RawClient::open(&self.address, "test").unwrap()
    }

    fn rows(&self) -> u64 {
        count(&mut self.open())
    }

    /// Checks that the same process still reads and writes, and stops in time.
    fn assert_unharmed(self, pid: Option<u32>) {
        let mut raw = self.open();
        raw.run("CREATE TABLE after(v)").unwrap();
        raw.run("INSERT INTO after(v) VALUES (1)").unwrap();
        assert_eq!(self.node.pid(), pid);
        self.node.stop().unwrap();
    }
}

/// Returns the result of `SELECT count(*) FROM t`.
fn count(raw: &mut RawClient) -> u64 {
    let reply = raw.ask(&query("SELECT count(*) FROM t")).unwrap();
    let (words, _) = reply.body.as_chunks::<8>();
    u64::from_le_bytes(words[words.len() - 2])
}

fn assert_interrupted(raw: &mut RawClient) {
    let failure = raw.reply().unwrap().failure().unwrap();
    assert_eq!(failure.code, Code::INTERRUPT, "{failure}");
}

#[test]
fn interrupt_ends_running_statement() {
    let served = Served::start();
    let pid = served.node.pid();
    let mut raw = served.open();
    let endless = [query(ENDLESS), exec(ENDLESS_INSERT), exec(ENDLESS_TABLE)];
    for endless in endless.into_iter().cycle().take(21) {
        raw.send(&[Request::Leader, endless]).unwrap();
        assert_eq!(raw.reply().unwrap().kind(), ResponseKind::SERVER);
        std::thread::sleep(Duration::from_millis(20));
        raw.send(&[INTERRUPT, Request::Leader]).unwrap();
        assert_interrupted(&mut raw);
        assert_eq!(raw.reply().unwrap().kind(), ResponseKind::EMPTY);
        assert_eq!(raw.reply().unwrap().kind(), ResponseKind::SERVER);
    }
    raw.run("INSERT INTO t(v) VALUES (1)").unwrap();
    assert_eq!(count(&mut raw), 1);
    served.assert_unharmed(pid);
}

#[test]
fn idle_interrupt_has_no_effect() {
    let served = Served::start();
    let mut raw = served.open();
    for _ in 0..100 {
        raw.send(&[INTERRUPT, exec("INSERT INTO t(v) VALUES (1)"), INTERRUPT])
            .unwrap();
        assert_eq!(raw.reply().unwrap().kind(), ResponseKind::EMPTY);
        let inserted = raw.reply().unwrap().code();
        assert!([0, Code::INTERRUPT.0].contains(&inserted), "{inserted}");
        assert_eq!(raw.reply().unwrap().kind(), ResponseKind::EMPTY);
        // An INTERRUPT never affects requests that were sent after it.
        raw.run("INSERT INTO t(v) VALUES (2)").unwrap();
    }
    assert!(count(&mut raw) >= 100);
}

#[test]
fn interrupt_cancels_queued_statements() {
    let served = Served::start();
    let mut raw = served.open();
    let insert = exec("INSERT INTO t(v) VALUES (1)");
    raw.send(&[
        query(ENDLESS),
        insert,
        insert,
        query(ENDLESS),
        INTERRUPT,
        insert,
    ])
    .unwrap();
    for _ in 0..4 {
        assert_interrupted(&mut raw);
    }
    assert_eq!(raw.reply().unwrap().kind(), ResponseKind::EMPTY);
    assert_eq!(raw.reply().unwrap().kind(), ResponseKind::RESULT);
    assert_eq!(count(&mut raw), 1);
}

#[test]
fn interrupted_wait_for_write_lock_ends_at_once() {
    let served = Served::start_with(|builder| builder.option("busy_timeout_ms", NEVER_MS));
    let (mut owner, mut waiting) = (served.open(), served.open());
    for _ in 0..5 {
        owner.run("BEGIN IMMEDIATE").unwrap();
        for text in ["INSERT INTO t(v) VALUES (1)", "BEGIN IMMEDIATE"] {
            waiting.send(&[exec(text)]).unwrap();
            std::thread::sleep(Duration::from_millis(50));
            waiting.send(&[INTERRUPT]).unwrap();
            assert_interrupted(&mut waiting);
            // The lock is still held.
            owner.run("COMMIT").unwrap();
            assert_eq!(waiting.reply().unwrap().kind(), ResponseKind::EMPTY);
            assert!(waiting.run("COMMIT").is_err(), "no transaction was begun");
            owner.run("BEGIN IMMEDIATE").unwrap();
        }
        owner.run("COMMIT").unwrap();
    }
    assert_eq!(count(&mut waiting), 0);
    waiting.run("INSERT INTO t(v) VALUES (1)").unwrap();
    assert_eq!(count(&mut owner), 1);
}

#[test]
fn interrupt_races_with_release_of_write_lock() {
    let served = Served::start();
    let (mut owner, mut waiting) = (served.open(), served.open());
    let mut inserted = 0;
    for round in 0..200 {
        owner.run("BEGIN IMMEDIATE").unwrap();
        waiting
            .send(&[exec("INSERT INTO t(v) VALUES (1)")])
            .unwrap();
        std::thread::sleep(Duration::from_millis(1));
        owner.send(&[exec("COMMIT")]).unwrap();
        std::thread::sleep(Duration::from_micros(round * 5));
        waiting.send(&[INTERRUPT]).unwrap();
        let reply = waiting.reply().unwrap();
        if reply.kind() == ResponseKind::RESULT {
            inserted += 1;
        } else {
            assert_eq!(reply.code(), Code::INTERRUPT.0);
        }
        assert_eq!(waiting.reply().unwrap().kind(), ResponseKind::EMPTY);
        assert_eq!(owner.reply().unwrap().kind(), ResponseKind::RESULT);
        assert_eq!(count(&mut owner), inserted, "round {round}");
    }
}

#[test]
fn interrupt_after_waiting_requests_is_handled() {
    let served = Served::start();
    let mut raw = served.open();
    let prepared = raw.ask(&Request::Prepare {
        sql: "INSERT INTO t(v) VALUES (1)",
    });
    assert_eq!(prepared.unwrap().kind(), ResponseKind::STMT);
    let prepare = Request::Prepare { sql: "SELECT 1" };
    let run = Request::Exec {
        statement: 0,
        params: dqlite_proto::ParamsRef::NONE,
    };
    raw.send(&[query(ENDLESS), prepare, run, run, INTERRUPT])
        .unwrap();
    assert_interrupted(&mut raw);
    // The statement may have been prepared before.
    raw.reply().unwrap();
    assert_interrupted(&mut raw);
    assert_interrupted(&mut raw);
    assert_eq!(raw.reply().unwrap().kind(), ResponseKind::EMPTY);
    assert_eq!(count(&mut raw), 0);
    raw.ask(&run).unwrap();
    assert_eq!(count(&mut raw), 1);
}

#[test]
fn interrupted_write_rolls_back_transaction() {
    let served = Served::start();
    let mut raw = served.open();
    raw.run("BEGIN").unwrap();
    raw.run("INSERT INTO t(v) VALUES (1)").unwrap();
    let after = exec("INSERT INTO t(v) VALUES (2)");
    raw.send(&[exec(ENDLESS_INSERT), after, INTERRUPT]).unwrap();
    assert_interrupted(&mut raw);
    assert_interrupted(&mut raw);
    assert_eq!(raw.reply().unwrap().kind(), ResponseKind::EMPTY);
    assert!(raw.run("COMMIT").is_err(), "no transaction is left");
    assert_eq!(served.rows(), 0);
    raw.run("BEGIN").unwrap();
    raw.run("INSERT INTO t(v) VALUES (3)").unwrap();
    raw.send(&[query(ENDLESS), INTERRUPT]).unwrap();
    assert_interrupted(&mut raw);
    raw.reply().unwrap();
    raw.run("COMMIT").unwrap();
    assert_eq!(
        served.rows(),
        1,
        "a query that is ended leaves the transaction"
    );
}

#[test]
fn unread_result_is_interrupted() {
    let served = Served::start();
    let pid = served.node.pid();
    let mut raw = served.open();
    raw.send(&[query(ENDLESS_ROWS)]).unwrap();
    std::thread::sleep(Duration::from_millis(100));
    raw.send(&[INTERRUPT]).unwrap();
    assert_interrupted(&mut raw);
    assert_eq!(raw.reply().unwrap().kind(), ResponseKind::EMPTY);
    assert_eq!(count(&mut raw), 0);
    served.assert_unharmed(pid);
}

#[test]
fn statements_of_closed_connections_are_interrupted() {
    let served = Served::start();
    let pid = served.node.pid();
    let endless = [
        query(ENDLESS),
        query(ENDLESS_ROWS),
        exec(ENDLESS_INSERT),
        exec(ENDLESS_TABLE),
    ];
    for statement in endless {
        let mut raw = served.open();
        raw.send(&[statement]).unwrap();
        std::thread::sleep(Duration::from_millis(20));
        raw.stream().shutdown(Shutdown::Both).unwrap();
    }
    // The write lock is free as soon as the statements have ended.
    served.open().run("INSERT INTO t(v) VALUES (1)").unwrap();
    assert_eq!(served.rows(), 1);
    served.assert_unharmed(pid);
}

#[test]
fn closed_connection_with_queued_requests_is_noticed() {
    let served = Served::start();
    let mut raw = served.open();
    let long = format!("SELECT '{}'", "x".repeat(50_000));
    // More than the buffers of the node hold while the first statement runs.
    raw.send(&[exec(ENDLESS_INSERT)]).unwrap();
    raw.send(&[query(&long); 8]).unwrap();
    drop(raw);
    served.open().run("INSERT INTO t(v) VALUES (1)").unwrap();
}

#[test]
fn abandoned_queries_end() {
    let served = Served::start();
    let mut other = served.open();
    let mut clients: Vec<RawClient> = (0..20).map(|_| served.open()).collect();
    for client in &mut clients {
        client.send(&[query(ENDLESS)]).unwrap();
    }
    std::thread::sleep(Duration::from_millis(100));
    drop(clients);
    // On upstream nodes a write needs one of a few threads, which the queries would keep forever.
    other.run("INSERT INTO t(v) VALUES (1)").unwrap();
    await_that("the end of the abandoned connections", || {
        let status = served.node.status(Duration::from_secs(20)).unwrap();
        let open = status["connections"].clone();
        (open["clients"] == 1).then_some(()).ok_or(open)
    })
    .unwrap();
}

#[test]
fn statement_timeout_is_reported() {
    let served = Served::start_with(|builder| builder.option("statement_timeout", 0.2));
    let pid = served.node.pid();
    let mut raw = served.open();
    for endless in [query(ENDLESS), exec(ENDLESS_INSERT), exec(ENDLESS_TABLE)] {
        let began = Instant::now();
        raw.send(&[endless]).unwrap();
        let failure = raw.reply().unwrap().failure().unwrap();
        let took = began.elapsed();
        assert_eq!(failure.code, Code::INTERRUPT, "{failure}");
        assert!(failure.message.contains("statement_timeout"), "{failure}");
        assert!(failure.message.contains("0.2 s"), "{failure}");
        assert!(took >= Duration::from_millis(150), "{took:?}");
    }
    raw.run("INSERT INTO t(v) VALUES (1)").unwrap();
    // The timeout applies to each statement, not to the transaction.
    raw.run("BEGIN").unwrap();
    std::thread::sleep(Duration::from_millis(500));
    raw.run("INSERT INTO t(v) VALUES (2)").unwrap();
    raw.run("COMMIT").unwrap();
    assert_eq!(served.rows(), 2);
    served.assert_unharmed(pid);
}

#[test]
fn stop_interrupts_running_statements() {
    let served = Served::start();
    let mut clients: Vec<RawClient> = (0..4).map(|_| served.open()).collect();
    for client in &mut clients {
        client.send(&[query(ENDLESS)]).unwrap();
    }
    std::thread::sleep(Duration::from_millis(50));
    let stopped = served.node.stop().unwrap();
    assert!(!stopped.killed, "{stopped:?}");
}
