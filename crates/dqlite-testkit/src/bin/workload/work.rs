//! What the clients of the benchmarks do.

use std::error::Error;
use std::path::Path;
use std::time::Duration;

use clap::ValueEnum;
use dqlite::blocking::{Connection, Queue, Transaction};
use dqlite::{Batch, Config, Row, params};
use dqlite_proto::{Code, ValueRef};

use crate::Result;
use crate::http;
use crate::script::Script;

/// The table `point` has a row for each number up to this one.
pub(crate) const KEYS: i64 = 100_000;
/// All names in it begin with this.
const NAME: &[u8] = b"name ";
pub(crate) const POINT: &str = "SELECT id, name FROM point WHERE id = ?";
const ROWS: &str = "SELECT id, name FROM point";
pub(crate) const INSERT: &str = "INSERT INTO t (v) VALUES (?)";
pub(crate) const ORDER: &str = "INSERT INTO orders (customer) VALUES (?)";
pub(crate) const LONG_BATCH: usize = 100;

/// Does one piece of work with a key.
pub(crate) type Operation = Box<dyn FnMut(i64) -> Result<()> + Send>;

#[derive(Clone, Copy, Debug, ValueEnum)]
pub(crate) enum Work {
    /// Inserts one row.
    Insert,
    /// Inserts two related rows between BEGIN and COMMIT.
    Transaction,
    /// The same, but only the commit takes the write lock.
    Concurrent,
    /// The same, but with row locks.
    ReadCommitted,
    /// Inserts two related rows with one batch.
    Batch,
    /// Inserts 100 rows with one batch.
    LongBatch,
    /// Runs the statements of `--script`.
    Script,
    /// The same, but with row locks.
    ReadCommittedScript,
    /// Takes a job of the queue `bench`, and completes it.
    Job,
    /// Takes a job, and inserts one row in its transaction.
    JobTransaction,
    /// Reads one row by its key.
    Point,
    /// As `point`, with SQLite in this process.
    SqlitePoint,
    /// Changes one row by its key.
    Update,
    /// Reads 100,000 rows.
    Rows,
    /// As `rows`, with SQLite in this process.
    SqliteRows,
    /// As `insert`, over HTTP.
    HttpInsert,
    /// As `batch`, over HTTP.
    HttpBatch,
    /// As `long-batch`, over HTTP.
    HttpLongBatch,
    /// As `point`, over HTTP.
    HttpPoint,
}

impl Work {
    /// Connects one client. Its tables must exist.
    pub(crate) fn connect(self, target: &str, script: Option<&Path>) -> Result<Operation> {
        let open = || -> Result<Connection> { Ok(Connection::open(&Config::parse(target)?)?) };
        let remote = |once: fn(&mut Connection, i64) -> Result<()>| -> Result<Operation> {
            let mut connection = open()?;
            Ok(Box::new(move |key| once(&mut connection, key)))
        };
        match self {
            Self::HttpInsert => http::insert(target),
            Self::HttpBatch => http::batch(target),
            Self::HttpLongBatch => http::long_batch(target),
            Self::HttpPoint => http::point(target),
            Self::Insert => remote(insert),
            Self::Transaction => remote(|it, key| order(it.transaction()?, key)),
            Self::Concurrent => remote(|it, key| order(it.concurrent_transaction()?, key)),
            Self::ReadCommitted => remote(|it, key| order(it.read_committed_transaction()?, key)),
            Self::Batch => remote(batch),
            Self::LongBatch => remote(long_batch),
            Self::Script | Self::ReadCommittedScript => {
                let path = script.ok_or("this work needs --script")?;
                let script = Script::read(path, matches!(self, Self::ReadCommittedScript))?;
                let mut connection = open()?;
                Ok(Box::new(move |key| script.run(&mut connection, key)))
            }
            Self::Job | Self::JobTransaction => {
                let mut connection = open()?;
                let (mut queue, writes) = (connection.queue("bench"), !matches!(self, Self::Job));
                Ok(Box::new(move |_| job(&mut connection, &mut queue, writes)))
            }
            Self::Point => remote(point),
            Self::SqlitePoint => {
                let connection = rusqlite::Connection::open(target)?;
                Ok(Box::new(move |key| {
                    let id: i64 = connection.query_row(POINT, (key,), |row| row.get(0))?;
                    assert_eq!(id, key);
                    Ok(())
                }))
            }
            Self::Update => remote(update),
            Self::Rows => remote(rows),
            Self::SqliteRows => {
                let connection = rusqlite::Connection::open(target)?;
                // Like a node, it holds all pages in memory.
                connection.execute_batch("PRAGMA cache_size = -65536")?;
                Ok(Box::new(move |_| sqlite_rows(&connection)))
            }
        }
    }
}

/// Whether the operation was refused because another client writes.
pub(crate) fn is_busy(error: &(dyn Error + 'static)) -> bool {
    error.downcast_ref().and_then(dqlite::Error::code) == Some(Code::BUSY)
}

fn insert(connection: &mut Connection, key: i64) -> Result<()> {
    connection.execute(INSERT, (key,))?;
    Ok(())
}

fn update(connection: &mut Connection, key: i64) -> Result<()> {
    connection.execute("UPDATE point SET count = 1 - count WHERE id = ?", (key,))?;
    Ok(())
}

fn order(mut transaction: Transaction<'_>, key: i64) -> Result<()> {
    let order = transaction.execute(ORDER, (key,))?.last_insert_id;
    let line = "INSERT INTO lines (order_id, article) VALUES (?, ?)";
    transaction.execute(line, params![order, "tea"])?;
    Ok(transaction.commit()?)
}

fn batch(connection: &mut Connection, key: i64) -> Result<()> {
    let line = "INSERT INTO lines (order_id, article) VALUES (last_insert_rowid(), ?)";
    let batch = Batch::new().statement(ORDER, (key,))?;
    connection.run_batch(&batch.statement(line, ("tea",))?)?;
    Ok(())
}

fn long_batch(connection: &mut Connection, key: i64) -> Result<()> {
    let mut batch = Batch::new();
    for _ in 0..LONG_BATCH {
        batch = batch.statement(INSERT, (key,))?;
    }
    connection.run_batch(&batch)?;
    Ok(())
}

fn job(connection: &mut Connection, queue: &mut Queue, writes: bool) -> Result<()> {
    let job = queue.get(Duration::ZERO)?.ok_or("the queue is empty")?;
    if !writes {
        return Ok(job.complete(connection)?);
    }
    let key: i64 = job.payload()?;
    let mut transaction = job.transaction(connection)?;
    transaction.execute(INSERT, (key,))?;
    Ok(transaction.commit()?)
}

fn point(connection: &mut Connection, key: i64) -> Result<()> {
    let row = connection.query_one(POINT, (key,))?;
    assert_eq!(id_of(&row)?, key);
    Ok(())
}

fn rows(connection: &mut Connection, _: i64) -> Result<()> {
    let mut sum = 0;
    for row in connection.query_stream(ROWS, ())? {
        sum += id_of(&row?)?;
    }
    assert_eq!(sum, KEYS * (KEYS + 1) / 2);
    Ok(())
}

fn sqlite_rows(connection: &rusqlite::Connection) -> Result<()> {
    let mut statement = connection.prepare(ROWS)?;
    let (mut rows, mut sum) = (statement.query([])?, 0);
    while let Some(row) = rows.next()? {
        assert!(row.get_ref(1)?.as_bytes()?.starts_with(NAME));
        sum += row.get::<_, i64>(0)?;
    }
    assert_eq!(sum, KEYS * (KEYS + 1) / 2);
    Ok(())
}

/// Looks at both columns of a row of `point`, as the client of SQLite does.
fn id_of(row: &Row) -> Result<i64> {
    assert!(matches!(row.get_ref(1)?, ValueRef::Text(name) if name.starts_with(NAME)));
    Ok(row.get(0)?)
}
