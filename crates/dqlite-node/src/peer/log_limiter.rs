//! Limits how often a failure with the same address is logged.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use dqlite_tls::TlsError;
use parking_lot::Mutex;

const INTERVAL: Duration = Duration::from_mins(1);
const MAX_ADDRESSES: usize = 1000;

#[derive(Debug, Default)]
pub(crate) struct LogLimiter(Mutex<HashMap<String, Instant>>);

impl LogLimiter {
    /// Returns true once a minute for each address.
    pub(crate) fn is_due(&self, address: &str) -> bool {
        let mut logged = self.0.lock();
        logged.retain(|_, at| at.elapsed() < INTERVAL);
        let is_due = logged.len() < MAX_ADDRESSES && !logged.contains_key(address);
        if is_due {
            logged.insert(address.to_owned(), Instant::now());
        }
        is_due
    }

    /// Logs why an incoming TLS handshake failed, once a minute for each host and reason.
    pub(crate) fn refused_handshake(&self, from: Option<SocketAddr>, reason: &TlsError) {
        let host = from.map_or_else(|| "an unknown host".to_owned(), |it| it.ip().to_string());
        let text = format!("a connection from {host} is refused: tls: {reason}");
        // Load balancers test a port by connecting and leaving.
        if reason.is_passing() {
            tracing::debug!("{text}");
        } else if self.is_due(&text) {
            tracing::warn!("{text}");
        }
    }
}
