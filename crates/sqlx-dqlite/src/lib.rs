//! The [sqlx](https://docs.rs/sqlx) driver for dqlite.
//!
//! A program for `sqlx::Sqlite` uses [`Dqlite`] and [`DqlitePool`] instead. Values are stored as
//! sqlx's own SQLite driver stores them. The `query!` macros are not supported. sqlx derives `Type`
//! for an enum without `repr` only for its own drivers; use `sqlx::types::Text` instead.
//!
//! Outside a transaction, a connection follows a failover, with its PRAGMAs. It asks the new leader
//! for a reply that was lost, and sends a write again only after proof that it had no effect. After
//! an error, [`outcome`] tells whether the statement has taken effect.
//!
//! If a program runs `BEGIN` as SQL and returns the connection without ending the transaction, the
//! pool closes the connection.
//!
//! The tests are in `tests/sqlx`. They link a second SQLite, which one workspace cannot.

mod arguments;
mod connection;
mod error;
mod executor;
mod migrate;
mod options;
mod row;
mod transaction;
mod types;
mod value;

pub use dqlite_client::{Config, Outcome};

pub use self::arguments::DqliteArguments;
pub use self::connection::DqliteConnection;
pub use self::error::{DqliteError, outcome};
pub use self::executor::{DqliteQueryResult, DqliteStatement};
pub use self::options::DqliteConnectOptions;
pub use self::row::{DqliteColumn, DqliteRow};
pub use self::transaction::DqliteTransactionManager;
pub use self::value::{DqliteTypeInfo, DqliteValue, DqliteValueRef};

/// The argument of `begin_with` for a transaction that locks only the rows that it writes.
pub const BEGIN_READ_COMMITTED: &str = dqlite_client::proto::sql::BEGIN_READ_COMMITTED;

/// The database, in the place of `sqlx::Sqlite`.
#[derive(Debug)]
pub struct Dqlite;

/// A pool of connections to the leader.
pub type DqlitePool = sqlx_core::pool::Pool<Dqlite>;

/// The options of a [`DqlitePool`].
pub type DqlitePoolOptions = sqlx_core::pool::PoolOptions<Dqlite>;

/// A transaction, or a savepoint in one.
pub type DqliteTransaction<'c> = sqlx_core::transaction::Transaction<'c, Dqlite>;

/// A pool, a connection or a transaction.
pub trait DqliteExecutor<'c>: sqlx_core::executor::Executor<'c, Database = Dqlite> {}

impl<'c, T: sqlx_core::executor::Executor<'c, Database = Dqlite>> DqliteExecutor<'c> for T {}

impl sqlx_core::database::Database for Dqlite {
    type Connection = DqliteConnection;
    type TransactionManager = DqliteTransactionManager;
    type Row = DqliteRow;
    type QueryResult = DqliteQueryResult;
    type Column = DqliteColumn;
    type TypeInfo = DqliteTypeInfo;
    type Value = DqliteValue;
    type ValueRef<'r> = DqliteValueRef<'r>;
    type Arguments = DqliteArguments;
    type ArgumentBuffer = DqliteArguments;
    type Statement = DqliteStatement;

    const NAME: &'static str = "dqlite";
    const URL_SCHEMES: &'static [&'static str] = &["dqlite", "dqlites"];
}

sqlx_core::impl_into_arguments_for_arguments!(DqliteArguments);
sqlx_core::impl_acquire!(Dqlite, DqliteConnection);
sqlx_core::impl_column_index_for_row!(DqliteRow);
sqlx_core::impl_column_index_for_statement!(DqliteStatement);
sqlx_core::impl_encode_for_option!(Dqlite);
