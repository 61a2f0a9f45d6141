//! The header of a reply reports the transaction and the write lock.

#![expect(clippy::unwrap_used, reason = "helpers of tests fail by panicking")]

use std::io::Read as _;

use dqlite_proto::TransactionStatus::{Aborted, Idle, Open};
use dqlite_proto::transaction_status::WriteLock::{self, AtCommit, AtFirstWrite, Held, NotNeeded};
use dqlite_proto::{Header, Request, SIZED_TEXT_CLIENT, TransactionStatus};
use dqlite_testkit::Cluster;
use dqlite_testkit::raw_client::RawClient;

const EXECUTABLE: &str = env!("CARGO_BIN_EXE_dqlite");

fn open(cluster: &Cluster, id: u64) -> RawClient {
    let mut client = RawClient::dial(&cluster.address(0)).unwrap();
    client.ask(&Request::Client { id }).unwrap();
    client.open_database("app");
    client
}

/// Runs a statement whose reply is one message, and returns the bytes of its header.
fn header_after(client: &mut RawClient, sql: &str) -> [u8; 8] {
    client.start_query(sql);

    let mut header = [0; 8];
    client.stream().read_exact(&mut header).unwrap();
    let mut body = vec![0; Header::decode(header).body_bytes().try_into().unwrap()];
    client.stream().read_exact(&mut body).unwrap();
    header
}

#[test]
fn each_reply_reports_the_status_and_the_lock() {
    let cluster = Cluster::start(EXECUTABLE.as_ref(), 1).unwrap();
    let mut client = open(&cluster, SIZED_TEXT_CLIENT);

    for (sql, status, lock) in [
        ("CREATE TABLE t (a UNIQUE)", Idle, AtFirstWrite),
        ("BEGIN IMMEDIATE", Open, Held),
        ("COMMIT", Idle, AtFirstWrite),
        ("BEGIN CONCURRENT", Open, NotNeeded),
        ("INSERT INTO t VALUES (1)", Open, AtCommit),
        ("COMMIT", Idle, AtFirstWrite),
        ("CREATE TEMP TABLE own (a)", Idle, AtFirstWrite),
        ("SAVEPOINT s", Open, AtFirstWrite),
        ("INSERT INTO own VALUES (1)", Open, AtFirstWrite),
        ("INSERT INTO t VALUES (2) RETURNING a", Open, Held),
        ("INSERT INTO t VALUES (2)", Open, Held),
        ("RELEASE s", Idle, AtFirstWrite),
        ("BEGIN IMMEDIATE", Open, Held),
        (
            "INSERT OR ROLLBACK INTO t VALUES (2)",
            Aborted,
            AtFirstWrite,
        ),
        ("ROLLBACK", Idle, AtFirstWrite),
    ] {
        let header = header_after(&mut client, sql);
        assert_eq!(TransactionStatus::of_header(header), Some(status), "{sql}");
        assert_eq!(WriteLock::of_header(header), Some(lock), "{sql}");
    }
}

#[test]
fn other_clients_get_no_report() {
    let cluster = Cluster::start(EXECUTABLE.as_ref(), 1).unwrap();
    let mut client = open(&cluster, 0);

    for sql in ["BEGIN IMMEDIATE", "SELECT 1", "SELECT missing"] {
        assert_eq!(header_after(&mut client, sql)[6..], [0, 0], "{sql}");
    }
}
