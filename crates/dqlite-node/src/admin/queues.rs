//! Counts the jobs in the queues of this node's databases, for the console and the metrics.

use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use dqlite_client::coordination::queue::statistics;
use dqlite_proto::Value as Column;
use dqlite_store::rusqlite::types::{Value as SqlValue, ValueRef};
use dqlite_store::rusqlite::{self, Row, params_from_iter};
use dqlite_store::{Access, Connection, Interrupt, Store, THREAD_STACK_BYTES};
use serde_json::{Value, json};
use tokio::sync::oneshot;

/// The queues of a database are left out if their count takes longer.
const DATABASE_TIMEOUT: Duration = Duration::from_secs(10);
const MAX_QUEUES: usize = 500;

struct Deadline(Instant);

impl Interrupt for Deadline {
    fn is_requested(&self) -> bool {
        Instant::now() >= self.0
    }
}

/// Returns a list of the queues. The count has a thread of its own, for the stack that SQL needs.
pub(super) async fn count(store: Arc<Store>, databases: Vec<String>) -> Option<Value> {
    let (sender, counted) = oneshot::channel();
    let thread = thread::Builder::new()
        .name("dqlite-queues".to_owned())
        .stack_size(THREAD_STACK_BYTES);
    let work = move || {
        // Most databases have no table of jobs, which is an error here.
        let queues = databases.iter().filter_map(|name| queues_of(&store, name));
        sender.send(queues.flatten().take(MAX_QUEUES).collect())
    };
    thread.spawn(work).ok()?;
    counted.await.ok()
}

fn queues_of(store: &Store, database: &str) -> Option<Vec<Value>> {
    let deadline = Arc::new(Deadline(Instant::now() + DATABASE_TIMEOUT));
    let connection = Connection::open(store, database, Access::ReadOnly, Duration::ZERO, deadline);
    let connection = connection.ok()?;
    let query = || -> rusqlite::Result<Vec<Value>> {
        let (sql, params) = statistics::query(&schedules(connection.sqlite())?);
        let params = params_from_iter(params.into_iter().map(to_sql));
        let mut statement = connection.sqlite().prepare(&sql)?;
        statement
            .query_map(params, |row| describe(database, row))?
            .collect()
    };
    let queues = connection.limit(false, || query().map_err(drop), |_, _| ());
    connection.finish_statement(queues.is_ok()).ok()?;
    queues.ok()
}

/// Returns the rows of [`statistics::SCHEDULES`]. The oldest tables of jobs have none.
fn schedules(sqlite: &rusqlite::Connection) -> rusqlite::Result<Vec<Vec<Column>>> {
    let mut versions = statistics::SCHEDULES.iter();
    let Some(mut statement) = versions.find_map(|sql| sqlite.prepare(sql).ok()) else {
        return Ok(Vec::new());
    };

    let count = statement.column_count();
    let columns = |row: &Row<'_>| (0..count).map(|at| row.get_ref(at).map(from_sql)).collect();
    statement.query_map((), columns)?.collect()
}

/// The statistics use only integers and texts.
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

fn describe(database: &str, row: &Row<'_>) -> rusqlite::Result<Value> {
    let mut queue = json!({ "database": database, "queue": row.get::<_, String>(0)? });
    for (column, name) in row.as_ref().column_names().enumerate().skip(1) {
        queue[name] = row.get::<_, Option<i64>>(column)?.into();
    }
    Ok(queue)
}
