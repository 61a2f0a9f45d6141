//! Starts the gateway, connects it to the engine and stops it.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use dqlite_control::FromNode;
use dqlite_proto::ServerClass;
use dqlite_proto::guard::{Abilities, Policy};
use nix::sys::resource::{Resource, getrlimit};
use tokio::sync::watch;

use super::connection_state::{GatewayState, TimeLimits};
use super::counters::Counters;
use super::group_commit::GroupCommit;
use super::{
    Backend, BootstrapResponder, DatabaseSessions, Gateway, GatewayTotals, KnownMembers, Listeners,
};
use crate::catch_up::{FileSource, OversizedMessages, max_message_bytes};
use crate::config::NodeConfig;
use crate::config::runtime::RuntimeOptions;
use crate::engine::Version;
use crate::engine::hooks::{interrupt, is_active, limit_buffers};
use crate::engine::local_reads;
use crate::error::HostError;
use crate::failure_detector::{RaftTimes, RaftTraffic};
use crate::freshness::Freshness;
use crate::gateway::in_flight::InFlight;
use crate::host::memory_limit;
use crate::node_state::NodeState;
use crate::peer::authorization::PeerAuthorizer;
use crate::tls::Security;

/// Descriptors reserved for everything except client connections.
const FDS_KEPT: u64 = 128;
/// The client's socket and both ends of the connection to the engine.
const FDS_EACH: u64 = 3;
/// The engine needs a descriptor for each database until it stops.
const FDS_PER_DATABASE_SHARE: u64 = 4;

/// The gateway, before and while it accepts connections.
#[derive(Debug)]
pub(crate) struct GatewayHandle {
    state: Arc<NodeState>,
    security: Security,
    live: Arc<RuntimeOptions>,
    in_flight: Option<Arc<InFlight>>,
    sessions: Arc<DatabaseSessions>,
    known_members: Arc<KnownMembers>,
    raft_traffic: Arc<RaftTraffic>,
    freshness: Arc<Freshness>,
    oversized: Arc<OversizedMessages>,
    pub(crate) backend: watch::Sender<Backend>,
    listeners: Option<Listeners>,
    gateway: Option<Gateway>,
}

impl GatewayHandle {
    pub(crate) async fn bind(
        config: &NodeConfig,
        state: Arc<NodeState>,
        security: Security,
        live: Arc<RuntimeOptions>,
        in_flight: Option<Arc<InFlight>>,
    ) -> Result<Self, HostError> {
        let listeners = Some(Listeners::bind(config).await?);
        let backend = watch::Sender::new(Backend::Bootstrap(BootstrapResponder::default()));
        Ok(Self {
            state,
            security,
            live,
            in_flight,
            sessions: Arc::default(),
            known_members: Arc::default(),
            raft_traffic: Arc::default(),
            freshness: Arc::default(),
            oversized: Arc::new(OversizedMessages::new(max_message_bytes(config))),
            backend,
            listeners,
            gateway: None,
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
            admin: self.state.admin_url(),
        };
        let most = self.connections_max(config);
        limit_buffers(buffer_bytes_max(config));
        let mut gateway = gateway_state(config);
        gateway.security = self.security.clone();
        gateway.live = Some(Arc::clone(&self.live));
        gateway.in_flight.clone_from(&self.in_flight);
        gateway.sessions = Arc::clone(&self.sessions);
        let busy_timeout = Duration::from_millis(config.busy_timeout_ms.into());
        gateway.group_commit = config
            .group_commit
            .then(|| GroupCommit::new(Arc::clone(&gateway.counters), busy_timeout));
        gateway.known_members = Arc::clone(&self.known_members);
        gateway.raft_traffic = Arc::clone(&self.raft_traffic);
        gateway.freshness = Arc::clone(&self.freshness);
        gateway.files = Arc::new(FileSource::new(config.data_dir.clone()));
        gateway.memory_limit = memory_limit::limit(config).unwrap_or(0);
        gateway.oversized = Arc::clone(&self.oversized);
        gateway.heartbeat = RaftTimes::new(config.network_latency_ms).heartbeat;
        gateway.reads_locally = config.local_reads;
        let gateway = Arc::new(gateway);
        let backend = self.backend.subscribe();
        self.gateway = Some(Gateway::serve(listeners, config, most, gateway, backend));
        self.state.set_serving(serving);
    }

    /// The configured maximum, or less if there are not enough descriptors.
    fn connections_max(&self, config: &NodeConfig) -> u32 {
        let room = (fds_max().saturating_sub(FDS_KEPT) / FDS_EACH).max(1);
        let room = u32::try_from(room).unwrap_or(u32::MAX);
        if room < config.max_connections {
            let asked = config.max_connections;
            let text = format!("max_connections = {asked}: the limit of descriptors allows {room}");
            self.state.warn("max_connections", text);
        }
        room.min(config.max_connections)
    }

    /// Connects all connections from now on to the engine.
    pub(crate) fn set_backend(&mut self, config: &NodeConfig, engine: &Path) {
        let peers = PeerAuthorizer::new(self.state.id(), &config.address, engine);
        let peers = peers.with_security(self.security.clone());
        self.backend.send_replace(Backend::Engine(Arc::new(peers)));
        if config.local_reads && !local_reads::is_possible() {
            let text = "local_reads: not with this engine".to_owned();
            self.state.warn("local_reads", text);
        }
        self.open(config);
    }

    /// The members to report if the engine knows none.
    pub(crate) fn known_members(&self) -> Arc<KnownMembers> {
        Arc::clone(&self.known_members)
    }

    /// The raft messages that arrive at this node.
    pub(crate) fn raft_traffic(&self) -> Arc<RaftTraffic> {
        Arc::clone(&self.raft_traffic)
    }

    /// Knows how old the databases of this node may be.
    pub(crate) fn freshness(&self) -> Arc<Freshness> {
        Arc::clone(&self.freshness)
    }

    /// Notices raft messages that are too large for this node.
    pub(crate) fn oversized(&self) -> Arc<OversizedMessages> {
        Arc::clone(&self.oversized)
    }

    /// The open sessions of each database.
    pub(crate) fn sessions(&self) -> Arc<DatabaseSessions> {
        Arc::clone(&self.sessions)
    }

    pub(crate) fn connections(&self) -> u64 {
        self.gateway.as_ref().map_or(0, Gateway::connections)
    }

    /// The names of the databases that clients have opened.
    pub(crate) fn databases(&self) -> Vec<String> {
        let gateway = self.gateway.as_ref();
        gateway.map_or_else(Vec::new, Gateway::databases)
    }

    /// The counters since the start; `None` before the gateway is open.
    pub(crate) fn totals(&self) -> Option<GatewayTotals> {
        self.gateway.as_ref().map(Gateway::totals)
    }

    pub(crate) async fn drain(&mut self, limit: Duration) -> u64 {
        match &mut self.gateway {
            Some(gateway) => gateway.drain(limit).await,
            None => 0,
        }
    }

    pub(crate) async fn drained(&mut self) {
        if let Some(gateway) = &mut self.gateway {
            gateway.drained().await;
        }
    }
}

/// The settings that all connections share.
fn gateway_state(config: &NodeConfig) -> GatewayState {
    let seconds = |limit: f64| (limit > 0.0).then(|| Duration::from_secs_f64(limit));
    let databases = usize::try_from(fds_max() / FDS_PER_DATABASE_SHARE).unwrap_or(usize::MAX);
    let old = interrupt::engine_version().is_some_and(|version| version < Version::FLOOR);
    let policy = Policy {
        class: if old { ServerClass::C } else { ServerClass::D },
        request_bytes_max: config.max_frame_bytes.into(),
        abilities: abilities(),
        ..Policy::default()
    };
    let limits = TimeLimits {
        idle: seconds(config.idle_timeout),
        idle_in_transaction: seconds(config.idle_in_transaction_timeout),
        statement: seconds(config.statement_timeout),
        progress: seconds(config.progress_timeout),
    };
    GatewayState::new(policy, limits, databases, Arc::new(Counters::default()))
}

/// The features that the active hooks provide.
fn abilities() -> Abilities {
    Abilities {
        exec_returning: is_active("sqlite3_step") && is_active("sqlite3_column_count"),
        query_optimize: is_active("sqlite3_stmt_readonly"),
    }
}

/// The engine uses the same buffer size for requests and replies.
fn buffer_bytes_max(config: &NodeConfig) -> usize {
    let request = config.max_frame_bytes.next_power_of_two();
    config.max_reply_bytes.max(request) as usize
}

fn fds_max() -> u64 {
    getrlimit(Resource::RLIMIT_NOFILE).map_or(1024, |(soft, _)| soft)
}
