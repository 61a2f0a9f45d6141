//! Client for dqlite clusters: leader search, connections, cluster administration.
//!
//! ```no_run
//! use dqlite_client::{Config, connect, params};
//!
//! # async fn example() -> dqlite_client::Result<()> {
//! let config = Config::parse("dqlite://h1:9001,h2:9001,h3:9001/app?timeout=5s")?;
//! let mut connection = connect(&config).await?;
//! let table = "CREATE TABLE IF NOT EXISTS t (id INTEGER PRIMARY KEY, name TEXT)";
//! connection.execute(table, ()).await?;
//!
//! let mut transaction = connection.transaction().await?;
//! transaction.execute("INSERT INTO t (name) VALUES (?)", params!["one"]).await?;
//! transaction.commit().await?;
//!
//! for row in connection.query("SELECT id, name FROM t", ()).await? {
//!     println!("{} {}", row.get::<i64>("id")?, row.get::<String>("name")?);
//! }
//! # Ok(())
//! # }
//! ```
//!
//! # How it works
//!
//! ```text
//!   Config ──► leader search ──────────► session with the leader ──► statements, transactions
//!              (which server to ask next)      │                         (which requests to send)
//!                                              ▼
//!                        tokio: Connection, Pool   blocking: the same without a runtime
//! ```
//!
//! A connection is one session with one database on the leader. The session ends when that node
//! stops leading, and the connection [goes on](blocking::Connection#failovers) with the next
//! leader. Clones of a [`Config`] share the known leader, the members and the abilities of each
//! server.
//!
//! # Consistency of reads
//!
//! [`Connection::query`](blocking::Connection::query) reads from the leader.
//! [`query_linearizable`](blocking::Connection::query_linearizable) sees every write that was
//! acknowledged before the call; it costs a round of replication. [`local_copy`] reads a copy of
//! the database on this machine, without a request for each query. The copy records its age.
//!
//! # Errors
//!
//! Every error has an [outcome](Error::outcome): `NotSent`, `Refused` (the statement had no effect)
//! or `Unknown` (it may have taken effect). [`Error::is_retryable`] returns true only if a second
//! attempt cannot apply a statement twice. A connection sends a write again only after proof that
//! it had no effect, and every call has a deadline.
//!
//! # Features
//!
//! | feature | default | adds |
//! |---|---|---|
//! | `tls` | yes | [`tls`](mod@tls), `dqlites://`, [`Config::with_tls`] |
//! | `tokio` | yes | [`connect`], [`Connection`], [`Pool`], [`admin::tokio`], [`LocalCopies`] |
//! | `cron` | yes | schedules with cron expressions and time zones |
//! | `yaml` | yes | [`node_store::YamlFile`] |
//! | `derive` | no | `#[derive(FromRow, FromValue, ToParam)]` |
//! | `stream` | no | `Rows::into_stream`, rows as a `futures` stream |
//! | `deadpool` | no | a connection manager for `deadpool` |
//! | `refinery` | no | `refinery` migrations on a [`Connection`] |
//! | `chrono` `jiff` `json` `uuid` | no | [`ToParam`] and [`FromValue`] for types of those crates |
//!
//! The [`blocking`] API needs no feature.

pub mod address;
pub mod admin;
pub mod blocking;
pub mod changes;
pub mod config;
mod connection;
mod consistency;
mod coordination;
mod decider;
mod discovery;
pub mod error;
pub mod function;
mod integrations;
#[doc(hidden)]
pub mod internal;
mod leader;
pub mod local_copy;
mod mode;
mod platform;
pub mod pool;
mod statement;
mod support;
pub mod transaction;
mod transport;
mod types;

use support::{clock, environment};

pub use address::Address;
pub use config::Config;
#[cfg(feature = "tokio")]
pub use connection::tokio::{
    ChangeFeed, Connection, GenericClient, Rows, Transaction, Watch, connect, connect_with,
};
#[cfg(feature = "stream")]
pub use connection::tokio::{RowStream, WatchStream};
pub use consistency::Consistency;
pub use coordination::queue::{PutOptions, QueueOptions};
pub use coordination::record::{JobRecord, JobState};
#[cfg(feature = "tokio")]
pub use coordination::tokio::{Job, JobTransaction, Lease, Queue};
pub use discovery::node_store;
/// Reads a row as a struct.
///
/// ```
/// use dqlite_client::FromRow;
///
/// #[derive(FromRow)]
/// #[dqlite(crate = "dqlite_client")]
/// struct Person {
///     id: i64,
///     #[dqlite(rename = "full_name")]
///     name: String,
///     nickname: Option<String>,
/// }
///
/// # fn main() {}
/// fn read(row: &dqlite_client::Row) -> dqlite_client::Result<Person> {
///     Person::from_row(row)
/// }
/// ```
#[cfg(feature = "derive")]
pub use dqlite_derive::FromRow;
#[cfg(feature = "derive")]
pub use dqlite_derive::FromValue;
/// Sends a value of your own type.
///
/// ```
/// use dqlite_client::proto::ValueRef;
/// use dqlite_client::{FromValue, ToParam};
///
/// #[derive(Debug, FromValue, PartialEq, ToParam)]
/// #[dqlite(crate = "dqlite_client", rename_all = "snake_case")]
/// enum Status {
///     InStock,
///     SoldOut,
/// }
///
/// # fn main() -> dqlite_client::Result<()> {
/// let sent = Status::SoldOut.to_param()?;
/// assert_eq!(sent.as_ref(), ValueRef::Text(b"sold_out"));
/// assert_eq!(Status::from_value(sent.as_ref()), Some(Status::SoldOut));
/// # Ok(()) }
/// ```
#[cfg(feature = "derive")]
pub use dqlite_derive::ToParam;
pub use dqlite_proto as proto;
pub use dqlite_proto::wait::Position;
pub use dqlite_proto::{Code, Failure, FailureKind, NodeInfo, Outcome, Retry, Role};
#[cfg(feature = "tls")]
#[doc(inline)]
pub use dqlite_tls as tls;
pub use error::{Attempt, AttemptKind, Error, ErrorKind, Result, ok};
#[cfg(feature = "deadpool")]
pub use integrations::deadpool;
#[cfg(feature = "refinery")]
pub use integrations::refinery;
#[cfg(feature = "tokio")]
pub use local_copy::tokio::LocalCopies;
pub use local_copy::{Lag, LocalCopy, Stamp};
#[cfg(feature = "tokio")]
pub use mode::tokio::TransactionFuture;
#[cfg(feature = "tokio")]
pub use pool::Pool;
pub use statement::execution::ExecResult;
pub use statement::many::BatchResult;
pub use statement::params::{self, Params};
pub use transaction::Behavior;
pub use transaction::batch::{Batch, QueryResult};
pub use transaction::idempotency_token::{self as token, Token};
pub use transaction::retry_policy::Policy;
#[cfg(feature = "tokio")]
pub use transport::dialer;
#[cfg(feature = "json")]
pub use types::convert::Json;
pub use types::convert::{self, ColumnType, FromRow, FromValue, ToParam};
pub use types::row::{self, Row};
