//! Reads from the memory of any node.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use super::support::{config, modern, runtime};
use dqlite_client::blocking::Connection;
use dqlite_client::proto::{LOCAL_SESSION, LogPosition, Request, Response};
use dqlite_client::{Code, Config, Consistency, ErrorKind, Retry, connect};
use dqlite_testkit::fake_server::{Act, Call, EARLY_NODE, FakeServer};

/// A node that reads locally, and follows a leader that cannot be reached.
fn follower(mut act: impl FnMut(&Call<'_>) -> Option<Act> + Send + 'static) -> FakeServer {
    let server = FakeServer::start(move |call| act(call).unwrap_or_else(|| usual(call)));
    let server = server.expect("a server");
    report_positions(&server, |_, needed| needed);
    server
}

fn usual(call: &Call<'_>) -> Act {
    match call.request {
        Request::Leader => Act::reply(&Response::Server {
            id: 2,
            address: "127.0.0.1:1".to_owned(),
        }),
        _ => of_our_node(call),
    }
}

fn of_our_node(call: &Call<'_>) -> Act {
    match call.request {
        Request::Client { .. } => Act::reply(&Response::Welcome {
            heartbeat_timeout_ms: EARLY_NODE.with_local_reads().to_welcome(),
        }),
        _ => call.usual(),
    }
}

/// Answers POSITION. `applied` gets the number of the connection and the position that it needs.
fn report_positions(server: &FakeServer, applied: impl Fn(usize, u64) -> u64 + Send + 'static) {
    server.on_extension(move |connection, request| {
        let Request::Position { index, .. } = request else {
            return Act::close();
        };
        let index = applied(connection, index);
        let position = LogPosition {
            index,
            age_ms: 3,
            term: 1,
            log_end: index,
        };
        Act::bytes(position.to_message())
    });
}

fn local(config: &Config) -> Config {
    config.clone().with_consistency(Consistency::Local)
}

#[test]
fn follower_answers_local_reads() {
    let opened = Arc::new(AtomicU64::new(0));
    let flags_seen = Arc::clone(&opened);
    let server = follower(move |call| {
        if let Request::Open { flags, .. } = call.request {
            flags_seen.store(flags, Ordering::Release);
        }
        None
    });
    let config = local(&config(&[server.address()]));
    let mut connection = Connection::open(&config).unwrap();
    assert_eq!(connection.query_scalar::<i64>("SELECT n", ()).unwrap(), 1);
    assert_eq!(opened.load(Ordering::Acquire), LOCAL_SESSION);
    runtime().block_on(async {
        let mut connection = connect(&config).await.unwrap();
        let value: i64 = connection.query_scalar("SELECT n", ()).await.unwrap();
        assert_eq!(value, 1);
    });
}

#[test]
fn local_read_waits_for_own_writes() {
    let needed = Arc::new(AtomicU64::new(0));
    let seen = Arc::clone(&needed);
    let server = FakeServer::start(of_our_node).unwrap();
    report_positions(&server, move |connection, index| {
        // The first connection is that of the writer.
        if connection == 0 {
            return 42;
        }
        seen.fetch_max(index, Ordering::Release);
        index
    });
    let config = config(&[server.address()]);
    let mut writer = Connection::open(&config).unwrap();
    let mut reader = Connection::open(&local(&config)).unwrap();
    assert_eq!(needed.load(Ordering::Acquire), 0);
    writer.execute("DELETE FROM t", ()).unwrap();
    reader.query("SELECT n", ()).unwrap();
    assert_eq!(needed.load(Ordering::Acquire), 42);
}

#[test]
fn next_node_has_what_earlier_reads_saw() {
    let needed = Arc::new(AtomicU64::new(0));
    let seen = Arc::clone(&needed);
    let applied = Arc::new(AtomicU64::new(50));
    let reported = Arc::clone(&applied);
    let server = follower(move |call| match call.request {
        Request::QuerySql {
            sql: "SELECT n", ..
        }
        | Request::Query { .. } => {
            applied.fetch_add(1, Ordering::Release);
            None
        }
        _ => None,
    });
    report_positions(&server, move |connection, index| {
        if connection == 0 {
            return reported.load(Ordering::Acquire);
        }
        seen.fetch_max(index, Ordering::Release);
        index
    });
    let config = local(&config(&[server.address()]));
    let mut first = Connection::open(&config).unwrap();
    first.query("SELECT n", ()).unwrap();
    let mut second = Connection::open(&config).unwrap();
    assert_eq!(needed.load(Ordering::Acquire), 51);
    // The same holds for connections that are open already, as in a pool.
    first.query("SELECT n", ()).unwrap();
    second.query("SELECT n", ()).unwrap();
    assert_eq!(needed.load(Ordering::Acquire), 52);
}

#[test]
fn node_that_lacks_write_is_left() {
    let server = follower(|call| {
        let reads = matches!(call.request, Request::QuerySql { .. });
        reads.then(|| Act::failure(Code::BUSY_STALE, "has applied 41, not 42"))
    });
    let mut connection = Connection::open(&local(&config(&[server.address()]))).unwrap();
    let error = connection.query("SELECT n", ()).unwrap_err();
    assert_eq!(error.retry(), Retry::Elsewhere);
    assert!(connection.is_lost());
}

#[test]
fn server_without_local_reads_is_reported_at_once() {
    let server = FakeServer::start(modern).unwrap();
    let config = local(&config(&[server.address()]));
    let error = Connection::open(&config).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::NoLeader);
    let text = error.to_string();
    assert!(text.contains("does not serve local reads"), "{text}");
}

#[test]
fn leader_answers_local_reads_if_allowed() {
    let server = FakeServer::start(modern).unwrap();
    let config = local(&config(&[server.address()])).with_leader_fallback(true);
    let mut connection = Connection::open(&config).unwrap();
    assert_eq!(connection.query("SELECT n", ()).unwrap().len(), 1);
    let seen = server.seen();
    let mut sent = seen.iter().filter_map(|request| request.sql.as_deref());
    assert!(sent.any(|sql| sql == "PRAGMA query_only = ON"));
}
