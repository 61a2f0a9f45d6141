//! Closures of the Rust client as SQL functions, and text that the standard protocol cannot carry.

use std::time::Duration;

use dqlite::function::{Aggregate, Arguments, FunctionResult, WindowAggregate};
use dqlite::proto::ValueRef;
use dqlite::{Config, ErrorKind, ToParam, blocking};
use dqlite_testkit::Cluster;

const EXECUTABLE: &str = env!("CARGO_BIN_EXE_dqlite");
const ENDLESS: &str = "WITH RECURSIVE c (n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM c) \
                       SELECT sum(twice(n)) FROM c";
const SHORT: Duration = Duration::from_millis(50);

#[derive(Default)]
struct Sum(i64);

impl Aggregate for Sum {
    type Output = i64;

    fn step(&mut self, arguments: Arguments<'_>) -> FunctionResult<()> {
        self.0 += arguments.get::<i64>(0)?;
        Ok(())
    }

    fn value(&mut self) -> FunctionResult<i64> {
        Ok(self.0)
    }
}

impl WindowAggregate for Sum {
    fn inverse(&mut self, arguments: Arguments<'_>) -> FunctionResult<()> {
        self.0 -= arguments.get::<i64>(0)?;
        Ok(())
    }
}

struct RawText(&'static [u8]);

impl ToParam for RawText {
    fn to_param(&self) -> dqlite::Result<dqlite::convert::Bound<'_>> {
        Ok(ValueRef::Text(self.0).into())
    }
}

fn twice(arguments: Arguments<'_>) -> FunctionResult<i64> {
    Ok(2 * arguments.get::<i64>(0)?)
}

#[expect(clippy::unwrap_used, reason = "helpers of tests fail by panicking")]
fn start() -> (Cluster, Config) {
    let cluster = Cluster::start(EXECUTABLE.as_ref(), 1).unwrap();
    let config = Config::parse(&cluster.addresses().join(",")).unwrap();
    (cluster, config.with_database("app"))
}

#[test]
fn closures_answer_statements_and_survive_a_reconnect() {
    let (_cluster, config) = start();
    let mut db = blocking::Connection::open(&config).unwrap();
    db.create_function("twice", 1, twice).unwrap();
    db.create_window_function("own", 1, Sum::default).unwrap();
    db.create_collation("back", |a, b| b.cmp(a)).unwrap();
    db.create_function::<i64>("panics", 0, |_| panic!("expected"))
        .unwrap();
    db.execute("CREATE TABLE t (a, b)", ()).unwrap();
    let rows = [(1, "x"), (2, "z"), (3, "y")];
    db.execute_many("INSERT INTO t VALUES (twice(?), ?)", rows)
        .unwrap();
    db.reconnect().unwrap();

    let sql = "SELECT own(a) OVER (ORDER BY b COLLATE back ROWS 1 PRECEDING) FROM t";
    assert_eq!(db.query_as::<(i64,)>(sql, ()).unwrap(), [(4,), (10,), (8,)]);
    let sql = "SELECT own(a) FROM t WHERE 0";
    assert_eq!(db.query_as::<(i64,)>(sql, ()).unwrap(), [(0,)]);
    let late = db.within(SHORT).query(ENDLESS, ()).unwrap_err();
    assert_eq!(late.kind(), ErrorKind::Timeout);

    db.remove_function("own", 1).unwrap();
    for (sql, why) in [
        ("SELECT twice(NULL)", "twice has failed: argument 0 holds"),
        ("SELECT panics()", "panics has panicked"),
        ("SELECT own(1)", "no such function"),
    ] {
        let error = db.query(sql, ()).unwrap_err().to_string();
        assert!(error.contains(why), "{error}");
    }
}

#[tokio::test]
async fn a_dropped_statement_makes_no_more_calls_and_text_arrives_whole() {
    let (_cluster, config) = start();
    let mut db = dqlite::connect(&config).await.unwrap();
    db.create_function("twice", 1, twice).unwrap();
    let endless = tokio::time::timeout(SHORT, db.query(ENDLESS, ()));
    endless.await.unwrap_err();

    let params = ("a\0b", RawText(b"\xff\0"));
    let row = db.query_one("SELECT ?, ?, twice(4)", params).await.unwrap();
    assert_eq!(row.get::<String>(0).unwrap(), "a\0b");
    assert_eq!(row.get_ref(1).unwrap(), ValueRef::Text(b"\xff\0"));
    assert_eq!(row.get::<i64>(2).unwrap(), 8);
}
