//! Connections whose server has not answered for a while.
//!
//! A frozen leader, or one without a network, closes no connection. So a call that gets no byte for
//! [`SILENCE_TIMEOUT`] reports its connection to a [`SilenceObserver`], which finds out whether
//! another node leads now. If so, the observer ends the connection, and the call returns like after
//! any other loss. Until then the call continues to wait.

use std::fmt;
use std::net::Shutdown;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use socket2::Socket;

use crate::address::Address;
use crate::error::Loss;

/// A server that sends nothing for this long may no longer be the leader.
pub const SILENCE_TIMEOUT: Duration = Duration::from_millis(500);
/// A call that ended earlier, at its deadline or because it was dropped, reports the silence if it
/// has waited for at least this time.
pub const MIN_SILENCE: Duration = Duration::from_millis(100);
/// The observation continues for this time after the deadline of the call, so that the next call
/// does not wait for the same server again.
const OBSERVED_AFTER_CALL: Duration = Duration::from_secs(3);

/// Finds out whether the server of a silent connection has been replaced.
pub(crate) trait SilenceObserver: Send + Sync {
    /// Observes a connection until it is dropped. Does not block.
    fn observe(&self, connection: &Arc<SilentConnection>);
}

/// A connection whose server is silent.
#[derive(Debug)]
pub(crate) struct SilentConnection {
    server: Address,
    socket: Arc<Socket>,
    until: Instant,
    successor: OnceLock<Address>,
}

impl SilentConnection {
    pub(crate) const fn server(&self) -> &Address {
        &self.server
    }

    /// Returns true if the connection is still observed.
    pub(crate) fn is_observed(&self, now: Instant) -> bool {
        now < self.until && self.successor.get().is_none()
    }

    /// Ends the connection, because `successor` leads now. Bytes that have arrived can still be
    /// read.
    pub(crate) fn end(&self, successor: &Address) {
        if self.successor.set(successor.clone()).is_ok() {
            // Fails if the connection has ended already.
            let _ = self.socket.shutdown(Shutdown::Both);
        }
    }
}

/// Reports the silence of one server.
#[derive(Default)]
pub(crate) struct SilenceReporter {
    observer: Option<Arc<dyn SilenceObserver>>,
    reported: Mutex<Option<Arc<SilentConnection>>>,
}

impl SilenceReporter {
    pub(crate) fn new(observer: Arc<dyn SilenceObserver>) -> Self {
        Self {
            observer: Some(observer),
            reported: Mutex::default(),
        }
    }

    /// Returns true if silence is reported on this connection.
    #[cfg(feature = "tokio")]
    pub(crate) const fn is_enabled(&self) -> bool {
        self.observer.is_some()
    }

    /// Reports that the server has not answered a call with this deadline.
    pub(crate) fn report(
        &self,
        server: &Address,
        socket: impl FnOnce() -> Option<Arc<Socket>>,
        deadline: Instant,
    ) {
        let Some(observer) = &self.observer else {
            return;
        };

        let mut reported = self.reported.lock().unwrap_or_else(PoisonError::into_inner);
        let is_observed = |connection: &Arc<SilentConnection>| {
            connection.successor.get().is_some() || connection.until >= deadline
        };
        if reported.as_ref().is_some_and(is_observed) {
            return;
        }

        let Some(socket) = socket() else {
            return;
        };
        let connection = Arc::new(SilentConnection {
            server: server.clone(),
            socket,
            until: deadline + OBSERVED_AFTER_CALL,
            successor: OnceLock::new(),
        });
        observer.observe(&connection);
        *reported = Some(connection);
    }

    /// Ends the observation: the server has answered, or the connection is closed.
    pub(crate) fn stop(&mut self) {
        let reported = self.reported.get_mut();
        *reported.unwrap_or_else(PoisonError::into_inner) = None;
    }

    /// The reason of the loss if the observer has ended the connection.
    pub(crate) fn loss(&self) -> Option<Loss> {
        let reported = self.reported.lock().unwrap_or_else(PoisonError::into_inner);
        let successor = reported.as_ref()?.successor.get()?;
        Some(Loss::Replaced(successor.to_string()))
    }
}

impl fmt::Debug for SilenceReporter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SilenceReporter").finish_non_exhaustive()
    }
}
