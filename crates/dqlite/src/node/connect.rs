//! Connections to the cluster through a node.

use dqlite_client::{Config, blocking};

use crate::node::Node;
use crate::node_error::NodeError;

impl Node {
    /// Returns the configuration for connections to `database`: the Unix socket of this node first,
    /// then its address, then the other members. Clones share the cached leader.
    pub fn client(&self, database: &str) -> Result<Config, NodeError> {
        self.check_running()?;
        let members: Vec<_> = self.members().into_iter().map(|it| it.address).collect();
        Ok(self.options.client(&members)?.with_database(database))
    }

    /// Opens a blocking connection to the leader.
    pub fn connect_blocking(&self, database: &str) -> Result<blocking::Connection, NodeError> {
        Ok(blocking::Connection::open(&self.client(database)?)?)
    }

    /// Opens a connection to the leader.
    #[cfg(feature = "tokio")]
    pub async fn connect(&self, database: &str) -> Result<dqlite_client::Connection, NodeError> {
        Ok(dqlite_client::connect(&self.client(database)?).await?)
    }
}
