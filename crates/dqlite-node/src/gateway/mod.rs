//! The gateway: all connections to the engine go through it.
//!
//! ```text
//!  clients, other nodes ──TCP──► ┌─────────┐            ┌────────┐
//!                                │ gateway │ ─abstract─►│ engine │
//!  same machine ──node.sock────► └─────────┘   socket   └────────┘
//! ```
//!
//! The engine only accepts connections of its own process, so the gateway opens one for each
//! client. On a first start there is no engine until the cluster is found; meanwhile
//! `bootstrap_replies` answers.

mod bootstrap_replies;
mod buffer;
mod busy_poll;
mod client_stream;
mod connection_state;
mod counters;
mod cpu_yield;
mod dump_limit;
mod group_commit;
mod heartbeats;
pub mod in_flight;
mod lifecycle;
mod listener;
mod local_reads;
mod local_session;
mod member_list;
mod membership_requests;
mod relay;
mod replies;
mod requests;
mod sessions;
mod socket;
mod statement_log;
#[cfg(test)]
mod tests;
mod timeouts;

use std::future::ready;
use std::io;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Duration;

use dqlite_client::tls::TlsError;
use dqlite_client::tls::stream::accept;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpStream, UnixStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::timeout;

use self::client_stream::Client;
use self::connection_state::GatewayState;
use self::counters::{RefusalReason, add};
use self::listener::{Listeners, TcpOptions};
use self::relay::RelayContext;
use self::socket::EdgeSocket;
use crate::config::NodeConfig;
use crate::peer::authorization::PeerAuthorizer;

pub(crate) use self::bootstrap_replies::BootstrapResponder;
pub(crate) use self::counters::GatewayTotals;
pub(crate) use self::lifecycle::GatewayHandle;
pub(crate) use self::member_list::KnownMembers;
pub(crate) use self::relay::Phase;
pub(crate) use self::sessions::{DatabaseSessions, LockContention};

/// The first bytes of a TLS handshake, in any version.
const CLIENT_HELLO: [u8; 2] = [22, 3];
/// A fatal TLS alert that the user's client reports: `no_application_protocol`.
const NO_TLS_HERE: [u8; 7] = [21, 3, 3, 0, 2, 2, 120];

/// Answers the requests behind the gateway.
#[derive(Clone, Debug)]
pub(crate) enum Backend {
    /// There is no engine yet.
    Bootstrap(BootstrapResponder),
    /// The engine; the authorizer knows its private address.
    Engine(Arc<PeerAuthorizer>),
}

/// A gateway that accepts connections.
#[derive(Debug)]
pub(crate) struct Gateway {
    phase: watch::Sender<Phase>,
    accepting: JoinHandle<()>,
    permits: Arc<Semaphore>,
    max_connections: u32,
    state: Arc<GatewayState>,
}

impl Gateway {
    /// Starts to accept up to `max_connections` connections, which `backend` answers.
    pub(super) fn serve(
        listeners: Listeners,
        config: &NodeConfig,
        max_connections: u32,
        state: Arc<GatewayState>,
        backend: watch::Receiver<Backend>,
    ) -> Self {
        let (phase, phases) = watch::channel(Phase::Serving);
        let permits = Arc::new(Semaphore::new(max_connections as usize));
        let acceptor = ConnectionAcceptor {
            backend,
            phase: phases,
            permits: Arc::clone(&permits),
            gateway: Arc::clone(&state),
            handshake: Duration::from_secs_f64(config.handshake_timeout),
            tcp: TcpOptions::new(config),
        };
        let accepting = tokio::spawn(acceptor.accept(listeners));
        Self {
            phase,
            accepting,
            permits,
            max_connections,
            state,
        }
    }

    pub(super) fn totals(&self) -> GatewayTotals {
        self.state.counters.snapshot()
    }

    /// The names of the databases that clients have opened.
    pub(super) fn databases(&self) -> Vec<String> {
        self.state.opened()
    }

    /// Number of client connections. Streams between engines do not count.
    pub(crate) fn connections(&self) -> u64 {
        u64::from(self.max_connections).saturating_sub(self.permits.available_permits() as u64)
    }

    /// Closes the listeners, and each connection as soon as all its replies are sent. Disconnects
    /// the remaining clients after `limit`. Returns the number of connections that ended before.
    ///
    /// The engine may still send replies when this returns; see [`drained`](Self::drained).
    pub(crate) async fn drain(&mut self, limit: Duration) -> u64 {
        let before = self.connections();
        self.phase.send_replace(Phase::Draining);
        // After the limit the remaining clients are disconnected; the result is counted below.
        let _ = timeout(limit, self.permits.acquire_many(self.max_connections)).await;
        let after = self.connections();
        self.phase.send_replace(Phase::Cutting);
        before.saturating_sub(after)
    }

    /// Waits until all connections to the engine are closed.
    pub(crate) async fn drained(&mut self) {
        if !self.accepting.is_finished() {
            // The task ends by itself. If it panicked, there is nothing to wait for.
            let _ = (&mut self.accepting).await;
        }
    }
}

/// State that every new connection needs.
#[derive(Clone)]
struct ConnectionAcceptor {
    backend: watch::Receiver<Backend>,
    phase: watch::Receiver<Phase>,
    permits: Arc<Semaphore>,
    gateway: Arc<GatewayState>,
    handshake: Duration,
    tcp: TcpOptions,
}

impl ConnectionAcceptor {
    /// Accepts connections until the gateway drains, then waits for them to end.
    async fn accept(self, listeners: Listeners) {
        let mut connections = JoinSet::new();
        let mut phase = self.phase.clone();
        let draining = draining(&mut phase);
        tokio::pin!(draining);
        loop {
            tokio::select! {
                biased;
                () = &mut draining => break,
                Some(_) = connections.join_next() => {}
                accepted = listeners.tcp.accept() => match accepted {
                    // Setting options fails if the client is already gone.
                    Ok((stream, _)) if self.tcp.set(&stream).is_ok() => {
                        self.admit_tcp(&mut connections, stream);
                    }
                    Ok(_) => {}
                    Err(reason) => pause_after(&reason).await,
                },
                accepted = accept_unix(&listeners) => match accepted {
                    Ok(stream) => self.admit_plain(&mut connections, stream.into_std()),
                    Err(reason) => pause_after(&reason).await,
                },
            }
        }
        drop(listeners);
        while connections.join_next().await.is_some() {}
    }

    /// Starts a connection over TCP. With TLS it needs a handshake with a valid client certificate
    /// first.
    fn admit_tcp(&self, connections: &mut JoinSet<()>, stream: TcpStream) {
        match self.gateway.security.tls() {
            None => self.admit_plain(connections, stream.into_std()),
            Some(own) => {
                let (own, limit) = (own.clone(), self.handshake);
                let client = async move { accept(&own.identity(), stream, limit).await };
                self.admit(connections, client);
            }
        }
    }

    /// Starts a connection without TLS.
    fn admit_plain(&self, connections: &mut JoinSet<()>, stream: io::Result<impl Into<OwnedFd>>) {
        match stream.and_then(EdgeSocket::new) {
            Ok(client) => self.admit(connections, ready(Ok(client))),
            Err(reason) => tracing::warn!("connection refused: {reason}"),
        }
    }

    /// Starts a connection after its TLS handshake, or closes it if there are too many.
    fn admit<C: Client>(
        &self,
        connections: &mut JoinSet<()>,
        client: impl Future<Output = Result<C, TlsError>> + Send + 'static,
    ) {
        let Ok(permit) = Arc::clone(&self.permits).try_acquire_owned() else {
            self.gateway.counters.refuse(RefusalReason::Connections);
            tracing::warn!("connection refused: max_connections are open");
            return;
        };
        add(&self.gateway.counters.accepted, 1);
        let acceptor = self.clone();
        connections.spawn(async move {
            let mut phase = acceptor.phase.clone();
            let client = tokio::select! {
                client = client => client,
                () = draining(&mut phase) => return,
            };
            let client = match client {
                Ok(client) => client,
                Err(reason) => {
                    acceptor.gateway.counters.refuse(RefusalReason::Tls);
                    tracing::info!("connection refused: tls: {reason}");
                    return;
                }
            };
            if let Err(reason) = acceptor.serve_connection(client, permit).await {
                tracing::debug!("connection ended: {reason}");
            }
        });
    }

    async fn serve_connection<C: Client>(
        mut self,
        mut client: C,
        permit: OwnedSemaphorePermit,
    ) -> io::Result<()> {
        let mut first = [0; 8];
        let read = tokio::select! {
            read = timeout(self.handshake, client.read_exact(&mut first)) => read,
            () = draining(&mut self.phase) => return Ok(()),
        };
        let version = u64::from_le_bytes(first);
        let known = [
            dqlite_proto::frame::HANDSHAKE,
            dqlite_proto::frame::HANDSHAKE_LEGACY,
        ];
        if !matches!(read, Ok(Ok(_))) || !known.contains(&version) {
            self.gateway.counters.refuse(RefusalReason::Handshake);
            if first.starts_with(&CLIENT_HELLO) {
                client.write_all(&NO_TLS_HERE).await?;
            }
            return Err(io::Error::other("no handshake"));
        }
        let backend = self.backend.borrow_and_update().clone();
        match backend {
            Backend::Bootstrap(_) => bootstrap_replies::answer(client, &mut self.backend).await,
            Backend::Engine(peers) => {
                let engine = UnixStream::connect(peers.engine()).await?;
                let engine = EdgeSocket::new(engine.into_std()?)?;
                let around = RelayContext {
                    gateway: self.gateway,
                    phase: self.phase,
                    peers,
                    authorization_timeout: self.handshake,
                };
                relay::run(client, engine, &first, permit, around).await;
                Ok(())
            }
        }
    }
}

async fn draining(phase: &mut watch::Receiver<Phase>) {
    // Without a sender the gateway is gone, which means the same.
    let _ = phase.wait_for(|phase| *phase >= Phase::Draining).await;
}

async fn accept_unix(listeners: &Listeners) -> io::Result<UnixStream> {
    match &listeners.unix {
        Some(unix) => unix.listener.accept().await.map(|(stream, _)| stream),
        None => std::future::pending().await,
    }
}

/// Accepting fails if no descriptor is free. The pause prevents a busy loop.
async fn pause_after(reason: &io::Error) {
    tracing::warn!("accept: {reason}");
    tokio::time::sleep(Duration::from_millis(50)).await;
}
