//! A connection manager for the crate `deadpool`.
//!
//! Prefer [`Pool`](crate::Pool), which replaces all connections as soon as one of them finds a new
//! leader. This module is for programs that use `deadpool` for their other databases, too.

use ::deadpool::managed;

use crate::clock;
use crate::config::Config;
use crate::connection::tokio::{Connection, connect};
use crate::error::Error;

/// A pool of connections.
pub type Pool = managed::Pool<Manager>;

/// Opens connections and checks them before they are used again: an open transaction is rolled
/// back, and the server must answer and still be the leader. This costs one round trip per use.
///
/// `deadpool` does not report when a connection is returned. A transaction that was dropped
/// therefore keeps the write lock until the connection is used again, so end transactions
/// explicitly.
///
/// ```no_run
/// use dqlite_client::{Config, deadpool::{Manager, Pool}};
///
/// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
/// let manager = Manager::new(&Config::parse("h1:9001,h2:9001/app")?);
/// let pool = Pool::builder(manager).max_size(8).build()?;
/// let row = pool.get().await?.query_one("SELECT count(*) FROM t", ()).await?;
/// # Ok(()) }
/// ```
#[derive(Clone, Debug)]
pub struct Manager {
    config: Config,
}

impl Manager {
    /// Creates a manager for the configured database.
    pub fn new(config: &Config) -> Self {
        Self {
            config: config.clone(),
        }
    }
}

impl managed::Manager for Manager {
    type Type = Connection;
    type Error = Error;

    async fn create(&self) -> Result<Connection, Error> {
        connect(&self.config).await
    }

    async fn recycle(
        &self,
        connection: &mut Connection,
        _: &managed::Metrics,
    ) -> managed::RecycleResult<Error> {
        let leader = self.config.leader();
        if leader.is_some_and(|leader| leader != *connection.core.leader().address()) {
            return Err(managed::RecycleError::message("the leader has changed"));
        }
        let deadline = clock::after(self.config.connect_timeout.min(self.config.timeout));
        connection.core.reset(deadline).await?;
        Ok(connection.core.check(deadline).await?)
    }
}
