//! One trait for connections, pooled connections and transactions.

use super::mode::{complete, output};
use super::{Connection, Transaction};
use crate::error::Result;
use crate::statement::many::BatchResult;
use crate::statement::methods::statement_methods;
use crate::statement::params::Params;

/// A [`Connection`], a connection from a [`Pool`](crate::Pool), or a [`Transaction`]: for functions
/// that work with all of them.
///
/// ```no_run
/// use dqlite_client::{GenericClient, Pool, Result};
///
/// async fn name_of(db: &mut impl GenericClient, id: i64) -> Result<Option<String>> {
///     db.query_opt_as("SELECT name FROM t WHERE id = ?", (id,)).await
/// }
///
/// # async fn example(pool: &Pool) -> Result<()> {
/// let mut connection = pool.get().await?;
/// name_of(&mut connection, 1).await?;
/// let mut transaction = connection.transaction().await?;
/// name_of(&mut transaction, 1).await?;
/// transaction.commit().await
/// # }
/// ```
pub trait GenericClient: sealed::Sealed + Send {
    statement_methods!(trait);

    /// Like [`Connection::execute_many`].
    fn execute_many<I>(&mut self, sql: &str, sets: I) -> output!(BatchResult)
    where
        I: IntoIterator<Item: Params, IntoIter: Send> + Send;

    /// Like [`Connection::execute_batch`].
    fn execute_batch(&mut self, script: &str) -> output!(());

    /// Begins a transaction, or a savepoint in a transaction.
    fn transaction(&mut self) -> output!(Transaction<'_>);
}

pub(crate) mod sealed {
    /// Only types of this crate implement the trait, so that it can grow.
    #[expect(unnameable_types, reason = "other crates must not implement it")]
    pub trait Sealed {}
}

/// Implements the trait by the methods of `$inner`, to which `$client` is or dereferences.
macro_rules! generic_client {
    ($client:ty, $inner:ty) => {
        impl $crate::connection::tokio::sealed::Sealed for $client {}

        impl $crate::connection::tokio::GenericClient for $client {
            statement_methods!(, &mut);

            fn execute_many<I>(&mut self, sql: &str, sets: I) -> output!(BatchResult)
            where
                I: IntoIterator<Item: Params, IntoIter: Send> + Send,
            {
                <$inner>::execute_many(self, sql, sets)
            }

            fn execute_batch(&mut self, script: &str) -> output!(()) {
                <$inner>::execute_batch(self, script)
            }

            fn transaction(&mut self) -> output!(Transaction<'_>) {
                <$inner>::transaction(self)
            }
        }
    };
}
pub(crate) use generic_client;

generic_client!(Connection, Connection);
generic_client!(Transaction<'_>, Transaction<'_>);
