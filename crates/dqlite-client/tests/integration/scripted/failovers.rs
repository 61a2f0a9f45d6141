//! A connection goes on after the end of its session, and asks for replies that were lost.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};

use dqlite_client::blocking::Connection;
use dqlite_client::proto::session_state::{ABSENT, Counters, Leadership, SessionState, UNKNOWN};
use dqlite_client::proto::{Capabilities, Request, RequestKind, Response};
use dqlite_client::{Code, ErrorKind, Outcome, Retry, connect};
use dqlite_testkit::fake_server::{Act, Call, FakeServer, rows};

use super::client::Client;
use super::support::{TIMEOUT, config, modern, runtime, until};

const INSERT: &str = "INSERT INTO t VALUES (7)";
const PRAGMA: &str = "PRAGMA recursive_triggers = ON";

/// A node with receipts. It does `mishap` in place of its first reply to `fatal`, and gives these
/// answers to the questions.
fn node(fatal: &'static str, mishap: Act, answers: Vec<Act>) -> FakeServer {
    // The number of statements of each connection, from its first RESUME on.
    let numbers = Arc::new(Mutex::new(HashMap::new()));
    let (counted, mut mishap) = (Arc::clone(&numbers), Some(mishap));

    let server = FakeServer::start(move |call| {
        if let Request::Client { id } = call.request {
            return Act::bytes(Capabilities::NODE.welcome_message(id));
        }
        if let Request::ExecSql { .. }
        | Request::QuerySql { .. }
        | Request::Exec { .. }
        | Request::Query { .. } = call.request
            && let Some(number) = counted.lock().expect("no panic").get_mut(&call.connection)
        {
            *number += 1;
        }
        let mishap = mishap.take_if(|_| text_of(call) == Some(fatal));
        mishap.unwrap_or_else(|| modern(call))
    })
    .expect("a server");

    let mut answers = answers.into_iter();
    server.on_extension(move |connection, request| match request {
        Request::Resume { .. } => {
            let mut numbers = numbers.lock().expect("no panic");
            state(*numbers.entry(connection).or_insert(0))
        }
        _ => answers.next().unwrap_or_else(Act::close),
    });
    server
}

fn text_of<'c>(call: &Call<'c>) -> Option<&'c str> {
    match call.request {
        Request::ExecSql { sql, .. } | Request::QuerySql { sql, .. } => Some(sql),
        _ => None,
    }
}

fn state(request: u64) -> Act {
    let state = SessionState {
        leadership: Leadership {
            cluster: 1,
            term: 1,
            process: 1,
        },
        session: 1,
        request,
        position: 1,
        temporary_objects: 0,
        has_temporary_rows: false,
        counters: Counters::NEW,
    };
    let mut bytes = Vec::new();
    state.encode(&mut bytes);
    Act::bytes(bytes)
}

fn committed() -> Act {
    Act::reply(&Response::Result {
        last_insert_id: 41,
        rows_affected: 1,
    })
}

fn absent() -> Act {
    Act::failure(Code::NOTFOUND, ABSENT)
}

fn not_leader() -> Act {
    Act::failure(Code::NOT_LEADER, "not leader")
}

fn leadership_lost() -> Act {
    Act::failure(Code::LEADERSHIP_LOST, "leadership lost")
}

/// The statements that the server has got, on all connections.
fn statements(server: &FakeServer) -> Vec<String> {
    let texts = server.seen().into_iter().filter_map(|seen| seen.sql);
    texts.filter(|sql| !sql.is_empty()).collect()
}

/// Runs a test with a new server for each API.
fn with_each_api(server: impl Fn() -> FakeServer, test: impl Fn(&FakeServer, Client)) {
    for open in [Client::blocking, Client::tokio] {
        let server = server();
        let client = open(&config(&[server.address()])).expect("a connection");
        test(&server, client);
    }
}

#[test]
fn committed_write_returns_its_reply() {
    for mishap in [Act::close, leadership_lost] {
        let answers = || vec![not_leader(), Act::close(), committed()];
        with_each_api(
            || node(INSERT, mishap(), answers()),
            |server, mut client| {
                let done = client.execute(INSERT, &[]).unwrap();
                assert_eq!((done.last_insert_id, done.rows_affected), (Some(41), 1));
                assert_eq!(statements(server), [INSERT]);
                assert!(!client.is_lost());
            },
        );
    }
}

#[test]
fn write_without_effect_is_sent_again_after_the_settings() {
    for mishap in [Act::close, not_leader] {
        with_each_api(
            || node(INSERT, mishap(), vec![absent()]),
            |server, mut client| {
                client.execute(PRAGMA, &[]).unwrap();
                client.execute(INSERT, &[]).unwrap();
                assert_eq!(statements(server), [PRAGMA, INSERT, PRAGMA, INSERT]);
            },
        );
    }
}

#[test]
fn write_in_doubt_keeps_its_first_error() {
    let unknown = || Act::failure(Code::NOTFOUND, UNKNOWN);
    let busy = || Act::failure(Code::BUSY, "database is locked");
    let answers: [fn() -> Act; 3] = [unknown, busy, Act::silence];
    for answer in answers {
        with_each_api(
            || node(INSERT, leadership_lost(), vec![answer()]),
            |server, mut client| {
                let error = client.within(TIMEOUT * 3).execute(INSERT, &[]).unwrap_err();
                assert_eq!(error.code(), Some(Code::LEADERSHIP_LOST), "{error}");
                assert_eq!(error.outcome(), Outcome::Unknown);
                assert_eq!(statements(server), [INSERT]);
                assert!(client.is_lost());
            },
        );
    }
}

#[test]
fn lost_commit_succeeds_or_is_refused() {
    with_each_api(
        || node("COMMIT", Act::close(), vec![committed()]),
        |_, mut client| client.transaction(&[INSERT], true).unwrap(),
    );
    with_each_api(
        || node("COMMIT", Act::close(), vec![absent()]),
        |_, mut client| {
            let error = client.transaction(&[INSERT], true).unwrap_err();
            assert_eq!(
                (error.kind(), error.outcome(), error.retry()),
                (ErrorKind::Lost, Outcome::Refused, Retry::Transaction)
            );
            assert!(!error.to_string().contains("may have"), "{error}");
            client.transaction(&[INSERT], true).unwrap();
        },
    );
}

#[test]
fn retried_transaction_needs_no_token() {
    for (answer, expected_runs) in [(committed(), 1), (absent(), 2)] {
        let server = node("COMMIT", Act::close(), vec![answer]);
        let mut connection = Connection::open(&config(&[server.address()])).unwrap();
        let mut runs = 0;
        let done = connection.with_transaction(|transaction| {
            runs += 1;
            transaction.execute(INSERT, ())
        });
        done.unwrap();
        assert_eq!(runs, expected_runs);
    }
}

#[test]
fn transaction_begins_again_only_after_a_begin_without_a_lock() {
    with_each_api(
        || node(INSERT, Act::close(), Vec::new()),
        |server, mut client| {
            for sql in ["BEGIN", INSERT, "COMMIT"] {
                client.execute(sql, &[]).unwrap();
            }
            assert_eq!(
                statements(server),
                ["BEGIN", INSERT, "BEGIN", INSERT, "COMMIT"]
            );
        },
    );

    // The program may have relied on the write lock.
    with_each_api(
        || node(INSERT, not_leader(), Vec::new()),
        |_, mut client| {
            let locked = client.transaction(&[INSERT], true);
            assert_eq!(locked.unwrap_err().retry(), Retry::Transaction);
        },
    );
}

#[test]
fn statements_of_a_lost_sql_transaction_fail_until_its_end() {
    for begin in ["BEGIN", "SAVEPOINT a"] {
        with_each_api(
            || node(INSERT, not_leader(), Vec::new()),
            |server, mut client| {
                client.execute(begin, &[]).unwrap();
                client.execute("DELETE FROM t", &[]).unwrap();
                for _ in 0..3 {
                    client.execute(INSERT, &[]).unwrap_err();
                }
                assert_eq!(statements(server), [begin, "DELETE FROM t", INSERT]);

                client.execute("ROLLBACK", &[]).unwrap();
                client.execute(INSERT, &[]).unwrap();
            },
        );
    }
}

#[test]
fn stream_goes_on_only_before_its_first_row() {
    const SELECT: &str = "SELECT n FROM t";
    let first_row = Act::reply(&rows(&["n"], &[&[5]], false));
    for (mishap, expected) in [
        (Act::close(), vec![Some(1)]),
        (first_row.then(not_leader()), vec![Some(5), None]),
    ] {
        let server = node(SELECT, mishap, Vec::new());
        let mut connection = Connection::open(&config(&[server.address()])).unwrap();
        let stream = connection.query_stream(SELECT, ()).unwrap();
        let numbers: Vec<Option<i64>> = stream.map(|row| row.ok()?.get(0).ok()).collect();
        assert_eq!(numbers, expected);
    }
}

#[test]
fn call_that_is_dropped_in_doubt_sends_nothing_again() {
    let server = node(INSERT, Act::close(), vec![Act::silence()]);
    runtime().block_on(async {
        let mut connection = connect(&config(&[server.address()])).await.unwrap();
        connection.execute(PRAGMA, ()).await.unwrap();

        let mut write = Box::pin(connection.execute(INSERT, ()));
        while server.count(RequestKind::OUTCOME) == 0 {
            let waited = tokio::time::timeout(TIMEOUT / 10, &mut write).await;
            assert!(waited.is_err(), "{waited:?}");
        }
        drop(write);

        connection.execute("DELETE FROM t", ()).await.unwrap();
    });
    let expected = [PRAGMA, INSERT, PRAGMA, PRAGMA, "DELETE FROM t"];
    assert_eq!(statements(&server), expected);
}

#[test]
fn hook_runs_before_the_settings_and_reconnect_forgets_them() {
    const HOOK: &str = "PRAGMA recursive_triggers = OFF";
    let server = node(INSERT, not_leader(), Vec::new());
    let hook = |connection: &mut Connection| connection.execute(HOOK, ()).map(drop);
    let mut connection = Connection::open_with(&config(&[server.address()]), hook).unwrap();

    connection.execute(PRAGMA, ()).unwrap();
    connection.execute(INSERT, ()).unwrap();
    connection.reconnect().unwrap();
    let expected = [HOOK, PRAGMA, INSERT, HOOK, PRAGMA, INSERT, HOOK];
    assert_eq!(statements(&server), expected);
}

#[test]
fn failed_reconnection_keeps_the_kind_of_the_error() {
    let server = node(INSERT, Act::close(), Vec::new());
    let mut connection = Connection::open(&config(&[server.address()])).unwrap();
    let address = server.address().to_owned();
    drop(server);
    until("the end of the server", || {
        std::net::TcpStream::connect(&address).is_err()
    });

    let error = connection.within(TIMEOUT).execute(INSERT, ()).unwrap_err();
    assert_eq!(
        (error.kind(), error.outcome(), error.retry()),
        (ErrorKind::Lost, Outcome::NotSent, Retry::Elsewhere)
    );
    assert!(error.to_string().contains("no new session"), "{error}");
}
