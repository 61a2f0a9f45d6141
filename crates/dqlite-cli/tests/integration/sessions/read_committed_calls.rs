//! Rust's calls for transactions that lock rows. The Python tests have the single cases.

use std::path::Path;
use std::sync::Barrier;
use std::sync::atomic::{AtomicU32, Ordering};
use std::thread;

use dqlite::blocking::{Connection, Transaction};
use dqlite::{Config, Policy, Retry};
use dqlite_proto::Code;
use dqlite_testkit::cluster::Cluster;

const ADD: &str = "UPDATE t SET n = n + 1 WHERE id = ?";

#[test]
fn deadlock_is_retried_and_a_lock_without_a_wait_is_not() {
    let cluster = Cluster::start_with(Path::new(env!("CARGO_BIN_EXE_dqlite")), 1, |it| it).unwrap();
    cluster.wait_for_leader().unwrap();
    let config = Config::parse(&cluster.address(0)).unwrap();
    let [mut one, mut two] = [(); 2].map(|()| Connection::open(&config).unwrap());
    let schema = "CREATE TABLE t (id INTEGER PRIMARY KEY, n); INSERT INTO t VALUES (1, 0), (2, 0)";
    one.execute_batch(schema).unwrap();

    let (both_have_locked, runs) = (Barrier::new(2), AtomicU32::new(0));
    let add_to_both = |connection: &mut Connection, first: i64, second: i64| {
        let add = |open: &mut Transaction<'_>| {
            open.execute(ADD, (first,))?;
            if runs.fetch_add(1, Ordering::Relaxed) < 2 {
                both_have_locked.wait();
            }
            open.execute(ADD, (second,))
        };
        let added = connection.with_transaction_as(&Policy::read_committed(), None, add);
        added.unwrap();
    };
    thread::scope(|threads| {
        threads.spawn(|| add_to_both(&mut one, 1, 2));
        threads.spawn(|| add_to_both(&mut two, 2, 1));
    });
    assert_eq!(runs.into_inner(), 3);
    let sum: i64 = one.query_scalar("SELECT sum(n) FROM t", ()).unwrap();
    assert_eq!(sum, 4);

    let mut holder = one.read_committed_transaction().unwrap();
    holder.execute(ADD, (1,)).unwrap();
    let lock = "SELECT dqlite_lock_nowait('update', 't', 'id', id) FROM t";
    let error = two.query(lock, ()).unwrap_err();
    assert_eq!(
        (error.code(), error.retry()),
        (Some(Code::LOCKED), Retry::No)
    );
}
