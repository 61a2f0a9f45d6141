//! Queries get the replies of an upstream server, and see whole states in their order.

#![expect(
    clippy::unwrap_used,
    reason = "helpers of tests fail by panicking, too"
)]

use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::thread::{self, ScopedJoinHandle};
use std::time::{Duration, Instant};

use dqlite_proto::{Code, Params, ParamsRef, Request, Value, ValueRef};
use dqlite_testkit::cluster::Cluster;
use dqlite_testkit::raw_client::{Answer, RawClient, Reply, exec, query};
use dqlite_testkit::stock_cluster::{StockCluster, StockOptions};
use fastrand::Rng;

const EXECUTABLE: &str = env!("CARGO_BIN_EXE_dqlite");
const TIMEOUT: Duration = Duration::from_secs(20);

fn start(size: usize) -> Cluster {
    Cluster::start(Path::new(EXECUTABLE), size).unwrap()
}

/// Our node and an upstream one, with a connection to each.
struct Pair {
    ours: RawClient,
    stock: RawClient,
    _nodes: (Cluster, StockCluster),
}

impl Pair {
    fn start() -> Self {
        let (cluster, stock) = (
            start(1),
            StockCluster::start(1, &StockOptions::default()).unwrap(),
        );
        let open = |address: &str| RawClient::open(address, "app").unwrap();
        let mut pair = Self {
            ours: open(&cluster.address(0)),
            stock: open(&stock.addresses()[0]),
            _nodes: (cluster, stock),
        };
        assert_eq!(pair.assert_equal(&exec(SCHEMA)).failure(), None);
        pair
    }

    /// Compares all bytes of replies that fit into one message, and whose blobs need no padding.
    fn assert_equal(&mut self, request: &Request<'_>) -> Reply {
        let [ours, stock] = [&mut self.ours, &mut self.stock].map(|client| {
            client.send(std::slice::from_ref(request)).unwrap();
            client.reply().unwrap()
        });
        // An upstream server leaves the names of the columns in front of a failure.
        match stock.failure() {
            None => assert_eq!(ours, stock, "{request:?}"),
            failure => assert_eq!(ours.failure(), failure, "{request:?}"),
        }
        ours
    }
}

const SCHEMA: &str = "
    CREATE TABLE t (id INTEGER PRIMARY KEY, a, b BOOLEAN DEFAULT 1, d DATETIME DEFAULT 0,
         t TEXT, r REAL);
    CREATE INDEX t_a ON t (a);
    CREATE VIEW v AS SELECT id, b AS yes, d, a || '!' AS loud FROM t;
    CREATE VIRTUAL TABLE f USING fts5(x);";

fn value(random: &mut Rng) -> String {
    match random.u8(0..9) {
        0 => "NULL".to_owned(),
        1 => random.i64(..).to_string(),
        2 => random.i8(..).to_string(),
        3 => format!("{:?}", random.f64() * 1000.0),
        4 => "x''".to_owned(),
        5 => format!("x'{:016x}'", random.u64(..)),
        6 => "'2026-01-02 03:04:05'".to_owned(),
        7 => format!("'{}'", "é".repeat(random.usize(0..40))),
        _ => "'a' || char(0) || 'b'".to_owned(),
    }
}

fn write(random: &mut Rng) -> String {
    let id = random.u8(0..60);
    // An upstream server ends if a value does not fit BOOLEAN or DATETIME.
    let date = ["1767323045", "'2026-01-02 03:04:05'"][random.usize(0..2)];
    let [a, t, r] = [(); 3].map(|()| value(random));
    let values = format!("{a}, {}, {date}, {t}, {r}", random.u8(0..3));
    match random.u8(0..12) {
        0 => format!("DELETE FROM t WHERE id = {id}"),
        1 => format!("UPDATE t SET a = {} WHERE id > {id}", value(random)),
        2 => format!("INSERT INTO f VALUES ('word{id} and more')"),
        3 => format!("ALTER TABLE t ADD COLUMN c{}", random.u32(..)),
        4 => format!("CREATE TABLE IF NOT EXISTS t{id} AS SELECT * FROM t"),
        5 => "INSERT INTO t (a) SELECT zeroblob(32) FROM t LIMIT 4".to_owned(),
        6 => "DELETE FROM t WHERE length(a) = 32".to_owned(),
        7 if id < 10 => "VACUUM".to_owned(),
        _ => format!("INSERT OR REPLACE INTO t (id, a, b, d, t, r) VALUES ({id}, {values})"),
    }
}

fn read(random: &mut Rng) -> String {
    let id = random.u8(0..60);
    match random.u8(0..18) {
        0 => "SELECT * FROM t ORDER BY id LIMIT 5".to_owned(),
        1 => format!("SELECT b, d, t, r FROM t WHERE id = {id}"),
        2 => format!("SELECT * FROM v WHERE id > {id} ORDER BY id LIMIT 5"),
        3 => format!("SELECT count(*), max(id), total(r) FROM t WHERE id <> {id}"),
        4 => format!("SELECT rowid, x FROM f WHERE f MATCH 'word{id}'"),
        5 => format!("SELECT * FROM t{id} ORDER BY 1 LIMIT 3"),
        6 => "SELECT name, sql FROM sqlite_schema ORDER BY name LIMIT 6".to_owned(),
        7 => "VALUES (1, 'two'), (NULL, x'')".to_owned(),
        8 => "SELECT date('now') > '2026', random() IS NULL, typeof(time())".to_owned(),
        9 => "SELECT abs(-9223372036854775808)".to_owned(),
        10 => "SELECT 1; SELECT 2".to_owned(),
        11 => "SELECT ?, ?2, :name".to_owned(),
        12 => format!("SELECT zeroblob({id} * 16), 'x'"),
        13 => "WITH RECURSIVE s(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM s LIMIT 100) \
               SELECT x FROM s"
            .to_owned(),
        14 => "SELECT json_group_array(id ORDER BY id), upper(max(t)) FROM t".to_owned(),
        15 => "WITH a AS (SELECT 1) INSERT INTO t (nowhere) SELECT * FROM a".to_owned(),
        16 => "/* a */ select id as \"the id\", a is null from t order by 1 limit 3 ;".to_owned(),
        _ => format!(
            "SELECT id, a FROM t WHERE a >= {} ORDER BY id LIMIT 9",
            value(random)
        ),
    }
}

#[test]
fn long_tier_replies_have_the_bytes_of_an_unmodified_server() {
    let (mut pair, mut random) = (Pair::start(), Rng::new());
    for _ in 0..400 {
        // Some of them fail, and then nothing has changed.
        pair.assert_equal(&exec(&write(&mut random)));
        for _ in 0..random.u8(0..6) {
            pair.assert_equal(&query(&read(&mut random)));
        }
    }
}

#[test]
fn prepared_queries_take_parameters() {
    let mut pair = Pair::start();
    let sql = "SELECT ?1, typeof(?1), ?2, typeof(?2), ?3";
    let prepared = pair.assert_equal(&Request::Prepare { sql });
    let statement = u32::from_le_bytes(*prepared.body[4..].first_chunk().unwrap());
    let values = [
        ValueRef::Null,
        ValueRef::Integer(i64::MIN),
        ValueRef::Float(-0.5),
        ValueRef::Text("é".as_bytes()),
        ValueRef::Text(b""),
        ValueRef::Blob(&[0; 8]),
        ValueRef::Blob(&[]),
        ValueRef::Boolean(7),
        ValueRef::Iso8601(b"2026-01-02"),
    ];
    for first in values {
        for second in values {
            let two = [first, second];
            let params = Params::try_from(two.as_slice()).unwrap();
            let params = params.as_ref();
            pair.assert_equal(&Request::Query { statement, params });
            pair.assert_equal(&Request::QuerySql { sql, params });
        }
    }
    let four = Params::try_from([ValueRef::Null; 4].as_slice()).unwrap();
    let params = four.as_ref();
    // An upstream server reports an I/O error here.
    pair.ours
        .send(&[Request::Query { statement, params }])
        .unwrap();
    assert_eq!(
        pair.ours.reply().unwrap().failure().unwrap().message,
        "bind parameters"
    );
    pair.assert_equal(&Request::Finalize { statement });
    let params = ParamsRef::NONE;
    // An upstream server may not survive this.
    pair.ours
        .send(&[Request::Query { statement, params }])
        .unwrap();
    assert_eq!(
        pair.ours.reply().unwrap().failure().unwrap().code,
        Code::NOTFOUND
    );
}

#[test]
fn connections_see_own_transactions_and_temporary_tables() {
    let cluster = start(1);
    let mut client = RawClient::open(&cluster.address(0), "app").unwrap();
    let one = |client: &mut RawClient, sql| match client.query(sql) {
        Answer::Rows(rows) => rows[0][0].clone(),
        answer => panic!("{sql}: {answer}"),
    };
    assert!(
        client
            .exec("CREATE TABLE t (a); INSERT INTO t VALUES (1)")
            .is_success()
    );
    assert_eq!(one(&mut client, "SELECT sum(a) FROM t"), Value::Integer(1));
    assert_eq!(one(&mut client, "SELECT changes()"), Value::Integer(1));
    assert!(client.exec("BEGIN; INSERT INTO t VALUES (2)").is_success());
    assert_eq!(one(&mut client, "SELECT sum(a) FROM t"), Value::Integer(3));
    assert!(client.exec("ROLLBACK").is_success());
    assert_eq!(one(&mut client, "SELECT sum(a) FROM t"), Value::Integer(1));
    assert!(
        client
            .exec("CREATE TEMP TABLE t AS SELECT 9 AS a")
            .is_success()
    );
    assert_eq!(one(&mut client, "SELECT sum(a) FROM t"), Value::Integer(9));
}

/// Numbers of the writer's last transaction before and after its reply.
#[derive(Default)]
struct Written {
    begun: AtomicI64,
    done: AtomicI64,
}

/// Changes rows at random and keeps their sum in a second table, until `end`.
fn write_states(address: &str, written: &Written, end: &AtomicBool) {
    let mut random = Rng::new();
    let mut client = RawClient::open(address, "app").unwrap();
    while !end.load(Ordering::SeqCst) {
        let number = written.begun.fetch_add(1, Ordering::SeqCst) + 1;
        let mut insert = || {
            let (id, n, bytes) = (random.u16(0..60), random.u16(..), random.u16(0..40000));
            format!("INSERT OR REPLACE INTO t VALUES ({id}, {n}, randomblob({bytes}));")
        };
        let sql = format!(
            "BEGIN; {} {} {}
             UPDATE state SET number = {number}, sum = (SELECT sum(n) FROM t); COMMIT",
            insert(),
            insert(),
            insert()
        );
        let answer = client.exec(&sql);
        assert!(answer.is_success(), "{answer}");
        written.done.store(number, Ordering::SeqCst);
    }
}

/// Reads until `end`. Each state must be whole, and neither older than the last finished write nor
/// newer than the last begun one.
fn check_states(client: &mut RawClient, written: &Written, end: &AtomicBool) {
    while !end.load(Ordering::SeqCst) {
        let before = written.done.load(Ordering::SeqCst);
        let answer = client.query("SELECT number, sum, (SELECT sum(n) FROM t) FROM state");
        let after = written.begun.load(Ordering::SeqCst);
        let Answer::Rows(rows) = answer else {
            panic!("{answer}");
        };
        let [Value::Integer(number), sum, now] = &rows[0][..] else {
            panic!("{rows:?}");
        };
        assert_eq!(sum, now, "parts of two states at {number}");
        assert!(
            (before..=after).contains(number),
            "{before} {number} {after}"
        );
    }
}

/// Lets one client write and several read.
fn check_leader(address: &str) {
    let mut client = RawClient::open(address, "app").unwrap();
    let schema = "CREATE TABLE IF NOT EXISTS t (id INTEGER PRIMARY KEY, n, filler);
        CREATE TABLE IF NOT EXISTS state (id INTEGER PRIMARY KEY, number, sum);
        INSERT OR REPLACE INTO state SELECT 1, 0, sum(n) FROM t";
    assert!(client.exec(schema).is_success());
    let (written, end) = (Written::default(), AtomicBool::new(false));
    thread::scope(|scope| {
        let mut threads = vec![scope.spawn(|| write_states(address, &written, &end))];
        for _ in 0..4 {
            let mut client = RawClient::open(address, "app").unwrap();
            let (written, end) = (&written, &end);
            threads.push(scope.spawn(move || check_states(&mut client, written, end)));
        }
        let deadline = Instant::now() + TIMEOUT;
        while written.done.load(Ordering::SeqCst) < 200
            && Instant::now() < deadline
            && !threads.iter().any(ScopedJoinHandle::is_finished)
        {
            thread::sleep(Duration::from_millis(20));
        }
        end.store(true, Ordering::SeqCst);
    });
    assert!(written.done.load(Ordering::SeqCst) > 50);
}

#[test]
fn long_tier_readers_see_whole_states_in_order() {
    let cluster = start(3);
    for _ in 0..4 {
        let leader = cluster.wait_for_leader().unwrap();
        check_leader(&cluster.address(leader));
        // Each node leads again after it has followed, or was restarted.
        cluster.stop_node(leader).unwrap();
        cluster.start_node(leader).unwrap();
        cluster.wait_for_voters(3).unwrap();
    }
}
