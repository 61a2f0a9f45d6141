//! Transactions that lock rows, in the runs of [`yielding`](super::yielding).
//!
//! Each one reads the tip under a turn of the write lock, may append a row, and is parked. Others
//! commit meanwhile, and leaderships end.
//!
//! | a transaction | must |
//! |---|---|
//! | ends a statement | not wait for a commit in flight |
//! | commits | have its row in the log, also if it has had to write the row again |
//! | ends without an error | have read a row that is never lost |

use std::time::Instant;

use dqlite_store::rusqlite::{OptionalExtension as _, Result};
use dqlite_store::{Connection, LockMark, LockMode, RowLock, Turn};

use super::clients::{APPEND, LAST_ROW, as_row};
use super::history::Row;

pub(super) struct Parked {
    pub(super) connection: Connection,
    pub(super) read: Option<Row>,
    pub(super) written: Option<Row>,
}

impl Parked {
    /// Runs the first statement, which appends this value if there is one. `None` after a failure.
    pub(super) fn begin(connection: Connection, name: u64, value: Option<i64>) -> Option<Self> {
        connection.sqlite().execute_batch("BEGIN").expect("no I/O");
        connection.begin_parking();
        connection.take_turn(Turn::Write, Instant::now()).ok()?;

        begin_again(&connection).ok()?;
        let read = last_row(&connection).ok()?;
        let written = value.map(|it| append(&connection, it)).transpose().ok()?;
        let mode = LockMode::Update;
        (connection.row_locks()?).keep(&[RowLock { name, mode }], Vec::new());

        let mut ending = connection.end_statement(true);
        assert!(ending.poll(), "a statement waits for a commit in flight");
        connection.wait(ending).ok()?;
        assert!(
            !connection.is_writing(),
            "a parked transaction has the lock"
        );
        Some(Self {
            connection,
            read,
            written,
        })
    }

    /// Lets SQLite commit, and frees the row. `None` after a failure.
    pub(super) fn commit(mut self) -> Option<Self> {
        let connection = &self.connection;
        let mut end = "ROLLBACK";
        if let Some((_, value)) = self.written {
            connection.take_turn(Turn::Commit, Instant::now()).ok()?;
            if !connection.continues_tip() {
                begin_again(connection).ok()?;
                self.written = Some(append(connection, value).ok()?);
            }
            end = "COMMIT";
        }

        connection.sqlite().execute_batch(end).ok()?;
        connection.row_locks()?.release_after(LockMark::default());
        Some(self)
    }
}

pub(super) fn last_row(connection: &Connection) -> Result<Option<Row>> {
    let sqlite = connection.sqlite();
    sqlite.query_row(LAST_ROW, [], as_row).optional()
}

fn begin_again(connection: &Connection) -> Result<()> {
    let sqlite = connection.sqlite();
    sqlite.execute_batch("ROLLBACK; BEGIN IMMEDIATE")
}

fn append(connection: &Connection, value: i64) -> Result<Row> {
    connection.sqlite().execute(APPEND, [value])?;
    Ok((connection.sqlite().last_insert_rowid(), value))
}
