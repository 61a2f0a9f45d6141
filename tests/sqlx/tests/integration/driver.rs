//! Queries, transactions, dropped calls and failovers.

use std::time::Duration;

use dqlite::testing::TestCluster;
use futures_util::{StreamExt as _, TryStreamExt as _};
use sqlx::{Acquire as _, Column as _, Connection as _, Executor as _, QueryBuilder, Row as _};
use sqlx::{query, query_as, query_scalar};
use sqlx_dqlite::{
    Dqlite, DqliteConnection, DqliteExecutor, DqlitePool, DqlitePoolOptions, Outcome, outcome,
};

use super::{start, url};

const NUMBERS: &str = "WITH RECURSIVE n(i) AS (VALUES (1) UNION ALL SELECT i + 1 FROM n) \
                       SELECT i FROM n";
const ENDLESS_WRITE: &str = "WITH RECURSIVE n(i) AS (VALUES (1) UNION ALL SELECT i + 1 FROM n) \
                             INSERT INTO t (name) SELECT max(i) FROM n";

async fn names(from: impl DqliteExecutor<'_>) -> Vec<String> {
    let select = query_scalar("SELECT name FROM t ORDER BY id");
    select.fetch_all(from).await.unwrap()
}

async fn insert(into: impl DqliteExecutor<'_>, name: &str) -> sqlx::Result<i64> {
    let insert = query("INSERT INTO t (name) VALUES (?)").bind(name);
    Ok(insert.execute(into).await?.last_insert_rowid())
}

#[tokio::test]
async fn queries_bind_and_count_as_with_sqlite() {
    #[derive(Debug, PartialEq, sqlx::FromRow)]
    struct Person {
        id: i64,
        name: String,
    }
    let (_node, pool) = start().await;
    let mut many = QueryBuilder::<Dqlite>::new("INSERT INTO t (name) ");
    many.push_values(["a", "b"], |mut row, name| _ = row.push_bind(name));
    let done = many
        .push(" RETURNING id")
        .build()
        .execute(&pool)
        .await
        .unwrap();
    assert_eq!((done.rows_affected(), done.last_insert_rowid()), (2, 2));

    let returning = query_as("INSERT INTO t VALUES ($2, $1) RETURNING *")
        .bind("c")
        .bind(7);
    let person: Person = returning.fetch_one(&pool).await.unwrap();
    assert_eq!((person.id, person.name.as_str()), (7, "c"));
    let script = "UPDATE t SET name = ? WHERE id = ?; DELETE FROM t WHERE id = ?; -- end";
    let done = query(script).bind("z").bind(1).bind(2).execute(&pool).await;
    assert_eq!(done.unwrap().rows_affected(), 2);
    assert_eq!(names(&pool).await, ["z", "c"]);

    let row = query("SELECT 1 AS a, ?2 AS b, 3 AS a")
        .fetch_one(&pool)
        .await
        .unwrap();
    assert_eq!((row.get("a"), row.get::<Option<i64>, _>("b")), (3, None));
    assert_eq!(row.columns()[1].name(), "b");
    let missing = query("SELECT 1 WHERE 0").fetch_one(&pool).await;
    assert!(matches!(missing, Err(sqlx::Error::RowNotFound)));
}

#[tokio::test]
async fn error_has_its_kind_code_and_outcome() {
    let (_node, pool) = start().await;
    insert(&pool, "a").await.unwrap();
    let error = insert(&pool, "a").await.unwrap_err();
    assert_eq!(outcome(&error), Some(Outcome::Refused));
    let error = error.as_database_error().unwrap();
    assert!(error.is_unique_violation());
    assert_eq!(error.code().unwrap(), "2067");
    assert_eq!(error.message(), "UNIQUE constraint failed: t.name");
}

#[tokio::test]
async fn rows_are_streamed_and_a_dropped_stream_ends_its_query() {
    let (_node, pool) = start().await;
    let mut transaction = pool.begin().await.unwrap();
    insert(&mut *transaction, "a").await.unwrap();
    let rows = query_scalar::<_, i64>(NUMBERS)
        .fetch(&mut *transaction)
        .take(100_000);
    let numbers: Vec<i64> = rows.try_collect().await.unwrap();
    assert!(numbers.into_iter().eq(1..=100_000));
    let first: i64 = query_scalar(NUMBERS)
        .fetch_one(&mut *transaction)
        .await
        .unwrap();
    assert_eq!(first, 1);
    transaction.commit().await.unwrap();
    assert_eq!(names(&pool).await, ["a"]);
}

#[tokio::test]
async fn nested_transactions_are_savepoints() {
    let (_node, pool) = start().await;
    let mut outer = pool.begin_with("BEGIN IMMEDIATE").await.unwrap();
    insert(&mut *outer, "outer").await.unwrap();
    for name in ["dropped", "rolled back", "kept"] {
        let mut inner = outer.begin().await.unwrap();
        insert(&mut *inner, name).await.unwrap();
        match name {
            "dropped" => drop(inner),
            "kept" => inner.commit().await.unwrap(),
            _ => inner.rollback().await.unwrap(),
        }
    }
    assert!(outer.begin_with("BEGIN").await.is_err());
    outer.commit().await.unwrap();
    assert_eq!(names(&pool).await, ["outer", "kept"]);
}

#[tokio::test]
async fn commit_returns_the_ignored_error_that_has_ended_the_transaction() {
    let (_node, pool) = start().await;
    let mut connection = pool.acquire().await.unwrap();
    for is_in_savepoint in [false, true] {
        let mut transaction = connection.begin().await.unwrap();
        insert(&mut *transaction, "lost").await.unwrap();

        let duplicate = "INSERT OR ROLLBACK INTO t (name) VALUES ('lost')";
        let mut commit_errors = Vec::new();
        if is_in_savepoint {
            let mut savepoint = transaction.begin().await.unwrap();
            savepoint.execute(duplicate).await.unwrap_err();
            commit_errors.push(savepoint.commit().await.unwrap_err());
        } else {
            transaction.execute(duplicate).await.unwrap_err();
        }

        // SQLite would commit this statement on its own, because its transaction has ended.
        insert(&mut *transaction, "later").await.unwrap_err();
        commit_errors.push(transaction.commit().await.unwrap_err());

        for error in commit_errors {
            assert_eq!(outcome(&error), Some(Outcome::Refused), "{error}");
            let error = error.as_database_error().unwrap();
            assert!(error.is_unique_violation(), "{error}");
            let reason = "this earlier error has rolled back the transaction";
            assert!(error.to_string().contains(reason), "{error}");
        }
        assert!(names(&pool).await.is_empty());
    }

    let mut next = connection.begin().await.unwrap();
    insert(&mut *next, "kept").await.unwrap();
    next.commit().await.unwrap();
    assert_eq!(names(&pool).await, ["kept"]);
}

#[tokio::test]
async fn concurrent_transactions_write_at_once_and_report_a_conflict() {
    let (_node, pool) = start().await;
    let begin = || pool.begin_with("BEGIN CONCURRENT");
    let (mut first, mut second) = (begin().await.unwrap(), begin().await.unwrap());
    let mut reader = begin().await.unwrap();
    assert!(names(&mut *reader).await.is_empty());
    assert_eq!(insert(&mut *first, "a").await.unwrap(), 1);
    assert_eq!(insert(&mut *second, "b").await.unwrap(), 2);
    insert(&mut *reader, "lost").await.unwrap();
    second.commit().await.unwrap();
    first.commit().await.unwrap();
    let conflict = reader.commit().await.unwrap_err();
    assert_eq!(outcome(&conflict), Some(Outcome::Refused));
    insert(&pool, "c").await.unwrap();
    assert_eq!(names(&pool).await, ["a", "b", "c"]);
}

#[tokio::test]
async fn read_committed_transactions_write_at_once_and_see_commits() {
    let (_node, pool) = start().await;
    let begin = || pool.begin_with(sqlx_dqlite::BEGIN_READ_COMMITTED);
    let (mut first, mut second) = (begin().await.unwrap(), begin().await.unwrap());
    insert(&mut *first, "a").await.unwrap();
    insert(&mut *second, "b").await.unwrap();
    second.commit().await.unwrap();
    assert_eq!(names(&mut *first).await, ["a", "b"]);
    first.rollback().await.unwrap();
    assert_eq!(names(&pool).await, ["b"]);
}

#[tokio::test]
async fn conflict_is_reported_at_each_use_of_a_statement_that_cannot_be_prepared() {
    let (node, pool) = start().await;
    let visit = || query("INSERT INTO visits VALUES (?)").bind("Ada");
    for earlier_uses in 0..3 {
        let mut connection = DqliteConnection::connect(&url(&node)).await.unwrap();
        pool.execute("CREATE TABLE visits (name)").await.unwrap();
        for _ in 0..earlier_uses {
            visit().execute(&mut connection).await.unwrap();
        }
        pool.execute("DROP TABLE visits").await.unwrap();

        let mut order = connection.begin_with("BEGIN CONCURRENT").await.unwrap();
        names(&mut *order).await;
        insert(&mut *order, "lost").await.unwrap();
        insert(&pool, &earlier_uses.to_string()).await.unwrap();

        let error = visit().execute(&mut *order).await.unwrap_err();
        let code = error.as_database_error().unwrap().code();
        assert_eq!(code.as_deref(), Some("517"), "{error}");
    }
    assert_eq!(names(&pool).await, ["0", "1", "2"]);
}

#[tokio::test]
async fn dropped_calls_leave_no_write_lock() {
    let (node, pool) = start().await;
    let mut idle = DqliteConnection::connect(&url(&node)).await.unwrap();
    // The first calls end at each of their steps, and the others within the endless statement.
    for microseconds in (0..3000).step_by(100) {
        let work = async {
            let mut transaction = idle.begin_with("BEGIN IMMEDIATE").await?;
            insert(&mut *transaction, "lost").await?;
            transaction.begin().await?.execute(ENDLESS_WRITE).await
        };
        let limit = Duration::from_micros(microseconds);
        assert!(tokio::time::timeout(limit, work).await.is_err());
        insert(&pool, &microseconds.to_string()).await.unwrap();
    }
    let script = "BEGIN IMMEDIATE; INSERT INTO t (name) VALUES ('lost'); SELECT wrong; COMMIT";
    pool.execute(script).await.unwrap_err();
    insert(&mut idle, "last").await.unwrap();
    let names = names(&pool).await;
    assert!(names.len() == 31 && !names.contains(&"lost".to_owned()));
}

#[tokio::test]
async fn connections_follow_a_handover_with_their_pragmas() {
    let cluster = TestCluster::start().unwrap();
    let options = DqlitePoolOptions::new()
        .max_connections(1)
        .after_connect(|connection, _| {
            Box::pin(async {
                connection
                    .execute("PRAGMA recursive_triggers = ON")
                    .await
                    .map(drop)
            })
        });
    let pool = options.connect(&cluster.url("app")).await.unwrap();
    let mut connection = pool.acquire().await.unwrap();
    let script = "CREATE TABLE t (id INTEGER PRIMARY KEY, name); PRAGMA foreign_keys = OFF; \
                  PRAGMA temp.cache_size = 77; PRAGMA cache_size = 88";
    connection.execute(script).await.unwrap();
    let id = insert(&mut *connection, "before").await.unwrap();

    let leader = cluster.nodes().iter().find(|node| node.is_leader());
    leader
        .unwrap()
        .handover(Duration::from_mins(1), false)
        .unwrap();
    let pragma = query_scalar("PRAGMA recursive_triggers");
    let is_on: bool = pragma.fetch_one(&mut *connection).await.unwrap();
    assert!(is_on);

    for (sql, expected) in [
        ("PRAGMA foreign_keys", 0),
        ("PRAGMA temp.cache_size", 77),
        ("PRAGMA cache_size", 88),
        ("SELECT last_insert_rowid()", id),
    ] {
        let value: i64 = query_scalar(sql).fetch_one(&mut *connection).await.unwrap();
        assert_eq!(value, expected, "{sql}");
    }
}

#[tokio::test]
async fn follower_answers_fresh_reads_until_a_transaction_writes() {
    let cluster = TestCluster::start().unwrap();
    let writer = DqlitePool::connect(&cluster.url("app")).await.unwrap();
    let create = "CREATE TABLE t (id INTEGER PRIMARY KEY, name)";
    writer.execute(create).await.unwrap();

    let follower = cluster.nodes().iter().find(|node| !node.is_leader());
    let follower = follower.unwrap();
    let url = format!("dqlite://{}/app?consistency=fresh", follower.address());
    let mut reader = DqliteConnection::connect(&url).await.unwrap();

    for round in 0..20 {
        insert(&writer, "other").await.unwrap();

        let mut transaction = sqlx::Connection::begin(&mut reader).await.unwrap();
        assert_eq!(names(&mut *transaction).await.len(), 2 * round + 1);
        insert(&mut *transaction, "own").await.unwrap();
        transaction.commit().await.unwrap();
        assert_eq!(names(&mut reader).await.len(), 2 * round + 2);
    }

    // The rest of this result stays unread, so the leader compares pages.
    let large = "SELECT a.id, zeroblob(300) FROM t a, t b, t c";
    let mut transaction = sqlx::Connection::begin(&mut reader).await.unwrap();
    sqlx::query(large)
        .fetch_one(&mut *transaction)
        .await
        .unwrap();
    insert(&mut *transaction, "own").await.unwrap();
    transaction.commit().await.unwrap();

    let status = follower.status(Duration::from_mins(1)).unwrap();
    assert!(status["reads"]["fresh"].as_u64() > Some(0));
}

#[tokio::test]
async fn failover_ends_a_transaction_and_the_pool_goes_on() {
    let cluster = TestCluster::start().unwrap();
    let pool = DqlitePool::connect(&cluster.url("app")).await.unwrap();
    pool.execute("CREATE TABLE t (id INTEGER PRIMARY KEY, name)")
        .await
        .unwrap();
    let mut plain = DqliteConnection::connect(&cluster.url("app"))
        .await
        .unwrap();
    plain.execute("BEGIN; SELECT * FROM t").await.unwrap();
    let mut transaction = pool.begin().await.unwrap();
    insert(&mut *transaction, "lost").await.unwrap();

    let killed = cluster.kill_leader().unwrap();
    // No statement of a lost transaction may commit on its own.
    for _ in 0..2 {
        insert(&mut *transaction, "lost").await.unwrap_err();
        insert(&mut plain, "lost").await.unwrap_err();
    }
    let error = transaction.commit().await.unwrap_err();
    assert_ne!(outcome(&error).unwrap(), Outcome::Unknown, "{error}");
    plain.execute("ROLLBACK").await.unwrap();
    insert(&pool, "pool").await.unwrap();
    insert(&mut plain, "plain").await.unwrap();
    killed.start().unwrap();
    cluster.kill_leader().unwrap();
    assert_eq!(names(&pool).await, ["pool", "plain"]);
}

#[tokio::test]
async fn first_row_of_a_write_is_that_of_a_commit() {
    let (_node, pool) = start().await;
    let many = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 5000) \
                INSERT INTO t (rowid) SELECT NULL FROM n RETURNING rowid, zeroblob(1000)";
    let script = "BEGIN; INSERT INTO t DEFAULT VALUES RETURNING rowid; COMMIT";

    for (sql, stored) in [(many, 5000), (script, 5001)] {
        let id: i64 = sqlx::query_scalar(sql).fetch_one(&pool).await.unwrap();

        let found = sqlx::query_as("SELECT count(*), sum(rowid = ?) FROM t").bind(id);
        let found: (i64, i64) = found.fetch_one(&pool).await.unwrap();
        assert_eq!(found, (stored, 1), "{sql}");
    }
}
