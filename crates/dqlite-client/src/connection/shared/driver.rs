//! The interface between the connection logic and its transport.
//!
//! The logic of connections is written once, as futures over a [`Driver`]. With tokio these futures
//! wait as usual. The blocking driver waits inside the first poll; see [`mode`](crate::mode).

use std::sync::Arc;
use std::time::{Duration, Instant};

use dqlite_proto::Session;

use crate::address::Address;
use crate::config::Config;
use crate::error::Result;
use crate::function::Functions;
use crate::transport::exchange::Exchange;

/// A session with a server and its transport.
pub(crate) trait Driver: Sized + Send {
    /// Finds the leader and opens the database.
    fn dial(config: &Config, deadline: Instant) -> impl Future<Output = Result<Self>> + Send;

    /// The protocol session.
    fn session(&self) -> &Session;

    /// The protocol session, for queueing requests.
    fn session_mut(&mut self) -> &mut Session;

    /// Answers the calls of the server with these functions from now on.
    fn use_functions(&mut self, functions: Arc<Functions>);

    /// The address of the server.
    fn address(&self) -> &Address;

    /// Prepares the connection for the next request: reads the rest of abandoned replies and
    /// detects a closed connection.
    fn ready(&mut self, deadline: Instant) -> impl Future<Output = Result<()>> + Send;

    /// Runs an exchange until its next output or `deadline`. A server that can report how it ended
    /// a statement gets a little more time.
    fn run<X>(
        &mut self,
        exchange: &mut X,
        deadline: Instant,
    ) -> impl Future<Output = Result<X::Output>> + Send
    where
        X: Exchange<Output: Send> + Send;

    /// Returns true if the connection is open and no bytes are pending. Sends nothing.
    fn is_idle(&self) -> bool;

    /// Abandons the outstanding requests without waiting. A server that supports it is asked to end
    /// them.
    fn abandon(&mut self);

    /// Sends queued requests without waiting. The next call sends the rest.
    fn flush(&mut self);

    /// Completes when the caller has ended the running call before its deadline.
    fn ended_early(&self) -> impl Future<Output = ()> + Send {
        std::future::pending()
    }

    /// Lets the caller end calls in the same way as on the `former` transport of the connection.
    fn take_early_deadline(&mut self, _former: &mut Self) {}

    /// Waits.
    fn sleep(time: Duration) -> impl Future<Output = ()> + Send;
}
