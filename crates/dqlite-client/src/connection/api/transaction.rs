//! Transactions and savepoints.

use std::time::Duration;

use super::Rows;
use super::mode::{Callback, Link, calls, complete, example, output};
use crate::connection::shared::{ConnectionCore, ConnectionHandle, TransactionAttempts};
use crate::error::{Error, Result};
use crate::statement::execution::{Plan, StatementResult};
use crate::statement::many::{BatchResult, Grouping};
use crate::statement::methods::statement_methods;
use crate::statement::params::{EncodedParams, Params};
use crate::transaction::batch::{Batch, QueryResult};
use crate::transaction::idempotency_token::Token;
use crate::transaction::retry_policy::Policy;

/// A transaction, or a savepoint in one. If it is dropped without [`commit`](Self::commit), it is
/// rolled back.
///
#[doc = example! {
    tokio:
    /// let mut transaction = connection.transaction().await?;
    /// transaction.execute("DELETE FROM t", ()).await?;
    /// let mut part = transaction.transaction().await?;
    /// part.execute("INSERT INTO t (name) VALUES ('two')", ()).await?;
    /// part.rollback().await?;
    /// transaction.commit().await?;
    blocking:
    /// let mut transaction = connection.transaction()?;
    /// transaction.execute("DELETE FROM t", ())?;
    /// let mut part = transaction.transaction()?;
    /// part.execute("INSERT INTO t (name) VALUES ('two')", ())?;
    /// part.rollback()?;
    /// transaction.commit()?;
}]
#[derive(Debug)]
pub struct Transaction<'c> {
    connection: ConnectionHandle<'c, Link>,
    /// The number of the savepoint; 0 for the transaction itself.
    number: u32,
    is_over: bool,
    /// The timeout of the next call.
    timeout: Option<Duration>,
}

impl Transaction<'_> {
    statement_methods!(pub, &mut);

    /// As [`Connection::query_stream`](super::Connection::query_stream).
    pub fn query_stream(&mut self, sql: &str, params: impl Params) -> output!(Rows<'_>) {
        let plan = self.plan(sql, params).map(Plan::into_owned);
        complete(async move { Rows::start(self.core(), plan?).await })
    }

    /// Sets the timeout of the next call.
    pub const fn within(&mut self, time: Duration) -> &mut Self {
        self.timeout = Some(time);
        self
    }

    calls!(
        /// As [`Connection::execute_many`](super::Connection::execute_many), in a savepoint.
        pub async fn execute_many<I>(&mut self, sql: &str, sets: I) -> Result<BatchResult>
        where
            I: IntoIterator<Item: Params, IntoIter: Send>,
        {
            let sets = sets.into_iter();
            self.core().execute_many(sql, sets, Grouping::Never).await
        }

        /// Like [`execute_many`](Self::execute_many) for a plain INSERT and encoded rows, but
        /// with many rows in each statement. An error does not tell which row has failed.
        #[doc(hidden)]
        pub async fn insert_many(
            &mut self,
            sql: &str,
            rows: Vec<dqlite_proto::Params>,
        ) -> Result<BatchResult> {
            let rows = rows.into_iter().map(EncodedParams);
            self.core().execute_many(sql, rows, Grouping::Bulk).await
        }

        /// As [`Connection::run_batch`](super::Connection::run_batch), in a savepoint.
        pub async fn run_batch(&mut self, batch: &Batch) -> Result<Vec<QueryResult>> {
            self.core().run_batch(batch).await
        }

        /// Runs the statements of a script one by one.
        pub async fn execute_batch(&mut self, script: &str) -> Result<()> {
            self.core().execute_batch(script).await
        }

        /// Creates a savepoint: a nested transaction.
        pub async fn transaction(&mut self) -> Result<Transaction<'_>> {
            let number = self.core().save().await?;
            let connection = ConnectionHandle::Borrowed(&mut self.connection);
            Ok(Transaction::new(connection, number))
        }

        /// Commits the transaction, or releases the savepoint.
        ///
        /// After an error of kind `CommitUnknown` the transaction may have taken effect. After
        /// other errors it has not. If an earlier error has ended the transaction, this returns
        /// that error again.
        pub async fn commit(mut self) -> Result<()> {
            match self.number {
                0 => self.core().commit().await,
                number => self.core().release(number).await,
            }
        }

        /// Rolls the transaction or the savepoint back.
        pub async fn rollback(mut self) -> Result<()> {
            match self.number {
                0 => self.roll_back_all().await,
                number => self.core().roll_back_to(number).await,
            }
        }
    );
}

impl<'c> Transaction<'c> {
    pub(crate) async fn begin(
        mut connection: ConnectionHandle<'c, Link>,
        begin: &'static str,
    ) -> Result<Self> {
        connection.begin_with(begin).await?;
        Ok(Self::new(connection, 0))
    }

    /// Runs a function in a transaction and commits it; repeats it if that is safe.
    pub(crate) async fn repeat<T, E: From<Error>>(
        connection: ConnectionHandle<'c, Link>,
        policy: &Policy,
        token: Option<&Token>,
        mut run: impl for<'t> FnMut(&'t mut Self) -> Callback<'t, T, E>,
    ) -> Result<T, E> {
        let mut attempts = TransactionAttempts::new(policy, token)?;
        let RepeatedTransaction(transaction) = &mut RepeatedTransaction(Self::new(connection, 0));
        transaction.is_over = true;
        transaction.connection.set_deadline(attempts.deadline());
        loop {
            if let Some(value) = transaction.connection.begin_attempt(&mut attempts).await? {
                return Ok(value);
            }
            (transaction.is_over, transaction.timeout) = (false, None);
            let result = run(transaction).await;
            transaction.is_over = true;
            let ended = transaction.connection.end_attempt(&mut attempts, result);
            if let Some(result) = ended.await {
                return result;
            }
        }
    }

    pub(crate) fn plan<'s>(&mut self, sql: &'s str, params: impl Params) -> Result<Plan<'s>> {
        self.core().plan(sql, params)
    }

    pub(crate) fn run(&mut self, plan: Plan<'_>) -> impl Future<Output = Result<StatementResult>> {
        self.core().run(plan)
    }

    async fn roll_back_all(&mut self) -> Result<()> {
        self.core().rollback().await?;
        self.is_over = true;
        Ok(())
    }

    pub(crate) const fn new(connection: ConnectionHandle<'c, Link>, number: u32) -> Self {
        Self {
            connection,
            number,
            is_over: false,
            timeout: None,
        }
    }

    /// The connection, with the timeout of the next call.
    pub(crate) fn core(&mut self) -> &mut ConnectionCore<Link> {
        if let Some(timeout) = self.timeout.take() {
            self.connection.within(timeout);
        }
        &mut self.connection
    }
}

impl Drop for Transaction<'_> {
    fn drop(&mut self) {
        if !self.is_over {
            self.connection.schedule_rollback(self.number);
        }
    }
}

/// A transaction whose attempts have one deadline.
struct RepeatedTransaction<'c>(Transaction<'c>);

impl Drop for RepeatedTransaction<'_> {
    fn drop(&mut self) {
        self.0.connection.clear_deadline();
    }
}
