//! Reads the tables of jobs and leases in this node's copy of its databases.

use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use dqlite_client::internal::coordination::calls::Trouble;
use dqlite_proto::Value as Column;
use dqlite_store::rusqlite::types::{Value as SqlValue, ValueRef};
use dqlite_store::rusqlite::{self, Row, Statement, params_from_iter};
use dqlite_store::{Access, Connection, Interrupt, Store, THREAD_STACK_BYTES};
use serde_json::{Value, json};
use tokio::sync::oneshot;

/// A database is left out if its queries take longer.
const DATABASE_TIMEOUT: Duration = Duration::from_secs(10);
/// A reader works for at most this part of the time.
const TIME_PARTS: u32 = 50;

/// A read-only connection to one database.
pub(super) struct Reader<'a> {
    database: &'a str,
    sqlite: &'a rusqlite::Connection,
}

/// Runs `work` on a thread of its own, for the stack that SQL needs.
pub(super) async fn on_thread<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Option<T> {
    let (sender, result) = oneshot::channel();
    let thread = thread::Builder::new()
        .name("dqlite-queues".to_owned())
        .stack_size(THREAD_STACK_BYTES);
    thread.spawn(move || sender.send(work())).ok()?;
    result.await.ok()
}

/// Returns the pause after work that took this long.
pub(super) fn pause_after(work: Duration, at_least: Duration) -> Duration {
    at_least.max(work * TIME_PARTS)
}

/// Returns the result of `queries`; `None` after an error or the timeout.
pub(super) fn read<T>(
    store: &Store,
    database: &str,
    queries: impl Fn(&Reader<'_>) -> rusqlite::Result<T>,
) -> Option<T> {
    let deadline = Arc::new(Deadline(Instant::now() + DATABASE_TIMEOUT));
    let connection = Connection::open(store, database, Access::ReadOnly, Duration::ZERO, deadline);
    let connection = connection.ok()?;
    let reader = Reader {
        database,
        sqlite: connection.sqlite(),
    };

    let result = connection.limit(false, || queries(&reader).map_err(drop), |_, _| ());
    connection.finish_statement(result.is_ok()).ok()?;
    result.ok()
}

impl Reader<'_> {
    /// Returns the rows of a query of integers and texts.
    pub(super) fn rows(&self, versions: &[&str]) -> rusqlite::Result<Vec<Vec<Column>>> {
        let Some(mut statement) = self.prepare(versions)? else {
            return Ok(Vec::new());
        };

        let count = statement.column_count();
        let columns = |row: &Row<'_>| (0..count).map(|at| row.get_ref(at).map(from_sql)).collect();
        statement.query_map((), columns)?.collect()
    }

    /// Returns the first `limit` rows of a query as objects, each with the name of the database.
    pub(super) fn objects(
        &self,
        versions: &[impl AsRef<str>],
        params: Vec<Column>,
        limit: usize,
    ) -> rusqlite::Result<Vec<Value>> {
        let Some(mut statement) = self.prepare(versions)? else {
            return Ok(Vec::new());
        };

        let params = params_from_iter(params.into_iter().map(to_sql));
        let objects = statement.query_map(params, |row| self.object(row))?;
        objects.take(limit).collect()
    }

    /// Prepares the first version of a query that fits the tables. Most databases have none.
    fn prepare(&self, versions: &[impl AsRef<str>]) -> rusqlite::Result<Option<Statement<'_>>> {
        for sql in versions {
            match self.sqlite.prepare(sql.as_ref()) {
                Err(error) if Trouble::of_schema(&error.to_string()).is_some() => {}
                prepared => return prepared.map(Some),
            }
        }
        Ok(None)
    }

    fn object(&self, row: &Row<'_>) -> rusqlite::Result<Value> {
        let mut object = json!({ "database": self.database });
        for (column, name) in row.as_ref().column_names().enumerate() {
            object[name] = match row.get_ref(column)? {
                ValueRef::Integer(number) => number.into(),
                ValueRef::Real(number) => number.into(),
                ValueRef::Text(text) => String::from_utf8_lossy(text).into(),
                ValueRef::Null | ValueRef::Blob(_) => Value::Null,
            };
        }
        Ok(object)
    }
}

struct Deadline(Instant);

impl Interrupt for Deadline {
    fn is_requested(&self) -> bool {
        Instant::now() >= self.0
    }
}

fn from_sql(value: ValueRef<'_>) -> Column {
    match value {
        ValueRef::Integer(number) => Column::Integer(number),
        ValueRef::Text(text) => Column::Text(String::from_utf8_lossy(text).into_owned()),
        _ => Column::Null,
    }
}

fn to_sql(value: Column) -> SqlValue {
    match value {
        Column::Integer(number) => SqlValue::Integer(number),
        Column::Text(text) => SqlValue::Text(text),
        _ => SqlValue::Null,
    }
}
