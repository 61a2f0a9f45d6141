//! Blocking transactions.

use std::time::Duration;

use super::Rows;
use crate::connection::shared::driver::poll_ready;
use crate::connection::shared::{ConnectionCore, ConnectionHandle};
use crate::error::Result;
use crate::statement::batch::BatchResult;
use crate::statement::execution::{ExecResult, only_row, typed};
use crate::statement::params::Params;
use crate::transaction::batch::{Batch, QueryResult};
use crate::transaction_state::Behavior;
use crate::transport::nonblocking::Link;
use crate::types::from_row::FromRow;
use crate::types::row::Row;
use crate::types::value::FromValue;

/// A transaction, or a savepoint in one. If it is dropped without [`commit`](Self::commit), it is
/// rolled back.
///
/// ```no_run
/// # use dqlite_client::{blocking::Connection, Result};
/// # fn example(connection: &mut Connection) -> Result<()> {
/// let mut transaction = connection.transaction()?;
/// transaction.execute("DELETE FROM t", ())?;
/// let mut part = transaction.transaction()?;
/// part.execute("INSERT INTO t (name) VALUES ('two')", ())?;
/// part.rollback()?;
/// transaction.commit()?;
/// # Ok(()) }
/// ```
#[derive(Debug)]
pub struct Transaction<'c> {
    connection: ConnectionHandle<'c, Link>,
    /// The number of the savepoint; 0 for the transaction itself.
    number: u32,
    is_over: bool,
    /// The time limit of the next call.
    timeout: Option<Duration>,
}

impl<'c> Transaction<'c> {
    pub(crate) fn begin(
        mut connection: ConnectionHandle<'c, Link>,
        behavior: Behavior,
    ) -> Result<Self> {
        poll_ready(connection.begin(behavior))?;
        Ok(Self::of(connection))
    }

    /// Wraps the transaction that is already open.
    pub(crate) const fn of(connection: ConnectionHandle<'c, Link>) -> Self {
        Self {
            connection,
            number: 0,
            is_over: false,
            timeout: None,
        }
    }

    /// Drops this value without a rollback.
    pub(super) fn detach(mut self) {
        self.is_over = true;
    }

    /// The connection, with the time limit of the next call.
    fn core(&mut self) -> &mut ConnectionCore<Link> {
        if let Some(timeout) = self.timeout.take() {
            self.connection.within(timeout);
        }
        &mut self.connection
    }

    /// As [`Connection::execute`](super::Connection::execute).
    pub fn execute(&mut self, sql: &str, params: impl Params) -> Result<ExecResult> {
        let plan = self.core().plan(sql, params)?;
        Ok(poll_ready(self.core().run(plan))?.done)
    }

    /// As [`Connection::query`](super::Connection::query).
    pub fn query(&mut self, sql: &str, params: impl Params) -> Result<Vec<Row>> {
        let plan = self.core().plan(sql, params)?;
        Ok(poll_ready(self.core().run(plan))?.rows)
    }

    /// As [`Connection::query_opt`](super::Connection::query_opt).
    pub fn query_opt(&mut self, sql: &str, params: impl Params) -> Result<Option<Row>> {
        Ok(self.query(sql, params)?.into_iter().next())
    }

    /// As [`Connection::query_one`](super::Connection::query_one).
    pub fn query_one(&mut self, sql: &str, params: impl Params) -> Result<Row> {
        only_row(self.query_opt(sql, params)?)
    }

    /// As [`Connection::query_as`](super::Connection::query_as).
    pub fn query_as<T: FromRow>(&mut self, sql: &str, params: impl Params) -> Result<Vec<T>> {
        typed(&self.query(sql, params)?)
    }

    /// As [`Connection::query_one_as`](super::Connection::query_one_as).
    pub fn query_one_as<T: FromRow>(&mut self, sql: &str, params: impl Params) -> Result<T> {
        T::from_row(&self.query_one(sql, params)?)
    }

    /// As [`Connection::query_opt_as`](super::Connection::query_opt_as).
    pub fn query_opt_as<T: FromRow>(
        &mut self,
        sql: &str,
        params: impl Params,
    ) -> Result<Option<T>> {
        let row = self.query_opt(sql, params)?;
        row.as_ref().map(T::from_row).transpose()
    }

    /// As [`Connection::query_scalar`](super::Connection::query_scalar).
    pub fn query_scalar<T: FromValue>(&mut self, sql: &str, params: impl Params) -> Result<T> {
        self.query_one(sql, params)?.get(0)
    }

    /// As [`Connection::query_stream`](super::Connection::query_stream).
    pub fn query_stream(&mut self, sql: &str, params: impl Params) -> Result<Rows<'_>> {
        let plan = self.core().plan(sql, params)?.into_owned();
        Rows::start(self.core(), plan)
    }

    /// As [`Connection::execute_many`](super::Connection::execute_many), in a savepoint.
    pub fn execute_many<I>(&mut self, sql: &str, sets: I) -> Result<BatchResult>
    where
        I: IntoIterator<Item: Params, IntoIter: Send>,
    {
        poll_ready(self.core().execute_many(sql, sets.into_iter()))
    }

    /// As [`Connection::run_batch`](super::Connection::run_batch), in a savepoint.
    pub fn run_batch(&mut self, batch: &Batch) -> Result<Vec<QueryResult>> {
        poll_ready(self.core().run_batch(batch))
    }

    /// Runs the statements of a script one by one.
    pub fn execute_batch(&mut self, script: &str) -> Result<()> {
        poll_ready(self.core().execute_batch(script))
    }

    /// Sets the time limit of the next call.
    pub const fn within(&mut self, time: Duration) -> &mut Self {
        self.timeout = Some(time);
        self
    }

    /// Creates a savepoint: a nested transaction.
    pub fn transaction(&mut self) -> Result<Transaction<'_>> {
        let number = poll_ready(self.core().save())?;
        Ok(Transaction {
            connection: ConnectionHandle::Borrowed(&mut self.connection),
            number,
            is_over: false,
            timeout: None,
        })
    }

    /// Commits the transaction, or releases the savepoint.
    ///
    /// After an error of kind `CommitUnknown` the transaction may have taken effect. After other
    /// errors it has not, with one exception: if a conflict rolled the transaction back (`ON
    /// CONFLICT ROLLBACK`), later writes took effect on their own. The outcome is then Unknown.
    pub fn commit(mut self) -> Result<()> {
        match self.number {
            0 => poll_ready(self.core().commit()),
            number => poll_ready(self.core().release(number)),
        }
    }

    /// Rolls the transaction or the savepoint back.
    ///
    /// If the outcome of an error is Unknown, a conflict had rolled the transaction back earlier
    /// (`ON CONFLICT ROLLBACK`), and later writes may have taken effect on their own.
    pub fn rollback(mut self) -> Result<()> {
        match self.number {
            0 => {
                let ended = poll_ready(self.core().rollback());
                self.is_over = ended.is_ok();
                ended
            }
            number => poll_ready(self.core().roll_back_to(number)),
        }
    }
}

impl Drop for Transaction<'_> {
    fn drop(&mut self) {
        if !self.is_over {
            self.connection.schedule_rollback(self.number);
        }
    }
}
