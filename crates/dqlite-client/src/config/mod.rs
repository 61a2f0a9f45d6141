//! Client configuration: addresses of the cluster, database, timeouts.
//!
//! ```text
//! dqlite://h1:9001,h2:9001,[fd00::3]:9001/app?timeout=5s
//! dqlites://h1:9001/app?ca=/etc/app/ca.pem&cert=/etc/app/app.pem&key=/etc/app/app.key
//! dqlite://h1:9001/app?secret_file=/etc/app/secret
//! dqlite+unix:///run/app/node.sock?address=10.0.0.1:9001&database=app
//! file:///var/lib/app/cluster.yaml?database=app&save=1
//! h1:9001,h2/app
//! ```
//!
//! `address` is the address that the node behind a Unix socket advertises. The default for a
//! `node.sock` is that in the `info.yaml` beside it. Without either, the client cannot tell that
//! this node is the leader, and connects to the leader over TCP.
//!
//! `DQLITE_SECRET` or `DQLITE_SECRET_FILE` apply to all URLs without TLS options of their own;
//! `secret=` without a value turns them off.

mod url;
mod variables;

use std::sync::Arc;
use std::time::Duration;

use dqlite_proto::session::Positions;
use dqlite_proto::{Limits, database_name};
#[cfg(feature = "tls")]
use dqlite_tls::Tls;

use crate::address::Address;
use crate::consistency::ReadLevel;
use crate::discovery::cache::LeaderCache;
use crate::discovery::node_store::{self, NodeStore};
use crate::discovery::search::RedirectPolicy;
use crate::error::{Error, Result};
use crate::transport::security::Security;

/// Addresses of a cluster, one of its databases, and timeouts.
///
/// Clones share the known leader, the members and the abilities of each server.
#[derive(Clone, Debug)]
pub struct Config {
    /// The configured addresses. Each search includes them.
    pub hosts: Vec<Address>,
    /// The name of the database.
    pub database: String,
    /// The timeout of a call.
    pub timeout: Duration,
    /// The timeout for finding the leader, connecting and opening the database.
    pub connect_timeout: Duration,
    /// Limits for the size of server replies.
    pub limits: Limits,
    /// The name that `dqlite sessions` shows for the connections, cut to 64 bytes.
    pub application_name: Option<String>,
    /// True if somebody has named the timeout, even with the default value.
    pub(crate) is_timeout_named: bool,
    /// The same for the database.
    pub(crate) is_database_named: bool,
    pub(crate) security: Security,
    pub(crate) redirect_policy: Option<RedirectPolicy>,
    #[cfg(feature = "tokio")]
    pub(crate) dialer: Option<Arc<dyn crate::transport::dialer::Dialer>>,
    pub(crate) store: Arc<dyn NodeStore>,
    /// For local reads: the node that answered last.
    pub(crate) leader_cache: Arc<LeaderCache>,
    pub(crate) reads: ReadLevel,
    /// The position of the last write.
    pub(crate) positions: Arc<Positions>,
}

impl Config {
    /// The default database.
    pub const DATABASE: &'static str = "default";
    /// The default timeout of a call.
    pub const TIMEOUT: Duration = Duration::from_mins(1);
    /// The default timeout for connecting.
    pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

    /// Creates a configuration for the cluster that `hosts` belong to.
    pub fn new(hosts: impl IntoIterator<Item = Address>) -> Self {
        Self {
            hosts: hosts.into_iter().collect(),
            database: Self::DATABASE.to_owned(),
            timeout: Self::TIMEOUT,
            connect_timeout: Self::CONNECT_TIMEOUT,
            reads: ReadLevel::default(),
            positions: Arc::default(),
            limits: Limits::default(),
            application_name: None,
            is_timeout_named: false,
            is_database_named: false,
            #[cfg(feature = "tokio")]
            dialer: None,
            security: Security::default(),
            redirect_policy: None,
            store: Arc::new(node_store::InMemoryNodeStore::default()),
            leader_cache: Arc::default(),
        }
    }

    /// Uses TLS for TCP connections. Unix sockets never use TLS; file permissions protect them.
    #[cfg(feature = "tls")]
    #[must_use]
    pub fn with_tls(mut self, tls: Tls) -> Self {
        self.security = Security::Tls(tls);
        self
    }

    /// Opens the connections of the tokio API with `dialer`.
    #[cfg(feature = "tokio")]
    #[must_use]
    pub fn with_dialer(mut self, dialer: Arc<dyn crate::transport::dialer::Dialer>) -> Self {
        self.dialer = Some(dialer);
        self
    }

    /// Takes the warning that the client's credential expires soon, for a program whose log is not
    /// `tracing`. A process gets the warning once a day.
    #[cfg(feature = "tls")]
    #[doc(hidden)]
    pub fn expiry_warning(&self) -> Option<String> {
        match &self.security {
            Security::Tls(tls) => tls.expiry_warning(),
            Security::Plain => None,
        }
    }

    /// Returns true if TCP connections use TLS.
    pub const fn is_secure(&self) -> bool {
        !matches!(self.security, Security::Plain)
    }

    /// Restricts the addresses that the client connects to. `accepts` is called with each address
    /// that a server has named, before any connection to it: redirects, members and known leaders.
    /// The configured hosts are always permitted.
    #[must_use]
    pub fn with_redirect_policy(
        mut self,
        accepts: Arc<dyn Fn(&str) -> bool + Send + Sync>,
    ) -> Self {
        self.redirect_policy = Some(RedirectPolicy(accepts));
        self
    }

    /// Changes the database.
    #[must_use]
    pub fn with_database(mut self, database: impl Into<String>) -> Self {
        self.database = database.into();
        self.is_database_named = true;
        self
    }

    /// Sets the database, unless one is named. A URL that ends with `/default` names one, too.
    #[doc(hidden)]
    #[must_use]
    pub fn or_database(self, database: String) -> Self {
        if self.is_database_named {
            return self;
        }
        self.with_database(database)
    }

    /// Changes the timeout of calls.
    #[must_use]
    pub const fn with_timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self.is_timeout_named = true;
        self
    }

    /// Returns true if nobody has chosen the timeout of calls.
    #[doc(hidden)]
    pub fn has_default_timeout(&self) -> bool {
        !self.is_timeout_named && self.timeout == Self::TIMEOUT
    }

    /// Changes the timeout for connecting.
    #[must_use]
    pub const fn with_connect_timeout(mut self, timeout: Duration) -> Self {
        self.connect_timeout = timeout;
        self
    }

    /// Stores the members of the cluster in `store`.
    #[must_use]
    pub fn with_store(mut self, store: Arc<dyn NodeStore>) -> Self {
        self.store = store;
        self
    }

    /// Returns an error if the configuration is invalid. No server is contacted.
    pub fn check(self) -> Result<Self> {
        database_name::check_database(&self.database).map_err(|violation| {
            Error::config(format!("database {:?}: {violation}", self.database))
        })?;
        if self.hosts.is_empty() && self.store.get()?.is_empty() {
            return Err(Error::config("no addresses of the cluster are given"));
        }
        Ok(self)
    }

    /// Records that the connection to `server` was lost or that it stopped leading. The next search
    /// does not start with it. Connections of this crate call this themselves.
    pub fn forget(&self, server: &Address) {
        self.leader_cache.forget(server);
    }

    /// The last known leader, shared by all clones; `None` if it may have changed.
    pub fn leader(&self) -> Option<Address> {
        self.leader_cache.leader()
    }

    /// A counter that increases when existing connections may no longer be connected to the leader.
    /// Check or close an idle connection that is older than the current value.
    pub fn epoch(&self) -> u64 {
        self.leader_cache.epoch()
    }
}
