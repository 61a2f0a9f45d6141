//! What this crate needs from the node in which it runs.

use std::fmt::Debug;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use dqlite_proto::Failure;
use dqlite_tls::internal::Revocations;
use dqlite_tls::{Peer, Tls};

use crate::control::Control;
use crate::session::Session;

/// What the thread of a session does. It gets the session, or the reason why there is none.
pub type Serve = Box<dyn FnOnce(Result<&mut dyn Session, Failure>) + Send>;

/// A node. No method may block.
pub trait Host: Debug + Send + Sync + 'static {
    /// The leader, as far as the node knows.
    fn leader(&self) -> Leader;

    /// Returns true if a balancer should send requests to the node.
    fn is_ready(&self) -> bool;

    /// The option `http_drops_keep_rows`.
    fn drops_keep_rows(&self) -> bool;

    /// The memory that the node may use now.
    fn memory_limit(&self) -> Option<u64> {
        None
    }

    /// The certificates of the cluster. Without them, requests need no token.
    fn tls(&self) -> Option<&Tls>;

    /// Checks the machine of a client, in a cluster without TLS. The error says what to set.
    fn check_trusted(&self, client: SocketAddr) -> Result<(), String>;

    /// The addresses from which connections to the leader should start.
    fn sources(&self) -> &[IpAddr];

    /// The names that the node refuses now.
    fn revoked(&self) -> Arc<dyn Revocations>;

    /// Starts a thread that opens a database, and calls `serve`. The session has the rights of a
    /// verified credential, and counts as a client of the node.
    fn start_session(
        &self,
        database: &str,
        credential: Option<Peer>,
        control: Arc<Control>,
        serve: Serve,
    ) -> io::Result<()>;
}

/// Where the leader is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Leader {
    /// This node leads.
    Here,
    /// The node with this address leads.
    At(String),
    /// The node knows no leader.
    Unknown,
}
