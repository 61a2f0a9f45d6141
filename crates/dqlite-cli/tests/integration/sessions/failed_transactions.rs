//! Each kind of error at each position: a failed transaction is never committed in part.

#![expect(clippy::unwrap_used, reason = "helpers of tests fail by panicking")]

use dqlite::blocking::Connection;
use dqlite::{Batch, Config, Error, Outcome, Policy};
use dqlite_proto::{Code, Failure, ParamsRef, Request};
use dqlite_testkit::Cluster;
use dqlite_testkit::raw_client::{Answer, RawClient};
use dqlite_testkit::stock_cluster::{StockNode, StockOptions};

const EXECUTABLE: &str = env!("CARGO_BIN_EXE_dqlite");
const SCHEMA: &str = "
    CREATE TABLE t (id, fault CHECK (fault <> 'check'));
    CREATE TABLE side (id INTEGER PRIMARY KEY ON CONFLICT ROLLBACK, data);
    INSERT INTO side VALUES (1, NULL);
    CREATE VIEW endless AS WITH RECURSIVE c (n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM c)
        SELECT n FROM c;
    CREATE TRIGGER inject BEFORE INSERT ON t WHEN new.fault <> '' BEGIN
        SELECT CASE new.fault
            WHEN 'fail' THEN RAISE(FAIL, 'failed')
            WHEN 'raise' THEN RAISE(ROLLBACK, 'raised')
            WHEN 'json' THEN json(new.fault)
            WHEN 'big' THEN zeroblob(new.id + 2000000000)
        END;
        INSERT INTO side SELECT 1, NULL WHERE new.fault = 'conflict';
        INSERT INTO side SELECT 'text', NULL WHERE new.fault = 'mismatch';
        INSERT INTO side SELECT NULL, zeroblob(100000) FROM endless WHERE new.fault = 'memory';
    END;";
const INSERT: &str = "INSERT INTO t VALUES (?, ?)";
const ROWS: u32 = 3;

/// The faults that every server has, and their codes.
const FAULTS: [(&str, Code); 7] = [
    ("check", Code::CONSTRAINT),
    ("fail", Code::CONSTRAINT),
    ("mismatch", Code::MISMATCH),
    ("json", Code::ERROR),
    ("big", Code::TOOBIG),
    ("raise", Code::CONSTRAINT),
    ("conflict", Code::CONSTRAINT),
];
const ROLLING_BACK: [&str; 3] = ["raise", "conflict", "memory"];

#[derive(Clone, Copy, Debug, PartialEq)]
enum Call {
    Execute,
    Many,
    Batch,
}

#[derive(Clone, Copy, Debug)]
struct Case {
    call: Call,
    fault: &'static str,
    code: Code,
    position: u32,
}

impl Case {
    fn sets(self) -> impl Iterator<Item = (u32, &'static str)> {
        (0..ROWS).map(move |n| (n, if n == self.position { self.fault } else { "" }))
    }

    fn batch(self) -> Batch {
        let add = |batch: Batch, set| batch.statement(INSERT, set);
        self.sets().try_fold(Batch::new(), add).unwrap()
    }

    fn check_error(self, error: &Error) {
        let index = (self.call != Call::Execute).then_some(self.position.into());
        assert_eq!(
            (
                error.code().map(Code::primary),
                error.outcome(),
                error.index()
            ),
            (Some(self.code), Outcome::Refused, index),
            "{self:?}: {error}"
        );
    }

    fn run_alone(self, connection: &mut Connection) {
        self.check_error(&match self.call {
            Call::Execute => connection.execute(INSERT, (0, self.fault)).unwrap_err(),
            Call::Many => connection.execute_many(INSERT, self.sets()).unwrap_err(),
            Call::Batch => connection.run_batch(&self.batch()).unwrap_err(),
        });
        assert_eq!(take_rows(connection), [0; 0], "{self:?}");
    }

    /// The caller ignores all errors.
    fn run_in_transaction(self, connection: &mut Connection) {
        let survives = !ROLLING_BACK.contains(&self.fault);
        let mut transaction = connection.transaction().unwrap();
        for n in 0..self.position {
            transaction.execute(INSERT, (10 + n, "")).unwrap();
        }
        self.check_error(&match self.call {
            Call::Execute => transaction.execute(INSERT, (0, self.fault)).unwrap_err(),
            Call::Many => transaction.execute_many(INSERT, self.sets()).unwrap_err(),
            Call::Batch => transaction.run_batch(&self.batch()).unwrap_err(),
        });
        for n in self.position..ROWS - 1 {
            let later = transaction.execute(INSERT, (10 + n, ""));
            assert_eq!(later.is_ok(), survives, "{self:?}: {later:?}");
        }
        let committed = transaction.commit();
        // After `execute_many`, an upstream server reports only that the savepoint is gone.
        if let Err(error) = &committed
            && self.call != Call::Many
        {
            assert_eq!(error.code().map(Code::primary), Some(self.code), "{self:?}");
        }
        let outcome = committed.map_err(|error| error.outcome());
        let expected = if survives {
            (Ok(()), vec![10, 11])
        } else {
            (Err(Outcome::Refused), vec![])
        };
        assert_eq!((outcome, take_rows(connection)), expected, "{self:?}");
    }
}

fn open(address: &str) -> Connection {
    let config = Config::parse(address).unwrap().with_database("app");
    let mut connection = Connection::open(&config).unwrap();
    connection.execute_batch(SCHEMA).unwrap();
    connection
}

fn take_rows(connection: &mut Connection) -> Vec<u32> {
    let rows = connection
        .query("SELECT id FROM t ORDER BY id", ())
        .unwrap();
    connection.execute("DELETE FROM t", ()).unwrap();
    rows.iter().map(|row| row.get(0).unwrap()).collect()
}

fn inject(connection: &mut Connection, faults: &[(&'static str, Code)]) {
    for &(fault, code) in faults {
        for call in [Call::Execute, Call::Many, Call::Batch] {
            for position in 0..ROWS {
                let case = Case {
                    call,
                    fault,
                    code,
                    position,
                };
                case.run_alone(connection);
                case.run_in_transaction(connection);
            }
        }
    }
}

#[test]
fn long_tier_any_error_at_any_position_commits_all_or_nothing() {
    let cluster = Cluster::start_with(EXECUTABLE.as_ref(), 1, |node| {
        // With the page file, the endless insert would go on until the disk is full.
        node.memory_limit_bytes(100 << 20)
            .page_file_threshold_bytes(500 << 20)
    })
    .unwrap();
    let mut connection = open(&cluster.address(0));
    inject(&mut connection, &FAULTS);
    inject(&mut connection, &[("memory", Code::FULL)]);
}

#[test]
fn any_error_at_any_position_commits_all_or_nothing_on_an_upstream_node() {
    let node = StockNode::start(&StockOptions::default()).unwrap();
    inject(&mut open(&node.address), &FAULTS);
}

#[test]
fn ignored_error_in_a_savepoint_is_returned_by_each_commit() {
    let cluster = Cluster::start(EXECUTABLE.as_ref(), 1).unwrap();
    let mut connection = open(&cluster.address(0));
    let mut outer = connection.transaction().unwrap();
    outer.execute(INSERT, (1, "")).unwrap();

    let mut inner = outer.transaction().unwrap();
    let sets = [(2, "raise"), (3, "")];
    let first = inner.execute_many(INSERT, sets).unwrap_err();
    let expected = format!("{first} (this earlier error has rolled back the transaction)");

    assert_eq!(inner.commit().unwrap_err().to_string(), expected);
    assert_eq!(outer.commit().unwrap_err().to_string(), expected);
    assert_eq!(take_rows(&mut connection), [0; 0]);
}

#[test]
fn ignored_conflict_is_retried() {
    let cluster = Cluster::start(EXECUTABLE.as_ref(), 1).unwrap();
    let mut connection = open(&cluster.address(0));
    let config = Config::parse(&cluster.address(0)).unwrap();
    let mut other = Connection::open(&config.with_database("app")).unwrap();

    let mut attempts = 0;
    let committed = connection.with_transaction_as(&Policy::concurrent(), None, |transaction| {
        attempts += 1;
        transaction.query("SELECT id FROM t", ())?;
        transaction.execute(INSERT, (2, ""))?;
        if attempts == 1 {
            other.execute(INSERT, (1, ""))?;
            // A PRAGMA takes the write lock, which finds the conflict.
            transaction.query("PRAGMA user_version", ()).unwrap_err();
        }
        Ok::<_, Error>(())
    });

    committed.unwrap();
    assert_eq!((attempts, take_rows(&mut connection)), (2, vec![1, 2]));
}

#[test]
fn node_runs_nothing_of_an_aborted_transaction_until_its_client_ends_it() {
    let cluster = Cluster::start(EXECUTABLE.as_ref(), 1).unwrap();
    let mut connection = open(&cluster.address(0));
    let mut client = RawClient::open(&cluster.address(0), "app").unwrap();
    for end in [
        ("ROLLBACK", true),
        ("COMMIT", false),
        ("BEGIN; COMMIT", true),
    ] {
        let script = [
            ("INSERT INTO t VALUES (1, '')", true),
            ("BEGIN; INSERT INTO t VALUES (2, 'raise')", false),
            ("INSERT INTO t VALUES (1, '')", false),
            ("SAVEPOINT a", false),
            ("ROLLBACK TO a", false),
            ("BEGIN nonsense", false),
            ("PRAGMA query_only = 1", false),
            ("INSERT INTO t VALUES (3, '')", false),
            end,
            ("INSERT INTO t VALUES (4, '')", true),
        ];
        let params = ParamsRef::NONE;
        client
            .send(&script.map(|(sql, _)| Request::ExecSql { sql, params }))
            .unwrap();
        assert_eq!(
            script.map(|(sql, _)| (sql, client.answer().is_success())),
            script
        );
        assert_eq!(take_rows(&mut connection), [1, 4]);
    }
}

#[test]
fn conflict_is_retried_at_each_use_of_a_statement_that_cannot_be_prepared() {
    const VISIT: &str = "INSERT INTO visits VALUES (?)";
    let cluster = Cluster::start(EXECUTABLE.as_ref(), 1).unwrap();
    let mut other = open(&cluster.address(0));
    let config = Config::parse(&cluster.address(0)).unwrap();
    let config = config.with_database("app");

    for earlier_uses in 0..3 {
        let mut connection = Connection::open(&config).unwrap();
        other.execute("CREATE TABLE visits (name)", ()).unwrap();
        for _ in 0..earlier_uses {
            connection.execute(VISIT, ("Ada",)).unwrap();
        }
        other.execute("DROP TABLE visits", ()).unwrap();

        let mut codes = Vec::new();
        let policy = Policy::concurrent();
        let committed = connection.with_transaction_as(&policy, None, |transaction| {
            transaction.query("SELECT id FROM t", ())?;
            transaction.execute(INSERT, (2, ""))?;
            if codes.is_empty() {
                other.execute(INSERT, (1, ""))?;
            }
            codes.push(transaction.execute(VISIT, ("Ada",)).unwrap_err().code());
            Ok::<_, Error>(())
        });

        assert_eq!(codes, [Code::BUSY_SNAPSHOT, Code::ERROR].map(Some));
        committed.unwrap();
        assert_eq!(take_rows(&mut other), [1, 2]);
    }
}

/// Lets a PREPARE of `client` find a conflict, and returns that failure.
fn abort_by_prepare(client: &mut RawClient, other: &mut Connection) -> Failure {
    assert!(client.exec("BEGIN CONCURRENT").is_success());
    assert!(client.query("SELECT id FROM t").is_success());
    assert!(client.exec("INSERT INTO t VALUES (2, '')").is_success());
    other.execute(INSERT, (1, "")).unwrap();

    let conflict = failure_of(client.prepare("SELECT * FROM missing"));
    assert_eq!(conflict.code, Code::BUSY_SNAPSHOT);
    conflict
}

fn failure_of(answer: Answer) -> Failure {
    match answer {
        Answer::Failure(failure) => failure,
        other => panic!("no failure: {other}"),
    }
}

#[test]
fn statement_after_a_failed_prepare_gets_its_failure_and_later_ones_its_text() {
    let cluster = Cluster::start(EXECUTABLE.as_ref(), 1).unwrap();
    let mut other = open(&cluster.address(0));
    let mut client = RawClient::open(&cluster.address(0), "app").unwrap();
    let requests: [fn(&mut RawClient) -> Answer; 3] = [
        |client| client.exec("INSERT INTO t VALUES (3, '')"),
        |client| client.query("SELECT 1"),
        |client| {
            let statements = ParamsRef::NONE;
            client.send(&[Request::Batch { statements }]).unwrap();
            client.answer()
        },
    ];

    for first in requests {
        let conflict = abort_by_prepare(&mut client, &mut other);
        assert_eq!(failure_of(client.prepare("SELECT 1")), conflict);
        assert_eq!(failure_of(first(&mut client)), conflict);

        let mut later = requests.map(|request| request(&mut client)).to_vec();
        later.push(client.prepare("SELECT 1"));
        later.push(client.exec("COMMIT"));
        for refusal in later.into_iter().map(failure_of) {
            assert_eq!(refusal.code, Code::ERROR);
            assert!(refusal.message.contains(&conflict.to_string()), "{refusal}");
        }
        assert_eq!(take_rows(&mut other), [1]);
    }
}

#[test]
fn transaction_ends_directly_after_its_failed_prepare() {
    let cluster = Cluster::start(EXECUTABLE.as_ref(), 1).unwrap();
    let mut other = open(&cluster.address(0));
    let mut client = RawClient::open(&cluster.address(0), "app").unwrap();

    for end in ["ROLLBACK", "COMMIT", "BEGIN; COMMIT"] {
        let conflict = abort_by_prepare(&mut client, &mut other);
        // Some clients prepare each statement.
        assert!(client.prepare("ROLLBACK").is_success());

        let expected = (end == "COMMIT").then_some(conflict.code.0);
        assert_eq!(client.exec(end).code(), expected, "{end}");
        assert!(client.exec("INSERT INTO t VALUES (4, '')").is_success());
        assert_eq!(take_rows(&mut other), [1, 4]);
    }
}
