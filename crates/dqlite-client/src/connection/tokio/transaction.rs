//! Async transactions.

use std::ops::{Deref, DerefMut};
use std::time::Duration;

use super::{Rows, TransactionFuture};
use crate::connection::shared::{ConnectionCore, ConnectionHandle, TransactionAttempts};
use crate::error::{Error, Result};
use crate::statement::batch::BatchResult;
use crate::statement::execution::{ExecResult, Plan, typed};
use crate::statement::params::Params;
use crate::transaction::batch::{Batch, QueryResult};
use crate::transaction::idempotency_token::Token;
use crate::transaction::retry_policy::Policy;
use crate::transaction_state::Behavior;
use crate::transport::tokio::TokioLink;
use crate::types::from_row::FromRow;
use crate::types::row::Row;
use crate::types::value::FromValue;

/// A transaction, or a savepoint in one. If it is dropped without [`commit`](Self::commit), it is
/// rolled back.
///
/// ```no_run
/// # use dqlite_client::{Connection, Result};
/// # async fn example(connection: &mut Connection) -> Result<()> {
/// let mut transaction = connection.transaction().await?;
/// transaction.execute("DELETE FROM t", ()).await?;
/// let mut part = transaction.transaction().await?;
/// part.execute("INSERT INTO t (name) VALUES ('two')", ()).await?;
/// part.rollback().await?;
/// transaction.commit().await?;
/// # Ok(()) }
/// ```
#[derive(Debug)]
pub struct Transaction<'c> {
    connection: ConnectionHandle<'c, TokioLink>,
    /// The number of the savepoint; 0 for the transaction itself.
    number: u32,
    is_over: bool,
    /// The time limit of the next call.
    timeout: Option<Duration>,
}

impl<'c> Transaction<'c> {
    pub(crate) async fn begin(
        mut connection: ConnectionHandle<'c, TokioLink>,
        behavior: Behavior,
    ) -> Result<Self> {
        connection.begin(behavior).await?;
        Ok(Self::of(connection))
    }

    /// Wraps the transaction that is already open.
    pub(crate) const fn of(connection: ConnectionHandle<'c, TokioLink>) -> Self {
        Self {
            connection,
            number: 0,
            is_over: false,
            timeout: None,
        }
    }

    /// The connection, with the time limit of the next call.
    fn core(&mut self) -> &mut ConnectionCore<TokioLink> {
        if let Some(timeout) = self.timeout.take() {
            self.connection.within(timeout);
        }
        &mut self.connection
    }

    /// As [`Connection::execute`](super::Connection::execute).
    pub fn execute(
        &mut self,
        sql: &str,
        params: impl Params,
    ) -> impl Future<Output = Result<ExecResult>> + Send {
        let plan = self.core().plan(sql, params);
        async move { Ok(self.core().run(plan?).await?.done) }
    }

    /// As [`Connection::query`](super::Connection::query).
    pub fn query(
        &mut self,
        sql: &str,
        params: impl Params,
    ) -> impl Future<Output = Result<Vec<Row>>> + Send {
        let plan = self.core().plan(sql, params);
        async move { Ok(self.core().run(plan?).await?.rows) }
    }

    /// As [`Connection::query_opt`](super::Connection::query_opt).
    pub fn query_opt(
        &mut self,
        sql: &str,
        params: impl Params,
    ) -> impl Future<Output = Result<Option<Row>>> + Send {
        let plan = self.core().plan(sql, params);
        async move { Ok(self.core().run(plan?).await?.first_row()) }
    }

    /// As [`Connection::query_one`](super::Connection::query_one).
    pub fn query_one(
        &mut self,
        sql: &str,
        params: impl Params,
    ) -> impl Future<Output = Result<Row>> + Send {
        let plan = self.core().plan(sql, params);
        async move { self.core().run(plan?).await?.only_row() }
    }

    /// As [`Connection::query_as`](super::Connection::query_as).
    pub fn query_as<T: FromRow>(
        &mut self,
        sql: &str,
        params: impl Params,
    ) -> impl Future<Output = Result<Vec<T>>> + Send {
        let plan = self.core().plan(sql, params);
        async move { typed(&self.core().run(plan?).await?.rows) }
    }

    /// As [`Connection::query_one_as`](super::Connection::query_one_as).
    pub fn query_one_as<T: FromRow>(
        &mut self,
        sql: &str,
        params: impl Params,
    ) -> impl Future<Output = Result<T>> + Send {
        let plan = self.core().plan(sql, params);
        async move { T::from_row(&self.core().run(plan?).await?.only_row()?) }
    }

    /// As [`Connection::query_opt_as`](super::Connection::query_opt_as).
    pub fn query_opt_as<T: FromRow>(
        &mut self,
        sql: &str,
        params: impl Params,
    ) -> impl Future<Output = Result<Option<T>>> + Send {
        let plan = self.core().plan(sql, params);
        async move {
            let row = self.core().run(plan?).await?.first_row();
            row.as_ref().map(T::from_row).transpose()
        }
    }

    /// As [`Connection::query_scalar`](super::Connection::query_scalar).
    pub fn query_scalar<T: FromValue>(
        &mut self,
        sql: &str,
        params: impl Params,
    ) -> impl Future<Output = Result<T>> + Send {
        let plan = self.core().plan(sql, params);
        async move { self.core().run(plan?).await?.only_row()?.get(0) }
    }

    /// As [`Connection::query_stream`](super::Connection::query_stream).
    pub fn query_stream(
        &mut self,
        sql: &str,
        params: impl Params,
    ) -> impl Future<Output = Result<Rows<'_>>> + Send {
        let plan = self.core().plan(sql, params).map(Plan::into_owned);
        async move { Rows::start(self.core(), plan?).await }
    }

    /// As [`Connection::execute_many`](super::Connection::execute_many), in a savepoint.
    pub async fn execute_many<I>(&mut self, sql: &str, sets: I) -> Result<BatchResult>
    where
        I: IntoIterator<Item: Params, IntoIter: Send>,
    {
        self.core().execute_many(sql, sets.into_iter()).await
    }

    /// As [`Connection::run_batch`](super::Connection::run_batch), in a savepoint.
    pub async fn run_batch(&mut self, batch: &Batch) -> Result<Vec<QueryResult>> {
        self.core().run_batch(batch).await
    }

    /// Runs the statements of a script one by one.
    pub async fn execute_batch(&mut self, script: &str) -> Result<()> {
        self.core().execute_batch(script).await
    }

    /// Sets the time limit of the next call.
    pub const fn within(&mut self, time: Duration) -> &mut Self {
        self.timeout = Some(time);
        self
    }

    /// Creates a savepoint: a nested transaction.
    pub async fn transaction(&mut self) -> Result<Transaction<'_>> {
        let number = self.core().save().await?;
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
    pub async fn commit(mut self) -> Result<()> {
        match self.number {
            0 => self.core().commit().await,
            number => self.core().release(number).await,
        }
    }

    /// Rolls the transaction or the savepoint back.
    ///
    /// If the outcome of an error is Unknown, a conflict had rolled the transaction back earlier
    /// (`ON CONFLICT ROLLBACK`), and later writes may have taken effect on their own.
    pub async fn rollback(mut self) -> Result<()> {
        match self.number {
            0 => {
                let ended = self.core().rollback().await;
                self.is_over = ended.is_ok();
                ended
            }
            number => self.core().roll_back_to(number).await,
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

/// Runs a function in the transaction and commits it; repeats it if that is safe.
pub(crate) async fn run_transaction<'c, T, E: From<Error>>(
    transaction: Transaction<'c>,
    policy: &Policy,
    token: Option<&Token>,
    mut run: impl for<'t> FnMut(&'t mut Transaction<'c>) -> TransactionFuture<'t, T, E>,
) -> Result<T, E> {
    let mut transaction = RepeatedTransaction(transaction);
    transaction.is_over = true;
    let mut attempts = TransactionAttempts::new(policy, token)?;
    transaction.connection.set_deadline(attempts.deadline());
    loop {
        if let Some(value) = transaction.connection.begin_attempt(&mut attempts).await? {
            return Ok(value);
        }
        transaction.is_over = false;
        let result = run(&mut transaction).await;
        transaction.is_over = true;
        if let Some(result) = transaction
            .connection
            .end_attempt(&mut attempts, result)
            .await
        {
            return result;
        }
    }
}

/// A transaction whose attempts have one deadline.
struct RepeatedTransaction<'c>(Transaction<'c>);

impl<'c> Deref for RepeatedTransaction<'c> {
    type Target = Transaction<'c>;

    fn deref(&self) -> &Transaction<'c> {
        &self.0
    }
}

impl<'c> DerefMut for RepeatedTransaction<'c> {
    fn deref_mut(&mut self) -> &mut Transaction<'c> {
        &mut self.0
    }
}

impl Drop for RepeatedTransaction<'_> {
    fn drop(&mut self) {
        self.0.connection.clear_deadline();
    }
}
