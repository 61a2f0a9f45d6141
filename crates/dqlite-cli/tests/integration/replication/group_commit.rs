//! Writes that are committed together give the same results as writes that are committed alone.
//!
//! Random programs run on many connections at once on one node, and one after the other on a second
//! node. Each connection has its own tables, so that its results do not depend on the others.

#![expect(
    clippy::unwrap_used,
    reason = "helpers of tests fail by panicking, too"
)]

use std::env;
use std::thread;
use std::time::{Duration, Instant};

use dqlite::Node;
use dqlite_proto::batch::{StatementReply, push_statement};
use dqlite_proto::{Bytes, Code, Params, ParamsRef, Request, Response, ValueRef};
use dqlite_testkit::cluster::await_that;
use dqlite_testkit::ports;
use dqlite_testkit::raw_client::{RawClient, Reply, exec, query};
use tempfile::TempDir;

const EXECUTABLE: &str = env!("CARGO_BIN_EXE_dqlite");
const CLIENTS: u64 = 12;
const STEPS: usize = 150;
const TABLES: [&str; 8] = [
    "items", "keyed", "parents", "children", "log", "ids", "counts", "strict",
];

/// The schema of client `{c}`.
const SCHEMA: &str = "
    CREATE TABLE items{c}(id INTEGER PRIMARY KEY, v UNIQUE, n DEFAULT 0);
    CREATE TABLE keyed{c}(k PRIMARY KEY, v) WITHOUT ROWID;
    CREATE TABLE parents{c}(id INTEGER PRIMARY KEY);
    CREATE TABLE children{c}(id INTEGER PRIMARY KEY,
                           parent REFERENCES parents{c} DEFERRABLE INITIALLY DEFERRED);
    CREATE TABLE log{c}(id INTEGER PRIMARY KEY, what);
    CREATE TABLE ids{c}(id INTEGER PRIMARY KEY AUTOINCREMENT, last);
    CREATE TABLE counts{c}(id INTEGER PRIMARY KEY, n);
    CREATE TABLE strict{c}(id INTEGER PRIMARY KEY, v CHECK (v < 50));
    CREATE TRIGGER t1{c} AFTER INSERT ON ids{c} BEGIN
        INSERT INTO log{c}(what) VALUES (last_insert_rowid()); END;
    CREATE TRIGGER t2{c} AFTER INSERT ON counts{c} BEGIN
        INSERT INTO log{c}(what) VALUES (changes()); END;
    CREATE TRIGGER t3{c} BEFORE INSERT ON strict{c} WHEN new.v = 13 BEGIN
        SELECT RAISE(ROLLBACK, 'unlucky'); END;
    CREATE TRIGGER t4{c} AFTER INSERT ON strict{c} WHEN new.v = 17 BEGIN
        SELECT RAISE(ABORT, 'half done'); END;";

/// Statements with the number of the client for `{c}`, and random numbers for `{a}` and `{b}`.
const STATEMENTS: [&str; 39] = [
    "INSERT INTO items{c}(v) VALUES ({a})",
    "INSERT INTO items{c}(v) VALUES ({a})",
    "INSERT INTO items{c}(v) VALUES ({a})",
    "INSERT INTO items{c}(v) VALUES ({a}), ({b}), ({a} + {b})",
    "INSERT OR IGNORE INTO items{c}(v) VALUES ({a}), ({b})",
    "INSERT OR ROLLBACK INTO items{c}(v) VALUES ({a})",
    "INSERT OR REPLACE INTO items{c}(v) VALUES ({a})",
    "REPLACE INTO items{c}(id, v) VALUES ({a}, {b})",
    "INSERT INTO items{c}(v) VALUES ({a}) ON CONFLICT DO UPDATE SET n = n + 1",
    "INSERT INTO items{c}(v) VALUES (last_insert_rowid() + 2000)",
    "INSERT INTO items{c}(v) VALUES ({a}) RETURNING id",
    "INSERT INTO keyed{c} VALUES ({a}, {b})",
    "INSERT INTO keyed{c} VALUES ({a}, last_insert_rowid()) ON CONFLICT DO UPDATE SET v = {b}",
    "UPDATE items{c} SET n = n + 1 WHERE id % 7 = {a} % 7",
    "UPDATE items{c} SET n = n + 1 WHERE id = {a}",
    "UPDATE items{c} SET v = v + 1 WHERE id < {a}",
    "DELETE FROM items{c} WHERE id = {a}",
    "DELETE FROM keyed{c} WHERE k > {a}",
    "INSERT INTO parents{c} VALUES ({a})",
    "INSERT INTO children{c}(parent) VALUES ({a})",
    "DELETE FROM parents{c} WHERE id = {a}",
    "INSERT INTO ids{c}(last) VALUES (last_insert_rowid())",
    "INSERT INTO ids{c}(last) VALUES (last_insert_rowid())",
    "INSERT INTO counts{c}(n) VALUES ({a})",
    "INSERT INTO counts{c}(n) VALUES (changes())",
    "INSERT INTO strict{c}(v) VALUES ({a})",
    "INSERT INTO strict{c}(v) VALUES (13)",
    "INSERT INTO strict{c}(v) VALUES (1), (17), (2)",
    "UPDATE shared SET n = n + 1",
    "BEGIN; INSERT OR IGNORE INTO items{c}(v) VALUES ({a}); UPDATE shared SET n = n + 1; COMMIT",
    "BEGIN; INSERT OR IGNORE INTO items{c}(v) VALUES ({a}); ROLLBACK",
    "SELECT last_insert_rowid()",
    "SELECT last_insert_rowid(), count(*) FROM items{c}",
    "SELECT * FROM items{c} ORDER BY id DESC LIMIT 3",
    "SELECT changes()",
    "SELECT total_changes()",
    "PRAGMA recursive_triggers = {a}",
    "CREATE TEMP TABLE IF NOT EXISTS items{c} AS SELECT 1 AS id, 2 AS v, 3 AS n",
    "WRONG",
];
/// Transactions that are sent as one request: their statements, separated by bars.
const BATCHES: [&str; 7] = [
    "INSERT INTO items{c}(v) VALUES ({a}) | INSERT INTO ids{c}(last) VALUES (last_insert_rowid())",
    "INSERT OR IGNORE INTO items{c}(v) VALUES ({a}) | UPDATE items{c} SET n = last_insert_rowid()",
    "INSERT INTO parents{c} VALUES ({a}) | INSERT INTO children{c}(parent) VALUES ({a})",
    "INSERT INTO children{c}(parent) VALUES ({a}) | INSERT INTO parents{c} VALUES ({a})",
    "UPDATE shared SET n = n + 1 | INSERT INTO items{c}(v) VALUES ({a}) RETURNING id, v | \
     SELECT count(*) FROM items{c}",
    "INSERT INTO strict{c}(v) VALUES (1) | INSERT INTO strict{c}(v) VALUES ({a})",
    "UPDATE shared SET n = n + 1 | INSERT INTO strict{c}(v) VALUES (13)",
];
/// After these the connection stays special, so that they must be rare.
const SPECIAL: [&str; 5] = ["changes()", "total_changes()", "PRAGMA", "TEMP", "counts"];

/// Random numbers (splitmix64).
struct Random(u64);

impl Random {
    fn below(&mut self, limit: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (mixed ^ (mixed >> 31)) % limit
    }
}

/// How the programs run.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Order {
    /// All run at once.
    Together,
    /// One runs at a time, so no write shares its commit.
    Alone,
}

struct Served {
    node: Node,
    address: String,
    _directory: TempDir,
}

impl Served {
    fn start() -> Self {
        let directory = TempDir::new().unwrap();
        let address = ports::free_address().unwrap();
        let node = Node::builder(address.clone(), directory.path().join("node"))
            .executable(EXECUTABLE)
            // On a busy machine, a long statement keeps the next writer waiting for many seconds.
            .option("busy_timeout_ms", 3_600_000)
            .start()
            .unwrap();
        node.wait_ready(Duration::from_secs(30)).unwrap();
        Self {
            node,
            address,
            _directory: directory,
        }
    }

    fn open(&self) -> RawClient {
        RawClient::open(&self.address, "test").unwrap()
    }

    fn counted(&self, what: &str) -> u64 {
        let status = self.node.status(Duration::from_secs(10)).unwrap();
        let found = status.pointer(&format!("/totals/{what}"));
        found.and_then(serde_json::Value::as_u64).unwrap()
    }

    /// Waits until a counter has this value.
    fn await_count(&self, what: &str, expected: u64) {
        let deadline = Instant::now() + Duration::from_secs(20);
        while self.counted(what) < expected {
            assert!(Instant::now() < deadline, "{what} stays below {expected}");
            thread::sleep(Duration::from_millis(5));
        }
    }

    /// Sends requests, and waits until the node has them.
    fn send(&self, requests: &mut [(&mut RawClient, Request<'_>)]) {
        let before = self.counted("requests");
        for (raw, request) in &mut *requests {
            raw.send(&[*request]).unwrap();
        }
        self.await_count("requests", before + requests.len() as u64);
    }
}

/// The statements of one client.
fn program(seed: u64, client: u64) -> Vec<String> {
    let mut random = Random(seed ^ (client << 32));
    // Half of the clients never become special.
    let may_be_special = client.is_multiple_of(2);
    let mut program = Vec::new();
    while program.len() < STEPS {
        let index = random.below((STATEMENTS.len() + BATCHES.len()) as u64);
        let mut texts = STATEMENTS.iter().chain(&BATCHES);
        let text = texts.nth(usize::try_from(index).unwrap()).unwrap();
        let is_special = SPECIAL.iter().any(|word| text.contains(word));
        if is_special && (!may_be_special || random.below(4) > 0) {
            continue;
        }
        let [a, b] = [random.below(60), random.below(60)].map(|number| number.to_string());
        let text = text.replace("{c}", &client.to_string());
        program.push(text.replace("{a}", &a).replace("{b}", &b));
    }
    program
}

/// Runs a program and describes all replies.
fn transcript(served: &Served, client: u64, program: &[String]) -> Vec<String> {
    let mut raw = served.open();
    let run = |(step, sql): (usize, &String)| {
        if sql.contains(" | ") {
            let described = run_batch(&mut raw, &sql.split(" | ").collect::<Vec<_>>());
            return format!("{described} <- client {client}, step {step}: {sql}");
        }
        let reply = loop {
            let reply = reply(&mut raw, step, sql);
            // The node refuses statements for some milliseconds now and then.
            let is_checkpointing = reply
                .failure()
                .is_some_and(|failure| failure.message == "checkpoint in progress");
            if !is_checkpointing {
                break reply;
            }
        };
        let described = match (reply.failure(), reply.decode()) {
            (Some(failure), _) => format!("{failure:?}"),
            (
                None,
                Ok(Response::Result {
                    last_insert_id,
                    rows_affected,
                }),
            ) => {
                // Other statements report the number of an earlier one.
                let counts = ["INSERT", "UPDATE", "DELETE", "REPLACE"];
                let counts = counts.iter().any(|verb| sql.starts_with(verb));
                format!("{last_insert_id} {:?}", counts.then_some(rows_affected))
            }
            (None, _) => format!("{:?}", reply.body),
        };
        format!("{described} <- client {client}, step {step}: {sql}")
    };
    program.iter().enumerate().map(run).collect()
}

fn reply(raw: &mut RawClient, step: usize, sql: &str) -> Reply {
    if step.is_multiple_of(3) && !sql.contains("; ") && !sql.starts_with("SELECT") {
        return run_prepared(raw, sql);
    }
    let request = if sql.starts_with("SELECT") || sql.contains("RETURNING") {
        query(sql)
    } else {
        exec(sql)
    };
    raw.send(&[request]).unwrap();
    raw.reply().unwrap()
}

fn run_prepared(raw: &mut RawClient, sql: &str) -> Reply {
    raw.send(&[Request::Prepare { sql }]).unwrap();
    let reply = raw.reply().unwrap();
    let Ok(Response::Stmt { id: statement, .. }) = reply.decode() else {
        return reply;
    };
    let params = ParamsRef::NONE;
    let returns_rows = sql.contains("RETURNING") && sql.len().is_multiple_of(2);
    raw.send(&[if returns_rows {
        Request::Query { statement, params }
    } else {
        Request::Exec { statement, params }
    }])
    .unwrap();
    let reply = raw.reply().unwrap();
    raw.ask(&Request::Finalize { statement }).unwrap();
    reply
}

/// The statements as one request.
fn batch(statements: &[&str]) -> Params {
    let (mut tuple, none) = (Params::new(), Params::new());
    for sql in statements {
        push_statement(&mut tuple, sql, &none).unwrap();
    }
    tuple
}

/// The results in a reply; empty if the client must run the statements itself.
fn results(reply: &Reply) -> Vec<StatementReply> {
    let Ok(Response::Rows(frame)) = reply.decode() else {
        assert_eq!(reply.decode().unwrap(), Response::Empty);
        return Vec::new();
    };
    let (mut rows, mut row, mut results) = (frame.rows(), Vec::new(), Vec::new());
    while rows.next_into(&mut row).unwrap() {
        results.push(StatementReply::of_row(&row).unwrap());
    }
    results
}

/// Runs a whole transaction as a client does, and describes its results.
fn run_batch(raw: &mut RawClient, statements: &[&str]) -> String {
    let tuple = batch(statements);
    let request = Request::Batch {
        statements: tuple.as_ref(),
    };
    raw.send(&[request]).unwrap();
    let results = results(&raw.reply().unwrap());
    let described = results.into_iter().map(|result| match result.rows {
        Some(rows) => format!("{rows:?} {}", result.last_insert_id),
        None => format!("{} {}", result.rows_affected, result.last_insert_id),
    });
    let described: Vec<_> = described.collect();
    if !described.is_empty() {
        return described.join(", ");
    }
    // The node refuses statements for some milliseconds now and then.
    while raw.run("BEGIN IMMEDIATE").is_err() {}
    let mut described = Vec::new();
    for sql in statements {
        let returns_rows = sql.starts_with("SELECT") || sql.contains("RETURNING");
        let request = if returns_rows { query(sql) } else { exec(sql) };
        raw.send(&[request]).unwrap();
        let reply = raw.reply().unwrap();
        if let Some(failure) = reply.failure() {
            // It fails if the statement has rolled back.
            let _ = raw.run("ROLLBACK");
            return format!("{failure:?} <- {sql}");
        }
        described.push(match reply.decode().unwrap() {
            Response::Result {
                last_insert_id,
                rows_affected,
            } => format!("{rows_affected} {last_insert_id}"),
            _ => format!("{:?} {}", reply.body, last_insert_id(raw)),
        });
    }
    raw.run("COMMIT").unwrap();
    described.join(", ")
}

fn last_insert_id(raw: &mut RawClient) -> i64 {
    let reply = raw.ask(&query("SELECT last_insert_rowid()")).unwrap();
    let Ok(Response::Rows(frame)) = reply.decode() else {
        panic!("no rows");
    };
    let mut row = Vec::new();
    frame.rows().next_into(&mut row).unwrap();
    match row[..] {
        [ValueRef::Integer(id)] => id,
        _ => panic!("{row:?}"),
    }
}

/// Runs all programs, and returns their transcripts and the resulting tables.
fn run_all(served: &Served, order: Order, seed: u64) -> Vec<Vec<String>> {
    let mut raw = served.open();
    raw.run("CREATE TABLE shared(n); INSERT INTO shared VALUES (0)")
        .unwrap();
    for client in 0..CLIENTS {
        raw.run(&SCHEMA.replace("{c}", &client.to_string()))
            .unwrap();
    }
    let run = |client| transcript(served, client, &program(seed, client));
    let mut transcripts: Vec<_> = match order {
        Order::Alone => (0..CLIENTS).map(run).collect(),
        Order::Together => thread::scope(|scope| {
            let start = |client| scope.spawn(move || run(client));
            let clients: Vec<_> = (0..CLIENTS).map(start).collect();
            clients.into_iter().map(|one| one.join().unwrap()).collect()
        }),
    };
    let mut contents = Vec::new();
    let mut read = |table: &str| {
        raw.send(&[query(&format!("SELECT * FROM {table}"))])
            .unwrap();
        contents.push(format!("{table}: {:?}", raw.reply().unwrap().body));
    };
    read("shared");
    for client in 0..CLIENTS {
        for table in TABLES {
            read(&format!("{table}{client}"));
        }
    }
    transcripts.push(contents);
    transcripts
}

#[test]
fn long_tier_grouped_writes_have_the_results_of_single_ones() {
    let seed = env::var("SEED").map_or(1, |seed| seed.parse().unwrap());
    let [grouping, single] = [Served::start(), Served::start()];
    let found = run_all(&grouping, Order::Together, seed);
    let expected = run_all(&single, Order::Alone, seed);
    for (found, expected) in found.iter().zip(&expected) {
        for (found, expected) in found.iter().zip(expected) {
            assert_eq!(found, expected, "SEED={seed}");
        }
    }
    let grouped = grouping.counted("grouped_statements");
    assert!(grouped > 100, "{grouped} grouped statements");
    assert_eq!(single.counted("groups"), 0);
}

/// The ids in the table `t`.
fn ids(raw: &mut RawClient) -> Bytes {
    let reply = raw.ask(&query("SELECT group_concat(id) FROM t")).unwrap();
    reply.body
}

#[test]
fn queued_write_ends_with_interrupt_or_client() {
    let served = Served::start();
    let [mut holder, mut first, mut second, mut third, mut fourth] =
        std::array::from_fn(|_| served.open());
    holder
        .run("CREATE TABLE t(id INTEGER PRIMARY KEY)")
        .unwrap();
    holder.run("BEGIN IMMEDIATE").unwrap();
    // The first one waits on its own connection, the others in the queue.
    served.send(&mut [(&mut first, exec("INSERT INTO t VALUES (1)"))]);
    served.send(&mut [
        (&mut second, exec("INSERT INTO t VALUES (2)")),
        (&mut third, exec("INSERT INTO t VALUES (3)")),
        (&mut fourth, exec("INSERT INTO t VALUES (4)")),
    ]);
    second.send(&[Request::Interrupt]).unwrap();
    assert_eq!(second.reply().unwrap().code(), Code::INTERRUPT.0);
    assert_eq!(second.reply().unwrap().code(), 0);
    drop(third);
    served.await_count("abandoned", 1);
    holder.run("COMMIT").unwrap();
    assert_eq!(first.reply().unwrap().code(), 0);
    assert_eq!(fourth.reply().unwrap().code(), 0);
    let found = ids(&mut holder);
    assert!(found.windows(4).any(|part| part == b"1,4\0"), "{found:?}");
}

#[test]
fn queued_statements_of_any_length_get_their_results() {
    const LONG: &str = "INSERT INTO t(id) WITH RECURSIVE n(i) AS \
                        (SELECT 10 UNION ALL SELECT i + 1 FROM n LIMIT 500000) SELECT i FROM n";
    let served = Served::start();
    let [mut holder, mut first, mut second, mut third] = std::array::from_fn(|_| served.open());
    holder
        .run("CREATE TABLE t(id INTEGER PRIMARY KEY)")
        .unwrap();
    holder.run("BEGIN IMMEDIATE").unwrap();
    served.send(&mut [(&mut first, exec("INSERT INTO t VALUES (1)"))]);
    served.send(&mut [
        (&mut second, exec("INSERT INTO t VALUES (2)")),
        (&mut third, exec(LONG)),
    ]);
    holder.run("COMMIT").unwrap();
    for (client, rows) in [(&mut first, 1), (&mut second, 1), (&mut third, 500_000)] {
        let reply = client.reply().unwrap();
        let Ok(Response::Result { rows_affected, .. }) = reply.decode() else {
            panic!("no result: {:?}", reply.failure());
        };
        assert_eq!(rows_affected, rows);
    }
}

#[test]
fn transactions_of_several_clients_share_a_commit() {
    let served = Served::start();
    let mut holder = served.open();
    holder
        .run("CREATE TABLE parents(id INTEGER PRIMARY KEY, name)")
        .unwrap();
    holder.run("CREATE TABLE children(parent, name)").unwrap();
    let texts = [
        "INSERT INTO parents(name) VALUES ('p') RETURNING id",
        "INSERT INTO children VALUES (last_insert_rowid(), 'c')",
        "SELECT count(*) FROM children WHERE parent = last_insert_rowid() - 1",
    ];
    let mut clients: [_; 8] = std::array::from_fn(|_| served.open());
    let tuple = batch(&texts);
    let statements = tuple.as_ref();
    // Transactions share an entry if they end while another one is on its way to the disk.
    await_that("a shared commit", || {
        holder.run("BEGIN IMMEDIATE").unwrap();
        let before = served.counted("requests");
        for client in &mut clients {
            client.send(&[Request::Batch { statements }]).unwrap();
        }
        served.await_count("requests", before + 8);
        holder.run("COMMIT").unwrap();
        for client in &mut clients {
            let results = results(&client.reply().unwrap());
            assert_eq!(results.len(), texts.len());
            assert_eq!(results[0].rows_affected, 1);
            assert!(results[0].rows.is_some() && results[1].rows.is_none());
        }
        let largest = served.counted("largest_group");
        (largest >= 2).then_some(()).ok_or(largest)
    })
    .unwrap();
    let groups = served.counted("groups");
    assert!(groups >= 1 && served.counted("grouped_statements") >= 2 * groups);
    let orphans = "SELECT 1 FROM children WHERE parent NOT IN (SELECT id FROM parents)";
    let orphans = holder.ask(&query(orphans)).unwrap();
    assert!(matches!(orphans.decode().unwrap(), Response::Rows(frame) if frame.is_empty()));
}
