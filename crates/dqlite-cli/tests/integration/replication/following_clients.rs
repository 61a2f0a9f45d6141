//! Rust's connections and SQL over HTTP go through failovers without retry code.

#![expect(
    clippy::unwrap_used,
    reason = "helpers of tests fail by panicking, too"
)]

use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};

use dqlite::blocking::{Connection, Pool};
use dqlite::{Batch, Behavior, Config, ErrorKind, Outcome, pool};
use dqlite_testkit::cluster::{CLUSTER_TIMEOUT, await_that};
use dqlite_testkit::http_client::{self, HttpClient, execute, stmt};
use dqlite_testkit::{Cluster, ports};
use serde_json::{Value, json};

const EXECUTABLE: &str = env!("CARGO_BIN_EXE_dqlite");
const INSERT: &str = "INSERT INTO numbers (n) VALUES (?)";

/// Stores the numbers `n` and `-n`.
type Write = Box<dyn FnMut(i64) -> Result<(), String> + Send>;

struct Fixture {
    cluster: Cluster,
    http_addresses: Vec<String>,
    config: Config,
}

impl Fixture {
    fn start() -> Self {
        let http_addresses = Mutex::new(Vec::new());
        let cluster = Cluster::start_with(Path::new(EXECUTABLE), 3, |builder| {
            let address = ports::free_address().unwrap();
            http_addresses.lock().unwrap().push(address.clone());
            builder.http_address(&address)
        });
        let cluster = cluster.unwrap();

        let config = Config::parse(&cluster.addresses().join(",")).unwrap();
        let config = config.with_database("app").with_timeout(CLUSTER_TIMEOUT);
        let fixture = Self {
            cluster,
            http_addresses: http_addresses.into_inner().unwrap(),
            config: config.with_connect_timeout(CLUSTER_TIMEOUT),
        };
        let create = "CREATE TABLE numbers (id INTEGER PRIMARY KEY, n INTEGER)";
        fixture.connect().execute(create, ()).unwrap();
        fixture
    }

    fn connect(&self) -> Connection {
        Connection::open(&self.config).unwrap()
    }

    fn rust_writer(&self, write: fn(&mut Connection, i64) -> dqlite::Result<()>) -> Write {
        let mut connection = self.connect();
        Box::new(move |n| write(&mut connection, n).map_err(|error| error.to_string()))
    }

    /// The writers that a crash does not disturb either.
    fn rust_writers(&self) -> Vec<Write> {
        let pool = Pool::new(&self.config, pool::Options::default()).unwrap();
        vec![
            self.rust_writer(|connection, n| {
                connection.execute(INSERT, (n,))?;
                let copy = "INSERT INTO numbers (n) SELECT -n FROM numbers \
                            WHERE id = last_insert_rowid() RETURNING n";
                let mut rows = connection.query_stream(copy, ())?;
                assert_eq!(rows.next().unwrap()?.get::<i64>(0)?, -n);
                rows.next().transpose().map(drop)
            }),
            self.rust_writer(|connection, n| {
                let batch = Batch::new().statement(INSERT, (n,))?;
                let results = connection.run_batch(&batch.statement(INSERT, (-n,))?)?;
                assert_eq!(results.len(), 2);
                Ok(())
            }),
            Box::new(move |n| {
                let written = pool.with_transaction(|transaction| {
                    transaction.execute(INSERT, (n,))?;
                    transaction.execute(INSERT, (-n,)).map(drop)
                });
                written.map_err(|error| error.to_string())
            }),
        ]
    }

    /// Each of these writers sends all forms of requests to one node.
    fn http_writer(&self, node: usize) -> Write {
        let address = self.http_addresses[node].parse().unwrap();
        let mut client = HttpClient::connect(address, "app", CLUSTER_TIMEOUT).unwrap();
        let mut post = move |baton: Value, requests: &[Value]| {
            let body = json!({ "baton": baton, "requests": requests }).to_string();
            let (status, body) = client.post(&body).map_err(|error| error.to_string())?;
            let body = String::from_utf8(body).unwrap();
            if status != 200 || body.contains(r#""code""#) {
                return Err(format!("{status} {body}"));
            }
            Ok(serde_json::from_str::<Value>(&body).unwrap()["baton"].take())
        };

        Box::new(move |n| {
            let inserts = [stmt(INSERT, &[n]), stmt(INSERT, &[-n])];
            let [first, second] = inserts.each_ref().map(execute);
            let plain = |sql| execute(&stmt(sql, &[]));
            let read = || plain("SELECT max(id) FROM numbers");
            match n % 4 {
                0 => {
                    post(Value::Null, &[first])?;
                    post(Value::Null, &[second])?
                }
                1 => post(Value::Null, &[read(), first, second, read()])?,
                2 => post(Value::Null, &[http_client::transaction(&inserts)])?,
                _ => {
                    let baton = post(Value::Null, &[plain("BEGIN")])?;
                    let baton = post(baton, &[first, second])?;
                    post(baton, &[plain("COMMIT")])?
                }
            };
            Ok(())
        })
    }
}

/// Threads that write without a pause.
struct Load {
    is_over: Arc<AtomicBool>,
    /// Each thread with the number of its rounds. It returns its errors.
    threads: Vec<(JoinHandle<Vec<String>>, Arc<AtomicI64>)>,
}

impl Load {
    fn start(writers: Vec<Write>) -> Self {
        let is_over = Arc::new(AtomicBool::new(false));
        let start = |(index, mut write): (i64, Write)| {
            let (is_over, rounds) = (Arc::clone(&is_over), Arc::new(AtomicI64::new(0)));
            let counted = Arc::clone(&rounds);
            let thread = thread::spawn(move || {
                let mut errors = Vec::new();
                while !is_over.load(Ordering::Relaxed) {
                    let round = counted.fetch_add(1, Ordering::Relaxed);
                    errors.extend(write((index << 32) + round).err());
                }
                errors
            });
            (thread, rounds)
        };
        let threads = (1..).zip(writers).map(start).collect();
        Self { is_over, threads }
    }

    /// Waits until each writer has made further rounds.
    fn await_rounds(&self) {
        for (thread, rounds) in &self.threads {
            let goal = rounds.load(Ordering::Relaxed) + 3;
            let is_there = || rounds.load(Ordering::Relaxed) >= goal || thread.is_finished();
            await_that("writes", || is_there().then_some(()).ok_or(goal)).unwrap();
        }
    }

    fn assert_all_written_once(self, connection: &mut Connection) {
        self.await_rounds();
        self.is_over.store(true, Ordering::Relaxed);

        let (mut errors, mut written) = (Vec::new(), 0);
        for (thread, rounds) in self.threads {
            errors.extend(thread.join().unwrap());
            written += 2 * rounds.load(Ordering::Relaxed);
        }
        assert!(errors.is_empty(), "{errors:#?}");

        let count = "SELECT count(*), count(DISTINCT n), sum(n) FROM numbers";
        let stored: Vec<(i64, i64, i64)> = connection.query_as(count, ()).unwrap();
        assert_eq!(stored, [(written, written, 0)]);
    }
}

#[test]
fn handovers_and_a_stop_give_no_error() {
    let fixture = Fixture::start();
    let cluster = &fixture.cluster;
    let mut writers = fixture.rust_writers();
    writers.push(
        fixture
            .rust_writer(|connection, n| connection.execute_many(INSERT, [(n,), (-n,)]).map(drop)),
    );
    writers.extend([fixture.http_writer(0), fixture.http_writer(1)]);
    let load = Load::start(writers);

    for _ in 0..6 {
        load.await_rounds();
        cluster.flip_leader().unwrap();
    }

    // The node without HTTP clients stops as the leader.
    let id = cluster.node(2).id();
    let mut admin = dqlite::admin::blocking::Admin::new(&fixture.config);
    admin.transfer(Some(id)).unwrap();
    load.await_rounds();
    cluster.stop_node(2).unwrap();

    load.assert_all_written_once(&mut fixture.connect());
}

#[test]
fn killed_and_frozen_leaders_give_no_error() {
    let fixture = Fixture::start();
    let cluster = &fixture.cluster;
    let load = Load::start(fixture.rust_writers());

    load.await_rounds();
    let frozen = cluster.wait_for_leader().unwrap();
    cluster.pause(frozen).unwrap();
    load.await_rounds();
    cluster.resume(frozen).unwrap();

    cluster.wait_for_voters(3).unwrap();
    let leader = cluster.wait_for_leader_but(Some(frozen)).unwrap();
    cluster.kill(leader).unwrap();
    load.assert_all_written_once(&mut fixture.connect());
}

#[test]
fn new_session_has_settings_and_counters_but_no_temporary_tables() {
    let fixture = Fixture::start();
    let (mut plain, mut temporary, mut begun) =
        (fixture.connect(), fixture.connect(), fixture.connect());
    let script = "PRAGMA recursive_triggers = ON; INSERT INTO numbers VALUES (40, 0), (41, 0)";
    plain.execute_batch(script).unwrap();
    let shadow = "CREATE TEMP TABLE numbers (n)";
    temporary.execute(shadow, ()).unwrap();
    let mut transaction = begun.transaction_with(Behavior::Deferred).unwrap();

    // The transaction outlasts the drain.
    fixture.cluster.flip_leader().unwrap();
    transaction.execute(INSERT, (1,)).unwrap();
    transaction.commit().unwrap();

    let state = "SELECT last_insert_rowid(), changes(), * FROM pragma_recursive_triggers, \
                 (SELECT count(*) FROM numbers)";
    let state: Vec<(i64, i64, i64, i64)> = plain.query_as(state, ()).unwrap();
    assert_eq!(state, [(41, 2, 1, 3)]);

    let error = temporary.execute(INSERT, (2,)).unwrap_err();
    assert_eq!(
        (error.kind(), error.outcome()),
        (ErrorKind::Lost, Outcome::NotSent)
    );
    assert!(error.to_string().contains(shadow), "{error}");
    temporary.execute(shadow, ()).unwrap();
}
