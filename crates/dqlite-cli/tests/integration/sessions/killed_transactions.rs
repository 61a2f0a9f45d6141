//! The Rust client repeats no transaction that an administrator has ended.

#![expect(clippy::unwrap_used, reason = "helpers of tests fail by panicking")]

use dqlite::blocking::{Admin, Connection, Transaction};
use dqlite::{Config, Error, FailureKind, Result};
use dqlite_testkit::Cluster;

const EXECUTABLE: &str = env!("CARGO_BIN_EXE_dqlite");
const INSERT: &str = "INSERT INTO t VALUES (1)";

type Step = fn(&mut Transaction<'_>) -> Result<()>;

fn start() -> (Cluster, Admin, Connection) {
    let cluster = Cluster::start(EXECUTABLE.as_ref(), 1).unwrap();
    let config = Config::parse(&format!("{}/app", cluster.address(0))).unwrap();
    let mut connection = Connection::open(&config).unwrap();
    connection.execute("CREATE TABLE t (x)", ()).unwrap();
    (cluster, Admin::new(&config), connection)
}

fn kill(cluster: &Cluster, admin: &Admin) {
    let address = cluster.address(0);
    let sessions = admin.sessions_from(&address).unwrap();
    let session = sessions.iter().find(|it| it.database == "app").unwrap();
    admin.end_session(&address, session.id, true).unwrap();
}

fn assert_killed(error: &Error) {
    assert_eq!(error.failure_kind(), Some(FailureKind::Killed), "{error}");
    assert!(!error.is_retryable(), "{error}");
}

fn count(connection: &mut Connection) -> i64 {
    let sql = "SELECT count(*) FROM t";
    connection.query_scalar(sql, ()).unwrap()
}

#[test]
fn killed_transaction_runs_once() {
    let (cluster, admin, mut connection) = start();
    let steps: [Step; 4] = [
        |_| Ok(()),
        |it| it.execute(INSERT, ()).map(drop),
        |it| it.execute_many(INSERT, [(), ()]).map(drop),
        |it| {
            assert!(!it.execute(INSERT, ()).unwrap_err().is_retryable());
            assert!(!it.execute(INSERT, ()).unwrap_err().is_retryable());
            Ok(())
        },
    ];

    for step in steps {
        let mut runs = 0;
        let result = connection.with_transaction(|transaction| {
            transaction.execute(INSERT, ())?;
            runs += 1;
            if runs == 1 {
                kill(&cluster, &admin);
            }
            step(transaction)
        });

        assert_killed(&result.unwrap_err());
        assert_eq!((runs, count(&mut connection)), (1, 0));
    }
}

#[test]
fn killed_transaction_of_sql_fails_until_its_rollback() {
    let (cluster, admin, mut connection) = start();
    connection.execute("BEGIN", ()).unwrap();
    kill(&cluster, &admin);

    assert_killed(&connection.execute(INSERT, ()).unwrap_err());
    assert_killed(&connection.execute(INSERT, ()).unwrap_err());
    connection.execute("ROLLBACK", ()).unwrap();
    assert_eq!(count(&mut connection), 0);
}

#[test]
fn kill_outside_a_transaction_fails_no_statement() {
    let (cluster, admin, mut connection) = start();
    kill(&cluster, &admin);

    connection.execute(INSERT, ()).unwrap();
    assert_eq!(count(&mut connection), 1);
}
