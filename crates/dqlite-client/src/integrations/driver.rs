//! What the sqlx driver needs beyond [`Connection`]: transactions that borrow nothing, and one call
//! for rows and counts. Level 0 is the transaction, and each further level a savepoint.

use std::vec;

use crate::clock;
use crate::config::Config;
use crate::connection::shared::Stream;
use crate::connection::tokio::{Connection, connect};
use crate::error::Result;
use crate::statement::params::Params;
use crate::statement::transaction_state::Behavior;
use crate::types::row::Row;

pub use super::may_pass;
pub use super::migration_lease::{RunningMigration, take_migration_lease};

/// A connection whose caller counts the levels of its transaction.
#[derive(Debug)]
pub struct Session(Connection);

/// A write that has ended, or a read that has its first rows. Pass it to [`Session::read`].
#[derive(Debug)]
pub struct Answer {
    /// The number of changed rows; 0 for a read.
    pub rows_affected: u64,
    /// The rowid that the write has reported.
    pub last_row_id: Option<i64>,
    rows: vec::IntoIter<Row>,
    rest: Option<Box<Stream>>,
}

/// Reads the rows of an answer. Dropping it ends the query.
#[derive(Debug)]
pub struct Reading<'a> {
    session: &'a mut Session,
    answer: &'a mut Answer,
}

impl Session {
    /// Connects to the cluster.
    pub async fn open(config: &Config) -> Result<Self> {
        connect(config).await.map(Self)
    }

    /// The connection, for all other calls.
    pub const fn connection(&mut self) -> &mut Connection {
        &mut self.0
    }

    /// Returns true inside a transaction that a SQL statement has begun.
    pub fn has_sql_transaction(&self) -> bool {
        self.0.has_sql_transaction()
    }

    /// Runs a write to its end, or a read until its first rows.
    pub async fn start(&mut self, sql: &str, params: impl Params) -> Result<Answer> {
        let core = &mut self.0.core;
        let plan = core.plan(sql, params)?;
        if plan.is_read() {
            let mut stream = core.stream(plan).await?;
            let first = core.next_chunk(&mut stream).await?;
            return Ok(Answer {
                rows_affected: 0,
                last_row_id: None,
                rows: first.rows.into_iter(),
                rest: (!stream.has_ended()).then(|| Box::new(stream)),
            });
        }

        let result = Box::pin(core.run(plan)).await?;
        Ok(Answer {
            rows_affected: result.done.rows_affected,
            last_row_id: result.last_row_id.or(core.reported_row_id()),
            rows: result.rows.into_iter(),
            rest: None,
        })
    }

    /// Begins to read the rows of an answer.
    pub const fn read<'a>(&'a mut self, answer: &'a mut Answer) -> Reading<'a> {
        let session = self;
        Reading { session, answer }
    }

    /// Begins a transaction.
    pub async fn begin(&mut self, behavior: Behavior) -> Result<()> {
        self.0.core.begin(behavior).await
    }

    /// Begins a concurrent transaction.
    pub async fn begin_concurrent(&mut self) -> Result<()> {
        self.0
            .core
            .begin_with(dqlite_proto::sql::BEGIN_CONCURRENT)
            .await
    }

    /// Begins a transaction that locks rows.
    pub async fn begin_read_committed(&mut self) -> Result<()> {
        let begin = dqlite_proto::sql::BEGIN_READ_COMMITTED;
        self.0.core.begin_with(begin).await
    }

    /// Creates the savepoint of the next level.
    pub async fn save(&mut self) -> Result<()> {
        self.0.core.save().await.map(drop)
    }

    /// Commits the transaction, or releases a savepoint.
    pub async fn commit(&mut self, level: usize) -> Result<()> {
        match savepoint(level) {
            0 => self.0.core.commit().await,
            number => self.0.core.release(number).await,
        }
    }

    /// Rolls a level back.
    pub async fn roll_back(&mut self, level: usize) -> Result<()> {
        match savepoint(level) {
            0 => self.0.core.rollback().await,
            number => self.0.core.roll_back_to(number).await,
        }
    }

    /// Rolls a level back without waiting.
    pub fn schedule_rollback(&mut self, level: usize) {
        self.0.core.schedule_rollback(savepoint(level));
    }

    /// Returns true if the session is not lost, and no dropped call has left anything to do.
    pub fn is_settled(&self) -> bool {
        self.0.core.is_settled()
    }

    /// Finishes what dropped calls have left. Fails if the session has ended.
    pub async fn settle(&mut self) -> Result<()> {
        let deadline = clock::after(self.0.core.config.timeout);
        self.0.core.finish_dropped(deadline).await
    }
}

impl Reading<'_> {
    /// Returns the next row; `None` after the last one.
    pub async fn next_row(&mut self) -> Result<Option<Row>> {
        loop {
            if let Some(row) = self.answer.rows.next() {
                return Ok(Some(row));
            }
            let Some(stream) = self.answer.rest.as_mut().filter(|it| !it.has_ended()) else {
                return Ok(None);
            };
            let chunk = Box::pin(self.session.0.core.next_chunk(stream)).await?;
            self.answer.rows = chunk.rows.into_iter();
        }
    }
}

impl Drop for Reading<'_> {
    fn drop(&mut self) {
        if let Some(stream) = &self.answer.rest {
            self.session.0.core.detach(stream);
        }
    }
}

fn savepoint(level: usize) -> u32 {
    level.try_into().unwrap_or(u32::MAX)
}
