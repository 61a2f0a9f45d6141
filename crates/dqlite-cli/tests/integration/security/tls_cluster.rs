//! A cluster of three nodes with TLS, including a failover.

use std::time::Duration;

use dqlite::blocking::{Admin, Connection};
use dqlite::{Event, Node, NodeError, Role};
use dqlite_control::FromNode;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::{EXECUTABLE, HOST, TIMEOUT, TlsCluster, await_that};

fn voters(cluster: &TlsCluster) -> usize {
    let config = cluster.client(cluster.files("app"));
    let members = Admin::new(&config).cluster().unwrap_or_default();
    let voters = members.iter().filter(|member| member.role == Role::Voter);
    voters.count()
}

#[test]
fn tls_cluster_survives_failover() {
    let cluster = TlsCluster::start(3);
    await_that("three voters", || voters(&cluster) == 3);
    let config = cluster.client(cluster.files("app"));
    let mut connection = Connection::open(&config).unwrap();
    connection.execute("CREATE TABLE t (n)", ()).unwrap();
    connection.execute("INSERT INTO t VALUES (1)", ()).unwrap();
    // Reads a result of several megabytes.
    let large = "WITH RECURSIVE c(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM c WHERE n < 50000) \
                 SELECT n, printf('%0100d', n) FROM c";
    let rows = connection.query(large, ()).unwrap();
    assert_eq!(rows.len(), 50_000);
    assert_eq!(rows[49_999].get::<i64>(0).unwrap(), 50_000);
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let rows = runtime.block_on(async {
        let mut connection = dqlite::connect(&config).await?;
        connection.query(large, ()).await
    });
    assert_eq!(rows.unwrap().len(), 50_000);

    // An entry of many records of TLS, which the next leader must have.
    let blob = "CREATE TABLE blobs AS SELECT randomblob(5000000) AS data";
    connection.execute(blob, ()).unwrap();
    let read_blob = |connection: &mut Connection| -> Vec<u8> {
        let row = connection.query_one("SELECT data FROM blobs", ()).unwrap();
        row.get(0).unwrap()
    };
    let written = read_blob(&mut connection);

    let leader = connection.address().to_owned();
    let lead = cluster
        .nodes
        .iter()
        .find(|node| node.address() == leader)
        .unwrap();
    let pid = lead.pid().unwrap();
    kill(Pid::from_raw(pid.try_into().unwrap()), Signal::SIGKILL).unwrap();
    let mut connection = Connection::open(&config).unwrap();
    assert_ne!(connection.address(), leader);
    assert!(read_blob(&mut connection) == written);
    connection.execute("INSERT INTO t VALUES (2)", ()).unwrap();

    await_that("the end of the process", || lead.pid() != Some(pid));
    lead.start().unwrap();
    lead.wait_ready(TIMEOUT).unwrap();
    await_that("three voters again", || voters(&cluster) == 3);
    let row = connection.query_one("SELECT count(*) FROM t", ()).unwrap();
    assert_eq!(row.get::<i64>(0).unwrap(), 2);
}

#[test]
fn invalid_certificate_is_reported() {
    let cluster = TlsCluster::describe(1, |builder| builder);
    let start = |cert: &str, key: &str| {
        let node = Node::builder(cluster.address(0), cluster.path("bad"))
            .executable(EXECUTABLE)
            .restart(false)
            .tls(
                cluster.path(cert),
                cluster.path(key),
                cluster.path("ca.pem"),
            )
            .build()
            .unwrap();
        let error: NodeError = node.start().unwrap_err();
        assert!(!cluster.path("bad").exists(), "nothing is made before");
        error.to_string()
    };
    let expired = cluster
        .signer
        .issue_expired(&[HOST], Duration::from_hours(49));
    expired.write(cluster.folder.path(), "expired").unwrap();
    let elsewhere = cluster.signer.issue(&["10.9.9.9"]);
    elsewhere.write(cluster.folder.path(), "elsewhere").unwrap();
    for (cert, key, wanted) in [
        ("none.pem", "node.key", "none.pem: no such file"),
        (
            "node.pem",
            "app.key",
            "app.key: does not match the certificate in",
        ),
        (
            "expired.pem",
            "expired.key",
            "expired.pem: certificate expired 2 days ago",
        ),
        (
            "elsewhere.pem",
            "elsewhere.key",
            "elsewhere.pem: certificate is for 10.9.9.9; the others dial 127.0.0.1",
        ),
    ] {
        let error = start(cert, key);
        assert!(error.contains(wanted), "{error}\nwanted {wanted}");
    }
    let error = Node::builder(cluster.address(0), cluster.path("bad"))
        .option("tls_cert", "only.pem")
        .build()
        .unwrap_err()
        .to_string();
    assert!(error.contains("go together"), "{error}");
}

#[test]
fn long_tier_lost_disk_is_replaced_by_a_snapshot_over_tls() {
    let cluster = TlsCluster::describe(3, |builder| {
        builder
            .copy_bytes_per_second(2 << 20)
            .snapshot_threshold(16)
            .snapshot_trailing(64)
    });
    cluster.start_all();
    await_that("three voters", || voters(&cluster) == 3);
    let config = cluster.client(cluster.files("app"));
    let mut connection = Connection::open(&config).unwrap();
    connection.execute("CREATE TABLE t (data)", ()).unwrap();
    for _ in 0..40 {
        let insert = "INSERT INTO t VALUES (randomblob(100000))";
        connection.execute(insert, ()).unwrap();
    }
    let leader = connection.address().to_owned();
    let index = cluster
        .nodes
        .iter()
        .position(|node| node.address() != leader);
    let index = index.unwrap();
    let lost = &cluster.nodes[index];
    lost.stop().unwrap();
    std::fs::remove_dir_all(cluster.path(&format!("n{index}"))).unwrap();
    let events = lost.events();
    lost.start().unwrap();
    lost.wait_ready(TIMEOUT).unwrap();
    await_that("three voters again", || voters(&cluster) == 3);
    let copied = events.try_iter().any(|event| {
        matches!(event, Event::Control(FromNode::State { why, .. })
            if why.starts_with("copies data from"))
    });
    assert!(copied);
}
