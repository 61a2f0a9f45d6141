//! Writes that were reported as having no effect never take effect later.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use super::client::Client;
use super::support::{LONG, TIMEOUT, config, modern, runtime, still_open};
use dqlite_client::blocking::{Connection, Transaction};
use dqlite_client::proto::{Request, RequestKind, Response, Value};
use dqlite_client::{Code, Error, ErrorKind, Outcome, Policy, Retry, connect};
use dqlite_testkit::fake_server::{Act, Call, EARLY_NODE, FakeServer, Gate};

const INSERT: &str = "INSERT INTO t VALUES (?)";

/// More bytes than two socket buffers can hold.
const LARGE: usize = 48 << 20;

/// A node of this project. `act` can override the replies after the handshake.
fn server(mut act: impl FnMut(&Call<'_>) -> Option<Act> + Send + 'static) -> FakeServer {
    FakeServer::start(move |call| match call.request {
        Request::Prepare { sql: "" } | Request::QuerySql { sql: "", .. } => modern(call),
        Request::Client { .. } => Act::reply(&Response::Welcome {
            heartbeat_timeout_ms: EARLY_NODE.to_welcome(),
        }),
        _ => act(call).unwrap_or_else(|| call.usual()),
    })
    .expect("a server")
}

fn open(server: &FakeServer) -> Connection {
    Connection::open(&config(&[server.address()])).expect("a connection")
}

fn is(call: &Call<'_>, text: &str) -> bool {
    matches!(call.request, Request::ExecSql { sql, .. } if sql == text)
}

/// A server that stops reading after `DELETE FROM t` until the gate opens. Counts the inserts.
fn server_that_stops_reading(gate: &Gate) -> (FakeServer, Arc<AtomicUsize>) {
    let inserts = Arc::new(AtomicUsize::new(0));
    let (gate, counted) = (gate.clone(), Arc::clone(&inserts));
    let server = server(move |call| {
        count_inserts(call, &counted);
        is(call, "DELETE FROM t").then(|| call.usual().then(Act::wait(&gate)))
    });
    (server, inserts)
}

fn count_inserts(call: &Call<'_>, counted: &AtomicUsize) {
    if is(call, INSERT) {
        counted.fetch_add(1, Ordering::Relaxed);
    }
}

#[test]
fn partly_sent_write_is_dropped_at_deadline() {
    for connect in [Client::blocking, Client::tokio] {
        let gate = Gate::default();
        let (server, inserts) = server_that_stops_reading(&gate);
        let mut client = connect(&config(&[server.address()])).unwrap();
        client.execute("DELETE FROM t", &[]).unwrap();
        let much = [Value::Blob(vec![7; LARGE])];
        let error = client.within(TIMEOUT).execute(INSERT, &much).unwrap_err();
        assert_eq!(
            (error.kind(), error.outcome()),
            (ErrorKind::Timeout, Outcome::NotSent)
        );
        assert!(
            client.is_lost(),
            "half a request cannot be followed by another"
        );
        gate.open();
        client.execute("DELETE FROM u", &[]).unwrap();
        // Waits until all received requests have been handled.
        drop(server);
        assert_eq!(inserts.load(Ordering::Relaxed), 0);
    }
}

#[test]
fn partly_sent_write_is_dropped_on_cancel() {
    let gate = Gate::default();
    let (server, inserts) = server_that_stops_reading(&gate);
    let config = config(&[server.address()]);
    runtime().block_on(async {
        let mut connection = connect(&config).await.unwrap();
        connection.execute("DELETE FROM t", ()).await.unwrap();
        let write = connection.execute(INSERT, (vec![7_u8; LARGE],));
        assert!(tokio::time::timeout(TIMEOUT, write).await.is_err());
        assert!(connection.is_lost());
        gate.open();
        connection.reconnect().await.unwrap();
        connection.execute("DELETE FROM u", ()).await.unwrap();
    });
    drop(server);
    assert_eq!(inserts.load(Ordering::Relaxed), 0);
}

#[test]
fn batch_stops_at_deadline() {
    let mut slow = 15;
    let server = server(move |call| match call.request {
        // Some replies arrive in the extra time after the deadline.
        Request::Exec { .. } if slow > 0 => {
            slow -= 1;
            Some(call.usual().after(TIMEOUT / 10))
        }
        _ => None,
    });
    let mut connection = open(&server);
    let sets = (0..5000).map(|n| (n,));
    let late = connection.within(TIMEOUT).execute_many(INSERT, sets);
    assert_eq!(late.unwrap_err().kind(), ErrorKind::Timeout);
    drop(connection);
    let seen = server.seen();
    let told = seen
        .iter()
        .position(|seen| seen.kind == RequestKind::INTERRUPT);
    let after = &seen[told.unwrap_or(seen.len())..];
    assert!(after.iter().all(|seen| seen.kind != RequestKind::EXEC));
}

#[test]
fn timeout_during_prepare_sends_nothing_more() {
    let gate = Gate::default();
    let held = gate.clone();
    let server = server(move |call| match call.request {
        Request::Prepare { .. } => Some(call.usual().behind(&held)),
        _ => None,
    });
    let mut connection = open(&server);
    let error = connection
        .within(TIMEOUT)
        .query("DELETE FROM t RETURNING n", ())
        .unwrap_err();
    assert_eq!(
        (error.kind(), error.outcome()),
        (ErrorKind::Timeout, Outcome::Refused)
    );
    gate.open();
    connection.execute("DELETE FROM u", ()).unwrap();
    assert_eq!(server.count(RequestKind::QUERY), 0);
    assert_eq!(server.count(RequestKind::FINALIZE), 1);
}

/// Runs six parameter sets. The third one fails in a way that may end the transaction.
fn run_batch(rest: impl Fn(&Call<'_>, usize) -> Option<Act> + Send + 'static) -> Error {
    let executions = AtomicUsize::new(0);
    let server = server(move |call| {
        let at = match call.request {
            Request::Exec { .. } => executions.fetch_add(1, Ordering::Relaxed),
            _ => 9,
        };
        let full = || Act::failure(Code::FULL, "database or disk is full");
        rest(call, at).or_else(|| (at == 2).then(full))
    });
    let mut connection = open(&server);
    let sets = (0..6).map(|n| (n,));
    let refused = connection.execute_many(INSERT, sets);
    refused.expect_err("the third is refused")
}

#[test]
fn failed_batch_is_refused_even_if_replies_are_lost() {
    // The server closes the connection after two successful executions.
    let error = run_batch(|_, at| (at == 5).then(Act::close));
    assert_eq!((error.index(), error.code()), (Some(2), Some(Code::FULL)));
    assert_eq!(
        (error.outcome(), error.retry()),
        (Outcome::Refused, Retry::No)
    );
    // All executions are answered, but the ROLLBACK is not.
    let error = run_batch(|call, _| is(call, "ROLLBACK").then(Act::close));
    assert_eq!(
        (error.index(), error.outcome()),
        (Some(2), Outcome::Refused)
    );
    // The server confirms the rollback.
    let error = run_batch(|_, _| None);
    assert_eq!(
        (error.index(), error.outcome()),
        (Some(2), Outcome::Refused)
    );
    // A server that is no longer the leader executes nothing.
    let error = run_batch(|_, at| match at {
        2 => Some(Act::failure(Code::NOT_LEADER, "not leader")),
        3 => Some(Act::close()),
        _ => None,
    });
    assert_eq!(
        (error.outcome(), error.retry()),
        (Outcome::Refused, Retry::Transaction)
    );
}

#[test]
fn transaction_continues_after_a_failure_only_if_it_is_proven_open() {
    for (probe, continues) in [
        (Some(still_open()), true),
        (None, false),
        (Some(Act::failure(Code::AUTH, "not authorized")), false),
        (Some(Act::failure(Code::ERROR, "something else")), false),
        (Some(Act::close()), false),
    ] {
        let server = server(move |call| match call.request {
            _ if is(call, INSERT) => Some(Act::failure(Code::ERROR, "too large")),
            _ if is(call, "BEGIN") => probe.clone(),
            _ => None,
        });
        let mut connection = open(&server);
        let mut transaction = connection.transaction().unwrap();
        transaction.execute(INSERT, (1,)).unwrap_err();
        assert_eq!(transaction.execute("DELETE FROM t", ()).is_ok(), continues);
        assert_eq!(transaction.commit().is_ok(), continues);
        let mut texts = server.seen().into_iter().filter_map(|seen| seen.sql);
        assert_eq!(texts.any(|sql| sql == "DELETE FROM t"), continues);
    }
}

#[test]
fn commit_stays_unknown_if_only_a_replaced_leader_lacks_its_token() {
    let mut commits = 0;
    let server = server(move |call| {
        commits += u32::from(is(call, "COMMIT"));
        is(call, "COMMIT").then(|| match commits {
            1 => Act::close(),
            _ => Act::failure(Code::NOT_LEADER, "not leader"),
        })
    });
    let (mut policy, token) = (Policy::default(), dqlite_client::Token::random());
    policy.attempts = 2;
    let result = open(&server).with_transaction_as(&policy, Some(&token), |transaction| {
        transaction.execute("DELETE FROM t", ())
    });
    assert_eq!(result.unwrap_err().outcome(), Outcome::Unknown);
}

#[test]
fn unknown_commit_requires_token_for_retry() {
    let server = server(|call| is(call, "COMMIT").then(Act::close));
    let mut connection = open(&server);
    let (mut runs, mut policy) = (0, Policy::default());
    policy.has_token = true;
    let result = connection.with_transaction_as(&policy, None, |transaction| {
        runs += 1;
        transaction.execute("DELETE FROM t", ())
    });
    assert_eq!(result.unwrap_err().kind(), ErrorKind::CommitUnknown);
    assert_eq!(runs, 1);
}

#[test]
fn maximum_timeouts_are_accepted() {
    let server = server(|_| None);
    let config = config(&[server.address()]);
    let forever = config
        .with_timeout(Duration::MAX)
        .with_connect_timeout(Duration::MAX);
    let mut connection = Connection::open(&forever).unwrap();
    connection.execute("DELETE FROM t", ()).unwrap();
    connection
        .within(Duration::MAX)
        .execute("DELETE FROM t", ())
        .unwrap();
    let policy = Policy::default().with_timeout(Duration::MAX);
    let work = |transaction: &mut Transaction<'_>| transaction.execute("DELETE FROM t", ());
    connection.with_transaction_as(&policy, None, work).unwrap();
    runtime().block_on(async {
        let pool = dqlite_client::Pool::new(&forever, dqlite_client::pool::Options::default());
        let pool = pool.unwrap();
        let mut connection = pool.get_within(Duration::MAX).await.unwrap();
        connection.execute("DELETE FROM t", ()).await.unwrap();
        drop(connection);
        pool.close(LONG).await.unwrap();
    });
}
