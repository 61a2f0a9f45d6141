//! What this crate needs from the node in which it runs.

use std::fmt::Debug;
use std::io;
use std::sync::Arc;

use dqlite_tls::{Peer, Revocations, Tls};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite};

/// The flag of the first request of a stream on a session. The session then sets
/// `last_insert_rowid()`, `changes()` and `total_changes()` to 0.
pub const NEW_STREAM: u32 = 1;

/// The flag of a request whose statement runs without foreign keys, even in a transaction.
pub const WITHOUT_FOREIGN_KEYS: u32 = 2;

/// The flag of a request in a read-only transaction. The session refuses its writes.
pub const READ_ONLY: u32 = 4;

/// The flag of a request that more statements follow. Once the session has begun to write, a
/// handover waits for its next request without this flag, as for the end of a transaction.
pub const DELAYS_HANDOVER: u32 = 8;

/// A node. No method may block.
pub trait Host: Debug + Send + Sync + 'static {
    /// The leader, as far as the node knows.
    fn leader(&self) -> Leader;

    /// Returns true if a balancer should send requests to the node.
    fn is_ready(&self) -> bool;

    /// The option `http_drops_keep_rows`.
    fn drops_keep_rows(&self) -> bool;

    /// The certificates of the cluster. Without them, requests need no token.
    fn tls(&self) -> Option<&Tls>;

    /// The names that the node refuses now.
    fn revoked(&self) -> Arc<dyn Revocations>;

    /// Connects to the node, with the rights of a verified credential.
    ///
    /// The connection speaks the wire protocol, with these additions:
    ///
    /// - The body of each ROWS begins with a blob of the declared types. Each ends with a NUL.
    /// - A RESULT with the status of the transaction ends each request that succeeds.
    /// - A reply with that status also tells whether the session has changed. See
    ///   [`mark_changed_session`](crate::mark_changed_session).
    /// - PREPARE keeps no statement. Its reply is ROWS without rows, and a RESULT that counts one
    ///   row if the statement may write.
    /// - In place of the id of a statement, a request has the flags [`NEW_STREAM`],
    ///   [`WITHOUT_FOREIGN_KEYS`], [`READ_ONLY`] and [`DELAYS_HANDOVER`].
    /// - FINALIZE only replaces the flags.
    fn connect(
        &self,
        credential: Option<Peer>,
        client: ClientAddress,
    ) -> io::Result<Box<dyn Transport>>;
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

/// A connection, with or without TLS.
pub trait Transport: AsyncRead + AsyncWrite + Send + Unpin {}
impl<S: AsyncRead + AsyncWrite + Send + Unpin> Transport for S {}

/// The address of the HTTP client that uses a session, or has last used it. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct ClientAddress(Arc<Mutex<String>>);

impl ClientAddress {
    /// The address now.
    pub fn get(&self) -> String {
        self.0.lock().clone()
    }

    pub(crate) fn set(&self, address: &str) {
        address.clone_into(&mut self.0.lock());
    }
}
