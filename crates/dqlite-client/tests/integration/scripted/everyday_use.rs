//! What programs do every day: parameters, row ids, transactions, pools.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use super::support::{LONG, TIMEOUT, config, modern, runtime, still_open, until};
use dqlite_client::blocking::Connection;
use dqlite_client::pool::Options;
use dqlite_client::proto::{Request, RequestKind, Response};
use dqlite_client::{
    AttemptKind, Code, ErrorKind, GenericClient, Outcome, Pool, Result, blocking, connect,
    connect_with, named_params, params,
};
use dqlite_testkit::fake_server::{Act, Call, FakeServer, Gate, rows};

/// A modern leader. `act` can override the replies after the handshake.
fn server(mut act: impl FnMut(&Call<'_>) -> Option<Act> + Send + 'static) -> FakeServer {
    FakeServer::start(move |call| match call.request {
        Request::Prepare { sql: "" } | Request::QuerySql { sql: "", .. } => modern(call),
        _ => act(call).unwrap_or_else(|| call.usual()),
    })
    .expect("a server")
}

fn statements(server: &FakeServer) -> Vec<String> {
    let seen = server.seen().into_iter();
    seen.filter_map(|seen| seen.sql)
        .filter(|sql| !sql.is_empty())
        .collect()
}

fn pool(server: &FakeServer) -> Pool {
    pool_of(server, 10)
}

fn pool_of(server: &FakeServer, size: usize) -> Pool {
    let options = Options::default().with_max(size).with_acquire_timeout(LONG);
    Pool::new(&config(&[server.address()]), options).expect("a pool")
}

#[test]
fn params_macros_work_in_spawned_tasks() {
    async fn insert(pool: Pool, name: String) -> Result<()> {
        pool.execute("INSERT INTO t VALUES (?)", params![name])
            .await?;
        let mut connection = pool.get().await?;
        connection
            .execute(
                "INSERT INTO t VALUES (:name)",
                named_params! { "name": name },
            )
            .await
            .map(drop)
    }
    let server = server(|_| None);
    runtime().block_on(async {
        let task = tokio::spawn(insert(pool(&server), "ada".to_owned()));
        task.await.unwrap().unwrap();
    });
}

#[test]
fn insert_without_new_row_has_no_row_id() {
    let mut reported = (4711, 0);
    let server = server(move |call| match call.request {
        Request::ExecSql { sql, .. } => {
            match sql {
                "INSERT INTO t VALUES (1)" => reported = (7, 1),
                "INSERT OR IGNORE INTO t VALUES (1)" => reported.1 = 0,
                sql if sql.contains("'new'") => reported = (8, 1),
                _ => reported.1 = 1,
            }
            Some(Act::reply(&Response::Result {
                last_insert_id: reported.0,
                rows_affected: reported.1,
            }))
        }
        _ => None,
    });
    let mut connection = Connection::open(&config(&[server.address()])).unwrap();
    let mut row_id = |sql: &str| connection.execute(sql, ()).unwrap().last_insert_id;
    assert_eq!(row_id("INSERT OR IGNORE INTO t VALUES (1)"), None);
    assert_eq!(row_id("INSERT INTO t VALUES (1)"), Some(7));
    let upsert = |name| format!("INSERT INTO t VALUES ('{name}') ON CONFLICT DO UPDATE SET n = 1");
    assert_eq!(row_id(&upsert("old")), None, "a row was updated");
    assert_eq!(row_id(&upsert("new")), Some(8));
}

#[test]
fn dropped_transaction_is_rolled_back_at_once() {
    let server = server(|_| None);
    let config = config(&[server.address()]);
    let is_rolled_back = |count: usize| {
        let is_rollback = |sql: &&String| *sql == "ROLLBACK";
        statements(&server).iter().filter(is_rollback).count() == count
    };
    let mut connection = Connection::open(&config).unwrap();
    drop(connection.transaction().unwrap());
    until("the rollback", || is_rolled_back(1));
    connection.execute("DELETE FROM t", ()).unwrap();
    assert!(is_rolled_back(1), "it is sent once");
    runtime().block_on(async {
        let mut connection = connect(&config).await.unwrap();
        drop(connection.transaction().await.unwrap());
        until("the rollback", || is_rolled_back(2));
        connection.execute("DELETE FROM t", ()).await.unwrap();
        assert!(is_rolled_back(2), "it is sent once");
    });
}

#[test]
fn cancelled_read_keeps_transaction() {
    let gate = Gate::default();
    let held = gate.clone();
    let server = server(move |call| match call.request {
        Request::QuerySql {
            sql: "SELECT slow", ..
        } => Some(Act::reply(&rows(&["n"], &[&[1]], true)).behind(&held)),
        Request::ExecSql { sql: "BEGIN", .. } => Some(still_open()),
        _ => None,
    });
    runtime().block_on(async {
        let mut connection = connect(&config(&[server.address()])).await.unwrap();
        let mut transaction = connection.transaction().await.unwrap();
        transaction.execute("DELETE FROM t", ()).await.unwrap();
        let cancelled = tokio::time::timeout(TIMEOUT / 10, transaction.query("SELECT slow", ()));
        assert!(cancelled.await.is_err());
        gate.open();
        transaction.execute("DELETE FROM u", ()).await.unwrap();
        transaction.commit().await.unwrap();
    });
    let sql = statements(&server);
    assert_eq!(sql[sql.len() - 2..], ["DELETE FROM u", "COMMIT"]);
}

#[test]
fn lost_release_of_outermost_savepoint_is_unknown() {
    let server = server(|call| match call.request {
        Request::ExecSql {
            sql: "RELEASE a", ..
        } => Some(Act::close()),
        _ => None,
    });
    let mut connection = Connection::open(&config(&[server.address()])).unwrap();
    connection.execute("SAVEPOINT a", ()).unwrap();
    connection.execute("DELETE FROM t", ()).unwrap();
    let error = connection.execute("RELEASE a", ()).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::CommitUnknown);
    assert_eq!(error.outcome(), Outcome::Unknown);
    assert!(error.is_commit_ambiguous() && !error.is_retryable());
}

#[test]
fn transaction_function_borrows_variables() {
    async fn rename(pool: &Pool, id: i64, name: &str) -> Result<()> {
        pool.with_transaction(|transaction| {
            Box::pin(async move {
                let sql = "UPDATE t SET name = ? WHERE id = ?";
                transaction.execute(sql, (name, id)).await.map(drop)
            })
        })
        .await
    }
    let server = server(|_| None);
    runtime().block_on(async {
        let pool = pool(&server);
        let name = "ada".to_owned();
        rename(&pool, 7, &name).await.unwrap();
        let mut connection = pool.get().await.unwrap();
        let renamed = connection.with_transaction(|transaction| {
            Box::pin(async {
                transaction
                    .execute("DELETE FROM t WHERE name = ?", (&name,))
                    .await
            })
        });
        assert_eq!(renamed.await.unwrap().rows_affected, 1);
    });
}

#[test]
fn one_function_serves_connections_and_transactions() {
    async fn first(db: &mut impl GenericClient) -> Result<i64> {
        db.query_scalar("SELECT n FROM t", ()).await
    }
    let server = server(|_| None);
    runtime().block_on(async {
        let mut connection = connect(&config(&[server.address()])).await.unwrap();
        assert_eq!(first(&mut connection).await.unwrap(), 1);
        let pool = pool(&server);
        let mut pooled = pool.get().await.unwrap();
        assert_eq!(first(&mut pooled).await.unwrap(), 1);
        let mut transaction = pooled.transaction().await.unwrap();
        assert_eq!(first(&mut transaction).await.unwrap(), 1);
        transaction.commit().await.unwrap();
    });
}

#[test]
fn typed_queries_of_all_clients() {
    let server = server(|_| None);
    let sql = "SELECT n FROM t";
    let mut connection = Connection::open(&config(&[server.address()])).unwrap();
    assert_eq!(connection.query_scalar::<i64>(sql, ()).unwrap(), 1);
    assert_eq!(connection.query_as::<i64>(sql, ()).unwrap(), [1]);
    assert_eq!(connection.query_one_as::<(i64,)>(sql, ()).unwrap(), (1,));
    assert_eq!(connection.query_opt_as::<i64>(sql, ()).unwrap(), Some(1));
    runtime().block_on(async {
        let pool = pool(&server);
        assert_eq!(pool.query_scalar::<i64>(sql, ()).await.unwrap(), 1);
        assert_eq!(pool.query_as::<i64>(sql, ()).await.unwrap(), [1]);
        assert_eq!(pool.query_one_as::<(i64,)>(sql, ()).await.unwrap(), (1,));
        assert_eq!(pool.query_opt_as::<i64>(sql, ()).await.unwrap(), Some(1));
    });
}

#[test]
fn pool_transaction_returns_its_connection() {
    let server = server(|_| None);
    runtime().block_on(async {
        let pool = pool_of(&server, 1);
        let mut transaction = pool.begin().await.unwrap();
        transaction.execute("DELETE FROM t", ()).await.unwrap();
        transaction.commit().await.unwrap();
        drop(pool.begin().await.unwrap());
        pool.execute("DELETE FROM u", ()).await.unwrap();
        assert_eq!(pool.status().opened_total, 1);
    });
    let wanted = [
        "BEGIN IMMEDIATE",
        "DELETE FROM t",
        "COMMIT",
        "BEGIN IMMEDIATE",
        "ROLLBACK",
        "DELETE FROM u",
    ];
    assert_eq!(statements(&server), wanted);
}

#[test]
fn connect_hook_prepares_each_connection() {
    let server = server(|_| None);
    runtime().block_on(async {
        let pool = pool(&server).on_connect(|connection| {
            Box::pin(async { connection.execute("DELETE FROM hook", ()).await.map(drop) })
        });
        let both = (pool.get().await.unwrap(), pool.get().await.unwrap());
        drop(both);
        pool.execute("DELETE FROM t", ()).await.unwrap();
    });
    let wanted = ["DELETE FROM hook", "DELETE FROM hook", "DELETE FROM t"];
    assert_eq!(statements(&server), wanted);
}

#[test]
fn connect_hook_prepares_each_session() {
    let refusals = AtomicUsize::new(0);
    let server = server(move |call| {
        let is_refused = matches!(
            call.request,
            Request::ExecSql {
                sql: "DELETE FROM t",
                ..
            }
        ) && refusals.fetch_add(1, Ordering::Relaxed).is_multiple_of(2);
        is_refused.then(|| Act::failure(Code::NOT_LEADER, "not leader"))
    });
    let config = config(&[server.address()]);
    let delete = "DELETE FROM t";
    let hook = "PRAGMA foreign_keys = OFF";

    let mut connection = Connection::open_with(&config, move |connection| {
        connection.execute(hook, ()).map(drop)
    })
    .unwrap();
    connection
        .with_transaction(|transaction| transaction.execute(delete, ()))
        .unwrap();
    let blocking_pool = blocking::Pool::new(&config, Options::default())
        .unwrap()
        .on_connect(move |connection| connection.execute(hook, ()).map(drop));
    blocking_pool.retrying().execute(delete, ()).unwrap();

    runtime().block_on(async {
        let mut connection = connect_with(&config, move |connection| {
            Box::pin(async move { connection.execute(hook, ()).await.map(drop) })
        })
        .await
        .unwrap();
        connection
            .with_transaction(|transaction| Box::pin(transaction.execute(delete, ())))
            .await
            .unwrap();
        let pool = pool(&server).on_connect(move |connection| {
            Box::pin(async move { connection.execute(hook, ()).await.map(drop) })
        });
        pool.retrying().execute(delete, ()).await.unwrap();
    });

    let seen = statements(&server);
    let sessions = seen.iter().filter(|sql| *sql == hook).count();
    assert_eq!(sessions, 8, "two sessions of each client: {seen:?}");
    assert_eq!(seen.iter().filter(|sql| *sql == "COMMIT").count(), 4);
}

#[test]
fn failed_connect_hook_is_an_error() {
    let server = server(|call| match call.request {
        Request::ExecSql { .. } => Some(Act::failure(Code::ERROR, "no such table: t")),
        _ => None,
    });
    let config = config(&[server.address()]);
    let error = Connection::open_with(&config, |connection| {
        connection.execute("DELETE FROM t", ()).map(drop)
    })
    .unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Rejected);
}

#[test]
fn static_pool_works_in_several_runtimes() {
    static SERVER: LazyLock<FakeServer> = LazyLock::new(|| server(|_| None));
    static POOL: LazyLock<Pool> = LazyLock::new(|| pool(&SERVER));
    for _ in 0..4 {
        runtime().block_on(async {
            assert_eq!(
                POOL.query_scalar::<i64>("SELECT n FROM t", ())
                    .await
                    .unwrap(),
                1
            );
        });
    }
    assert_eq!(POOL.status().opened_total, 1);
}

#[test]
fn retrying_pool_hides_failover() {
    let refusals = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&refusals);
    let server = server(move |call| {
        let is_refused = match call.request {
            Request::QuerySql { .. } => counted.fetch_add(1, Ordering::Relaxed) < 2,
            Request::ExecSql {
                sql: "DELETE FROM t",
                ..
            } => counted.fetch_add(1, Ordering::Relaxed) < 5,
            _ => false,
        };
        is_refused.then(|| Act::failure(Code::NOT_LEADER, "not leader"))
    });
    runtime().block_on(async {
        let pool = pool(&server);
        let sql = "SELECT n FROM t";
        assert_eq!(
            pool.retrying().query_scalar::<i64>(sql, ()).await.unwrap(),
            1
        );
        let deleted = pool.retrying().execute("DELETE FROM t", ()).await.unwrap();
        assert_eq!(deleted.rows_affected, 1);
    });
    assert!(refusals.load(Ordering::Relaxed) > 5);
    assert_eq!(statements(&server).last().unwrap(), "COMMIT");
}

#[test]
fn retried_write_with_returning_takes_effect_once() {
    const INSERT: &str = "INSERT INTO t VALUES (?) RETURNING n";
    let refusals = AtomicUsize::new(0);
    let server = server(move |call| {
        // The reply to the first COMMIT is lost.
        let is_lost = matches!(call.request, Request::ExecSql { sql: "COMMIT", .. })
            && refusals.fetch_add(1, Ordering::Relaxed).is_multiple_of(2);
        is_lost.then(Act::close)
    });
    let begin = |seen: &[String]| seen.iter().filter(|sql| *sql == "BEGIN IMMEDIATE").count();
    let pool = blocking::Pool::new(&config(&[server.address()]), Options::default()).unwrap();
    assert_eq!(
        pool.retrying().query_scalar::<i64>(INSERT, (7,)).unwrap(),
        1
    );
    assert_eq!(begin(&statements(&server)), 2);
    runtime().block_on(async {
        let pool = self::pool(&server);
        let (n,): (i64,) = pool.retrying().query_one_as(INSERT, (7,)).await.unwrap();
        assert_eq!(n, 1);
    });
    assert_eq!(begin(&statements(&server)), 4);
}

#[test]
fn generic_client_works_with_each_blocking_client() {
    fn count(db: &mut impl blocking::GenericClient) -> Result<i64> {
        db.query_scalar("SELECT n FROM t", ())
    }
    let server = server(|_| None);
    let config = config(&[server.address()]);
    let mut connection = Connection::open(&config).unwrap();
    assert_eq!(count(&mut connection).unwrap(), 1);
    let pool = blocking::Pool::new(&config, Options::default()).unwrap();
    let mut pooled = pool.get().unwrap();
    assert_eq!(count(&mut pooled).unwrap(), 1);
    let mut transaction = blocking::GenericClient::transaction(&mut pooled).unwrap();
    assert_eq!(count(&mut transaction).unwrap(), 1);
    transaction.commit().unwrap();
}

#[test]
fn redirect_policy_prevents_connections() {
    let target = FakeServer::start(modern).unwrap();
    let forbidden = target.address().to_owned();
    let named = forbidden.clone();
    let host = FakeServer::start(move |call| match call.request {
        Request::Leader => Act::reply(&Response::Server {
            id: 2,
            address: named.clone(),
        }),
        _ => modern(call),
    })
    .unwrap();
    let open = config(&[host.address()]);
    Connection::open(&open).unwrap();
    assert_eq!(target.count(RequestKind::OPEN), 1);
    let strict = open.with_redirect_policy(Arc::new(move |address| address != forbidden));
    let error = Connection::open(&strict).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::NoLeader);
    assert_eq!(error.attempts()[0].kind, AttemptKind::Rejected);
    let error = runtime().block_on(connect(&strict)).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::NoLeader);
    std::thread::sleep(Duration::from_millis(1));
    assert_eq!(target.connections(), 1, "no further connection");
}

#[test]
fn closed_connection_reports_reason_of_server() {
    let reason = "closed by the node: idle for 300 s (idle_timeout)";
    let gate = Gate::default();
    let held = gate.clone();
    let server = server(move |call| match call.request {
        Request::ExecSql {
            sql: "DELETE FROM t",
            ..
        } => {
            let closing = Act::failure(Code::ABORT, reason).then(Act::close());
            Some(call.usual().then(closing.behind(&held)))
        }
        _ => None,
    });
    let config = config(&[server.address()]);
    let mut blocking = Connection::open(&config).unwrap();
    // Outside a transaction, the next statement would open another session.
    let script = "BEGIN; DELETE FROM t";
    blocking.execute_batch(script).unwrap();
    runtime().block_on(async {
        let mut tokio = connect(&config).await.unwrap();
        tokio.execute_batch(script).await.unwrap();
        gate.open();
        std::thread::sleep(TIMEOUT);
        for error in [
            blocking.execute("DELETE FROM t", ()).unwrap_err(),
            tokio.execute("DELETE FROM t", ()).await.unwrap_err(),
        ] {
            assert_eq!(error.outcome(), Outcome::NotSent);
            assert!(error.to_string().contains(reason), "{error}");
        }
    });
}
