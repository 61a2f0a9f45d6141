//! Accepts connections, and gives each a thread of its own.
//!
//! ```text
//! clients, other nodes ──TCP, TLS──► accept ─► thread: connection ─┬─► session
//! same machine ──node.sock─────────►                               ├─► requests about the cluster
//! this node's own loops ───────────► LocalConnector                └─► streams of other nodes
//! ```

mod accept;
mod capture;
mod certified;
mod cluster_requests;
mod connection;
mod databases;
mod dump;
mod http;
mod http_session;
mod listener;
mod membership_changes;
mod peer_streams;
mod permission;
mod registry;
mod revoke;
pub(crate) mod status_document;
mod status_request;
mod trust;

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use dqlite_control::FromNode;
use dqlite_proto::NodeInfo;
use nix::sys::resource::{Resource, getrlimit};
use parking_lot::Mutex;
use tokio::net::UnixStream;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use self::certified::CertifiedConnections;
use self::connection::Caller;
use self::listener::Listeners;
use self::registry::{Capacity, Origin, Registry};
use self::trust::Trust;
use crate::channel::{ChannelSettings, Socket, TcpOptions};
use crate::config::NodeConfig;
use crate::error::HostError;
use crate::peer::authorization::PeerAuthorizer;
use crate::peer::client::PeerClient;
use crate::peer::log_limiter::LogLimiter;
use crate::replica::Replica;
use crate::session::SessionSettings;
use crate::status::counters::Counters;
use crate::status::node_state::NodeState;
use crate::tls::Security;

/// A new connection is closed if it does not send a valid handshake within this time.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// Descriptors that are reserved for everything except clients.
const FDS_KEPT: u64 = 128;
/// A client's socket, and temporary files of its statements or the wakeup of its wait.
const FDS_EACH: u64 = 3;
/// What SQL over HTTP adds for each client: a connection, and a session's wakeup or a socket to the
/// leader.
const FDS_EACH_FOR_HTTP: u64 = 2;
/// The connections beyond `max_connections`, depending on the descriptors.
const MIN_RESERVE: u64 = 16;
const MAX_RESERVE: u64 = 128;
/// The number of relays that count among [`FDS_KEPT`] if the clients leave no descriptors.
const MIN_RELAYS: u64 = 16;

/// What answers the requests.
#[derive(Clone, Debug)]
pub(crate) enum Backend {
    /// The node has no cluster yet. It reports no leader, and no members but itself while it
    /// intends to create the cluster. The other nodes decide by that; see `membership::bootstrap`.
    Bootstrap {
        intent: Option<NodeInfo>,
    },
    Running(Arc<Replica>),
}

/// What all connections share.
#[derive(Debug)]
struct Shared {
    sessions: SessionSettings,
    /// For the loops of this node, whose requests are not counted as those of clients.
    own_channels: Arc<ChannelSettings>,
    backend: watch::Receiver<Backend>,
    state: Arc<NodeState>,
    security: Security,
    authorizer: PeerAuthorizer,
    registry: Registry,
    certified: CertifiedConnections,
    trust: Trust,
    /// For refusals, which may come by the thousand.
    logged: LogLimiter,
    /// Strangers have their own, so that they cannot use up the other.
    strangers_logged: LogLimiter,
    /// The members to report if raft knows none, as on a spare. A first node that has lost its disk
    /// would take an empty list as proof that no cluster exists, and create a new one.
    known_members: Mutex<Vec<NodeInfo>>,
    busy_timeout: Duration,
    max_request_bytes: usize,
    /// `None` until SQL over HTTP is needed.
    http: Mutex<Option<Arc<dqlite_http::Service>>>,
}

/// The server, before and while it accepts connections.
#[derive(Debug)]
pub(crate) struct Server {
    pub(crate) backend: watch::Sender<Backend>,
    shared: Arc<Shared>,
    listeners: Option<Listeners>,
    accepting: Option<JoinHandle<()>>,
    http: Option<dqlite_http::Listener>,
}

/// Opens connections to this node without a listener. They have all permissions, and no limit.
#[derive(Clone, Debug)]
pub(crate) struct LocalConnector(Arc<Shared>);

impl Server {
    pub(crate) async fn bind(
        config: &NodeConfig,
        members: &[NodeInfo],
        state: Arc<NodeState>,
        security: Security,
        sessions: SessionSettings,
    ) -> Result<Self, HostError> {
        let listeners = Some(Listeners::bind(config, members).await?);
        let backend = watch::Sender::new(Backend::Bootstrap { intent: None });
        let own_channels = ChannelSettings::new(config, Arc::clone(&sessions.live));
        let shared = Arc::new(Shared {
            sessions,
            own_channels: Arc::new(own_channels),
            backend: backend.subscribe(),
            authorizer: PeerAuthorizer::new(security.clone()),
            trust: Trust::new(config, &security),
            security,
            registry: Registry::new(capacity(config, &state)),
            certified: CertifiedConnections::default(),
            logged: LogLimiter::default(),
            strangers_logged: LogLimiter::default(),
            known_members: Mutex::default(),
            busy_timeout: Duration::from_millis(config.busy_timeout_ms.into()),
            max_request_bytes: config.max_frame_bytes as usize,
            http: Mutex::default(),
            state,
        });
        Ok(Self {
            http: http::listen(&shared, config)?,
            backend,
            shared,
            listeners,
            accepting: None,
        })
    }

    /// Starts to accept connections.
    pub(crate) fn open(&mut self, config: &NodeConfig) {
        let Some(listeners) = self.listeners.take() else {
            return;
        };
        let serving = FromNode::Serving {
            address: config.address.clone(),
            bind: listeners
                .bound()
                .map_or_else(String::new, |bound| bound.to_string()),
            unix: listeners
                .unix_path()
                .map(|path| path.to_string_lossy().into_owned()),
            admin: self.shared.state.admin_url(),
        };
        let options = TcpOptions::new(config);
        self.accepting = Some(tokio::spawn(accept::run(
            Arc::clone(&self.shared),
            listeners,
            options,
        )));
        self.shared.state.set_serving(serving);
    }

    pub(crate) fn local(&self) -> LocalConnector {
        LocalConnector(Arc::clone(&self.shared))
    }

    pub(crate) fn counters(&self) -> &Counters {
        &self.shared.sessions.channels.counters
    }

    /// The number of clients. Streams of other nodes do not count.
    pub(crate) fn connections(&self) -> u64 {
        self.shared.registry.clients() as u64
    }

    /// Closes the port of SQL over HTTP, and waits at most for `limit` for its running requests.
    pub(crate) async fn drain_http(&self, limit: Duration) {
        if let Some(http) = &self.http {
            http.drain(limit).await;
        }
    }

    /// Closes the listeners, and each client as soon as its requests are answered. Disconnects the
    /// rest after `timeout`. Returns the number of clients that ended before.
    pub(crate) async fn drain(&mut self, timeout: Duration) -> u64 {
        // The running requests of HTTP clients still need their sessions.
        let begun = Instant::now();
        self.drain_http(timeout / 2).await;
        let timeout = timeout.saturating_sub(begun.elapsed());

        if let Some(accepting) = self.accepting.take() {
            accepting.abort();
            // The listeners are closed when the task has ended, in whichever way.
            let _ = accepting.await;
        }
        let before = self.connections();
        self.shared.sessions.channels.drain();
        self.shared.registry.drain(timeout).await;
        let drained = before.saturating_sub(self.connections());
        self.shared.registry.disconnect_all();
        drained
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.accepting.iter().for_each(JoinHandle::abort);
        self.shared.registry.disconnect_all();
    }
}

impl LocalConnector {
    /// `timeout` limits each request.
    pub(crate) fn connect(&self, timeout: Duration) -> io::Result<PeerClient> {
        let (ours, theirs) = UnixStream::pair()?;
        let place = self
            .0
            .registry
            .admit(Origin::Own)
            .ok_or(io::ErrorKind::ConnectionRefused)?;
        connection::spawn(
            Arc::clone(&self.0),
            Socket::plain(theirs.into_std()?)?,
            place,
            Caller::Trusted,
        )?;
        Ok(PeerClient::over(Box::new(ours), timeout))
    }

    /// SQL over HTTP, which starts when it is first needed.
    pub(crate) fn http(&self) -> io::Result<Arc<dqlite_http::Service>> {
        http::service(&self.0)
    }

    /// Stores the members as the leader or the data directory lists them. An empty list is ignored.
    pub(crate) fn remember_members(&self, members: &[NodeInfo]) {
        if !members.is_empty() {
            members.clone_into(&mut self.0.known_members.lock());
        }
    }
}

impl Shared {
    fn replica(&self) -> Option<Arc<Replica>> {
        match &*self.backend.borrow() {
            Backend::Bootstrap { .. } => None,
            Backend::Running(replica) => Some(Arc::clone(replica)),
        }
    }

    fn counters(&self) -> &Counters {
        &self.sessions.channels.counters
    }

    /// Ends the connections whose certificate is no longer valid, and warns of those that expire.
    fn check_certificates(&self) {
        let Some(tls) = self.security.tls() else {
            return;
        };
        let (revoked, seen) = (self.state.revocations.refused(), &self.state.credentials);

        self.certified.check(&tls.identity(), &revoked, seen);
        for warning in seen.due_warnings(&revoked) {
            self.state.warn("credential_expiring", warning);
        }
    }
}

/// The configured maximum, or less if there are not enough descriptors.
fn capacity(config: &NodeConfig, state: &NodeState) -> Capacity {
    let descriptors = getrlimit(Resource::RLIMIT_NOFILE).map_or(1024, |(soft, _)| soft);
    let reserve = (descriptors / 16).clamp(MIN_RESERVE, MAX_RESERVE);
    let each = match config.http_address {
        Some(_) => FDS_EACH + FDS_EACH_FOR_HTTP,
        None => FDS_EACH,
    };
    let room = (descriptors.saturating_sub(FDS_KEPT + reserve) / each).max(1);
    let (room, asked) = (
        u32::try_from(room).unwrap_or(u32::MAX),
        config.max_connections,
    );
    if room < asked {
        let text = format!("max_connections = {asked}: the limit of descriptors allows {room}");
        state.warn("max_connections", text);
    }

    // Relays get the descriptors that are left on a leader. Half of its clients may be streams,
    // each with a wakeup, and it needs no sockets to another leader.
    let clients = u64::from(room.min(asked));
    let each_on_leader = FDS_EACH + u64::from(config.http_address.is_some());
    let taken = FDS_KEPT + reserve + clients * each_on_leader + clients.div_ceil(2);
    let left = descriptors.saturating_sub(taken);
    let relays = left.min(2 * clients).max(MIN_RELAYS);

    Capacity {
        clients: room.min(asked) as usize,
        reserve: usize::try_from(reserve).unwrap_or_default(),
        relays: usize::try_from(relays).unwrap_or(usize::MAX),
    }
}
