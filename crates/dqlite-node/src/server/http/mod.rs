//! Connects SQL over HTTP to this node: its options, its port, and the sessions of its streams.

mod relay_link;

use std::io;
use std::net::{IpAddr, SocketAddr, TcpListener};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use dqlite_control::State;
use dqlite_http::{Access, Control, Follower, Host, Leader, Listener, Serve, Service};
use dqlite_proto::Request;
use dqlite_proto::database_name::check_database;
use dqlite_tls::internal::Revocations;
use dqlite_tls::{Files, Peer, Tls};
use parking_lot::Mutex;

use self::relay_link::RelayLink;
use super::Shared;
use crate::channel::{Channel, Closed};
use crate::config::{Complaint, NodeConfig, address};
use crate::error::HostError;
use crate::resources::disk_health::assessment::Problem;
use crate::status::node_state::NodeState;
use crate::tls::{Security, is_loopback, min_version};

/// While requests arrive, a node whose raft knows no leader asks for one this often.
const SEARCH_INTERVAL: Duration = Duration::from_millis(250);

/// This node, as SQL over HTTP sees it.
#[derive(Debug)]
struct ThisNode {
    /// The server owns the service.
    shared: Weak<Shared>,
    state: Arc<NodeState>,
    security: Security,
    searched: Mutex<Instant>,
    drops_keep_rows: bool,
}

/// Starts to listen if the options contain an address for it.
pub(super) fn listen(
    shared: &Arc<Shared>,
    config: &NodeConfig,
) -> Result<Option<Listener>, HostError> {
    let Some(given) = &config.http_address else {
        return Ok(None);
    };
    let address = address::to_listen_on(given).unwrap_or_else(|_| given.clone());
    let access = access(&address, config, &shared.security)?;

    let failed = |reason| HostError::bind_option("http_address", &address, &reason);
    let socket = TcpListener::bind(&address).map_err(failed)?;
    let listener = service(shared).and_then(|service| service.listen(socket, access));
    listener.map(Some).map_err(failed)
}

/// Answers a PIPELINE. A leader does so even if it has no `http_address` itself.
pub(super) fn answer(
    shared: &Arc<Shared>,
    channel: &Arc<Channel>,
    request: &Request<'_>,
) -> Result<(), Closed> {
    let link: Arc<dyn Follower> = Arc::new(RelayLink::new(shared, channel).ok_or(Closed)?);
    match service(shared) {
        Ok(service) if service.answer(request, &link) => Ok(()),
        Ok(_) => Err(Closed),
        Err(reason) => {
            let text = format!("start SQL over HTTP: {reason}");
            channel.reply(&dqlite_http::refuse_link(text));
            Ok(())
        }
    }
}

/// The threads start when they are first needed.
pub(super) fn service(shared: &Arc<Shared>) -> io::Result<Arc<Service>> {
    let mut slot = shared.http.lock();
    if let Some(service) = &*slot {
        return Ok(Arc::clone(service));
    }

    let options = &shared.sessions.live;
    let node = Arc::new(ThisNode {
        shared: Arc::downgrade(shared),
        state: Arc::clone(&shared.state),
        security: shared.security.clone(),
        searched: Mutex::new(Instant::now()),
        drops_keep_rows: options.get(|config| config.http_drops_keep_rows),
    });
    let metrics = Arc::clone(&shared.state.http);
    let service = Service::start(node, shared.registry.max_clients(), metrics)?;
    Ok(Arc::clone(slot.insert(Arc::new(service))))
}

fn access(address: &str, config: &NodeConfig, security: &Security) -> Result<Access, HostError> {
    let complain = |option, value: &str, reason: String| {
        HostError::Config(vec![Complaint::new(option, &value.into(), reason)])
    };
    if let Some(name) = &config.http_database {
        check_database(name).map_err(|why| complain("http_database", name, why.to_string()))?;
    }

    // The certificate that is made from a secret has a name that is in nobody's URL.
    let certificate = match (&config.http_cert, &config.http_key) {
        (Some(cert), Some(key)) => {
            // Clients show tokens instead of certificates, so the list of authorities is unused.
            let files = Files::new(cert.clone()).with_identity(cert.clone(), key.clone());
            let loaded = Tls::load(files.with_min_version(min_version(config)));
            Some(loaded.map_err(|reason| HostError::Tls(format!("http_cert: {reason}")))?)
        }
        _ => security
            .tls()
            .filter(|_| config.tls_cert.is_some())
            .cloned(),
    };

    let host = address::host(address);
    let has_networks = config
        .trusted_networks
        .as_ref()
        .is_some_and(|it| !it.is_empty());
    if !is_loopback(&host) && security.tls().is_none() && !has_networks {
        let reason = "other machines can reach it: set secret or tls_cert, so that clients need a \
                      token, or list their machines in trusted_networks";
        return Err(complain("http_address", address, reason.to_owned()));
    }

    let needs_tls = security.tls().is_some() || certificate.is_some();
    let allows_plain = !needs_tls || is_loopback(&host) || config.http_behind_proxy;
    if !allows_plain && certificate.is_none() {
        let reason = "tokens would cross the network unencrypted: set http_cert and http_key, or \
                      http_behind_proxy";
        return Err(complain("http_address", address, reason.to_owned()));
    }

    let mut hosts = vec![host, address::host(&config.address)];
    hosts.extend_from_slice(&config.http_hosts);
    Ok(Access {
        certificate,
        allows_plain,
        hosts,
        database: config.http_database.clone(),
    })
}

impl ThisNode {
    /// The raft of a spare hears from no leader, so its membership loop asks the other nodes. By
    /// itself, that loop would notice a failover only after `roles_interval`.
    fn found_leader(&self) -> Option<(u64, String)> {
        let mut searched = self.searched.lock();
        if searched.elapsed() >= SEARCH_INTERVAL {
            *searched = Instant::now();
            self.state.leader_wanted.notify_one();
        }
        self.state.leader()
    }
}

impl Host for ThisNode {
    fn leader(&self) -> Leader {
        let Some(replica) = self.shared.upgrade().and_then(|shared| shared.replica()) else {
            return Leader::Unknown;
        };

        let own = replica.own.id;
        let found = || self.found_leader().filter(|(id, _)| *id != own);
        match replica.known_leader().or_else(found) {
            Some((id, _)) if id == own => Leader::Here,
            Some((_, address)) => Leader::At(address),
            None => Leader::Unknown,
        }
    }

    fn is_ready(&self) -> bool {
        let Some(replica) = self.shared.upgrade().and_then(|shared| shared.replica()) else {
            return false;
        };
        let problem = replica.disk.recent_problem();
        self.state.current() == State::Ready
            && replica.affiliation.standing().refusal().is_none()
            && problem.as_ref().is_none_or(Problem::allows_readiness)
    }

    fn drops_keep_rows(&self) -> bool {
        self.drops_keep_rows
    }

    fn memory_limit(&self) -> Option<u64> {
        self.shared.upgrade()?.replica()?.memory.limit()
    }

    fn tls(&self) -> Option<&Tls> {
        self.security.tls()
    }

    fn check_trusted(&self, client: SocketAddr) -> Result<(), String> {
        let shared = self.shared.upgrade().ok_or("the node has stopped")?;
        shared.check_http_client(client).map_err(|why| why.message)
    }

    fn sources(&self) -> &[IpAddr] {
        self.security.sources()
    }

    fn revoked(&self) -> Arc<dyn Revocations> {
        self.state.revocations.refused()
    }

    fn start_session(
        &self,
        database: &str,
        credential: Option<Peer>,
        control: Arc<Control>,
        serve: Serve,
    ) -> io::Result<()> {
        let shared = self.shared.upgrade().ok_or(io::ErrorKind::NotConnected)?;
        shared.start_http_session(database.to_owned(), credential, control, serve)
    }
}
