//! Blocking API, for programs without an async runtime. Every call has a deadline.
//!
//! ```no_run
//! use dqlite_client::{Config, blocking::Connection, params};
//!
//! # fn main() -> dqlite_client::Result<()> {
//! let config = Config::parse("dqlite://h1:9001,h2:9001/app?timeout=5s")?;
//! let mut connection = Connection::open(&config)?;
//! connection.execute("CREATE TABLE IF NOT EXISTS t (id INTEGER PRIMARY KEY, name TEXT)", ())?;
//! connection.execute("INSERT INTO t (name) VALUES (?)", params!["one"])?;
//! for row in connection.query("SELECT id, name FROM t", ())? {
//!     println!("{} {}", row.get::<i64>("id")?, row.get::<String>("name")?);
//! }
//! # Ok(())
//! # }
//! ```

pub use crate::admin::blocking::{Admin, probe};
pub use crate::connection::blocking::{
    ChangeFeed, Connection, GenericClient, Rows, Transaction, Watch,
};
pub use crate::coordination::blocking::{Job, JobTransaction, Lease, Queue};
pub use crate::local_copy::blocking::LocalCopies;
pub use crate::pool::blocking::{Guard, Pool, RetryingPool};
