//! Transactions that are sent as one request: results, errors, and a leader that dies.

#![expect(clippy::unwrap_used, reason = "helpers of tests fail by panicking")]

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;
use std::time::Duration;

use dqlite::blocking::{Connection, Pool};
use dqlite::pool::Options;
use dqlite::{Batch, Code, Config, Node, Outcome};
use dqlite_testkit::cluster::await_that;
use dqlite_testkit::stock_cluster::{StockNode, StockOptions};
use dqlite_testkit::{Cluster, ports};
use tempfile::TempDir;

const EXECUTABLE: &str = env!("CARGO_BIN_EXE_dqlite");
/// Long enough for a busy machine.
const LONG: Duration = Duration::from_secs(20);
const TABLES: [&str; 2] = [
    "CREATE TABLE orders (id INTEGER PRIMARY KEY, customer TEXT UNIQUE)",
    "CREATE TABLE lines (order_id INTEGER REFERENCES orders, item TEXT NOT NULL)",
];

fn config(address: &str) -> Config {
    let config = Config::parse(address).unwrap();
    config.with_database("app").with_timeout(LONG)
}

/// Starts a node and opens a connection to a database with tables.
fn start() -> (Node, Config, TempDir) {
    let directory = TempDir::new().unwrap();
    let address = ports::free_address().unwrap();
    let node = Node::builder(address.clone(), directory.path().join("node"))
        .executable(EXECUTABLE)
        .start()
        .unwrap();
    node.wait_ready(LONG).unwrap();
    let config = config(&address);
    create_tables(&config);
    (node, config, directory)
}

/// Upstream knows no batches, so the client sends it the statements one by one.
fn start_upstream() -> (StockNode, Config) {
    let node = StockNode::start(&StockOptions::default()).unwrap();
    let config = config(&node.address);
    create_tables(&config);
    (node, config)
}

fn create_tables(config: &Config) {
    let mut connection = Connection::open(config).unwrap();
    for sql in TABLES {
        connection.execute(sql, ()).unwrap();
    }
}

/// An order with one line.
fn order(customer: &str, item: Option<&str>) -> Batch {
    Batch::new()
        .statement("INSERT INTO orders (customer) VALUES (?)", (customer,))
        .and_then(|batch| {
            let sql = "INSERT INTO lines VALUES (last_insert_rowid(), ?)";
            batch.statement(sql, (item,))
        })
        .unwrap()
}

fn count(connection: &mut Connection, table: &str) -> i64 {
    let sql = format!("SELECT count(*) FROM {table}");
    connection.query_scalar(&sql, ()).unwrap()
}

#[test]
fn batch_has_the_same_results_with_every_server() {
    let (node, ours, _directory) = start();
    let (_upstream, theirs) = start_upstream();
    for (config, is_ours) in [(ours, true), (theirs, false)] {
        let mut connection = Connection::open(&config).unwrap();
        let batch = order("Ada", Some("tea"))
            .statement(
                "INSERT INTO orders (customer) VALUES ('Bob') RETURNING id",
                (),
            )
            .and_then(|batch| batch.statement("SELECT item FROM lines WHERE order_id = ?", (1,)))
            .and_then(|batch| batch.statement("UPDATE orders SET customer = lower(customer)", ()))
            .unwrap();
        let requests = || {
            node.status(LONG).unwrap()["totals"]["requests"]
                .as_u64()
                .unwrap()
        };
        // The first statement of a session also asks for its position.
        count(&mut connection, "orders");
        let before = requests();
        let results = connection.run_batch(&batch).unwrap();
        assert_eq!(requests() - before, u64::from(is_ours));
        let numbers = results.iter().map(|result| {
            (
                result.last_insert_id,
                result.rows_affected,
                result.rows.len(),
            )
        });
        let expected = [
            (Some(1), 1, 0),
            (Some(1), 1, 0),
            (Some(2), 1, 1),
            (None, 0, 1),
            (None, 2, 0),
        ];
        assert_eq!(numbers.collect::<Vec<_>>(), expected, "{is_ours}");
        assert_eq!(results[2].rows[0].get::<i64>("id").unwrap(), 2);
        assert_eq!(results[3].rows[0].get::<String>(0).unwrap(), "tea");
        let reads = Batch::new().statement("SELECT 7", ()).unwrap();
        assert_eq!(connection.run_batch(&reads).unwrap()[0].rows.len(), 1);
        assert!(connection.run_batch(&Batch::new()).unwrap().is_empty());
    }
}

#[test]
fn failed_statement_undoes_the_batch_and_is_named() {
    let (_node, ours, _directory) = start();
    let (_upstream, theirs) = start_upstream();
    for config in [ours, theirs] {
        let mut connection = Connection::open(&config).unwrap();
        connection.run_batch(&order("Ada", Some("tea"))).unwrap();
        for (batch, index, code) in [
            (order("Bob", None), 1, Code::CONSTRAINT_NOTNULL),
            (order("Ada", Some("tea")), 0, Code::CONSTRAINT_UNIQUE),
            (
                order("Cid", Some("tea"))
                    .statement("DELETE FROM missing", ())
                    .unwrap(),
                2,
                Code::ERROR,
            ),
            (
                order("Dan", Some("tea"))
                    .statement("INSERT OR ROLLBACK INTO orders VALUES (1, 'Eve')", ())
                    .unwrap(),
                2,
                Code::CONSTRAINT_PRIMARYKEY,
            ),
        ] {
            let error = connection.run_batch(&batch).unwrap_err();
            assert_eq!(error.index(), Some(index), "{error}");
            assert_eq!(error.failure().map(|failure| failure.code), Some(code));
            assert_eq!(error.outcome(), Outcome::Refused, "{error}");
            assert!(error.to_string().contains(&format!("statement {index} of")));
        }
        assert_eq!(count(&mut connection, "orders"), 1);
        assert_eq!(count(&mut connection, "lines"), 1);
    }
}

#[test]
fn batch_in_a_transaction_is_part_of_it() {
    let (_node, config, _directory) = start();
    let mut connection = Connection::open(&config).unwrap();
    let mut transaction = connection.transaction().unwrap();
    transaction.run_batch(&order("Ada", Some("tea"))).unwrap();
    transaction.run_batch(&order("Bob", None)).unwrap_err();
    transaction.run_batch(&order("Cid", Some("tea"))).unwrap();
    transaction.commit().unwrap();
    assert_eq!(count(&mut connection, "orders"), 2);
    let mut transaction = connection.transaction().unwrap();
    transaction.run_batch(&order("Dan", Some("tea"))).unwrap();
    transaction.rollback().unwrap();
    assert_eq!(count(&mut connection, "orders"), 2);
}

#[test]
fn statements_that_control_transactions_are_refused() {
    for sql in ["COMMIT", "BEGIN", "SAVEPOINT s", "SELECT 1; SELECT 2", ""] {
        Batch::new().statement(sql, ()).unwrap_err();
    }
    Batch::new().statement("SELECT ?", ()).unwrap_err();
}

/// Orders of several clients while the leader dies: an order and its line exist together, or
/// neither does.
#[test]
fn batches_stay_whole_when_the_leader_dies() {
    const CLIENTS: usize = 8;
    let cluster = Cluster::start(EXECUTABLE.as_ref(), 3).unwrap();
    let config = config(&cluster.addresses().join(","));
    create_tables(&config);
    let pool = Pool::new(&config, Options::default().with_max(CLIENTS)).unwrap();
    let (committed, end) = (AtomicUsize::new(0), AtomicBool::new(false));
    let wait_for_more = || {
        let wanted = committed.load(Ordering::SeqCst) + 100;
        await_that("100 more batches", || {
            let count = committed.load(Ordering::SeqCst);
            (count >= wanted).then_some(()).ok_or(count)
        })
    };
    let outcomes = thread::scope(|scope| {
        let clients: Vec<_> = (0..CLIENTS)
            .map(|client| {
                let (pool, committed, end) = (&pool, &committed, &end);
                scope.spawn(move || {
                    let (mut done, mut unknown) = (Vec::new(), Vec::new());
                    for number in 0.. {
                        if end.load(Ordering::SeqCst) {
                            break;
                        }
                        let customer = format!("{client}-{number}");
                        match pool.run_batch(&order(&customer, Some("tea"))) {
                            Ok(_) => {
                                done.push(customer);
                                committed.fetch_add(1, Ordering::SeqCst);
                            }
                            Err(error) if error.outcome() == Outcome::Unknown => {
                                unknown.push(customer);
                            }
                            Err(_) => {}
                        }
                    }
                    (done, unknown)
                })
            })
            .collect();
        let before = wait_for_more();
        let killed = cluster.wait_for_leader().and_then(|one| cluster.kill(one));
        let after = wait_for_more();
        end.store(true, Ordering::SeqCst);
        before.and(killed).and(after).unwrap();
        let clients = clients.into_iter().map(|one| one.join().unwrap());
        clients.collect::<Vec<_>>()
    });
    let mut connection = Connection::open(&config).unwrap();
    let found: Vec<String> = connection
        .query_as::<(String,)>(
            "SELECT customer FROM orders JOIN lines ON lines.order_id = orders.id",
            (),
        )
        .unwrap()
        .into_iter()
        .map(|(customer,)| customer)
        .collect();
    for table in ["orders", "lines"] {
        let rows = usize::try_from(count(&mut connection, table)).unwrap();
        assert_eq!(found.len(), rows, "{table}");
    }
    let (done, unknown): (Vec<_>, Vec<_>) = outcomes.into_iter().unzip();
    let (done, unknown) = (done.concat(), unknown.concat());
    assert!(done.iter().all(|customer| found.contains(customer)));
    assert!(
        found
            .iter()
            .all(|customer| done.contains(customer) || unknown.contains(customer))
    );
    assert!(done.len() > CLIENTS, "{} orders", done.len());
}
