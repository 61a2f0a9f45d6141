//! Prepared statements, streams, batches, transactions, retries and cancellation.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use super::support::{LONG, TIMEOUT, config, modern, runtime, still_open};
use dqlite_client::blocking::Connection;
use dqlite_client::proto::{Params, Request, RequestKind, Response, ValueRef};
use dqlite_client::{
    Code, Config, Consistency, Error, ErrorKind, ExecResult, Outcome, Policy, Retry, Token, connect,
};
use dqlite_testkit::fake_server::{Act, Call, EARLY_NODE, FakeServer, Gate, rows};

const INSERT: &str = "INSERT INTO t VALUES (?)";

/// A modern leader. `act` can override the replies after the handshake.
fn server(mut act: impl FnMut(&Call<'_>) -> Option<Act> + Send + 'static) -> FakeServer {
    FakeServer::start(move |call| match call.request {
        Request::Prepare { sql: "" } | Request::QuerySql { sql: "", .. } => modern(call),
        _ => act(call).unwrap_or_else(|| call.usual()),
    })
    .expect("a server")
}

fn open(server: &FakeServer) -> Connection {
    Connection::open(&config(&[server.address()])).expect("a connection")
}

/// The requests on the last connection, as SQL text or request type.
fn requests(server: &FakeServer) -> Vec<String> {
    let seen = server.seen();
    let last = seen.iter().map(|seen| seen.connection).max().unwrap_or(0);
    let here = seen.into_iter().filter(|seen| seen.connection == last);
    here.map(|seen| seen.sql.unwrap_or_else(|| seen.kind.to_string()))
        .collect()
}

fn reply_to(call: &Call<'_>, sql: &str, act: impl FnOnce() -> Act) -> Option<Act> {
    match call.request {
        Request::ExecSql { sql: requests, .. } if requests == sql => Some(act()),
        _ => None,
    }
}

#[test]
fn repeated_statement_is_prepared_once() {
    let server = server(|_| None);
    let mut connection = open(&server);
    for _ in 0..5 {
        connection.execute(INSERT, (7,)).unwrap();
    }
    assert_eq!(server.count(RequestKind::EXEC_SQL), 2);
    assert_eq!(server.count(RequestKind::EXEC), 3);
    let prepared =
        |server: &FakeServer| requests(server).iter().filter(|sql| *sql == INSERT).count();
    assert_eq!(prepared(&server), 3, "twice as text, once to prepare it");
    connection.reconnect().unwrap();
    connection.execute(INSERT, (7,)).unwrap();
    assert_eq!(
        server.count(RequestKind::EXEC_SQL),
        3,
        "ids end with the session"
    );
}

#[test]
fn unknown_statement_id_ends_session() {
    let server = server(|call| match call.request {
        Request::Exec { .. } => Some(Act::failure(
            Code::NOTFOUND,
            "no statement with the given id",
        )),
        _ => None,
    });
    let mut connection = open(&server);
    for _ in 0..3 {
        connection.execute(INSERT, (7,)).unwrap();
    }

    // The server has refused the third use, so the next session has got its text.
    assert_eq!(server.count(RequestKind::EXEC), 1);
    assert_eq!(server.count(RequestKind::OPEN), 2);
    assert_eq!(server.count(RequestKind::EXEC_SQL), 3);
}

#[test]
fn rows_are_streamed() {
    let server = server(|call| match call.request {
        Request::QuerySql { .. } => Some(Act::replies(&[
            rows(&["n"], &[&[1], &[2]], false),
            rows(&["n"], &[&[3]], false),
            rows(&["n"], &[], true),
        ])),
        _ => None,
    });
    let mut connection = open(&server);
    let numbers = connection.query_stream("SELECT n FROM t", ()).unwrap();
    let numbers: Vec<i64> = numbers.map(|row| row.unwrap().get(0).unwrap()).collect();
    assert_eq!(numbers, [1, 2, 3]);
    let mut left = connection.query_stream("SELECT m FROM t", ()).unwrap();
    assert_eq!(left.next().unwrap().unwrap().get::<i64>(0).unwrap(), 1);
    drop(left);
    assert_eq!(connection.query("SELECT o FROM t", ()).unwrap().len(), 3);
    runtime().block_on(async {
        let mut connection = connect(&config(&[server.address()])).await.unwrap();
        let mut stream = connection
            .query_stream("SELECT p FROM t", ())
            .await
            .unwrap();
        let mut count = 0;
        while stream.next().await.unwrap().is_some() {
            count += 1;
        }
        assert_eq!(count, 3);
    });
}

#[test]
fn failed_stream_reports_error_once() {
    let server = server(|call| match call.request {
        Request::QuerySql { .. } => {
            let part = Act::reply(&rows(&["n"], &[&[1]], false));
            Some(part.then(Act::failure(Code::ERROR, "integer overflow")))
        }
        _ => None,
    });
    let mut connection = open(&server);
    let mut stream = connection.query_stream("SELECT n FROM t", ()).unwrap();
    assert!(stream.next().unwrap().is_ok());
    assert_eq!(
        stream.next().unwrap().unwrap_err().code(),
        Some(Code::ERROR)
    );
    assert!(stream.next().is_none());
}

/// The WELCOME of a node of this project, which supports INTERRUPT.
fn welcome(call: &Call<'_>) -> Option<Act> {
    match call.request {
        Request::Client { .. } => Some(Act::reply(&Response::Welcome {
            heartbeat_timeout_ms: EARLY_NODE.to_welcome(),
        })),
        _ => None,
    }
}

#[test]
fn cancelled_statement_is_interrupted() {
    for interrupts in [true, false] {
        let gate = Gate::default();
        let held = gate.clone();
        let server = server(move |call| match call.request {
            Request::QuerySql {
                sql: "SELECT slow", ..
            } => Some(Act::failure(Code::INTERRUPT, "interrupted").behind(&held)),
            _ if interrupts => welcome(call),
            _ => None,
        });
        runtime().block_on(async {
            let mut connection = connect(&config(&[server.address()])).await.unwrap();
            let query = connection.query("SELECT slow", ());
            assert!(tokio::time::timeout(TIMEOUT / 10, query).await.is_err());
            gate.open();
            // On an upstream server the session ends with that failure.
            connection.query("SELECT 1", ()).await.unwrap();
        });
        assert_eq!(
            server.count(RequestKind::OPEN),
            1 + usize::from(!interrupts)
        );
        let sent = server.count(RequestKind::INTERRUPT);
        assert_eq!(sent, usize::from(interrupts));
    }
}

/// A write that the server answers only when it receives an INTERRUPT, in the extra time after the
/// deadline. A busy machine may miss that time; then the outcome is Unknown and the call is
/// repeated.
fn interrupt_at_deadline(answer: Option<&Act>) -> dqlite_client::Result<ExecResult> {
    for _ in 0..20 {
        let answer = answer.cloned();
        let server = server(move |call| {
            let answer = || answer.clone().unwrap_or_else(|| call.usual());
            reply_to(call, "DELETE FROM t", || answer().when_told_more()).or_else(|| welcome(call))
        });
        let mut connection = open(&server);
        let done = connection.within(TIMEOUT).execute("DELETE FROM t", ());
        let is_unknown = |error: &Error| error.outcome() == Outcome::Unknown;
        if !done.as_ref().is_err_and(is_unknown) {
            assert!(!connection.is_lost());
            let next = connection.execute("DELETE FROM u", ());
            next.expect("the connection is as good as before");
            return done;
        }
        assert!(done.is_err_and(|error| error.kind() == ErrorKind::Timeout));
    }
    panic!("no server was faster than 200 ms");
}

#[test]
fn interrupted_write_reports_outcome() {
    let ended = Act::failure(Code::INTERRUPT, "interrupted");
    let error = interrupt_at_deadline(Some(&ended)).unwrap_err();
    assert_eq!(
        (error.kind(), error.outcome()),
        (ErrorKind::Timeout, Outcome::Refused)
    );
    let faster = interrupt_at_deadline(None);
    assert_eq!(
        faster.unwrap().rows_affected,
        1,
        "what is done is not called unknown"
    );
}

#[test]
fn execute_many_is_atomic() {
    let server = server(|_| None);
    let mut connection = open(&server);
    let many = connection
        .execute_many(INSERT, (0..2000).map(|n| (n,)))
        .unwrap();
    assert_eq!((many.executions, many.rows_affected), (2000, 2000));
    let requests = requests(&server);
    assert_eq!(
        requests
            .iter()
            .filter(|sql| *sql == "BEGIN IMMEDIATE")
            .count(),
        1
    );
    assert_eq!(requests.last().unwrap(), "COMMIT");
    let none = connection
        .execute_many(INSERT, Vec::<(i64,)>::new())
        .unwrap();
    assert_eq!(none.executions, 0);
    for sql in [
        "SELECT ?",
        "CREATE TABLE t (a)",
        "DELETE FROM t RETURNING a",
    ] {
        let error = connection.execute_many(sql, [(1,)]).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Usage, "{sql}");
    }
}

#[test]
fn bulk_insert_groups_rows_by_number_and_size() {
    let groups = |sizes: &[usize]| {
        let (sender, received) = std::sync::mpsc::channel();
        let server = server(move |call| {
            if let Request::Exec { params, .. } = call.request {
                sender.send(params.len()).unwrap();
            }
            None
        });
        let row = |size: &usize| Params::try_from(&[ValueRef::Blob(&vec![0; *size])][..]).unwrap();
        let mut connection = open(&server);
        let mut transaction = connection.transaction().unwrap();
        let done = transaction.insert_many(INSERT, sizes.iter().map(row).collect());
        assert_eq!(done.unwrap().executions, sizes.len() as u64);
        received.try_iter().collect::<Vec<_>>()
    };
    assert_eq!(groups(&vec![1; 2100]), [1024, 1024, 52]);
    assert_eq!(groups(&[3000; 200]), [64, 64, 72]);
    assert_eq!(groups(&[1, 1, 1, 300_000, 1, 1]), [2, 1, 1, 2]);
}

#[test]
fn failed_batch_reports_index_and_rolls_back() {
    let executions = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&executions);
    let server = server(move |call| match call.request {
        Request::Exec { .. } if counted.fetch_add(1, Ordering::Relaxed) == 700 => Some(
            Act::failure(Code::CONSTRAINT_UNIQUE, "UNIQUE constraint failed: t.n"),
        ),
        _ => None,
    });
    let mut connection = open(&server);
    let error = connection
        .execute_many(INSERT, (0..5000).map(|n| (n,)))
        .unwrap_err();
    assert_eq!(
        (error.index(), error.outcome()),
        (Some(700), Outcome::Refused)
    );
    assert!(
        executions.load(Ordering::Relaxed) < 5000,
        "nothing is sent after an error"
    );
    assert_eq!(requests(&server).last().unwrap(), "ROLLBACK");

    // The invalid value is found while other executions are outstanding.
    let sets = (0..10).map(|n| (if n == 6 { Some("a\0b") } else { Some("a") },));
    let error = connection
        .execute_many("INSERT INTO u VALUES (?)", sets)
        .unwrap_err();
    assert_eq!((error.index(), error.kind()), (Some(6), ErrorKind::Convert));
    assert_eq!(requests(&server).last().unwrap(), "ROLLBACK");

    let mut transaction = connection.transaction().unwrap();
    let sets = (0..3).map(|n| (if n == 1 { f64::NAN } else { 1.0 },));
    transaction
        .execute_many("INSERT INTO v VALUES (?)", sets)
        .unwrap_err();
    transaction.execute("DELETE FROM w", ()).unwrap();
    transaction.commit().unwrap();
    let requests = requests(&server);
    let end: Vec<&str> = requests[requests.len() - 4..]
        .iter()
        .map(String::as_str)
        .collect();
    assert_eq!(
        end,
        [
            "ROLLBACK TO dqlite_1",
            "RELEASE dqlite_1",
            "DELETE FROM w",
            "COMMIT"
        ]
    );
}

#[test]
fn pipelined_executions_follow_a_begin_if_the_server_reports_no_status() {
    let server = server(|call| reply_to(call, "BEGIN", still_open));
    let done = open(&server).execute_many(INSERT, (0..3).map(|n| (n,)));
    assert_eq!(done.unwrap().rows_affected, 3);
    let (requests, exec) = (requests(&server), &*RequestKind::EXEC.to_string());
    assert_eq!(
        requests[requests.len() - 7..],
        [INSERT, exec, "BEGIN", exec, "BEGIN", exec, "COMMIT"]
    );
}

#[test]
fn lost_connection_rolls_back_batch() {
    for at in 0..24 {
        for fatal in [1, 4] {
            let executions = AtomicUsize::new(0);
            let server = server(move |call| match call.request {
                Request::Exec { .. } if executions.fetch_add(1, Ordering::Relaxed) == fatal => {
                    Some(call.usual().cut_at(at))
                }
                _ => None,
            });
            let mut connection = open(&server);
            let error = connection
                .execute_many(INSERT, (0..9).map(|n| (n,)))
                .unwrap_err();
            assert_eq!(error.kind(), ErrorKind::Lost);
            assert_eq!(
                (error.outcome(), error.retry()),
                (Outcome::Refused, Retry::Transaction)
            );
            assert!(connection.is_lost());
            connection.reconnect().unwrap();
            connection.execute(INSERT, (1,)).unwrap();
        }
    }
}

#[test]
fn dropped_savepoints_are_rolled_back() {
    let server = server(|_| None);
    let mut connection = open(&server);
    let mut outer = connection.transaction().unwrap();
    {
        let mut middle = outer.transaction().unwrap();
        let inner = middle.transaction().unwrap();
        inner.commit().unwrap();
        drop(middle.transaction().unwrap());
    }
    outer.execute("DELETE FROM t", ()).unwrap();
    let error = outer.execute("COMMIT", ()).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Usage);
    outer.commit().unwrap();
    let requests = requests(&server);
    let begin = requests
        .iter()
        .position(|sql| sql == "BEGIN IMMEDIATE")
        .unwrap();
    let wanted = [
        "BEGIN IMMEDIATE",
        "SAVEPOINT dqlite_1",
        "SAVEPOINT dqlite_2",
        "RELEASE dqlite_2",
        "SAVEPOINT dqlite_2",
        "ROLLBACK TO dqlite_1",
        "RELEASE dqlite_1",
        "DELETE FROM t",
        "COMMIT",
    ];
    assert_eq!(requests[begin..], wanted);
}

/// Runs a transaction with retries. Returns its result and the number of attempts.
fn run_with_retries(config: &Config, token: Option<&Token>) -> (dqlite_client::Result<u32>, u32) {
    let mut connection = Connection::open(config).expect("a connection");
    let mut runs = 0;
    let policy = Policy::default().with_attempts(4).with_timeout(LONG);
    let result = connection.with_transaction_as(&policy, token, |transaction| {
        runs += 1;
        transaction.execute("DELETE FROM t", ()).map(|_| runs)
    });
    (result, runs)
}

/// A server that replies with `act` to the first request for `sql`.
fn once(sql: &'static str, act: impl Fn() -> Act + Send + 'static) -> FakeServer {
    let mut is_done = false;
    server(move |call| {
        let act = reply_to(call, sql, &act).filter(|_| !is_done)?;
        is_done = true;
        Some(act)
    })
}

type Fault = Box<dyn Fn() -> Act + Send>;

#[test]
fn transaction_is_retried_only_if_safe() {
    let not_leader = || Act::failure(Code::NOT_LEADER, "not leader");
    let busy = || Act::failure(Code::BUSY, "database is locked");
    let snapshot = || Act::failure(Code::BUSY_SNAPSHOT, "database is locked");
    let lost = || Act::failure(Code::LEADERSHIP_LOST, "leadership lost");
    let cases: [(&str, Fault, u32, bool); 12] = [
        ("BEGIN IMMEDIATE", Box::new(not_leader), 1, true),
        ("BEGIN IMMEDIATE", Box::new(busy), 1, true),
        ("BEGIN IMMEDIATE", Box::new(Act::close), 1, true),
        ("DELETE FROM t", Box::new(not_leader), 2, true),
        ("DELETE FROM t", Box::new(busy), 2, true),
        ("DELETE FROM t", Box::new(snapshot), 2, true),
        ("DELETE FROM t", Box::new(lost), 2, true),
        ("DELETE FROM t", Box::new(Act::close), 2, true),
        (
            "DELETE FROM t",
            Box::new(|| Act::failure(Code::CONSTRAINT_UNIQUE, "x")),
            1,
            false,
        ),
        ("COMMIT", Box::new(not_leader), 2, true),
        ("COMMIT", Box::new(lost), 1, false),
        ("COMMIT", Box::new(Act::close), 1, false),
    ];
    for (sql, fault, runs, succeeds) in cases {
        let server = once(sql, fault);
        let (result, ran) = run_with_retries(&config(&[server.address()]), None);
        assert_eq!((ran, result.is_ok()), (runs, succeeds), "{sql}: {result:?}");
        if let Err(error) = result {
            let in_doubt = sql == "COMMIT";
            assert_eq!(error.outcome() == Outcome::Unknown, in_doubt);
            assert_eq!(error.kind() == ErrorKind::CommitUnknown, in_doubt);
        }
    }
}

#[test]
fn cut_reply_in_transaction_has_stable_outcome() {
    for at in 0..24 {
        for (sql, kind, outcome, retry) in [
            (
                "DELETE FROM t",
                ErrorKind::Lost,
                Outcome::Refused,
                Retry::Transaction,
            ),
            (
                "COMMIT",
                ErrorKind::CommitUnknown,
                Outcome::Unknown,
                Retry::No,
            ),
        ] {
            let server = once(sql, move || {
                let reply = Response::Result {
                    last_insert_id: 1,
                    rows_affected: 1,
                };
                Act::reply(&reply).cut_at(at)
            });
            let mut connection = open(&server);
            let run = |connection: &mut Connection| {
                let mut transaction = connection.transaction()?;
                transaction.execute("DELETE FROM u", ())?;
                transaction.execute("DELETE FROM t", ())?;
                transaction.commit()
            };
            let error = run(&mut connection).unwrap_err();
            assert_eq!(
                (error.kind(), error.outcome(), error.retry()),
                (kind, outcome, retry)
            );
            connection.reconnect().unwrap();
            run(&mut connection).unwrap();
        }
    }
}

#[test]
fn timeout_ends_a_result_that_arrives_faster_than_it_is_read() {
    let mut parts = vec![rows(&["n"], &[&[1][..]; 1000], false); 4000];
    parts.push(rows(&["n"], &[], true));
    let mut result = Some(Act::replies(&parts));
    let server =
        server(move |call| result.take_if(|_| matches!(call.request, Request::QuerySql { .. })));
    let mut connection = open(&server);
    let limited = connection.within(Duration::from_millis(50));
    let error = limited.query("SELECT n FROM t", ()).err();
    assert_eq!(error.map(|it| it.kind()), Some(ErrorKind::Timeout));
}

#[test]
fn cut_stream_is_reported_as_read() {
    let whole = || {
        Act::replies(&[
            rows(&["n"], &[&[1], &[2]], false),
            rows(&["n"], &[&[3]], true),
        ])
    };
    for at in 0..whole().len() {
        let server = server(move |call| match call.request {
            Request::QuerySql { .. } => Some(whole().cut_at(at)),
            _ => None,
        });
        let mut connection = open(&server);
        let stream = connection.query_stream("SELECT n FROM t", ()).unwrap();
        let mut rows: Vec<_> = stream.collect();
        let error = rows.pop().unwrap().unwrap_err();
        assert_eq!(
            (error.kind(), error.outcome()),
            (ErrorKind::Lost, Outcome::Refused)
        );
        let numbers: Vec<i64> = rows
            .iter()
            .map(|row| row.as_ref().unwrap().get(0).unwrap())
            .collect();
        assert!([1, 2, 3].starts_with(&numbers));
        let has_hint = error.to_string().contains("progress_timeout");
        assert_eq!(has_hint, !numbers.is_empty(), "{error}");
    }
}

/// A server with one stored token. Its first COMMIT gets no reply; `takes_effect` tells whether it
/// is applied.
fn server_with_lost_commit(takes_effect: bool) -> FakeServer {
    let (mut stored, mut is_pending, mut was_silent) = (false, false, false);
    server(move |call| match call.request {
        Request::ExecSql { sql, .. } if sql.starts_with("INSERT INTO _dqlite_tokens") => {
            if stored {
                let text = "UNIQUE constraint failed: _dqlite_tokens.token";
                return Some(Act::failure(Code::CONSTRAINT_PRIMARYKEY, text));
            }
            is_pending = true;
            None
        }
        Request::ExecSql { sql: "COMMIT", .. } => {
            stored = is_pending && (takes_effect || was_silent);
            let act = (!was_silent).then(Act::close);
            was_silent = true;
            act
        }
        _ => None,
    })
}

#[test]
fn token_resolves_unanswered_commit() {
    for (takes_effect, runs) in [(true, 1), (false, 2)] {
        let server = server_with_lost_commit(takes_effect);
        let config = config(&[server.address()]);
        let token = Token::random();
        let (result, ran) = run_with_retries(&config, Some(&token));
        assert_eq!((result.unwrap(), ran), (runs, runs));
        let (again, ran) = run_with_retries(&config, Some(&token));
        let error = again.unwrap_err();
        assert_eq!(
            (error.kind(), error.outcome()),
            (ErrorKind::AlreadyApplied, Outcome::Refused)
        );
        assert_eq!(ran, 0);
    }
}

#[test]
fn missing_token_table_is_created() {
    let mut exists = false;
    let server = server(move |call| match call.request {
        Request::ExecSql { sql, .. } if sql.starts_with("CREATE TABLE IF NOT EXISTS _dqlite") => {
            exists = true;
            None
        }
        Request::ExecSql { sql, .. } | Request::Prepare { sql }
            if sql.starts_with("INSERT INTO _dqlite_tokens") && !exists =>
        {
            Some(Act::failure(Code::ERROR, "no such table: _dqlite_tokens"))
        }
        _ => reply_to(call, "BEGIN", still_open),
    });
    let (result, _) = run_with_retries(&config(&[server.address()]), Some(&Token::from("a")));
    result.unwrap();
    let (result, ran) = run_with_retries(&config(&[server.address()]), Some(&Token::from("")));
    assert_eq!((result.unwrap_err().kind(), ran), (ErrorKind::Usage, 0));
}

fn busy_at_begin() -> FakeServer {
    server(|call| {
        reply_to(call, "BEGIN IMMEDIATE", || {
            Act::failure(Code::BUSY, "database is locked")
        })
    })
}

#[test]
fn transaction_retries_stop_at_deadline() {
    let server = busy_at_begin();
    let mut connection = open(&server);
    let policy = Policy::default()
        .with_attempts(u32::MAX)
        .with_timeout(TIMEOUT);
    let result: dqlite_client::Result<()> =
        connection.with_transaction_as(&policy, None, |_| unreachable!("nothing begins"));
    // The deadline can pass between two attempts or during one.
    let error = result.unwrap_err();
    assert!(
        error.code() == Some(Code::BUSY) || error.kind() == ErrorKind::Timeout,
        "{error:?}"
    );
}

#[test]
fn transaction_attempts_are_limited() {
    let server = busy_at_begin();
    let mut connection = open(&server);
    let policy = Policy::default().with_attempts(3);
    let result: dqlite_client::Result<()> =
        connection.with_transaction_as(&policy, None, |_| unreachable!("nothing begins"));
    result.unwrap_err();
    assert_eq!(server.count(RequestKind::EXEC_SQL), 3);
}

#[test]
fn tokio_transaction_retries_on_any_thread() {
    let server = once("DELETE FROM t", Act::close);
    let config = config(&[server.address()]);
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()
        .unwrap();
    let runs = Arc::new(Mutex::new(0));
    let counted = Arc::clone(&runs);
    let task = runtime.spawn(async move {
        let mut connection = connect(&config).await?;
        let sql: Arc<str> = "DELETE FROM t".into();
        connection
            .with_transaction_once(&Token::random(), |transaction| {
                let (counted, sql) = (Arc::clone(&counted), Arc::clone(&sql));
                Box::pin(async move {
                    *counted.lock().unwrap() += 1;
                    transaction.execute(&sql, ()).await
                })
            })
            .await
    });
    assert_eq!(runtime.block_on(task).unwrap().unwrap().rows_affected, 1);
    assert_eq!(*runs.lock().unwrap(), 2);
}

#[test]
fn cancelled_transaction_clears_deadline() {
    let server = server(|_| None);
    runtime().block_on(async {
        let mut connection = connect(&config(&[server.address()])).await.unwrap();
        let policy = Policy::default().with_timeout(TIMEOUT);
        let forever = connection.with_transaction_as(&policy, None, |transaction| {
            Box::pin(async move {
                transaction.execute("DELETE FROM t", ()).await?;
                std::future::pending::<dqlite_client::Result<()>>().await
            })
        });
        assert!(tokio::time::timeout(TIMEOUT / 3, forever).await.is_err());
        tokio::time::sleep(TIMEOUT).await;
        connection.execute("DELETE FROM u", ()).await.unwrap();
    });
    let requests = requests(&server);
    assert_eq!(
        requests[requests.len() - 2..],
        ["ROLLBACK", "DELETE FROM u"]
    );
}

#[test]
fn crashing_statement_is_blocked() {
    let server = server(|call| reply_to(call, "DELETE FROM poison", Act::close));
    let config = config(&[server.address()]);
    for _ in 0..2 {
        let mut connection = Connection::open(&config).unwrap();
        let error = connection.execute("DELETE FROM poison", ()).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Lost);
        std::thread::sleep(Duration::from_millis(2));
    }
    let mut connection = Connection::open(&config).unwrap();
    let error = connection.execute("DELETE FROM poison", ()).unwrap_err();
    assert_eq!(
        (error.kind(), error.outcome()),
        (ErrorKind::Poison, Outcome::NotSent)
    );
    connection.execute("DELETE FROM t", ()).unwrap();
    assert_eq!(
        server
            .seen()
            .iter()
            .filter(|s| s.sql.as_deref() == Some("DELETE FROM poison"))
            .count(),
        2
    );
}

/// A server that ends the session under the first, third and fifth statement with "flaky" in it,
/// and answers the others with `answer`.
fn flaky_server(answer: fn() -> Act) -> FakeServer {
    let mut count = 0;
    server(move |call| match call.request {
        Request::ExecSql { sql, .. } | Request::QuerySql { sql, .. } if sql.contains("flaky") => {
            count += 1;
            let ends = matches!(count, 1 | 3 | 5);
            Some(if ends { Act::close() } else { answer() })
        }
        _ => None,
    })
}

#[test]
fn refused_statement_is_not_blocked_by_lost_sessions_around_it() {
    let server = flaky_server(|| Act::failure(Code::ERROR, "no such table: flaky"));
    let config = config(&[server.address()]);

    for expected in [ErrorKind::Lost, ErrorKind::Rejected].repeat(3) {
        let mut connection = Connection::open(&config).unwrap();
        let error = connection.execute("DELETE FROM flaky", ()).unwrap_err();
        assert_eq!(error.kind(), expected);
    }
}

/// This is also how `fetch_one` of sqlx reads.
#[test]
fn half_read_stream_is_not_blocked_by_lost_sessions_around_it() {
    let server = flaky_server(|| Act::reply(&rows(&["n"], &[&[1], &[2]], false)));
    let config = config(&[server.address()]);
    let first_row = || -> Result<i64, Error> {
        let mut connection = Connection::open(&config)?;
        let mut stream = connection.query_stream("SELECT n FROM flaky", ())?;
        let row = stream.next().expect("a row or an error")?;
        row.get(0)
    };

    // Each query loses a session, and gets its row from the next one.
    for _ in 0..3 {
        assert_eq!(first_row().unwrap(), 1);
    }
    assert_eq!(server.count(RequestKind::OPEN), 6);
}

#[test]
fn stream_that_is_lost_after_its_first_rows_is_not_blocked() {
    let server = server(|call| {
        let first_rows = || Act::reply(&rows(&["n"], &[&[1]], false)).then(Act::close());
        matches!(call.request, Request::QuerySql { .. }).then(first_rows)
    });
    let config = config(&[server.address()]);

    for _ in 0..3 {
        let mut connection = Connection::open(&config).unwrap();
        let mut stream = connection.query_stream("SELECT n FROM t", ()).unwrap();
        let first: i64 = stream.next().unwrap().unwrap().get(0).unwrap();
        assert_eq!(first, 1);
        assert_eq!(stream.next().unwrap().unwrap_err().kind(), ErrorKind::Lost);
    }
}

#[test]
fn single_execution_clears_the_lost_sessions_of_execute_many() {
    // Only `execute_many` sends EXEC, because a new connection has no prepared statement.
    let server = server(|call| matches!(call.request, Request::Exec { .. }).then(Act::close));
    let config = config(&[server.address()]);

    for _ in 0..3 {
        let mut connection = Connection::open(&config).unwrap();
        let error = connection.execute_many(INSERT, [(1,)]).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Lost);

        let mut connection = Connection::open(&config).unwrap();
        connection.execute(INSERT, (1,)).unwrap();
    }
}

#[test]
fn linearizable_read_without_barriers_writes_fence() {
    let server = server(|_| None);
    let mut connection = open(&server);
    let rows = connection
        .query_linearizable("SELECT n FROM t", ())
        .unwrap();
    assert_eq!(rows.len(), 1);
    let requests = requests(&server);
    let [.., confirmation, read] = &requests[..] else {
        panic!("{requests:?}");
    };
    assert!(confirmation.starts_with("INSERT INTO _dqlite_fence"));
    assert_eq!(read, "SELECT n FROM t");
    let write = connection.query_linearizable("DELETE FROM t", ());
    assert_eq!(write.unwrap_err().kind(), ErrorKind::Usage);
}

#[test]
fn linearizable_read_follows_dropped_transaction() {
    let server = server(|_| None);
    let mut connection = open(&server);
    drop(connection.transaction().unwrap());
    let rows = connection.query_linearizable("SELECT n FROM t", ());
    assert_eq!(rows.unwrap().len(), 1);
    let requests = requests(&server);
    assert_eq!(requests[requests.len() - 3], "ROLLBACK");
}

#[test]
fn linearizable_connection_confirms_reads_and_transactions() {
    let server = server(|_| None);
    let config = config(&[server.address()]).with_consistency(Consistency::Linearizable);
    let mut connection = Connection::open(&config).unwrap();
    connection.query("SELECT n FROM t", ()).unwrap();
    connection.query("SELECT changes()", ()).unwrap();
    connection.execute("DELETE FROM t", ()).unwrap();
    let mut transaction = connection.transaction().unwrap();
    transaction.query("SELECT m FROM t", ()).unwrap();
    transaction.commit().unwrap();
    let requests = requests(&server);
    let first_words = requests.iter().map(|sql| sql.split(' ').next().unwrap());
    let sent: Vec<&str> = first_words.skip_while(|word| *word != "INSERT").collect();
    let expected = "INSERT SELECT SELECT DELETE INSERT BEGIN SELECT COMMIT";
    assert_eq!(sent.join(" "), expected);
}

/// A leader with barriers. It loses its leadership at the barrier of each of the first `failures`
/// connections.
fn server_with_barriers(failures: usize) -> FakeServer {
    let not_leader = || Act::failure(Code::NOT_LEADER, "not leader");
    let server = server(move |call| match call.request {
        Request::Client { .. } => Some(Act::reply(&Response::Welcome {
            heartbeat_timeout_ms: EARLY_NODE.with_barriers().to_welcome(),
        })),
        Request::QuerySql { .. } if call.connection < failures => Some(not_leader()),
        _ => None,
    });
    server.on_extension(move |connection, _| {
        if connection < failures {
            not_leader()
        } else {
            Act::reply(&Response::Empty)
        }
    });
    server
}

/// The first words of the requests after OPEN.
fn verbs(server: &FakeServer) -> String {
    let requests = requests(server);
    let first_words = requests.iter().filter_map(|sql| sql.split(' ').next());
    let sent: Vec<&str> = first_words.skip_while(|word| *word != "OPEN").collect();
    sent[1..].join(" ")
}

#[test]
fn barrier_precedes_each_statement_outside_a_transaction() {
    let server = server_with_barriers(0);
    let config = config(&[server.address()]).with_consistency(Consistency::Linearizable);
    let mut connection = Connection::open(&config).unwrap();
    connection.query("SELECT 1 IN t", ()).unwrap();
    connection.execute("DELETE FROM t", ()).unwrap();
    let mut transaction = connection.transaction().unwrap();
    transaction.query("SELECT m FROM t", ()).unwrap();
    transaction.commit().unwrap();
    for _ in 0..2 {
        connection.query("SELECT 1 IN t", ()).unwrap();
    }
    // The second use of a text follows its PREPARE, and the third one runs by its id.
    let expected = "BARRIER SELECT BARRIER DELETE BARRIER BEGIN SELECT COMMIT \
                    SELECT BARRIER SELECT BARRIER QUERY";
    assert_eq!(verbs(&server), expected);
}

#[test]
fn linearizable_read_is_repeated_after_a_failed_barrier() {
    let server = server_with_barriers(1);
    let mut connection = open(&server);
    let rows = connection.query_linearizable("SELECT n FROM t", ());
    assert_eq!(rows.unwrap().len(), 1);
    connection.query("SELECT m FROM t", ()).unwrap();
    assert_eq!(verbs(&server), "BARRIER SELECT SELECT");
    assert_eq!(server.count(RequestKind::BARRIER), 2);
}

#[test]
fn script_stops_at_failed_statement() {
    let server =
        server(|call| reply_to(call, "DELETE FROM b;", || Act::failure(Code::ERROR, "no")));
    let mut connection = open(&server);
    let error = connection
        .execute_batch("DELETE FROM a; DELETE FROM b; DELETE FROM c")
        .unwrap_err();
    assert_eq!(error.index(), Some(1));
    assert!(!requests(&server).iter().any(|sql| sql.contains("FROM c")));
}
