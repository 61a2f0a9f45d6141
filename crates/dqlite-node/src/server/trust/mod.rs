//! Decides who may connect over TCP to a node without TLS.
//!
//! Such a node trusts its own machine, the option `trusted_networks`, and the machines of the other
//! nodes: its members, its `cluster` list and its `discovery_address`. [`rules`] has the few
//! requests that others may send.
//!
//! Only the machines of the other nodes change while the node runs. So only their connections are
//! checked again: before each request outside a session, and once a second within one.

mod hosts;
mod rules;
mod sessions;
pub(super) mod strangers;

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs as _};
use std::sync::Arc;
use std::time::{Duration, Instant};

use dqlite_client::internal::is_own_address;
use dqlite_control::network::Network;
use dqlite_proto::{Code, Failure, NodeInfo, RequestKind, Role};
use parking_lot::Mutex;
use tokio::task::spawn_blocking;

use self::hosts::{Hosts, Relation};
use self::rules::Situation;
use self::sessions::RemoteSessions;
use super::Shared;
use crate::config::{NodeConfig, address};
use crate::peer::introduction::Introduction;
use crate::session::failures::failure;
use crate::status::counters::RefusalReason;
use crate::tls::Security;

/// Names are resolved again after this time, so that an address that a member has left expires.
const NAME_LIFETIME: Duration = Duration::from_secs(5);

/// The machines that a node trusts.
#[derive(Debug)]
pub(super) struct Trust {
    /// False with TLS, and for a node that has only its own port, on loopback.
    is_needed: bool,
    networks: Vec<Network>,
    /// The hosts of the options `cluster` and `discovery_address`.
    listed: Vec<String>,
    hosts: Arc<Mutex<Hosts>>,
    pub(super) sessions: RemoteSessions,
}

impl Trust {
    pub(super) fn new(config: &NodeConfig, security: &Security) -> Self {
        let has_plain_http = security.tls().is_none() && config.http_address.is_some();
        let networks = config.trusted_networks.iter().flatten();
        let listed = config.cluster.iter().chain(&config.discovery_address);
        Self {
            is_needed: security.is_exposed() || has_plain_http,
            // The options are checked.
            networks: networks.filter_map(|text| text.parse().ok()).collect(),
            listed: listed.map(|it| address::host(it)).collect(),
            hosts: Arc::default(),
            sessions: RemoteSessions::default(),
        }
    }

    /// Returns true for this machine and for `trusted_networks`.
    pub(super) fn is_permanent(&self, peer: SocketAddr) -> bool {
        let ip = peer.ip().to_canonical();
        self.networks.iter().any(|network| network.contains(ip))
            || is_own_address(SocketAddr::new(ip, peer.port()))
    }

    fn is_node(&self, ip: IpAddr) -> bool {
        self.hosts.lock().relation(ip) == Relation::Node
    }

    /// Starts to resolve each name whose last lookup began before `since`.
    fn resolve(&self, since: Instant) {
        let names = self.hosts.lock().begin_lookups(since, Instant::now());
        for name in names {
            let hosts = Arc::clone(&self.hosts);
            spawn_blocking(move || {
                let found = (name.as_str(), 0).to_socket_addrs().into_iter().flatten();
                let ips = found.map(|it| it.ip().to_canonical()).collect();
                hosts.lock().end_lookup(&name, ips);
            });
        }
    }
}

impl Shared {
    /// Checks the machine of a client of SQL over HTTP.
    pub(super) fn check_http_client(&self, client: SocketAddr) -> Result<(), Failure> {
        let ip = client.ip().to_canonical();
        if self.trust.is_permanent(client) || self.trust.is_node(ip) {
            return Ok(());
        }
        self.counters().refuse(RefusalReason::Untrusted);
        Err(self.refusal_of(ip))
    }

    /// Returns true if `ip` is the machine of another node, as far as this node knows now.
    pub(super) fn is_machine_of_node(&self, ip: IpAddr) -> bool {
        self.update_hosts();
        self.trust.is_node(ip)
    }

    /// Checks a request on an open connection from `ip`, which is not trusted permanently.
    pub(super) fn check_trusted(
        &self,
        ip: IpAddr,
        kind: RequestKind,
        body: &[u8],
    ) -> Result<(), Failure> {
        if self.trust.is_node(ip) {
            return Ok(());
        }
        self.update_hosts();
        let relation = self.trust.hosts.lock().relation(ip);
        if relation == Relation::Node || self.makes_exception(relation, kind, body) {
            return Ok(());
        }
        Err(self.refusal_of(ip))
    }

    /// Follows the members and their names, and ends the sessions of former members. Call this
    /// regularly.
    pub(super) fn check_trust(&self) {
        if !self.trust.is_needed {
            return;
        }
        self.update_hosts();
        if let Some(since) = Instant::now().checked_sub(NAME_LIFETIME) {
            self.trust.resolve(since);
        }

        let is_trusted = |ip| self.trust.is_node(ip);
        self.trust.sessions.end_untrusted(is_trusted);
    }

    /// Logs a refusal, once a minute for each address. Returns what the client is told.
    pub(super) fn refusal_of(&self, ip: IpAddr) -> Failure {
        let doubt = match self.trust.hosts.lock().unresolved_name() {
            Some(name) => format!(", unless it is {name}, which this node cannot resolve"),
            None => String::new(),
        };
        let why = format!(
            "{ip} is neither a member nor in the cluster list{doubt}; give all nodes and clients \
             a secret (DQLITE_SECRET_FILE), or add that address to trusted_networks \
             (DQLITE_TRUSTED_NETWORKS) on all nodes. For a new node, you can instead run \
             `dqlite cluster add` on a member's machine"
        );

        if self.strangers_logged.is_due(&ip.to_string()) {
            tracing::warn!("a connection is refused: {why}");
        }
        failure(Code::AUTH, format!("not authorized: {why}"))
    }

    fn makes_exception(&self, relation: Relation, kind: RequestKind, body: &[u8]) -> bool {
        let Some(replica) = self.replica() else {
            return false;
        };
        let situation = if replica.known_leader().is_some() || self.state.leader().is_some() {
            Situation::KnowsLeader
        } else if replica.first_stream.is_accepted() {
            Situation::SeeksLeader
        } else {
            Situation::WaitsForLog
        };

        let is_for_this_node = |said: Introduction| {
            said.recipient == Some(replica.own.id)
                && said.cluster.is_some()
                && said.cluster == replica.affiliation.cluster()
        };
        let knows_ids = Introduction::decode(body).is_some_and(is_for_this_node);
        rules::is_exception(relation, situation, kind, knows_ids)
    }

    fn update_hosts(&self) {
        let members = self.member_addresses();
        let mut hosts: BTreeSet<String> = members.iter().map(|it| address::host(it)).collect();
        hosts.extend(self.trust.listed.iter().cloned());
        self.trust.hosts.lock().set(hosts, Instant::now());
    }

    /// The leader's list has the members that were added while this node was away. Raft's list has
    /// a new member sooner, but that of a spare keeps removed members forever.
    fn member_addresses(&self) -> Vec<String> {
        let known = self.known_members.lock().clone();
        let mut addresses: Vec<String> = known.into_iter().map(|it| it.address).collect();

        if let Some(replica) = self.replica().filter(|_| !self.is_spare()) {
            // A log that is still arriving may not have its leader yet.
            let topology = replica.raft.topology();
            addresses.extend(topology.leader.map(|leader| leader.address));
            addresses.extend(topology.members.into_iter().map(|it| it.address));
        }
        addresses
    }

    /// Returns true if the leader that this node knows lists it as a spare.
    fn is_spare(&self) -> bool {
        let Some(replica) = self.replica().filter(|_| self.state.leader().is_some()) else {
            return false;
        };
        let is_own_entry = |it: &NodeInfo| it.id == replica.own.id && it.role == Role::Spare;
        self.known_members.lock().iter().any(is_own_entry)
    }
}
