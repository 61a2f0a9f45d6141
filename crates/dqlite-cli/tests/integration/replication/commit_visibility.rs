//! Other clients see a transaction after the cluster has committed it, and never a part of it.

use std::path::Path;
use std::time::{Duration, Instant};

use dqlite_proto::Value;
use dqlite_testkit::cluster::Cluster;
use dqlite_testkit::raw_client::{Answer, RawClient, exec};

const EXECUTABLE: &str = env!("CARGO_BIN_EXE_dqlite");
const SUM: &str = "SELECT sum(n) FROM t";

/// *SQLite*: a COMMIT that makes the log longer than 1000 pages begins a checkpoint.
#[test]
fn large_transaction_is_invisible_until_majority_has_it() {
    // After a read, the lease lasts for at least nine tenths of this time.
    let latency = Duration::from_millis(1250);
    let cluster = Cluster::start_with(Path::new(EXECUTABLE), 3, |node| {
        node.network_latency(latency)
    })
    .unwrap();
    let leader = cluster.wait_for_leader().unwrap();
    let open = || RawClient::open(&cluster.address(leader), "app").unwrap();
    let (mut writer, mut reader) = (open(), open());
    let rows = "CREATE TABLE t (id INTEGER PRIMARY KEY, n, filler);
        WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c WHERE x < 2000)
        INSERT INTO t SELECT x, 1, zeroblob(3000) FROM c";
    assert!(writer.exec(rows).is_success());
    assert_eq!(reader.query(SUM).cell(), Some(&Value::Integer(2000)));
    let others = [0, 1, 2].into_iter().filter(|node| *node != leader);
    others.clone().for_each(|node| cluster.pause(node).unwrap());
    writer.send(&[exec("UPDATE t SET n = 2")]).unwrap();
    let (begun, mut reads) = (Instant::now(), 0);
    while begun.elapsed() < latency * 4 / 5 {
        // On a slow machine, the lease may have ended.
        let Answer::Rows(rows) = reader.query(SUM) else {
            break;
        };
        assert_eq!(rows[0][0], Value::Integer(2000), "read {reads}");
        reads += 1;
    }
    others.for_each(|node| cluster.resume(node).unwrap());
    assert!(reads > 0);
}
