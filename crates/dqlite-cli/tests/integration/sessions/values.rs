//! Values and sizes that an upstream server changes or does not survive.

#![expect(
    clippy::unwrap_used,
    reason = "helpers of tests fail by panicking, too"
)]

use dqlite::Node;
use dqlite::proto::{Value, ValueRef};
use dqlite_client::blocking::Connection;
use dqlite_client::{Address, Config};
use dqlite_testkit::ports;
use tempfile::TempDir;

const EXECUTABLE: &str = env!("CARGO_BIN_EXE_dqlite");

/// A node, its process id, and a connection.
struct Served {
    connection: Connection,
    node: Node,
    _directory: TempDir,
}

impl Served {
    fn start() -> Self {
        let directory = TempDir::new().unwrap();
        let address = ports::free_address().unwrap();
        let node = Node::builder(address.clone(), directory.path().join("node"))
            .executable(EXECUTABLE)
            .start()
            .unwrap();
        let config = Config::new([Address::parse(&address).unwrap()]);
        let connection = Connection::open(&config).unwrap();
        Self {
            connection,
            node,
            _directory: directory,
        }
    }

    fn run(&mut self, sql: &str) {
        self.connection.execute(sql, ()).unwrap();
    }

    fn cells(&mut self, sql: &str) -> Vec<Value> {
        let rows = self.connection.query(sql, ()).unwrap();
        let cells = |row: &dqlite::Row| -> Vec<Value> {
            (0..row.len())
                .map(|at| row.get_ref(at).unwrap().to_owned())
                .collect()
        };
        rows.iter().flat_map(cells).collect()
    }

    /// Checks that the same process still reads and writes.
    fn assert_unharmed(mut self, pid: Option<u32>) {
        self.run("CREATE TABLE after(v)");
        self.run("INSERT INTO after(v) VALUES (1)");
        assert_eq!(self.cells("SELECT v FROM after"), [Value::Integer(1)]);
        assert_eq!(self.node.pid(), pid);
        self.node.stop().unwrap();
    }
}

#[test]
fn values_keep_their_actual_type() {
    let mut served = Served::start();
    let pid = served.node.pid();
    served.run("CREATE TABLE b(b BOOLEAN, d DATETIME)");
    served.run("CREATE VIEW w AS SELECT b AS z FROM b");
    for misfit in ["'yes'", "0.5", "x'00'"] {
        served.run(&format!("INSERT INTO b(b) VALUES ({misfit})"));
    }
    let misfits = [
        Value::Text("yes".into()),
        Value::Float(0.5),
        Value::Blob(vec![0]),
    ];
    assert_eq!(served.cells("SELECT b FROM b ORDER BY rowid"), misfits);
    assert_eq!(served.cells("SELECT z FROM w"), misfits);
    served.run("DELETE FROM b");
    for misfit in ["1.5", "x'00'"] {
        served.run(&format!("INSERT INTO b(d) VALUES ({misfit})"));
    }
    let misfits = [Value::Float(1.5), Value::Blob(vec![0])];
    assert_eq!(served.cells("SELECT d FROM b ORDER BY rowid"), misfits);
    served.assert_unharmed(pid);
}

#[test]
fn null_and_matching_values_are_unchanged() {
    let mut served = Served::start();
    let pid = served.node.pid();
    served.run("CREATE TABLE n(b BOOLEAN, d DATE, t DATETIME, s TIMESTAMP)");
    served.run("INSERT INTO n VALUES (NULL, NULL, NULL, NULL)");
    assert_eq!(served.cells("SELECT * FROM n"), vec![Value::Null; 4]);
    served.run("DELETE FROM n");
    served.run("INSERT INTO n VALUES (1, 86400, '2024-01-02', 7)");
    assert_eq!(
        served.cells("SELECT * FROM n"),
        [
            Value::Boolean(1),
            Value::UnixTime(86400),
            Value::Iso8601("2024-01-02".into()),
            Value::UnixTime(7),
        ]
    );
    served.assert_unharmed(pid);
}

#[test]
fn wide_rows_fit_into_reply() {
    let mut served = Served::start();
    let pid = served.node.pid();
    let columns = |count: usize| {
        (0..count)
            .map(|i| i.to_string())
            .collect::<Vec<_>>()
            .join(",")
    };
    let names: Vec<_> = (0..500).map(|i| format!("c{i}")).collect();
    served.run(&format!("CREATE TABLE wide({})", names.join(",")));
    for _ in 0..20 {
        served.run(&format!("INSERT INTO wide VALUES ({})", columns(500)));
    }
    for _ in 0..25 {
        let rows = served.connection.query("SELECT * FROM wide", ()).unwrap();
        assert_eq!(rows.len(), 20);
        for row in &rows {
            assert_eq!(row.len(), 500);
            assert_eq!(row.get_ref(499).unwrap(), ValueRef::Integer(499));
        }
    }
    // The smallest width that always crashes an upstream node.
    let sure = format!("SELECT {}", columns(508));
    for _ in 0..25 {
        assert_eq!(served.cells(&sure).last(), Some(&Value::Integer(507)));
    }
    served.assert_unharmed(pid);
}

#[test]
fn long_tier_transaction_that_grows_inside_sqlite_may_exceed_an_entry() {
    let mut served = Served::start();
    served.run("CREATE TABLE t (a)");
    let mut transaction = served.connection.transaction().unwrap();
    transaction
        .execute(
            "WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 430)
             INSERT INTO t SELECT zeroblob(1000000) FROM n",
            (),
        )
        .unwrap();
    let bytes = transaction.query_scalar::<i64>("SELECT sum(length(a)) FROM t", ());
    assert_eq!(bytes.unwrap(), 430_000_000);

    transaction.rollback().unwrap();
    served.run("INSERT INTO t VALUES (1)");
    assert_eq!(served.cells("SELECT count(*) FROM t"), [Value::Integer(1)]);
}
