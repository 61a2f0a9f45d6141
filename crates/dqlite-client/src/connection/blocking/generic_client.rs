//! One trait for blocking connections, pooled connections and transactions.

use super::{Connection, Transaction};
use crate::error::Result;
use crate::statement::batch::BatchResult;
use crate::statement::execution::ExecResult;
use crate::statement::params::Params;
use crate::types::from_row::FromRow;
use crate::types::row::Row;
use crate::types::value::FromValue;

/// A [`Connection`], a connection from a [`Pool`](crate::blocking::Pool), or a [`Transaction`]:
/// for functions that work with all of them.
///
/// ```no_run
/// use dqlite_client::{Result, blocking::{GenericClient, Pool}};
///
/// fn name_of(db: &mut impl GenericClient, id: i64) -> Result<Option<String>> {
///     db.query_opt_as("SELECT name FROM t WHERE id = ?", (id,))
/// }
///
/// # fn example(pool: &Pool) -> Result<()> {
/// let mut connection = pool.get()?;
/// name_of(&mut connection, 1)?;
/// let mut transaction = connection.transaction()?;
/// name_of(&mut transaction, 1)?;
/// transaction.commit()
/// # }
/// ```
pub trait GenericClient: sealed::Sealed {
    /// Like [`Connection::execute`].
    fn execute(&mut self, sql: &str, params: impl Params) -> Result<ExecResult>;

    /// Like [`Connection::query`].
    fn query(&mut self, sql: &str, params: impl Params) -> Result<Vec<Row>>;

    /// Like [`Connection::query_opt`].
    fn query_opt(&mut self, sql: &str, params: impl Params) -> Result<Option<Row>>;

    /// Like [`Connection::query_one`].
    fn query_one(&mut self, sql: &str, params: impl Params) -> Result<Row>;

    /// Like [`Connection::query_as`].
    fn query_as<T: FromRow>(&mut self, sql: &str, params: impl Params) -> Result<Vec<T>>;

    /// Like [`Connection::query_one_as`].
    fn query_one_as<T: FromRow>(&mut self, sql: &str, params: impl Params) -> Result<T>;

    /// Like [`Connection::query_opt_as`].
    fn query_opt_as<T: FromRow>(&mut self, sql: &str, params: impl Params) -> Result<Option<T>>;

    /// Like [`Connection::query_scalar`].
    fn query_scalar<T: FromValue>(&mut self, sql: &str, params: impl Params) -> Result<T>;

    /// Like [`Connection::execute_many`].
    fn execute_many<I>(&mut self, sql: &str, sets: I) -> Result<BatchResult>
    where
        I: IntoIterator<Item: Params, IntoIter: Send>;

    /// Like [`Connection::execute_batch`].
    fn execute_batch(&mut self, script: &str) -> Result<()>;

    /// Begins a transaction, or a savepoint in a transaction.
    fn transaction(&mut self) -> Result<Transaction<'_>>;
}

pub(crate) mod sealed {
    /// Only types of this crate implement the trait, so that it can grow.
    #[expect(unnameable_types, reason = "other crates must not implement it")]
    pub trait Sealed {}
}

/// Implements the trait by the methods of `$inner`, to which `$client` is or dereferences.
macro_rules! generic_client {
    ($client:ty, $inner:ty) => {
        impl $crate::connection::blocking::sealed::Sealed for $client {}

        impl $crate::connection::blocking::GenericClient for $client {
            generic_client! { $inner;
                execute() -> ExecResult;
                query() -> Vec<Row>;
                query_opt() -> Option<Row>;
                query_one() -> Row;
                query_as(T: FromRow) -> Vec<T>;
                query_one_as(T: FromRow) -> T;
                query_opt_as(T: FromRow) -> Option<T>;
                query_scalar(T: FromValue) -> T;
            }

            fn execute_many<I>(&mut self, sql: &str, sets: I) -> Result<BatchResult>
            where
                I: IntoIterator<Item: Params, IntoIter: Send>,
            {
                <$inner>::execute_many(self, sql, sets)
            }

            fn execute_batch(&mut self, script: &str) -> Result<()> {
                <$inner>::execute_batch(self, script)
            }

            fn transaction(&mut self) -> Result<Transaction<'_>> {
                <$inner>::transaction(self)
            }
        }
    };
    ($inner:ty; $($name:ident($($type:ident: $bound:path)?) -> $output:ty;)*) => {$(
        fn $name$(<$type: $bound>)?(&mut self, sql: &str, params: impl Params) -> Result<$output> {
            <$inner>::$name(self, sql, params)
        }
    )*};
}
pub(crate) use generic_client;

generic_client!(Connection, Connection);
generic_client!(Transaction<'_>, Transaction<'_>);
